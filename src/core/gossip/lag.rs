//! Measures how far a replica and another member differ, for administrators.
//!
//! Members regularly report which writes they have received, so the missing writes of both sides
//! can be counted. The result is as old as the last report of that member. No decision depends on
//! it.
//!
//! While clients keep writing, two replicas never have the same writes at the same moment. The
//! tracker therefore takes a *checkpoint*: the ids of all writes that either side has. Once both
//! sides have received these writes, they count as *in sync* as of the time of the checkpoint.

use crate::core::crdt::{Author, WriteIdSet};

/// Replication lag between the local replica and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// Number of writes that the peer has and the local replica lacks.
    pub missing: u64,
    /// Number of local writes that the peer has not confirmed receiving.
    pub unconfirmed: u64,
    /// Milliseconds for which the local replica and the peer have been out of sync; 0 if in sync.
    pub apart_ms: u64,
    /// Milliseconds since the peer last told this replica which writes it has received.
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
    /// Identity of the peer replica. A replica gets a new identity each time it loses its data.
    pub peer_identity: Author,
    /// Ids of all writes that the peer has confirmed receiving.
    peer_writes: WriteIdSet,
    last_report_ms: u64,
    checkpoint: Checkpoint,
    /// Time up to which the local replica and the peer are known to be in sync.
    ///
    /// Both of them now have every write that either was known to have at that time.
    last_in_sync_ms: u64,
}

/// Union of the local replica's writes and another replica's writes, recorded at one moment.
#[derive(Debug)]
struct Checkpoint {
    writes: WriteIdSet,
    time_ms: u64,
}

impl LagTracker {
    /// Creates a tracker for a peer's replication lag. `peer_writes` is what the peer has so far.
    pub fn new(
        peer_identity: Author,
        peer_writes: WriteIdSet,
        own_writes: &WriteIdSet,
        now_ms: u64,
    ) -> Self {
        Self {
            peer_identity,
            // Record which writes the two sides have now, to see later when both have caught up.
            checkpoint: Checkpoint::new(own_writes, &peer_writes, now_ms),
            peer_writes,
            last_report_ms: now_ms,
            // The lag is measured from now on, so it starts at zero.
            last_in_sync_ms: now_ms,
        }
    }

    /// Handles a report in which the peer lists the writes that it has received.
    pub fn handle_report(
        &mut self,
        peer_writes: &WriteIdSet,
        own_writes: &WriteIdSet,
        now_ms: u64,
    ) {
        // The peer reports which writes it has. Reports can arrive out of order, so we merge them.
        self.peer_writes.insert_all(peer_writes);
        self.last_report_ms = now_ms;
        self.refresh_last_in_sync(own_writes, now_ms);
    }

    /// Updates the time at which the local replica and the peer were last in sync.
    pub fn refresh_last_in_sync(&mut self, own_writes: &WriteIdSet, now_ms: u64) {
        // If we and the peer have the same writes, we're in sync right now.
        if self.peer_writes == *own_writes {
            self.last_in_sync_ms = now_ms;
            self.checkpoint = Checkpoint::new(own_writes, &self.peer_writes, now_ms);
            return;
        }

        // Under constant writes, the two sides are never equal. The checkpoint holds all writes
        // that either side had at an earlier time. Once both have those, they're in sync as of that
        // time.
        let have_both_reached_checkpoint = self.checkpoint.writes.is_subset(&self.peer_writes)
            && self.checkpoint.writes.is_subset(own_writes);
        if have_both_reached_checkpoint {
            self.last_in_sync_ms = self.checkpoint.time_ms;
            self.checkpoint = Checkpoint::new(own_writes, &self.peer_writes, now_ms);
        }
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

impl Checkpoint {
    fn new(own_writes: &WriteIdSet, peer_writes: &WriteIdSet, now_ms: u64) -> Self {
        let mut writes = peer_writes.clone();
        writes.insert_all(own_writes);
        Self { writes, time_ms: now_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::crdt::{Incarnation, MemberId, WriteId};

    const A: Author = Author { member: MemberId(1), incarnation: Incarnation(1) };
    const B: Author = Author { member: MemberId(2), incarnation: Incarnation(1) };

    /// Set of test writes, given as the number of writes made by each of two replicas, A and B.
    #[derive(Clone, Copy)]
    struct Writes {
        made_by_a: u64,
        made_by_b: u64,
    }

    impl Writes {
        fn ids(self) -> WriteIdSet {
            let ids_by =
                |author, count| (1..=count).map(move |counter| WriteId { author, counter });
            ids_by(A, self.made_by_a).chain(ids_by(B, self.made_by_b)).collect()
        }
    }

    /// Test fixture: a replica named A, which measures its replication lag to a peer named B.
    struct TestReplica {
        writes: Writes,
        tracker: LagTracker,
    }

    /// Replication lag between the test replicas A and B, with fields that name the lagging side.
    #[derive(Debug, PartialEq)]
    struct LagSeenByA {
        a_lacks: u64,
        b_lacks: u64,
        out_of_sync_ms: u64,
        since_report_ms: u64,
    }

    const NO_LAG: LagSeenByA =
        LagSeenByA { a_lacks: 0, b_lacks: 0, out_of_sync_ms: 0, since_report_ms: 0 };

    impl TestReplica {
        /// Creates test replica A, which knows that its peer B has exactly the same `writes`.
        fn new_in_sync(writes: Writes, now_ms: u64) -> Self {
            Self { writes, tracker: LagTracker::new(B, writes.ids(), &writes.ids(), now_ms) }
        }

        fn receive_report_from_b(&mut self, writes_on_b: Writes, now_ms: u64) {
            self.tracker.handle_report(&writes_on_b.ids(), &self.writes.ids(), now_ms);
        }

        fn run_periodic_check_at(&mut self, now_ms: u64) {
            self.tracker.refresh_last_in_sync(&self.writes.ids(), now_ms);
        }

        fn lag_at(&self, now_ms: u64) -> LagSeenByA {
            let lag = self.tracker.lag(&self.writes.ids(), now_ms);
            LagSeenByA {
                a_lacks: lag.missing,
                b_lacks: lag.unconfirmed,
                out_of_sync_ms: lag.apart_ms,
                since_report_ms: lag.told_ms,
            }
        }
    }

    #[test]
    fn lag_counts_missing_writes_of_both_sides_and_time_out_of_sync() {
        // Replicas A and B start with the same writes, so there is no lag.
        let mut writes_on_b = Writes { made_by_a: 3, made_by_b: 5 };
        let mut a = TestReplica::new_in_sync(writes_on_b, 1_000);
        assert_eq!(a.lag_at(2_000), LagSeenByA { since_report_ms: 1_000, ..NO_LAG });

        // A makes a write just after 9 s. The time out of sync counts from 9 s.
        a.run_periodic_check_at(9_000);
        a.writes.made_by_a += 1;
        assert_eq!(
            a.lag_at(9_100),
            LagSeenByA { a_lacks: 0, b_lacks: 1, out_of_sync_ms: 100, since_report_ms: 8_100 }
        );

        // B makes two writes, and reports them.
        writes_on_b.made_by_b += 2;
        a.receive_report_from_b(writes_on_b, 9_500);
        assert_eq!(
            a.lag_at(10_000),
            LagSeenByA { a_lacks: 2, b_lacks: 1, out_of_sync_ms: 1_000, since_report_ms: 500 }
        );

        // B receives A's write, and reports that.
        writes_on_b.made_by_a += 1;
        a.receive_report_from_b(writes_on_b, 11_000);
        assert_eq!(a.lag_at(11_000), LagSeenByA { a_lacks: 2, out_of_sync_ms: 2_000, ..NO_LAG });

        // A receives B's two writes, so the lag is gone.
        a.writes.made_by_b += 2;
        assert_eq!(a.lag_at(12_000), LagSeenByA { since_report_ms: 1_000, ..NO_LAG });
    }

    #[test]
    fn lag_under_continuous_writes_grows_only_if_the_peer_falls_behind() {
        // Replicas A and B start empty. Once a second, B reports to A which writes it has.
        let (start_ms, report_interval_ms) = (0, 1_000);
        let mut a = TestReplica::new_in_sync(Writes { made_by_a: 0, made_by_b: 0 }, start_ms);

        // Both keep writing, and each lacks only the other's newest write. The lag stays small.
        let small_lag_ms = 2 * report_interval_ms;
        let mut writes_on_b = a.writes;
        for second in 1..100 {
            let now_ms = second * report_interval_ms;
            let all = 10 * second;
            let all_but_newest = all - 1;
            a.writes = Writes { made_by_a: all, made_by_b: all_but_newest };
            writes_on_b = Writes { made_by_a: all_but_newest, made_by_b: all };
            a.receive_report_from_b(writes_on_b, now_ms);
            assert!(a.lag_at(now_ms).out_of_sync_ms <= small_lag_ms, "{second}");
        }

        // A makes many more writes, but B receives none of them for 100 s. The lag grows.
        a.writes = Writes { made_by_a: 5_000, made_by_b: writes_on_b.made_by_b };
        for second in 100..200 {
            a.receive_report_from_b(writes_on_b, second * report_interval_ms);
        }
        let lag = a.lag_at(200_000);
        let undelivered_writes = a.writes.made_by_a - writes_on_b.made_by_a;
        assert_eq!(lag.b_lacks, undelivered_writes);
        assert!(lag.out_of_sync_ms >= 100_000);
    }

    #[test]
    fn outdated_report_causes_no_lag() {
        // Replicas A and B have the same writes.
        let start_ms = 0;
        let mut a = TestReplica::new_in_sync(Writes { made_by_a: 2, made_by_b: 2 }, start_ms);

        // A receives a delayed report, from a time when B had fewer writes.
        let now_ms = start_ms + 10;
        a.receive_report_from_b(Writes { made_by_a: 1, made_by_b: 1 }, now_ms);

        // A must not conclude that B has fallen behind.
        assert_eq!(a.lag_at(now_ms), NO_LAG);
    }
}
