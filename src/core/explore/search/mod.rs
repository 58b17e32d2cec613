//! Chooses the moves of each run, and gives the verdict.
//!
//! 1. The first run happens twice, which reveals a test that does not repeat itself.
//! 2. Each [pass](passes) tries all runs within some bounds, depth first. A long search is interrupted
//!    by some random runs, the [walks](walk).
//! 3. After a failure, further runs seek a shorter one.
//! 4. The shortest happens again, and is told. A replay makes only this run.
//!
//! The runs form a tree whose edges are moves. The search keeps only the *path* of the current run. To
//! get the next run, it drops the end of the path and turns to the next move.

mod passes;
mod report;
mod walk;

use super::call::ActorId;
use super::options::{Options, Schedule, schedule_text};
use super::run::{Bounds, KnownLoops, Loops, Move, Run, Stop};
use passes::Passes;
pub use report::{Report, Verdict};
use report::{what_was_tried, what_was_tried_in_time};
use walk::Walk;

/// The walks begin after this many runs, so a small test has none.
const RUNS_BEFORE_WALKS: u64 = 1_000;
/// Number of runs from the start of one series of walks to that of the next.
const RUNS_BETWEEN_WALKS: u64 = 6_000;
/// Length of a series.
const WALKS: u64 = 600;
/// Limit of the runs that seek a shorter failure than that of a walk.
const SIMPLER_WALKS: u64 = 200;
/// The same for a failure of a pass.
const SHORTENING_RUNS_MAX: u64 = 2_000;
/// Limit of the calls in all those runs.
const SHORTENING_STEPS_MAX: u64 = 50_000;
const MISFIT: &str = "the schedule does not fit; has the test changed?";

/// The search of one test.
pub struct Search {
    options: Options,
    stage: Stage,
    passes: Passes,
    /// The moves of the current run. It follows the previous run up to the last node.
    path: Vec<Node>,
    /// Number of moves that the current run has made.
    depth: usize,
    /// True if the path does not come from the previous run.
    has_jumped: bool,
    /// During a walk, the path on which the pass goes on.
    saved_path: Option<Vec<Node>>,
    walk: Walk,
    /// Number of runs of all passes and walks, up to the first failure.
    runs: u64,
}

/// The numbers are those at the top of this file.
enum Stage {
    /// 1.
    First,
    /// 1. The run must end like the first.
    Again(RunEnd),
    /// 2.
    Searching,
    /// 3.
    Shortening(Shortening),
    /// 4. The run makes the `wanted` moves, or those of the replay, and notes their indexes.
    Telling { wanted: Vec<Move>, schedule: Schedule },
}

#[derive(Clone, Copy, PartialEq)]
struct RunEnd {
    fingerprint: u64,
    has_failed: bool,
}

struct Shortening {
    /// The moves of the shortest failure so far.
    shortest: Vec<Move>,
    size: Size,
    /// Number of runs since the first failure, and of their calls.
    runs: u64,
    steps: u64,
}

/// What makes a failure hard to read, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Size {
    needless_faults: u64,
    length: u64,
    preemptions: u32,
}

/// A place on the path.
struct Node {
    /// The moves that are possible there.
    moves: Vec<Move>,
    /// Index of the one that the current run makes.
    chosen: usize,
    /// The fingerprint of the run at that place.
    fingerprint: u64,
}

impl Search {
    /// Starts a search, and its first run.
    pub fn start(options: Options, run: &mut Run) -> Self {
        let is_replay = options.replay.is_some();
        run.sites.clear();
        run.rules = options.rules;
        run.restart(is_replay);
        let replay = Stage::Telling { wanted: Vec::new(), schedule: Schedule::new() };
        Self {
            stage: if is_replay { replay } else { Stage::First },
            passes: Passes::up_to(options.bounds),
            options,
            path: Vec::new(),
            depth: 0,
            has_jumped: false,
            saved_path: None,
            walk: Walk::default(),
            runs: 0,
        }
    }

    /// Makes moves until an actor can go on. Returns None when it is the turn of the body.
    pub fn next_actor(&mut self, run: &mut Run) -> Option<ActorId> {
        let actor = self.move_until_actor_goes_on(run);
        if actor.is_none() {
            run.return_to_body();
        }
        actor
    }

    fn move_until_actor_goes_on(&mut self, run: &mut Run) -> Option<ActorId> {
        while run.stop.is_none() {
            if let Some(actor) = run.start_next_actor() {
                return Some(actor);
            }
            // Earlier runs have probed the loops up to the end of the path.
            let is_new_ground = !run.is_told() && self.depth == self.path.len();
            if is_new_ground && run.probes(&self.passes.loops) {
                return run.continue_probe();
            }

            let next = if run.is_told() { self.retrace(run) } else { self.choose(run) };
            let Some(next) = next else {
                run.check_all_have_ended();
                return None;
            };
            self.depth += 1;
            if let Some(actor) = run.make(next) {
                return Some(actor);
            }
        }
        None
    }

    /// Returns true while the run makes the moves of the previous one.
    pub fn is_following(&self) -> bool {
        matches!(self.stage, Stage::Searching) && !self.has_jumped && self.depth < self.path.len()
    }

    const fn is_walking(&self) -> bool {
        self.saved_path.is_some()
    }

    /// Returns the next move of the path, and extends the path at its end.
    fn choose(&mut self, run: &mut Run) -> Option<Move> {
        if let Some(node) = self.path.get(self.depth) {
            if node.fingerprint != run.fingerprint {
                reject_as_unrepeatable(run);
                return None;
            }
            return Some(node.moves[node.chosen]);
        }

        let bounds = if self.is_walking() { self.options.bounds } else { self.passes.bounds() };
        let moves = run.moves(bounds, Loops::Cut(&self.passes.loops));
        if moves.is_empty() {
            return None;
        }
        let chosen = if self.is_walking() { self.walk.choose(run, &moves) } else { 0 };
        let next = moves[chosen];
        self.path.push(Node { moves, chosen, fingerprint: run.fingerprint });
        Some(next)
    }

    /// Chooses a move of a run that is told.
    fn retrace(&mut self, run: &mut Run) -> Option<Move> {
        let Stage::Telling { wanted, schedule } = &mut self.stage else { return None };

        // A replay knows neither the bounds nor the loops of the search, so a schedule counts all moves.
        // Those of cut loops come first, which keeps most indexes at 0.
        let mut moves = run.moves(Bounds::NONE, Loops::Cut(&KnownLoops::default()));
        moves.extend(run.moves(Bounds::NONE, Loops::Uncut));
        if moves.is_empty() {
            return None;
        }

        let index = if let Some(replay) = &self.options.replay {
            let index = replay.get(&self.depth).copied().unwrap_or(0);
            if index >= moves.len() {
                run.reject(MISFIT);
                return None;
            }
            index
        } else {
            let wanted = wanted.get(self.depth);
            let Some(index) = moves.iter().position(|next| Some(next) == wanted) else {
                reject_as_unrepeatable(run);
                return None;
            };
            index
        };
        if index > 0 {
            schedule.insert(self.depth, index);
        }
        Some(moves[index])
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

        // After a probe, the same path is run again with what the probe has found.
        let was_probe = run.end_probe(&mut self.passes.loops);
        if !was_probe && let Some(report) = self.judge(run, is_time_up) {
            return Some(report);
        }
        self.depth = 0;
        run.restart(matches!(self.stage, Stage::Telling { .. }));
        None
    }

    /// Returns the report if this run decides the test. Otherwise prepares the next one.
    fn judge(&mut self, run: &mut Run, is_time_up: bool) -> Option<Report> {
        let end = RunEnd { fingerprint: run.fingerprint, has_failed: run.stop.is_some() };
        self.check_repetition(run, end);
        if let Some(Stop::Invalid(problem)) = &run.stop {
            return Some(Report::new(Verdict::Error, self.runs, problem.clone()));
        }

        match &self.stage {
            Stage::First => self.stage = Stage::Again(end),
            Stage::Again(_) | Stage::Searching if end.has_failed => {
                self.runs += 1;
                let size = self.size_of(run);
                let shortest = self.moves_of_path();
                self.stage = Stage::Shortening(Shortening { shortest, size, runs: 0, steps: 0 });
                self.shorten(run, is_time_up);
            }
            Stage::Again(_) | Stage::Searching => {
                self.stage = Stage::Searching;
                if !self.turn_to_next_run(run) {
                    let tally = &self.passes.tally;
                    let message = what_was_tried(self.options.bounds, tally, run);
                    return Some(Report::new(Verdict::Holds, tally.runs, message));
                }
                if is_time_up {
                    let message = what_was_tried_in_time(self.passes.widest_complete());
                    return Some(Report::new(Verdict::Undecided, self.runs, message));
                }
            }
            Stage::Shortening(_) => self.shorten(run, is_time_up),
            Stage::Telling { schedule, .. } => return Some(self.tell(run, schedule)),
        }
        None
    }

    /// Rejects the test if a run has ended otherwise than its moves promised.
    fn check_repetition(&self, run: &mut Run, end: RunEnd) {
        if let Some(replay) = &self.options.replay {
            let has_turns_left = replay.range(self.depth..).any(|(_, index)| *index > 0);
            if has_turns_left {
                run.reject(MISFIT);
            }
            return;
        }
        let has_repeated = match self.stage {
            Stage::Again(first) => end == first,
            Stage::Telling { .. } => end.has_failed,
            _ => self.depth == self.path.len(),
        };
        if !has_repeated {
            reject_as_unrepeatable(run);
        }
    }

    /// Goes on after a run that has passed. Returns false if it was the last.
    fn turn_to_next_run(&mut self, run: &Run) -> bool {
        self.runs += 1;
        if let Some(path) = self.saved_path.take() {
            // A walk counts for no pass, and the saved path has already been turned.
            self.path = path;
            self.has_jumped = true;
        } else {
            self.passes.count(run);
            if !self.backtrack() && !self.passes.start_next() {
                return false;
            }
        }

        let is_time_for_walk = self.runs >= RUNS_BEFORE_WALKS
            && (self.runs - RUNS_BEFORE_WALKS) % RUNS_BETWEEN_WALKS < WALKS;
        if is_time_for_walk {
            self.saved_path = Some(std::mem::take(&mut self.path));
            self.walk.begin(run.length);
        }
        true
    }

    /// Turns to the next move at the deepest node that has one. Returns false at the end of a pass.
    fn backtrack(&mut self) -> bool {
        while self.path.pop_if(|node| node.chosen + 1 == node.moves.len()).is_some() {}
        let Some(node) = self.path.last_mut() else { return false };
        node.chosen += 1;
        true
    }

    /// Keeps a run if it is the shortest failure so far, and prepares the next run.
    ///
    /// After a failure of a pass, the pass goes on. After one of a walk, simpler walks follow.
    fn shorten(&mut self, run: &Run, is_time_up: bool) {
        let Stage::Shortening(mut best) = std::mem::replace(&mut self.stage, Stage::Searching)
        else {
            unreachable!("only a failure is shortened")
        };
        best.runs += 1;
        best.steps += run.steps;
        if run.stop.is_some() && self.size_of(run) < best.size {
            best.size = self.size_of(run);
            best.shortest = self.moves_of_path();
        }

        let runs_max = if self.is_walking() { SIMPLER_WALKS } else { SHORTENING_RUNS_MAX };
        let is_spent = is_time_up || best.runs >= runs_max || best.steps >= SHORTENING_STEPS_MAX;
        if !is_spent && self.is_walking() {
            self.walk.simplify(&best.shortest);
            self.path.clear();
        } else if is_spent || !self.backtrack() {
            self.stage = Stage::Telling { wanted: best.shortest, schedule: Schedule::new() };
            return;
        }
        self.stage = Stage::Shortening(best);
    }

    fn size_of(&self, run: &Run) -> Size {
        // A pass has as few faults as it can, but a walk may have needless ones.
        let needless_faults = if self.is_walking() { run.faults.total() } else { 0 };
        Size { needless_faults, length: run.length, preemptions: run.preemptions }
    }

    fn moves_of_path(&self) -> Vec<Move> {
        self.path.iter().map(|node| node.moves[node.chosen]).collect()
    }

    /// Returns the report of the run that was told.
    fn tell(&self, run: &mut Run, schedule: &Schedule) -> Report {
        let mut report = match run.problem() {
            Some(message) => Report::new(Verdict::Failed, self.runs, message.to_owned()),
            None => {
                let message = "this run passes; leave out the replay to try all".to_owned();
                Report::new(Verdict::Undecided, self.runs, message)
            }
        };
        report.schedule = schedule_text(schedule);
        report.story = run.story.take().unwrap_or_default();
        report
    }
}

fn reject_as_unrepeatable(run: &mut Run) {
    run.reject(&format!(
        "the test does not repeat itself, at or before {}\n\
         create variables and caches in the body of the test, and use no real clock or source of randomness",
        run.position()
    ));
}
