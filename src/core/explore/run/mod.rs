//! One run of a test: its actors, and the calls for which they wait. `moves` lets them go on.

mod clock;
mod kinds;
mod loops;
mod moves;
mod time;

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, Waker};

use super::call::{ActorId, Answer, BODY, Call, Operation, mix};
use super::stores::{Stores, is_injected};
use super::story::{Line, Site, Teller};
pub use kinds::{Bounds, FAULTS, Fate, Move};
pub use loops::{KnownLoops, Loops};
use loops::{Probe, Rounds};
pub use time::Rules;

/// Calls of all actors after which they count as endless.
const STEPS_MAX: u64 = 10_000;
/// The calls of a loop that is cut count for this much less.
const FORCED_STEPS_PER_STEP: u64 = 5;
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
    probe: Option<Probe>,
    /// The body and the actors.
    actors: Vec<Actor>,
    /// Who has the processor.
    current: ActorId,
    /// The actor of the latest step, or the body before the first.
    last: ActorId,
    /// Number of actors that have had the processor. None before `t:run()`.
    started: Option<usize>,
    calls: u64,
    body_steps: u64,
    /// True once an actor has used the clock.
    pub(super) is_timed: bool,
    /// True if the latest move has answered a reading of the clock.
    has_just_read_clock: bool,
    /// The lines that have read the clock without a call, since the latest call.
    places_of_readings: BTreeSet<String>,
    /// An actor that has just crashed with a lock that can pass on at once.
    crashed_holder: Option<ActorId>,
    /// The value of `stores.changes` for which the actors' `rounds` count.
    counted_changes: u64,
    pub(super) stop: Option<Stop>,
    /// Hash of all calls so far.
    pub(super) fingerprint: u64,
    pub(super) steps: u64,
    forced_steps: u64,
    /// Number of moves that were not forced.
    pub(super) length: u64,
    pub(super) preemptions: u32,
    /// Number of faults, in the order of [`FAULTS`].
    pub(super) faults: [u32; FAULTS.len()],
    /// The stacks of the calls that were forced, because they repeat.
    pub(super) cut_loops: Vec<u64>,
    /// The names of repeated calls after which their actor has given up, with their counts.
    pub(super) given_up: Vec<(u64, u32)>,
    /// The errors that have ended actors after a fault, except those of the faults themselves.
    pub(super) uncaught: Vec<String>,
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
    answer: Option<(u64, Answer)>,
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

struct Wait {
    call: Call,
    number: u64,
    /// Hash of its operation and key, and once the actor has stopped, of its stack.
    name: u64,
    is_located: bool,
    is_retried: bool,
    until_ms: Option<u64>,
    /// Microseconds after `until_ms` at which the wait ends.
    fraction_us: u64,
    waker: Waker,
}

impl Run {
    pub fn new() -> Self {
        Self { actors: vec![Actor::default()], ..Self::default() }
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

    pub const fn is_told(&self) -> bool {
        self.story.is_some()
    }

    /// Returns a value that changes with each call and each run.
    pub const fn turn(&self) -> (u64, u64) {
        (self.number, self.calls)
    }

    pub const fn current(&self) -> ActorId {
        self.current
    }

    /// Ends the test with an error.
    pub fn reject(&mut self, problem: &str) {
        if !matches!(self.stop, Some(Stop::Invalid(_))) {
            self.stop = Some(Stop::Invalid(problem.to_owned()));
        }
    }

    pub(super) fn fail(&mut self, message: String) {
        self.stop.get_or_insert(Stop::Failed(message));
    }

    /// Returns the reason why the run can't go on, if there is one.
    pub fn problem(&self) -> Option<&str> {
        self.stop.as_ref().map(|(Stop::Failed(text) | Stop::Invalid(text))| text.as_str())
    }

    pub fn add_actor(&mut self, name: String) {
        if self.started.is_some() {
            self.reject("an actor is added after run(); add all of them before");
        }
        self.actors.push(Actor {
            name,
            random: mix(1, self.actors.len() as u64),
            ..Actor::default()
        });
    }

    /// Hands the processor from the body to the actors.
    pub fn start(&mut self) {
        if self.started.replace(0).is_some() {
            self.reject("run() is called twice; call it once, from the body of the test");
        } else if self.actors.len() == 1 {
            self.reject("the test has no actor; add some before run()");
        }
    }

    /// Returns an actor that has not run yet. Each one runs up to its first call, without a choice.
    pub(super) fn start_next_actor(&mut self) -> Option<ActorId> {
        let started = self.started.as_mut().filter(|started| **started + 1 < self.actors.len())?;
        *started += 1;
        self.current = *started;
        Some(*started)
    }

    pub(super) const fn return_to_body(&mut self) {
        self.current = BODY;
    }

    pub(super) fn end_body(&mut self, failure: Option<String>) {
        match failure {
            Some(message) => self.fail(message),
            None if self.started.is_none() => self.reject("the test never calls run()"),
            None => {}
        }
    }

    /// Ends the current actor.
    pub fn end_actor(&mut self, ending: Ending) {
        let (id, has_faults) = (self.current, self.faults != [0; FAULTS.len()]);
        self.actors[id].has_ended = true;
        self.actors[id].site = Site::default();
        match ending {
            Ending::Done => {}
            Ending::StoreError(message) if has_faults => {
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
        self.stores.pause_holder(id, u64::MAX);
        self.fingerprint = mix(self.fingerprint, id as u64);
    }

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
        let (name, number) = (call.name(), self.calls);
        self.fingerprint = mix(self.fingerprint ^ name, call.content());
        let start_us = self.stores.elapsed_us();
        let until_ms = call.wait_ms.filter(|ms| *ms < WAIT_MS_MAX).map(|ms| start_us / 1_000 + ms);
        let is_reading = matches!(call.operation, Operation::Now);
        self.is_timed |= self.current != BODY && (until_ms.is_some() || is_reading);
        let (is_retried, waker) = (std::mem::take(&mut self.is_next_call_retried), waker.clone());
        let wait = Wait {
            call,
            number,
            name,
            is_located: false,
            is_retried,
            until_ms,
            fraction_us: start_us % 1_000,
            waker,
        };
        // A reading has no latency of its own, but the call before it may not have used up its latency.
        if !is_reading {
            self.actors[self.current].ready_ms = self.stores.elapsed_ms;
        }
        self.actors[self.current].waits.push(wait);
        Ticket { run: self.number, actor: self.current, number }
    }

    /// Returns the answer to a call. Look at the store at once, because the next move may change it.
    pub fn poll(&mut self, ticket: Ticket, waker: &Waker) -> Poll<Answer> {
        let Some(actor) = self.actors.get_mut(ticket.actor).filter(|_| ticket.run == self.number)
        else {
            return Poll::Pending;
        };
        if let Some(wait) = actor.waits.iter_mut().find(|wait| wait.number == ticket.number) {
            wait.waker.clone_from(waker);
        }
        actor
            .answer
            .take_if(|it| it.0 == ticket.number)
            .map_or(Poll::Pending, |it| Poll::Ready(it.1))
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
        let known = self.earlier_stacks.get(self.stacks.len()).filter(|_| is_following);
        let stack = known.copied().unwrap_or_else(hash);
        self.stacks.push(stack);
        let actor = &mut self.actors[self.current];
        actor.stack = stack;
        for wait in actor.waits.iter_mut().filter(|wait| !wait.is_located) {
            (wait.name, wait.is_located) = (mix(wait.name, stack), true);
        }
        if actor.waits.is_empty() {
            self.reject("two actors wait for the same watch; each is a process, and opens its own");
        }
        self.fingerprint = mix(self.fingerprint, stack);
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
        while self.ready_call(BODY).is_none() {
            match self.wake_ms(BODY).into_iter().chain(self.stores.next_deadline()).min() {
                Some(at_ms) => self.advance_to(at_ms),
                None => {
                    return self
                        .fail(format!("the test waits for ever: {}", self.position_of(BODY)));
                }
            }
        }
        let wait = self.take_call(BODY);
        let answer = self.stores.execute(BODY, &wait.call);
        if self.started.is_some() {
            self.tell_call(BODY, &wait.call, Some(&answer), None);
        }
        self.deliver(BODY, wait, answer);
    }

    /// Returns the index of the first call of an actor that need not wait.
    fn ready_call(&self, actor: ActorId) -> Option<usize> {
        self.actors[actor].waits.iter().position(|wait| {
            self.stores.can_answer(&wait.call)
                || wait.until_ms.is_some_and(|at| at <= self.stores.elapsed_ms)
        })
    }

    fn wake_ms(&self, actor: ActorId) -> Option<u64> {
        self.actors[actor].waits.iter().filter_map(|wait| wait.until_ms).min()
    }

    fn take_call(&mut self, actor: ActorId) -> Wait {
        let index = self.ready_call(actor).expect("only a ready actor moves");
        self.actors[actor].waits.remove(index)
    }

    fn deliver(&mut self, actor: ActorId, wait: Wait, answer: Answer) {
        self.end_call(&wait);
        self.current = actor;
        self.actors[actor].answer = Some((wait.number, answer));
        wait.waker.wake();
    }

    /// Describes the call for which an actor waits.
    fn position_of(&self, actor: ActorId) -> String {
        let Actor { waits, stack, .. } = &self.actors[actor];
        let Some(Wait { call, .. }) = waits.first() else { return "its end".to_owned() };
        let site = self.sites.get(stack).cloned().unwrap_or_default();
        let request =
            Teller { stores: &self.stores, store: call.store }.request(call, &site.method);
        format!("{request} at {}", site.line)
    }

    /// Describes how far the run has come.
    pub(super) fn position(&self) -> String {
        match self.current {
            BODY => "its end".to_owned(),
            actor if self.actors[actor].has_ended => {
                format!("the end of {}", self.actors[actor].name)
            }
            actor => self.position_of(actor),
        }
    }

    /// Adds a line of the current actor to the story.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        let site = std::mem::take(&mut self.actors[self.current].site);
        self.tell(Some(self.current), None, None, |_| text());
        self.actors[self.current].site = site;
    }

    fn tell_call(
        &mut self,
        actor: ActorId,
        call: &Call,
        answer: Option<&Answer>,
        fault: Option<&str>,
    ) {
        if !self.is_told() {
            return;
        }
        if matches!(call.operation, Operation::Now) {
            self.actors[actor].told_clock_ms = self.stores.elapsed_ms;
        }
        // A timer beside another call is the timeout of that call.
        let Actor { waits, site, .. } = &self.actors[actor];
        let timed = waits.first().filter(|_| matches!(call.operation, Operation::Sleep));
        let call = timed.map_or(call, |wait| &wait.call);
        let teller = Teller { stores: &self.stores, store: call.store };
        let request = teller.request(call, &site.method);
        match answer.map(|answer| teller.answer(call, &site.method, answer)) {
            Some(answer) => self.tell(Some(actor), call.store, fault, |_| request + &answer),
            None => {
                self.tell(Some(actor), None, Some(&format!("crashes before {request}")), |_| {
                    String::new()
                })
            }
        }
    }

    fn tell(
        &mut self,
        actor: Option<ActorId>,
        store: Option<usize>,
        fault: Option<&str>,
        text: impl FnOnce(Teller) -> String,
    ) {
        let Some(story) = &mut self.story else { return };
        story.push(Line {
            at_ms: self.stores.elapsed_ms,
            actor: actor
                .map_or("", |it| if it == BODY { "test" } else { &self.actors[it].name })
                .to_owned(),
            site: actor.map(|it| self.actors[it].site.line.clone()).unwrap_or_default(),
            store: store.map(|it| self.stores.models[it].id.clone()),
            text: text(Teller { stores: &self.stores, store }),
            fault: fault.map(str::to_owned),
        });
        self.last_in_story = actor;
        if let Some(id) = actor {
            self.actors[id].is_in_story = true;
        }
    }
}
