//! Measures how far a replica and another member differ, for administrators.
//!
//! Members regularly report which writes they have received, so the missing writes of both sides
//! can be counted. The result is as old as the last report of that member. No decision depends on
//! it.
//!
//! While clients keep writing, two replicas never have the same writes at the same moment. The
//! tracker therefore sets a *goal*: the ids of all writes that either side has. Once both sides
//! have received these writes, they count as *in sync* as of the time at which the goal was set.

use crate::crdt::{Author, WriteIdSet};

/// Replication lag between the local replica and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// Number of writes that the peer has and the local replica lacks.
    pub missing: u64,
    /// Number of local writes that the peer has not confirmed receiving.
    pub unconfirmed: u64,
    /// Milliseconds since the local replica and the peer were last in sync, or 0 if they are now.
    pub apart_ms: u64,
    /// Age of the peer's last report of its writes, in milliseconds.
    pub told_ms: u64,
}

#[cfg(feature = "node")]
impl Lag {
    pub(crate) const fn new(
        missing: u64,
        unconfirmed: u64,
        out_of_sync_ms: u64,
        report_age_ms: u64,
    ) -> Self {
        Self { missing, unconfirmed, apart_ms: out_of_sync_ms, told_ms: report_age_ms }
    }
}

/// Measures the replication lag between the local replica and one peer.
#[derive(Debug)]
pub(super) struct LagTracker {
    /// Replica whose lag is measured. It gets a new identity each time it loses data.
    pub peer: Author,
    /// Ids of the writes that the peer has received, according to its reports.
    peer_writes: WriteIdSet,
    last_report_ms: u64,
    /// Ids of the writes that both replicas must receive to count as in sync at the time `goal_set_ms`.
    ///
    /// They are all writes that either replica had at that time.
    goal_writes: WriteIdSet,
    goal_set_ms: u64,
    /// Latest time for which the local replica and the peer have all of each other's writes.
    last_in_sync_ms: u64,
}

impl LagTracker {
    /// Starts to measure the replication lag of a peer, from the first report of its writes.
    pub fn new(
        peer: Author,
        peer_writes: WriteIdSet,
        own_writes: &WriteIdSet,
        now_ms: u64,
    ) -> Self {
        // The lag is the time that both sides take to receive all writes that exist now.
        let goal_writes = union(&peer_writes, own_writes);
        Self {
            peer,
            peer_writes,
            last_report_ms: now_ms,
            goal_writes,
            goal_set_ms: now_ms,
            // Nothing is known about the peer's past, so the lag starts at zero.
            last_in_sync_ms: now_ms,
        }
    }

    /// Records which writes the peer has received.
    pub fn handle_report(
        &mut self,
        peer_writes: &WriteIdSet,
        own_writes: &WriteIdSet,
        now_ms: u64,
    ) {
        // Reports can arrive out of order, so add to the known writes instead of replacing them.
        self.peer_writes.insert_all(peer_writes);
        self.last_report_ms = now_ms;
        self.update_in_sync_time(own_writes, now_ms);
    }

    /// Updates the time at which the local replica and the peer were last in sync.
    pub fn update_in_sync_time(&mut self, own_writes: &WriteIdSet, now_ms: u64) {
        // While clients keep writing, the two sides are never equal. So also check whether both have
        // reached the goal: all writes that existed when the goal was set.
        let have_both_reached_goal =
            self.goal_writes.is_subset(&self.peer_writes) && self.goal_writes.is_subset(own_writes);
        if self.peer_writes == *own_writes {
            self.last_in_sync_ms = now_ms;
        } else if have_both_reached_goal {
            // The two sides differ only in writes that are newer than the goal.
            self.last_in_sync_ms = self.goal_set_ms;
        } else {
            return;
        }

        // Make all existing writes the next goal.
        self.goal_writes = union(&self.peer_writes, own_writes);
        self.goal_set_ms = now_ms;
    }

    /// Returns the current replication lag between the local replica and the peer.
    pub fn lag(&self, own_writes: &WriteIdSet, now_ms: u64) -> Lag {
        let missing = self.peer_writes.difference(own_writes).len();
        let unconfirmed = own_writes.difference(&self.peer_writes).len();

        let is_in_sync = missing == 0 && unconfirmed == 0;
        let out_of_sync_ms =
            if is_in_sync { 0 } else { now_ms.saturating_sub(self.last_in_sync_ms) };
        let report_age_ms = now_ms.saturating_sub(self.last_report_ms);
        Lag { missing, unconfirmed, apart_ms: out_of_sync_ms, told_ms: report_age_ms }
    }
}

fn union(one: &WriteIdSet, other: &WriteIdSet) -> WriteIdSet {
    let mut union = one.clone();
    union.insert_all(other);
    union
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::{Incarnation, MemberId, WriteId};

    const LOCAL: Author = Author { member: MemberId(1), incarnation: Incarnation(1) };
    const PEER: Author = Author { member: MemberId(2), incarnation: Incarnation(1) };

    /// Number of writes that a replica has received from each of the two authors.
    #[derive(Clone, Copy)]
    struct Writes {
        written_locally: u64,
        written_on_peer: u64,
    }

    impl Writes {
        fn ids(self) -> WriteIdSet {
            let ids_by =
                |author, count| (1..=count).map(move |counter| WriteId { author, counter });
            ids_by(LOCAL, self.written_locally).chain(ids_by(PEER, self.written_on_peer)).collect()
        }
    }

    /// Returns a tracker whose local replica and peer have the same writes.
    fn tracker_in_sync(writes: Writes, now_ms: u64) -> LagTracker {
        LagTracker::new(PEER, writes.ids(), &writes.ids(), now_ms)
    }

    /// A [`Lag`] with the field names that the tests use.
    #[derive(Debug, PartialEq)]
    struct Measured {
        local_lacks: u64,
        peer_lacks: u64,
        out_of_sync_ms: u64,
        report_age_ms: u64,
    }

    fn measure(tracker: &LagTracker, local: Writes, now_ms: u64) -> Measured {
        let lag = tracker.lag(&local.ids(), now_ms);
        Measured {
            local_lacks: lag.missing,
            peer_lacks: lag.unconfirmed,
            out_of_sync_ms: lag.apart_ms,
            report_age_ms: lag.told_ms,
        }
    }

    #[test]
    fn lag_counts_missing_writes_of_both_sides_and_time_since_equality() {
        // At 1.0 s, the peer reports the same writes as the local replica. Nothing changes until 9.0 s.
        let mut local = Writes { written_locally: 3, written_on_peer: 5 };
        let mut peer = local;
        let mut tracker = tracker_in_sync(local, 1_000);
        assert_eq!(
            measure(&tracker, local, 2_000),
            Measured { local_lacks: 0, peer_lacks: 0, out_of_sync_ms: 0, report_age_ms: 1_000 }
        );
        tracker.update_in_sync_time(&local.ids(), 9_000);

        // At 9.1 s, the local replica has made another write.
        local.written_locally += 1;
        assert_eq!(
            measure(&tracker, local, 9_100),
            Measured { local_lacks: 0, peer_lacks: 1, out_of_sync_ms: 100, report_age_ms: 8_100 }
        );

        // At 9.5 s, the peer reports two new writes of its own.
        peer.written_on_peer += 2;
        tracker.handle_report(&peer.ids(), &local.ids(), 9_500);
        assert_eq!(
            measure(&tracker, local, 10_000),
            Measured { local_lacks: 2, peer_lacks: 1, out_of_sync_ms: 1_000, report_age_ms: 500 }
        );

        // At 11.0 s, the peer confirms the local write.
        peer.written_locally += 1;
        tracker.handle_report(&peer.ids(), &local.ids(), 11_000);
        assert_eq!(
            measure(&tracker, local, 11_000),
            Measured { local_lacks: 2, peer_lacks: 0, out_of_sync_ms: 2_000, report_age_ms: 0 }
        );

        // At 12.0 s, the local replica has received the peer's two writes.
        local.written_on_peer += 2;
        assert_eq!(
            measure(&tracker, local, 12_000),
            Measured { local_lacks: 0, peer_lacks: 0, out_of_sync_ms: 0, report_age_ms: 1_000 }
        );
    }

    #[test]
    fn member_that_keeps_up_with_continuous_writes_has_no_growing_lag() {
        // Both sides make ten writes per second, and each always lacks the other's newest write.
        let mut tracker = tracker_in_sync(Writes { written_locally: 0, written_on_peer: 0 }, 0);
        for second in 1..100 {
            let count = 10 * second;
            let now_ms = 1_000 * second;
            let local = Writes { written_locally: count, written_on_peer: count - 1 };
            let peer = Writes { written_locally: count - 1, written_on_peer: count };
            tracker.handle_report(&peer.ids(), &local.ids(), now_ms);
            let out_of_sync_ms = measure(&tracker, local, now_ms).out_of_sync_ms;
            assert!(out_of_sync_ms <= 2_000, "{second}");
        }

        // The local replica keeps writing, but the peer receives nothing for 100 s: the lag grows.
        let local = Writes { written_locally: 5_000, written_on_peer: 990 };
        let peer = Writes { written_locally: 989, written_on_peer: 990 };
        for second in 100..200 {
            tracker.handle_report(&peer.ids(), &local.ids(), 1_000 * second);
        }
        let lag = measure(&tracker, local, 200_000);
        assert_eq!(lag.peer_lacks, local.written_locally - peer.written_locally);
        assert!(lag.out_of_sync_ms >= 100_000);
    }

    #[test]
    fn outdated_report_causes_no_lag() {
        let current = Writes { written_locally: 2, written_on_peer: 2 };
        let outdated = Writes { written_locally: 1, written_on_peer: 1 };
        let mut tracker = tracker_in_sync(current, 0);

        let now_ms = 10;
        tracker.handle_report(&outdated.ids(), &current.ids(), now_ms);

        assert_eq!(
            measure(&tracker, current, now_ms),
            Measured { local_lacks: 0, peer_lacks: 0, out_of_sync_ms: 0, report_age_ms: 0 }
        );
    }
}
