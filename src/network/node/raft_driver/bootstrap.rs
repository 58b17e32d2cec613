//! Bootstraps a new cluster together with other nodes, or finds an existing one to join.
//!
//! [`Bootstrap`] implements the protocol. This module connects it to the network, the clock and the
//! disk. It saves each decision of the protocol before it sends a message that depends on it.
//!
//! In this protocol, each node regularly sends a *hello* to the others: a message with its name,
//! its address and its cluster.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, info, warn};

use super::Driver;
use crate::core::raft::{Bootstrap, BootstrapStatus, BootstrapWrite, Failure, FailureReason};
use crate::core::storage::{Recovered, SharedDisk, Storage};
use crate::network::node::async_storage::run_blocking;
use crate::network::node::driver_inbox::{DetailedStatus, Input, PendingRequest};
use crate::network::node::events::NODE;
use crate::network::node::frames::Frame;

/// Time between two messages in which this node introduces itself to the others, in milliseconds.
const HELLO_INTERVAL_MS: u64 = 100;
/// Time after which different agreements need an operator, in milliseconds.
const SPLIT_MS_MAX: u64 = 10_000;

/// What a node has logged about its bootstrap.
#[derive(Default)]
struct Logged {
    status: Option<BootstrapStatus>,
    split_since_ms: Option<u64>,
    has_warned: bool,
}

/// Everything that a node needs to start as a member of its cluster.
pub(super) struct MemberStart<D> {
    pub storage: Storage<D>,
    /// Snapshot and log entries that were read from the storage.
    pub recovered: Recovered,
    /// Address of a member that this node can ask to join the cluster.
    ///
    /// None if this node has created the cluster, or has restarted.
    pub join_address: Option<String>,
    /// Client requests that arrived while the node was still creating or looking for a cluster.
    pub pending_requests: Vec<PendingRequest>,
}

impl<D> MemberStart<D> {
    pub const fn after_restart(storage: Storage<D>, recovered: Recovered) -> Self {
        Self { storage, recovered, join_address: None, pending_requests: Vec::new() }
    }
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
        let mut logged = Logged::default();
        let mut ticks = interval(Duration::from_millis(HELLO_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        'inputs: loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.fail_expired_requests(&mut pending_requests);
                    self.send_hellos(&mut bootstrap);
                }
                Some(caller) = self.status_queue.next() => {
                    _ = caller.send(self.status_of(&bootstrap));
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

            let (identity, join_address) = loop {
                let status = bootstrap.status(self.now());
                let write = bootstrap.poll_write(self.now());
                let is_agreement = matches!(write, Some(BootstrapWrite::Agreement(_)));
                if !is_agreement {
                    self.log_changes(&bootstrap, status, &mut logged);
                }

                let Some(write) = write else { continue 'inputs };
                let save = run_blocking(self.alarm.clone(), move || {
                    write.save(&mut storage).map(|()| (storage, write))
                });
                let saved;
                (storage, saved) = self.answer_status_during(save, &bootstrap).await?;
                match saved {
                    BootstrapWrite::Agreement(_) => bootstrap.handle_saved(self.now()),
                    BootstrapWrite::NewCluster(identity, ..) => {
                        let cluster = identity.cluster.expect("the node now belongs to a cluster");
                        info!(target: NODE, node = self.options.name, %cluster, "has bootstrapped a cluster");
                        break (identity, None);
                    }
                    BootstrapWrite::Join(identity, via) => break (identity, Some(via.address)),
                }
            };

            // Once there is a cluster, the node starts from its storage, as after a restart.
            self.identity = identity;
            let options = self.options.storage;
            let open = run_blocking(self.alarm.clone(), move || {
                Storage::open(storage.into_disk(), options)
            });
            let (storage, recovered) = self.answer_status_during(open, &bootstrap).await?;
            return Ok(Some(MemberStart { storage, recovered, join_address, pending_requests }));
        }
    }

    /// Waits for an operation of the disk. All inputs wait too, except requests for the status.
    async fn answer_status_during<T>(
        &mut self,
        operation: impl Future<Output = T>,
        bootstrap: &Bootstrap,
    ) -> T {
        let mut operation = pin!(operation);
        loop {
            tokio::select! {
                biased;
                result = &mut operation => return result,
                Some(caller) = self.status_queue.next() => {
                    _ = caller.send(self.status_of(bootstrap));
                }
            }
        }
    }

    fn status_of(&self, bootstrap: &Bootstrap) -> DetailedStatus {
        DetailedStatus::during_bootstrap(self.options.name.clone(), bootstrap.status(self.now()))
    }

    fn new_bootstrap(&self) -> Bootstrap {
        let own_member = self.own_member();
        let identity = self.identity.clone();

        // A node that may not create a cluster only looks for an existing one to join.
        if !self.options.may_create_cluster {
            return Bootstrap::joining(own_member, identity, Bootstrap::PEER_TIMEOUT_MS);
        }

        // Otherwise, create a cluster once enough nodes have shown up. Random ids set the new
        // cluster apart from all others.
        let required_nodes = self.options.bootstrap_expect;
        let random_ids = (self.random.cluster, self.random.epoch);
        Bootstrap::new(own_member, identity, required_nodes, random_ids, Bootstrap::PEER_TIMEOUT_MS)
            .with_first_revision(self.options.first_revision)
    }

    /// Handles an input while this node has no cluster yet.
    fn handle_bootstrap_input(&mut self, input: Input, bootstrap: &mut Bootstrap) {
        match input {
            // Nodes find each other by exchanging hello messages.
            Input::Hello(hello) => bootstrap.handle_hello(hello, self.now()),
            Input::Connected { id, address: announced_address, format, connection } => {
                self.known_formats.insert(id, format);
                // Without a cluster, there is no member list in which to look up the peer.
                self.links.addresses.handle_connected(
                    id,
                    announced_address,
                    connection,
                    &[].into(),
                );
            }
            // Only a member can handle the other inputs, such as Raft messages.
            _ => {}
        }
    }

    fn log_changes(&self, bootstrap: &Bootstrap, status: BootstrapStatus, logged: &mut Logged) {
        let (now, node, expected) = (self.now(), &self.options.name, self.options.bootstrap_expect);
        let seen = bootstrap.count_founders(now);
        if self.options.may_create_cluster
            && seen > expected
            && !std::mem::replace(&mut logged.has_warned, true)
        {
            let why = "twice as many nodes as `bootstrap_expect` can form two clusters; set it to more \
                       than half of the nodes, or to 0 on the others";
            warn!(target: NODE, node, seen, expected, why, "sees more founders than expected");
        }

        // Different agreements usually resolve themselves.
        let is_split = status == BootstrapStatus::Split;
        logged.split_since_ms = is_split.then(|| logged.split_since_ms.unwrap_or(now.monotonic_ms));
        let is_settled =
            logged.split_since_ms.is_none_or(|ms| now.monotonic_ms - ms > SPLIT_MS_MAX);
        if is_settled && logged.status.as_ref() != Some(&status) {
            self.log_bootstrap_status(logged.status.insert(status));
        }
    }

    fn log_bootstrap_status(&self, status: &BootstrapStatus) {
        // A new node either creates a cluster together with other new nodes, or joins an existing
        // cluster. We log how far this node has got.
        let node = &self.options.name;
        match status {
            // We have seen only some of the nodes that are expected to create the cluster.
            BootstrapStatus::Waiting { seen } => {
                let expected = self.options.bootstrap_expect;
                info!(target: NODE, node, seen, expected, "waits for other nodes to bootstrap a cluster");
            }
            // We have agreed with other nodes on which cluster to create. `agreed` is the number of
            // nodes that have agreed so far.
            BootstrapStatus::Pledged { agreed } => {
                info!(target: NODE, node, agreed, "bootstraps a cluster with other nodes");
            }
            BootstrapStatus::Split => error!(
                target: NODE,
                node,
                "bootstrap cannot continue: nodes have agreed to different clusters; empty the data \
                 folders of the nodes in all but one of them"
            ),
            // We have heard from a member of an existing cluster.
            BootstrapStatus::Join { cluster, via: member } => {
                info!(target: NODE, node, %cluster, via = member.name, "joins a cluster");
            }
        }
    }

    /// Introduces this new node to every other node whose address it knows.
    fn send_hellos(&mut self, bootstrap: &mut Bootstrap) {
        // Nodes find each other by regularly sending hellos with their name and address. On each
        // tick, the bootstrap protocol queues a hello for every peer it knows, and we send them.
        let now = self.now();
        let seeds = self.options.network.iter().flat_map(|network| &network.join);
        let addresses = seeds.flat_map(|seed| self.links.names.nodes_at(seed));
        bootstrap.address_count =
            BTreeSet::from_iter(addresses.chain([self.options.address()])).len();
        bootstrap.handle_tick(now);
        let mut greeted_addresses = BTreeSet::new();
        while let Some((peer, hello)) = bootstrap.poll_transmit() {
            self.links.send_frame(&peer.address, Frame::Hello(hello));
            greeted_addresses.insert(peer.address);
        }

        // To discover further peers, also greet the seed addresses that we haven't just greeted.
        let hello = bootstrap.hello(now);
        for address in self.seed_addresses().difference(&greeted_addresses) {
            self.links.send_to_all_at(address, Frame::Hello(hello.clone()));
        }
    }

    /// Returns the addresses at which a new node looks for other nodes: the configured ones, and
    /// those discovered through gossip.
    ///
    /// For example, if A and B are both configured with only C's address, they discover each other
    /// through C.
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
    pub(super) fn fail_expired_requests(&self, requests: &mut Vec<PendingRequest>) {
        let now_ms = self.now().monotonic_ms;
        let has_expired = |request: &mut PendingRequest| {
            request.deadline_ms <= now_ms || request.response_sender.is_closed()
        };
        fail_requests(requests.extract_if(.., has_expired), &FailureReason::NoLeader);
    }
}

/// Fails each request with `reason`, and reports to its caller that the request had no effect.
pub(super) fn fail_requests(
    requests: impl IntoIterator<Item = PendingRequest>,
    reason: &FailureReason,
) {
    for mut request in requests {
        request.response_sender.send(Err(Failure::without_effect(reason.clone())));
    }
}
