//! Clocks of the simulated nodes, and the checks that depend on them.
//!
//! Each message between replicas is a *clock report*: it contains the time of its sender. A replica
//! relies on a report for [`CLOCK_REPORT_MS_MAX`]. It compares its own clock with the reports, and
//! rejects writes if the clocks differ by more than the *clock bound*. A delayed message reports an
//! old time, so that a correct clock seems slow.
//!
//! This module tracks which reports a replica has received. It then checks that a replica rejects
//! writes only with a reason, and does not expire values too early.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::MemberId;
use plimsoll::gossip::ReplicaKind;
use plimsoll::hlc::ClockRejection;
use plimsoll::limits::CLOCK_REPORT_MS_MAX;

use super::packet::Packet;
use super::{CrdtWorld, REPLICA_KINDS};
use crate::invariants::{NO_EARLY_CRDT_EXPIRY, REJECTION_IS_JUSTIFIED, Violation};
use crate::names::NodeName;
use crate::world::WALL_START_MS;

/// Longest transit time of a message that does not count as delayed, in microseconds.
const TIMELY_TRANSIT_US_MAX: u64 = 200_000;
/// Greatest drift of a simulated clock that the checks allow for, in percent.
const DRIFT_PERCENT_MAX: u64 = 4;
/// Greatest error that a drifting clock gains within [`CLOCK_REPORT_MS_MAX`], in milliseconds.
const DRIFT_MS_MAX: u64 = CLOCK_REPORT_MS_MAX * DRIFT_PERCENT_MAX / 100;

/// Record of when a replica last learned the time of each other member's clock from a message.
#[derive(Clone, Debug, Default)]
pub(super) struct ClockReports {
    /// Arrival of each member's last message that was not delayed, in microseconds.
    ///
    /// Messages that the replica may have ignored are left out.
    timely_arrivals_us: BTreeMap<MemberId, u64>,
    /// Arrival of each member's last delayed message, in microseconds.
    ///
    /// Messages that the replica may have ignored are included.
    delayed_arrivals_us: BTreeMap<MemberId, u64>,
    /// Largest amount by which a sender's clock was ahead of the true time, in milliseconds.
    largest_clock_lead_ms: u64,
}

impl ClockReports {
    /// Returns the time on the fastest clock that has been reported.
    fn fastest_peer_clock(&self, true_time: UnixMillis) -> UnixMillis {
        true_time.after(self.largest_clock_lead_ms)
    }

    /// Returns true if the old time in a delayed message may make the sender's clock seem slow.
    fn may_make_clock_seem_slow(&self, now_us: u64) -> bool {
        let is_recent = |arrival_us: &u64| now_us < arrival_us + CLOCK_REPORT_MS_MAX * 1_000;

        // A delayed message contains an old time, which only a timely message corrects.
        self.delayed_arrivals_us.iter().any(|(sender, delayed_arrival_us)| {
            let is_corrected = self.timely_arrivals_us.get(sender).is_some_and(is_recent);
            is_recent(delayed_arrival_us) && !is_corrected
        })
    }

    /// Returns true if one of `members` has recently sent its clock time in a message without
    /// delay.
    fn has_recent_report_from_any(&self, members: &BTreeSet<MemberId>, now_us: u64) -> bool {
        // A replica with a fast clock discards a report a little earlier.
        let lifetime_us = (CLOCK_REPORT_MS_MAX - DRIFT_MS_MAX) * 1_000;
        self.timely_arrivals_us.iter().any(|(sender, arrival_us)| {
            members.contains(sender) && now_us < arrival_us + lifetime_us
        })
    }
}

impl CrdtWorld {
    /// Returns the time that a correct wall clock shows.
    pub(super) const fn true_wall_time(&self) -> UnixMillis {
        UnixMillis(WALL_START_MS + self.run.now_us / 1_000)
    }

    /// Returns the time that a node's clocks show, and records the reading for the checks.
    pub(super) fn read_clock(&mut self, host_index: u8) -> Now {
        let host = &mut self.hosts[host_index];
        let now = host.now(self.run.now_us);

        // Faults can set a clock back. To judge later whether a node was right to expire a value or
        // to accept a timestamp, we remember the highest reading on any host and on this host.
        self.highest_clock_reading = self.highest_clock_reading.max(now.wall);
        host.highest_clock_reading = host.highest_clock_reading.max(now.wall);

        // A replica may accept a write some time after the write has arrived, so we also remember
        // the highest reading between these two moments.
        for replica_kind in REPLICA_KINDS {
            let highest = &mut host.highest_reading_since_write_arrival[replica_kind];
            *highest = now.wall.max(*highest);
        }
        now
    }

    /// Resets the highest clock reading that is tracked for a replica, if no write is in progress
    /// there.
    pub(super) fn forget_clock_readings_of_finished_writes(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) {
        let host = &mut self.hosts[host_index];
        if host.is_replica_idle(replica_kind) {
            host.highest_reading_since_write_arrival[replica_kind] = UnixMillis(0);
        }
    }

    /// Records that a replica has learned the sender's clock time from an arriving message.
    pub(super) fn record_clock_report(&mut self, packet: &Packet) {
        // Each message from a replica reports the time on the sender's clock. The receiver uses
        // these reports to check its own clock, so we track which reports it has received.
        let Some(sender) = packet.author else { return };
        let now_us = self.run.now_us;
        let is_delayed = now_us > packet.sent_us + TIMELY_TRANSIT_US_MAX;
        let may_be_ignored = self.may_be_ignored_as_outdated(packet);
        let receiver = &mut self.hosts[packet.receiver()];
        let reports = &mut receiver.observed.clock_reports[packet.replica_kind()];

        // Remember how far any sender's clock was ahead of the true time.
        reports.largest_clock_lead_ms =
            reports.largest_clock_lead_ms.max(packet.sender_clock_ahead_by_ms);

        if is_delayed {
            // The reported time is stale, so the receiver may now think that the sender's clock is
            // slow.
            reports.delayed_arrivals_us.insert(sender.member, now_us);
        } else if !may_be_ignored {
            // The message is on time and the receiver will use it, so the receiver now knows the
            // sender's clock.
            reports.timely_arrivals_us.insert(sender.member, now_us);
        }
    }

    /// Returns true if the receiver may ignore a message as outdated.
    ///
    /// That is the case if the sending replica has stopped or lost its data since, or used another
    /// member list than the receiver.
    fn may_be_ignored_as_outdated(&self, packet: &Packet) -> bool {
        let running_sender = self.hosts[packet.sender()].replica(packet.replica_kind());
        let is_sender_still_running =
            running_sender.is_some_and(|replica| Some(replica.author()) == packet.author);

        let sender_epoch = packet.header.member_list_epoch;
        let receiver_epoch = self.hosts[packet.receiver()].disk.metadata.member_list.epoch;
        !is_sender_still_running || sender_epoch != receiver_epoch
    }

    /// Returns true if a node has no reason to doubt its clock.
    ///
    /// Possible reasons are a clock that the simulator has changed, and an old time in a delayed
    /// message.
    pub(super) fn trusts_own_clock(&self, host_index: u8) -> bool {
        let may_seem_wrong =
            |replica_kind| self.has_reason_to_doubt_clock(host_index, replica_kind);
        !REPLICA_KINDS.into_iter().any(may_seem_wrong)
    }

    /// Returns true if a changed clock or a delayed message may make a replica doubt the time.
    fn has_reason_to_doubt_clock(&self, host_index: u8, replica_kind: ReplicaKind) -> bool {
        let reports = &self.hosts[host_index].observed.clock_reports[replica_kind];
        self.has_changed_clocks || reports.may_make_clock_seem_slow(self.run.now_us)
    }

    /// Checks that a replica was justified in rejecting a write with a clock error.
    pub(super) fn check_clock_rejection(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        rejection: ClockRejection,
    ) -> Result<(), Violation> {
        // A replica has rejected a write because it could not give the write a timestamp. We check
        // that the replica's reason is plausible.
        let now = self.read_clock(host_index);
        let is_justified = match rejection {
            // The replica claims that the timestamp would be too far in the future. This can only
            // happen if some clock seems wrong to the replica.
            ClockRejection::Ahead { .. } => {
                self.has_reason_to_doubt_clock(host_index, replica_kind)
            }
            // The replica claims that it has used up the range of timestamps reserved for it.
            ClockRejection::Unreserved => {
                self.may_lack_reserved_timestamps(host_index, replica_kind, now)
            }
        };
        if is_justified {
            return Ok(());
        }

        // We know of no problem with the clocks or the timestamps that explains the rejection.
        Err(REJECTION_IS_JUSTIFIED.broken(format!(
            "{} rejects a write because of its clock ({rejection:?}), but all clocks are right",
            NodeName(host_index)
        )))
    }

    /// Returns true if a replica may have run out of timestamps for new writes.
    fn may_lack_reserved_timestamps(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
        now: Now,
    ) -> bool {
        // A node saves a range of timestamps on disk before it uses them, so that a restart never
        // repeats one. This reservation can run out in three ways.
        let host = &self.hosts[host_index];
        let node = host.running_node();

        // First, the node wants a new reservation, but has not got it yet.
        let wants_reservation = node.wanted_reservation(now).is_some();

        // Second, the reservation is part of the node's metadata, which the disk has yet to save or
        // can no longer save.
        let is_held_up_by_disk = host.disk.has_queued_metadata() || host.disk.has_failed();

        // Third, the node may be unsure of the time, and a wrong clock must not decide which
        // timestamps are reserved.
        let is_unsure_of_time = self.is_unsure_of_time(host_index, replica_kind, now);

        wants_reservation || is_held_up_by_disk || is_unsure_of_time
    }

    /// Returns true if a replica's clock may be wrong, and no peer's clock is known for comparison.
    fn is_unsure_of_time(&self, host_index: u8, replica_kind: ReplicaKind, now: Now) -> bool {
        let Some(replica) = self.hosts[host_index].replica(replica_kind) else { return false };
        !self.trusts_own_clock(host_index) && !replica.can_check_clock(now)
    }

    /// Checks that a node with a fast clock does not expire values too early.
    ///
    /// Only the volatile replica is checked. The durable replica expires values after a disk sync,
    /// and may have received other clock reports in the meantime.
    pub(super) fn check_no_early_expiry(&mut self, host_index: u8) -> Result<(), Violation> {
        let host = &self.hosts[host_index];
        let Some(replica) = host.replica(ReplicaKind::Volatile) else { return Ok(()) };

        // The replica has expired all values whose deadlines are at or before `expired_until`.
        let expired_until = replica.map().expiry_clock();
        let has_advanced = expired_until > host.observed.last_checked_expiry;

        // The replica's clock may be fast. The replica therefore compares it with the clocks of its
        // peers, and must not expire values far ahead of those clocks.
        if has_advanced
            && let Some(latest_allowed) =
                self.latest_expiry_allowed_by_peers(host_index, ReplicaKind::Volatile)
            && expired_until > latest_allowed
        {
            return Err(NO_EARLY_CRDT_EXPIRY.broken(format!(
                "{} has expired values with deadlines up to {expired_until:?}, but the other clocks \
                 allow at most {latest_allowed:?}",
                NodeName(host_index)
            )));
        }
        self.hosts[host_index].observed.last_checked_expiry = expired_until;
        Ok(())
    }

    /// Returns the time up to which a replica may expire values, or None without a limit.
    fn latest_expiry_allowed_by_peers(
        &self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Option<UnixMillis> {
        // A replica must not expire values far ahead of its peers' clocks, which the peers report
        // in their messages. Without a recent report, there is no such limit.
        let host = &self.hosts[host_index];
        let reports = &host.observed.clock_reports[replica_kind];
        let members = &host.disk.metadata.member_list.members;
        if !reports.has_recent_report_from_any(members, self.run.now_us) {
            return None;
        }

        // The replica may expire values up to the time on the fastest peer's clock, plus a margin
        // for clock skew and drift.
        let fastest_peer_clock = reports.fastest_peer_clock(self.true_wall_time());
        let tolerated_skew_ms = self.run.plan.clock_bound_ms;
        Some(fastest_peer_clock.after(tolerated_skew_ms + DRIFT_MS_MAX))
    }
}
