//! Ends all faults, so that the cluster can recover.
//!
//! The repair ends partitions, pauses and disk faults, starts all stopped members, and sets all
//! clocks to the correct rate. Raft and the replicas then each check their own recovery.
//!
//! Raft must recover with clocks that show a wrong time. The replicas need their clocks set, which
//! would excuse early and late expiry in Raft. We therefore set them after Raft's last check.

use super::{HostIndex, SHORTEST_DELAY_US, World};
use crate::promises::Violation;

impl World {
    /// Ends all injected faults, and schedules the checks of the recovery.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.run.have_faults_ended = true;
        self.trace_end_of_all_faults();

        // Repair the network, and deliver all messages that faults have held back.
        let mut released_packets = self.network.heal();
        released_packets.extend(self.replicas.held_messages.release_all());
        self.release_packets(released_packets);

        for index in self.hosts.indexes() {
            self.heal_host(index)?;
        }

        // Set deadlines for the recovery of the CRDT replicas and of Raft.
        if self.run.plan.has_replicas() {
            self.expect_members_to_see_each_other();
        }
        if self.run.plan.has_raft() {
            self.expect_raft_to_recover();
        } else {
            // The replicas need synchronized clocks. With Raft, we set them after Raft's checks.
            self.set_clocks_and_expect_writes();
        }
        Ok(())
    }

    /// Repairs the disk, the clock rate and the process of one host.
    fn heal_host(&mut self, index: HostIndex) -> Result<(), Violation> {
        // End the host's disk faults, its clock drift, and any pause of its process.
        let host = &mut self.hosts[index];
        host.set_disk_full(false);
        host.cancel_power_failures();
        host.disk_faults.delay_us = 0;
        host.clock.set_drift(self.run.now_us, 0);
        self.resume(index)?;

        // Repairing the CRDT replicas may stop the process, so first note whether Raft is running.
        let was_raft_running = self.hosts[index].is_up();
        if self.run.plan.has_replicas() {
            self.heal_replicas_on(index)?;
        }

        // Restart a member that is down. Also restart a removed Raft node that we have just
        // stopped, because the cluster may still need its vote.
        let host = &self.hosts[index];
        let is_member = host.raft.should_be_member || self.replicas.member_hosts.contains(&index);
        let is_down = !host.is_up() && !host.runs_replicas();
        if is_down && (is_member || was_raft_running) {
            self.schedule_start(index, SHORTEST_DELAY_US);
        }
        Ok(())
    }
}
