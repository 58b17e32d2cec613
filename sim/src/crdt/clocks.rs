//! Clocks of the simulated nodes, and the checks that depend on them.
//!
//! Each message between replicas contains the time of its sender. This module tracks which clocks a
//! replica knows. It then checks whether a replica had a reason to reject a write because of
//! clocks, and whether it expires values too early.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::MemberId;
use plimsoll::gossip::ReplicaKind;
use plimsoll::hlc::ClockRejection;
use plimsoll::limits::CLOCK_REPORT_MS_MAX;

use super::packet::Packet;
use super::{CrdtWorld, SPACES, space_index};
use crate::invariants::{CLOCKS_REFUSE, ONE_CLOCK, Violation};
use crate::names::NodeName;
use crate::world::WALL_START_MS;

/// Messages from which a replica has learned the times of other members' clocks.
///
/// Each message between replicas contains the time of its sender.
#[derive(Clone, Debug, Default)]
pub(super) struct ClockReports {
    /// Time at which the last message with a current clock time arrived from each member, in
    /// microseconds.
    ///
    /// Only messages that the replica accepts count: their sender still runs, and uses the same
    /// list of members.
    prompt_arrivals_us: BTreeMap<MemberId, u64>,
    /// Time at which the last delayed message arrived from each member, in microseconds. It makes
    /// the sender's clock seem slow, because it contains an old time.
    ///
    /// Messages that the replica may have ignored count too.
    delayed_arrivals_us: BTreeMap<MemberId, u64>,
    /// Greatest time by which the clock of a sender was ahead of the correct time, in milliseconds.
    greatest_lead_ms: u64,
}

impl ClockReports {
    /// Returns true if the replica may wrongly consider another member's clock slow.
    fn has_outdated_report(&self, now_us: u64) -> bool {
        // A replica learns the clock times of other members from their messages, and relies on each
        // time for a while. A delayed message contains an old time, so the sender's clock seems
        // slow. It does no harm if a message without delay has arrived from the same member too.
        let reliance_us = CLOCK_REPORT_MS_MAX * 1_000;
        let is_in_use = |arrival_us: &u64| now_us < arrival_us + reliance_us;
        for (member, delayed_arrival_us) in &self.delayed_arrivals_us {
            let prompt_arrival_us = self.prompt_arrivals_us.get(member);
            let knows_current_time = prompt_arrival_us.is_some_and(is_in_use);
            if is_in_use(delayed_arrival_us) && !knows_current_time {
                return true;
            }
        }
        false
    }

    /// Returns true if the replica certainly knows the clock of at least one of these members.
    fn knows_clock_among(&self, members: &BTreeSet<MemberId>, now_us: u64) -> bool {
        // A replica learns the clock times of other members from their messages, and relies on each
        // time for a while. That ends a little earlier if the replica's own clock is fast.
        let reliance_us = (CLOCK_REPORT_MS_MAX - DRIFT_MS) * 1_000;
        let is_in_use = |arrival_us: &u64| now_us < arrival_us + reliance_us;
        let mut arrivals = self.prompt_arrivals_us.iter();
        arrivals.any(|(member, arrival_us)| members.contains(member) && is_in_use(arrival_us))
    }
}

impl CrdtWorld {
    /// Returns the time that a node's clocks show, and records it for the checks.
    pub(super) fn read_clock(&mut self, index: u8) -> Now {
        // Simulated clocks can be wrong and jump backwards. The simulator checks the timestamps of
        // writes against the latest time that this clock has shown, and the latest of all clocks.
        let host = &mut self.hosts[usize::from(index)];
        let now = host.now(self.run.now_us);
        self.latest_wall = self.latest_wall.max(now.wall);
        host.latest_wall = host.latest_wall.max(now.wall);

        // A replica compares the timestamp of a write with the clock when the write arrives, but
        // may accept the write later. The check then needs the latest time since the arrival.
        for latest in &mut host.latest_since_write_arrival {
            *latest = now.wall.max(*latest);
        }
        now
    }

    /// Ends the measurement of the latest clock time since a write arrived at the replica, if the
    /// replica has finished all writes.
    ///
    /// The simulator needs this time to check that the replica rejects writes from the future.
    pub(super) fn reset_write_arrival(&mut self, index: u8, space: ReplicaKind) {
        // A replica rejects a write whose timestamp is too far ahead of the clock. To check that,
        // the simulator tracks the latest clock time since the oldest unfinished write arrived. If
        // all writes are finished, the next one starts a new measurement.
        let host = &mut self.hosts[usize::from(index)];
        if !host.has_writes_in_progress(space) {
            host.latest_since_write_arrival[space_index(space)] = UnixMillis(0);
        }
    }

    /// Records that a replica learns the clock time of another member. Each message between
    /// replicas contains this time, and `packet` is about to arrive.
    pub(super) fn record_clock_report(&mut self, packet: &Packet) {
        // Each message between replicas contains the clock time of its sender. A replica compares
        // its own clock with these times, and rejects writes if the clocks differ too much. To
        // check that, the simulator records which times a replica knows, and whether they are old.
        let Some(author) = packet.author else { return };
        let (from, to) = packet.message.link;
        let [_incarnation, epoch, ..] = packet.message.numbers;

        // A replica certainly accepts a message if the process that sent it still runs, and uses
        // the same list of members. It may ignore any other message.
        let sender = self.hosts[usize::from(from)].replica(packet.space());
        let is_sender_running = sender.is_some_and(|replica| replica.author() == author);
        let host = &mut self.hosts[usize::from(to)];
        let has_same_list = host.metadata.member_list.epoch == epoch;
        let is_accepted = is_sender_running && has_same_list;

        // An old time may be the reason for a rejected write, so it counts even if the replica may
        // have ignored it. A current time counts only if the replica certainly knows it.
        let reports = &mut host.clock_reports[space_index(packet.space())];
        reports.greatest_lead_ms = reports.greatest_lead_ms.max(packet.clock_lead_ms);
        let is_delayed = self.run.now_us > packet.sent_us + DELAYED_US;
        if is_delayed {
            reports.delayed_arrivals_us.insert(author.member, self.run.now_us);
        } else if is_accepted {
            reports.prompt_arrivals_us.insert(author.member, self.run.now_us);
        }
    }

    /// Returns true if the replicas of a node have no reason to doubt the node's own clock.
    pub(super) fn relies_on_own_clock(&self, index: u8) -> bool {
        // A replica doubts its clock if it differs from those of other members. That happens only
        // if a clock is wrong, or if a delayed message makes one seem slow.
        let now_us = self.run.now_us;
        let mut reports = self.hosts[usize::from(index)].clock_reports.iter();
        let has_outdated_report = reports.any(|reports| reports.has_outdated_report(now_us));
        !self.has_changed_clocks && !has_outdated_report
    }

    /// Checks that a replica had a reason to reject a write because of clocks.
    pub(super) fn check_clock_refusal(
        &mut self,
        index: u8,
        space: ReplicaKind,
        refusal: ClockRejection,
    ) -> Result<(), Violation> {
        // A simulated node has rejected a write because of its clock. It needs a reason: a fault
        // has changed a clock, or a delayed message with an old time makes a correct clock seem
        // slow.
        let now = self.read_clock(index);
        let host = &self.hosts[usize::from(index)];
        let node = host.node.as_ref().expect("it has just rejected a write");
        let has_outdated_report =
            |space| host.clock_reports[space_index(space)].has_outdated_report(self.run.now_us);

        let has_reason = match refusal {
            // The timestamp of the write would be too far ahead of the node's own clock, or of the
            // other nodes' clocks.
            ClockRejection::Ahead { .. } => self.has_changed_clocks || has_outdated_report(space),
            // A node saves a time limit on its disk and uses only timestamps below it, so that it
            // never uses one again after a restart. The write needs a timestamp above this limit.
            ClockRejection::Unreserved => {
                // Normally, the node is just about to save a later limit.
                let queue = &host.disk_queue;
                let is_saving_limit = queue.metadata.is_some() || queue.has_failed;
                let needs_new_limit = node.wanted_reservation(now).is_some();

                // Each node has two replicas, and only one that knows the clocks of other nodes may
                // request a later limit. If this replica knows none, it depends on the other one,
                // which requests no limit while the node's clock seems wrong.
                let depends_on_other_replica =
                    node.replica(space).is_some_and(|replica| !replica.hears_clocks(now));
                let may_clock_seem_wrong =
                    self.has_changed_clocks || SPACES.into_iter().any(has_outdated_report);
                let may_lack_request = depends_on_other_replica && may_clock_seem_wrong;
                is_saving_limit || needs_new_limit || may_lack_request
            }
        };
        if has_reason {
            return Ok(());
        }
        Err(CLOCKS_REFUSE.broken(format!(
            "{} rejects a write because of its clock ({refusal:?}), but all clocks are right",
            NodeName(index)
        )))
    }

    /// Checks that the volatile replica does not expire values by a time that is too far ahead of
    /// other clocks.
    ///
    /// The durable replica is not checked. It uses a new time only after a sync of its disk, and
    /// may know other clock times by then.
    pub(super) fn check_expiry_time(&mut self, index: u8) -> Result<(), Violation> {
        // A replica deletes each value whose deadline is before this time. The time follows the
        // node's clock, which a simulated fault may have changed.
        let host = &self.hosts[usize::from(index)];
        let Some(replica) = host.replica(ReplicaKind::Volatile) else { return Ok(()) };
        let expired_until = replica.map().now();

        // A node with a fast clock would delete values too early. It therefore compares its clock
        // with those of other members, which it knows from their messages. It must not be ahead of
        // the fastest one by more than the clock bound, the difference that the cluster tolerates.
        // Since the last message, the clocks may have drifted apart a little more.
        let reports = &host.clock_reports[space_index(ReplicaKind::Volatile)];
        let correct_time = UnixMillis(WALL_START_MS + self.run.now_us / 1_000);
        let fastest_other_clock = correct_time.after(reports.greatest_lead_ms);
        let latest_allowed = fastest_other_clock.after(self.run.plan.clock_bound_ms + DRIFT_MS);

        // The time never goes back. It may be too late from a moment at which the node knew no
        // other clock, so only an advance since the last check counts.
        let members = &host.metadata.member_list.members;
        let knows_other_clock = reports.knows_clock_among(members, self.run.now_us);
        let has_advanced = expired_until > host.expired_until;
        if knows_other_clock && has_advanced && expired_until > latest_allowed {
            return Err(ONE_CLOCK.broken(format!(
                "{} expires values by the time {expired_until:?}, but the other clocks allow at most \
                 {latest_allowed:?}",
                NodeName(index)
            )));
        }
        self.hosts[usize::from(index)].expired_until = expired_until;
        Ok(())
    }
}

/// Time on the way after which a message counts as delayed, in microseconds.
const DELAYED_US: u64 = 200_000;
/// Greatest error in milliseconds that a fast or slow clock can develop within
/// [`CLOCK_REPORT_MS_MAX`]. For that time, a node relies on the last known time of another clock.
const DRIFT_MS: u64 = CLOCK_REPORT_MS_MAX / 25;
