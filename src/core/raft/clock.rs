//! Estimates the clocks of the other members, and finds the time on which they agree.
//!
//! A node estimates another member's clock from its last *reading*: the wall clock in a message,
//! plus the monotonic time since the message arrived. The error is at most the round-trip time of
//! that message.
//!
//! Clocks agree if they differ by at most a configured bound. If the clocks of a majority of all
//! voters agree, the agreed time is the median of the largest agreeing set. In a joint
//! configuration, the set needs a majority in both halves. If no majority agrees, the caller
//! continues from the last log time and reports the problem.

use std::collections::{BTreeMap, BTreeSet};

use super::{Now, RaftId};
use crate::core::types::clock::UnixMillis;

/// Wall clock times that the other members last reported, used to estimate their current clocks.
#[derive(Clone, Debug, Default)]
pub(super) struct Clocks {
    readings: BTreeMap<RaftId, ClockReading>,
}

/// Wall clock of a member at the time of its last message.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    wall: UnixMillis,
    /// Monotonic time at which the message arrived, in milliseconds.
    received_ms: u64,
}

/// Limits for comparing the voters' wall clocks: how far two clocks may differ, and how long a
/// reported time stays usable.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockLimits {
    /// Two clocks agree if they differ by at most this many milliseconds.
    pub max_difference_ms: u64,
    /// Maximum age of the time that another member has reported. Older reports are ignored.
    pub max_reading_age_ms: u64,
}

/// Estimate of a voter's current wall clock time. Estimates sort by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct VoterClock {
    time: UnixMillis,
    voter: RaftId,
}

/// What a node knows of the voters' wall clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct WallClocks {
    /// Earliest, median and latest clock of the largest majority that agrees.
    pub(super) majority: Option<[UnixMillis; 3]>,
    /// Earliest of the voters' clocks, or None unless those of a majority are known.
    pub(super) earliest: Option<UnixMillis>,
    /// Latest of all known clocks.
    pub(super) latest: UnixMillis,
    /// Milliseconds by which a right clock could be later than the known ones. 0 if all are known.
    pub(super) unknown_ms: u64,
}

impl WallClocks {
    /// Compares the clock of a voter with those of all others. None is a clock that it does not know.
    #[must_use]
    pub fn of(own: UnixMillis, others: &[Option<UnixMillis>], max_difference_ms: u64) -> Self {
        let now = Now { monotonic_ms: 0, wall: own };
        let (mut clocks, mut voters) = (Clocks::default(), Voters::default());
        for (id, wall) in (1..).map(RaftId).zip([Some(own)].iter().chain(others)) {
            voters.current.insert(id);
            wall.iter().for_each(|wall| clocks.record(id, *wall, now));
        }
        let limits = ClockLimits { max_difference_ms, max_reading_age_ms: 0 };
        clocks.compare(&voters, RaftId(1), limits, now)
    }

    pub(super) fn agreed_time(&self) -> Option<UnixMillis> {
        self.majority.map(|[_, median, _]| median)
    }
}

/// Members that vote in Raft elections and commits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Voters {
    /// Members that vote. During a membership change, this is the new set of voters.
    pub current: BTreeSet<RaftId>,
    /// Old set of voters during a membership change. Empty at all other times.
    pub outgoing: BTreeSet<RaftId>,
}

impl Voters {
    /// Returns true if `members` form a quorum.
    ///
    /// They must be a majority of the voters. While the voters are being changed, they must be a
    /// majority of both the old and the new voters.
    pub fn has_quorum(&self, members: &BTreeSet<RaftId>) -> bool {
        let has_majority =
            |voters: &BTreeSet<RaftId>| voters.intersection(members).count() > voters.len() / 2;
        has_majority(&self.current) && (self.outgoing.is_empty() || has_majority(&self.outgoing))
    }

    pub fn contains(&self, id: RaftId) -> bool {
        self.current.contains(&id) || self.outgoing.contains(&id)
    }
}

impl Clocks {
    pub fn clear(&mut self) {
        self.readings.clear();
    }

    /// Records the wall clock time that a member has reported in a message that has just arrived.
    pub fn record(&mut self, member: RaftId, wall: UnixMillis, now: Now) {
        self.readings.insert(member, ClockReading { wall, received_ms: now.monotonic_ms });
    }

    /// Returns true if the member has reported its clock.
    pub fn has_reading(&self, member: RaftId) -> bool {
        self.readings.contains_key(&member)
    }

    /// Returns the estimated current wall clock of a member, or None if the member has not reported
    /// its clock.
    pub fn estimate(&self, member: RaftId, now: Now) -> Option<UnixMillis> {
        let reading = self.readings.get(&member)?;
        let age_ms = now.monotonic_ms.saturating_sub(reading.received_ms);
        Some(reading.wall.after(age_ms))
    }

    /// Compares the known clocks of the voters.
    pub fn compare(
        &self,
        voters: &Voters,
        own_id: RaftId,
        limits: ClockLimits,
        now: Now,
    ) -> WallClocks {
        // Estimate each other voter's clock: its last reading, plus the time that has passed since.
        let mut clocks = Vec::new();
        for (&member, reading) in &self.readings {
            let age_ms = now.monotonic_ms.saturating_sub(reading.received_ms);
            if member != own_id && voters.contains(member) && age_ms <= limits.max_reading_age_ms {
                clocks.push(VoterClock { time: reading.wall.after(age_ms), voter: member });
            }
        }
        if voters.contains(own_id) {
            clocks.push(VoterClock { time: now.wall, voter: own_id });
        }
        clocks.sort_unstable();

        let knows_majority = voters.has_quorum(&clocks.iter().map(|clock| clock.voter).collect());
        let unknown_ms = if clocks.len() == voters.current.union(&voters.outgoing).count() {
            0
        } else if knows_majority {
            limits.max_difference_ms
        } else {
            // All known clocks may be wrong.
            u64::MAX
        };
        WallClocks {
            majority: agreeing_majority(&clocks, voters, limits.max_difference_ms),
            earliest: clocks.first().filter(|_| knows_majority).map(|clock| clock.time),
            latest: clocks.last().map_or(now.wall, |clock| clock.time.max(now.wall)),
            unknown_ms,
        }
    }
}

/// Finds a majority of the voters whose clocks agree, and returns their earliest, median and latest.
///
/// Clocks agree if they differ by at most `max_difference_ms`. If several majorities agree, the
/// largest wins, and a tie goes to the earliest time. Returns None if no majority agrees.
fn agreeing_majority(
    sorted_clocks: &[VoterClock],
    voters: &Voters,
    max_difference_ms: u64,
) -> Option<[UnixMillis; 3]> {
    // Group each clock with the later clocks that are at most `max_difference_ms` ahead of it.
    let mut largest_majority: &[VoterClock] = &[];
    for (start, earliest) in sorted_clocks.iter().enumerate() {
        let latest_agreeing_time = earliest.time.after(max_difference_ms);
        let is_agreeing = |clock: &&VoterClock| clock.time <= latest_agreeing_time;
        let group_size = sorted_clocks[start..].iter().take_while(is_agreeing).count();
        let group = &sorted_clocks[start..start + group_size];
        let group_members = group.iter().map(|clock| clock.voter).collect();
        if group.len() > largest_majority.len() && voters.has_quorum(&group_members) {
            largest_majority = group;
        }
    }
    if largest_majority.is_empty() {
        return None;
    }

    // With an even number of clocks, take the lower of the two middle ones.
    let last = largest_majority.len() - 1;
    Some([0, last / 2, last].map(|position| largest_majority[position].time))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_DIFFERENCE_MS: u64 = 10;

    fn ids(numbers: &[u64]) -> BTreeSet<RaftId> {
        numbers.iter().copied().map(RaftId).collect()
    }

    /// Returns the voters of a cluster in which no membership change is in progress.
    fn voters_with_ids(numbers: &[u64]) -> Voters {
        Voters { current: ids(numbers), outgoing: BTreeSet::new() }
    }

    fn clock_of(voter: u64, time_ms: u64) -> VoterClock {
        VoterClock { voter: RaftId(voter), time: UnixMillis(time_ms) }
    }

    /// Takes the known clocks of three voters, and returns the median of those that are close to
    /// each other. Returns None unless at least two clocks are close.
    fn agreed_ms(times_ms: &[u64]) -> Option<u64> {
        let ids = [1, 2, 3];
        let clocks: Vec<_> = ids.iter().zip(times_ms).map(|(id, ms)| clock_of(*id, *ms)).collect();
        let agreed = agreeing_majority(&clocks, &voters_with_ids(&ids), MAX_DIFFERENCE_MS);
        agreed.map(|[_, UnixMillis(ms), _]| ms)
    }

    #[test]
    fn time_is_the_median_of_the_largest_agreeing_majority() {
        // We have three voters, and list their known clocks in milliseconds. Clocks agree if they
        // are at most 10 ms apart. If all three agree, the agreed time is their median.
        assert_eq!(agreed_ms(&[1_000, 1_005, 1_009]), Some(1_005));

        // Two agreeing clocks are a majority, even if the third clock is unknown or far off. As the
        // median of two clocks, we take the earlier one.
        assert_eq!(agreed_ms(&[1_000, 1_005]), Some(1_000));
        assert_eq!(agreed_ms(&[1_000, 1_010, 9_000]), Some(1_000));

        // There is no majority if every two clocks are more than 10 ms apart, or if only one of the
        // three clocks is known.
        assert_eq!(agreed_ms(&[1_000, 1_011]), None);
        assert_eq!(agreed_ms(&[1_000, 1_011, 1_022]), None);
        assert_eq!(agreed_ms(&[1_000]), None);

        // Nodes 1 and 9 have the same time. But node 9 is not a voter, so they are no majority.
        let voters = voters_with_ids(&[1, 2, 3]);
        let voter_id = 1;
        let non_voter_id = 9;
        let clocks = [clock_of(voter_id, 1_000), clock_of(non_voter_id, 1_000)];
        assert_eq!(agreeing_majority(&clocks, &voters, MAX_DIFFERENCE_MS), None);
    }

    #[test]
    fn both_halves_of_a_joint_configuration_must_agree() {
        // While the voters change from 3, 4, 5 to 1, 2, 3, a majority needs two nodes of each set.
        let voters = Voters { current: ids(&[1, 2, 3]), outgoing: ids(&[3, 4, 5]) };
        let same_time_ms = 7;
        let is_majority = |agreeing_nodes: [u64; 3]| {
            let clocks = agreeing_nodes.map(|id| clock_of(id, same_time_ms));
            agreeing_majority(&clocks, &voters, MAX_DIFFERENCE_MS).is_some()
        };
        assert!(is_majority([1, 3, 4]));
        assert!(!is_majority([1, 2, 3]), "only one old voter");
        assert!(!is_majority([3, 4, 5]), "only one new voter");
    }

    #[test]
    fn clock_readings_advance_with_monotonic_time_and_expire() {
        // With two voters, the agreed time is the earlier of their clocks, if the clocks are close.
        const OWN: RaftId = RaftId(1);
        const PEER: RaftId = RaftId(2);
        let voters = voters_with_ids(&[OWN.0, PEER.0]);
        let limits = ClockLimits { max_difference_ms: 200, max_reading_age_ms: 50 };

        // The peer reports that its clock shows 500.
        let mut clocks = Clocks::default();
        clocks.record(PEER, UnixMillis(500), Now { monotonic_ms: 0, wall: UnixMillis(400) });
        let agreed_time_after = |elapsed_ms, own_clock| {
            let now = Now { monotonic_ms: elapsed_ms, wall: own_clock };
            clocks.compare(&voters, OWN, limits, now).agreed_time()
        };

        // After 30 ms, the peer's clock should show 530.
        let close_clock = UnixMillis(530 - 100);
        let distant_clock = UnixMillis(530 - 230);
        assert_eq!(agreed_time_after(30, close_clock), Some(close_clock));
        assert_eq!(agreed_time_after(30, distant_clock), None);

        // Once the peer's reading is too old, it no longer counts.
        assert_eq!(agreed_time_after(limits.max_reading_age_ms + 1, close_clock), None);
    }
}
