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

/// Strips writes from a message to member `to`, if a test has injected the bug `LateWritesRejected`.
///
/// A write is stripped if `to` lacks it, and knows that its author has since lost its data.
pub fn remove_if_bug_injected(
    state: &State,
    rules: Rules,
    to: usize,
    sender_state: &mut SenderState,
) {
    // Deliberate bug: ignore the writes of authors that have since lost their data.
    if rules.has_injected_bug(Mutant::LateWritesRejected) {
        let late_writes = missing_writes_of_restarted_authors(state, to);
        sender_state.entry = sender_state.entry.filter(|stamp| !late_writes.contains(*stamp));
        sender_state.coverage = sender_state.received_writes().difference(late_writes);
    }
}
