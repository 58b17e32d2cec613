//! The faults that are possible in a run: those of each call, and pauses.

use super::Run;
use super::kinds::{Bounds, Fate, Fault, Move};
use super::loops::Loops;
use crate::core::explore::call::{ActorId, Call, Operation};
use crate::core::explore::stores::Kind;
use crate::core::kv::Action;
use crate::core::types::error::{ErrorKind, Outcome};
use crate::core::types::fault_errors::PAIRS;

impl Run {
    /// Returns the number of faults that the run may still have.
    fn faults_left(&self, bounds: Bounds) -> u64 {
        u64::from(bounds.faults).saturating_sub(self.faults.total())
    }

    /// Adds the faults that can strike the ready actors.
    pub(super) fn add_faults(&self, ready: &[ActorId], bounds: Bounds, moves: &mut Vec<Move>) {
        if self.faults_left(bounds) == 0 {
            return;
        }
        let mut ends_of_pauses = Vec::new();
        if bounds.allows(Fault::Pause) {
            // An update passes an error on only after its timeout, so that takes two faults.
            let may_time_out = self.faults_left(bounds) >= 2
                && ready.iter().any(|id| self.starts_attempt_of_update(*id));
            ends_of_pauses = self.ends_of_pauses(self.is_timed || may_time_out);
        }
        let pauses =
            |actor| ends_of_pauses.iter().map(move |&until_ms| Move::Pause { actor, until_ms });
        moves.extend(pauses(None));

        // Without a timer of the others, the pause of one is an order and a pause of all.
        let has_timer = self.living().any(|id| self.wake_ms(id) > Some(self.stores.elapsed_ms));
        for &id in ready {
            for fate in self.faults_of_call(id) {
                if fate.fault().is_some_and(|fault| bounds.allows(fault)) {
                    moves.push(Move::Step(id, fate));
                }
            }
            if has_timer {
                moves.extend(pauses(Some(id)));
            }
        }
    }

    /// Returns true if an actor waits for the read of an update, or for an increment.
    fn starts_attempt_of_update(&self, id: ActorId) -> bool {
        let mut retried = self.actors[id].waits.iter().filter(|wait| wait.is_retried);
        retried.any(|wait| match &wait.call.operation {
            Operation::Read(_) => true,
            Operation::Write(command) => matches!(command.action, Action::Increment { .. }),
            _ => false,
        })
    }

    /// Returns the crash of the latest actor, if it sleeps or waits under a lock that can pass on at once.
    ///
    /// For any other actor, a crash during a wait has the same effect as a crash at its end.
    pub(super) fn crash_of_waiting_holder(&self, bounds: Bounds, loops: Loops) -> Option<Move> {
        let id = self.living().find(|id| *id == self.last)?;
        let is_waiting = self.ready_call(id).is_none() && !self.actors[id].is_cut(loops);
        let may_crash = bounds.allows(Fault::Crash) && self.faults_left(bounds) > 0;
        let matters = is_waiting && may_crash && self.stores.has_lock_that_passes_on(id);
        matters.then_some(Move::Step(id, Fate::CrashBefore))
    }

    /// Returns all that can go wrong with the next call of an actor.
    fn faults_of_call(&self, id: ActorId) -> Vec<Fate> {
        let wait = self.next_wait(id);
        let call = &wait.call;

        // A crash after a call differs from one before it only if the call changes something.
        let mut fates = match call.operation {
            Operation::Now => Vec::new(),
            Operation::Write(_)
            | Operation::Resolve(_)
            | Operation::Lock(_)
            | Operation::Release(_) => vec![Fate::CrashBefore, Fate::CrashAfter],
            _ => vec![Fate::CrashBefore],
        };

        // The first two pairs have both outcomes, and the retries of an update depend on nothing else.
        let store = self.stores.kind_of(call);
        let needs_two = wait.is_retried && store == Some(Kind::Raft);
        let errors = if needs_two { &PAIRS[..2] } else { &PAIRS };
        for &(kind, outcome) in errors {
            if can_fail_with(store, kind) {
                add_failures(call, kind, outcome, &mut fates);
            }
        }

        fates.extend(self.stores.unheard(id, call).map(Fate::Stale));
        if self.stores.may_miss_expiry(call) {
            fates.push(Fate::BeforeExpiry);
        }
        if self.may_lag(id, call) {
            fates.push(Fate::Lagging);
        }
        fates
    }

    /// Returns true if a watch can time out although its next change has happened.
    fn may_lag(&self, id: ActorId, call: &Call) -> bool {
        let Some(timeout_ms) = self.wake_ms(id) else { return false };
        let Some(written_ms) = self.stores.time_of_foreign_change(id, call) else { return false };
        // The change travels to the watch as the answer to a call does.
        let arrival_ms = written_ms + self.rules.latency_ms;
        timeout_ms.max(self.stores.elapsed_ms) < arrival_ms
    }
}

/// Returns true if a real store of this kind has an error of this kind.
fn can_fail_with(store: Option<Kind>, error: ErrorKind) -> bool {
    match store {
        None | Some(Kind::Memory { .. }) => false,
        Some(Kind::Sql) => error != ErrorKind::RateLimited,
        Some(Kind::Raft | Kind::Crdt) => true,
    }
}

/// Adds the fates that end a call with an error of this kind and outcome.
fn add_failures(call: &Call, kind: ErrorKind, outcome: Outcome, fates: &mut Vec<Fate>) {
    use Operation::{List, Read, Resolve, Watch, Write};
    match (&call.operation, outcome) {
        (Write(_) | Resolve(_), Outcome::Unknown) => {
            fates.extend([Fate::AnswerLost(kind), Fate::RequestLost(kind), Fate::Delayed(kind)]);
        }
        (Write(_) | Read(_) | List(_) | Watch(_), Outcome::None) => fates.push(Fate::Refused(kind)),
        // A lock repeats and resolves its own writes.
        _ => {}
    }
}
