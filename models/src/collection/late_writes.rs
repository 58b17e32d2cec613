//! Support for the deliberate bug `forwarded-write-from-before-a-data-loss-is-ignored`: a simpler rule that
//! does not work.
//!
//! A write is *late* if it reaches a member that already knows that the write's author has since lost its
//! data. The simpler rule rejects late writes. But members learn of the loss at different times, after
//! different writes, so their states never become equal.

use super::state::State;
use super::types::{SenderState, WriteSet};

/// Returns the writes that a member still lacks and whose authors are known to have lost their data since.
#[must_use]
pub fn find(state: &State, member: usize) -> WriteSet {
    let replica = &state.replicas[member];
    let mut late_writes = WriteSet::default();
    for (stamp, write) in state.stamped_writes() {
        let has_author_lost_data = write.incarnation < replica.incarnations[write.author()];
        if has_author_lost_data && !replica.has_received(stamp) {
            late_writes.insert(stamp);
        }
    }
    late_writes
}

/// Removes the given writes from a message, as if its sender had never received them.
pub fn remove_from_message(sender: &mut SenderState, writes: WriteSet) {
    sender.entry = sender.entry.filter(|stamp| !writes.contains(*stamp));
    sender.coverage = sender.received_writes().difference(writes);
}
