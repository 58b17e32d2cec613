//! Decides when a replica fetches missing writes, and from which member.
//!
//! A *fetch* is one exchange of the CRDT protocol: the replica requests all writes that it lacks
//! from one member, the *source*, in several chunks. The replica creates the requests; this module
//! chooses the source and repeats requests that time out. At most one fetch runs at a time.
//!
//! A replica that starts fetches from a random member, and then once from every other member.
//! Later, it fetches only if a member has reported writes that do not arrive by themselves.

use std::collections::BTreeMap;

use super::call_context::CallContext;
use super::pending_fetch::PendingFetch;
use crate::core::crdt::{MemberId, Replica, WriteIdSet};

/// Time in milliseconds that a replica waits for missing writes before it fetches them.
const FETCH_DELAY_MS: u64 = 400;

/// Longest such wait while the writes may be arriving over a slow link, in milliseconds.
const SLOW_FETCH_DELAY_MS: u64 = 60_000;

/// Time in milliseconds for which a member that timed out is avoided as a source of missing writes.
const AVOID_MEMBER_MS: u64 = 10_000;

/// Decides when a replica fetches its missing writes, and from which member.
#[derive(Debug)]
pub(super) struct Fetcher {
    pending: Option<PendingFetch>,
    scheduled: Option<ScheduledFetch>,
    /// Members whose responses timed out. No fetch is scheduled from them until the given time.
    avoided_until_ms: BTreeMap<MemberId, u64>,
    /// True if the replica has just started, and has not asked any member for missing writes yet.
    needs_initial_fetch: bool,
    /// Members whose data was not enough for the replica to join the cluster.
    answers: BTreeMap<MemberId, Answer>,
}

/// How far a joining replica has got with a member. It asks the members in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Missing,
    /// Another member has given its first answer since, so joining needs a second one.
    Outdated,
    Current,
}

/// A delayed request for missing writes, to be sent to a member that is ahead of this replica.
#[derive(Debug)]
struct ScheduledFetch {
    source: MemberId,
    /// Ids of all writes that the member to fetch from has reported having.
    source_writes: WriteIdSet,
    /// Time at which to ask the member for its writes, unless they have arrived by other means.
    due_ms: u64,
    scheduled_ms: u64,
}

impl Fetcher {
    pub const fn new() -> Self {
        Self {
            pending: None,
            scheduled: None,
            avoided_until_ms: BTreeMap::new(),
            needs_initial_fetch: true,
            answers: BTreeMap::new(),
        }
    }

    /// Returns the number of running and scheduled fetches.
    #[cfg(simulated)]
    pub fn fetch_count(&self) -> u64 {
        u64::from(self.pending.is_some()) + u64::from(self.scheduled.is_some())
    }

    /// Schedules a fetch from a member that has writes which this replica lacks.
    pub fn schedule_fetch(&mut self, source: MemberId, source_writes: WriteIdSet, now_ms: u64) {
        let is_avoided =
            self.avoided_until_ms.get(&source).is_some_and(|until_ms| now_ms < *until_ms);
        if is_avoided || self.scheduled.is_some() {
            return;
        }
        // The missing writes are probably in transit, so wait before fetching them.
        let due_ms = now_ms + FETCH_DELAY_MS;
        self.scheduled =
            Some(ScheduledFetch { source, source_writes, due_ms, scheduled_ms: now_ms });
    }

    /// Waits with requests for what may be among the long messages that arrive from a member.
    pub fn postpone_requests(&mut self, sender: MemberId, replica: &Replica, now_ms: u64) {
        if let Some(fetch) = self.pending.as_mut().filter(|it| it.source == sender) {
            fetch.record_progress(now_ms);
        }
        if let Some(fetch) = &mut self.scheduled {
            let missing = fetch.source_writes.difference(replica.received_writes());
            if fetch.source == sender || missing.ranges().any(|(author, _)| author.member == sender)
            {
                fetch.due_ms =
                    (now_ms + FETCH_DELAY_MS).min(fetch.scheduled_ms + SLOW_FETCH_DELAY_MS);
            }
        }
    }

    /// Restarts the timeout of the running fetch, because the other member has just responded.
    pub fn record_response(&mut self, now_ms: u64) {
        if let Some(fetch) = &mut self.pending {
            fetch.record_response(now_ms);
        }
    }

    /// Takes the record of the current request for missing writes, if all its data has arrived.
    ///
    /// Returns None while the replica is still waiting for data.
    pub fn take_completed(&mut self, replica: &Replica) -> Option<PendingFetch> {
        if is_awaiting_data(replica) { None } else { self.pending.take() }
    }

    /// Fetches the replica's missing writes: starts a fetch, or retries one that has timed
    /// out.
    pub fn fetch_missing_writes(&mut self, replica: &mut Replica, context: &mut CallContext<'_>) {
        // A replica fetches missing writes from one other member at a time, the source. The pending
        // fetch is over once all of its data has arrived, or if its source has gone down.
        if let Some(fetch) = &self.pending {
            let has_all_data = !is_awaiting_data(replica);
            let is_source_down = !context.is_live(fetch.source);
            if has_all_data || is_source_down {
                self.pending = None;
            }
        }

        let now_ms = context.now.monotonic_ms;
        match &mut self.pending {
            None => self.start_fetch_if_needed(replica, context),
            // The source still has time to respond, so we keep waiting.
            Some(fetch) if !fetch.has_timed_out(now_ms) => {}
            // The request or its response may have been lost, so we repeat the request.
            Some(fetch) if fetch.may_retry() => {
                fetch.record_retry(now_ms);
                if let Some(request) = replica.repeat_request(context.now) {
                    context.send(request);
                }
            }
            // All retries have timed out. We give up, and avoid this source for a while.
            Some(fetch) => {
                self.avoided_until_ms.insert(fetch.source, now_ms + AVOID_MEMBER_MS);
                self.pending = None;
                self.start_fetch_if_needed(replica, context);
            }
        }
    }

    /// Asks the next member at once, after a fetch from `source` has not let the replica join.
    ///
    /// Once all responsive members have answered, the replica waits for an absent member or for a
    /// clock. That can take hours, so it then fetches only once in each gossip round.
    pub fn continue_joining(
        &mut self,
        source: MemberId,
        replica: &mut Replica,
        context: &mut CallContext<'_>,
    ) {
        if !self.answers.contains_key(&source) {
            self.answers.values_mut().for_each(|answer| *answer = Answer::Outdated);
        }
        self.answers.insert(source, Answer::Current);

        let members = context.live_members.iter().filter(|id| self.is_responsive(**id, context));
        let next = members.map(|id| (*self.answers.get(id).unwrap_or(&Answer::Missing), *id)).min();
        if let Some((Answer::Missing | Answer::Outdated, member)) = next {
            self.start_fetch(member, replica, context);
        }
    }

    fn start_fetch_if_needed(&mut self, replica: &mut Replica, context: &mut CallContext<'_>) {
        let now_ms = context.now.monotonic_ms;
        self.avoided_until_ms.retain(|_, until_ms| now_ms < *until_ms);

        let Some(source) = self.choose_source(replica, context) else { return };
        self.start_fetch(source, replica, context);
    }

    fn start_fetch(
        &mut self,
        source: MemberId,
        replica: &mut Replica,
        context: &mut CallContext<'_>,
    ) {
        let now_ms = context.now.monotonic_ms;
        self.pending = Some(PendingFetch::new(source, replica.received_writes().clone(), now_ms));
        context.send(replica.start_exchange(source, context.now));
    }

    /// Returns the member from which to fetch missing writes, or None if no fetch is needed now.
    fn choose_source(
        &mut self,
        replica: &Replica,
        context: &mut CallContext<'_>,
    ) -> Option<MemberId> {
        // We choose a member to fetch writes from. Right after a start, or while we're still
        // joining the cluster, any live member will do.
        if self.needs_initial_fetch || !replica.has_joined() {
            let source = self.choose_any_live_member(context);
            // If no member is live, we try again next time.
            self.needs_initial_fetch = source.is_none();
            return source;
        }

        // A member may have writes that no other member has, so we visit every member once.
        if let Some(source) = self.choose_member_not_yet_fetched_from(replica, context) {
            return Some(source);
        }

        // From then on, we only fetch from a member that has reported writes that we lack.
        self.take_source_of_due_fetch(replica, context)
    }

    /// Chooses a random responsive member whose data the replica has not copied yet.
    fn choose_member_not_yet_fetched_from(
        &self,
        replica: &Replica,
        context: &mut CallContext<'_>,
    ) -> Option<MemberId> {
        let remaining_members = replica.members_to_ask();
        let candidates = remaining_members.filter(|id| self.is_responsive(*id, context)).collect();
        context.random.choose(candidates)
    }

    /// Returns the member from which a scheduled fetch of missing writes should start now, if any.
    ///
    /// A fetch that is due is removed from the schedule, even if it is no longer needed.
    fn take_source_of_due_fetch(
        &mut self,
        replica: &Replica,
        context: &CallContext<'_>,
    ) -> Option<MemberId> {
        // We scheduled a fetch when a member (the source) reported writes that we lacked.
        let fetch = self.scheduled.take_if(|fetch| fetch.due_ms <= context.now.monotonic_ms)?;

        // By now, the writes may have arrived anyway, or the source may have stopped responding.
        let have_all_arrived = fetch.source_writes.is_subset(replica.arrived_writes());
        if have_all_arrived || !self.is_responsive(fetch.source, context) {
            return None;
        }
        Some(fetch.source)
    }

    /// Chooses a random live member, preferably one that has not timed out recently.
    fn choose_any_live_member(&self, context: &mut CallContext<'_>) -> Option<MemberId> {
        let live_members = context.live_members.iter().copied();
        let responsive_members =
            live_members.filter(|id| self.is_responsive(*id, context)).collect();
        if let Some(member) = context.random.choose(responsive_members) {
            return Some(member);
        }
        context.random.choose(context.live_members.to_vec())
    }

    /// Returns true if a member is live and has not timed out recently.
    fn is_responsive(&self, member: MemberId, context: &CallContext<'_>) -> bool {
        !self.avoided_until_ms.contains_key(&member) && context.is_live(member)
    }
}

/// Returns true if the replica has requested missing writes and has not received all of them yet.
fn is_awaiting_data(replica: &Replica) -> bool {
    replica.exchange_server().is_some()
}
