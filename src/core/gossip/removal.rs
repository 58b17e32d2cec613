//! Decides whether the cluster may remove a member, which may have the only copy of durable writes.
//!
//! A member acknowledges a write before any other has it, and nobody listens to a removed member.
//! So the leader needs one of these grounds for each removal:
//! 1. The cluster has no durable store.
//! 2. The member has said `farewell`, and the leader has the durable writes that it lists.
//! 3. The member runs, has *paused* its durable writes, and the leader has those before the pause.
//! 4. An operator has accepted the loss.
//!
//! While the leader wants to remove a member, it repeats an *inquiry* to all members. The member
//! itself answers with a pause. The others pass on its farewell, which a leader lacks after a restart.
//!
//! A pause ends by itself, because the removal may fail. A member that is cut off during its pause
//! does not learn of its removal, and accepts writes again afterwards.

use std::collections::BTreeMap;

use crate::core::crdt::{MemberId, WriteIdSet};

/// Time between two rounds of an inquiry, in milliseconds.
const ROUND_MS: u64 = 200;
/// Time after which an inquiry without a ground ends in a refusal, in milliseconds.
///
/// That is enough for the longest supported round trip, and leaves the command time for its answer.
const PATIENCE_MS: u64 = 2_500;
/// Time after which an inquiry ends if the leader no longer repeats it, in milliseconds.
const IDLE_MS: u64 = 1_500;
/// Time for which a member refuses durable writes after an inquiry, in milliseconds.
const PAUSE_MS: u64 = 10_000;
/// Time for which the leader relies on a pause, counted from its inquiry, in milliseconds.
///
/// In the rest of the pause, the removal commits and reaches the member.
const PAUSE_COUNTS_MS: u64 = 2_000;
/// Time for which an accepted loss counts, and the least that remains of a farewell after an inquiry.
///
/// A member may return with new writes, so the operator's word must not last.
pub(super) const GROUND_MS: u64 = 30_000;

/// Whether a member may be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Allowed,
    /// There is no ground yet, but an inquiry may still find one.
    Open,
    Refused,
}

/// What a node knows about the durable writes of one member, apart from its [`Removals`].
pub(super) struct Evidence<'a> {
    /// True if a node configures a durable store.
    pub is_store_configured: bool,
    /// True if this node's durable replica has entries. A store needs no configuration.
    pub has_entries: bool,
    /// Durable writes in the member's farewell.
    pub farewell: Option<&'a WriteIdSet>,
    /// Durable writes on this node's disk.
    pub own_writes: Option<&'a WriteIdSet>,
}

/// The removals that this node prepares as the leader, and its own pause.
#[derive(Debug, Default)]
pub(super) struct Removals {
    inquiries: BTreeMap<MemberId, Inquiry>,
    /// Monotonic time until which the loss of each member's writes is accepted.
    accepted_until_ms: BTreeMap<MemberId, u64>,
    /// Monotonic time until which this node refuses durable writes.
    paused_until_ms: u64,
}

#[derive(Debug)]
struct Inquiry {
    started_ms: u64,
    wanted_ms: u64,
    next_round_ms: u64,
    pause: Option<Pause>,
}

#[derive(Debug)]
struct Pause {
    /// All durable writes that the member had when it paused.
    writes: WriteIdSet,
    counts_until_ms: u64,
}

impl Removals {
    pub fn verdict(&self, member: MemberId, evidence: &Evidence<'_>, now_ms: u64) -> Verdict {
        let has_durable_store = evidence.is_store_configured || evidence.has_entries;
        if !has_durable_store || self.is_loss_accepted(member, now_ms) {
            return Verdict::Allowed;
        }

        // An ordinary report proves nothing, because the member may have written since.
        let inquiry = self.inquiries.get(&member).filter(|inquiry| inquiry.goes_on(now_ms));
        let paused = inquiry.and_then(|inquiry| inquiry.paused_writes(now_ms));
        let have_arrived =
            |writes: &WriteIdSet| evidence.own_writes.is_some_and(|own| writes.is_subset(own));
        if paused.or(evidence.farewell).is_some_and(have_arrived) {
            return Verdict::Allowed;
        }

        match inquiry {
            Some(inquiry) if now_ms >= inquiry.started_ms + PATIENCE_MS => Verdict::Refused,
            _ => Verdict::Open,
        }
    }

    /// Starts or continues an inquiry. Returns true if its next round is due.
    pub fn inquire(&mut self, member: MemberId, now_ms: u64) -> bool {
        // A replacement may need a long time to catch up before it can take the member's vote.
        if self.is_loss_accepted(member, now_ms) {
            self.accept_loss(member, now_ms);
        }

        self.inquiries.retain(|_, inquiry| inquiry.goes_on(now_ms));
        let new = Inquiry { started_ms: now_ms, wanted_ms: now_ms, next_round_ms: 0, pause: None };
        let inquiry = self.inquiries.entry(member).or_insert(new);
        inquiry.wanted_ms = now_ms;
        let is_due = now_ms >= inquiry.next_round_ms;
        if is_due {
            inquiry.next_round_ms = now_ms + ROUND_MS;
        }
        is_due
    }

    /// Records that a member has paused for the round that this node sent at `asked_ms`.
    pub fn record_pause(
        &mut self,
        member: MemberId,
        asked_ms: u64,
        writes: WriteIdSet,
        now_ms: u64,
    ) {
        let Some(inquiry) = self.inquiries.get_mut(&member) else { return };
        let is_of_this_inquiry = (inquiry.started_ms..=now_ms).contains(&asked_ms);

        // Later answers also list the newest writes of the others, which may always be on their way.
        if is_of_this_inquiry && inquiry.paused_writes(now_ms).is_none() {
            inquiry.pause = Some(Pause { writes, counts_until_ms: asked_ms + PAUSE_COUNTS_MS });
        }
    }

    pub fn accept_loss(&mut self, member: MemberId, now_ms: u64) {
        self.accepted_until_ms.retain(|_, until_ms| now_ms < *until_ms);
        self.accepted_until_ms.insert(member, now_ms + GROUND_MS);
    }

    fn is_loss_accepted(&self, member: MemberId, now_ms: u64) -> bool {
        self.accepted_until_ms.get(&member).is_some_and(|until_ms| now_ms < *until_ms)
    }

    pub const fn pause(&mut self, now_ms: u64) {
        self.paused_until_ms = now_ms + PAUSE_MS;
    }

    pub const fn is_paused(&self, now_ms: u64) -> bool {
        now_ms < self.paused_until_ms
    }
}

impl Inquiry {
    const fn goes_on(&self, now_ms: u64) -> bool {
        now_ms < self.wanted_ms + IDLE_MS
    }

    fn paused_writes(&self, now_ms: u64) -> Option<&WriteIdSet> {
        let pause = self.pause.as_ref().filter(|pause| now_ms < pause.counts_until_ms)?;
        Some(&pause.writes)
    }
}
