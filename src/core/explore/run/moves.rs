//! The moves that are possible in a run, and their effects.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::kinds::{Bounds, CRASH, Fate, Move, PAUSE};
use super::loops::{FREE_REPEATS, Loops};
use super::{FORCED_STEPS_PER_STEP, Run, STEPS_MAX, Wait};
use crate::core::explore::call::{ActorId, Answer, Call, Operation, Reply};
use crate::core::explore::stores::{Kind, injected};
use crate::core::types::error::{ErrorKind, Outcome};
use crate::core::types::fault_errors::PAIRS;

/// Further early wakes of an actor count as preemptions, because a loop could have any number of them.
const FREE_WAKES: u32 = 1;
/// Time for a round of a loop when nothing else can happen.
const SPIN_MS: u64 = 1_000;

impl Run {
    pub(super) fn living(&self) -> impl Iterator<Item = ActorId> + use<'_> {
        (1..self.actors.len()).filter(|id| !self.actors[*id].has_ended)
    }

    pub(super) fn can_go_on(&self, id: ActorId) -> bool {
        let actor = &self.actors[id];
        !actor.has_ended
            && actor.paused_until_ms <= self.stores.elapsed_ms
            && !self.is_parked(id)
            && self.ready_call(id).is_some()
    }

    pub(super) fn call_of(&self, id: ActorId) -> &Call {
        &self.actors[id].waits[self.ready_call(id).unwrap_or(0)].call
    }

    /// Returns the actor of a step on one key, a hash of the key, and whether the step writes it.
    pub fn key_of(&self, step: Move) -> Option<(ActorId, u64, bool)> {
        let Move::Step(id, _) = step else { return None };
        let call = self.call_of(id);
        let (key, is_write) = match &call.operation {
            Operation::Read(key) => (key, false),
            Operation::Write(command) => (command.action.writes().first()?.key(), true),
            _ => return None,
        };
        Some((id, xxh3_64_with_seed(key.as_bytes(), call.store? as u64), is_write))
    }

    pub fn is_preemption(&self, next: Move) -> bool {
        match next {
            Move::Wake(Some(id), _) if self.actors[id].early_wakes >= FREE_WAKES => true,
            Move::Step(id, _) | Move::Pause(Some(id), _) | Move::Wake(Some(id), _) => {
                next.is_choice() && id != self.last && self.can_go_on(self.last)
            }
            _ => matches!(next, Move::Wake(None, _)),
        }
    }

    /// Returns what can happen next, the plainest first. At the end of the run, nothing can.
    pub fn moves(&self, bounds: Bounds, loops: Loops) -> Vec<Move> {
        if let Some(holder) = self.crashed_holder {
            return vec![Move::Prove(holder, false), Move::Prove(holder, true)];
        }
        if let Some(at_ms) = self.overdue_ms() {
            return vec![Move::Tick(at_ms)];
        }
        match (self.parking(loops), loops) {
            (None, _) => self.moves_without_parking(bounds, loops),
            (Some(parking), Loops::Cut(_)) => vec![parking],
            (Some(parking), Loops::Uncut) => {
                [vec![parking], self.moves_without_parking(bounds, loops)].concat()
            }
        }
    }

    fn moves_without_parking(&self, bounds: Bounds, loops: Loops) -> Vec<Move> {
        let mut ready = Vec::from_iter(self.living().filter(|id| self.can_go_on(*id)));
        if let Some(id) = ready.iter().find(|id| self.actors[**id].is_cut(loops)) {
            return vec![Move::Step(*id, Fate::Forced)];
        }
        let arrivals = (0..self.stores.doubts.len())
            .filter(|it| self.stores.doubts[*it].is_delayed)
            .map(Move::Arrive);
        if ready.is_empty() {
            let mut moves = self.moves_while_all_wait(arrivals.collect(), loops);
            // A run without moves is stuck, which a crash must not hide.
            if !moves.is_empty() {
                moves.extend(self.crash_of_waiting_holder(bounds, loops));
            }
            return moves;
        }
        let mut wakes = self.early_wakes(&ready);
        let own_tick = wakes.iter().find_map(|wake| match *wake {
            Move::Wake(Some(id), at_ms) if id == self.last => Some(Move::Tick(at_ms)),
            _ => None,
        });
        if let Some(tick) = own_tick.filter(|_| self.actors[self.last].is_cut(loops)) {
            return vec![tick];
        }
        wakes.retain(|wake| self.preemptions < bounds.preemptions || !self.is_preemption(*wake));
        if let Some(index) = ready.iter().position(|id| *id == self.last) {
            ready[..=index].rotate_right(1);
            let keeps_turn = self.keeps_turn() && matches!(loops, Loops::Cut(_));
            if keeps_turn || self.preemptions >= bounds.preemptions {
                ready.truncate(1);
            }
        }
        let mut moves = Vec::from_iter(
            ready.iter().map(|id| Move::Step(*id, Fate::Answered)).chain(arrivals).chain(wakes),
        );
        if matches!(loops, Loops::Uncut) {
            moves.extend(ready.iter().map(|id| Move::Step(*id, Fate::Forced)).chain(own_tick));
        }
        if self.faults.iter().sum::<u32>() < bounds.faults {
            self.add_faults(&ready, bounds, &mut moves);
        }
        moves.extend(self.crash_of_waiting_holder(bounds, loops));
        moves
    }

    /// Returns the crash of the latest actor, if it sleeps or waits under a lock that can pass on at once.
    ///
    /// For any other actor, a crash during a wait has the same effect as a crash at its end.
    fn crash_of_waiting_holder(&self, bounds: Bounds, loops: Loops) -> Option<Move> {
        let id = self.living().find(|id| *id == self.last)?;
        let is_waiting = self.ready_call(id).is_none() && !self.actors[id].is_cut(loops);
        let may_crash = !bounds.without[CRASH] && self.faults.iter().sum::<u32>() < bounds.faults;
        (is_waiting && may_crash && self.stores.has_lock_that_passes_on(id))
            .then_some(Move::Step(id, Fate::CrashBefore))
    }

    fn moves_while_all_wait(&self, mut moves: Vec<Move>, loops: Loops) -> Vec<Move> {
        if self.living().next().is_none() {
            return moves;
        }
        let timer = |id: ActorId| match &self.actors[id] {
            actor if actor.paused_until_ms > self.stores.elapsed_ms => {
                Some((actor.paused_until_ms, false))
            }
            _ if self.is_parked(id) => None,
            actor => Some((self.wake_ms(id)?, actor.is_cut(loops))),
        };
        let expiry = self.stores.next_deadline().map(|at_ms| (at_ms, false));
        let timer = self.living().filter_map(timer).chain(expiry).min();
        let event_ms = timer.map_or(u64::MAX, |(at_ms, _)| at_ms);
        let round =
            self.living().filter_map(|id| Some((self.next_round_ms(id, event_ms)?, id))).min();
        if let Some((at_ms, id)) = round.filter(|round| round.0 < event_ms) {
            // A delayed write may be all that can end the loop.
            if timer.is_some() || moves.is_empty() || at_ms == self.stores.elapsed_ms {
                return vec![Move::Release(id, at_ms)];
            }
        }
        match timer {
            Some((at_ms, true)) => return vec![Move::Tick(at_ms)],
            Some((at_ms, false)) => moves.push(Move::Tick(at_ms)),
            None if moves.is_empty() => moves.extend(self.last_resort()),
            None => {}
        }
        moves
    }

    fn add_faults(&self, ready: &[ActorId], bounds: Bounds, moves: &mut Vec<Move>) {
        let starts_attempt = |operation: &Operation| match operation {
            Operation::Write(command) => command.action.increment().is_some(),
            other => matches!(other, Operation::Read(_)),
        };
        // An update passes an error on only after its timeout, so that takes two faults.
        let may_time_out = self.faults.iter().sum::<u32>() + 1 < bounds.faults
            && ready
                .iter()
                .flat_map(|id| &self.actors[*id].waits)
                .any(|wait| wait.is_retried && starts_attempt(&wait.call.operation));
        let is_timed = self.is_timed || may_time_out;
        let ends = if bounds.without[PAUSE] { Vec::new() } else { self.ends_of_pauses(is_timed) };
        moves.extend(ends.iter().map(|at_ms| Move::Pause(None, *at_ms)));
        // Without a timer of the others, the pause of one is an order and a pause of all.
        let has_timer = self.living().any(|id| self.wake_ms(id) > Some(self.stores.elapsed_ms));
        for &id in ready {
            let fates = self.faults_of_call(id).into_iter();
            let allowed =
                fates.filter(|fate| fate.fault().is_some_and(|(kind, _)| !bounds.without[kind]));
            moves.extend(allowed.map(|fate| Move::Step(id, fate)));
            moves.extend(
                ends.iter().filter(|_| has_timer).map(|at_ms| Move::Pause(Some(id), *at_ms)),
            );
        }
    }

    fn faults_of_call(&self, id: ActorId) -> Vec<Fate> {
        use Fate::*;
        use Operation::*;
        let wait = &self.actors[id].waits[self.ready_call(id).unwrap_or(0)];
        let call = &wait.call;
        let mut fates = match call.operation {
            Now => Vec::new(),
            Write(_) | Resolve(_) | Lock { .. } | Release(_) => vec![CrashBefore, CrashAfter],
            _ => vec![CrashBefore],
        };
        let store = call.store.map(|store| self.stores.models[store].kind);
        // The first two pairs have both outcomes, and the retries of an update depend on nothing else.
        let has_two = wait.is_retried && store == Some(Kind::Raft);
        for &(kind, outcome) in if has_two { &PAIRS[..2] } else { &PAIRS } {
            match (&call.operation, outcome) {
                _ if matches!(store, Some(Kind::Memory { .. })) => {}
                _ if store == Some(Kind::Sql) && kind == ErrorKind::RateLimited => {}
                (Write(_) | Resolve(_), Outcome::Unknown) => {
                    fates.extend([AnswerLost(kind), RequestLost(kind), Delayed(kind)]);
                }
                (Write(_) | Read(_) | List(_) | Watch(_), Outcome::None) => {
                    fates.push(Refused(kind))
                }
                // A lock repeats and resolves its own writes.
                _ => {}
            }
        }
        fates.extend(self.stores.unheard(id, call).map(Stale));
        fates.extend(self.stores.may_miss_expiry(call).then_some(BeforeExpiry));
        fates.extend(self.may_lag(id).then_some(Lagging));
        fates
    }

    /// Returns true if a watch can time out although its next change has happened.
    fn may_lag(&self, id: ActorId) -> bool {
        let Some(timeout_ms) = self.wake_ms(id) else { return false };
        let Some(written_ms) = self.stores.time_of_foreign_change(id, self.call_of(id)) else {
            return false;
        };
        // The change travels to the watch as the answer to a call does.
        let arrival_ms = written_ms + self.rules.latency_ms;
        timeout_ms.max(self.stores.elapsed_ms) < arrival_ms
    }

    /// Waits for the timeout of an actor's watch, and returns the timer.
    fn take_timer(&mut self, id: ActorId) -> Wait {
        let timeout_ms = self.wake_ms(id).expect("only a watch with a timeout lags");
        if timeout_ms > self.stores.elapsed_ms {
            self.slow_down(timeout_ms);
        }
        let waits = &mut self.actors[id].waits;
        let index = waits.iter().position(|wait| wait.until_ms == Some(timeout_ms));
        waits.remove(index.expect("the timeout is that of a wait"))
    }

    /// Fails if an actor still waits although no move is left.
    pub fn check_all_have_ended(&mut self) {
        let waiting = self
            .living()
            .map(|id| format!("{} waits for ever: {}", self.actors[id].name, self.position_of(id)));
        let message = Vec::from_iter(waiting).join("\n");
        if !message.is_empty() {
            self.fail(message);
        }
    }

    /// Makes a move, and returns the actor that can go on because of it.
    pub fn make(&mut self, next: Move) -> Option<ActorId> {
        self.length += u64::from(next.is_choice());
        self.preemptions += u32::from(self.is_preemption(next));
        self.has_just_read_clock = matches!(next, Move::Step(id, _) if self.reads_clock(id));
        let mut resumed = None;
        match next {
            Move::Step(id, fate) => resumed = self.step(id, fate).then_some(id),
            Move::Tick(at_ms) => self.advance_to(at_ms),
            Move::Wake(None, at_ms) => self.slow_down(at_ms),
            Move::Wake(Some(id), at_ms) => {
                self.actors[id].early_wakes += 1;
                self.slow_down(at_ms);
                resumed = self.step(id, Fate::Answered).then_some(id);
            }
            Move::Park(id) => self.park(id),
            Move::Release(id, at_ms) => self.release(id, at_ms),
            Move::Pause(actor, until_ms) => self.pause(actor, until_ms),
            Move::Prove(holder, has_proof) => self.prove(holder, has_proof),
            Move::Arrive(number) => {
                let answer = Ok(self.stores.execute_once(number));
                let doubt = &self.stores.doubts[number];
                let call = Call {
                    store: Some(doubt.store),
                    ..Call::local(Operation::Write(doubt.command.clone()))
                };
                let name = self.actors[doubt.actor].name.clone();
                self.tell(None, call.store, None, |teller| {
                    format!(
                        "the write of {name} arrives: {}{}",
                        teller.request(&call, ""),
                        teller.answer(&call, "", &answer)
                    )
                });
            }
        }
        if std::mem::replace(&mut self.counted_changes, self.stores.changes) != self.stores.changes
        {
            self.restart_loops();
        }
        resumed
    }

    /// Lets the locks of a crashed holder pass on at once, or else leaves them until they expire.
    fn prove(&mut self, holder: ActorId, has_proof: bool) {
        self.crashed_holder = None;
        if has_proof {
            self.stores.ended_holders.push(holder);
            let name = self.actors[holder].name.clone();
            self.tell(None, None, None, |_| format!("the locks of {name} can pass on at once"));
        }
    }

    /// Decides a call of an actor. Returns false if the actor does not go on.
    fn step(&mut self, id: ActorId, fate: Fate) -> bool {
        (self.steps, self.last) = (self.steps + 1, id);
        self.forced_steps += u64::from(fate == Fate::Forced);
        if self.steps - self.forced_steps + self.forced_steps / FORCED_STEPS_PER_STEP > STEPS_MAX {
            self.fail(format!("{} does not end: {}", self.actors[id].name, self.position_of(id)));
            return false;
        }
        if fate == Fate::Spun {
            self.advance_to(self.wake_ms(id).unwrap_or(0).max(self.stores.elapsed_ms + SPIN_MS));
        }
        let (name, changes) = (self.actors[id].waits[0].name, self.stores.changes);
        let wait = match fate {
            Fate::Lagging => self.take_timer(id),
            Fate::CrashBefore if self.ready_call(id).is_none() => self.actors[id].waits.remove(0),
            _ => self.take_call(id),
        };
        let answer = match fate {
            Fate::CrashBefore => None,
            Fate::Refused(kind) => Some(Err(self.stores.refusal(&wait.call, kind))),
            Fate::Lagging => Some(Ok(Reply::Done)),
            Fate::BeforeExpiry => Some(Ok(self.stores.read_before_expiry(&wait.call))),
            Fate::Stale(missed) => Some(Ok(self.stores.read_without(id, &wait.call, missed))),
            Fate::AnswerLost(kind) | Fate::RequestLost(kind) | Fate::Delayed(kind) => {
                let (doubt, error) = self.stores.put_in_doubt(id, &wait.call, kind);
                match fate {
                    Fate::AnswerLost(_) => _ = self.stores.execute_once(doubt),
                    Fate::Delayed(_) => self.stores.delay(doubt),
                    _ => {}
                }
                Some(Err(error))
            }
            _ => Some(self.stores.execute(id, &wait.call)),
        };

        let has_written = self.stores.changes != changes;
        let actor = &mut self.actors[id];
        match fate.fault() {
            Some((kind, _)) => self.faults[kind] += 1,
            None => *actor.rounds.repeats.entry(name).or_default() += 1,
        }
        let is_cut = matches!(fate, Fate::Forced | Fate::Spun);
        if is_cut && matches!(wait.call.operation, Operation::Now) {
            actor.rounds.watches_since_ms.get_or_insert(self.stores.elapsed_ms);
        } else if is_cut
            && matches!(wait.call.operation, Operation::Sleep)
            && actor.waits.is_empty()
        {
            actor.rounds.sleep_ms = wait.call.wait_ms.unwrap_or(0);
        }
        if is_cut && !self.cut_loops.contains(&actor.stack) {
            self.cut_loops.push(actor.stack);
        }
        if !is_cut || has_written {
            self.tell_step(id, &wait.call, answer.as_ref(), fate);
        } else if actor.rounds.repeats[&name] == FREE_REPEATS + 1
            && !self.is_library_reading(id, &wait.call)
        {
            self.tell(Some(id), None, None, |_| "(repeats that)".to_owned());
        }
        if has_written {
            self.record_given_up(id);
        }

        let Some(answer) = answer.filter(|_| fate != Fate::CrashAfter) else {
            self.actors[id].has_ended = true;
            self.stores.pause_holder(id, u64::MAX);
            self.crashed_holder = self.stores.has_lock_that_passes_on(id).then_some(id);
            return false;
        };
        self.deliver(id, wait, answer);
        true
    }

    fn tell_step(&mut self, id: ActorId, call: &Call, answer: Option<&Answer>, fate: Fate) {
        let fault = fate.fault().map(|(_, text)| text);
        if fate == Fate::Lagging {
            // The store has the change, so its state would tell a wrong answer.
            self.tell_call(id, call, Some(&Err(injected(ErrorKind::Timeout))), fault);
        } else if !self.is_library_reading(id, call) || self.reading_matters(id) {
            self.tell_call(id, call, answer, fault);
        }
    }
}
