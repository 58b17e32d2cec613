//! Measures on the leader for how long each member has failed to keep up with the log.
//!
//! A member can answer every heartbeat and still be of no use for a majority: its disk hangs, long
//! messages to it get lost, or it copies a snapshot. The number of entries that it lacks says
//! little, because a quiet cluster adds few and a busy one thousands. So the leader marks the end
//! of its log once per period, and a member *trails* while it lacks an entry up to the previous mark.

use std::collections::BTreeMap;

use super::RaftId;

/// Time between two marks, in milliseconds. A member has one to two periods to confirm an entry.
const PERIOD_MS: u64 = 2_000;

/// The leader's record of the members that trail its log.
#[derive(Debug, Default)]
pub struct Trailing {
    /// Last index of the log at the newest mark.
    marked_index: u64,
    /// Monotonic time of the next mark, in milliseconds.
    next_mark_ms: u64,
    /// Last index of the log at the previous mark.
    due_index: u64,
    /// Monotonic time from which each of these members has trailed, in milliseconds.
    since_ms: BTreeMap<RaftId, u64>,
}

impl Trailing {
    /// Compares the end of the leader's log with the last index that each member has confirmed.
    pub fn observe(&mut self, last_index: u64, confirmed: &BTreeMap<RaftId, u64>, now_ms: u64) {
        if now_ms >= self.next_mark_ms {
            self.due_index = self.marked_index;
            self.marked_index = last_index;
            self.next_mark_ms = now_ms + PERIOD_MS;
        }

        // Progress alone does not end the count: a member may advance and never catch up.
        let earlier = std::mem::take(&mut self.since_ms);
        for (id, index) in confirmed {
            if *index < self.due_index {
                self.since_ms.insert(*id, earlier.get(id).copied().unwrap_or(now_ms));
            }
        }
    }

    /// Returns for how many milliseconds each member has trailed, without those that keep up.
    pub fn durations_ms(&self, now_ms: u64) -> BTreeMap<RaftId, u64> {
        self.since_ms.iter().map(|(id, since_ms)| (*id, now_ms.saturating_sub(*since_ms))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: RaftId = RaftId(2);

    /// Observes one member twice a second for 100 s. The functions give an index for each time.
    fn trails_for_ms(last: impl Fn(u64) -> u64, confirmed: impl Fn(u64) -> u64) -> Option<u64> {
        let mut trailing = Trailing::default();
        for now_ms in (0..=100_000).step_by(500) {
            trailing.observe(last(now_ms), &[(MEMBER, confirmed(now_ms))].into(), now_ms);
        }
        trailing.durations_ms(100_000).get(&MEMBER).copied()
    }

    #[test]
    fn member_trails_if_it_lacks_one_entry_of_a_quiet_log() {
        assert_eq!(trails_for_ms(|_| 8, |_| 7), Some(98_000));
        assert_eq!(trails_for_ms(|_| 8, |_| 8), None);
    }

    #[test]
    fn member_keeps_up_if_it_lacks_only_the_newest_entries_of_a_busy_log() {
        assert_eq!(trails_for_ms(|ms| 50 * ms, |ms| 50 * ms.saturating_sub(1_900)), None);
    }

    #[test]
    fn member_trails_without_a_break_if_it_advances_at_a_distance() {
        assert_eq!(trails_for_ms(|ms| 5_000 + ms, |ms| ms), Some(98_000));
    }

    #[test]
    fn count_starts_again_after_a_member_has_caught_up() {
        let confirmed = |ms| if ms < 50_000 { 0 } else { 50_000 };
        assert_eq!(trails_for_ms(|ms| ms, confirmed), Some(46_000));
    }
}
