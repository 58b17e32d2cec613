//! Starts, pauses and resumes the nodes of the simulated hosts, and replaces their disks.
//!
//! The simulator kills a process before it restarts it, so that all of its sockets are closed.
//! All random numbers in a node come from the seed of the run.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use madsim::runtime::Handle;
use plimsoll::crdt::{self, MemberId};
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::node::{ClusterNode, Disks, NetworkOptions, NodeOptions, RandomNumbers};
use plimsoll::raft::{ClusterId, RaftId};
use tokio::sync::oneshot;

use super::clock::BootClock;
use super::disk::HostDisk;
use super::event_log::EventKind;
use super::hosts::{CLUSTER_EPOCH, Host, HostRole, ProcessState, secret};
use super::observer::HostObserver;
use super::proxy::{client_listen_address, member_listen_address};
use super::runtime::{now_us, spawn_in};
use super::state::{RunState, SharedState};
use crate::names::NodeName;
use crate::promises::{NO_UNEXPECTED_STOP, start_violation};
use crate::rng::Rng;

/// Everything needed to start a node: its disks, its options, and its random ids and seed.
struct NodeConfig {
    disks: Disks<HostDisk>,
    options: NodeOptions,
    random_numbers: RandomNumbers,
}

impl SharedState {
    /// Starts a node on a host, unless the host is unused or its process already runs.
    pub fn start_node(&self, host_index: u8) {
        let state = &mut *self.lock();
        let host = &mut state.hosts[usize::from(host_index)];
        let is_already_started = host.process_state != ProcessState::Down;
        if is_already_started || host.role == HostRole::Spare {
            return;
        }

        // A crash clears all disk faults, but a full disk must stay full across a restart.
        if host.is_disk_full {
            host.set_disk_full(true);
        }
        host.process_state = ProcessState::Up;
        host.start_count += 1;
        let text = format_args!("starts (start {})", host.start_count);
        state.event_log.add(Some(host_index), EventKind::Major, text);

        let (close_sender, close_receiver) = oneshot::channel();
        host.close_sender = Some(close_sender);

        let process = host.process;
        let config = state.configure_node(host_index, self.clone());
        Handle::current().restart(process);
        spawn_in(process, self.clone().run_node(host_index, config, close_receiver));
    }

    /// Runs a node until it stops by itself, or until `close_receiver` asks it to close.
    async fn run_node(
        self,
        host_index: u8,
        config: NodeConfig,
        close_receiver: oneshot::Receiver<()>,
    ) {
        let NodeConfig { disks, options, random_numbers } = config;
        let mut node = match ClusterNode::open_on(disks, options, random_numbers).await {
            Ok(node) => node,
            Err(error) => {
                self.lock().handle_failed_start(host_index, &error.to_string());
                return;
            }
        };

        self.lock().host_mut(host_index).node_handle = Some(node.handle().clone());

        tokio::select! {
            biased;
            // The node has stopped by itself, for example after a disk error.
            result = node.ended() => {
                let reason = match result {
                    Ok(()) => "no reason given".to_owned(),
                    Err(error) => error.to_string(),
                };
                self.lock().handle_unrequested_stop(host_index, &reason);
            }
            _ = close_receiver => {
                self.lock().expect_farewell(host_index);
                node.close().await;
                let mut state = self.lock();
                state.host_mut(host_index).process_state = ProcessState::NodeClosedOnRequest;
                let text = format_args!("has closed as requested");
                state.event_log.add(Some(host_index), EventKind::Major, text);
            }
        }
    }
}

impl RunState {
    /// Returns the configuration of the node that is starting on a host.
    fn configure_node(&mut self, host_index: u8, shared: SharedState) -> NodeConfig {
        let host = &self.hosts[usize::from(host_index)];
        let host_seed = self.plan.fault_free_seed() ^ u64::from(host_index);
        let mut rng = Rng::for_purpose(host_seed, host.start_count);
        let random_numbers = RandomNumbers {
            // Raft ids start at 1. The node uses this one only if its disks are empty.
            id: RaftId(rng.next().max(1)),
            cluster: ClusterId(rng.next()),
            epoch: CLUSTER_EPOCH,
            seed: rng.next(),
        };

        // Remember the host of this id, so that failure reports can show its name instead.
        self.node_hosts.entry(random_numbers.id).or_insert(host.host_and_disks());

        let mut options = self.node_options(host);
        options.observer = Some(Arc::new(HostObserver {
            shared,
            host_index,
            disk_latency_us_min: self.plan.disk_us_min,
            disk_latency_us_max: self.plan.disk_us_max,
            latency_seed: rng.next(),
            disk_delay_us: Arc::clone(&host.disk_delay_us),
            batch_count: AtomicU64::new(0),
        }));
        // In half of the starts, the limit on standbys leaves room for all hosts and no more.
        options.standbys_max =
            self.hosts.len().saturating_sub(options.voters_max) + rng.pick(&[0, 4]);
        let disks = Disks { raft: host.raft_disk.clone(), crdt: Some(host.replica_disk.clone()) };
        NodeConfig { disks, options, random_numbers }
    }

    fn node_options(&self, host: &Host) -> NodeOptions {
        let plan = &self.plan;
        let size = |value: u64| usize::try_from(value).expect("the number is small");
        let expected_members = self.hosts.iter().filter(|host| host.role.should_be_member());
        let mut options = NodeOptions::alone(host.name(), host.clock.clone());
        options.monotonic = Arc::new(BootClock(options.monotonic, host.clock.clone()));
        options.network = Some(NetworkOptions {
            secret: secret(),
            listen: member_listen_address(host.index).to_string(),
            listen_clients: Some(client_listen_address(host.index).to_string()),
            advertise: host.address(),
            join: expected_members.map(Host::address).collect(),
        });

        // The initial nodes bootstrap ("found") the cluster together. All other nodes join later.
        options.bootstrap_expect = size(plan.nodes);
        options.may_create_cluster = host.role == HostRole::Bootstrapper;

        options.raft = plan.options_of(host.index);
        options.storage = plan.storage_options();
        options.crdt = crdt::Options {
            tombstones_max: size(plan.tombstones_max),
            chunk_bytes: size(plan.chunk_bytes),
            ..crdt::Options::default()
        };
        options.crdt_snapshot_bytes_min = plan.record_bytes_max;
        // The clients use both kinds of their namespaces, so those can't be in the configuration.
        let configured = Keyspace::new("configured").expect("the name is valid");
        options.namespaces.insert(configured, ReplicaKind::Durable);

        // With membership rules, the leader picks a limited number of voters. Otherwise, all vote.
        if let Some(rules) = self.membership_rules {
            options.is_eligible = rules.is_eligible(host.index);
            options.failure_domain = Some(rules.failure_domain(host.index));
            options.voters_max = rules.voters_max;
            options.failure_timeout_ms = rules.failure_timeout_ms;
        } else {
            options.voters_max = size(plan.nodes + plan.spares);
        }
        options
    }

    fn expect_farewell(&mut self, host_index: u8) {
        let disks = self.host(host_index).host_and_disks();
        for (id, _) in self.node_hosts.iter().filter(|(_, of_node)| **of_node == disks) {
            self.replica_checker.removals.exempt(MemberId(id.0));
        }
    }

    fn handle_failed_start(&mut self, host_index: u8, reason: &str) {
        // A node may fail to start only if the simulator has injected a disk fault.
        if !self.host(host_index).has_disk_fault {
            let details = format!("{} does not start: {reason}", NodeName(host_index));
            self.record_violation(start_violation(&details));
        }
        self.record_stopped_node(host_index, reason);
    }

    fn handle_unrequested_stop(&mut self, host_index: u8, reason: &str) {
        // A node may stop by itself only if the simulator has injected a disk fault.
        if !self.host(host_index).has_disk_fault {
            let details = format!("{} stopped: {reason}", NodeName(host_index));
            self.record_violation(NO_UNEXPECTED_STOP.broken(details));
        }
        self.record_stopped_node(host_index, reason);
    }

    /// Records that a node has stopped by itself, or has failed to start.
    fn record_stopped_node(&mut self, host_index: u8, reason: &str) {
        self.host_mut(host_index).process_state = ProcessState::NodeStoppedByItself;
        let text = format_args!("has stopped: {reason}");
        self.event_log.add(Some(host_index), EventKind::Major, text);
    }

    /// Replaces both disks of a host with empty ones.
    pub fn replace_disks(&mut self, host_index: u8) {
        let host = self.host_mut(host_index);
        host.raft_disk = HostDisk::default();
        host.replica_disk = HostDisk::default();
        host.replaced_disks += 1;
        host.disks_replaced_at_us = Some(now_us());
        self.replica_checker.lose_replica(host_index, ReplicaKind::Durable);
    }

    /// Erases a host's CRDT replicas by giving them a new, empty disk.
    ///
    /// The old disk also stored the replicas' logical clock, so new writes may get smaller
    /// timestamps than earlier writes.
    pub fn replace_replica_disk(&mut self, host_index: u8) {
        self.host_mut(host_index).replica_disk = HostDisk::default();
        self.replica_checker.lose_replica(host_index, ReplicaKind::Durable);
        self.replica_checker.forget_last_timestamps(host_index);
    }

    /// Pauses a process until [`Self::resume`].
    pub fn pause(&mut self, host_index: u8) {
        let host = self.host_mut(host_index);
        host.is_paused = true;
        Handle::current().pause(host.process);
    }

    /// Resumes a process. Does nothing if it is not paused.
    pub fn resume(&mut self, host_index: u8) {
        let host = self.host_mut(host_index);
        if host.is_paused {
            host.is_paused = false;
            host.last_resumed_at_us = now_us();
            Handle::current().resume(host.process);
            let text = format_args!("continues after a pause");
            self.event_log.add(Some(host_index), EventKind::Major, text);
        }
    }
}
