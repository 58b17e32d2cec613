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

/// Returns the writes that `member` lacks, and whose authors it knows to have lost their data since.
#[must_use]
pub fn missing_writes_of_restarted_authors(state: &State, member: usize) -> WriteSet {
    let replica = &state.replicas[member];
    let mut missing_writes = WriteSet::default();
    for (stamp, write) in state.stamped_writes() {
        // An author's incarnation number increases whenever the author restarts with data loss.
        let has_author_restarted = write.incarnation < replica.incarnations[write.author()];
        if has_author_restarted && !replica.has_received(stamp) {
            missing_writes.insert(stamp);
        }
    }
    missing_writes
}

/// Applies the bug `LateWritesRejected` to the state that arrives in a message.
pub fn strip_late_writes_if_bug_injected(
    state: &State,
    rules: Rules,
    receiver: usize,
    sender_state: &mut SenderState,
) {
    // A write is late in this case: its author makes the write and then loses its data, and the
    // receiver learns of the loss before the write arrives. A correct receiver merges late writes.
    //
    // A test can inject a bug that rejects them, to verify that the model checker notices. We
    // simulate the bug by removing the late writes from the message before the receiver merges it.
    if rules.has_injected_bug(Mutant::LateWritesRejected) {
        let late_writes = missing_writes_of_restarted_authors(state, receiver);
        sender_state.remove_writes(late_writes);
    }
}
