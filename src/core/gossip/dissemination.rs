//! Spreads the writes of one replica: decides what to send to which members, and when.
//!
//! 1. **Push**: a new write goes to three random members at once. Each member that did not have it pushes
//!    it in turn, except in clusters so small that the first push reaches all members (Demers and others:
//!    "Epidemic algorithms for replicated database maintenance", 1987).
//! 2. **Hint and pull**: in the following rounds, other members get only the ids of recent writes, and
//!    request what they lack (Leitao, Pereira, Rodrigues: "Epidemic broadcast trees", 2007).
//! 3. **Summary**: one member after the other gets a hash of all writes. If a member has different writes,
//!    it requests the digest, which lists them.
//! 4. **Exchange**: a member that still lacks writes of a digest after a short time requests all missing
//!    data. This also transfers large values, which are not pushed.
//!
//! `pusher` does steps 1 and 2, this file step 3, and `fetcher` step 4. The replica itself merges
//! writes and drops tombstones.

use std::collections::BTreeMap;

use super::call_context::CallContext;
use super::contacts::Contacts;
use super::copying::{CopyState, copy_state};
use super::departure::Departure;
use super::fetcher::Fetcher;
use super::lag::{Lag, LagTracker};
use super::message::{Incoming, ReplicaKind};
use super::pusher::Pusher;
use crate::core::crdt::{Author, Body, Envelope, MemberId, MemberList, Replica, WriteIdSet};
use crate::core::types::clock::Now;
use crate::core::types::limits::{exceeds, limit};

/// Duration of a gossip round in milliseconds. A replica announces its recent writes once a round.
const GOSSIP_ROUND_MS: u64 = 200;

/// Interval in milliseconds at which a replica sends another member a hash of all received writes.
///
/// A different hash shows that one of the two lacks writes.
pub const SUMMARY_INTERVAL_MS: u64 = 1_000;

/// Interval between two garbage collections of tombstones, in milliseconds.
const TOMBSTONE_GC_INTERVAL_MS: u64 = 1_000;

/// Maximum number of tombstones that one garbage collection examines.
const TOMBSTONES_PER_GC_MAX: usize = 10_000;

/// Spreads the writes of one replica to the other members, and fetches writes that the replica
/// lacks.
#[derive(Debug)]
pub(super) struct Disseminator {
    pub replica: Replica,
    pub copy_state: CopyState,
    /// [`Contacts::count_crossing_writes`] in the last round.
    pub crossing_writes: u64,
    contacts: Contacts,
    /// None until the node begins to stop.
    departure: Option<Departure>,
    writes_at_start: WriteIdSet,
    pusher: Pusher,
    fetcher: Fetcher,
    lag_trackers: BTreeMap<MemberId, LagTracker>,
    /// Member to which this replica sent its last summary, a hash of its writes.
    ///
    /// The next summary goes to the member with the next greater id.
    last_hash_receiver: MemberId,
    gossip_round_due_ms: u64,
    hash_due_ms: u64,
    tombstone_gc_due_ms: u64,
}

impl Disseminator {
    pub fn new(replica: Replica, now: Now) -> Self {
        let own_id = own_member_id(&replica);
        Self {
            copy_state: CopyState::Copying,
            crossing_writes: 0,
            contacts: Contacts::default(),
            departure: None,
            writes_at_start: replica.received_writes().clone(),
            replica,
            pusher: Pusher::new(now.monotonic_ms),
            fetcher: Fetcher::new(),
            lag_trackers: BTreeMap::new(),

            // Members take turns to get a hash of our writes, starting with the one after us.
            last_hash_receiver: own_id,

            // All periodic tasks are due at once, so the first tick runs them.
            gossip_round_due_ms: now.monotonic_ms,
            hash_due_ms: now.monotonic_ms,
            tombstone_gc_due_ms: now.monotonic_ms,
        }
    }

    #[cfg(simulated)]
    pub fn fetch_count(&self) -> u64 {
        self.fetcher.fetch_count()
    }

    /// Handles a message from another member.
    pub fn handle(&mut self, message: Incoming, context: &mut CallContext<'_>) {
        match message {
            // An envelope holds a message for the replica itself.
            Incoming::Envelope(envelope) => self.handle_envelope(*envelope, context),
            // The sender announces writes that it has.
            Incoming::Hint { from, write_ids } => {
                self.contacts.announced.insert_all(&write_ids);
                self.pusher.request_announced_writes(from, &write_ids, &self.replica, context);
            }
            // The sender requests writes that we have announced.
            Incoming::Pull { from, write_ids } => {
                self.pusher.send_requested_writes(from, &write_ids, &self.replica, context);
            }
        }
    }

    /// Lets the replica handle a peer's message, and passes new writes on to other members.
    fn handle_envelope(&mut self, envelope: Envelope, context: &mut CallContext<'_>) {
        // Let our replica process the message, and send its reply if it has one.
        let sender = envelope.from;
        let now_ms = context.now.monotonic_ms;
        self.contacts.record_message(&envelope);
        let mut result = self.replica.handle(envelope, context.now);
        if let Some(reply) = result.reply.take() {
            self.send_reply(reply, context);
        }

        // Some messages list the ids of all the sender's writes. We use that list to measure the
        // replication lag, and to fetch any writes that we lack.
        let is_behind_sender = result.is_behind;
        if let Some(sender_writes) = result.sender_writes {
            self.track_lag(sender, &sender_writes, now_ms);
            self.contacts.record_writes(sender, &sender_writes);
            if is_behind_sender {
                self.fetcher.schedule_fetch(sender.member, sender_writes, now_ms);
            }
        }

        // The message may have completed a running fetch, or brought new writes to pass on.
        self.finish_fetch_if_complete(context);
        self.push_new_writes(context);
    }

    pub fn handle_slow_link(&mut self, sender: MemberId, now_ms: u64) {
        self.fetcher.postpone_requests(sender, &self.replica, now_ms);
    }

    fn send_reply(&mut self, reply: Envelope, context: &mut CallContext<'_>) {
        if self.contacts.repeats_long_answer(&reply) {
            return;
        }

        // A replica fetches missing writes in chunks, and replies to each response by asking for
        // the next chunk. The fetcher must hear of that progress, or its timeout would expire.
        let asks_for_next_chunk = matches!(reply.body, Body::Ask(_));
        if asks_for_next_chunk {
            self.fetcher.record_response(context.now.monotonic_ms);
        }
        context.send(reply);
    }

    /// Finishes the fetch of missing writes from another member, if all data has arrived.
    fn finish_fetch_if_complete(&mut self, context: &mut CallContext<'_>) {
        let Some(fetch) = self.fetcher.take_completed(&self.replica) else { return };

        // Other members may lack the fetched writes too, so we let them know what we have.
        let has_new_writes = fetch.write_ids_at_start != *self.replica.received_writes();
        if has_new_writes {
            self.pusher.schedule_sending_all_write_ids();
        }

        if !self.replica.has_joined() {
            self.fetcher.continue_joining(fetch.source, &mut self.replica, context);
        }
    }

    /// Runs all timers that are due.
    pub fn tick(&mut self, context: &mut CallContext<'_>) {
        let now_ms = context.now.monotonic_ms;

        // Once per gossip round, announce our recent writes and fetch those that we lack.
        if now_ms >= self.gossip_round_due_ms {
            self.gossip_round_due_ms = now_ms + GOSSIP_ROUND_MS;
            self.contacts.age_ms += GOSSIP_ROUND_MS;
            self.crossing_writes = self.contacts.count_crossing_writes(&self.replica);
            if self.departure.is_some() {
                Departure::exchange_reports(&self.replica, context);
            }
            self.replica.handle_tick(context.now);
            self.pusher.announce_recent_writes(context);
            self.pusher.end_round();
            self.fetcher.fetch_missing_writes(&mut self.replica, context);
        }

        // Check for differences between us and the other members.
        if now_ms >= self.hash_due_ms {
            self.hash_due_ms = now_ms + SUMMARY_INTERVAL_MS;
            self.send_hash_of_writes(context);
            for tracker in self.lag_trackers.values_mut() {
                tracker.refresh_last_in_sync(self.replica.received_writes(), now_ms);
            }
        }

        // Garbage-collect the tombstones of deletes that all members have received.
        if now_ms >= self.tombstone_gc_due_ms {
            self.tombstone_gc_due_ms = now_ms + TOMBSTONE_GC_INTERVAL_MS;
            exceeds!(self.replica.map().tombstones_len(), TOMBSTONES_PER_GC_MAX);
            self.replica.drop_tombstones(limit!(TOMBSTONES_PER_GC_MAX), context.now);
        }

        self.push_new_writes(context);
    }

    /// Sends the replica's new writes to a few random members.
    pub fn push_new_writes(&mut self, context: &mut CallContext<'_>) {
        self.pusher.push_new_writes(&mut self.replica, context);
    }

    /// Replaces the replica's list of cluster members with a newer list.
    pub fn set_list(&mut self, list: &MemberList, now: Now) {
        self.replica.set_list(list.clone(), now);
        self.contacts.retain(|member| list.members.contains(member));
        self.lag_trackers.retain(|member, _| list.members.contains(member));
    }

    pub fn update_copy_state(&mut self, is_up: impl Fn(MemberId) -> bool) {
        if self.copy_state != CopyState::Complete {
            self.copy_state = copy_state(&self.replica, &self.contacts, is_up);
        }
    }

    /// Begins the departure, or extends it to the writes that this replica has accepted since.
    pub fn leave(&mut self, kind: ReplicaKind, context: &mut CallContext<'_>) {
        let Self { replica, contacts, departure, writes_at_start, .. } = self;
        let now_ms = context.now.monotonic_ms;
        let departure =
            departure.get_or_insert_with(|| Departure::new(kind, replica, contacts, now_ms));
        let own_writes = replica.received_writes().of_author(replica.author());
        departure.owe(&own_writes.difference(writes_at_start));
        replica.announce_departure();
        Departure::exchange_reports(replica, context);
    }

    pub const fn has_heard_anyone(&self) -> bool {
        self.contacts.has_heard_anyone()
    }

    /// Returns true if the last report of a member has said that it is leaving.
    pub fn has_left(&self, member: MemberId) -> bool {
        self.contacts.of(member, &self.replica).is_some_and(|contact| contact.is_leaving)
    }

    pub fn may_stop(&mut self, now_ms: u64) -> bool {
        self.departure.as_mut().is_none_or(|it| it.is_over(&self.replica, &self.contacts, now_ms))
    }

    pub fn is_departure_slow(&self, now_ms: u64) -> bool {
        self.departure.as_ref().is_some_and(|it| it.is_slow(&self.replica, &self.contacts, now_ms))
    }

    pub fn count_unconfirmed(&self) -> usize {
        self.departure.as_ref().map_or(0, |it| it.count_unconfirmed(&self.replica, &self.contacts))
    }

    /// Returns the replication lag between this replica and a member, or None if it is unknown.
    pub fn lag(&self, member: MemberId, now_ms: u64) -> Option<Lag> {
        let tracker = self.lag_trackers.get(&member)?;
        let has_lost_data_since_report = self.replica.is_outdated(tracker.peer_identity);
        if has_lost_data_since_report {
            return None;
        }
        Some(tracker.lag(self.replica.received_writes(), now_ms))
    }

    /// Returns the monotonic time in milliseconds at which [`Disseminator::tick`] is due next.
    pub fn due_ms(&self) -> u64 {
        let timer_due_ms =
            self.gossip_round_due_ms.min(self.hash_due_ms).min(self.tombstone_gc_due_ms);
        match self.pusher.delayed_push_due_ms() {
            Some(push_due_ms) => timer_due_ms.min(push_due_ms),
            None => timer_due_ms,
        }
    }

    /// Updates the measured replication lag of `peer`, given the writes that it has just reported.
    fn track_lag(&mut self, peer: Author, peer_writes: &WriteIdSet, now_ms: u64) {
        // A peer is identified by its member id and an incarnation number, which changes when it
        // restarts after losing data. Its earlier reports are only valid in the same incarnation.
        let own_writes = self.replica.received_writes();
        match self.lag_trackers.get_mut(&peer.member) {
            Some(tracker) if tracker.peer_identity.incarnation == peer.incarnation => {
                tracker.handle_report(peer_writes, own_writes, now_ms);
            }
            // This is the first report of the peer's incarnation, so we start to measure afresh.
            _ => {
                let tracker = LagTracker::new(peer, peer_writes.clone(), own_writes, now_ms);
                self.lag_trackers.insert(peer.member, tracker);
            }
        }
    }

    /// Sends a summary, which is a hash of all received writes, to one member.
    fn send_hash_of_writes(&mut self, context: &mut CallContext<'_>) {
        // The members take turns in the order of their ids. After the last one, we wrap around.
        let members = context.live_members;
        let next_index = members.partition_point(|member| *member <= self.last_hash_receiver);
        let Some(&receiver) = members.get(next_index).or(members.first()) else { return };

        self.last_hash_receiver = receiver;
        if let Some(hash_message) = self.replica.summary(receiver, context.now) {
            context.send(hash_message);
        }
    }
}

/// Returns the id of the member that runs the replica.
fn own_member_id(replica: &Replica) -> MemberId {
    replica.author().member
}
