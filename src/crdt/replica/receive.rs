//! Handles the messages of other replicas.
//!
//! A replica rejects a write whose timestamp is too far in the future, because the write would set its
//! clock ahead. If the write arrives in an exchange, the replica *postpones* it: it does not request the
//! write again until its own clock has caught up.

use super::{MessageResult, Replica};
use crate::clock::{Now, UnixMillis};
use crate::crdt::entry::Entry;
use crate::crdt::exchange::{self, Exchange, NextStep};
use crate::crdt::lww::MergeResult;
use crate::crdt::message::{
    Body, Envelope, ExchangeRequest, ExchangeResponse, PushedWrite, ReplicaReport, Summary,
};
use crate::crdt::rule::MessageKind;
use crate::crdt::stamp::{Author, WriteId};
use crate::crdt::write_id_set::WriteIdSet;
use crate::limits::CRDT_REFUSED_MAX;

impl Replica {
    /// Handles a message from another replica.
    pub fn handle(&mut self, envelope: Envelope, now: Now) -> MessageResult {
        // Ignore messages for other members, and from senders with another member list than ours.
        let sender = envelope.from;
        let list_version = envelope.member_list_version();
        let is_for_us = envelope.to == self.state.own_id;
        if !is_for_us || !self.state.accepts_sender(sender.member, list_version) {
            return MessageResult::default();
        }

        // Track the sender's clock, unless the message is a delayed one from before its restart.
        if !self.is_outdated(sender) {
            self.peer_clocks.report(sender.member.0, envelope.sender_wall_clock(), now);
        }
        self.expire_values(now);

        let reply_with = |reply| MessageResult { reply, ..MessageResult::default() };
        match envelope.body {
            Body::Push(pushes) => {
                self.handle_push(sender, pushes, now);
                MessageResult::default()
            }
            // Replicas report to each other which writes they have. A digest carries the full
            // report, and a summary only a hash of it.
            Body::Digest(full_report) => self.handle_report(sender, &full_report),
            Body::Summary(summary) => self.handle_summary(sender, summary, now),
            Body::WantDigest => reply_with(self.digest(sender.member, now)),
            // A replica asks for the entries that it lacks, and the other one answers with them.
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

    /// Merges a pushed write, and forwards it to other members if it changes the map.
    fn merge_pushed_write(&mut self, push: PushedWrite, now: Now) {
        let PushedWrite { entry, superseded: superseded_ids } = push;
        let write_id = entry.write_id();
        let is_new = !self.state.received_writes.contains(write_id);

        // If we're copying from a peer that already has this write, leave the write to that copy.
        // The peer may have deleted the key since, and this push would bring the value back.
        if is_new && self.is_copying_from_peer_with(write_id) {
            return;
        }

        // Advance the clock to the write's timestamp. Reject a timestamp too far in the future.
        let clock_update = self.clock.observe(entry.stamp().time, now.wall);
        if clock_update.is_err() {
            self.future_timestamp_count += 1;
            return;
        }
        let merged = self.state.merge_entry(&entry);

        // The write supersedes earlier writes of its key, so those count as received too. We'll
        // forward the ids that are new to us, since other members may lack them as well.
        let mut ids_to_forward = Vec::new();
        for superseded_id in superseded_ids {
            let was_missing = self.state.received_writes.insert(superseded_id);
            if was_missing {
                ids_to_forward.push(superseded_id);
            }
        }
        if is_new {
            ids_to_forward.push(write_id);
        }

        // Forward the write to other members, but only if it has changed our map.
        if merged == MergeResult::Changed {
            self.add_to_push_queue(&entry.key(), ids_to_forward);
        }
    }

    /// Returns true if this replica is copying entries from a peer that had the write at the start.
    fn is_copying_from_peer_with(&self, write_id: WriteId) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.includes(write_id))
    }

    /// Handles a report that lists the writes which another replica has received.
    fn handle_report(&mut self, sender: Author, report: &ReplicaReport) -> MessageResult {
        if !self.state.accepts_message(sender, MessageKind::Report) || report.from != sender {
            return MessageResult::default();
        }

        // The report may reveal that a newer process has taken over our own member id.
        self.stop_serving_if_superseded(report);

        // It also shows which members have restarted without their data (each such restart begins
        // a new incarnation), and which writes the sender has.
        self.state.record_incarnations(report);
        self.state.record_reported_writes(report);

        // Two replicas that have received the same writes must also have the same values. Compare
        // only permanent values (those without a TTL), because expiry depends on the local clock.
        let sender_writes = report.received_writes();
        let has_same_writes = report.has_joined && *sender_writes == self.state.received_writes;
        let has_same_values =
            report.permanent_values_hash() == self.state.map.permanent_values_hash();
        if has_same_writes && !has_same_values {
            self.divergence_count += 1;
        }

        let is_behind_sender = self.needs_any_of(sender_writes);
        MessageResult::for_report(sender_writes.clone(), is_behind_sender)
    }

    /// Returns true if this replica lacks any of the given writes.
    ///
    /// Writes that it has postponed because of a timestamp in the future do not count.
    fn needs_any_of(&self, writes: &WriteIdSet) -> bool {
        let missing = writes.difference(&self.state.received_writes);
        if missing.is_empty() {
            return false;
        }
        let postponed: WriteIdSet = self.postponed_writes.ids().collect();
        !missing.is_subset(&postponed)
    }

    /// Handles the short form of another replica's report.
    fn handle_summary(&mut self, sender: Author, summary: Summary, now: Now) -> MessageResult {
        // A report lists all writes that its sender has received. A summary is a short report, with
        // only a hash of that list, so we accept it whenever we would accept a report.
        if !self.state.accepts_message(sender, MessageKind::Report) {
            return MessageResult::default();
        }

        // If the hash differs from ours, we need the full list to see which writes differ.
        if summary.hash != self.state.summary_hash() {
            return self.request_full_report(sender, now);
        }

        // Otherwise, the sender's list equals ours, so we can rebuild its report from our own.
        let sender_report = summary.expand_to_report(sender, self.state.report());
        self.handle_report(sender, &sender_report)
    }

    fn request_full_report(&self, peer: Author, now: Now) -> MessageResult {
        // The message that carries a full report is called a digest.
        let request = self.envelope(peer.member, Body::WantDigest, now);
        MessageResult { reply: Some(request), ..MessageResult::default() }
    }

    /// Responds to another replica's request for missing entries.
    fn handle_request(
        &mut self,
        requester: Author,
        request: ExchangeRequest,
        now: Now,
    ) -> Option<Envelope> {
        // An `Author` identifies a replica by its member id and its incarnation, a number that
        // grows whenever the member loses its data. Ignore requests from an older incarnation.
        if self.is_outdated(requester) {
            return None;
        }

        // If the incarnation is new to us, record it. This makes us forget which writes the
        // requester had confirmed, since it may have lost them.
        self.state.record_incarnation(requester);

        // We respond from the committed state, which a crash can't take back. If the incarnation
        // isn't committed yet, we don't respond, and the requester will retry.
        let state = self.committed_state();
        if state.incarnation_of(requester.member) < requester.incarnation {
            return None;
        }

        let chunk_bytes = self.options.chunk_bytes;
        let response =
            exchange::respond(state, self.clock.latest(), requester, request, chunk_bytes);
        Some(self.envelope(requester.member, Body::Answer(Box::new(response)), now))
    }

    /// Handles a response to this replica's request for missing entries, and returns the next request.
    ///
    /// Returns None if the copying has ended, or if the response is ignored.
    fn handle_response(
        &mut self,
        server: Author,
        response: ExchangeResponse,
        now: Now,
    ) -> Option<Envelope> {
        // In an exchange, we copy missing entries from another replica, the server. We take the
        // exchange out of `self` here, so it ends unless `continue_exchange` puts it back.
        let exchange = self.take_exchange_waiting_for(server, &response)?;

        // The server may know that a newer process has taken over our member id.
        let report = response.server_report();
        self.stop_serving_if_superseded(report);

        // Advance our clock to the latest time in the response. If that is too far in the future,
        // we postpone the entries from the future, merge the others, and end the exchange.
        let clock_update = self.clock.observe(response.latest_time(), now.wall);
        if clock_update.is_err() {
            self.future_timestamp_count += 1;
            self.postpone_future_entries(response.entries(), now);
            self.merge_usable_entries(&response, now);
            return None;
        }

        // Our clock has now caught up with all of the server's writes. If we've postponed any of
        // them earlier, we can accept them now.
        self.postponed_writes.stop_postponing(report.received_writes());
        self.continue_exchange(exchange, response, now)
    }

    /// Takes the running exchange out of the replica, or returns None if the response is ignored.
    fn take_exchange_waiting_for(
        &mut self,
        server: Author,
        response: &ExchangeResponse,
    ) -> Option<Exchange> {
        // Ignore a response from a sender that we don't accept, or one that names another sender.
        let is_accepted = self.state.accepts_message(server, MessageKind::ExchangeResponse);
        if !is_accepted || response.server_report().from != server {
            return None;
        }

        // Our identity changes when we lose our data. Ignore responses to our former identities.
        if response.asked_by != self.state.author() {
            return None;
        }

        // The running exchange only expects the response to its latest request.
        self.exchange.take_if(|exchange| exchange.expects(response))
    }

    /// Applies a valid response with missing data. Returns the next request, or None if the copying is over.
    fn continue_exchange(
        &mut self,
        mut exchange: Exchange,
        response: ExchangeResponse,
        now: Now,
    ) -> Option<Envelope> {
        // When we began this exchange (copying entries from a server), we asked the server to skip
        // writes whose timestamps were too far in our future. If we still lack such a write and the
        // server has it, we start over. Otherwise, we'd finish without ever receiving that write.
        let server_writes = response.server_report().received_writes();
        if exchange.skips_needed_write(&self.state.received_writes, server_writes) {
            return Some(self.start_exchange(exchange.server, now));
        }

        match exchange.handle_response(&mut self.state, response) {
            NextStep::Restart => Some(self.start_exchange(exchange.server, now)),
            NextStep::SendNextRequest => {
                let request = self.request_envelope(&exchange, now);
                self.exchange = Some(exchange);
                Some(request)
            }
            NextStep::Complete => {
                exchange.complete(&mut self.state);
                None
            }
        }
    }

    /// Merges the acceptable entries of a response that has a timestamp too far in the future.
    ///
    /// The replica requests the skipped entries again later.
    fn merge_usable_entries(&mut self, response: &ExchangeResponse, now: Now) {
        // A replica that is still joining the cluster must not merge a partial copy of the data.
        if !self.state.has_joined {
            return;
        }
        // A server that is still joining may hold values that the cluster has deleted.
        if !response.server_report().has_joined {
            return;
        }

        for entry in response.entries() {
            // Advance the clock to the entry's timestamp. Skip a timestamp too far in the future.
            let clock_update = self.clock.observe(entry.stamp().time, now.wall);
            if clock_update.is_ok() {
                self.state.merge_entry(entry);
            }
        }
    }

    /// Stops requesting, for now, those entries whose timestamps are too far in the future.
    fn postpone_future_entries(&mut self, entries: &[Entry], now: Now) {
        for entry in entries {
            let is_too_far_ahead = self.clock.check(entry.stamp().time, now.wall).is_err();
            if is_too_far_ahead {
                self.postpone(entry);
            }
        }
    }

    /// Stops requesting an entry until the local clock is close enough to the entry's timestamp.
    fn postpone(&mut self, entry: &Entry) {
        let retry_times = &mut self.postponed_writes.retry_times;
        if retry_times.len() >= CRDT_REFUSED_MAX {
            return;
        }
        let UnixMillis(written_ms) = entry.stamp().time.wall;
        let retry_time = UnixMillis(written_ms.saturating_sub(self.clock.bound_ms()));
        retry_times.insert(entry.write_id(), retry_time);
    }

    /// Detects from a peer's report that a newer process runs with this replica's member id.
    ///
    /// From then on, calls fail with [`ReplicaRejection::Superseded`](super::ReplicaRejection::Superseded).
    fn stop_serving_if_superseded(&mut self, report: &ReplicaReport) {
        let Some(&reported) = report.incarnations.get(&self.state.own_id) else { return };
        if reported > self.state.author().incarnation {
            self.superseded_by = self.superseded_by.max(Some(reported));
        }
    }
}
