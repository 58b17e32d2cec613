//! Decides how long a node that stops waits for other members to take over the writes of a replica.
//!
//! 1. A volatile replica *owes* all that it has, because it may be the last copy. A durable one
//!    owes the writes that it has accepted since its start.
//! 2. In each gossip round, it sends its report to all members and requests theirs. They fetch
//!    what they lack, as they always do.
//! 3. Its reports say that it has not joined, which marks it as *leaving*. Otherwise two volatile
//!    replicas that stop together would rely on each other. Older releases fetch all the same.
//! 4. The wait ends when each owed write is in a report, when nothing has progressed for a while,
//!    or after [`CRDT_STOP_MS_MAX`].

use super::call_context::CallContext;
use super::contacts::{Contact, Contacts};
use super::message::ReplicaKind;
use crate::core::crdt::{Replica, ReplicaRejection, WriteIdSet};
use crate::core::types::limits::{CRDT_STOP_MS_MAX, reaches};

/// Time to wait for progress if a member has responded, in milliseconds.
///
/// After a timeout, a member avoids this replica for 10 s.
const PATIENCE_MS: u64 = 12_000;
/// Time to wait for the first response, in milliseconds.
const SILENCE_MS: u64 = 5_000;
/// The same if all other members have left.
const SHORT_SILENCE_MS: u64 = 1_000;
/// Longest departure on a network that keeps up with the writes, in milliseconds.
const SLOW_MS: u64 = 2_000;

#[derive(Debug)]
pub(super) struct Departure {
    kind: ReplicaKind,
    /// Start of the departure, on the monotonic clock.
    started_ms: u64,
    owed: WriteIdSet,
    /// [`Contacts::age_ms`] at the last progress.
    progress_ms: u64,
    /// Number of unconfirmed writes at the last check.
    remaining: u64,
    /// [`Contacts::chunks_served`] at the last check.
    chunks_served: u64,
}

impl Departure {
    pub fn new(kind: ReplicaKind, replica: &Replica, contacts: &mut Contacts, now_ms: u64) -> Self {
        contacts.start_roll_call();
        let owed = match kind {
            ReplicaKind::Volatile => replica.received_writes().clone(),
            ReplicaKind::Durable => WriteIdSet::default(),
        };
        let (progress_ms, chunks_served) = (contacts.age_ms, contacts.chunks_served);
        Self { kind, started_ms: now_ms, owed, progress_ms, remaining: 0, chunks_served }
    }

    pub fn owe(&mut self, writes: &WriteIdSet) {
        self.owed.insert_all(writes);
    }

    pub fn exchange_reports(replica: &Replica, context: &mut CallContext<'_>) {
        // On a crowded link, the failure detector may take a running member for down.
        for member in replica.other_members() {
            if let Some(report) = replica.digest(member, context.now) {
                context.send(report);
                context.send(replica.report_request(member, context.now));
            }
        }
    }

    /// Takes note of progress, and returns true if the replica need not wait any longer.
    pub fn is_over(&mut self, replica: &Replica, contacts: &Contacts, now_ms: u64) -> bool {
        // Nobody listens to a removed member, so it would wait in vain.
        if replica.check_readable() == Err(ReplicaRejection::Removed) {
            self.remaining = 0;
            return true;
        }

        let remaining = self.unconfirmed(replica, contacts).len();
        let has_progressed =
            remaining < self.remaining || contacts.chunks_served > self.chunks_served;
        if has_progressed || self.remaining == 0 {
            self.progress_ms = contacts.age_ms;
        }
        (self.remaining, self.chunks_served) = (remaining, contacts.chunks_served);

        remaining == 0
            || contacts.age_ms - self.progress_ms > self.patience_ms(replica, contacts)
            || reaches!(now_ms.saturating_sub(self.started_ms), CRDT_STOP_MS_MAX)
    }

    /// Returns true if a member responds, but takes the writes only slowly.
    pub fn is_slow(&self, replica: &Replica, contacts: &Contacts, now_ms: u64) -> bool {
        self.remaining > 0
            && now_ms.saturating_sub(self.started_ms) > SLOW_MS
            && self.patience_ms(replica, contacts) == PATIENCE_MS
    }

    /// Returns the number of owed writes that no member has confirmed, and no later write has replaced.
    pub fn count_unconfirmed(&self, replica: &Replica, contacts: &Contacts) -> usize {
        let ids = self.unconfirmed(replica, contacts);
        if ids.is_empty() {
            return 0;
        }
        replica.map().iter().filter(|entry| ids.contains(entry.write_id())).count()
    }

    fn patience_ms(&self, replica: &Replica, contacts: &Contacts) -> u64 {
        let others = || replica.other_members().map(|member| contacts.of(member, replica));
        if others().flatten().any(|it| it.has_spoken && !it.is_leaving) {
            return PATIENCE_MS;
        }
        let have_all_left = others().all(|contact| contact.is_some_and(|it| it.is_leaving));
        if have_all_left { SHORT_SILENCE_MS } else { SILENCE_MS }
    }

    fn unconfirmed(&self, replica: &Replica, contacts: &Contacts) -> WriteIdSet {
        // A sole member has nobody to pass its writes to, and a replica that can't serve owes none.
        // But a removed member has served, and its folder may have the only copy of its last writes.
        let owes_writes =
            matches!(replica.check_readable(), Ok(()) | Err(ReplicaRejection::Removed));
        if replica.other_members().next().is_none() || !owes_writes {
            return WriteIdSet::default();
        }
        // A member may have lost its memory since an earlier report.
        let keeps_writes = |contact: &&Contact| {
            self.kind == ReplicaKind::Durable || (contact.has_reported && !contact.is_leaving)
        };
        let others = replica.other_members().filter_map(|member| contacts.of(member, replica));
        let keepers = others.filter(keeps_writes);
        keepers.fold(self.owed.clone(), |rest, keeper| rest.difference(&keeper.writes))
    }
}
