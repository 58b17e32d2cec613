//! Measures how far a replica and another member differ, for administrators.
//!
//! Members regularly report which writes they have received, so the missing writes of both sides can be
//! counted. The result is as old as the last report of that member. No decision depends on it.

use crate::crdt::{Author, WriteIdSet};

/// Difference between the writes that a replica has received and those of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// Number of writes that the member has and the replica lacks.
    pub missing: u64,
    /// Number of writes that the replica has and the member has not reported to have.
    pub unconfirmed: u64,
    /// Time for which the replica and the member have had different writes, in milliseconds.
    ///
    /// It is 0 if they have the same writes now.
    pub apart_ms: u64,
    /// Time since the member last reported which writes it has, in milliseconds.
    pub told_ms: u64,
}

/// Measures how far another member and this replica differ, from the member's reports about its writes.
///
/// While clients keep writing, the replica and the member never have the same writes at the same moment. The
/// tracker therefore remembers all writes that one of them had at some time, the *checkpoint*. Once both have
/// all of these, they have caught up with that time.
#[derive(Debug)]
pub(super) struct LagTracker {
    /// Id of the other member and its incarnation, which changes when the member loses data.
    pub author: Author,
    /// Writes that the other member has reported to have.
    reported_writes: WriteIdSet,
    /// Time of the member's last report about its writes, on the monotonic clock.
    reported_ms: u64,
    /// All writes that this replica or the other member had at the time `checkpoint_ms`.
    ///
    /// Once both have received all of them, they have caught up with that time.
    checkpoint: WriteIdSet,
    checkpoint_ms: u64,
    /// Latest time with which both members have caught up: each has all writes that the other one had then.
    ///
    /// At first, it is the time of the other member's first report about its writes.
    caught_up_ms: u64,
}

impl LagTracker {
    /// Creates the tracker for another member when the member first reports which writes it has.
    ///
    /// `own_writes` contains the writes of this replica.
    pub fn new(
        author: Author,
        reported_writes: WriteIdSet,
        own_writes: &WriteIdSet,
        now_ms: u64,
    ) -> Self {
        // This tracker measures for how long another member and this replica have had different writes. But
        // while clients keep writing, they are never equal. The tracker therefore remembers all writes that
        // one of the two has now, the checkpoint. Once both have all of these, they have caught up with the
        // present time, even if newer writes differ.
        let checkpoint = union(&reported_writes, own_writes);
        Self {
            author,
            reported_writes,
            reported_ms: now_ms,
            checkpoint,
            checkpoint_ms: now_ms,
            // Latest time with which both have caught up. No earlier state of the member is known, so the
            // measurement begins now.
            caught_up_ms: now_ms,
        }
    }

    /// Handles a further report of the member about its writes.
    ///
    /// Reports may arrive in any order. They are united, because the set of received writes only grows.
    pub fn handle_digest(&mut self, reported: &WriteIdSet, own_writes: &WriteIdSet, now_ms: u64) {
        self.reported_writes.unite(reported);
        self.reported_ms = now_ms;
        self.update_caught_up_time(own_writes, now_ms);
    }

    /// Checks whether this replica and the other member have caught up with each other.
    ///
    /// They have if both have all writes that one of them had at the last checkpoint.
    pub fn update_caught_up_time(&mut self, own_writes: &WriteIdSet, now_ms: u64) {
        // The lag between this replica and another member is the time since both had the same writes. But
        // while clients keep writing, they are never equal. The checkpoint contains all writes that one of
        // them had at an earlier time, `checkpoint_ms`. Once both have these, they differ only in later
        // writes, and have caught up with that time.
        let has_other_reached_checkpoint = self.checkpoint.is_within(&self.reported_writes);
        let has_own_reached_checkpoint = self.checkpoint.is_within(own_writes);
        if self.reported_writes == *own_writes {
            self.caught_up_ms = now_ms;
        } else if has_other_reached_checkpoint && has_own_reached_checkpoint {
            self.caught_up_ms = self.checkpoint_ms;
        } else {
            return;
        }

        // They have reached the checkpoint. The next one contains all writes that exist now.
        self.checkpoint = union(&self.reported_writes, own_writes);
        self.checkpoint_ms = now_ms;
    }

    /// Returns how many writes each side lacks, and for how long they have differed.
    pub fn lag(&self, own_writes: &WriteIdSet, now_ms: u64) -> Lag {
        let missing = self.reported_writes.difference(own_writes).len();
        let unconfirmed = own_writes.difference(&self.reported_writes).len();

        let is_equal = missing == 0 && unconfirmed == 0;
        let apart_ms = if is_equal { 0 } else { now_ms.saturating_sub(self.caught_up_ms) };
        let told_ms = now_ms.saturating_sub(self.reported_ms);
        Lag { missing, unconfirmed, apart_ms, told_ms }
    }
}

fn union(one: &WriteIdSet, other: &WriteIdSet) -> WriteIdSet {
    let mut union = one.clone();
    union.unite(other);
    union
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::{Incarnation, MemberId, WriteId};

    const OWN: Author = Author { member: MemberId(1), incarnation: Incarnation(1) };
    const OTHER: Author = Author { member: MemberId(2), incarnation: Incarnation(1) };

    /// Returns a set with the first writes of this replica and of the other member.
    fn writes(own_count: u64, other_count: u64) -> WriteIdSet {
        let first = |author, count| (1..=count).map(move |counter| WriteId { author, counter });
        first(OWN, own_count).chain(first(OTHER, other_count)).collect()
    }

    #[test]
    fn lag_counts_missing_writes_of_both_sides_and_time_since_equality() {
        // The tracker compares the writes of this replica with those that another member reports to have.
        // `writes(3, 5)` contains the first 3 writes of this replica, and the first 5 of the other member.
        // At 1.0 s, the other member reports that it has all of them, as this replica does. The time since
        // this report is `told_ms`.
        let mut tracker = LagTracker::new(OTHER, writes(3, 5), &writes(3, 5), 1_000);
        let lag = tracker.lag(&writes(3, 5), 2_000);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 0, apart_ms: 0, told_ms: 1_000 });
        tracker.update_caught_up_time(&writes(3, 5), 9_000);

        // At 9.1 s, this replica has made a fourth write, which the other member has not reported
        // (`unconfirmed`). Until 9.0 s, both had the same writes. The time since then is `apart_ms`.
        let lag = tracker.lag(&writes(4, 5), 9_100);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 1, apart_ms: 100, told_ms: 8_100 });

        // At 9.5 s, the other member reports two new writes of its own, which this replica lacks.
        tracker.handle_digest(&writes(3, 7), &writes(4, 5), 9_500);
        let lag = tracker.lag(&writes(4, 5), 10_000);
        assert_eq!(lag, Lag { missing: 2, unconfirmed: 1, apart_ms: 1_000, told_ms: 500 });

        // At 11.0 s, the other member reports that it has received the fourth write of this replica.
        tracker.handle_digest(&writes(4, 7), &writes(4, 5), 11_000);
        let lag = tracker.lag(&writes(4, 5), 11_000);
        assert_eq!(lag, Lag { missing: 2, unconfirmed: 0, apart_ms: 2_000, told_ms: 0 });

        // At 12.0 s, this replica has received the two writes, so both have the same writes again.
        let lag = tracker.lag(&writes(4, 7), 12_000);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 0, apart_ms: 0, told_ms: 1_000 });
    }

    #[test]
    fn member_that_keeps_up_with_continuous_writes_has_no_growing_lag() {
        // This replica and the other member make ten writes per second. Each has all of its own writes,
        // but always lacks the newest one of the other. `writes(a, b)` contains the first `a` writes of this
        // replica and the first `b` of the other member. `apart_ms` is the time since both had the same.
        let mut tracker = LagTracker::new(OTHER, writes(0, 0), &writes(0, 0), 0);
        for second in 1..100 {
            let (count, now_ms) = (10 * second, 1_000 * second);
            let own_writes = writes(count, count - 1);
            let other_writes = writes(count - 1, count);
            tracker.handle_digest(&other_writes, &own_writes, now_ms);
            assert!(tracker.lag(&own_writes, now_ms).apart_ms <= 2_000, "{second}");
        }

        // By now, each has made 990 writes. This replica continues up to 5,000, but the other member
        // receives none of them: it still has only the first 989.
        let own_writes = writes(5_000, 990);
        let other_writes = writes(989, 990);
        for second in 100..200 {
            tracker.handle_digest(&other_writes, &own_writes, 1_000 * second);
        }
        let lag = tracker.lag(&own_writes, 200_000);
        assert_eq!(lag.unconfirmed, 5_000 - 989);
        assert!(lag.apart_ms >= 100_000);
    }

    #[test]
    fn late_digest_does_not_reduce_coverage() {
        // A report from before the last two writes arrives after a newer one.
        let mut tracker = LagTracker::new(OTHER, writes(2, 2), &writes(2, 2), 0);
        tracker.handle_digest(&writes(1, 1), &writes(2, 2), 10);
        let lag = tracker.lag(&writes(2, 2), 10);
        assert_eq!(lag, Lag { missing: 0, unconfirmed: 0, apart_ms: 0, told_ms: 0 });
    }
}
