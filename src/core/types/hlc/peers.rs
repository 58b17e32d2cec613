//! Estimates the clocks of other nodes from their messages.
//!
//! Each message contains the sender's wall clock. The estimate adds the monotonic time since the
//! message arrived, so adjusting the local wall clock has no effect. Reports expire after
//! [`CLOCK_REPORT_MS_MAX`].
//!
//! A delayed message reports a time that is too early. Therefore the report with the latest
//! estimate counts for each node. If the node's clock is slow, no newer report may ever exceed that
//! one. So a successor is chosen from the messages that arrive in the second half of its lifetime.

use crate::core::types::clock::{Now, UnixMillis};
use crate::core::types::limits::{CLOCK_REPORT_MS_MAX, exceeds, limit};

/// Estimates of other nodes' wall clocks, to detect a wrong local clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerClocks {
    /// Reports of each node, sorted by the id of the node. A vector is fast to scan, which most
    /// messages require.
    reports: Vec<(u64, PeerReports)>,
}

/// Times that one other node has reported, to estimate what its clock shows now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct PeerReports {
    /// Report whose estimate of the node's clock is the latest.
    best: Report,
    /// Report of a later message, which replaces `best` when that expires.
    successor: Option<Report>,
}

/// Wall clock of another node, as contained in one of its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Report {
    /// Time on the wall clock of the other node when it sent the message.
    wall: UnixMillis,
    /// Time at which the message arrived, in milliseconds on the local monotonic clock.
    received_ms: u64,
}

impl PeerClocks {
    /// Records the wall clock in a message from another node.
    pub fn report(&mut self, peer: u64, wall: UnixMillis, now: Now) {
        let report = Report { wall, received_ms: now.monotonic_ms };
        match self.find(peer) {
            Ok(index) => self.reports[index].1.add(report, now),
            Err(index) => {
                let reports = PeerReports { best: report, successor: None };
                self.reports.insert(index, (peer, reports));
            }
        }
    }

    /// Forgets the clock of a node that was removed from the cluster.
    pub fn forget(&mut self, peer: u64) {
        if let Ok(index) = self.find(peer) {
            self.reports.remove(index);
        }
    }

    /// Returns true if the clock of at least one other node is known.
    #[must_use]
    pub fn is_any_known(&self, now: Now) -> bool {
        self.reports.iter().any(|(_, reports)| reports.estimate(now).is_some())
    }

    /// Returns the median of the other nodes' clocks, or None if no clock is known. If there are
    /// two middle values, returns the earlier one.
    #[must_use]
    pub fn median(&self, now: Now) -> Option<UnixMillis> {
        let reports = self.reports.iter();
        let mut clocks: Vec<_> = reports.filter_map(|(_, reports)| reports.estimate(now)).collect();
        if clocks.is_empty() {
            return None;
        }
        let middle = (clocks.len() - 1) / 2;
        let (_, median, _) = clocks.select_nth_unstable(middle);
        Some(*median)
    }

    /// Returns the index of a node in `reports`. If it is not there, returns the index at which to
    /// insert it as an error.
    fn find(&self, peer: u64) -> Result<usize, usize> {
        self.reports.binary_search_by_key(&peer, |(peer, _)| *peer)
    }
}

impl PeerReports {
    /// Adds the report of a new message, if it is better than the existing ones.
    fn add(&mut self, report: Report, now: Now) {
        // Replace an expired best report with its successor.
        if self.best.estimate(now).is_none()
            && let Some(successor) = self.successor.take()
        {
            self.best = successor;
        }

        // A delayed message reports a time that is too early. So the best report is the one with
        // the latest estimate of the current time.
        let is_exceeded = |old: Report| old.estimate(now).is_none_or(|time| time <= report.wall);
        if is_exceeded(self.best) {
            *self = Self { best: report, successor: None };
            return;
        }

        // A slow clock never exceeds its best report, so keep a recent report as the successor.
        let expires_soon = self.best.age_ms(now) > limit!(CLOCK_REPORT_MS_MAX) / 2;
        if expires_soon && self.successor.is_none_or(is_exceeded) {
            self.successor = Some(report);
        }
    }

    /// Returns the current time of the node's clock, or None if all its reports have expired.
    fn estimate(&self, now: Now) -> Option<UnixMillis> {
        self.best.estimate(now).or_else(|| self.successor?.estimate(now))
    }
}

impl Report {
    fn age_ms(&self, now: Now) -> u64 {
        now.monotonic_ms.saturating_sub(self.received_ms)
    }

    /// Returns the current time of the reported clock, or None if the report has expired.
    fn estimate(&self, now: Now) -> Option<UnixMillis> {
        let age_ms = self.age_ms(now);
        if exceeds!(age_ms, CLOCK_REPORT_MS_MAX) {
            return None;
        }
        Some(self.wall.after(age_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic_ms: u64) -> Now {
        Now { monotonic_ms, wall: UnixMillis(77) }
    }

    #[test]
    fn median_follows_monotonic_time_and_ignores_old_reports() {
        let mut peers = PeerClocks::default();
        assert_eq!(peers.median(at(0)), None);

        // Each clock advances after its report. At 1,000 ms, the clocks show 2,000 and 5,500 ms.
        peers.report(1, UnixMillis(1_000), at(0));
        peers.report(2, UnixMillis(5_000), at(500));
        assert_eq!(peers.median(at(1_000)), Some(UnixMillis(2_000)), "the earlier of two");
        peers.report(3, UnixMillis(9_000), at(1_000));
        assert_eq!(peers.median(at(1_000)), Some(UnixMillis(5_500)));

        let late = CLOCK_REPORT_MS_MAX + 200;
        assert_eq!(
            peers.median(at(late)),
            Some(UnixMillis(5_000 + late - 500)),
            "the report of node 1 has expired"
        );
        peers.forget(3);
        assert_eq!(peers.median(at(late)), Some(UnixMillis(5_000 + late - 500)));
    }

    #[test]
    fn node_with_regular_messages_always_counts_despite_clock_drift() {
        // The other node reports its clock once per second of that clock. Here, that second lasts
        // 980 to 1,020 ms. A report counts for 60 s, so the estimate is up to 2 % of that off.
        for ms_per_second in [980, 1_000, 1_020] {
            let mut peers = PeerClocks::default();
            for second in 0..300 {
                let wall = UnixMillis(1_000 * second);
                let received_ms = ms_per_second * second;
                peers.report(1, wall, at(received_ms));
                let before_next_report = at(received_ms + ms_per_second - 1);
                let estimate = peers.median(before_next_report).expect("a report has just arrived");
                let error_ms = estimate.0.abs_diff(wall.0 + 999);
                assert!(error_ms <= 1_250, "off by {error_ms} ms: {second}, {ms_per_second}");
            }
        }
    }

    #[test]
    fn late_message_does_not_set_a_clock_back() {
        // The clock of node 1 first shows 5,000 ms, and so 6,000 ms one second later. Two delayed
        // messages report earlier times, which do not count.
        let mut peers = PeerClocks::default();
        peers.report(1, UnixMillis(5_000), at(0));
        peers.report(1, UnixMillis(5_000), at(900));
        peers.report(1, UnixMillis(2_000), at(900));
        assert_eq!(peers.median(at(1_000)), Some(UnixMillis(6_000)));

        peers.report(1, UnixMillis(6_500), at(1_000));
        assert_eq!(peers.median(at(1_000)), Some(UnixMillis(6_500)), "a later report counts");
        let late = 1_000 + CLOCK_REPORT_MS_MAX + 1;
        peers.report(1, UnixMillis(2_000), at(late));
        assert_eq!(
            peers.median(at(late)),
            Some(UnixMillis(2_000)),
            "the other reports have expired"
        );
    }
}
