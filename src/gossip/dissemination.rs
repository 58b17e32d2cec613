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
//! A replica that starts begins with an exchange, and then exchanges once with every other member. If a
//! member does not answer, the replica repeats the request, and later uses another member.
//!
//! Merging writes and dropping tombstones is up to the replica itself.

use std::collections::BTreeMap;

use super::FANOUT;
use super::lag::{Lag, LagTracker};
use super::pending_exchange::PendingExchange;
use super::random::Random;
use super::recent_writes::{RecentWrites, chunks, hint_rounds};
use crate::clock::Now;
use crate::crdt::{
    Author, Body, Envelope, MemberId, MemberList, MessageResult, PushedWrite, Replica, WriteIdSet,
};
use crate::limits::GOSSIP_PUSHED_BYTES_MAX;

/// Interval in milliseconds at which the ids of recent writes are sent to some members (a *round*).
const ROUND_MS: u64 = 200;

/// Minimum interval in milliseconds between two messages with new writes. Writes in
/// between are sent together.
const PUSH_INTERVAL_MS: u64 = 10;

/// Interval in milliseconds at which a replica sends a hash of its set of writes to the next member.
///
/// The members thereby detect missing writes.
pub const DIGEST_MS: u64 = 1_000;

/// Time in milliseconds for which missing writes may still arrive by themselves before they are requested.
const GRACE_MS: u64 = 400;

/// Time in milliseconds for which other members are asked first, after a member did not answer.
const UNRESPONSIVE_MS: u64 = 10_000;

/// Interval in milliseconds between two searches for markers of deleted keys that may be dropped.
const COLLECT_MS: u64 = 1_000;

/// Maximum number of markers of deleted keys that one search examines.
const COLLECTED_MAX: usize = 10_000;

/// Inputs of a call to a [`Disseminator`], and the messages that the call creates.
pub(super) struct Context<'a> {
    pub now: Now,
    /// Other members that are not considered down, sorted by id.
    pub targets: &'a [MemberId],
    pub random: &'a mut Random,
    /// Messages to send.
    pub outgoing: &'a mut Vec<Outgoing>,
}

/// A message to another member.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// Message of one replica to another: new writes, a list of writes, or a transfer of missing data.
    Envelope(Envelope),
    /// Ids of recent writes that this replica has, so that the receiver can request those that it lacks.
    Hint(MemberId, WriteIdSet),
    /// Ids of writes that this replica requests, because another member has announced them.
    Pull(MemberId, WriteIdSet),
}

/// Spreads the writes of one replica to the other members, and fetches writes that the replica lacks.
#[derive(Debug)]
pub(super) struct Disseminator {
    pub replica: Replica,
    recent_writes: RecentWrites,
    /// Announced writes that this replica has requested from other members since the last round of
    /// announcements.
    requested_writes: WriteIdSet,
    /// Members to which the next messages about writes go, in random order.
    ///
    /// Each member comes once before any repeats.
    next_receivers: Vec<MemberId>,
    /// Member to which the last hash of all writes was sent. The member with the next greater id follows.
    last_summary_to: MemberId,
    missing_writes: Option<MissingWrites>,
    exchange: Option<PendingExchange>,
    /// Members that did not answer, and the time until which others are preferred.
    unresponsive: BTreeMap<MemberId, u64>,
    /// True until the replica has begun to fetch missing writes from another member after its start.
    is_first_exchange_due: bool,
    lag_trackers: BTreeMap<MemberId, LagTracker>,
    /// True if some members must get a list of all writes (a *digest*), to request those that they lack.
    ///
    /// That is necessary for writes that this replica does not send without a request, such as large values.
    must_send_digest: bool,
    push_due_ms: u64,
    /// True if new writes wait for `push_due_ms`.
    has_delayed_push: bool,
    round_due_ms: u64,
    summary_due_ms: u64,
    collect_due_ms: u64,
}

/// Writes that another member reported to have, some of which this replica lacked at that time.
#[derive(Debug)]
struct MissingWrites {
    member: MemberId,
    /// All writes that the member has reported to have.
    coverage: WriteIdSet,
    /// Time at which this replica requests missing writes from the member, if they have not arrived by then.
    ///
    /// The time is on the monotonic clock, in milliseconds.
    due_ms: u64,
}

impl Disseminator {
    pub fn new(replica: Replica, now: Now) -> Self {
        let now_ms = now.monotonic_ms;
        Self {
            // One member after the other gets a hash of all writes, in the order of their ids. The first one is
            // that after this member itself.
            last_summary_to: replica.author().member,
            summary_due_ms: now_ms,
            replica,
            // New writes are sent to random members. In later rounds, others get the ids of recent writes.
            push_due_ms: now_ms,
            has_delayed_push: false,
            must_send_digest: false,
            round_due_ms: now_ms,
            recent_writes: RecentWrites::default(),
            next_receivers: Vec::new(),
            // This replica requests the writes that it lacks.
            requested_writes: WriteIdSet::default(),
            missing_writes: None,
            exchange: None,
            unresponsive: BTreeMap::new(),
            is_first_exchange_due: true,
            // Differences between this replica and each other member, for administrators.
            lag_trackers: BTreeMap::new(),
            // The memory of deleted keys is freed regularly.
            collect_due_ms: now_ms,
        }
    }

    /// Handles a message of another replica, and requests writes if that replica has more.
    pub fn handle(&mut self, envelope: Envelope, context: &mut Context<'_>) {
        let from = envelope.from;
        let now_ms = context.now.monotonic_ms;
        // A message may report which writes its sender has. `is_behind` shows that this replica lacks some.
        let MessageResult { reply, is_behind, told: reported_writes } =
            self.replica.handle(envelope, context.now);
        if let Some(reply) = reply {
            // This replica fetches missing data in several requests (`Ask`). If its reply is such a
            // request, the message was the answer to the previous one, which need not be repeated.
            if let Some(exchange) = &mut self.exchange
                && matches!(reply.body, Body::Ask(_))
            {
                exchange.handle_answer(now_ms);
            }
            context.outgoing.push(Outgoing::Envelope(reply));
        }

        // If the sender has reported which writes it has, this replica may lack some of them. They are
        // probably on their way, so they are requested only if they have not arrived after a short time.
        if let Some(coverage) = reported_writes {
            self.track_lag(from, &coverage, now_ms);
            let is_responsive =
                self.unresponsive.get(&from.member).is_none_or(|until_ms| *until_ms <= now_ms);
            if is_behind && self.missing_writes.is_none() && is_responsive {
                let due_ms = now_ms + GRACE_MS;
                self.missing_writes = Some(MissingWrites { member: from.member, coverage, due_ms });
            }
        }

        let has_ended = self.end_completed_exchange();
        // A replica that still cannot accept reads asks the next member at once.
        if has_ended && !self.replica.has_joined() {
            self.fetch_missing_writes(context);
        }
        self.push_new_writes(context);
    }

    /// Handles the ids of writes that another member has, and requests those that this replica lacks.
    pub fn handle_hint(&mut self, from: MemberId, writes: &WriteIdSet, context: &mut Context<'_>) {
        // Several members announce the same writes. Those that were just requested are left out.
        let missing = writes.difference(self.replica.coverage()).difference(&self.requested_writes);
        let may_pull = self.replica.has_joined() && context.targets.contains(&from);
        if !missing.is_empty() && may_pull {
            self.requested_writes.unite(&missing);
            context.outgoing.push(Outgoing::Pull(from, missing));
        }
    }

    /// Sends the writes that another member requests, if they are still in memory.
    ///
    /// Older ones are transferred later, when the members compare all of their writes.
    pub fn handle_pull(&mut self, from: MemberId, writes: &WriteIdSet, context: &mut Context<'_>) {
        if context.targets.contains(&from) {
            self.push(from, &self.recent_writes.find(writes), context);
        }
    }

    /// Runs all timers that are due: sends messages about writes, fetches missing ones, and drops old
    /// deletes.
    pub fn tick(&mut self, context: &mut Context<'_>) {
        let now_ms = context.now.monotonic_ms;
        // In each round, some members get the ids of recent writes, so that they can request them.
        if now_ms >= self.round_due_ms {
            self.round_due_ms = now_ms + ROUND_MS;
            self.replica.handle_tick(context.now);
            self.announce_recent_writes(context);
            self.fetch_missing_writes(context);
        }

        // The next member gets a hash of all writes (the summary), to check whether it has the same ones.
        if now_ms >= self.summary_due_ms {
            self.summary_due_ms = now_ms + DIGEST_MS;
            self.send_summary(context);
            for tracker in self.lag_trackers.values_mut() {
                tracker.update_caught_up_time(self.replica.coverage(), now_ms);
            }
        }

        // Free the memory of deleted keys that no member can bring back.
        if now_ms >= self.collect_due_ms {
            self.collect_due_ms = now_ms + COLLECT_MS;
            self.replica.collect(COLLECTED_MAX, context.now);
        }
        self.push_new_writes(context);
    }

    /// Sends new writes to some members, unless the last such message was too recent.
    ///
    /// Large values are not sent. Instead, some members get a list of all writes, and request what they lack.
    pub fn push_new_writes(&mut self, context: &mut Context<'_>) {
        let now_ms = context.now.monotonic_ms;
        // Writes that follow each other quickly are sent together, once the interval is over.
        if now_ms < self.push_due_ms {
            self.has_delayed_push = self.replica.has_queued_pushes();
            return;
        }
        self.has_delayed_push = false;

        while let Some(pushes) = self.replica.poll_push() {
            self.push_due_ms = now_ms + PUSH_INTERVAL_MS;
            self.push_to_random_members(pushes, context);
        }

        // Large values are not sent without a request, because most members would get them several times.
        // If there were any, some members get a digest, which lists all writes, and request what they lack.
        if self.must_send_digest {
            self.must_send_digest = false;
            self.push_due_ms = now_ms + PUSH_INTERVAL_MS;
            for to in self.choose_receivers(context) {
                let digest = self.replica.digest(to, context.now);
                context.outgoing.extend(digest.map(Outgoing::Envelope));
            }
        }
    }

    /// Changes to a newer member list.
    pub fn set_list(&mut self, list: &MemberList, now: Now) {
        self.replica.set_list(list.clone(), now);
        self.lag_trackers.retain(|member, _| list.members.contains(member));
    }

    /// Returns how far this replica and another member differ in their writes.
    ///
    /// Returns None if the member has not reported its writes since it last started without its data.
    pub fn lag(&self, member: MemberId, now_ms: u64) -> Option<Lag> {
        let tracker = self.lag_trackers.get(&member)?;
        if self.replica.has_ended(tracker.author) {
            return None;
        }
        Some(tracker.lag(self.replica.coverage(), now_ms))
    }

    /// Returns the time at which to call [`Disseminator::tick`] next, on the monotonic clock in milliseconds.
    pub fn due_ms(&self) -> u64 {
        let due_ms = self.round_due_ms.min(self.summary_due_ms).min(self.collect_due_ms);
        if self.has_delayed_push { due_ms.min(self.push_due_ms) } else { due_ms }
    }

    /// Records which writes a member reports to have, to measure how far it and this replica differ.
    fn track_lag(&mut self, from: Author, coverage: &WriteIdSet, now_ms: u64) {
        let own = self.replica.coverage();
        // A member that has lost its data gets a new incarnation, and therefore a new tracker.
        if let Some(tracker) = self.lag_trackers.get_mut(&from.member)
            && tracker.author == from
        {
            tracker.handle_digest(coverage, own, now_ms);
            return;
        }
        let tracker = LagTracker::new(from, coverage.clone(), own, now_ms);
        self.lag_trackers.insert(from.member, tracker);
    }

    /// Sends small writes to some members, and announces their ids to others in the next rounds.
    fn push_to_random_members(&mut self, mut pushes: Vec<PushedWrite>, context: &mut Context<'_>) {
        // In a small cluster, the author of a write sends it to all members. This replica then sends only
        // its own writes, and does not pass on those of others.
        if context.targets.len() <= FANOUT {
            let own = self.replica.author();
            pushes.retain(|push| push.entry.write_id().author == own);
        }

        // Large values are not sent, because most members would receive them several times. Members that
        // lack them find out from a list of all writes, the digest.
        let is_small = |push: &PushedWrite| push.entry.size() <= GOSSIP_PUSHED_BYTES_MAX;
        let (small, large): (Vec<_>, Vec<_>) = pushes.into_iter().partition(is_small);
        self.must_send_digest |= !large.is_empty();
        if small.is_empty() {
            return;
        }
        for to in self.choose_receivers(context) {
            self.push(to, &small, context);
        }
        // In the next rounds, other members get only the ids of these writes, as a hint.
        self.recent_writes.add(small, hint_rounds(context.targets.len()));
    }

    /// Sends writes to a member, in as many messages as needed.
    fn push(&self, to: MemberId, pushes: &[PushedWrite], context: &mut Context<'_>) {
        for chunk in chunks(pushes) {
            let envelope = self.replica.push(to, chunk.to_vec(), context.now);
            context.outgoing.push(Outgoing::Envelope(envelope));
        }
    }

    /// Sends the ids of recent writes to some members.
    fn announce_recent_writes(&mut self, context: &mut Context<'_>) {
        // Some members get a hint: a message with only the ids of recent writes. They then request those
        // writes that they lack.
        let write_ids = self.recent_writes.ids_to_announce();
        if !write_ids.is_empty() {
            for to in self.choose_receivers(context) {
                context.outgoing.push(Outgoing::Hint(to, write_ids.clone()));
            }
        }
        self.recent_writes.end_round();

        // This replica gets such hints too, and requests each missing write only once in a round. A request
        // may be lost, so in the next round, a hint may cause another one.
        self.requested_writes = WriteIdSet::default();
    }

    /// Sends a hash of the writes that this replica has to the next member, in the order of ids.
    ///
    /// If the member has another hash, it requests the list of the writes.
    fn send_summary(&mut self, context: &mut Context<'_>) {
        // The members are sorted by id. After the last one, the first one follows again.
        let next = context.targets.partition_point(|target| *target <= self.last_summary_to);
        let Some(to) = context.targets.get(next).or(context.targets.first()) else { return };
        self.last_summary_to = *to;
        let summary = self.replica.summary(*to, context.now);
        context.outgoing.extend(summary.map(Outgoing::Envelope));
    }

    /// Starts to fetch missing writes if there are any, or repeats a request that was not answered in time.
    fn fetch_missing_writes(&mut self, context: &mut Context<'_>) {
        // All missing writes are fetched from one other member, the server, in several requests. The replica
        // creates the requests, and `self.exchange` decides when to repeat one that was not answered.
        let now_ms = context.now.monotonic_ms;
        let is_in_progress = self.replica.exchange_server().is_some();
        if let Some(exchange) = &mut self.exchange
            && context.targets.contains(&exchange.server)
            && is_in_progress
        {
            if !exchange.is_late(now_ms) {
                return;
            }
            if exchange.may_repeat() {
                exchange.repeat(now_ms);
                let request = self.replica.repeat_request(context.now);
                context.outgoing.extend(request.map(Outgoing::Envelope));
                return;
            }
            // The server has not answered repeated requests, so another member is asked next.
            self.unresponsive.insert(exchange.server, now_ms + UNRESPONSIVE_MS);
        }

        self.exchange = None;
        if let Some(server) = self.choose_server(context) {
            let coverage = self.replica.coverage().clone();
            self.exchange = Some(PendingExchange::new(server, coverage, now_ms));
            let request = self.replica.start_exchange(server, context.now);
            context.outgoing.push(Outgoing::Envelope(request));
        }
    }

    /// Returns the member from which to fetch missing writes, or None if nothing is missing now.
    fn choose_server(&mut self, context: &mut Context<'_>) -> Option<MemberId> {
        let now_ms = context.now.monotonic_ms;
        self.unresponsive.retain(|_, until_ms| now_ms < *until_ms);

        // A replica that has just started may lack any number of writes. It fetches them from a random
        // member, if possible from one that has not failed to answer.
        if self.is_first_exchange_due || !self.replica.has_joined() {
            let members = context.targets.iter().copied();
            let responsive = members.filter(|id| self.is_responsive(*id, context)).collect();
            let server = context.random.choose(responsive);
            let server = server.or_else(|| context.random.choose(context.targets.to_vec()));
            self.is_first_exchange_due = server.is_none();
            return server;
        }

        // Then it fetches missing writes once from every other member.
        let members = self.replica.members_to_ask();
        let responsive = members.filter(|id| self.is_responsive(*id, context)).collect();
        if let Some(server) = context.random.choose(responsive) {
            return Some(server);
        }

        // Later, it does so only if another member has reported writes that this replica lacked, and if
        // some of them have still not arrived after a short time.
        let missing = self.missing_writes.take_if(|missing| missing.due_ms <= now_ms)?;
        let have_all_arrived = missing.coverage.is_within(self.replica.coverage());
        if have_all_arrived || !self.is_responsive(missing.member, context) {
            return None;
        }
        Some(missing.member)
    }

    /// Returns true if a member is considered running, and has not failed to answer recently.
    fn is_responsive(&self, member: MemberId, context: &Context<'_>) -> bool {
        !self.unresponsive.contains_key(&member) && context.targets.binary_search(&member).is_ok()
    }

    /// Ends the transfer of missing data (the *exchange*) if everything has arrived from the other member.
    ///
    /// Returns true if a transfer has ended.
    fn end_completed_exchange(&mut self) -> bool {
        // An exchange transfers all missing writes from another member, the server, in several requests.
        let is_in_progress = self.replica.exchange_server().is_some();
        if is_in_progress {
            return false;
        }
        let Some(exchange) = self.exchange.take() else { return false };
        // If new writes have arrived, other members may lack them too. A digest lists them.
        self.must_send_digest |= exchange.coverage_before != *self.replica.coverage();
        true
    }

    /// Returns the members to which the next message about writes is sent.
    fn choose_receivers(&mut self, context: &mut Context<'_>) -> Vec<MemberId> {
        // The members are chosen in random order, and each one before any of them is chosen again.
        let count = FANOUT.min(context.targets.len());
        let mut chosen = Vec::with_capacity(count);
        while chosen.len() < count {
            let Some(next) = self.next_receivers.pop() else {
                self.next_receivers = context.targets.to_vec();
                context.random.shuffle(&mut self.next_receivers);
                continue;
            };
            // The order can contain a member that is down by now.
            if context.targets.contains(&next) && !chosen.contains(&next) {
                chosen.push(next);
            }
        }
        chosen
    }
}
