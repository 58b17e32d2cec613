//! Support for the deliberate bug `forwarded-write-from-before-a-data-loss-is-ignored`: a simpler rule that
//! does not work.
//!
//! A write is *late* if it reaches a member that already knows that the write's author has since lost its
//! data. The simpler rule rejects late writes. But members learn of the loss at different times, after
//! different writes, so their states never become equal.

use super::mutants::Mutant;
use super::state::State;
use super::types::{SenderState, WriteSet};
use super::weakened_rules::Rules;

/// Returns the writes that would be late if they reached `member` now.
///
/// A write is late if its author has lost its data after making it, and `member` has heard of that
/// loss before receiving the write.
#[must_use]
pub fn find_late_writes(state: &State, member: usize) -> WriteSet {
    let replica = &state.replicas[member];
    let mut late_writes = WriteSet::default();
    for (stamp, write) in state.stamped_writes() {
        // An author's incarnation number increases whenever the author restarts with data loss.
        let has_author_restarted = write.incarnation < replica.incarnations[write.author()];
        if has_author_restarted && !replica.has_received(stamp) {
            late_writes.insert(stamp);
        }
    }
    late_writes
}

/// Removes the late writes from an incoming message, if a test has injected that deliberate bug.
///
/// A write is late if it arrives after the receiver has learned that its author has lost its data.
pub fn strip_late_writes_if_bug_injected(
    state: &State,
    rules: Rules,
    receiver: usize,
    sender_state: &mut SenderState,
) {
    // Suppose that member A makes a write and then loses its data. Member B hears of the loss
    // first, and only then receives the write. We call that write late. A correct B still merges
    // it.
    //
    // A test can inject a bug that rejects late writes, to verify that the model checker notices.
    // We simulate the bug by removing them from the message before the receiver merges it.
    if rules.has_injected_bug(Mutant::LateWritesRejected) {
        let late_writes = find_late_writes(state, receiver);
        sender_state.remove_writes(late_writes);
    }
}
