//! One run of a test: its actors, and the calls for which they wait.
//!
//! A language [submits](Run::submit) the calls of an actor, [locates](Run::locate) them in its code, and
//! [polls](Run::poll) for their answers. The scheduler delivers an answer when it makes a move.
//!
//! **Invariant:** a run depends only on its moves. The `fingerprint` shows a test that breaks this.
//!
//! | read in this order | job |
//! |---|---|
//! | `kinds` | the kinds of moves and of faults |
//! | `moves` | the moves that are possible now, in their order |
//! | `faults` | the faults among them |
//! | `effects` | what a move does |
//! | `time`, `clock` | how time passes in moves, and between two readings of the clock |
//! | `loops`, `probe` | loops that poll, and the test of whether one ends |
//! | `telling` | the lines of the story |

mod clock;
mod effects;
mod faults;
mod kinds;
mod loops;
mod moves;
mod probe;
mod telling;
mod time;

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, Waker};

use super::call::{ActorId, Answer, BODY, Call, mix};
use super::stores::{Stores, is_injected};
use super::story::{Line, Site};
pub use kinds::{Bounds, Fate, Fault, FaultCounts, Move};
use loops::Rounds;
pub use loops::{GivenUp, KnownLoops, Loops};
pub use moves::KeyAccess;
use probe::Probe;
pub use time::Rules;

/// Calls of the body after which it counts as endless.
const BODY_STEPS_MAX: u64 = 100_000;
/// A longer wait, of thousands of years, has no end.
pub const WAIT_MS_MAX: u64 = 1 << 47;

/// How the function of an actor has ended.
#[derive(Debug)]
#[non_exhaustive]
pub enum Ending {
    /// It has returned.
    Done,
    /// It has not caught the error of a store, which after a fault is no failure of the test.
    StoreError(String),
    /// It has raised anything else.
    Error(String),
}

/// Reason why a run ends early.
#[derive(Clone, PartialEq)]
pub enum Stop {
    Failed(String),
    /// The test is used wrongly, or has escaped the scheduler.
    Invalid(String),
}

/// Names a call that waits.
#[derive(Clone, Copy, PartialEq)]
pub struct Ticket {
    run: u64,
    actor: ActorId,
    number: u64,
}

#[derive(Default)]
pub struct Run {
    /// Differs from that of each earlier run.
    pub number: u64,
    pub stores: Stores,
    pub rules: Rules,
    /// True if the engine handles each error of the next call, so that its kind makes no difference.
    pub is_next_call_retried: bool,
    pub(super) stop: Option<Stop>,
    /// Hash of all calls so far.
    pub(super) fingerprint: u64,

    /// The body and the actors.
    actors: Vec<Actor>,
    /// Who has the processor.
    current: ActorId,
    /// The actor of the latest step, or the body before the first.
    last: ActorId,
    /// Number of actors that have had the processor. None before `t:run()`.
    started: Option<usize>,
    /// An actor that has just crashed with a lock that can pass on at once.
    crashed_holder: Option<ActorId>,

    /// Number of calls that were submitted.
    calls: u64,
    /// Number of calls of the body that have ended.
    body_steps: u64,
    /// Number of calls of actors that have ended.
    pub(super) steps: u64,
    /// Those of them that had no choice, because their loop is cut.
    forced_steps: u64,
    /// Number of moves that were choices.
    pub(super) length: u64,
    pub(super) preemptions: u32,
    pub(super) faults: FaultCounts,
    /// The errors that have ended actors after a fault, except those of the faults themselves.
    pub(super) uncaught: Vec<String>,

    /// True once an actor has used the clock.
    pub(super) is_timed: bool,
    /// True if the latest move has answered a reading of the clock.
    has_just_read_clock: bool,
    /// The lines that have read the clock without a call, since the latest call.
    places_of_readings: BTreeSet<String>,

    /// The value of `stores.changes` for which the actors' `rounds` count.
    counted_changes: u64,
    /// The stacks of the calls that were forced, because they repeat.
    pub(super) cut_loops: Vec<u64>,
    pub(super) given_up: Vec<GivenUp>,
    /// Present if the rest of the run only finds out whether a loop ends.
    probe: Option<Probe>,

    /// The hashes of the stacks of all calls, in this run and the previous one.
    stacks: Vec<u64>,
    earlier_stacks: Vec<u64>,
    /// The place of each stack, from all runs.
    pub(super) sites: BTreeMap<u64, Site>,
    /// Present if the run is told.
    pub(super) story: Option<Vec<Line>>,
    /// The actor of the story's last line, if that line has one.
    last_in_story: Option<ActorId>,
}

#[derive(Default)]
struct Actor {
    name: String,
    has_ended: bool,
    /// Its calls without an answer, oldest first.
    waits: Vec<Wait>,
    /// The answer that it has not polled yet.
    answer: Option<Delivery>,
    /// Hash of its stack at these calls.
    stack: u64,
    /// Their place, if the run is told.
    site: Site,
    is_in_story: bool,
    /// Time of its latest reading of the clock in the story.
    told_clock_ms: u64,
    paused_until_ms: u64,
    /// Time since which its call could be answered.
    ready_ms: u64,
    /// How often its timer has fired during the call of another actor.
    early_wakes: u32,
    rounds: Rounds,
    /// State of its random numbers, which thus don't depend on the order of the actors.
    random: u64,
}

/// A call without an answer.
struct Wait {
    call: Call,
    /// Position among all calls of the run.
    number: u64,
    /// Hash of its operation and key, and once it is located, of its stack.
    name: u64,
    is_located: bool,
    /// True if the engine handles each of its errors.
    is_retried: bool,
    /// Time at which it stops to wait.
    until_ms: Option<u64>,
    /// Microseconds after `until_ms` at which the wait ends.
    fraction_us: u64,
    waker: Waker,
}

struct Delivery {
    /// Number of the call.
    number: u64,
    answer: Answer,
}

impl Run {
    pub fn new() -> Self {
        let body = Actor::default();
        Self { actors: vec![body], ..Self::default() }
    }

    /// Begins the next run, with empty stores.
    pub(super) fn restart(&mut self, is_told: bool) {
        let Self { number, stores, rules, sites, stacks, .. } = std::mem::take(self);
        *self = Self {
            number: number + 1,
            stores: stores.emptied(),
            rules,
            earlier_stacks: stacks,
            sites,
            story: is_told.then(Vec::new),
            ..Self::new()
        };
    }

    /// Returns a value that changes with each call and each run.
    pub const fn turn(&self) -> (u64, u64) {
        (self.number, self.calls)
    }

    pub const fn current(&self) -> ActorId {
        self.current
    }

    /// Ends the test with an error. That outranks a failure, which may be its consequence.
    pub fn reject(&mut self, problem: &str) {
        if !self.is_rejected() {
            self.stop = Some(Stop::Invalid(problem.to_owned()));
        }
    }

    const fn is_rejected(&self) -> bool {
        matches!(self.stop, Some(Stop::Invalid(_)))
    }

    /// Ends the run with a failure, unless it has ended already.
    fn fail(&mut self, message: String) {
        self.stop.get_or_insert(Stop::Failed(message));
    }

    /// Returns the reason why the run can't go on, if there is one.
    pub fn problem(&self) -> Option<&str> {
        match self.stop.as_ref()? {
            Stop::Failed(text) | Stop::Invalid(text) => Some(text),
        }
    }

    pub fn add_actor(&mut self, name: String) {
        if self.started.is_some() {
            self.reject("an actor is added after run(); add all of them before");
        }
        let random = mix(1, self.actors.len() as u64);
        self.actors.push(Actor { name, random, ..Actor::default() });
    }

    /// Hands the processor from the body to the actors.
    pub fn start(&mut self) {
        let has_started = self.started.is_some();
        self.started = Some(0);
        if has_started {
            self.reject("run() is called twice; call it once, from the body of the test");
        } else if self.actors.len() == 1 {
            self.reject("the test has no actor; add some before run()");
        }
    }

    /// Returns an actor that has not run yet. Each one runs up to its first call, without a choice.
    pub(super) fn start_next_actor(&mut self) -> Option<ActorId> {
        let next = self.started? + 1;
        if next >= self.actors.len() {
            return None;
        }
        self.started = Some(next);
        self.current = next;
        Some(next)
    }

    /// Ends the current actor.
    pub fn end_actor(&mut self, ending: Ending) {
        let id = self.current;
        self.actors[id].has_ended = true;
        self.actors[id].site = Site::default();
        match ending {
            Ending::Done => {}
            // A real process would end too. The test decides whether that leaves the data wrong.
            Ending::StoreError(message) if self.faults.total() > 0 => {
                self.note(|| format!("ends with {message}"));
                if !is_injected(&message) {
                    self.uncaught.push(message);
                }
            }
            Ending::StoreError(message) | Ending::Error(message) => {
                self.fail(format!("{}: {message}", self.actors[id].name));
            }
        }
        self.record_given_up(id);
        // Nobody renews the locks that the actor has not released.
        self.stores.pause_holder(id, u64::MAX);
        self.fingerprint = mix(self.fingerprint, id as u64);
    }

    /// Fails if an actor still waits although no move is left.
    pub(super) fn check_all_have_ended(&mut self) {
        let describe = |id: ActorId| {
            format!("{} waits for ever: {}", self.actors[id].name, self.position_of(id))
        };
        let lines: Vec<_> = self.living().map(describe).collect();
        if !lines.is_empty() {
            self.fail(lines.join("\n"));
        }
    }

    pub(super) const fn return_to_body(&mut self) {
        self.current = BODY;
    }

    /// Ends the body, which has returned or raised this error.
    pub(super) fn end_body(&mut self, failure: Option<String>) {
        match failure {
            Some(message) => self.fail(message),
            None if self.started.is_none() => self.reject("the test never calls run()"),
            None => {}
        }
    }

    /// Returns the next random number of whoever has the processor.
    pub fn random(&mut self) -> u64 {
        let state = &mut self.actors[self.current].random;
        *state = mix(0, *state);
        *state
    }

    pub fn seed_random(&mut self, seed: u64) {
        self.actors[self.current].random = seed;
    }

    /// Takes a call of whoever has the processor.
    pub fn submit(&mut self, call: Call, waker: &Waker) -> Ticket {
        self.calls += 1;
        let number = self.calls;
        let name = call.name();
        self.fingerprint = mix(self.fingerprint ^ name, call.content());

        let start_us = self.stores.elapsed_us();
        let wait_ms = call.wait_ms.filter(|wait_ms| *wait_ms < WAIT_MS_MAX);
        let until_ms = wait_ms.map(|wait_ms| start_us / 1_000 + wait_ms);
        if self.current != BODY && (until_ms.is_some() || call.reads_clock()) {
            self.is_timed = true;
        }

        let actor = &mut self.actors[self.current];
        // A reading has no latency of its own, but the call before it may not have used up its latency.
        if !call.reads_clock() {
            actor.ready_ms = self.stores.elapsed_ms;
        }
        actor.waits.push(Wait {
            call,
            number,
            name,
            is_located: false,
            is_retried: std::mem::take(&mut self.is_next_call_retried),
            until_ms,
            fraction_us: start_us % 1_000,
            waker: waker.clone(),
        });
        Ticket { run: self.number, actor: self.current, number }
    }

    /// Returns the answer to a call. Look at the store at once, because the next move may change it.
    pub fn poll(&mut self, ticket: Ticket, waker: &Waker) -> Poll<Answer> {
        // The futures of an earlier run stay pending until their language collects them.
        if ticket.run != self.number {
            return Poll::Pending;
        }
        let actor = &mut self.actors[ticket.actor];
        if let Some(wait) = actor.waits.iter_mut().find(|wait| wait.number == ticket.number) {
            wait.waker.clone_from(waker);
        }
        match actor.answer.take_if(|delivery| delivery.number == ticket.number) {
            Some(delivery) => Poll::Ready(delivery.answer),
            None => Poll::Pending,
        }
    }

    /// Withdraws a call, such as the timer of a watch that has got a change.
    pub fn cancel(&mut self, ticket: Ticket) {
        if ticket.run == self.number {
            self.actors[ticket.actor].waits.retain(|wait| wait.number != ticket.number);
        }
    }

    /// Records the hash of the stack on which the current calls wait. Returns true if its site is wanted.
    ///
    /// While the run follows the previous one, the hash is known. Walking a stack is slow.
    pub fn locate(&mut self, is_following: bool, hash: impl FnOnce() -> u64) -> bool {
        let stack = match self.earlier_stacks.get(self.stacks.len()) {
            Some(known) if is_following => *known,
            _ => hash(),
        };
        self.stacks.push(stack);
        self.fingerprint = mix(self.fingerprint, stack);

        // The same call in two places of the code is not the same round of a loop.
        let actor = &mut self.actors[self.current];
        actor.stack = stack;
        for wait in actor.waits.iter_mut().filter(|wait| !wait.is_located) {
            wait.name = mix(wait.name, stack);
            wait.is_located = true;
        }
        // An actor that stops without a call waits for a future of another actor.
        if actor.waits.is_empty() {
            self.reject("two actors wait for the same watch; each is a process, and opens its own");
        }
        self.is_told() || !self.sites.contains_key(&stack)
    }

    pub fn name_site(&mut self, site: Site) {
        let actor = &mut self.actors[self.current];
        self.sites.insert(actor.stack, site.clone());
        actor.site = site;
    }

    /// Answers a call of the body. Time jumps ahead if the call waits.
    pub fn answer_body(&mut self) {
        self.body_steps += 1;
        if self.body_steps > BODY_STEPS_MAX {
            return self.fail(format!("the test does not end: {}", self.position_of(BODY)));
        }
        if let Some(at_ms) = self.overdue_ms() {
            self.advance_to(at_ms);
        }

        // No actor runs meanwhile, so only a timer or an expiry can end the wait.
        while self.ready_call(BODY).is_none() {
            let events = [self.wake_ms(BODY), self.stores.next_deadline()];
            let Some(at_ms) = events.into_iter().flatten().min() else {
                return self.fail(format!("the test waits for ever: {}", self.position_of(BODY)));
            };
            self.advance_to(at_ms);
        }

        let wait = self.take_call(BODY);
        let answer = self.stores.execute(BODY, &wait.call);
        // The story leaves out how the body prepares the stores.
        if self.started.is_some() {
            self.tell_call(BODY, &wait.call, Some(&answer), None);
        }
        self.deliver(BODY, wait, answer);
    }

    /// Returns the actors that have not ended.
    fn living(&self) -> impl Iterator<Item = ActorId> + use<'_> {
        (1..self.actors.len()).filter(|id| !self.actors[*id].has_ended)
    }

    /// Returns true if an actor is *ready*: a call of it can end now.
    fn can_go_on(&self, id: ActorId) -> bool {
        let actor = &self.actors[id];
        !actor.has_ended
            && actor.paused_until_ms <= self.stores.elapsed_ms
            && !actor.is_parked()
            && self.ready_call(id).is_some()
    }

    /// Returns the index of the first call of an actor that need not wait.
    fn ready_call(&self, id: ActorId) -> Option<usize> {
        self.actors[id].waits.iter().position(|wait| {
            let is_over = wait.until_ms.is_some_and(|at_ms| at_ms <= self.stores.elapsed_ms);
            is_over || self.stores.can_answer(&wait.call)
        })
    }

    /// Returns the call that the next step of an actor ends: the first that is ready, or else the oldest.
    fn next_wait(&self, id: ActorId) -> &Wait {
        &self.actors[id].waits[self.ready_call(id).unwrap_or(0)]
    }

    /// Returns the time at which the first timer of an actor fires.
    fn wake_ms(&self, id: ActorId) -> Option<u64> {
        self.actors[id].waits.iter().filter_map(|wait| wait.until_ms).min()
    }

    fn take_call(&mut self, id: ActorId) -> Wait {
        let index = self.ready_call(id).expect("only a ready actor moves");
        self.actors[id].waits.remove(index)
    }

    /// Gives an actor its answer, and the processor.
    fn deliver(&mut self, id: ActorId, wait: Wait, answer: Answer) {
        self.end_call(&wait);
        self.current = id;
        self.actors[id].answer = Some(Delivery { number: wait.number, answer });
        wait.waker.wake();
    }
}
