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
use crate::node::driver_inbox::{DetailedStatus, Input};
use crate::node::events::NODE;
use crate::node::frames::Frame;
use crate::protocol::{NodeStatus, Phase};
use crate::raft::{Bootstrap, BootstrapStatus, ClusterId, Failure, FailureReason, Identity};
use crate::storage::{Recovered, SharedDisk, SnapshotMeta, Storage, StorageOptions};

/// Time between two messages in which this node introduces itself to the others, in milliseconds.
const TICK_MS: u64 = 100;
/// Time after which a node that sends no messages no longer counts as present, in milliseconds.
const PEER_TIMEOUT_MS: u64 = 2_000;

/// Result of a bootstrap. The node has either created a cluster with other nodes, or found one to
/// join.
pub(super) struct BootstrapResult<D> {
    pub storage: Storage<D>,
    /// Content of the storage, from which the Raft node starts.
    pub recovered: Recovered,
    /// Address of the member that reported an existing cluster. None if the cluster is new.
    pub introducer: Option<String>,
    /// Requests that arrived before there was a cluster.
    pub requests: Vec<Input>,
}

/// State to save before this node starts in its cluster.
struct InitialState {
    /// Identity of this node in the cluster.
    identity: Identity,
    /// First snapshot of a new cluster. None if the cluster exists already.
    snapshot: Option<(SnapshotMeta, Bytes)>,
    /// Address of the member that reported an existing cluster. None if the cluster is new.
    introducer: Option<String>,
}

impl Driver {
    /// Waits until this node has created or found a cluster. Returns None if the node is stopped
    /// before that.
    ///
    /// `new_cluster` contains a random id and epoch for the case that this node creates a cluster.
    ///
    /// # Errors
    /// Returns the reason if a disk fails.
    pub(super) async fn bootstrap<D: SharedDisk + Send + 'static>(
        &mut self,
        mut storage: Storage<D>,
        new_cluster: (ClusterId, u64),
    ) -> Result<Option<BootstrapResult<D>>, String> {
        let mut bootstrap = self.new_bootstrap(new_cluster);
        let mut requests = Vec::new();
        let mut logged_status = None;
        let mut ticks = interval(Duration::from_millis(TICK_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.fail_expired(&mut requests);
                    self.send_hellos(&mut bootstrap);
                }
                input = self.inbox.recv() => match input {
                    None | Some(Input::Stop) => {
                        fail_requests(requests, &FailureReason::Stopped);
                        return Ok(None);
                    }
                    Some(Input::ReplicasFailed(why)) => {
                        fail_requests(requests, &FailureReason::Stopped);
                        return Err(why);
                    }
                    Some(input @ Input::Request { .. }) => requests.push(input),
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
            let Some(initial) = self.initial_state(&bootstrap, status) else { continue };
            let InitialState { identity, snapshot, introducer } = initial;
            storage = save(storage, identity.clone(), snapshot).await?;
            self.identity = identity;
            let (storage, recovered) = reopen(storage, self.options.storage).await?;
            return Ok(Some(BootstrapResult { storage, recovered, introducer, requests }));
        }
    }

    fn new_bootstrap(&self, new_cluster: (ClusterId, u64)) -> Bootstrap {
        let (own, identity) = (self.own_member(), self.identity.clone());
        if !self.options.may_found {
            return Bootstrap::joining(own, identity, PEER_TIMEOUT_MS);
        }
        let expected_nodes = self.options.bootstrap_expect;
        Bootstrap::new(own, identity, expected_nodes, new_cluster, PEER_TIMEOUT_MS)
    }

    /// Handles an input that is neither a request nor a reason to stop.
    fn handle_bootstrap_input(&mut self, input: Input, bootstrap: &mut Bootstrap) {
        match input {
            Input::Hello(hello) => bootstrap.handle_hello(hello, self.now()),
            Input::Connected(id, address) => self.links.on_connected(id, address, None),
            Input::Status(answer) => {
                let name = self.options.name.clone();
                let phase = Phase::Founding(bootstrap.status(self.now()));
                // The node does not run Raft yet, so there are no further figures.
                let _ = answer.send(DetailedStatus::without_raft(NodeStatus {
                    name,
                    phase,
                    crdt: None,
                }));
            }
            // Only a member can handle the other inputs, such as Raft messages.
            _ => {}
        }
    }

    /// Returns the state with which this node starts in its cluster, or None if there is no cluster
    /// yet.
    fn initial_state(
        &self,
        bootstrap: &Bootstrap,
        status: BootstrapStatus,
    ) -> Option<InitialState> {
        // A member of an existing cluster has responded. This node will ask to join.
        if let BootstrapStatus::Join { cluster, via } = status {
            let identity = Identity { cluster: Some(cluster), ..self.identity.clone() };
            return Some(InitialState { identity, snapshot: None, introducer: Some(via.address) });
        }

        // Once all expected nodes have agreed to create a cluster, each starts from this snapshot.
        let (identity, snapshot_meta, snapshot) = bootstrap.founded()?;
        let cluster = identity.cluster.expect("the node now belongs to a cluster");
        info!(target: NODE, node = self.options.name, %cluster, "has bootstrapped a cluster");
        let snapshot = Some((snapshot_meta, snapshot));
        Some(InitialState { identity, snapshot, introducer: None })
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

    /// Sends a message with the name and address of this node to all nodes that it knows.
    ///
    /// All nodes find each other if the configuration of each one contains the same single address.
    fn send_hellos(&mut self, bootstrap: &mut Bootstrap) {
        // Nodes find each other by a hello: a message with the name and address of its sender.
        // `poll_transmit` returns one for each node that has already sent a hello to this node.
        let now = self.now();
        let hello_to_new_addresses = bootstrap.hello(now);
        bootstrap.handle_tick(now);
        let mut known_addresses = BTreeSet::new();
        while let Some((peer, hello)) = bootstrap.poll_transmit() {
            self.links.send_frame(&peer.address, Frame::Hello(hello));
            known_addresses.insert(peer.address);
        }

        // Further nodes may be at the configured addresses, or at those that gossip has discovered.
        let mut addresses = BTreeSet::new();
        if let Some(network) = &self.options.network {
            addresses.extend(network.join.clone());
        }
        if let Some(gossip) = &*self.gossip.borrow() {
            addresses.extend(gossip.live_addresses());
        }
        for address in addresses.difference(&known_addresses) {
            self.links.send_frame(address, Frame::Hello(hello_to_new_addresses.clone()));
        }
    }

    /// Fails the requests whose deadline has passed, and those whose caller no longer waits.
    fn fail_expired(&self, requests: &mut Vec<Input>) {
        let now_ms = self.now().monotonic_ms;
        let has_expired = |input: &mut Input| match input {
            Input::Request { deadline_ms, answer, .. } => {
                *deadline_ms <= now_ms || answer.is_closed()
            }
            _ => false,
        };
        fail_requests(requests.extract_if(.., has_expired), &FailureReason::NoLeader);
    }
}

/// Fails requests for this reason. The responses say that the requests have had no effect.
fn fail_requests(requests: impl IntoIterator<Item = Input>, reason: &FailureReason) {
    for request in requests {
        if let Input::Request { answer, .. } = request {
            let _ = answer.send(Err(Failure::without_effect(reason.clone())));
        }
    }
}

/// Saves a snapshot and then the identity.
async fn save<D: SharedDisk + Send + 'static>(
    mut storage: Storage<D>,
    identity: Identity,
    snapshot: Option<(SnapshotMeta, Bytes)>,
) -> Result<Storage<D>, String> {
    run_blocking(move || {
        // The identity contains the cluster of this node. It is saved last: after a crash, a node
        // with a cluster must also have the data of the cluster.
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
