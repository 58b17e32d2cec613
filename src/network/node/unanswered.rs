//! Counts the Raft messages that members leave unanswered, to find dead connections.
//!
//! A firewall or a pulled cable drops packets without an error, and the operating system keeps such
//! a connection for many minutes. Each member answers on a connection of its own, so the sending
//! side of a connection does not notice that answers are missing.
//!
//! Time is counted in ticks of the Raft node. After a pause of the process there is only one tick,
//! so the pause does not count as silence of the members.

use std::collections::BTreeMap;

use crate::core::raft::RaftId;

/// Minimum number of unanswered Raft messages before a connection counts as dead.
///
/// One is not enough: for example, a member ignores a vote request while it has a leader.
const UNANSWERED_MESSAGES_MIN: u32 = 2;

/// Detects dead connections by counting the Raft messages that each member has not answered.
#[derive(Debug)]
pub(super) struct DeadConnectionDetector {
    /// Number of Raft ticks without an answer after which a connection counts as dead.
    timeout_ticks: u64,
    /// Unanswered Raft messages of each member. A member's entry is removed when the member
    /// answers.
    silent_members: BTreeMap<RaftId, UnansweredMessages>,
}

/// Raft messages that one member has not answered.
#[derive(Debug, Default)]
struct UnansweredMessages {
    messages: u32,
    /// Number of Raft ticks since we sent the member the oldest message that is still unanswered.
    ticks: u64,
}

impl DeadConnectionDetector {
    pub const fn new(timeout_ticks: u64) -> Self {
        Self { timeout_ticks, silent_members: BTreeMap::new() }
    }

    /// Records that a Raft message was sent to a member. It counts as unanswered until the member
    /// responds.
    pub fn record_sent_message(&mut self, member: RaftId) {
        self.silent_members.entry(member).or_default().messages += 1;
    }

    /// Records an answer of a member, which proves that the connection to it works.
    pub fn record_answer(&mut self, member: RaftId) {
        self.silent_members.remove(&member);
    }

    /// Advances time by one Raft tick. Returns the members whose connections have now timed out.
    pub fn tick_and_take_dead(&mut self) -> Vec<RaftId> {
        let mut dead = Vec::new();
        for (member, unanswered) in &mut self.silent_members {
            unanswered.ticks += 1;
            let has_timed_out = unanswered.ticks >= self.timeout_ticks;
            // Even on a working connection, a single message can go unanswered.
            if has_timed_out && unanswered.messages >= UNANSWERED_MESSAGES_MIN {
                dead.push(*member);
            }
        }

        // The caller reconnects to these members, so their counts start again from zero.
        for member in &dead {
            self.silent_members.remove(member);
        }
        dead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT_MEMBER: RaftId = RaftId(1);
    const ANSWERING_MEMBER: RaftId = RaftId(2);
    const TIMEOUT_TICKS: u64 = 3;
    const NO_DEAD_CONNECTIONS: [RaftId; 0] = [];

    #[test]
    fn connection_is_dead_once_messages_stay_unanswered_for_long_enough() {
        let mut detector = DeadConnectionDetector::new(TIMEOUT_TICKS);

        // Stop one tick before the timeout.
        for _ in 0..TIMEOUT_TICKS - 1 {
            detector.record_sent_message(SILENT_MEMBER);
            detector.record_sent_message(ANSWERING_MEMBER);
            assert_eq!(detector.tick_and_take_dead(), NO_DEAD_CONNECTIONS);
            detector.record_answer(ANSWERING_MEMBER);
        }

        // Both members now owe an answer, but only the silent one has owed it for long enough.
        detector.record_sent_message(ANSWERING_MEMBER);
        assert_eq!(detector.tick_and_take_dead(), [SILENT_MEMBER]);
        assert_eq!(detector.tick_and_take_dead(), NO_DEAD_CONNECTIONS, "reported only once");
    }

    #[test]
    fn connection_survives_a_single_unanswered_message() {
        let mut detector = DeadConnectionDetector::new(TIMEOUT_TICKS);
        detector.record_sent_message(SILENT_MEMBER);
        for _ in 0..=TIMEOUT_TICKS {
            assert_eq!(detector.tick_and_take_dead(), NO_DEAD_CONNECTIONS);
        }
    }

    #[test]
    fn member_that_answers_late_keeps_its_connection() {
        let mut detector = DeadConnectionDetector::new(TIMEOUT_TICKS);

        // Repeat, to show that the delays do not add up.
        for _ in 0..10 {
            // Send enough messages that a timeout would mark the connection as dead.
            for _ in 0..UNANSWERED_MESSAGES_MIN {
                detector.record_sent_message(ANSWERING_MEMBER);
            }

            // The member answers one tick before the timeout.
            for _ in 0..TIMEOUT_TICKS - 1 {
                assert_eq!(detector.tick_and_take_dead(), NO_DEAD_CONNECTIONS);
            }
            detector.record_answer(ANSWERING_MEMBER);
        }
    }
}
