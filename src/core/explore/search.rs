//! Chooses the moves of each run, and gives the verdict.
//!
//! 1. The first run happens twice, which reveals a test that does not repeat itself.
//! 2. Each *pass* tries all runs within some bounds, depth first. The last has the bounds of the test.
//!    A long search is interrupted by some random runs.
//! 3. After a failure, further runs seek a shorter one.
//! 4. The shortest happens again, and is told.

use std::collections::{BTreeMap, BTreeSet};

use super::call::ActorId;
use super::options::{Options, SCHEDULE_PREFIX};
use super::run::{Bounds, FAULTS, KnownLoops, Loops, Move, Run, Stop};
use super::story::{self, Line};
use super::walk::Walk;

/// The random runs begin after this many others, so a small test has none.
const RUNS_BEFORE_WALKS: u64 = 1_000;
const RUNS_BETWEEN_WALKS: u64 = 6_000;
const WALKS: u64 = 600;
const SIMPLER_WALKS: u64 = 200;
const SHORTENING_RUNS_MAX: u64 = 2_000;
const SHORTENING_STEPS_MAX: u64 = 50_000;
const UNCAUGHT_ERRORS_MAX: usize = 10;
const MISFIT: &str = "the schedule does not fit; has the test changed?";
const NO_BOUNDS: Bounds =
    Bounds { faults: u32::MAX, preemptions: u32::MAX, without: [false; FAULTS.len()] };

/// The result of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// No run within the bounds fails.
    Holds,
    /// A run fails.
    Failed,
    /// Some runs were not tried.
    Undecided,
    /// The test can't be explored.
    Error,
}

/// A verdict with its reasons.
#[non_exhaustive]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// Number of runs up to the verdict. For `holds`, each different run counts once.
    pub runs: u64,
    /// The failure, the error, or what was tried.
    pub message: String,
    /// The value of the option `replay` that repeats a failure.
    pub schedule: String,
    pub(crate) story: Vec<Line>,
}

impl Report {
    /// Returns the lines for a terminal. They may have control characters of the user.
    #[must_use]
    pub fn lines(&self, test: &str) -> Vec<String> {
        let verdict = format!("{:?}", self.verdict).to_lowercase();
        let details =
            story::to_text(&self.story).into_iter().chain(self.message.lines().map(str::to_owned));
        let title = format!("{verdict}: {test} ({})", counted(self.runs, "run"));
        [title].into_iter().chain(details.map(|line| format!("  {line}"))).collect()
    }
}

pub struct Search {
    options: Options,
    stage: Stage,
    /// The bounds of the passes to come, with the current one last.
    passes: Vec<Bounds>,
    /// The bounds of the passes that are complete.
    complete: Vec<Bounds>,
    /// The moves of the current run. It follows the previous run up to the last node.
    path: Vec<Node>,
    depth: usize,
    /// True if the path does not come from the previous run.
    has_jumped: bool,
    /// During random runs, the path on which the pass goes on.
    saved_path: Option<Vec<Node>>,
    walk: Walk,
    loops: KnownLoops,
    /// The tries of loops as seen so far, which the next pass assumes.
    seen_tries: BTreeMap<u64, u32>,
    runs: u64,
    tally: Tally,
}

enum Stage {
    First,
    /// Has the fingerprint of the first run, and whether that has failed.
    Again(u64, bool),
    Searching,
    /// Has the shortest failure, with its size.
    Shortening(Vec<Move>, (u32, u64, u32)),
    /// Has the moves to make, and the schedule so far.
    Telling(Vec<Move>, Vec<String>),
}

struct Node {
    moves: Vec<Move>,
    chosen: usize,
    fingerprint: u64,
}

/// Counts of the current pass.
#[derive(Default)]
struct Tally {
    runs: u64,
    steps: u64,
    faults: [u64; FAULTS.len()],
    is_timed: bool,
    cut_loops: BTreeSet<u64>,
    uncaught: BTreeSet<String>,
}

impl Search {
    /// Starts a search, and its first run.
    pub fn start(options: Options, run: &mut Run) -> Self {
        let Bounds { faults, preemptions, without } = options.bounds;
        let up_to = |first: u32, last: u32| (first..last.min(3)).chain([last]);
        let passes = up_to(1, preemptions).flat_map(|preemptions| {
            up_to(0, faults).map(move |faults| Bounds { faults, preemptions, without })
        });
        let is_replay = options.replay.is_some();
        run.sites.clear();
        run.rules = options.rules;
        run.restart(is_replay);
        let (complete, path, depth, walk, loops, seen_tries, tally) = Default::default();
        let stage = if is_replay { Stage::Telling(Vec::new(), Vec::new()) } else { Stage::First };
        Self {
            options,
            stage,
            passes: passes.rev().collect(),
            complete,
            path,
            depth,
            has_jumped: false,
            saved_path: None,
            walk,
            loops,
            seen_tries,
            runs: 0,
            tally,
        }
    }

    /// Makes moves until an actor can go on. Returns None when it is the turn of the body.
    pub fn next_actor(&mut self, run: &mut Run) -> Option<ActorId> {
        while run.stop.is_none() {
            if let Some(actor) = run.start_next_actor() {
                return Some(actor);
            }
            if !run.is_told() && self.depth == self.path.len() && run.probes(&self.loops) {
                match run.continue_probe() {
                    Some(actor) => return Some(actor),
                    None => break,
                }
            }
            let Some(next) = (if run.is_told() { self.retrace(run) } else { self.choose(run) })
            else {
                run.check_all_have_ended();
                break;
            };
            self.depth += 1;
            if let Some(actor) = run.make(next) {
                return Some(actor);
            }
        }
        run.return_to_body();
        None
    }

    /// Returns true while the run makes the moves of the previous one.
    pub fn is_following(&self) -> bool {
        matches!(self.stage, Stage::Searching) && !self.has_jumped && self.depth < self.path.len()
    }

    fn choose(&mut self, run: &mut Run) -> Option<Move> {
        if let Some(node) = self.path.get(self.depth) {
            if node.fingerprint != run.fingerprint {
                reject_as_unrepeatable(run);
                return None;
            }
            return Some(node.moves[node.chosen]);
        }
        let is_random = self.saved_path.is_some();
        let bounds = if is_random { self.options.bounds } else { *self.passes.last()? };
        let moves = run.moves(bounds, Loops::Cut(&self.loops));
        moves.first()?;
        let chosen = if is_random { self.walk.choose(run, &moves) } else { 0 };
        let next = moves[chosen];
        self.path.push(Node { moves, chosen, fingerprint: run.fingerprint });
        Some(next)
    }

    /// Chooses a move of a run that is told. A schedule counts all moves, so it needs no bounds.
    fn retrace(&mut self, run: &mut Run) -> Option<Move> {
        let Stage::Telling(wanted, schedule) = &mut self.stage else { return None };
        let moves = [Loops::Cut(&KnownLoops::default()), Loops::Uncut]
            .map(|it| run.moves(NO_BOUNDS, it))
            .concat();
        moves.first()?;
        let index = match &self.options.replay {
            Some(turns) => {
                Some(turns.get(&self.depth).copied().unwrap_or(0)).filter(|it| *it < moves.len())
            }
            None => moves.iter().position(|it| Some(it) == wanted.get(self.depth)),
        };
        match index {
            Some(0) => {}
            Some(index) => schedule.push(format!("{}.{index}", self.depth)),
            None if self.options.replay.is_some() => run.reject(MISFIT),
            None => reject_as_unrepeatable(run),
        }
        Some(moves[index?])
    }

    /// Ends a run, given the error of its body. Returns the report, or starts the next run.
    pub fn end_run(
        &mut self,
        run: &mut Run,
        failure: Option<String>,
        is_time_up: bool,
    ) -> Option<Report> {
        run.end_body(failure);
        self.has_jumped = false;
        if run.end_probe(&mut self.loops) {
            self.depth = 0;
            run.restart(false);
            return None;
        }
        let outcome = (run.fingerprint, run.stop.is_some());
        let has_repeated = match self.stage {
            Stage::Again(fingerprint, has_failed) => outcome == (fingerprint, has_failed),
            Stage::Telling(..) => run.stop.is_some() || self.options.replay.is_some(),
            _ => self.depth == self.path.len(),
        };
        if !has_repeated {
            reject_as_unrepeatable(run);
        }
        if self
            .options
            .replay
            .iter()
            .flatten()
            .any(|(depth, index)| *depth >= self.depth && *index > 0)
        {
            run.reject(MISFIT);
        }
        if let Some(Stop::Invalid(problem)) = &run.stop {
            return Some(self.report(Verdict::Error, problem.clone()));
        }

        match &self.stage {
            Stage::First => self.stage = Stage::Again(outcome.0, outcome.1),
            Stage::Telling(_, schedule) => return Some(self.tell(run, schedule)),
            Stage::Shortening(..) => self.shorten(run, is_time_up),
            Stage::Again(..) | Stage::Searching if run.stop.is_some() => {
                (self.runs, self.tally) = (self.runs + 1, Tally::default());
                self.stage = Stage::Shortening(Vec::new(), (u32::MAX, 0, 0));
                self.shorten(run, is_time_up);
            }
            Stage::Again(..) | Stage::Searching => {
                self.stage = Stage::Searching;
                if !self.turn_to_next_run(run) {
                    return Some(Report {
                        runs: self.tally.runs,
                        ..self.report(Verdict::Holds, self.tried(run))
                    });
                } else if is_time_up {
                    return Some(self.report(Verdict::Undecided, self.tried_in_time()));
                }
            }
        }
        self.depth = 0;
        run.restart(matches!(self.stage, Stage::Telling(..)));
        None
    }

    /// Goes on after a run that has passed. Returns false if it was the last.
    fn turn_to_next_run(&mut self, run: &Run) -> bool {
        self.runs += 1;
        match self.saved_path.take() {
            Some(path) => (self.path, self.has_jumped) = (path, true),
            None => {
                self.count(run);
                if !self.backtrack() && !self.start_next_pass() {
                    return false;
                }
            }
        }
        if self
            .runs
            .checked_sub(RUNS_BEFORE_WALKS)
            .is_some_and(|it| it % RUNS_BETWEEN_WALKS < WALKS)
        {
            self.saved_path = Some(std::mem::take(&mut self.path));
            self.walk.begin(run.length);
        }
        true
    }

    fn count(&mut self, run: &Run) {
        self.tally.runs += 1;
        self.tally.is_timed |= run.is_timed;
        self.tally
            .faults
            .iter_mut()
            .zip(run.faults)
            .for_each(|(sum, count)| *sum += u64::from(count));
        self.tally.cut_loops.extend(&run.cut_loops);
        let room = UNCAUGHT_ERRORS_MAX.saturating_sub(self.tally.uncaught.len());
        self.tally.uncaught.extend(run.uncaught.iter().take(room).cloned());
        for (name, count) in &run.given_up {
            self.seen_tries
                .entry(*name)
                .and_modify(|most| *most = *count.max(most))
                .or_insert(*count);
        }
    }

    /// Turns to the next move at the deepest node that has one. Returns false at the end of a pass.
    fn backtrack(&mut self) -> bool {
        while self.path.pop_if(|node| node.chosen + 1 == node.moves.len()).is_some() {}
        self.path.last_mut().map(|node| node.chosen += 1).is_some()
    }

    fn start_next_pass(&mut self) -> bool {
        let Some(bounds) = self.passes.pop() else { return false };
        if self.passes.is_empty() {
            // The last pass is repeated once if it has found the last try of another loop.
            if self.loops.tries == self.seen_tries || self.complete.contains(&bounds) {
                return false;
            }
            self.passes.push(bounds);
        }
        self.complete.push(bounds);
        self.loops.tries.clone_from(&self.seen_tries);
        self.tally = Tally::default();
        true
    }

    fn shorten(&mut self, run: &Run, is_time_up: bool) {
        (self.tally.runs, self.tally.steps) = (self.tally.runs + 1, self.tally.steps + run.steps);
        // A pass has as few faults as it can, but a random run may have needless ones.
        let is_random = self.saved_path.is_some();
        let faults = if is_random { run.faults.iter().sum() } else { 0 };
        let size = (faults, run.length, run.preemptions);
        if run.stop.is_some() && matches!(self.stage, Stage::Shortening(_, best) if size < best) {
            self.stage =
                Stage::Shortening(self.path.iter().map(|it| it.moves[it.chosen]).collect(), size);
        }
        let runs_max = if is_random { SIMPLER_WALKS } else { SHORTENING_RUNS_MAX };
        let is_spent = self.tally.runs >= runs_max || self.tally.steps >= SHORTENING_STEPS_MAX;
        let is_over = is_spent || is_time_up || !is_random && !self.backtrack();
        let Stage::Shortening(moves, _) = &mut self.stage else { return };
        if is_over {
            self.stage = Stage::Telling(std::mem::take(moves), Vec::new());
        } else if is_random {
            self.walk.simplify(moves);
            self.path.clear();
        }
    }

    fn tell(&self, run: &mut Run, schedule: &[String]) -> Report {
        let report = match run.problem() {
            Some(message) => self.report(Verdict::Failed, message.to_owned()),
            None => self.report(
                Verdict::Undecided,
                "this run passes; leave out the replay to try all".to_owned(),
            ),
        };
        let turns = if schedule.is_empty() { "0.0".to_owned() } else { schedule.join("-") };
        let schedule = format!("{SCHEDULE_PREFIX}{turns}");
        Report { schedule, story: run.story.take().unwrap_or_default(), ..report }
    }

    fn report(&self, verdict: Verdict, message: String) -> Report {
        Report {
            verdict,
            runs: self.runs.max(1),
            message,
            schedule: String::new(),
            story: Vec::new(),
        }
    }

    fn tried(&self, run: &Run) -> String {
        let fault = |kind: usize| match self.options.bounds.without[kind] {
            true => format!("{} left out", FAULTS[kind]),
            false => format!("{} {}", FAULTS[kind], self.tally.faults[kind]),
        };
        let uncaught =
            self.tally.uncaught.iter().map(|error| format!("\nuncaught after a fault: {error}"));
        let faults = Vec::from_iter((0..FAULTS.len()).map(fault)).join(", ");
        let loops =
            self.tally.cut_loops.iter().filter_map(|stack| run.sites.get(stack).map(|it| &it.line));
        let loops = BTreeSet::<&String>::from_iter(loops)
            .into_iter()
            .map(|line| format!("\ncut: the loop at {line}"));
        let has_times = self.tally.is_timed || run.rules.pause_ms_max.is_some();
        let times =
            if has_times { format!("\ntimes: {}", run.rules.in_words()) } else { String::new() };
        format!(
            "bounds: {}{times}\nfaults tried: {faults}{}",
            in_words(self.options.bounds),
            String::from_iter(loops.chain(uncaught))
        )
    }

    fn tried_in_time(&self) -> String {
        let widest = self.complete.iter().max_by_key(|bounds| (bounds.faults, bounds.preemptions));
        let complete = widest.map(|bounds| format!("\nno failure with {}", in_words(*bounds)));
        format!(
            "the time is up; raise seconds, or use fewer actors, faults or preemptions{}",
            complete.unwrap_or_default()
        )
    }
}

fn reject_as_unrepeatable(run: &mut Run) {
    run.reject(&format!(
        "the test does not repeat itself, at or before {}\ncreate variables and caches in the body of the test, and use no real clock or source of randomness",
        run.position()
    ));
}

fn in_words(Bounds { faults, preemptions, .. }: Bounds) -> String {
    let bound = |count: u32, noun| {
        if count == u32::MAX { format!("any {noun}s") } else { counted(count.into(), noun) }
    };
    format!("{} and {} in a run", bound(faults, "fault"), bound(preemptions, "preemption"))
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
