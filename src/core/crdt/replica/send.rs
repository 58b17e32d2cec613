//! Creates the messages to other replicas: pushes, digests, summaries and requests of exchanges.

use super::Replica;
use crate::core::crdt::entry::Entry;
use crate::core::crdt::exchange::Exchange;
use crate::core::crdt::message::{Body, Envelope, ExchangeId, PushedWrite};
use crate::core::crdt::stamp::{MemberId, WriteId};
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::Now;
use crate::core::types::limits::{
    CRDT_QUEUE_KEYS_MAX, CRDT_QUEUED_IDS_PER_KEY_MAX, crossed, limit, reaches,
};

/// Approximate size in bytes of a [`WriteId`] in a message.
const WRITE_ID_BYTES: usize = 12;

impl Replica {
    /// Takes the next batch of new writes to send to other members, if any are waiting.
    ///
    /// A replica that saves its data on disk holds each write back until the write is saved.
    pub fn poll_push(&mut self) -> Option<Vec<PushedWrite>> {
        let committed_state = self.committed_state();
        let committed_writes = &committed_state.received_writes;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut ids_to_keep_queued = Vec::new();

        // The push queue lists, for each key, the ids of the writes that we have yet to send.
        for (key, write_ids) in &self.push_queue {
            if batch_bytes >= self.options.chunk_bytes {
                break;
            }
            // Send only committed writes, which a crash cannot take back. The rest stay queued.
            let (committed_ids, uncommitted_ids): (Vec<_>, Vec<_>) =
                write_ids.iter().partition(|id| committed_writes.contains(**id));
            if committed_ids.is_empty() {
                continue;
            }
            ids_to_keep_queued.push((key.clone(), uncommitted_ids));

            // A missing entry was deleted and then garbage-collected, so there is nothing to push.
            let Some(entry) = committed_state.map.entry(key) else { continue };

            // Send the key's newest entry, and only the ids of the writes that it has superseded.
            let push = PushedWrite::new(entry, committed_ids);
            let superseded_id_bytes = push.superseded.len() * WRITE_ID_BYTES;
            batch_bytes += key.as_bytes().len() + entry.size() + superseded_id_bytes;
            batch.push(push);
        }

        for (key, uncommitted_ids) in ids_to_keep_queued {
            self.set_queued_ids(key, uncommitted_ids);
        }
        if batch.is_empty() { None } else { Some(batch) }
    }

    fn set_queued_ids(&mut self, key: QualifiedKey, write_ids: Vec<WriteId>) {
        if write_ids.is_empty() {
            self.push_queue.remove(&key);
        } else {
            self.push_queue.insert(key, write_ids);
        }
    }

    /// Returns true if any writes are waiting to be pushed to other members.
    #[must_use]
    pub fn has_queued_pushes(&self) -> bool {
        !self.push_queue.is_empty()
    }

    /// Returns a message that sends the given writes to a member.
    #[must_use]
    pub fn push(&self, to: MemberId, pushes: Vec<PushedWrite>, now: Now) -> Envelope {
        self.envelope(to, Body::Push(pushes), now)
    }

    /// Returns a digest message, which lists the ids of all writes that this replica has received.
    ///
    /// Returns None if this replica has not joined the cluster yet, or is no longer a member.
    #[must_use]
    pub fn digest(&self, to: MemberId, now: Now) -> Option<Envelope> {
        if !self.may_send_reports() {
            return None;
        }
        let mut report = self.committed_state().report();
        report.has_joined &= !self.is_leaving;
        Some(self.envelope(to, Body::Digest(Box::new(report)), now))
    }

    /// Returns a message with a hash of this replica's write ids, for a peer to compare.
    ///
    /// If the hashes differ, the peer asks for the ids themselves. Returns None if this replica has
    /// not joined the cluster yet, or is no longer a member.
    #[must_use]
    pub fn summary(&self, to: MemberId, now: Now) -> Option<Envelope> {
        // Replicas regularly report to each other which writes they have. A summary is the short
        // form of such a report, with hashes that the receiver compares with its own.
        if !self.may_send_reports() || self.is_leaving {
            return None;
        }

        // Report only the committed state, which a crash cannot take back.
        let summary = self.committed_state().summary();
        Some(self.envelope(to, Body::Summary(summary), now))
    }

    /// Returns a message that asks a member for its digest.
    pub(crate) fn report_request(&self, to: MemberId, now: Now) -> Envelope {
        self.envelope(to, Body::WantDigest, now)
    }

    /// Marks all further digests as those of a replica that has not joined, and ends the summaries.
    #[cfg(feature = "gossip")]
    pub(crate) const fn announce_departure(&mut self) {
        self.is_leaving = true;
    }

    #[cfg(feature = "gossip")]
    pub(crate) fn other_members(&self) -> impl Iterator<Item = MemberId> {
        self.state.other_members()
    }

    /// Returns true if this replica has joined the cluster and is still a member.
    ///
    /// Only then may it report to other members which writes it has.
    fn may_send_reports(&self) -> bool {
        let state = self.committed_state();
        state.has_joined && state.is_member()
    }

    /// Starts to fetch missing entries from the member `server`, and returns the first request.
    ///
    /// Such a fetch is called an exchange. Any earlier exchange is abandoned.
    pub fn start_exchange(&mut self, server: MemberId, now: Now) -> Envelope {
        // In an exchange, we copy all entries that we lack from another member, the server. We
        // count exchanges from 1 after each restart, so a unique id also needs our restart counter.
        self.exchanges_started += 1;
        let id = ExchangeId::new(self.restart_counter, self.exchanges_started);

        // The server can skip the writes that we already have, and those that we've postponed
        // because their timestamps are too far in the future.
        let mut writes_to_skip = self.state.received_writes.clone();
        for write_id in self.postponed_writes.ids() {
            writes_to_skip.insert(write_id);
        }

        let exchange = Exchange::new(id, server, writes_to_skip);
        let request = self.request_envelope(&exchange, now);
        self.exchange = Some(exchange);
        request
    }

    /// Returns this replica's latest request for entries, so that the caller can resend it.
    ///
    /// Returns None if the replica is not fetching entries from a peer.
    #[must_use]
    pub fn repeat_request(&self, now: Now) -> Option<Envelope> {
        let exchange = self.exchange.as_ref()?;
        Some(self.request_envelope(exchange, now))
    }

    pub(super) fn request_envelope(&self, exchange: &Exchange, now: Now) -> Envelope {
        let request = exchange.current_request(&self.state);
        self.envelope(exchange.server, Body::Ask(request), now)
    }

    /// Returns the member from which this replica is currently copying missing entries, if any.
    #[must_use]
    pub fn exchange_server(&self) -> Option<MemberId> {
        self.exchange.as_ref().map(|exchange| exchange.server)
    }

    /// Returns the members that this replica must still ask for their data.
    ///
    /// A replica that is new or has lost data catches up by fetching from every other member.
    pub fn members_to_ask(&self) -> impl Iterator<Item = MemberId> {
        self.state.members_to_ask()
    }

    /// Queues new writes for sending to other members. All of the writes must be to `key`.
    pub(super) fn add_to_push_queue(
        &mut self,
        key: &QualifiedKey,
        write_ids: impl IntoIterator<Item = WriteId>,
    ) {
        // The queue holds new writes to send to other members. If it is full, we skip the write:
        // the members will fetch it later.
        let is_queue_full = reaches!(self.push_queue.len(), CRDT_QUEUE_KEYS_MAX)
            && !self.push_queue.contains_key(key);
        let has_no_peers = self.state.is_only_member();
        if is_queue_full || has_no_peers {
            return;
        }

        let queued_ids = self.push_queue.entry(key.clone()).or_default();
        queued_ids.extend(write_ids);

        // Limit the ids per key by discarding the oldest.
        let excess = queued_ids.len().saturating_sub(limit!(CRDT_QUEUED_IDS_PER_KEY_MAX));
        crossed!(CRDT_QUEUED_IDS_PER_KEY_MAX, excess > 0);
        queued_ids.drain(..excess);
    }

    /// Adds the sender, the receiver and the current time to a message.
    pub(super) fn envelope(&self, to: MemberId, body: Body, now: Now) -> Envelope {
        Envelope {
            from: self.author(),
            member_list_version: self.epoch(),
            to,
            sender_wall_clock: now.wall,
            body,
        }
    }
}

impl PushedWrite {
    /// Builds the update that sends a key's newest entry to other replicas.
    ///
    /// The update also lists the key's other queued writes, which that entry has overwritten.
    fn new(newest: &Entry, queued_ids: Vec<WriteId>) -> Self {
        let newest_id = newest.write_id();
        let superseded = queued_ids.into_iter().filter(|id| *id != newest_id).collect();
        Self { entry: newest.to_sendable(), superseded }
    }
}
