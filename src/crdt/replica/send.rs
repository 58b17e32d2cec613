//! Creates the messages to other replicas: pushes, digests, summaries and requests of exchanges.

use super::super::entry::Entry;
use super::super::exchange::Exchange;
use super::super::message::{Body, Envelope, ExchangeId, PushedWrite, Summary};
use super::super::stamp::{MemberId, WriteId};
use super::Replica;
use crate::clock::Now;
use crate::kv::QualifiedKey;
use crate::limits::{CRDT_QUEUE_KEYS_MAX, CRDT_SUPERSEDED_MAX};

/// Approximate size in bytes of a [`WriteId`] in a message.
const WRITE_ID_BYTES: usize = 12;

impl Replica {
    /// Returns new writes to send to some other members, or None if there are none.
    ///
    /// Each write is returned once.
    pub fn poll_push(&mut self) -> Option<Vec<PushedWrite>> {
        // The queue contains the ids of the new writes of each key. Only the newest write of a key is sent
        // with its value. The others, which it has replaced, are sent only as ids.
        //
        // A durable replica sends only writes that are on disk (its *visible* state). The others wait.
        let visible = self.visible_state();
        let mut pushes = Vec::new();
        let mut bytes = 0;
        let mut waiting_by_key = Vec::new();
        for (key, writes) in &self.push_queue {
            if bytes >= self.options.chunk_bytes {
                break;
            }
            let (durable, waiting): (Vec<_>, Vec<_>) =
                writes.iter().copied().partition(|write| visible.received_writes.covers(*write));
            if durable.is_empty() {
                continue;
            }
            waiting_by_key.push((key.clone(), waiting));
            // There is no entry if the key was deleted, and all members already know of the delete.
            if let Some(entry) = visible.map.entry(key) {
                let push = new_push(entry, durable);
                let ids_bytes = push.superseded.len() * WRITE_ID_BYTES;
                bytes += key.as_bytes().len() + entry.size() + ids_bytes;
                pushes.push(push);
            }
        }

        // Of these keys, only the writes that wait for the disk stay in the queue.
        for (key, waiting) in waiting_by_key {
            if waiting.is_empty() {
                self.push_queue.remove(&key);
            } else {
                self.push_queue.insert(key, waiting);
            }
        }
        if pushes.is_empty() { None } else { Some(pushes) }
    }

    /// Returns true if [`Replica::poll_push`] may return more writes, now or once they are on disk.
    #[must_use]
    pub fn has_queued_pushes(&self) -> bool {
        !self.push_queue.is_empty()
    }

    /// Returns a message that sends the given writes to a member.
    #[must_use]
    pub fn push(&self, to: MemberId, pushes: Vec<PushedWrite>, now: Now) -> Envelope {
        self.envelope(to, Body::Push(pushes), now)
    }

    /// Returns a message for a member with the exact list of writes that this replica has (a *digest*).
    ///
    /// Returns None if this replica still lacks the other members' data, or was removed.
    #[must_use]
    pub fn digest(&self, to: MemberId, now: Now) -> Option<Envelope> {
        if !self.may_send_digests() {
            return None;
        }
        let report = self.visible_state().report();
        Some(self.envelope(to, Body::Digest(Box::new(report)), now))
    }

    /// Returns a message for a member with a hash of the writes that this replica has (a *summary*).
    ///
    /// The hash is much smaller than the list of writes. If the receiver has other writes, it requests
    /// the list. Returns None if this replica still lacks the other members' data, or was removed.
    #[must_use]
    pub fn summary(&self, to: MemberId, now: Now) -> Option<Envelope> {
        if !self.may_send_digests() {
            return None;
        }
        // A durable replica reports only what is on disk, so that a crash cannot make its reports wrong.
        let state = self.visible_state();
        let summary = Summary {
            // Hash of the identifiers of all received writes.
            hash: state.coverage_hash(),
            // Whether this replica has fetched missing data from every other member.
            is_whole: state.has_exchanged_with_all(),
            // Hash of all values that never expire.
            lasting: state.map.permanent_values_hash(),
        };
        Some(self.envelope(to, Body::Summary(summary), now))
    }

    /// Returns true if this replica may report its writes to other members.
    ///
    /// They drop deletes from memory because of such reports, so this replica must first have the data of the
    /// others.
    fn may_send_digests(&self) -> bool {
        let state = self.visible_state();
        state.has_joined && state.is_member()
    }

    /// Starts to fetch all missing data from another member, and returns the first request.
    ///
    /// This is called an *exchange*. If another one is in progress, it ends.
    pub fn start_exchange(&mut self, server: MemberId, now: Now) -> Envelope {
        // An exchange fetches all data that this replica lacks from another one, the server. It takes several
        // requests, which contain its id.
        self.exchange_count += 1;
        let id = ExchangeId { start: self.start_number, number: self.exchange_count };

        // The server sends only writes that are not known. Those that were rejected as too far in the
        // future count as known, because they would be rejected again.
        let mut known = self.state.received_writes.clone();
        for write in self.future_writes.keys() {
            known.insert(*write);
        }

        let exchange = self.exchange.insert(Exchange::new(id, server, known));
        let request = exchange.request(&self.state);
        self.envelope(server, Body::Ask(request), now)
    }

    /// Returns the last request for missing data again, because it may have been lost.
    ///
    /// Returns None if this replica does not currently request missing data.
    #[must_use]
    pub fn repeat_request(&self, now: Now) -> Option<Envelope> {
        let exchange = self.exchange.as_ref()?;
        let request = exchange.request(&self.state);
        Some(self.envelope(exchange.server, Body::Ask(request), now))
    }

    /// Returns the member from which this replica currently fetches missing data, if any.
    #[must_use]
    pub fn exchange_server(&self) -> Option<MemberId> {
        self.exchange.as_ref().map(|exchange| exchange.server)
    }

    /// Returns the members from which this replica must still fetch missing data.
    ///
    /// After a start without its data, it must do so once with every other member. In a new cluster, no
    /// member accepts reads yet. To be certain of that, this replica asks such members twice, and then starts
    /// to accept reads itself.
    pub fn members_to_ask(&self) -> impl Iterator<Item = MemberId> {
        self.state.members_to_ask()
    }

    /// Queues writes of a key to be sent to other members.
    pub(super) fn queue_push(
        &mut self,
        key: &QualifiedKey,
        new_writes: impl IntoIterator<Item = WriteId>,
    ) {
        // The queue contains new writes of each key, which `poll_push` returns to be sent to other members.
        // If the queue is full, the members find out later that they lack these writes.
        let is_full =
            self.push_queue.len() >= CRDT_QUEUE_KEYS_MAX && !self.push_queue.contains_key(key);
        if is_full || self.state.is_only_member() {
            return;
        }

        let queued = self.push_queue.entry(key.clone()).or_default();
        queued.extend(new_writes);
        // The oldest writes of a key that is written very often are left out.
        queued.drain(..queued.len().saturating_sub(CRDT_SUPERSEDED_MAX));
    }

    /// Adds the sender, the receiver and the current time to a message.
    pub(super) fn envelope(&self, to: MemberId, body: Body, now: Now) -> Envelope {
        let (from, epoch) = (self.state.author(), self.state.member_list.epoch);
        Envelope { from, epoch, to, wall: now.wall, body }
    }
}

/// Prepares an entry for sending to other members.
///
/// `writes` contains the ids of all writes to its key that were not sent yet.
fn new_push(entry: &Entry, writes: Vec<WriteId>) -> PushedWrite {
    let newest = entry.write_id();
    let superseded = writes.into_iter().filter(|write| *write != newest).collect();
    PushedWrite { entry: entry.to_sendable(), superseded }
}
