//! Handles the messages of other replicas.
//!
//! A replica rejects a write whose timestamp is too far in the future, because the write would set its
//! clock ahead. If the write arrives in an exchange, the replica *postpones* it: it does not request the
//! write again until its own clock has caught up.

use super::{MessageResult, Replica};
use crate::core::crdt::entry::Entry;
use crate::core::crdt::exchange::{self, Exchange, NextStep};
use crate::core::crdt::lww::MergeResult;
use crate::core::crdt::message::{
    Body, Envelope, ExchangeRequest, ExchangeResponse, PushedWrite, ReplicaReport, Summary,
};
use crate::core::crdt::rule::MessageKind;
use crate::core::crdt::stamp::{Author, MemberId, WriteId};
use crate::core::crdt::write_id_set::WriteIdSet;
use crate::core::types::clock::{Now, UnixMillis};
use crate::core::types::limits::{CRDT_REFUSED_MAX, reaches};

impl Replica {
    /// Handles a message from another replica.
    pub fn handle(&mut self, envelope: Envelope, now: Now) -> MessageResult {
        // Ignore messages for other members, and from senders with another member list than ours.
        let sender = envelope.from;
        let list_version = envelope.member_list_version;
        let is_for_us = envelope.to == self.state.own_id;
        if !is_for_us || !self.state.accepts_sender(sender.member, list_version) {
            return MessageResult::default();
        }

        // Track the sender's clock, unless the message is a delayed one from before its restart.
        if !self.is_outdated(sender) {
            let MemberId(sender_id) = sender.member;
            self.peer_clocks.report(sender_id, envelope.sender_wall_clock, now);
        }
        self.expire_values(now);

        let reply_with = |reply| MessageResult { reply, ..MessageResult::default() };
        match envelope.body {
            Body::Push(new_writes) => {
                self.handle_push(sender, new_writes, now);
                MessageResult::default()
            }
            // Replicas compare which writes they have, by listing the ids or by hashing them.
            Body::Digest(id_list) => self.handle_report(sender, &id_list),
            Body::Summary(id_hash) => self.handle_summary(sender, id_hash, now),
            Body::WantDigest => reply_with(self.digest(sender.member, now)),
            // A replica fetches the entries that it lacks.
            Body::Ask(request) => reply_with(self.handle_request(sender, request, now)),
            Body::Answer(response) => reply_with(self.handle_response(sender, *response, now)),
        }
    }

    /// Merges the writes that another replica has pushed.
    fn handle_push(&mut self, sender: Author, pushes: Vec<PushedWrite>, now: Now) {
        if !self.state.accepts_message(sender, MessageKind::Push) {
            return;
        }
        self.state.record_incarnation(sender);
        for push in pushes {
            self.merge_pushed_write(push, now);
        }
    }

    /// Merges a new write that a peer has sent, and passes it on if it changes this replica's data.
    fn merge_pushed_write(&mut self, push: PushedWrite, now: Now) {
        let PushedWrite { entry, superseded: overwritten_ids } = push;
        let write_id = entry.write_id();
        let is_new = !self.state.received_writes.contains(write_id);

        // If we're already fetching this write from a peer, leave it to that fetch. The peer may
        // know that the key was deleted since.
        if is_new && self.is_fetching_write(write_id) {
            return;
        }

        // Advance the clock to the write's timestamp. Reject a timestamp too far in the future.
        let clock_update = self.clock.observe(entry.stamp().time, now.wall);
        if clock_update.is_err() {
            self.future_timestamp_count += 1;
            return;
        }
        let merged = self.state.merge_entry(&entry);

        // We'll never need the writes that this one has overwritten, so they count as received.
        let mut newly_received_ids = self.mark_as_received(overwritten_ids);
        if is_new {
            newly_received_ids.push(write_id);
        }

        // If the write was news to us, pass it on with all the ids that we have just received.
        if merged == MergeResult::Changed {
            self.add_to_push_queue(&entry.key(), newly_received_ids);
        }
    }

    /// Marks writes as received, and returns the ids of those that were missing until now.
    fn mark_as_received(&mut self, mut write_ids: Vec<WriteId>) -> Vec<WriteId> {
        // `insert` returns true if the id wasn't in the set yet.
        write_ids.retain(|id| self.state.received_writes.insert(*id));
        write_ids
    }

    /// Returns true if a running fetch from a peer already covers this write.
    ///
    /// The write must then not be accepted from anywhere else. Say it is "put x", and the peer has
    /// since deleted x and dropped the tombstone. If we merged the put, x would come back for good.
    fn is_fetching_write(&self, write_id: WriteId) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.covers_write(write_id))
    }

    /// Handles a report in which another replica lists the writes that it has received.
    fn handle_report(&mut self, sender: Author, report: &ReplicaReport) -> MessageResult {
        if !self.state.accepts_message(sender, MessageKind::Report) || report.from != sender {
            return MessageResult::default();
        }

        // If the sender knows of a newer process with our member id, we must stop serving clients.
        self.reject_clients_if_superseded(report);

        // Record which members have restarted without their data, and which writes the sender has.
        self.state.record_reported_restarts(report);
        self.state.record_reported_writes(report);

        // Count it as a bug if the sender has the same writes as we do, but different values.
        if self.has_diverged_from(report) {
            self.divergence_count += 1;
        }

        // Our caller decides whether to fetch the writes that we lack.
        let sender_writes = &report.received_writes;
        let is_behind_sender = self.needs_any_of(sender_writes);
        MessageResult::with_sender_writes(sender_writes.clone(), is_behind_sender)
    }

    fn has_diverged_from(&self, peer_report: &ReplicaReport) -> bool {
        // A peer that is still joining the cluster may store stale values, so we don't compare.
        if !peer_report.has_joined {
            return false;
        }

        // Two replicas that have received the same writes must also have the same values. Compare
        // only permanent values (those without a TTL), because expiry depends on the local clock.
        peer_report.received_writes == self.state.received_writes
            && peer_report.permanent_values_hash != self.state.map.permanent_values_hash()
    }

    /// Returns true if this replica lacks any of the given writes and could accept it now.
    ///
    /// The replica cannot accept a write whose timestamp is too far ahead of the local clock.
    fn needs_any_of(&self, writes: &WriteIdSet) -> bool {
        let missing = writes.difference(&self.state.received_writes);
        if missing.is_empty() {
            return false;
        }
        let postponed: WriteIdSet = self.postponed_writes.ids().collect();
        !missing.is_subset(&postponed)
    }

    /// Handles a summary, a message in which another replica sends a hash of the writes it has.
    fn handle_summary(&mut self, sender: Author, summary: Summary, now: Now) -> MessageResult {
        if !self.state.accepts_message(sender, MessageKind::Report) {
            return MessageResult::default();
        }

        // The summary is a hash of the sender's write ids. If it differs from our hash, ask for the
        // full report, which lists the ids.
        if summary.hash != self.state.summary_hash() {
            return self.request_full_report(sender, now);
        }

        // The sender has the same writes as we do, so we can build its report from our own.
        let sender_report = summary.expand_to_report(sender, self.state.report());
        self.handle_report(sender, &sender_report)
    }

    fn request_full_report(&self, peer: Author, now: Now) -> MessageResult {
        let request = self.report_request(peer.member, now);
        MessageResult { reply: Some(request), ..MessageResult::default() }
    }

    /// Responds to another replica's request for missing entries.
    fn handle_request(
        &mut self,
        requester: Author,
        request: ExchangeRequest,
        now: Now,
    ) -> Option<Envelope> {
        // A replica gets a new incarnation number whenever it loses its data. Ignore a delayed
        // request from an old incarnation, and take note of a new one.
        if self.is_outdated(requester) {
            return None;
        }
        self.state.record_incarnation(requester);

        // We only respond from committed state, which a crash can't undo. If the new incarnation
        // isn't committed yet, stay silent. The requester will retry.
        let committed = self.committed_state();
        if committed.incarnation_of(requester.member) < requester.incarnation {
            return None;
        }

        let chunk_bytes = self.options.chunk_bytes;
        let response =
            exchange::respond(committed, self.clock.latest(), requester, request, chunk_bytes);
        Some(self.envelope(requester.member, Body::Answer(Box::new(response)), now))
    }

    /// Handles a peer's response to a request for missing entries, and returns the next request.
    ///
    /// Returns None if there is nothing more to request, or if the response is ignored.
    fn handle_response(
        &mut self,
        sender: Author,
        response: ExchangeResponse,
        now: Now,
    ) -> Option<Envelope> {
        // We're copying entries from the sender. Once taken, this exchange ends unless we continue
        // it below.
        let exchange = self.take_exchange_if_response_matches(sender, &response)?;
        let report = &response.server_report;
        self.reject_clients_if_superseded(report);

        // The exchange may never end. Forget the reports of members that have lost their data now.
        self.state.record_reported_restarts(report);

        // If the response has a timestamp too far in the future, our clock rejects it. We then
        // postpone the entries from the future, and merge the rest.
        let clock_update = self.clock.observe(response.latest_time(), now.wall);
        if clock_update.is_err() {
            self.future_timestamp_count += 1;
            self.postpone_future_entries(response.entries(), now);
            self.merge_usable_entries(&response, now);
            return None;
        }

        // None of the sender's writes is too far in the future, so none needs to stay postponed.
        self.postponed_writes.stop_postponing(&report.received_writes);
        self.continue_exchange(exchange, response, now)
    }

    /// Takes the state of the running fetch out of `self`, if `response` answers its last request.
    ///
    /// Returns None for any other response, such as a delayed or duplicate one.
    fn take_exchange_if_response_matches(
        &mut self,
        sender: Author,
        response: &ExchangeResponse,
    ) -> Option<Exchange> {
        // Ignore a response that we must not accept, or that names another replica as its sender.
        let is_sender_accepted = self.state.accepts_message(sender, MessageKind::ExchangeResponse);
        if !is_sender_accepted || !response.is_from(sender) {
            return None;
        }

        // Ignore a delayed response to a request that we sent before we lost our data.
        let our_current_identity = self.author();
        if response.request_id().requester != our_current_identity {
            return None;
        }

        // Take the running exchange only if this is the response that it is waiting for.
        self.exchange.take_if(|exchange| exchange.expects(response))
    }

    /// Applies the entries that a peer has sent in a response, and returns the next request.
    ///
    /// Returns None if there is nothing more to fetch from the peer.
    fn continue_exchange(
        &mut self,
        mut exchange: Exchange,
        response: ExchangeResponse,
        now: Now,
    ) -> Option<Envelope> {
        // We asked the server to skip writes whose timestamps were too far in the future. If our
        // clock has since caught up with such a write, start over so that we fetch it.
        let own_writes = &self.state.received_writes;
        let server_writes = &response.server_report.received_writes;
        if exchange.skips_needed_write(own_writes, server_writes) {
            return Some(self.start_exchange(exchange.server, now));
        }

        match exchange.handle_response(&mut self.state, response) {
            NextStep::Restart => Some(self.start_exchange(exchange.server, now)),
            NextStep::SendNextRequest => {
                let request = self.request_envelope(&exchange, now);
                self.exchange = Some(exchange);
                Some(request)
            }
            NextStep::End => {
                exchange.apply_results(&mut self.state);
                None
            }
        }
    }

    /// Merges the entries of a response, except those with timestamps too far in the future.
    ///
    /// The replica requests those entries again later. It merges nothing unless both replicas have
    /// joined the cluster.
    fn merge_usable_entries(&mut self, response: &ExchangeResponse, now: Now) {
        // We may skip some entries below. While we're joining the cluster, we need all or none.
        if !self.state.has_joined {
            return;
        }
        // If the sender is still joining, it may hold values that the cluster has deleted.
        if !response.server_report.has_joined {
            return;
        }

        for entry in response.entries() {
            // Skip the entry if our clock rejects its timestamp as too far in the future.
            let clock_update = self.clock.observe(entry.stamp().time, now.wall);
            if clock_update.is_ok() {
                self.state.merge_entry(entry);
            }
        }
    }

    /// Excludes entries from the next fetches if their timestamps are too far in the future.
    fn postpone_future_entries(&mut self, entries: &[Entry], now: Now) {
        for entry in entries {
            let is_too_far_ahead = self.clock.check(entry.stamp().time, now.wall).is_err();
            if is_too_far_ahead {
                self.postpone(entry);
            }
        }
    }

    /// Leaves an entry with a future timestamp out of this replica's requests to its peers.
    ///
    /// The entry is requested again once the local clock is close enough to accept the timestamp.
    fn postpone(&mut self, entry: &Entry) {
        let retry_times = &mut self.postponed_writes.retry_times;
        if reaches!(retry_times.len(), CRDT_REFUSED_MAX) {
            return;
        }
        let UnixMillis(written_ms) = entry.stamp().time.wall;
        let retry_time = UnixMillis(written_ms.saturating_sub(self.clock.bound_ms()));
        retry_times.insert(entry.write_id(), retry_time);
    }

    /// Makes this replica reject clients if a peer reports that a newer process has replaced it.
    ///
    /// Calls then fail with [`ReplicaRejection::Superseded`](super::ReplicaRejection::Superseded).
    fn reject_clients_if_superseded(&mut self, report: &ReplicaReport) {
        let Some(&reported) = report.incarnations.get(&self.state.own_id) else { return };
        if reported > self.state.author().incarnation {
            self.superseded_by = self.superseded_by.max(Some(reported));
        }
    }
}
