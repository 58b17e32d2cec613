//! Spreads new writes quickly, but without a guarantee that they reach every member.
//!
//! A *push* sends a write to a few random members. In the next rounds, other members get a *hint*
//! with only the id of the write, and *pull* the write if they lack it.
//!
//! Large values are not pushed, because most members would receive them several times. Instead, a
//! few members get a *digest* with the ids of all writes, and fetch what they lack. A member that
//! misses a write altogether notices it from a later summary.

use super::FANOUT;
use super::call_context::CallContext;
use super::message::Outgoing;
use super::recent_writes::{RecentWrites, announcement_rounds, split_into_messages};
use crate::crdt::{MemberId, PushedWrite, Replica, WriteIdSet};
use crate::limits::GOSSIP_PUSHED_BYTES_MAX;

/// Minimum interval between two batches of new writes, in milliseconds.
const PUSH_INTERVAL_MS: u64 = 10;

/// Sends a replica's new writes to a few members, and announces the writes to further members.
#[derive(Debug)]
pub(super) struct Pusher {
    recent_writes: RecentWrites,
    /// Writes requested in the current gossip round, so that none is requested twice.
    requested_writes: WriteIdSet,
    /// Members that are next to receive gossip, in random order. Refilled when all have had a turn.
    next_receivers: Vec<MemberId>,
    /// True if the replica has new writes that are not pushed: large ones, or fetched ones.
    has_unpushed_writes: bool,
    /// Earliest time at which the next batch of writes may be sent.
    next_push_ms: u64,
    /// True if the rate limit is holding back new writes, which a timer must send later.
    needs_timer_for_next_push: bool,
}

impl Pusher {
    pub fn new(now_ms: u64) -> Self {
        Self {
            recent_writes: RecentWrites::default(),
            requested_writes: WriteIdSet::default(),
            next_receivers: Vec::new(),
            has_unpushed_writes: false,
            next_push_ms: now_ms,
            needs_timer_for_next_push: false,
        }
    }

    /// Sends the replica's new writes to a few random members, at most once per
    /// [`PUSH_INTERVAL_MS`].
    pub fn push_new_writes(&mut self, replica: &mut Replica, context: &mut CallContext<'_>) {
        // We limit the rate of pushes, so that writes in quick succession share a message. If it's
        // too early to push and writes are queued, we need a timer to call us again.
        let now_ms = context.now.monotonic_ms;
        if now_ms < self.next_push_ms {
            self.needs_timer_for_next_push = replica.has_queued_pushes();
            return;
        }
        self.needs_timer_for_next_push = false;

        while let Some(writes) = replica.poll_push() {
            self.next_push_ms = now_ms + PUSH_INTERVAL_MS;
            self.push_to_random_members(writes, replica, context);
        }

        // We never push certain writes, such as those with large values. If we have any, we send a
        // few members the ids of all our writes instead, so that they can fetch what they lack.
        if self.has_unpushed_writes {
            self.has_unpushed_writes = false;
            self.next_push_ms = now_ms + PUSH_INTERVAL_MS;
            self.send_all_write_ids(replica, context);
        }
    }

    /// Notes that some new writes are not pushed. Members get the ids of all writes instead.
    pub const fn note_unpushed_writes(&mut self) {
        self.has_unpushed_writes = true;
    }

    /// Returns the time at which rate-limited writes may be sent, or None if no writes are waiting.
    pub fn delayed_push_due_ms(&self) -> Option<u64> {
        self.needs_timer_for_next_push.then_some(self.next_push_ms)
    }

    /// Sends the ids of recent writes to a few random members.
    pub fn announce_recent_writes(&mut self, context: &mut CallContext<'_>) {
        let write_ids = self.recent_writes.ids_to_announce();
        if write_ids.is_empty() {
            return;
        }

        // We announce writes with a hint: a small message that has only their ids. A receiver that
        // lacks one of the writes can then request it from us.
        for receiver in self.choose_receivers(context) {
            context.outgoing.push(Outgoing::Hint { to: receiver, write_ids: write_ids.clone() });
        }
    }

    /// Ends a gossip round.
    pub fn end_round(&mut self) {
        // Recent writes are cached for a limited number of gossip rounds, so age them by one.
        self.recent_writes.end_round();

        // Within a round, we request a missing write only once. That request may have been lost,
        // so we forget what we've requested, and may request it again in the next round.
        self.requested_writes = WriteIdSet::default();
    }

    /// Requests the writes that a member has announced and this replica lacks.
    pub fn request_announced_writes(
        &mut self,
        member: MemberId,
        announced: &WriteIdSet,
        replica: &Replica,
        context: &mut CallContext<'_>,
    ) {
        // Several members announce the same writes, so skip writes that were already requested.
        let missing =
            announced.difference(replica.received_writes()).difference(&self.requested_writes);
        let may_request = replica.has_joined() && context.is_live(member);
        if !missing.is_empty() && may_request {
            self.requested_writes.insert_all(&missing);
            context.outgoing.push(Outgoing::Pull { to: member, write_ids: missing });
        }
    }

    /// Sends a member the writes that it has requested, if they are still cached.
    pub fn send_requested_writes(
        &self,
        member: MemberId,
        requested: &WriteIdSet,
        replica: &Replica,
        context: &mut CallContext<'_>,
    ) {
        if context.is_live(member) {
            let writes = self.recent_writes.find(requested);
            send_writes(member, &writes, replica, context);
        }
    }

    /// Sends writes to a few random members, and caches the writes for later announcements.
    fn push_to_random_members(
        &mut self,
        mut writes: Vec<PushedWrite>,
        replica: &Replica,
        context: &mut CallContext<'_>,
    ) {
        // Some of the writes are our own, and others we're relaying for their authors. Each author
        // pushes to FANOUT members, which in a small cluster is everyone, so we needn't relay.
        let is_small_cluster = context.live_members.len() <= FANOUT;
        if is_small_cluster {
            let this_replica = replica.author();
            writes.retain(|write| write.entry.write_id().author == this_replica);
        }

        // We don't push large writes, because members would receive them several times.
        let is_small = |write: &PushedWrite| write.entry.size() <= GOSSIP_PUSHED_BYTES_MAX;
        let (small_writes, large_writes): (Vec<_>, Vec<_>) = writes.into_iter().partition(is_small);
        if !large_writes.is_empty() {
            self.note_unpushed_writes();
        }
        if small_writes.is_empty() {
            return;
        }

        for member in self.choose_receivers(context) {
            send_writes(member, &small_writes, replica, context);
        }

        // The pushes may miss some members. So we remember the writes for a few gossip rounds, in
        // which we offer them to further members. A larger cluster needs more rounds.
        let rounds = announcement_rounds(context.live_members.len());
        self.recent_writes.add(small_writes, rounds);
    }

    /// Sends a digest (the ids of all received writes) to a few random members.
    fn send_all_write_ids(&mut self, replica: &Replica, context: &mut CallContext<'_>) {
        for member in self.choose_receivers(context) {
            if let Some(digest) = replica.digest(member, context.now) {
                context.send(digest);
            }
        }
    }

    /// Chooses up to [`FANOUT`] random live members. Every member gets a turn before any repeats.
    fn choose_receivers(&mut self, context: &mut CallContext<'_>) -> Vec<MemberId> {
        let count = FANOUT.min(context.live_members.len());
        let mut chosen = Vec::with_capacity(count);
        while chosen.len() < count {
            let Some(member) = self.next_receivers.pop() else {
                // Every member has had its turn, so start again in a new random order.
                self.next_receivers = context.live_members.to_vec();
                context.random.shuffle(&mut self.next_receivers);
                continue;
            };
            // The member may have gone down since the shuffle.
            if context.is_live(member) && !chosen.contains(&member) {
                chosen.push(member);
            }
        }
        chosen
    }
}

/// Sends writes to a member, in as many messages as needed.
fn send_writes(
    to: MemberId,
    writes: &[PushedWrite],
    replica: &Replica,
    context: &mut CallContext<'_>,
) {
    for chunk in split_into_messages(writes) {
        context.send(replica.push(to, chunk.to_vec(), context.now));
    }
}
