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
        // A write is late if the news of its author's data loss arrives before the write does.
        let data_losses_before_write = write.incarnation;
        let has_author_lost_data =
            replica.data_loss_count(write.author()) > data_losses_before_write;
        if has_author_lost_data && !replica.has_received(stamp) {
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
    message: &mut SenderState,
) {
    // Deliberate bug: ignore late writes, which arrive after the news that their author has lost
    // its data. A correct receiver merges them.
    if rules.has_injected_bug(Mutant::LateWritesRejected) {
        let late_writes = find_late_writes(state, receiver);
        message.remove_writes(late_writes);
    }
}
