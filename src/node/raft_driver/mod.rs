//! Drives the Raft node: passes in messages, requests and time, and carries out its output.
//!
//! One task owns [`raft::Node`](crate::raft::Node). In each iteration of its loop it passes all
//! waiting inputs to the node and then empties the node's output queues. Commands that arrive
//! together therefore share one disk write and one round of messages. A new node first creates a
//! cluster or finds one to join (`bootstrap`).
//!
//! New log entries go to the disk and to the other members at the same time. The node itself holds
//! back every message that depends on state that is not durable yet.
//!
//! Invariants:
//! 1. The driver publishes the state machine before it sends responses, so that a confirmed read
//!    finds all earlier writes.
//! 2. Every request gets a response, at the latest when the loop ends.
//! 3. The loop never waits for a member, a client or the disk.

mod bootstrap;
mod disk;
mod membership;
mod output;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{debug, error, info};

use super::driver_inbox::{Input, ResponseSender};
use super::events::{DISK, NET, NODE, RaftEvents, SNAPSHOT};
use super::handle::PublishedState;
use super::links::Links;
use super::membership::MembershipController;
use super::metadata::GossipView;
use super::metrics::Metrics;
use super::options::NodeOptions;
use super::replica_driver::ClusterMembers;
use super::unanswered::Unanswered;
use crate::error::Outcome;
use crate::raft::{
    self, ClusterId, Envelope, Failure, FailureReason, Identity, Member, Now, RaftId, RequestId,
};
use crate::storage::{Recovered, SharedDisk, Storage};
use bootstrap::BootstrapResult;
use disk::{DiskEvent, DiskTask, Work};

/// Reason that callers see after the node was stopped on request, not by a failure.
const STOPPED_ON_REQUEST: &str = "it was closed";
/// Maximum number of inputs that the driver passes to the Raft node at once.
const INPUTS_MAX: usize = 1_024;

/// Task of a node: bootstraps or joins a cluster if necessary, then runs as a member.
pub(super) struct Driver {
    pub options: NodeOptions,
    pub identity: Identity,
    pub links: Links,
    pub metrics: Arc<Metrics>,
    pub inbox: mpsc::Receiver<Input>,
    pub published: watch::Sender<PublishedState>,
    /// Seed for the random election timeouts.
    pub seed: u64,
    /// Nodes that gossip has discovered. None until gossip has started.
    pub gossip: watch::Receiver<Option<GossipView>>,
    /// Members of the cluster, for the tasks that accept connections and for the CRDT replicas.
    pub members: watch::Sender<ClusterMembers>,
}

/// A node that belongs to a cluster, with its Raft node and the task that writes to its disk.
struct RunningMember {
    driver: Driver,
    node: raft::Node,
    disk: DiskTask,
    membership: MembershipController,
    events: RaftEvents,
    unanswered: Unanswered,
    /// Callers that wait for the response to their request.
    waiting_callers: BTreeMap<RequestId, ResponseSender>,
    last_request_id: u64,
    /// Number of snapshots from the leader that have replaced the state machine.
    installs: u64,
}

impl Driver {
    pub fn now(&self) -> Now {
        let monotonic_ms = self.options.monotonic.now().0;
        Now { monotonic_ms, wall: self.options.clock.now() }
    }

    /// Returns the id, name and address of this node, as other nodes see it.
    pub fn own_member(&self) -> Member {
        let address = self.options.address();
        Member { id: self.identity.id, name: self.options.name.clone(), address }
    }

    /// Runs the node until it is stopped or fails. First creates or joins a cluster if necessary.
    ///
    /// `new_cluster` contains a random id and epoch for the case that this node creates a cluster.
    ///
    /// # Errors
    /// Returns the reason for a failure.
    pub async fn run<D: SharedDisk + Send + 'static>(
        self,
        storage: Storage<D>,
        recovered: Recovered,
        new_cluster: (ClusterId, u64),
    ) -> Result<(), String> {
        let published = self.published.clone();
        let name = self.options.name.clone();

        let result = self.join_and_run(storage, recovered, new_cluster).await;
        match &result {
            Ok(()) => info!(target: NODE, node = name, "has stopped on request"),
            Err(why) => error!(target: NODE, node = name, why, "has stopped"),
        }

        // Waiting readers learn from the published state why the node has stopped. A member has
        // already published the reason, but a node that was still looking for a cluster has not.
        let why = result.as_ref().err().map_or(STOPPED_ON_REQUEST, String::as_str);
        published.send_modify(|published| {
            published.stopped.get_or_insert_with(|| why.to_owned());
        });
        result
    }

    async fn join_and_run<D: SharedDisk + Send + 'static>(
        mut self,
        storage: Storage<D>,
        recovered: Recovered,
        new_cluster: (ClusterId, u64),
    ) -> Result<(), String> {
        // After a restart, the node continues as a member of its cluster. It needs no introducer (a
        // member that a new node asks to join), and has no requests from before its start.
        if self.identity.cluster.is_some() {
            let (introducer, requests) = (None, Vec::new());
            return self.run_as_member(storage, recovered, introducer, requests).await;
        }

        // A new node first creates a cluster with other nodes, or finds an existing one. For the
        // first case, `new_cluster` contains a random cluster id and a random epoch.
        let Some(result) = self.bootstrap(storage, new_cluster).await? else {
            // The node was stopped while it was looking for a cluster.
            return Ok(());
        };
        // Requests may have arrived in the meantime. The node executes them as a member.
        let BootstrapResult { storage, recovered, introducer, requests } = result;

        self.links.set_cluster(self.identity.cluster);
        self.run_as_member(storage, recovered, introducer, requests).await
    }

    /// Runs the node as a member of its cluster until it is stopped or fails.
    ///
    /// `introducer` is the address of the member from which a new node learned of the cluster.
    /// `requests` arrived before the node belonged to the cluster.
    async fn run_as_member<D: SharedDisk + Send + 'static>(
        self,
        storage: Storage<D>,
        recovered: Recovered,
        introducer: Option<String>,
        requests: Vec<Input>,
    ) -> Result<(), String> {
        let raft_options = self.options.raft.clone();
        let node = raft::Node::new(&self.identity, raft_options, recovered, self.seed, self.now())
            .map_err(|error| error.to_string())?;

        // The silence of other members is measured in ticks of the Raft node, not in milliseconds:
        // a pause of this process must not count as their silence.
        let dead_after_ms = self.options.dead_after().as_millis() as u64;
        let dead_after_ticks = dead_after_ms.div_ceil(self.options.raft.tick_ms);
        let probe = self.options.probe.clone();
        let mut member = RunningMember {
            disk: DiskTask::spawn(storage, Arc::clone(&self.metrics), probe),
            // A new node asks the introducer, a member of the cluster, to add it.
            membership: MembershipController::new(&self.options, self.own_member(), introducer),
            events: RaftEvents::new(&node, self.options.name.clone()),
            // Finds dead connections by the messages that members do not answer.
            unanswered: Unanswered::new(dead_after_ticks),
            waiting_callers: BTreeMap::new(),
            last_request_id: 0,
            installs: 0,
            node,
            driver: self,
        };

        // Reads may see the recovered state before the node applies anything new.
        member.publish_state(None);
        member.publish_members();
        member.process(|member| member.handle_inputs(requests));

        let result = member.run().await;
        member.shut_down().await;
        result
    }
}

impl RunningMember {
    async fn run(&mut self) -> Result<(), String> {
        // After a pause of the process, one tick stands for all missed ones. Otherwise the node
        // would time out other members whose messages it could not receive during the pause.
        let mut ticks = interval(Duration::from_millis(self.driver.options.raft.tick_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut inputs = Vec::with_capacity(INPUTS_MAX);
        loop {
            // The disk comes first, because commits and responses wait for it.
            tokio::select! {
                biased;
                event = self.disk.events.recv() => {
                    self.process(|member| member.handle_disk_event(event));
                }
                _ = ticks.tick() => self.process(Self::tick),
                count = self.driver.inbox.recv_many(&mut inputs, INPUTS_MAX) => {
                    // The inbox is closed when all handles of the node have been dropped.
                    let is_inbox_closed = count == 0;
                    let must_stop = inputs.iter().any(|input| matches!(input, Input::Stop));
                    self.process(|member| member.handle_inputs(inputs.drain(..)));
                    if is_inbox_closed || must_stop {
                        return Ok(());
                    }
                }
            }
            if let Some(why) = self.node.stopped() {
                return Err(why.to_owned());
            }
        }
    }

    /// Passes input to the Raft node by calling `handle_input`, then carries out the node's output.
    fn process(&mut self, handle_input: impl FnOnce(&mut Self)) {
        let start = Instant::now();
        let applied_before = self.node.applied();

        // The Raft node does no IO. Its messages and disk writes wait in output queues.
        handle_input(self);
        self.process_output();

        if self.node.applied() != applied_before {
            self.driver.metrics.apply_times.observe_since(start);
        }
        self.events.after_input(&self.node, &self.driver.metrics);
    }

    fn tick(&mut self) {
        let now = self.driver.now();
        self.node.handle_tick(now);
        self.replace_dead_connections(now);
        self.events.on_tick(&self.node, now);
        self.publish_members();
        self.manage_membership(now);
    }

    /// Closes the connections to members that have stopped responding. Queued messages are lost.
    ///
    /// The next message to such a member opens a new connection.
    fn replace_dead_connections(&mut self, now: Now) {
        // `unanswered` counts the messages that each member has not answered, and for how long.
        let silent_members = self.unanswered.tick();
        for id in silent_members {
            // `disconnect` finds the connection by the address of the member: the one in the member
            // list, unless the member itself has reported a newer one.
            let member = self.node.members().get(&id);
            let member_address = member.map(|member| member.address.as_str());
            if self.driver.links.disconnect(id, member_address) {
                let node = &self.driver.options.name;
                info!(target: NET, node, %id, "reconnects to a member that does not respond");
                self.node.handle_unreachable(id, now);
            }
        }
    }

    /// Handles a report of the task that writes to the disk. None means that the task has ended.
    fn handle_disk_event(&mut self, event: Option<DiskEvent>) {
        let now = self.driver.now();
        let node = &self.driver.options.name;
        match event {
            None => self.node.handle_storage_error("the disk task has ended"),
            Some(DiskEvent::Persisted(number)) => self.node.handle_persisted(number, now),
            Some(DiskEvent::SnapshotSaved(saved)) => {
                self.driver.metrics.snapshots_taken.add(1);
                let index = saved.meta.index;
                debug!(target: SNAPSHOT, node, index, bytes = saved.length, "has saved a snapshot");
                // The snapshot replaces the log entries up to this index.
                if let Some(compact_index) = self.node.handle_snapshot_saved(saved, now) {
                    self.send_to_disk(Work::Compact(compact_index));
                }
            }
            Some(DiskEvent::Failed(why)) => {
                error!(target: DISK, node, why, "the disk has failed");
                self.node.handle_storage_error(&why);
            }
        }
    }

    /// Passes inputs to the Raft node: messages one by one, then all requests together.
    fn handle_inputs(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let now = self.driver.now();
        // Requests that arrive together share one disk write and one round of messages.
        let mut requests = Vec::new();
        for input in inputs {
            match input {
                // Messages of other nodes, and changes of the connections to them.
                Input::Message(envelope) => self.handle_message(envelope, now),
                Input::Hello(hello) => self.handle_hello(hello, now),
                Input::JoinRequest(request) => self.handle_join_request(request, now),
                Input::JoinRejected(reason) => self.handle_join_rejection(reason, now),
                Input::Connected(id, address) => self.handle_connected(id, address),
                Input::Unreachable(id) => self.node.handle_unreachable(id, now),

                // Requests of clients, and of the program that runs the node.
                Input::Request { request, deadline_ms, answer } => {
                    let id = self.next_request_id();
                    self.waiting_callers.insert(id, answer);
                    requests.push((id, request, deadline_ms));
                }
                Input::Status(answer) => {
                    let _ = answer.send(self.status_and_metrics(now));
                }

                // Without its CRDT replicas, the node must stop, as after a failure of its disk.
                Input::ReplicasFailed(why) => self.node.handle_storage_error(&why),
                // The main loop stops the node after these inputs.
                Input::Stop => {}
            }
        }
        self.node.handle_requests(requests, now);
    }

    fn handle_message(&mut self, envelope: Envelope, now: Now) {
        if envelope.is_answer() {
            // The answer proves that messages to this member arrive.
            self.unanswered.record_answer(envelope.from);
        }
        self.node.handle_message(envelope, now);
    }

    /// Handles a new connection from another node, which has reported its address.
    fn handle_connected(&mut self, id: RaftId, address: String) {
        let member = self.node.members().get(&id);
        let member_address = member.map(|member| member.address.clone());
        self.driver.links.on_connected(id, address, member_address);
    }

    const fn next_request_id(&mut self) -> RequestId {
        self.last_request_id += 1;
        RequestId(self.last_request_id)
    }

    /// Stops the member: responds to all requests, and waits until the disk has finished its queue.
    async fn shut_down(mut self) {
        // Dropping the waiting requests tells their callers that the node has stopped.
        self.driver.inbox.close();
        while self.driver.inbox.try_recv().is_ok() {}

        // The Raft node stops as after a disk failure, and then responds to the requests that it
        // has not finished.
        let why = self.node.stopped().unwrap_or(STOPPED_ON_REQUEST).to_owned();
        self.node.handle_storage_error(&why);
        self.process_output();
        self.publish_state(Some(why));
        for (_, answer) in self.waiting_callers {
            let failure = Failure { reason: FailureReason::Stopped, outcome: Outcome::Unknown };
            let _ = answer.send(Err(failure));
        }

        // The disk task ends when its queue is closed. If it has panicked, that was already
        // reported as a disk failure.
        drop(self.disk.work);
        let _ = self.disk.task.await;
    }
}
