//! Measures how far a replica and another member differ, for administrators.
//!
//! Members regularly report which writes they have received, so the missing writes of both sides
//! can be counted. The result is as old as the last report of that member. No decision depends on
//! it.
//!
//! While clients keep writing, two replicas never have the same writes at the same moment. The
//! tracker therefore takes a *snapshot* of the ids of all writes that either side has. Once both
//! sides have received these writes, they count as *in sync* up to the time of the snapshot.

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

/// Measures the replication lag between the local replica and one peer.
#[derive(Debug)]
pub(super) struct LagTracker {
    /// The tracked peer, identified by member id and incarnation.
    pub peer: Author,
    /// Ids of the writes that the peer has received, according to its reports.
    peer_writes: WriteIdSet,
    last_report_ms: u64,
    /// Ids of all writes that existed on either side at the time `snapshot_ms`.
    snapshot_writes: WriteIdSet,
    snapshot_ms: u64,
    /// Time up to which both sides have received all of each other's writes.
    in_sync_until_ms: u64,
}

impl LagTracker {
    /// Starts to measure the replication lag of a peer, from the first report of its writes.
    pub fn new(
        peer: Author,
        peer_writes: WriteIdSet,
        own_writes: &WriteIdSet,
        now_ms: u64,
    ) -> Self {
        let snapshot_writes = union(&peer_writes, own_writes);
        Self {
            peer,
            peer_writes,
            last_report_ms: now_ms,
            snapshot_writes,
            snapshot_ms: now_ms,
            // Nothing is known about the peer's past, so the lag starts at zero.
            in_sync_until_ms: now_ms,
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

    /// Advances the time up to which the local replica and the peer have each other's writes.
    pub fn update_in_sync_time(&mut self, own_writes: &WriteIdSet, now_ms: u64) {
        let both_have_snapshot = self.snapshot_writes.is_subset(&self.peer_writes)
            && self.snapshot_writes.is_subset(own_writes);
        if self.peer_writes == *own_writes {
            self.in_sync_until_ms = now_ms;
        } else if both_have_snapshot {
            // The two sides differ only in writes that are newer than the snapshot.
            self.in_sync_until_ms = self.snapshot_ms;
        } else {
            return;
        }

        // Take a new snapshot of all existing writes, as the next goal for both sides.
        self.snapshot_writes = union(&self.peer_writes, own_writes);
        self.snapshot_ms = now_ms;
    }

    /// Returns the current replication lag between the local replica and the peer.
    pub fn lag(&self, own_writes: &WriteIdSet, now_ms: u64) -> Lag {
        let missing = self.peer_writes.difference(own_writes).len();
        let unconfirmed = own_writes.difference(&self.peer_writes).len();

        let is_in_sync = missing == 0 && unconfirmed == 0;
        let out_of_sync_ms =
            if is_in_sync { 0 } else { now_ms.saturating_sub(self.in_sync_until_ms) };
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
        by_local: u64,
        by_peer: u64,
    }

    impl Writes {
        fn ids(self) -> WriteIdSet {
            let ids_by =
                |author, count| (1..=count).map(move |counter| WriteId { author, counter });
            ids_by(LOCAL, self.by_local).chain(ids_by(PEER, self.by_peer)).collect()
        }
    }

    /// Returns a tracker whose local replica and peer have the same writes.
    fn tracker_in_sync(writes: Writes, now_ms: u64) -> LagTracker {
        LagTracker::new(PEER, writes.ids(), &writes.ids(), now_ms)
    }

    #[test]
    fn lag_counts_missing_writes_of_both_sides_and_time_since_equality() {
        // `apart_ms` is the time out of sync, and `told_ms` is the age of the peer's last report.
        // From 1.0 s to 9.0 s, both sides have the same writes.
        let mut local = Writes { by_local: 3, by_peer: 5 };
        let mut peer = local;
        let mut tracker = tracker_in_sync(local, 1_000);
        let lag = tracker.lag(&local.ids(), 2_000);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 0, apart_ms: 0, told_ms: 1_000 });
        tracker.update_in_sync_time(&local.ids(), 9_000);

        // At 9.1 s, the local replica has made another write.
        local.by_local += 1;
        let lag = tracker.lag(&local.ids(), 9_100);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 1, apart_ms: 100, told_ms: 8_100 });

        // At 9.5 s, the peer reports two new writes of its own.
        peer.by_peer += 2;
        tracker.handle_report(&peer.ids(), &local.ids(), 9_500);
        let lag = tracker.lag(&local.ids(), 10_000);
        assert_eq!(lag, Lag { missing: 2, unconfirmed: 1, apart_ms: 1_000, told_ms: 500 });

        // At 11.0 s, the peer confirms the local write.
        peer.by_local += 1;
        tracker.handle_report(&peer.ids(), &local.ids(), 11_000);
        let lag = tracker.lag(&local.ids(), 11_000);
        assert_eq!(lag, Lag { missing: 2, unconfirmed: 0, apart_ms: 2_000, told_ms: 0 });

        // At 12.0 s, the local replica has received the peer's two writes.
        local.by_peer += 2;
        let lag = tracker.lag(&local.ids(), 12_000);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 0, apart_ms: 0, told_ms: 1_000 });
    }

    #[test]
    fn member_that_keeps_up_with_continuous_writes_has_no_growing_lag() {
        // Both sides make ten writes per second, and each always lacks the other's newest write.
        let mut tracker = tracker_in_sync(Writes { by_local: 0, by_peer: 0 }, 0);
        for second in 1..100 {
            let count = 10 * second;
            let now_ms = 1_000 * second;
            let local = Writes { by_local: count, by_peer: count - 1 };
            let peer = Writes { by_local: count - 1, by_peer: count };
            tracker.handle_report(&peer.ids(), &local.ids(), now_ms);
            let out_of_sync_ms = tracker.lag(&local.ids(), now_ms).apart_ms;
            assert!(out_of_sync_ms <= 2_000, "{second}");
        }

        // The local replica keeps writing, but the peer receives nothing for 100 s: the lag grows.
        let local = Writes { by_local: 5_000, by_peer: 990 };
        let peer = Writes { by_local: 989, by_peer: 990 };
        for second in 100..200 {
            tracker.handle_report(&peer.ids(), &local.ids(), 1_000 * second);
        }
        let lag = tracker.lag(&local.ids(), 200_000);
        assert_eq!(lag.unconfirmed, local.by_local - peer.by_local);
        assert!(lag.apart_ms >= 100_000);
    }

    #[test]
    fn outdated_report_causes_no_lag() {
        let current = Writes { by_local: 2, by_peer: 2 };
        let outdated = Writes { by_local: 1, by_peer: 1 };
        let mut tracker = tracker_in_sync(current, 0);

        let now_ms = 10;
        tracker.handle_report(&outdated.ids(), &current.ids(), now_ms);

        let lag = tracker.lag(&current.ids(), now_ms);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 0, apart_ms: 0, told_ms: 0 });
    }
}
