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
use crate::crdt::stamp::Author;
use crate::crdt::write_id_set::WriteIdSet;
use crate::limits::CRDT_REFUSED_MAX;

impl Replica {
    /// Handles a message from another replica.
    pub fn handle(&mut self, envelope: Envelope, now: Now) -> MessageResult {
        let Envelope { from, epoch, to, wall: sender_clock, body } = envelope;
        // Ignore messages for other members, and from senders with a different member list.
        if to != self.state.own_id || !self.state.accepts_sender(from.member, epoch) {
            return MessageResult::default();
        }

        // Track the sender's clock, unless the message is a delayed one from before its restart.
        if !self.is_outdated(from) {
            self.peer_clocks.report(from.member.0, sender_clock, now);
        }
        self.expire_values(now);

        let reply_with = |reply| MessageResult { reply, ..MessageResult::default() };
        match body {
            Body::Push(pushes) => {
                self.handle_push(from, pushes, now);
                MessageResult::default()
            }
            // A digest lists the ids of the sender's writes. A summary is only a hash of that list.
            Body::Digest(report) => self.handle_report(from, &report),
            Body::Summary(summary) => self.handle_summary(from, summary, now),
            Body::WantDigest => reply_with(self.digest(from.member, now)),
            // A replica asks for the entries that it lacks, and the other replica answers with them.
            Body::Ask(request) => reply_with(self.handle_request(from, request, now)),
            Body::Answer(response) => reply_with(self.handle_response(from, *response, now)),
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

        // Skip a write that this replica is already copying from another one (in an exchange).
        // The push may be stale: the other replica may have deleted the key since.
        let is_part_of_exchange =
            self.exchange.as_ref().is_some_and(|exchange| exchange.includes(write_id));
        if is_new && is_part_of_exchange {
            return;
        }

        // Advance the clock to the write's timestamp. Reject a timestamp too far in the future.
        let clock_update = self.clock.observe(entry.stamp().time, now.wall);
        if clock_update.is_err() {
            self.future_timestamp_count += 1;
            return;
        }
        let merged = self.state.merge_entry(&entry);

        // The write supersedes earlier writes of its key, so those count as received too.
        let mut new_ids = Vec::new();
        for superseded_id in superseded_ids {
            let was_missing = self.state.received_writes.insert(superseded_id);
            if was_missing {
                new_ids.push(superseded_id);
            }
        }
        if is_new {
            new_ids.push(write_id);
        }

        // Gossip the write on to other members.
        if merged == MergeResult::Changed {
            self.queue_push(&entry.key(), new_ids);
        }
    }

    /// Handles a report that lists the writes which another replica has received.
    fn handle_report(&mut self, sender: Author, report: &ReplicaReport) -> MessageResult {
        if !self.state.accepts_message(sender, MessageKind::Report) || report.from != sender {
            return MessageResult::default();
        }
        // Learn which members have restarted without their data, and which writes the sender has.
        self.detect_newer_process_with_own_id(report);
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

    /// Handles a summary, which is a hash of the writes that another replica has received.
    fn handle_summary(&mut self, sender: Author, summary: Summary, now: Now) -> MessageResult {
        if !self.state.accepts_message(sender, MessageKind::Report) {
            return MessageResult::default();
        }

        // If the hashes differ, request the sender's full list of writes (its digest).
        if summary.hash != self.state.summary_hash() {
            let request = self.envelope(sender.member, Body::WantDigest, now);
            return MessageResult { reply: Some(request), ..MessageResult::default() };
        }

        // Both replicas have the same writes, so the sender's report can be rebuilt from the local one.
        let sender_report = summary.expand_to_report(sender, self.state.report());
        self.handle_report(sender, &sender_report)
    }

    /// Responds to another replica's request for missing entries.
    fn handle_request(
        &mut self,
        requester: Author,
        request: ExchangeRequest,
        now: Now,
    ) -> Option<Envelope> {
        // A member that loses its data restarts as a new incarnation. Ignore its older requests.
        if self.is_outdated(requester) {
            return None;
        }

        // A new incarnation invalidates the requester's earlier reports of the writes that it has.
        self.state.record_incarnation(requester);

        // Respond from the state on disk, and only once that state includes the new incarnation.
        // Until then, the requester retries.
        let state = self.committed_state();
        if state.incarnation_of(requester.member) < requester.incarnation {
            return None;
        }

        let response = exchange::respond(
            state,
            self.clock.latest(),
            requester,
            request,
            self.options.chunk_bytes,
        );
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
        let report = response.server_report();
        if !self.state.accepts_message(server, MessageKind::ExchangeResponse)
            || report.from != server
        {
            return None;
        }
        // Ignore responses to an earlier incarnation of this replica, and to earlier requests.
        if response.asked_by != self.state.author() {
            return None;
        }

        // Take the exchange out of the replica. It ends unless `continue_exchange` puts it back.
        let exchange = self.exchange.take_if(|exchange| exchange.expects(&response))?;
        self.detect_newer_process_with_own_id(report);

        // Advance the clock to the newest timestamp in the response.
        let clock_update = self.clock.observe(response.latest_time(), now.wall);
        if clock_update.is_err() {
            // A timestamp is too far in the future. Keep the usable entries, and end the exchange.
            self.future_timestamp_count += 1;
            self.postpone_future_entries(response.entries(), now);
            self.merge_usable_entries(&response, now);
            return None;
        }

        // None of the server's writes is later than its clock, so none is too far in the future.
        let server_writes = report.received_writes();
        self.postponed_writes.remove_if(|write_id, _| server_writes.contains(write_id));
        self.continue_exchange(exchange, response, now)
    }

    /// Applies a valid response with missing data. Returns the next request, or None if the copying is over.
    fn continue_exchange(
        &mut self,
        mut exchange: Exchange,
        response: ExchangeResponse,
        now: Now,
    ) -> Option<Envelope> {
        // At its start, an exchange excludes writes whose timestamps are too far in the future.
        // If this replica now needs one of those writes from the server, start a new exchange.
        let server_writes = response.server_report().received_writes();
        if exchange.excludes_needed_write(&self.state.received_writes, server_writes) {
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
    fn detect_newer_process_with_own_id(&mut self, report: &ReplicaReport) {
        let Some(&reported) = report.incarnations.get(&self.state.own_id) else { return };
        if reported > self.state.author().incarnation {
            self.superseded_by = self.superseded_by.max(Some(reported));
        }
    }
}
