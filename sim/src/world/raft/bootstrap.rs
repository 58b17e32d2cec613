//! Bootstraps a simulated cluster from nodes with empty disks, while faults occur.
//!
//! This module drives the production [`Bootstrap`] until a node is a member. Nodes without a
//! cluster find each other with [`Hello`] messages. Each node then saves a *pledge*, the final
//! promise to start a cluster with a fixed list of members. The cluster starts once all nodes on
//! the list have made the same pledge. A member answers a hello with the id of its cluster, and
//! the sender joins that cluster instead.
//!
//! The simulator knows what each disk contains, and compares this with everything that a node sends
//! or does.
//!
//! Each node expects a fixed number of members. In some runs, one extra node starts. The nodes may
//! then pledge to different lists and wait forever. As the manual asks, a simulated operator
//! removes the extra node and empties the disks of nodes whose pledges conflict.

use plimsoll::raft::{Bootstrap, BootstrapWrite, ClusterId, Hello, Identity, Now};
use plimsoll::storage::{MemDisk, Storage};

use super::RaftPart;
use crate::coverage::Situation;
use crate::names::NodeName;
use crate::packet::RaftPacket;
use crate::promises::{FOUNDED_AFTER_HEALING, Violation, disk_does_not_open};
use crate::trace::EventKind;
use crate::world::disk_faults::{DiskCrash, is_power_failure};
use crate::world::events::{HostIndex, RaftProcessEvent};
use crate::world::host::raft::BootstrapNode;
use crate::world::run::SHORTEST_DELAY_US;

/// Time until the simulated operator notices a node that was started by mistake, in microseconds.
const EXTRA_NODE_NOTICED_AFTER_US: u64 = 10_000_000;
/// Maximum delay before a node of a new cluster starts for the first time, in microseconds.
const START_DELAY_MAX_US: u64 = 2_000_000;
/// Factor that makes disk faults more likely while nodes start a new cluster.
///
/// A node writes only twice in this phase, so the usual fault rate would rarely hit a write.
const BOOTSTRAP_FAULT_RATE_FACTOR: u32 = 40;

impl RaftPart<'_> {
    /// Returns how many simulated nodes start with empty disks and try to form a new cluster.
    pub(super) fn bootstrap_node_count(&self) -> usize {
        // If `founding` is 0, the cluster exists from the beginning. If it is 1, exactly the
        // planned members start. If it is 2, one extra node starts, as if by mistake.
        let extra_nodes = match self.run.plan.founding {
            0 => return 0,
            setting => usize::try_from(setting - 1).expect("a world has few hosts"),
        };
        (self.initial_member_count() + extra_nodes).min(self.hosts.len())
    }

    /// Schedules the starts of the nodes that will bootstrap the cluster, at random times.
    pub(super) fn schedule_bootstrap_nodes(&mut self) {
        for index in self.hosts.indexes().take(self.bootstrap_node_count()) {
            let host = &mut self.hosts[index];
            host.raft.should_be_member = true;
            host.raft.should_bootstrap = true;
            let mut rng = self.rng_for_node_start(index);
            self.run.schedule_start(index, rng.below(START_DELAY_MAX_US));
        }
    }

    /// Returns true while any node still waits for the cluster to start.
    pub(super) fn is_bootstrapping(&self) -> bool {
        self.hosts.iter().any(|host| host.raft.should_be_member && host.is_waiting_for_cluster())
    }

    /// Starts a node that belongs to no cluster yet.
    pub(super) fn start_bootstrap_node(
        &mut self,
        index: HostIndex,
        storage: Storage<MemDisk>,
        identity: Identity,
    ) -> Result<(), Violation> {
        // Before a restart, the node may have saved a pledge: its final promise to start a cluster
        // with certain members. Check that the pledge is unchanged, and count the rare case.
        self.raft.checker.bootstraps.check_and_record_pledge(&identity)?;
        let has_pledge = identity.bootstrap_agreement.is_some();
        if has_pledge {
            self.run.coverage.count_situation(Situation::PledgedStart);
        }

        // The node has no cluster yet, so it runs the bootstrap protocol instead of Raft.
        let host = &mut self.hosts[index];
        host.raft.start_count += 1;
        self.run.cancel_scheduled_events(host.index);
        host.raft.storage = Some(storage);
        self.schedule_next_tick(index);
        let protocol = self.new_bootstrap_protocol(index, identity);
        self.hosts[index].raft.bootstrap_node =
            Some(BootstrapNode { protocol, pending_save: None });

        // The node has no log yet, and doesn't count its starts, so we use our own counter.
        let start_number = u64::from(self.run.current_process(index).generation);
        let event = EventKind::node_start(start_number, 0);
        self.run.record_and_hash(Some(index), event, u64::from(has_pledge));
        self.process_bootstrap_outputs(index)
    }

    /// Creates the state of the bootstrap protocol for a node that has just started.
    fn new_bootstrap_protocol(&self, index: HostIndex, identity: Identity) -> Bootstrap {
        // Each node proposes random identifiers for the new cluster.
        let proposal = self.draw_cluster_identifiers(index);
        let cluster_size = self.initial_member_count();
        let own_member = self.hosts[index].member();
        let mut protocol = Bootstrap::new(
            own_member,
            identity,
            cluster_size,
            proposal,
            Bootstrap::PEER_TIMEOUT_MS,
        );

        // Introduce all nodes that try to start the cluster. There may be more than it needs.
        for peer in self.hosts.iter().take(self.bootstrap_node_count()) {
            protocol.handle_peer(peer.member());
        }
        protocol
    }

    /// Returns the two random numbers that a node proposes for a new cluster: the cluster id, and
    /// the epoch that makes the cluster's key versions unique.
    fn draw_cluster_identifiers(&self, index: HostIndex) -> (ClusterId, u64) {
        let mut rng = self.rng_for_node_start(index);
        let cluster_id = ClusterId(rng.next());
        let epoch = rng.next();
        (cluster_id, epoch)
    }

    pub(super) fn call_bootstrap_node(
        &mut self,
        index: HostIndex,
        handle_input: impl FnOnce(&mut Bootstrap, Now),
    ) -> Result<(), Violation> {
        // A bootstrap node is a node that is still looking for a cluster. If the host is down or
        // already has a cluster, it runs no bootstrap node, and we drop the input.
        let host = &mut self.hosts[index];
        let now = host.now(self.run.now_us);
        let Some(node) = host.raft.bootstrap_node.as_mut() else { return Ok(()) };

        // Pass the input to the node, and carry out the sends and disk writes that result.
        handle_input(&mut node.protocol, now);
        self.process_bootstrap_outputs(index)
    }

    /// Sends the messages of a node that has no cluster yet, and schedules its next disk write.
    fn process_bootstrap_outputs(&mut self, index: HostIndex) -> Result<(), Violation> {
        // The node does no IO itself, so we collect what it wants to save and send.
        let host = &mut self.hosts[index];
        let now = host.now(self.run.now_us);
        let Some(node) = host.raft.bootstrap_node.as_mut() else { return Ok(()) };
        let state_to_save = node.protocol.poll_write(now);
        let hellos: Vec<_> = std::iter::from_fn(|| node.protocol.poll_transmit()).collect();

        // Saving takes simulated time, so it completes in a later event.
        if let Some(state) = state_to_save {
            node.pending_save = Some(state);
            self.schedule_bootstrap_save(index);
        }

        // Send the hellos, with which the nodes find each other. Each may report only saved state.
        for (receiver, hello) in hellos {
            self.raft.checker.bootstraps.check_hello(&hello)?;
            let packet = RaftPacket::Hello { to: receiver.id, hello: Box::new(hello) };
            self.send(index, packet);
        }
        Ok(())
    }

    fn schedule_bootstrap_save(&mut self, index: HostIndex) {
        let operation = self.run.next_disk_operation(index);
        let slow_disk_delay_us = self.hosts[index].disk_faults.delay_us;
        let duration_us = self.run.disk_duration_us(operation) + slow_disk_delay_us;
        self.run.schedule_for_process(index, duration_us, RaftProcessEvent::SaveBootstrapState);
    }

    /// Saves a node's progress in starting or joining a cluster to the node's disk.
    ///
    /// A random disk fault may crash the node instead.
    pub(super) fn save_bootstrap_state(&mut self, index: HostIndex) -> Result<(), Violation> {
        // Decide at random whether the disk fails during this save. Saves are rare during a
        // bootstrap, so we raise the fault rate to get enough failures.
        let fault = self.run.draw_next_disk_fault(index, BOOTSTRAP_FAULT_RATE_FACTOR);

        let host = &mut self.hosts[index];
        let Some(node) = host.raft.bootstrap_node.as_mut() else { return Ok(()) };
        let Some(state) = node.pending_save.take() else { return Ok(()) };
        host.inject_disk_fault(fault);
        if state.save(host.storage_mut()).is_ok() {
            return self.handle_saved_bootstrap_state(index, state);
        }

        // The save has failed, so the node goes down. For test coverage, count the case in which
        // the cause is a storage error rather than a power failure.
        if !is_power_failure(fault) {
            self.run.coverage.count_situation(Situation::StorageStopped);
        }
        self.crash_after_disk_failure(index, fault)
    }

    fn handle_saved_bootstrap_state(
        &mut self,
        index: HostIndex,
        state: BootstrapWrite,
    ) -> Result<(), Violation> {
        match state {
            // The node has saved its pledge, which is its promise to start one particular cluster.
            // We notify the protocol of the save, so that it can send the pledge to the peers.
            BootstrapWrite::Agreement(identity) => {
                self.raft.checker.bootstraps.check_and_record_pledge(&identity)?;
                if self.raft.checker.bootstraps.has_rival_pledges() {
                    self.run.coverage.count_situation(Situation::FoundersSplit);
                }
                let pledged_cluster_id =
                    identity.bootstrap_agreement.as_ref().map_or(0, |pledge| pledge.cluster.0);
                self.run.record_text(Some(index), "has saved its pledge", pledged_cluster_id);
                self.call_bootstrap_node(index, |protocol, now| protocol.handle_saved(now))
            }
            // All nodes of the new cluster have made the same pledge, so the cluster can start.
            BootstrapWrite::NewCluster(identity, ..) => {
                self.trace_saved_cluster(index, "starts the new cluster", &identity);
                self.restart_as_member(index)
            }
            // The node has found a running cluster, and joins it instead of starting a new one.
            BootstrapWrite::Join(identity, _) => {
                self.trace_saved_cluster(index, "joins the existing cluster", &identity);
                self.run.coverage.count_situation(Situation::JoinsInstead);
                self.restart_as_member(index)
            }
        }
    }

    /// Restarts a node as a cluster member, once the node has saved the id of its cluster.
    fn restart_as_member(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        host.raft.bootstrap_node = None;
        host.raft.close_storage();
        self.start_raft(index)
    }

    /// Handles the crash of a node that has no cluster yet, and checks what its disk has kept.
    pub(super) fn crash_bootstrap_node(
        &mut self,
        index: HostIndex,
        crash: &DiskCrash,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        host.raft.bootstrap_node = None;

        // Read the node's identity file. We use a copy of the disk, because opening may repair it.
        let disk_copy = host.raft.close_storage().clone();
        let identity_on_disk = self.read_identity_from_disk(index, disk_copy)?;

        // The file may contain a pledge: the node's promise to start one particular cluster. Until
        // the node has joined that cluster, the pledge must survive a power failure.
        if crash.is_power_lost && identity_on_disk.cluster.is_none() {
            self.raft.checker.bootstraps.check_and_record_pledge(&identity_on_disk)?;
        }

        self.run.coverage.count_situation(Situation::CrashInFounding);
        self.allow_reads_to_fail_briefly();
        self.trace_bootstrap_node_crash(index, &identity_on_disk, crash.is_power_lost, crash.seed);
        Ok(())
    }

    fn read_identity_from_disk(
        &self,
        index: HostIndex,
        disk: MemDisk,
    ) -> Result<Identity, Violation> {
        let opened = Storage::open(disk, self.run.plan.storage_options());
        let (_storage, recovered) = opened.map_err(|error| disk_does_not_open(index, &error))?;
        self.recover_identity(index, &recovered)
    }

    pub(super) fn handle_hello(&mut self, index: HostIndex, hello: Hello) -> Result<(), Violation> {
        // Nodes without a cluster exchange hello messages to find each other and start one. If the
        // receiver is such a node, its bootstrap protocol handles the hello.
        let receiver = &self.hosts[index];
        if receiver.is_bootstrapping() {
            return self
                .call_bootstrap_node(index, |protocol, now| protocol.handle_hello(hello, now));
        }

        // Otherwise, the receiver already has a cluster, which the sender should join instead of
        // starting a second one.
        if receiver.is_up()
            && let Some(answer) =
                hello.answer(receiver.member(), self.raft.id, receiver.now(self.run.now_us))
        {
            self.run.coverage.count_situation(Situation::MemberTellsFounder);
            self.send(index, RaftPacket::Hello { to: hello.member.id, hello: Box::new(answer) });
        }
        Ok(())
    }

    /// Records that a bootstrapping node now belongs to a cluster, either new or existing.
    pub(super) fn finish_bootstrap(
        &mut self,
        index: HostIndex,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // If the cluster has started without this node, the node stops bootstrapping and waits for
        // the simulated operator to add it.
        let host = &mut self.hosts[index];
        let is_latecomer = self.raft.checker.bootstraps.joins_existing_cluster(host.id, cluster);
        if is_latecomer {
            host.raft.should_bootstrap = false;
            self.raft.operator.start_managing_members();
            return Ok(());
        }

        // Otherwise, the node is one of the members that have started the cluster.
        host.raft.has_bootstrapped = true;
        self.raft.id = cluster;
        self.raft.checker.bootstraps.record_cluster_start(host.id, cluster)
    }

    pub(super) fn repair_stuck_bootstrap(&mut self) -> Result<(), Violation> {
        if !self.is_bootstrapping() {
            return Ok(());
        }

        // Some runs start one node more than the new cluster needs, so the nodes may disagree about
        // its members. We repair both the effect (stuck nodes) and the cause (the extra node).
        self.wipe_stuck_nodes()?;
        self.maybe_remove_extra_node()
    }

    fn wipe_stuck_nodes(&mut self) -> Result<(), Violation> {
        // A node that has pledged to start a cluster with a node that no longer exists waits for ever.
        for index in self.hosts.indexes() {
            let host = &self.hosts[index];
            let node_exists = |id| self.hosts.with_id(id).is_some();
            let is_stuck = host.raft.should_bootstrap
                && self.raft.checker.bootstraps.is_bootstrap_stuck(host.id, node_exists);
            if is_stuck {
                self.wipe_and_restart_stuck_node(index)?;
            }
        }
        Ok(())
    }

    fn maybe_remove_extra_node(&mut self) -> Result<(), Violation> {
        // Some runs start one node more than the new cluster needs, to simulate an operator's
        // mistake. The extra node is the last one. In all other runs, there is nothing to remove.
        let started_node_count = self.bootstrap_node_count();
        let planned_cluster_size = self.initial_member_count();
        if started_node_count <= planned_cluster_size {
            return Ok(());
        }
        let extra_host = &self.hosts.as_slice()[started_node_count - 1];

        // The operator needs a while to notice the mistake, but does so before the final checks.
        let has_operator_noticed =
            self.run.now_us > EXTRA_NODE_NOTICED_AFTER_US || self.run.have_faults_ended;
        let is_still_bootstrapping = extra_host.raft.should_bootstrap;
        if !has_operator_noticed || !is_still_bootstrapping {
            return Ok(());
        }

        // The node must stay if any node has agreed to start a cluster that includes it.
        if self.raft.checker.bootstraps.is_in_any_agreement(extra_host.id) {
            return Ok(());
        }
        let index = extra_host.index;
        self.stop_and_wipe(index)?;
        self.hosts[index].raft.should_be_member = false;
        Ok(())
    }

    fn wipe_and_restart_stuck_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        // The node is stuck waiting for peers that will never start a cluster with it. An empty
        // disk lets it begin afresh.
        self.stop_and_wipe(index)?;
        self.hosts[index].raft.should_be_member = true;

        // If a cluster exists by now, the simulated operator adds the node. Otherwise, the node
        // tries again to start one.
        if self.raft.checker.bootstraps.has_cluster() {
            self.raft.operator.start_managing_members();
        } else {
            self.hosts[index].raft.should_bootstrap = true;
        }
        self.run.schedule_start(index, SHORTEST_DELAY_US);
        Ok(())
    }

    /// Stops a node and replaces its disk with an empty one. The node does not restart.
    fn stop_and_wipe(&mut self, index: HostIndex) -> Result<(), Violation> {
        self.stop_node(index)?;
        self.replace_disk(index);
        self.run.cancel_scheduled_events(index);
        Ok(())
    }

    /// Checks that every node has started or joined a cluster, after all faults have ended.
    pub(super) fn check_bootstrapped(&self) -> Result<(), Violation> {
        if !self.is_bootstrapping() {
            return Ok(());
        }
        let waiting = self.hosts.iter().filter(|host| host.is_waiting_for_cluster());
        let waiting = Vec::from_iter(waiting);
        let names: Vec<_> = waiting.iter().map(|host| NodeName(host.index).to_string()).collect();
        let mut details = format!("no cluster has started on {}", names.join(", "));
        for host in &waiting {
            details += &format!("\n{}", host.describe(self.run.now_us));
        }
        let violation = FOUNDED_AFTER_HEALING.broken(details);
        Err(waiting.iter().fold(violation, |violation, host| violation.last_event_of(host.index)))
    }

    pub(super) fn trace_saved_cluster(
        &mut self,
        host: HostIndex,
        text: &'static str,
        identity: &Identity,
    ) {
        let cluster_id = identity.cluster.map_or(0, |cluster| cluster.0);
        self.run.record_text(Some(host), text, cluster_id);
    }

    pub(super) fn trace_bootstrap_node_crash(
        &mut self,
        host: HostIndex,
        identity_on_disk: &Identity,
        is_power_lost: bool,
        crash_seed: u64,
    ) {
        let text = if !is_power_lost {
            "is killed before it joins a cluster"
        } else if identity_on_disk.bootstrap_agreement.is_some() {
            "loses power before it joins a cluster; its disk kept a pledge"
        } else {
            "loses power before it joins a cluster; its disk has no pledge"
        };
        self.run.record_text(Some(host), text, crash_seed);
    }
}
