//! Bootstraps a simulated cluster from nodes with empty disks, while faults occur.
//!
//! This module does the work of the production driver until a node is a member. Nodes without a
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

use plimsoll::raft::{Bootstrap, ClusterId, Hello, Identity, Now};
use plimsoll::storage::{MemDisk, Storage};

use super::bootstrap_node::{BootstrapNode, BootstrapState};
use super::disk_faults::{crash_and_maybe_lose_power, is_power_failure};
use super::network::Packet;
use super::{Host, HostIndex, ProcessEvent, SHORTEST_DELAY_US, World};
use crate::choices::Subject;
use crate::coverage::Situation;
use crate::invariants::{FOUNDED_AFTER_HEALING, Violation, disk_does_not_open};
use crate::names::NodeName;
use crate::rng::mix;
use crate::trace::EventKind;

/// Time after which a bootstrapping node considers a silent peer gone, in milliseconds.
const PEER_TIMEOUT_MS: u64 = 1_000;
/// Time until the simulated operator notices that one node too many has started, in microseconds.
const EXTRA_NODE_NOTICED_AFTER_US: u64 = 10_000_000;
/// Maximum delay before the first start of a bootstrapping node, in microseconds.
const START_DELAY_MAX_US: u64 = 2_000_000;
/// Factor that makes disk faults more likely during the bootstrap, because a node writes only twice then.
const BOOTSTRAP_DISK_FAULT_FACTOR: u32 = 40;

impl World {
    /// Returns the number of nodes that try to bootstrap the cluster in this run.
    pub(super) fn bootstrap_node_count(&self) -> usize {
        // The setting is 0 for no bootstrap, 1 for a normal one, and 2 for one node too many.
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
            host.should_be_member = true;
            host.should_bootstrap = true;
            let mut rng = self.run.rng_for(Subject::Start { node: index, n: host.start_count });
            self.schedule_start(index, rng.below(START_DELAY_MAX_US));
        }
    }

    /// Returns true while any node still waits for the cluster to start.
    pub(super) fn is_bootstrapping(&self) -> bool {
        self.hosts.iter().any(|host| host.should_be_member && host.is_waiting_for_cluster())
    }

    /// Starts a node that belongs to no cluster yet.
    pub(super) fn start_bootstrap_node(
        &mut self,
        index: HostIndex,
        storage: Storage<MemDisk>,
        identity: Identity,
    ) -> Result<(), Violation> {
        // A restarted node may have saved a pledge: its final promise to start a certain cluster.
        self.checker.bootstraps.check_and_record_pledge(&identity)?;
        let has_pledge = identity.pledge.is_some();
        if has_pledge {
            self.run.coverage.count_situation(Situation::PledgedStart);
        }

        let host = &mut self.hosts[index];
        host.start_count += 1;
        host.cancel_scheduled_events();
        host.storage = Some(storage);
        self.schedule_tick(index);
        let bootstrap = self.new_bootstrap(index, identity);
        self.hosts[index].bootstrap_node = Some(BootstrapNode::new(bootstrap));

        // Trace the start. The generation of a process tells the starts on one host apart.
        let generation = self.hosts[index].current_process().generation;
        let last_log_index = 0;
        let event = EventKind::node_start(u64::from(generation), last_log_index);
        let fingerprint = u64::from(has_pledge);
        self.run.record_and_hash(Some(index), event, fingerprint);
        self.process_bootstrap_outputs(index)
    }

    /// Creates the state of the bootstrap protocol for a node that has just started.
    fn new_bootstrap(&self, index: HostIndex, identity: Identity) -> Bootstrap {
        // Choose the id and the epoch that this node would propose for the new cluster.
        let host = &self.hosts[index];
        let mut rng = self.run.rng_for(Subject::Start { node: index, n: host.start_count });
        let cluster = ClusterId(rng.next());
        let epoch = rng.next();

        let member_count = self.initial_member_count();
        let proposal = (cluster, epoch);
        let mut bootstrap =
            Bootstrap::new(host.member(), identity, member_count, proposal, PEER_TIMEOUT_MS);

        // Each node knows the addresses of all bootstrapping nodes.
        for peer in self.hosts.iter().take(self.bootstrap_node_count()) {
            bootstrap.handle_peer(peer.member());
        }
        bootstrap
    }

    /// Passes a message or a timer tick to a bootstrapping node, and processes the node's outputs.
    pub(super) fn call_bootstrap_node(
        &mut self,
        index: HostIndex,
        handle_input: impl FnOnce(&mut Bootstrap, Now),
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let now = host.now(self.run.now_us);
        let Some(node) = host.bootstrap_node.as_mut() else { return Ok(()) };
        handle_input(&mut node.bootstrap, now);
        self.process_bootstrap_outputs(index)
    }

    /// Sends the messages of a bootstrapping node, and schedules a disk write if it has state to save.
    fn process_bootstrap_outputs(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        let now = host.now(self.run.now_us);
        let Some(node) = host.bootstrap_node.as_mut() else { return Ok(()) };
        let state_to_save = node.poll_state_to_save(host.id, now);
        let messages: Vec<_> = std::iter::from_fn(|| node.bootstrap.poll_transmit()).collect();

        if let Some(state) = state_to_save {
            node.pending_save = Some(state);
            self.schedule_bootstrap_save(index);
        }

        // With hello messages, nodes find each other and agree on the cluster to start.
        for (receiver, hello) in messages {
            self.checker.bootstraps.check_hello(&hello)?;
            self.send(index, Packet::Hello { to: receiver.id, hello: Box::new(hello) });
        }
        Ok(())
    }

    fn schedule_bootstrap_save(&mut self, index: HostIndex) {
        let operation = self.run.next_disk_operation(index);
        let slow_disk_delay_us = self.hosts[index].disk_faults.delay_us;
        let duration_us = self.run.disk_duration_us(operation) + slow_disk_delay_us;
        self.schedule_for_process(index, duration_us, ProcessEvent::SaveBootstrapState);
    }

    /// Writes the pending state of a bootstrapping node to its disk. A random fault may crash the
    /// node instead.
    pub(super) fn save_bootstrap_state(&mut self, index: HostIndex) -> Result<(), Violation> {
        let fault = self.run.draw_next_disk_fault(index, BOOTSTRAP_DISK_FAULT_FACTOR);
        let host = &mut self.hosts[index];
        let Some(node) = host.bootstrap_node.as_mut() else { return Ok(()) };
        let Some(state) = node.pending_save.take() else { return Ok(()) };

        host.arm_disk_fault(fault);
        if state.save(host.storage_mut()).is_ok() {
            return self.handle_saved_bootstrap_state(index, state);
        }
        if !is_power_failure(fault) {
            self.run.coverage.count_situation(Situation::StorageStopped);
        }
        self.crash_after_disk_failure(index, fault)
    }

    fn handle_saved_bootstrap_state(
        &mut self,
        index: HostIndex,
        state: BootstrapState,
    ) -> Result<(), Violation> {
        let cluster_id = |identity: &Identity| identity.cluster.map_or(0, |cluster| cluster.0);
        match state {
            // The node has saved its promise to start a cluster, and now waits for its peers.
            BootstrapState::PledgedToBootstrap(identity) => {
                self.checker.bootstraps.check_and_record_pledge(&identity)?;
                let fingerprint = identity.pledge.map_or(0, |pledge| pledge.cluster.0);
                self.run.record_text(Some(index), "has saved its pledge", fingerprint);
                self.call_bootstrap_node(index, Bootstrap::handle_saved)
            }
            BootstrapState::InNewCluster(identity, ..) => {
                let fingerprint = cluster_id(&identity);
                self.run.record_text(Some(index), "starts the new cluster", fingerprint);
                self.restart_as_member(index)
            }
            BootstrapState::InExistingCluster(identity) => {
                let fingerprint = cluster_id(&identity);
                self.run.record_text(Some(index), "joins the existing cluster", fingerprint);
                self.run.coverage.count_situation(Situation::JoinsInstead);
                self.restart_as_member(index)
            }
        }
    }

    /// Restarts a bootstrapping node as a Raft node, after the node has saved the id of its cluster.
    fn restart_as_member(&mut self, index: HostIndex) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        host.bootstrap_node = None;
        host.disk = Some(host.close_storage());
        self.start(index)
    }

    /// Crashes a node that belongs to no cluster yet. The node stays down if `restart_delay_us` is None.
    pub(super) fn crash_bootstrap_node(
        &mut self,
        index: HostIndex,
        crash_seed: u64,
        restart_delay_us: Option<u64>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[index];
        host.bootstrap_node = None;
        host.cancel_scheduled_events();
        host.pause = None;
        let mut disk = host.close_storage();
        let is_power_lost = crash_and_maybe_lose_power(&mut disk, crash_seed);
        host.disk = Some(disk.clone());
        let identity = self.check_identity_after_crash(index, disk, is_power_lost)?;

        if let Some(delay_us) = restart_delay_us {
            self.schedule_start(index, delay_us);
        }
        self.run.coverage.count_situation(Situation::CrashInFounding);
        self.stability.mark_unstable_until(self.run.now_us);

        // A pledge is the node's saved promise to start a certain cluster.
        let text = if !is_power_lost {
            "is killed before it joins a cluster"
        } else if identity.pledge.is_some() {
            "loses power before it joins a cluster; its disk kept a pledge"
        } else {
            "loses power before it joins a cluster; its disk has no pledge"
        };
        let fingerprint = crash_seed;
        self.run.record_text(Some(index), text, fingerprint);
        Ok(())
    }

    /// Reads the identity from the disk of a node that has crashed while bootstrapping.
    ///
    /// After a power failure, also checks that the node has kept its promise to start a certain cluster.
    fn check_identity_after_crash(
        &mut self,
        index: HostIndex,
        disk: MemDisk,
        is_power_lost: bool,
    ) -> Result<Identity, Violation> {
        let opened = Storage::open(disk, self.run.plan.storage_options());
        let (_, recovered) = opened.map_err(|error| disk_does_not_open(index, &error))?;
        let identity = self.recover_identity(index, &recovered)?;

        // Until a node belongs to a cluster, it must keep its pledge (its choice of the cluster to
        // start). Check only after a power failure, which leaves nothing but durable data.
        let is_still_bootstrapping = identity.cluster.is_none();
        if is_power_lost && is_still_bootstrapping {
            self.checker.bootstraps.check_and_record_pledge(&identity)?;
        }
        Ok(identity)
    }

    /// Handles a message of the bootstrap protocol. A member responds with the id of its cluster.
    pub(super) fn handle_hello(&mut self, index: HostIndex, hello: Hello) -> Result<(), Violation> {
        let host = &self.hosts[index];
        if host.bootstrap_node.is_some() {
            return self.call_bootstrap_node(index, |node, now| node.handle_hello(hello, now));
        }

        // Send the id of the existing cluster, so that the sender joins instead of starting one.
        let sender_has_cluster = hello.cluster.is_some();
        if !sender_has_cluster && host.is_up() {
            let response = hello_from_member(host, self.cluster, self.run.now_us);
            self.run.coverage.count_situation(Situation::MemberTellsFounder);
            self.send(index, Packet::Hello { to: hello.member.id, hello: Box::new(response) });
        }
        Ok(())
    }

    /// Records that a bootstrapping node now belongs to a cluster, either new or existing.
    pub(super) fn finish_bootstrap(
        &mut self,
        index: HostIndex,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // A late node finds a cluster that has started without it. The operator must add the node.
        let host = &mut self.hosts[index];
        if self.checker.bootstraps.joins_existing_cluster(host.id, cluster) {
            host.should_bootstrap = false;
            self.operator.start_maintenance();
            return Ok(());
        }

        host.has_bootstrapped = true;
        self.cluster = cluster;
        self.checker.bootstraps.record_cluster_start(host.id, cluster)
    }

    /// Repairs a bootstrap that is stuck, as an operator would.
    pub(super) fn resolve_bootstrap_conflicts(&mut self) -> Result<(), Violation> {
        if !self.is_bootstrapping() {
            return Ok(());
        }

        // Nodes that have promised to start different clusters would wait forever.
        for index in self.hosts.indexes() {
            let host = &self.hosts[index];
            let node_exists = |id| self.hosts.with_id(id).is_some();
            let is_stuck = host.should_bootstrap
                && self.checker.bootstraps.is_bootstrap_stuck(host.id, node_exists);
            if is_stuck {
                self.wipe_conflicting_node(index)?;
            }
        }

        // Some runs start one node more than the cluster needs, which can block the bootstrap too.
        self.remove_extra_node()
    }

    /// Stops the last bootstrapping node if one node more than planned has started.
    fn remove_extra_node(&mut self) -> Result<(), Violation> {
        // Some runs start one node too many on purpose. The simulated operator stops the last one.
        let node_count = self.bootstrap_node_count();
        let last_host = &self.hosts.as_slice()[node_count - 1];
        let has_started_too_many = node_count > self.initial_member_count();
        let still_takes_part = last_host.should_bootstrap;
        let has_operator_noticed =
            self.run.is_healed || self.run.now_us > EXTRA_NODE_NOTICED_AFTER_US;
        if !(has_started_too_many && still_takes_part && has_operator_noticed) {
            return Ok(());
        }

        // Keep the node if another node has already promised to start the cluster with it.
        if self.checker.bootstraps.is_in_any_agreement(last_host.id) {
            return Ok(());
        }
        self.stop_and_wipe(last_host.index)
    }

    /// Restarts a bootstrapping node with an empty disk, so that it forgets which cluster it promised to
    /// start.
    fn wipe_conflicting_node(&mut self, index: HostIndex) -> Result<(), Violation> {
        // Note for the coverage report that the founding nodes disagree on the cluster to start.
        self.run.coverage.count_situation(Situation::FoundersSplit);

        // With an empty disk, the node forgets which cluster it had promised to start.
        self.stop_and_wipe(index)?;
        let host = &mut self.hosts[index];
        host.should_be_member = true;

        if self.checker.bootstraps.has_cluster() {
            // Other nodes have started a cluster meanwhile, so the operator must add this node.
            self.operator.start_maintenance();
        } else {
            host.should_bootstrap = true;
        }
        self.schedule_start(index, SHORTEST_DELAY_US);
        Ok(())
    }

    /// Stops a node and replaces its disk with an empty one. The node does not restart.
    fn stop_and_wipe(&mut self, index: HostIndex) -> Result<(), Violation> {
        self.stop_node(index)?;
        let host = &mut self.hosts[index];
        host.replace_disk();
        host.should_be_member = false;
        host.cancel_scheduled_events();
        Ok(())
    }

    /// Checks that no node is left without a cluster after all faults were repaired.
    pub(super) fn check_bootstrapped(&self) -> Result<(), Violation> {
        if !self.is_bootstrapping() {
            return Ok(());
        }
        let waiting = self.hosts.iter().filter(|host| host.is_waiting_for_cluster());
        let names: Vec<_> = waiting.map(|host| NodeName(host.index).to_string()).collect();
        let names = names.join(", ");
        Err(FOUNDED_AFTER_HEALING.broken(format!("no cluster has started on {names}")))
    }
}

/// Returns the message with which a member reports its cluster to a bootstrapping node.
fn hello_from_member(host: &Host, cluster: ClusterId, now_us: u64) -> Hello {
    // A member does not want to found a new cluster, and has made no pledge (promise) to found one.
    Hello {
        member: host.member(),
        cluster: Some(cluster),
        wall: host.now(now_us).wall,
        founds: false,
        pledge: None,
    }
}

/// Returns a short hash of a bootstrap message, for the check that two runs are identical.
pub(crate) fn hello_fingerprint(hello: &Hello) -> u64 {
    let cluster_id = hello.cluster.map_or(0, |cluster| cluster.0);
    let pledge_hash = match &hello.pledge {
        Some(pledge) => pledge.cluster.0 ^ pledge.at.0,
        None => 0,
    };
    mix(cluster_id).wrapping_add(pledge_hash)
}
