//! Decides whether a replica that has started still has data to copy. Its node is not ready then.
//!
//! An operator stops the next node when this one is ready, and that node may have the last copy.
//! But readiness also admits calls to the Raft stores, so a replica that has nobody to copy from
//! must not hold it back.

use super::contacts::{ABSENT_AFTER_MS, Contact, Contacts};
use crate::core::crdt::{MemberId, Replica, ReplicaRejection};

/// Time within which running members make themselves known once the network works, in milliseconds.
const FIRST_CONTACT_MS: u64 = 5_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum CopyState {
    /// A member within reach has, or may have, data that the replica lacks.
    #[default]
    Copying,
    /// No member within reach has anything to copy.
    WaitsFor { absent: Vec<MemberId>, is_isolated: bool },
    /// The replica has caught up. This state is final: later writes are ordinary lag.
    Complete,
}

#[cfg(feature = "node")]
impl CopyState {
    /// Returns true if the node is ready, given that a Raft majority has responded.
    pub fn is_ready(&self, is_sole_voter: bool) -> bool {
        match self {
            Self::Copying => false,
            // After a partition, Raft may reach the other members sooner than gossip does.
            Self::WaitsFor { is_isolated, .. } => !is_isolated || is_sole_voter,
            Self::Complete => true,
        }
    }
}

/// `is_up` is the opinion of the failure detector.
pub(super) fn copy_state(
    replica: &Replica,
    contacts: &Contacts,
    is_up: impl Fn(MemberId) -> bool,
) -> CopyState {
    let searched_ms = contacts.age_ms - contacts.connected_ms;
    let is_starting = searched_ms < FIRST_CONTACT_MS;
    let (mut sources, mut absent, mut is_any_unknown) = (Vec::new(), Vec::new(), false);
    for member in replica.other_members() {
        match contacts.of(member, replica).filter(|contact| contact.has_joined.is_some()) {
            Some(contact) if contacts.age_ms - contact.heard_ms < ABSENT_AFTER_MS => {
                sources.extend((contact.has_joined == Some(true)).then_some(contact));
            }
            None if is_starting || (is_up(member) && searched_ms < ABSENT_AFTER_MS) => {
                is_any_unknown = true;
            }
            _ => absent.push(member),
        }
    }

    let is_isolated = contacts.is_isolated();
    let may_find_data = !sources.is_empty() || is_any_unknown;
    // The first member that reports may itself lag behind another.
    let has_asked_all = searched_ms >= ABSENT_AFTER_MS
        || !is_any_unknown && sources.iter().all(|source| source.first_writes.is_some());
    match replica.check_readable() {
        Err(ReplicaRejection::NotJoined) => {
            // If all members are here and empty, they join in a moment.
            let is_about_to_join = replica.has_joined() || is_starting;
            if may_find_data || is_about_to_join {
                return CopyState::Copying;
            }
            CopyState::WaitsFor { absent, is_isolated }
        }
        Ok(()) if has_asked_all && has_caught_up(replica, &sources) => CopyState::Complete,
        Ok(()) if may_find_data => CopyState::Copying,
        Ok(()) if !absent.is_empty() => CopyState::WaitsFor { absent, is_isolated },
        _ => CopyState::Complete,
    }
}

/// Later reports do not count, because a replica would never catch up with constant writes.
fn has_caught_up(replica: &Replica, sources: &[&Contact]) -> bool {
    let mut reports = sources.iter().filter_map(|source| source.first_writes.as_ref()).peekable();
    // Writes from the future can't be copied until their time has come.
    let has_postponed = replica.quick_status().from_future > 0;
    reports.peek().is_some()
        && (has_postponed || reports.all(|writes| writes.is_subset(replica.received_writes())))
}
