//! Handles the messages of other replicas.

use super::super::entry::Entry;
use super::super::exchange::{self, Progress};
use super::super::lww::MergeResult;
use super::super::message::{
    Body, Envelope, ExchangeData, ExchangeRequest, ExchangeResponse, PushedWrite, ReplicaReport,
    Summary,
};
use super::super::rule::Payload;
use super::super::stamp::Author;
use super::{MessageResult, Replica};
use crate::clock::{Now, UnixMillis};
use crate::hlc::HybridTime;
use crate::limits::CRDT_REFUSED_MAX;

impl Replica {
    /// Handles a message of another replica.
    pub fn handle(&mut self, envelope: Envelope, now: Now) -> MessageResult {
        let Envelope { from, epoch, to, wall, body } = envelope;
        // Ignore messages for other members, and from senders with another member list. `epoch` is the number
        // of the sender's list.
        if to != self.state.own_id || !self.state.accepts_sender(from.member, epoch) {
            return MessageResult::default();
        }

        // Messages contain the sender's clock, to detect wrong clocks. A message from before the sender's
        // last loss of data may have been on its way for very long, so its clock does not count.
        let is_from_before_loss = self.has_ended(from);
        if !is_from_before_loss {
            self.peer_clocks.report(from.member.0, wall, now);
        }
        self.advance(now);

        // A digest or summary reports which writes the sender has. The result then also shows whether this
        // replica lacks some of them. All other messages only have a reply.
        let reply = match body {
            Body::Digest(report) => return self.handle_digest(from, &report),
            Body::Summary(summary) => return self.handle_summary(from, summary, now),
            Body::Push(pushes) => {
                self.handle_push(from, pushes, now);
                None
            }
            Body::WantDigest => self.digest(from.member, now),
            Body::Ask(request) => self.handle_request(from, request, now),
            Body::Answer(answer) => self.handle_answer(from, *answer, now),
        };
        MessageResult { reply, ..MessageResult::default() }
    }

    /// Merges single writes from another replica, and queues new ones to send them to further members.
    fn handle_push(&mut self, from: Author, pushes: Vec<PushedWrite>, now: Now) {
        // Ignore messages from before the sender lost its data. Until this replica accepts reads, ignore all
        // of them.
        if !self.state.accepts_payload(from, Payload::Push) {
            return;
        }
        self.state.record_incarnation(from);
        for push in pushes {
            self.merge_push(push, now);
        }
    }

    /// Merges a write from another replica, and queues it if it is new, to send it to further members.
    fn merge_push(&mut self, push: PushedWrite, now: Now) {
        let PushedWrite { entry, superseded: replaced_writes } = push;
        let is_new = !self.state.received_writes.covers(entry.write_id());

        // This replica may currently be fetching all data that it lacks from another one, in an *exchange*.
        // Ignore new writes that the exchange includes, because some of their keys may have been deleted
        // since. Only the exchange takes that into account.
        let exchange = self.exchange.as_ref();
        let is_in_exchange = exchange.is_some_and(|exchange| exchange.will_deliver(&entry));
        if is_new && is_in_exchange {
            return;
        }

        // A write from the far future would set this replica's clock ahead.
        if self.clock.observe(entry.stamp().time, now.wall).is_err() {
            self.future_rejections += 1;
            return;
        }
        let merged = self.state.merge_entry(&entry);

        // The message also lists earlier writes of the same key, which this one has replaced. They need not
        // arrive any more, so they count as received.
        let mut new_writes = Vec::new();
        for write in replaced_writes {
            if self.state.received_writes.insert(write) {
                new_writes.push(write);
            }
        }
        if is_new {
            new_writes.push(entry.write_id());
        }
        // Other members may lack these writes too, so send the entry on.
        if merged == MergeResult::Changed {
            self.queue_push(&entry.key(), new_writes);
        }
    }

    /// Compares the writes of this replica with those that another replica reports to have.
    fn handle_digest(&mut self, from: Author, report: &ReplicaReport) -> MessageResult {
        // Ignore messages from before the sender lost its data. Until this replica accepts reads, ignore all
        // of them.
        if !self.state.accepts_payload(from, Payload::Digest) || report.from != from {
            return MessageResult::default();
        }
        // The report contains the incarnation of each member: a number that increases when the member
        // restarts without its data. It shows which members have lost their data, and whether a second
        // process runs with the id of this member.
        self.check_for_newer_start(report);
        self.state.record_incarnations(report);
        self.state.record_reported_writes(report);

        // Two replicas that have received the same writes must also have the same values. `lasting` is a
        // hash of the sender's values that never expire.
        let has_same_writes = report.has_joined && report.coverage == self.state.received_writes;
        let has_same_values = report.lasting == self.state.map.permanent_values_hash();
        if has_same_writes && !has_same_values {
            self.divergences += 1;
        }

        // Find the writes that only the sender has. `future_writes` contains those that this replica has
        // rejected for now, because their times are too far in the future. They do not count as missing.
        let mut missing = report.coverage.difference(&self.state.received_writes);
        if !missing.is_empty() && !self.future_writes.is_empty() {
            missing = missing.difference(&self.future_writes.keys().copied().collect());
        }
        // The caller requests missing writes if they do not arrive soon.
        let reported_writes = report.coverage.clone();
        MessageResult { reply: None, is_behind: !missing.is_empty(), told: Some(reported_writes) }
    }

    /// Compares a hash of another replica's writes with that of this replica's writes.
    ///
    /// If the hashes differ, this replica requests the list of the other one's writes.
    fn handle_summary(&mut self, from: Author, summary: Summary, now: Now) -> MessageResult {
        // Ignore messages from before the sender lost its data. Until this replica accepts reads, ignore all
        // of them.
        if !self.state.accepts_payload(from, Payload::Digest) {
            return MessageResult::default();
        }
        // The summary contains only a hash of the sender's writes. If this replica has another hash, it
        // requests the full list, a digest.
        if summary.hash != self.state.coverage_hash() {
            let reply = self.envelope(from.member, Body::WantDigest, now);
            return MessageResult { reply: Some(reply), ..MessageResult::default() };
        }

        // Equal hashes show that both replicas have received the same writes. The summary therefore stands
        // for a full report like that of this replica, except for the sender's id and two fields: whether
        // the sender has fetched missing data from all other members, and the hash of its values that never
        // expire.
        let Summary { is_whole, lasting, .. } = summary;
        let report = ReplicaReport { from, is_whole, lasting, ..self.state.report() };
        self.handle_digest(from, &report)
    }

    /// Answers a replica that requests the data which it lacks.
    fn handle_request(
        &mut self,
        from: Author,
        request: ExchangeRequest,
        now: Now,
    ) -> Option<Envelope> {
        // If the member has lost its data since it sent this request, it no longer waits for the answer.
        if self.has_ended(from) {
            return None;
        }

        // The other member may request data because it has lost its own. Its incarnation, a number that
        // increases with each loss, shows that. Remember it before the answer, because earlier reports of
        // the member about its writes no longer count.
        self.state.record_joiner(from);

        // A durable replica answers from its state on disk, and only once that contains the incarnation.
        // Until then, the member repeats its request.
        let state = self.visible_state();
        let is_recorded = state.incarnation_of(from.member) >= from.incarnation;
        if !is_recorded {
            return None;
        }

        let answer = ExchangeResponse {
            asked_by: from,
            exchange: request.exchange,
            step: request.step,
            // Report of this replica: which writes it has, and what it knows about the other members.
            image: state.report(),
            time: self.clock.latest(),
            // Deletes that were dropped from memory, so that this replica cannot send them: the newest
            // one of each author, and their number.
            collected: state.last_dropped.clone(),
            dropped: state.dropped_count,
            reply: exchange::reply(state, request.question, self.options.chunk_bytes),
        };
        Some(self.envelope(from.member, Body::Answer(Box::new(answer)), now))
    }

    /// Handles an answer with data that this replica has requested, and returns the next request.
    ///
    /// Returns None if all data has arrived, or if the answer cannot be used.
    fn handle_answer(
        &mut self,
        from: Author,
        answer: ExchangeResponse,
        now: Now,
    ) -> Option<Envelope> {
        // Each answer contains a report of the sender: which writes it has, and its incarnation.
        let report = &answer.image;
        if !self.state.accepts_payload(from, Payload::Sync) || report.from != from {
            return None;
        }
        // The answer may belong to a request from before this replica lost its data.
        if answer.asked_by != self.state.author() {
            return None;
        }
        let mut exchange = self.exchange.take_if(|exchange| exchange.expects(&answer))?;
        self.check_for_newer_start(report);

        // This replica rejects writes whose times are too far in the future, because they would set its
        // clock ahead. If the answer contains any, it merges only the other entries, and ends the
        // transfer. It remembers the rejected writes in `future_writes`, to request them later.
        if self.clock.observe(latest_time(&answer), now.wall).is_err() {
            self.future_rejections += 1;
            self.merge_all_but_future_writes(&answer, now);
            return None;
        }
        // The time of the answer is later than all writes of its sender, the server, and this replica has
        // just accepted it. It can therefore also accept the server's writes that it rejected earlier.
        let server_writes = &report.coverage;
        self.retain_future_writes(|write, _| !server_writes.covers(write));

        // The transfer may have begun while these writes were still rejected, and then does not include
        // them. At its end, all writes of the server count as received, so they would be lost. Start
        // again, to include them.
        let has_skipped = exchange.has_skipped_write(&self.state.received_writes, server_writes);
        if has_skipped {
            return Some(self.start_exchange(exchange.server, now));
        }

        match exchange.handle_answer(&mut self.state, answer) {
            Progress::Restart => Some(self.start_exchange(exchange.server, now)),
            Progress::Continue => {
                self.exchange = Some(exchange);
                self.repeat_request(now)
            }
            Progress::Complete => {
                exchange.complete(&mut self.state);
                None
            }
        }
    }

    /// Merges the entries of an answer except those whose times are too far in the future.
    ///
    /// These are requested again later.
    fn merge_all_but_future_writes(&mut self, answer: &ExchangeResponse, now: Now) {
        // This replica has requested data that it lacks. It rejects some writes in the answer for now,
        // because their times are too far in the future. It may merge the others only if both replicas
        // accept reads. A replica that accepts none still lacks data: its values may have been deleted since,
        // and it must not merge only a part of what it lacks.
        let both_accept_reads = self.state.has_joined && answer.image.has_joined;
        for entry in entries(answer) {
            let time = entry.stamp().time;
            // `check` only compares the time with the local clock. `observe` also advances the clock to it.
            let is_from_future = self.clock.check(time, now.wall).is_err();
            if is_from_future {
                // Request the write again once the local clock is close enough to its time.
                if self.future_writes.len() < CRDT_REFUSED_MAX {
                    let until = time.wall.0.saturating_sub(self.clock.bound_ms());
                    self.future_writes.insert(entry.write_id(), UnixMillis(until));
                }
            } else if both_accept_reads && self.clock.observe(time, now.wall).is_ok() {
                // The clock is now ahead of this write, so that later writes of this replica are newer.
                self.state.merge_entry(entry);
            }
        }
    }

    /// Detects that this member was started again elsewhere while this replica is still running.
    ///
    /// The report of another replica then contains a greater start number for this member. From then on,
    /// calls fail with [`Refusal::Superseded`](super::Refusal::Superseded).
    fn check_for_newer_start(&mut self, report: &ReplicaReport) {
        let known = report.incarnations.get(&self.state.own_id).copied();
        let newer = known.filter(|known| *known > self.state.author().incarnation);
        self.superseded_by = self.superseded_by.max(newer);
    }
}

/// Returns the entries in an answer. An answer with nodes of the hash trie contains none.
fn entries(answer: &ExchangeResponse) -> &[Entry] {
    match &answer.reply {
        ExchangeData::Entries { entries, .. } => entries,
        ExchangeData::Nodes(_) => &[],
    }
}

/// Returns the latest time in an answer: that of the sender's clock, or of an entry.
fn latest_time(answer: &ExchangeResponse) -> HybridTime {
    let times = entries(answer).iter().map(|entry| entry.stamp().time);
    times.fold(answer.time, HybridTime::max)
}
