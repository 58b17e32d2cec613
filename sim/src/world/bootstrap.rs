//! Bootstraps a simulated cluster from nodes with empty disks, while faults occur.
//!
//! This module does the work of the production driver until a node is a member. A *founder* is a
//! node that belongs to no cluster yet. Founders exchange *hellos*, messages that contain their
//! cluster and their pledge. A *pledge* is the durable agreement to start a cluster with a fixed
//! list of members. A member answers a hello with its cluster, and the founder then joins it.
//!
//! The simulator knows what each disk contains, and compares this with everything that a node sends
//! or does.
//!
//! Each founder expects a fixed number of nodes. In some runs, one more node starts. The founders
//! may then pledge to different lists. As the manual asks, a simulated operator removes the surplus
//! node and empties the data directories of nodes whose pledges conflict.

use plimsoll::raft::{Bootstrap, ClusterId, Hello, Identity, Now};
use plimsoll::storage::{MemDisk, Storage};

use super::disk::{DOWN_MIN_MS, end_process, set_fault};
use super::founder::{Founder, FounderState};
use super::network::Packet;
use super::{Event, Host, SHORTEST_DELAY_US, World};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::faults::{Fault, FaultKind};
use crate::invariants::{FOUNDED_AFTER_HEALING, Violation, disk_does_not_open};
use crate::names::NodeName;
use crate::rng::mix;
use crate::trace::EventKind;

impl World {
    /// Schedules the start of the nodes that will bootstrap the cluster together. They start at
    /// different times, on empty disks.
    pub(super) fn schedule_founders(&mut self) {
        // In this run, the cluster does not exist yet. Some nodes with empty disks, the founders,
        // have to start it together.
        let count = self.founder_count();
        for host in &mut self.hosts[..count] {
            host.should_be_member = true;
            host.is_founder = true;
            let mut rng = self.run.rng_for(Subject::Start { node: host.index, n: 0 });
            let at_us = rng.below(STARTS_WITHIN_US);
            self.queue.push(at_us, Event::Start { host: host.index, generation: 0 });
        }
    }

    /// Returns the number of nodes that start in order to bootstrap the cluster: the expected
    /// number, and one more in some runs.
    fn founder_count(&self) -> usize {
        let surplus = self.run.plan.founding.saturating_sub(1);
        let count = usize::try_from(self.run.plan.nodes + surplus).expect("a world has few nodes");
        count.min(self.hosts.len())
    }

    /// Returns true while at least one of the nodes that bootstrap the cluster is no member yet.
    pub(super) fn is_bootstrapping(&self) -> bool {
        self.hosts.iter().any(|host| host.should_be_member && host.is_waiting_for_cluster())
    }

    /// Starts a node that belongs to no cluster.
    pub(super) fn start_founder(
        &mut self,
        index: u8,
        storage: Storage<MemDisk>,
        identity: Identity,
    ) -> Result<(), Violation> {
        // This node belongs to no cluster yet. It is a *founder*: it looks for other founders, to
        // start a new cluster together with them. Before that, each of them saves a *pledge*, the
        // final agreement to start a cluster with certain members. After a restart, the disk may
        // already contain this pledge.
        self.checker.bootstraps.record_identity(&identity)?;
        let has_pledged = identity.pledge.is_some();
        if has_pledged {
            self.run.coverage.mark(Mark::PledgedStart);
        }

        // Start the process of the founder, and the timer that drives it.
        let host = &mut self.hosts[usize::from(index)];
        host.starts += 1;
        host.generation += 1;
        host.storage = Some(storage);
        let generation = host.generation;
        let first_tick_us = host.clock.after(self.run.now_us, self.run.plan.tick_ms * 1_000);
        self.queue.push(first_tick_us, Event::Tick { host: index, generation });
        let founding = self.create_founding(index, identity);
        self.hosts[usize::from(index)].founder = Some(Founder::new(founding));

        let event = EventKind::Start { start: u64::from(generation), last: 0 };
        self.run.record_and_hash(Some(index), event, u64::from(has_pledged));
        self.process_founder_outputs(index)
    }

    /// Creates the bootstrap algorithm of the engine for a node that has just started.
    fn create_founding(&self, index: u8, identity: Identity) -> Bootstrap {
        // One of the nodes will propose the new cluster, with a random id and a random epoch.
        let host = &self.hosts[usize::from(index)];
        let mut rng = self.run.rng_for(Subject::Start { node: index, n: host.starts });
        let new_cluster = (ClusterId(rng.next()), rng.next());

        // Each node knows the addresses of all others. The cluster starts with a fixed number of
        // nodes, and in some runs there is one more.
        let expected = usize::try_from(self.run.plan.nodes).expect("a world has few nodes");
        let mut founding =
            Bootstrap::new(host.member(), identity, expected, new_cluster, HELLO_VALID_MS);
        for peer in &self.hosts[..self.founder_count()] {
            founding.handle_peer(peer.member());
        }
        founding
    }

    /// Passes a message or a timer tick to a node that belongs to no cluster yet, and carries out
    /// the outputs of the node.
    pub(super) fn call_founder(
        &mut self,
        index: u8,
        input: impl FnOnce(&mut Bootstrap, Now),
    ) -> Result<(), Violation> {
        // A founder belongs to no cluster yet. It looks for others with which to start one.
        let host = &mut self.hosts[usize::from(index)];
        let now = host.now(self.run.now_us);
        let Some(founder) = host.founder.as_mut() else { return Ok(()) };
        input(&mut founder.founding, now);
        self.process_founder_outputs(index)
    }

    /// Sends the messages of a node that belongs to no cluster yet, and schedules the save of its
    /// new state.
    fn process_founder_outputs(&mut self, index: u8) -> Result<(), Violation> {
        // A founder looks for others with which to start a cluster. It sends them *hellos*, which
        // contain what the founder has agreed to so far.
        let host = &mut self.hosts[usize::from(index)];
        let now = host.now(self.run.now_us);
        let Some(founder) = host.founder.as_mut() else { return Ok(()) };
        let unsaved_state = founder.next_unsaved_state(host.id, now);
        let mut hellos = Vec::new();
        while let Some(hello) = founder.founding.poll_transmit() {
            hellos.push(hello);
        }

        if unsaved_state.is_some() {
            founder.unsaved_state = unsaved_state;
            self.schedule_founder_save(index);
        }
        for (receiver, hello) in hellos {
            self.checker.bootstraps.check_hello(&hello)?;
            self.send(index, Packet::Hello { to: receiver.id, hello: Box::new(hello) });
        }
        Ok(())
    }

    /// Schedules the disk operation that saves the state of a node without a cluster.
    fn schedule_founder_save(&mut self, index: u8) {
        let subject = self.run.next_disk_operation(index);
        let host = &self.hosts[usize::from(index)];
        let duration_us = self.run.disk_duration_us(subject) + host.disk_delay_us;
        let save = Event::SaveFounderState { host: index, generation: host.generation };
        self.queue.push(self.run.now_us + duration_us, save);
    }

    /// Saves the state of a node that belongs to no cluster yet: its agreement to start one with
    /// others, or the id of the cluster that it is about to join.
    ///
    /// Once the id of a cluster is saved, the node runs as a member of that cluster.
    pub(super) fn save_founder_state(&mut self, index: u8) -> Result<(), Violation> {
        // A founder is a node that belongs to no cluster yet, and wants to start one with others.
        // It must save each step before it continues. The first step is its *pledge*: the final
        // agreement to start a new cluster with a fixed list of members.
        let host = &self.hosts[usize::from(index)];
        if host.is_paused() {
            let generation = host.generation;
            self.postpone(index, Event::SaveFounderState { host: index, generation });
            return Ok(());
        }

        // A random fault may interrupt the disk operation.
        let subject = self.run.next_disk_operation(index);
        let fault = self.run.draw_disk_fault(index, subject, FOUNDER_FAULT_FACTOR);
        let host = &mut self.hosts[usize::from(index)];
        let Some(founder) = host.founder.as_mut() else { return Ok(()) };
        let Some(state) = founder.unsaved_state.take() else { return Ok(()) };
        let storage = host.storage.as_mut().expect("a node that runs has a storage");
        if let Some(fault) = fault {
            set_fault(storage.disk_mut(), fault);
        }
        if state.save(storage).is_err() {
            return self.handle_founder_storage_error(index, fault);
        }

        // After its pledge, the founder waits until the others have made the same one. Once it
        // belongs to a cluster, it becomes a member.
        let cluster_number = |identity: &Identity| identity.cluster.map_or(0, |cluster| cluster.0);
        match state {
            FounderState::Pledged(identity) => {
                self.checker.bootstraps.record_identity(&identity)?;
                let pledged_cluster = identity.pledge.map_or(0, |pledge| pledge.cluster.0);
                let event = EventKind::Word("has saved its pledge");
                self.run.record_and_hash(Some(index), event, pledged_cluster);
                self.call_founder(index, Bootstrap::handle_saved)
            }
            FounderState::InNewCluster(identity, ..) => {
                let event = EventKind::Word("starts the new cluster");
                self.run.record_and_hash(Some(index), event, cluster_number(&identity));
                self.become_member(index)
            }
            FounderState::InExistingCluster(identity) => {
                let event = EventKind::Word("joins the existing cluster");
                self.run.record_and_hash(Some(index), event, cluster_number(&identity));
                self.run.coverage.mark(Mark::JoinsInstead);
                self.become_member(index)
            }
        }
    }

    /// Restarts a node that has just saved the id of its cluster. The node then runs as a member.
    fn become_member(&mut self, index: u8) -> Result<(), Violation> {
        let host = &mut self.hosts[usize::from(index)];
        host.founder = None;
        host.disk = host.storage.take().map(Storage::into_disk);
        self.start(index)
    }

    /// Ends a node that belongs to no cluster yet, because its disk or the power has failed. The
    /// node restarts after a while.
    fn handle_founder_storage_error(
        &mut self,
        index: u8,
        fault: Option<Fault>,
    ) -> Result<(), Violation> {
        // A disk operation of a simulated node has failed, and its process ends. A power failure
        // does not count as a failure of the storage.
        let is_power_failure = fault.is_some_and(|fault| fault.kind == FaultKind::CrashInWrite);
        if !is_power_failure {
            self.run.coverage.mark(Mark::StorageStopped);
        }

        // The field `set` of these faults is a seed. It decides which unsynced data survives.
        let crash_seed = fault.map_or(0, |fault| fault.set);
        let down_ms = fault.map_or(0, |fault| fault.for_ms).max(DOWN_MIN_MS);
        self.crash_founder(index, crash_seed, Some(down_ms * 1_000))
    }

    /// Ends the process of a node that belongs to no cluster yet. `crash_seed` decides which
    /// unsynced data survives.
    ///
    /// The node restarts after `down_us` microseconds, or stays down if that is None.
    pub(super) fn crash_founder(
        &mut self,
        index: u8,
        crash_seed: u64,
        down_us: Option<u64>,
    ) -> Result<(), Violation> {
        // This node belongs to no cluster yet, and crashes. The crash seed decides whether the
        // power fails too, and which unsynced data then survives.
        let host = &mut self.hosts[usize::from(index)];
        host.founder = None;
        host.generation += 1;
        host.inbox = None;
        let storage = host.storage.take().expect("a node that runs has a storage");
        let mut disk = storage.into_disk();
        let is_power_lost = end_process(&mut disk, crash_seed);
        host.disk = Some(disk.clone());

        // The node may have agreed to start a cluster with certain others. This pledge is final, so
        // a power failure must not remove it from the disk. If only the process ended, the pledge
        // may not be synced yet. The next start syncs it, and then checks it in the same way.
        let opened = Storage::open(disk, self.run.plan.storage_options());
        let (_, recovered) = opened.map_err(|why| disk_does_not_open(index, &why))?;
        let identity = self.recover_identity(index, &recovered)?;
        if is_power_lost && identity.cluster.is_none() {
            self.checker.bootstraps.record_identity(&identity)?;
        }

        if let Some(down_us) = down_us {
            self.schedule_start(index, down_us);
        }
        self.run.coverage.mark(Mark::CrashInFounding);
        self.set_disturbed_until(self.run.now_us);
        let event = match (is_power_lost, identity.pledge.is_some()) {
            (true, true) => "loses power before it joins a cluster; its disk kept a pledge",
            (true, false) => "loses power before it joins a cluster; its disk has no pledge",
            (false, _) => "is killed before it joins a cluster",
        };
        self.run.record_and_hash(Some(index), EventKind::Word(event), crash_seed);
        Ok(())
    }

    /// Handles a message from a node without a cluster. A member responds with its cluster.
    pub(super) fn handle_hello(&mut self, index: u8, hello: Hello) -> Result<(), Violation> {
        // A node without a cluster sends hellos to find the others. If a member receives one, the
        // node must join the cluster of that member.
        let host = &self.hosts[usize::from(index)];
        if host.founder.is_some() {
            return self.call_founder(index, |founding, now| founding.handle_hello(hello, now));
        }
        if hello.cluster.is_none() && host.is_up() {
            let response = Hello {
                member: host.member(),
                cluster: Some(self.cluster),
                pledge: None,
                wall: host.now(self.run.now_us).wall,
                founds: false,
            };
            self.run.coverage.mark(Mark::MemberTellsFounder);
            let to = hello.member.id;
            self.send(index, Packet::Hello { to, hello: Box::new(response) });
        }
        Ok(())
    }

    /// Records that a node without a cluster now belongs to one: either to a new cluster, which it
    /// has started together with other nodes, or to an existing one.
    pub(super) fn finish_bootstrap(
        &mut self,
        index: u8,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        // The nodes of this simulated run start with empty disks, and have to create a cluster
        // together. This one has just saved the id of its cluster. It may have been late, and have
        // found a cluster that the others had already created.
        let host = &mut self.hosts[usize::from(index)];
        let was_late = self.checker.bootstraps.joins_existing_cluster(host.id, cluster);
        if was_late {
            // The cluster does not have this node as a member yet. The simulated operator adds it.
            host.is_founder = false;
            self.operator.activate();
            return Ok(());
        }

        // The cluster is new, and the node is one of its first members.
        host.has_bootstrapped = true;
        self.cluster = cluster;
        self.checker.bootstraps.check_new_cluster(host.id, cluster)
    }

    /// Repairs a bootstrap that cannot succeed by itself, as an operator would.
    ///
    /// Nodes that have agreed to different lists of members get empty disks, so that they can agree
    /// again. If more nodes than expected have started, the additional one is removed.
    pub(super) fn resolve_bootstrap_conflicts(&mut self) -> Result<(), Violation> {
        // In some runs, the nodes have to start the cluster by themselves while faults occur.
        if !self.is_bootstrapping() {
            return Ok(());
        }

        // Each node first agrees for good to a list of members (its *pledge*). The cluster starts
        // once all nodes on the list have agreed to the same one. If two of them have agreed to
        // different lists, they wait forever. The simulated operator then empties their disks, so
        // that they can agree again.
        for index in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
            let host = &self.hosts[usize::from(index)];
            let is_in_use = |id| self.host_with_id(id).is_some();
            if host.is_founder && self.checker.bootstraps.is_pledge_void(host.id, is_in_use) {
                self.reset_founder(index)?;
            }
        }
        self.remove_surplus_founder()
    }

    /// Removes the additional node if more nodes than expected have started in order to bootstrap
    /// the cluster.
    fn remove_surplus_founder(&mut self) -> Result<(), Violation> {
        // A new cluster starts with a fixed number of nodes. In some runs, the simulator starts one
        // more, as a careless operator might do.
        let last = self.founder_count() - 1;
        let host = &self.hosts[last];
        let is_surplus = last as u64 >= self.run.plan.nodes && host.is_founder;

        // The operator notices the mistake after a while. The node may stay if another one has
        // already agreed to start the cluster with it.
        let is_due = self.run.is_healed || self.run.now_us > SURPLUS_RUNS_US;
        if is_surplus && is_due && !self.checker.bootstraps.is_in_any_pledge(host.id) {
            self.remove_founder(host.index)?;
        }
        Ok(())
    }

    /// Empties the disk of a node that has agreed to start a cluster with others that have agreed
    /// to start a different one. The node then restarts and can agree again.
    fn reset_founder(&mut self, index: u8) -> Result<(), Violation> {
        // This node and others have agreed to start different clusters. Each agreement is final, so
        // none of these clusters can ever start. The simulated operator empties the disk of the
        // node, which thereby forgets its agreement, and starts it again.
        self.run.coverage.mark(Mark::FoundersSplit);
        self.remove_founder(index)?;
        let host = &mut self.hosts[usize::from(index)];
        host.should_be_member = true;

        // If other nodes have started a cluster meanwhile, the operator adds this node to it.
        // Otherwise, the node tries again to start one with the others, as a founder.
        let has_cluster = self.checker.bootstraps.has_cluster();
        host.is_founder = !has_cluster;
        self.schedule_start(index, SHORTEST_DELAY_US);
        if has_cluster {
            self.operator.activate();
        }
        Ok(())
    }

    /// Stops a node that belongs to no cluster, and does not restart it. Its host gets an empty
    /// disk, so that a new node can start there later.
    fn remove_founder(&mut self, index: u8) -> Result<(), Violation> {
        self.stop_node(index)?;
        let host = &mut self.hosts[usize::from(index)];
        host.replace_disk();
        host.should_be_member = false;
        host.generation += 1;
        Ok(())
    }

    /// Checks that the bootstrap has succeeded after the repair of all faults: no node is left
    /// without a cluster.
    pub(super) fn check_bootstrapped(&self) -> Result<(), Violation> {
        // The nodes had to start a cluster together while faults occurred. All faults are repaired
        // now, so no node may still wait for a cluster.
        if !self.is_bootstrapping() {
            return Ok(());
        }
        let waiting = self.hosts.iter().filter(|host| host.is_waiting_for_cluster());
        let names: Vec<_> = waiting.map(|host| NodeName(host.index).to_string()).collect();
        let names = names.join(", ");
        Err(FOUNDED_AFTER_HEALING.broken(format!("no cluster has started on {names}")))
    }
}

impl Host {
    /// Returns true if the node takes part in a bootstrap that has not ended for it.
    const fn is_waiting_for_cluster(&self) -> bool {
        self.is_founder && !self.has_bootstrapped
    }
}

/// Returns a number for a *hello*, the message with which nodes without a cluster find each other.
///
/// The simulator hashes all events of a run. This number represents the message in the hash, so
/// different hellos usually have different numbers.
pub(crate) fn number_of(hello: &Hello) -> u64 {
    let cluster = hello.cluster.map_or(0, |cluster| cluster.0);
    let pledge = hello.pledge.as_ref().map_or(0, |pledge| pledge.cluster.0 ^ pledge.at.0);
    mix(cluster).wrapping_add(pledge)
}

/// Time after which a silent node no longer counts as present during the bootstrap, in
/// milliseconds.
const HELLO_VALID_MS: u64 = 1_000;
/// Time after which the operator removes a node that the new cluster does not expect, in
/// microseconds.
const SURPLUS_RUNS_US: u64 = 10_000_000;
/// Time within which all nodes that bootstrap the cluster start, in microseconds.
const STARTS_WITHIN_US: u64 = 2_000_000;
/// Disk faults are this many times as likely on a node that belongs to no cluster yet. It writes to
/// its disk only about twice, so faults would otherwise be too rare.
const FOUNDER_FAULT_FACTOR: u32 = 40;
