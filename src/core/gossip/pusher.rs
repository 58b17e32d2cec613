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
use crate::core::crdt::{MemberId, PushedWrite, Replica, WriteIdSet};
use crate::core::types::limits::{GOSSIP_PUSHED_BYTES_MAX, exceeds};

/// Minimum interval between two batches of new writes, in milliseconds.
const PUSH_INTERVAL_MS: u64 = 10;

/// Spreads a replica's new writes by gossip.
///
/// A few members get each write in full. Further members get only its id, and can request it.
#[derive(Debug)]
pub(super) struct Pusher {
    recent_writes: RecentWrites,
    /// Ids of the writes that this replica has just requested, so that it does not ask twice.
    ///
    /// The set is cleared several times a second, in case a request was lost.
    requested_writes: WriteIdSet,
    /// Members that are next to receive gossip, in random order. Refilled when all have had a turn.
    next_receivers: Vec<MemberId>,
    /// True if this replica must send a few members a digest, the list of all its write ids.
    ///
    /// That is how members learn of writes that are too large to gossip, or were fetched in bulk.
    must_send_all_write_ids: bool,
    /// Earliest time at which the next batch of writes may be sent.
    next_push_ms: u64,
    /// True if new writes are waiting for the rate limit, so that a timer must push them later.
    needs_timer_for_next_push: bool,
}

impl Pusher {
    pub fn new(now_ms: u64) -> Self {
        Self {
            recent_writes: RecentWrites::default(),
            requested_writes: WriteIdSet::default(),
            next_receivers: Vec::new(),
            must_send_all_write_ids: false,
            next_push_ms: now_ms,
            needs_timer_for_next_push: false,
        }
    }

    /// Sends the replica's new writes to a few random members, at most once per
    /// [`PUSH_INTERVAL_MS`].
    pub fn push_new_writes(&mut self, replica: &mut Replica, context: &mut CallContext<'_>) {
        // We limit the rate of pushes, so that writes in quick succession share a message.
        let now_ms = context.now.monotonic_ms;
        if now_ms < self.next_push_ms {
            self.needs_timer_for_next_push = replica.has_queued_pushes();
            return;
        }
        self.needs_timer_for_next_push = false;

        // Push the writes that the replica has queued.
        while let Some(writes) = replica.poll_push() {
            self.next_push_ms = now_ms + PUSH_INTERVAL_MS;
            self.push_to_random_members(writes, replica, context);
        }

        // Some writes aren't pushed, such as large ones. We send the ids of all our writes instead,
        // so that members can fetch what they lack.
        if self.must_send_all_write_ids {
            self.must_send_all_write_ids = false;
            self.next_push_ms = now_ms + PUSH_INTERVAL_MS;
            self.send_all_write_ids(replica, context);
        }
    }

    /// Schedules a digest: a message that lists the ids of all writes that this replica has.
    ///
    /// A few members get the digest, and can then fetch the writes that they lack.
    pub const fn schedule_sending_all_write_ids(&mut self) {
        self.must_send_all_write_ids = true;
    }

    /// Returns the time at which a push that the rate limit has delayed is due, if there is one.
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

    /// Ends one period of gossip: ages the cached writes, and forgets which writes were requested.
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
        // A hint can also follow a push so closely that the disk does not have its writes yet.
        let missing =
            announced.difference(replica.arrived_writes()).difference(&self.requested_writes);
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
        own_replica: &Replica,
        context: &mut CallContext<'_>,
    ) {
        // We only gossip with live members. Any other member fetches the writes when it's back.
        if context.is_live(member) {
            let writes = self.recent_writes.find(requested);
            send_writes(member, &writes, own_replica, context);
        }
    }

    /// Sends writes to a few random members, and caches them so that others can request them later.
    fn push_to_random_members(
        &mut self,
        mut writes: Vec<PushedWrite>,
        replica: &Replica,
        context: &mut CallContext<'_>,
    ) {
        // In a small cluster, each author reaches all members directly, so we send only our own
        // writes.
        let is_small_cluster = context.live_members.len() <= FANOUT;
        if is_small_cluster {
            let this_replica = replica.author();
            writes.retain(|write| write.entry.write_id().author == this_replica);
        }

        // Large writes are too costly to push. Members see their ids, and fetch them instead.
        let is_small = |write: &PushedWrite| !exceeds!(write.entry.size(), GOSSIP_PUSHED_BYTES_MAX);
        let (small_writes, large_writes): (Vec<_>, Vec<_>) = writes.into_iter().partition(is_small);
        if !large_writes.is_empty() {
            self.schedule_sending_all_write_ids();
        }
        if small_writes.is_empty() {
            return;
        }

        for member in self.choose_receivers(context) {
            send_writes(member, &small_writes, replica, context);
        }

        // Keep the writes for a while, to announce them to the members that we didn't choose.
        let rounds = announcement_rounds(context.live_members.len());
        self.recent_writes.add(small_writes, rounds);
    }

    /// Sends the ids of all writes that this replica has to a few random members.
    fn send_all_write_ids(&mut self, replica: &Replica, context: &mut CallContext<'_>) {
        for member in self.choose_receivers(context) {
            if let Some(digest) = replica.digest(member, context.now) {
                context.send(digest);
            }
        }
    }

    /// Chooses up to [`FANOUT`] random live members to gossip to.
    ///
    /// Across calls, each member is chosen once before any member is chosen a second time.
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
