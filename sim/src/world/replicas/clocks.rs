//! Clock readings of the replicas, and the checks that depend on them.
//!
//! Each message between replicas is a *clock report*: it contains the time of its sender. A replica
//! relies on a report for up to [`CLOCK_REPORT_MS_MAX`]. It compares its own clock with the
//! reports, and rejects writes if the clocks differ by more than the *clock bound*. A delayed
//! message reports an old time, so that a correct clock seems slow.
//!
//! This module tracks which reports a replica has received. It then checks that a replica rejects
//! writes only with a reason, and does not expire values too early.

use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::MemberId;
use plimsoll::gossip::ReplicaKind;
use plimsoll::hlc::ClockRejection;
use plimsoll::limits::CLOCK_REPORT_MS_MAX;

use super::ReplicaPart;
use crate::names::NodeName;
use crate::promises::{NO_EARLY_CRDT_EXPIRY, REJECTION_IS_JUSTIFIED, Violation};
use crate::replica_workload::REPLICA_KINDS;
use crate::trace::WALL_START_MS;
use crate::world::gossip_packet::GossipPacket;
use crate::world::host::replicas::ClockReports;

/// A message counts as delayed if it travels for longer than this many microseconds.
const TIMELY_TRANSIT_US_MAX: u64 = 200_000;
/// Maximum rate at which the simulator expects a clock to run fast or slow, in percent.
const DRIFT_PERCENT_MAX: u64 = 4;
/// Maximum drift of a clock during the lifetime of a peer's clock report, in milliseconds.
const DRIFT_MS_MAX: u64 = CLOCK_REPORT_MS_MAX * DRIFT_PERCENT_MAX / 100;
/// Minimum time for which a replica remembers a peer's clock after a message, in microseconds.
///
/// The replica may keep an older reading instead of the new one, but only one with at least half of
/// its lifetime left. A fast clock shortens that time a little.
const CLOCK_KNOWN_US_MIN: u64 = (CLOCK_REPORT_MS_MAX / 2 - DRIFT_MS_MAX) * 1_000;

impl ClockReports {
    /// Returns true if the old time in a delayed message may make a peer's clock seem slow.
    fn may_make_clock_seem_slow(&self, now_us: u64) -> bool {
        // A delayed message contains an old time, which only a timely message corrects.
        self.delayed_arrivals_us.iter().any(|(sender, delayed_arrival_us)| {
            let may_still_count = now_us < delayed_arrival_us + CLOCK_REPORT_MS_MAX * 1_000;
            may_still_count && !self.knows_clock_of(*sender, now_us)
        })
    }

    /// Returns true if the replica has recently received an up-to-date reading of `peer`'s clock.
    fn knows_clock_of(&self, peer: MemberId, now_us: u64) -> bool {
        self.timely_arrivals_us
            .get(&peer)
            .is_some_and(|arrival_us| now_us < arrival_us + CLOCK_KNOWN_US_MIN)
    }
}

impl ReplicaPart<'_> {
    /// Returns the time that a correct wall clock shows.
    pub(super) const fn true_wall_time(&self) -> UnixMillis {
        UnixMillis(WALL_START_MS + self.run.now_us / 1_000)
    }

    /// Reads a simulated node's clock, and keeps track of the highest readings so far.
    pub(super) fn read_clock(&mut self, host_index: u8) -> Now {
        let host = &mut self.hosts[host_index];
        let now = host.now(self.run.now_us);

        // Faults can set a clock back, so later checks need the highest readings so far: in the
        // cluster, on this host, and for each replica during its current writes.
        self.replicas.highest_clock_reading = self.replicas.highest_clock_reading.max(now.wall);
        host.replicas.highest_clock_reading = host.replicas.highest_clock_reading.max(now.wall);
        for kind in REPLICA_KINDS {
            let highest = &mut host.replicas.highest_clock_reading_during_writes[kind];
            *highest = now.wall.max(*highest);
        }
        now
    }

    /// Records the arrival of a message that reports the time on its sender's clock.
    pub(super) fn record_clock_report(&mut self, packet: &GossipPacket) {
        let Some(sender) = packet.sending_replica else { return };
        let now_us = self.run.now_us;
        let is_delayed = now_us > packet.sent_us + TIMELY_TRANSIT_US_MAX;
        let is_outdated = self.is_outdated_gossip(packet);
        let receiver = &mut self.hosts[packet.receiver()];
        let reports = &mut receiver.replicas.observed.clock_reports[packet.replica_kind()];

        reports.largest_clock_lead_ms =
            reports.largest_clock_lead_ms.max(packet.sender_clock_ahead_by_ms);

        // A delayed report makes the sender's clock seem slow, and a timely one corrects that. We
        // skip a timely report that is outdated, because the receiver may ignore it.
        if is_delayed {
            reports.delayed_arrivals_us.insert(sender.member, now_us);
        } else if !is_outdated {
            reports.timely_arrivals_us.insert(sender.member, now_us);
        }
    }

    /// Returns true if a message is outdated, so that its receiver may ignore it.
    fn is_outdated_gossip(&self, packet: &GossipPacket) -> bool {
        // A message is outdated if its sender has stopped or lost its data since sending it.
        let running_sender = self.hosts[packet.sender()].replica(packet.replica_kind());
        let is_sender_still_running =
            running_sender.is_some_and(|replica| Some(replica.author()) == packet.sending_replica);

        // It is also outdated if the two nodes use different versions (epochs) of the member list.
        let sender_epoch = packet.header.member_list_epoch;
        let receiver_epoch = self.hosts[packet.receiver()].replicas.disk.list_epoch();
        !is_sender_still_running || sender_epoch != receiver_epoch
    }

    /// Returns true if a node has no reason to doubt its clock.
    ///
    /// This requires that the simulator has changed no clock, and that no delayed message makes a
    /// peer's clock seem slow.
    pub(super) fn trusts_own_clock(&self, host_index: u8) -> bool {
        REPLICA_KINDS.into_iter().all(|kind| !self.has_reason_to_doubt_clock(host_index, kind))
    }

    /// Returns true if a replica may believe that some clock is wrong.
    ///
    /// Either the simulator has really changed a clock, or a message has arrived so late that its
    /// sender's clock seems slow.
    fn has_reason_to_doubt_clock(&self, host_index: u8, kind: ReplicaKind) -> bool {
        let reports = &self.hosts[host_index].replicas.observed.clock_reports[kind];
        self.replicas.has_changed_clocks || reports.may_make_clock_seem_slow(self.run.now_us)
    }

    /// Checks that a replica was justified in rejecting a write with a clock error.
    pub(super) fn check_clock_rejection(
        &mut self,
        host_index: u8,
        kind: ReplicaKind,
        rejection: ClockRejection,
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let is_justified = match rejection {
            // The write's timestamp would be too far in the future. This can happen only if a clock
            // is wrong, or seems wrong.
            ClockRejection::Ahead { .. } => self.has_reason_to_doubt_clock(host_index, kind),
            ClockRejection::Unreserved => {
                // A node reserves timestamps in advance, by saving an upper limit on disk. It can run out
                // while it waits for a higher limit, or while its disk or its clock prevents one.
                let host = &self.hosts[host_index];
                let wants_higher_limit = host.running_node().wanted_reservation(now).is_some();
                let is_blocked_by_disk = host.replicas.disk.persister().is_saving_timestamp_limit()
                    || host.replicas.disk.has_failed();
                let is_blocked_by_clock = !self.trusts_own_clock(host_index)
                    && host.replica(kind).is_some_and(|replica| !replica.can_check_clock(now));
                wants_higher_limit || is_blocked_by_disk || is_blocked_by_clock
            }
        };
        if is_justified {
            return Ok(());
        }
        Err(REJECTION_IS_JUSTIFIED
            .broken(format!(
                "{} rejects a write because of its clock ({rejection:?}), but all clocks are right",
                NodeName(host_index)
            ))
            .witness(format_args!("{} receives request", NodeName(host_index))))
    }

    /// Checks that a node with a fast clock does not expire values too early.
    ///
    /// We check only the in-memory replica, which expires values at once. The on-disk replica waits
    /// for a disk sync, and by then we no longer know which peer clocks it had relied on.
    pub(super) fn check_no_early_expiry(&mut self, host_index: u8) -> Result<(), Violation> {
        let host = &self.hosts[host_index];
        let Some(replica) = host.replica(ReplicaKind::Volatile) else { return Ok(()) };

        let expired_until = replica.map().expiry_clock();
        let has_expired_more = expired_until > host.replicas.observed.last_checked_expiry;

        if has_expired_more
            && let Some(latest_allowed) = self.latest_expiry_allowed_by_peers(host_index)
            && expired_until > latest_allowed
        {
            return Err(NO_EARLY_CRDT_EXPIRY.broken(format!(
                "{} has expired values with deadlines up to {expired_until:?}, but the other clocks \
                 allow at most {latest_allowed:?}",
                NodeName(host_index)
            )));
        }
        if has_expired_more {
            self.hosts[host_index].replicas.observed.last_checked_expiry = expired_until;
        }
        Ok(())
    }

    /// Returns the latest time up to which a node may expire values, given its peers' clocks.
    ///
    /// Returns None if no peer has recently reported its clock.
    fn latest_expiry_allowed_by_peers(&self, host_index: u8) -> Option<UnixMillis> {
        let host = &self.hosts[host_index];
        let reports = &host.replicas.observed.clock_reports[ReplicaKind::Volatile];
        let members = &host.replicas.disk.persister().metadata_on_disk().member_list.members;
        let knows_any_clock = members.iter().any(|id| reports.knows_clock_of(*id, self.run.now_us));
        if !knows_any_clock {
            return None;
        }

        // A value may expire once the fastest peer clock reaches its deadline. We add a margin for
        // clock skew and drift.
        let fastest_peer_clock = self.true_wall_time().after(reports.largest_clock_lead_ms);
        let tolerated_skew_ms = self.run.plan.clock_bound_ms;
        Some(fastest_peer_clock.after(tolerated_skew_ms + DRIFT_MS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use plimsoll::hlc::PeerClocks;

    use super::*;

    #[test]
    fn engine_knows_a_clock_whenever_the_check_expects_it() {
        let at = |monotonic_ms| Now { monotonic_ms, wall: UnixMillis(0) };
        for last_message_ms in (0..CLOCK_REPORT_MS_MAX).step_by(1_000) {
            // The peer's clock stands still, so that its second report is worse than its first.
            let mut engine = PeerClocks::default();
            engine.report(1, UnixMillis(0), at(0));
            engine.report(1, UnixMillis(0), at(last_message_ms));

            let last_expected_ms = last_message_ms + CLOCK_KNOWN_US_MIN / 1_000;
            assert!(engine.is_any_known(at(last_expected_ms)), "message at {last_message_ms} ms");
        }
    }
}
