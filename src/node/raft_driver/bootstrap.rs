//! Bootstraps a new cluster together with other nodes, or finds an existing one to join.
//!
//! [`Bootstrap`] implements the protocol. This module connects it to the network, the clock and the
//! disk. It saves each decision of the protocol before it sends a message that depends on it.
//!
//! In this protocol, each node regularly sends a *hello* to the others: a message with its name,
//! its address and its cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, info};

use super::Driver;
use crate::node::async_storage::run_blocking;
use crate::node::driver_inbox::{DetailedStatus, Input, PendingRequest};
use crate::node::events::NODE;
use crate::node::frames::Frame;
use crate::protocol::{NodeStatus, Phase};
use crate::raft::{Bootstrap, BootstrapStatus, Failure, FailureReason, Identity};
use crate::storage::{Recovered, SharedDisk, SnapshotMeta, Storage, StorageOptions};

/// Time between two messages in which this node introduces itself to the others, in milliseconds.
const HELLO_INTERVAL_MS: u64 = 100;
/// Time in milliseconds after which a silent node is considered gone while a cluster is being formed.
const PEER_TIMEOUT_MS: u64 = 2_000;

/// Everything that a node needs to start as a member of its cluster.
pub(super) struct MemberStart<D> {
    pub storage: Storage<D>,
    /// Snapshot and log entries that were read from the storage.
    pub recovered: Recovered,
    /// Address of a member to send the join request to. None unless this node has just found its cluster.
    pub join_address: Option<String>,
    /// Requests that arrived before the node had a cluster.
    pub pending_requests: Vec<PendingRequest>,
}

impl<D> MemberStart<D> {
    pub const fn after_restart(storage: Storage<D>, recovered: Recovered) -> Self {
        Self { storage, recovered, join_address: None, pending_requests: Vec::new() }
    }
}

/// Result of a bootstrap: this node has created a new cluster, or discovered an existing one.
struct BootstrapResult {
    /// Identity of this node in the cluster.
    identity: Identity,
    /// First snapshot of a new cluster. None if the cluster exists already.
    snapshot: Option<(SnapshotMeta, Bytes)>,
    /// Address of the member that reported an existing cluster. None if the cluster is new.
    join_address: Option<String>,
}

impl Driver {
    /// Waits until this node has created or discovered a cluster. Returns None if the node is
    /// stopped before that.
    ///
    /// # Errors
    /// Returns the reason if a disk fails.
    pub(super) async fn bootstrap<D: SharedDisk + Send + 'static>(
        &mut self,
        mut storage: Storage<D>,
    ) -> Result<Option<MemberStart<D>>, String> {
        let mut bootstrap = self.new_bootstrap();
        let mut pending_requests = Vec::new();
        let mut logged_status = None;
        let mut ticks = interval(Duration::from_millis(HELLO_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.fail_expired_requests(&mut pending_requests);
                    self.send_hellos(&mut bootstrap);
                }
                input = self.inbox.recv() => match input {
                    None | Some(Input::Stop) => {
                        fail_requests(pending_requests, &FailureReason::Stopped);
                        return Ok(None);
                    }
                    Some(Input::ReplicasFailed(why)) => {
                        fail_requests(pending_requests, &FailureReason::Stopped);
                        return Err(why);
                    }
                    Some(Input::Request(request)) => pending_requests.push(request),
                    Some(input) => self.handle_bootstrap_input(input, &mut bootstrap),
                }
            }

            // The node may agree to only one new cluster. The agreement must be durable before
            // another node learns of it.
            while let Some(identity) = bootstrap.poll_save() {
                storage = save(storage, identity, None).await?;
                bootstrap.handle_saved(self.now());
            }

            let status = bootstrap.status(self.now());
            if logged_status.as_ref() != Some(&status) {
                self.log_status(&status);
                logged_status = Some(status.clone());
            }

            // Once there is a cluster, the node starts from its storage, as after a restart.
            let Some(result) = self.bootstrap_result(&bootstrap, status) else { continue };
            let BootstrapResult { identity, snapshot, join_address } = result;
            storage = save(storage, identity.clone(), snapshot).await?;
            self.identity = identity;
            let (storage, recovered) = reopen(storage, self.options.storage).await?;
            return Ok(Some(MemberStart { storage, recovered, join_address, pending_requests }));
        }
    }

    fn new_bootstrap(&self) -> Bootstrap {
        let own_member = self.own_member();
        let identity = self.identity.clone();

        // A node that must not found (create) a cluster waits for an existing one.
        let may_create_cluster = self.options.may_found;
        if !may_create_cluster {
            return Bootstrap::joining(own_member, identity, PEER_TIMEOUT_MS);
        }

        // The random ids were drawn at startup. They are used only if this node proposes a cluster.
        let new_cluster = (self.random.cluster, self.random.epoch);
        let expected_nodes = self.options.bootstrap_expect;
        Bootstrap::new(own_member, identity, expected_nodes, new_cluster, PEER_TIMEOUT_MS)
    }

    /// Handles greetings from other nodes and status requests during the bootstrap.
    fn handle_bootstrap_input(&mut self, input: Input, bootstrap: &mut Bootstrap) {
        match input {
            Input::Hello(hello) => bootstrap.handle_hello(hello, self.now()),
            Input::Connected(id, address) => {
                // There is no member list yet.
                let listed_address = None;
                self.links.handle_peer_connected(id, address, listed_address);
            }
            Input::Status(response_sender) => {
                // The status calls a node that is still bootstrapping "founding".
                let phase = Phase::Founding(bootstrap.status(self.now()));
                let status = NodeStatus { name: self.options.name.clone(), phase, crdt: None };
                let _ = response_sender.send(DetailedStatus::without_raft(status));
            }
            // Only a member can handle the other inputs, such as Raft messages.
            _ => {}
        }
    }

    /// Returns the result of the bootstrap, or None while it is still in progress.
    fn bootstrap_result(
        &self,
        bootstrap: &Bootstrap,
        status: BootstrapStatus,
    ) -> Option<BootstrapResult> {
        // The cluster exists already. This node will ask the member that responded to add it.
        if let BootstrapStatus::Join { cluster, via } = status {
            let identity = Identity { cluster: Some(cluster), ..self.identity.clone() };
            return Some(BootstrapResult {
                identity,
                snapshot: None,
                join_address: Some(via.address),
            });
        }

        // A new cluster exists once all expected nodes have agreed to it. Until then, return None.
        let (identity, snapshot_meta, snapshot) = bootstrap.initial_state()?;
        let cluster = identity.cluster.expect("the node now belongs to a cluster");
        info!(target: NODE, node = self.options.name, %cluster, "has bootstrapped a cluster");
        let snapshot = Some((snapshot_meta, snapshot));
        Some(BootstrapResult { identity, snapshot, join_address: None })
    }

    /// Logs the progress of the bootstrap.
    fn log_status(&self, status: &BootstrapStatus) {
        let node = &self.options.name;
        match status {
            BootstrapStatus::Waiting { seen } => {
                let expected = self.options.bootstrap_expect;
                info!(target: NODE, node, seen, expected, "waits for other nodes to bootstrap a cluster");
            }
            BootstrapStatus::Pledged { agreed } => {
                // `agreed` counts the nodes that have committed to the same new cluster.
                info!(target: NODE, node, agreed, "bootstraps a cluster with other nodes");
            }
            BootstrapStatus::Split => error!(
                target: NODE,
                node,
                "bootstrap cannot continue: nodes have agreed to different clusters; empty the data \
                 directories of the nodes in all but one of them"
            ),
            BootstrapStatus::Join { cluster, via } => {
                info!(target: NODE, node, %cluster, via = via.name, "joins a cluster");
            }
        }
    }

    /// Sends a hello (this node's name and address) to every known peer and seed address.
    fn send_hellos(&mut self, bootstrap: &mut Bootstrap) {
        let now = self.now();
        let hello_for_seeds = bootstrap.hello(now);

        // Greet the peers that the bootstrap protocol already knows.
        bootstrap.handle_tick(now);
        let mut greeted_addresses = BTreeSet::new();
        while let Some((peer, hello)) = bootstrap.poll_transmit() {
            self.links.send_frame(&peer.address, Frame::Hello(hello));
            greeted_addresses.insert(peer.address);
        }

        // Look for further peers at the remaining seed addresses.
        for address in self.seed_addresses().difference(&greeted_addresses) {
            self.links.send_frame(address, Frame::Hello(hello_for_seeds.clone()));
        }
    }

    /// Returns the configured join addresses and the addresses that gossip has discovered.
    ///
    /// Thanks to gossip, one address that all nodes have configured is enough to connect them all.
    fn seed_addresses(&self) -> BTreeSet<String> {
        let mut addresses = BTreeSet::new();
        if let Some(network) = &self.options.network {
            addresses.extend(network.join.clone());
        }
        if let Some(gossip) = &*self.gossip.borrow() {
            addresses.extend(gossip.live_addresses());
        }
        addresses
    }

    /// Fails the requests whose deadline has passed, and those whose caller no longer waits.
    fn fail_expired_requests(&self, requests: &mut Vec<PendingRequest>) {
        let now_ms = self.now().monotonic_ms;
        let has_expired = |request: &mut PendingRequest| {
            request.deadline_ms <= now_ms || request.response_sender.is_closed()
        };
        fail_requests(requests.extract_if(.., has_expired), &FailureReason::NoLeader);
    }
}

/// Fails each request with `reason`, and reports to its caller that the request had no effect.
fn fail_requests(requests: impl IntoIterator<Item = PendingRequest>, reason: &FailureReason) {
    for request in requests {
        let _ = request.response_sender.send(Err(Failure::without_effect(reason.clone())));
    }
}

/// Saves the snapshot, if there is one, and then this node's identity (such as its node and cluster ids).
async fn save<D: SharedDisk + Send + 'static>(
    mut storage: Storage<D>,
    identity: Identity,
    snapshot: Option<(SnapshotMeta, Bytes)>,
) -> Result<Storage<D>, String> {
    run_blocking(move || {
        // Save the identity last: once it names a cluster, the data of that cluster must exist.
        if let Some((meta, bytes)) = &snapshot {
            storage.save_snapshot(*meta, bytes)?;
        }
        storage.save_identity(&identity.encode())?;
        Ok(storage)
    })
    .await
}

/// Opens the storage again, to recover the state exactly as after a restart.
async fn reopen<D: SharedDisk + Send + 'static>(
    storage: Storage<D>,
    options: StorageOptions,
) -> Result<(Storage<D>, Recovered), String> {
    run_blocking(move || Storage::open(storage.into_disk(), options)).await
}
