//! Asserts what holds for every command that the state machine applies.
//!
//! These checks run only in tests and simulators. All nodes apply the same commands, also at each
//! start, so in production one such command would stop the whole cluster for good.

use super::command::CommandResult;
use super::digest::Digest;
use crate::core::types::clock::UnixMillis;
use crate::core::types::invariant::{Invariant, assert_invariant};

const LOG_TIME_GROWS: Invariant = Invariant {
    name: "a command never sets log time back",
    reason: "an entry that a client has seen expire would return",
};
const CHANGE_HAS_A_REVISION: Invariant = Invariant {
    name: "each change of the entries is one revision",
    reason: "a watch would miss the change, or two values would share a version",
};
const REFUSAL_HAS_NO_EFFECT: Invariant = Invariant {
    name: "a rejected or repeated command changes no entry",
    reason: "its client is told that nothing, or nothing more, was written",
};

/// The parts of a state machine that the checks compare.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub log_time: UnixMillis,
    pub revision: u64,
    pub entries: Digest,
}

/// Checks the step from one state to the next. `repair-clock` sets log time back without a command.
pub(super) fn check_command(
    before: Summary,
    after: Summary,
    reply: &CommandResult,
    is_retry: bool,
) {
    assert_invariant!(
        LOG_TIME_GROWS,
        after.log_time >= before.log_time,
        "{} follows {}",
        after.log_time.0,
        before.log_time.0
    );

    // Each put has a new version, so it changes the digest even if the value stays the same.
    let has_changed = after.entries != before.entries;
    if is_retry || matches!(reply, CommandResult::Refused(_)) {
        assert_invariant!(REFUSAL_HAS_NO_EFFECT, !has_changed, "the reply is {reply:?}");
    }

    // A transaction that puts a key and deletes it has a revision, and leaves the same entries.
    let allowed = before.revision + u64::from(has_changed)..=before.revision + 1;
    assert_invariant!(
        CHANGE_HAS_A_REVISION,
        allowed.contains(&after.revision),
        "revision {} follows {}",
        after.revision,
        before.revision
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::command::{Rejection, WriteResult};
    use crate::core::kv::digest::ElementKind;
    use crate::core::types::invariant::broken_by;

    #[test]
    fn each_wrong_step_breaks_its_invariant() {
        let before = Summary { log_time: UnixMillis(5), revision: 3, entries: Digest::default() };
        let other = Digest::for_element(ElementKind::MachineHeader, b"other");
        let changed = Summary { revision: 4, entries: other, ..before };
        let written = CommandResult::Written(WriteResult::Deleted(true));
        let refused = CommandResult::Refused(Rejection::NUMBER_OF_OTHER_WRITES);

        let cases = [
            (changed, &written, false, None),
            (before, &written, true, None),
            (before, &refused, false, None),
            (Summary { log_time: UnixMillis(4), ..before }, &written, false, Some(&LOG_TIME_GROWS)),
            (changed, &written, true, Some(&REFUSAL_HAS_NO_EFFECT)),
            (changed, &refused, false, Some(&REFUSAL_HAS_NO_EFFECT)),
            (Summary { revision: 3, ..changed }, &written, false, Some(&CHANGE_HAS_A_REVISION)),
            (Summary { revision: 5, ..changed }, &written, false, Some(&CHANGE_HAS_A_REVISION)),
        ];
        for (after, reply, is_retry, expected) in cases {
            assert_eq!(broken_by(|| check_command(before, after, reply, is_retry)), expected);
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    fn gap_in_the_history_and_second_execution_break_invariants() {
        use crate::core::kv::{Action, Command, SessionId, SessionStamp, StateMachine};
        use crate::core::kv::{Execution, RevisionChange, history, session};

        let mut machine = StateMachine::new(1);
        let change = RevisionChange { revision: 2, events: Vec::new().into() };
        assert_eq!(broken_by(|| machine.history.push(change)), Some(&history::HISTORY_HAS_NO_GAP));

        machine.apply(1, UnixMillis(1), &Command::new(Action::OpenSession));
        let stamp =
            SessionStamp { session: SessionId { epoch: 1, index: 1 }, seq: 0, min_retry_seq: 0 };
        let command = Command { session: Some(stamp), action: Action::Advance };
        let result = machine.apply(2, UnixMillis(1), &command).reply;
        let execution = Execution { index: 3, log_time: UnixMillis(1) };
        let again = session::CachedResult { execution, result, writes_hash: None };
        let broken = broken_by(|| machine.sessions.cache_result(stamp, again));
        assert_eq!(broken, Some(&session::EXECUTED_ONCE));
    }
}
