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
mod commit_notices;
mod disk;
mod handover;
mod membership;
#[cfg(simulated)]
mod observed_node;
mod other_clusters;
mod output;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{debug, error, info};

use super::RandomNumbers;
use super::broken_nodes::watch_task;
use super::driver_inbox::{DetailedStatus, Input, PendingRequest, ResponseSender, StatusQueue};
use super::events::{DISK, NODE, RaftEvents, SNAPSHOT};
use super::format::OlderProcesses;
use super::handle::{DirectReads, PublishedState};
use super::health::{DiskTimer, HealthMonitor};
use super::links::Links;
use super::membership::{FirstVote, MembershipController};
use super::metadata::GossipView;
use super::metrics::Metrics;
use super::options::NodeOptions;
use super::receipts::Traffic;
use super::replica_driver::{ClusterMembers, RemovalHandle};
use crate::adapters::heap::HeapTrimmer;
use crate::adapters::system;
use crate::core::kv::WatchScanner;
use crate::core::raft::disk::DiskWork;
use crate::core::raft::sole_member::Service;
use crate::core::raft::{
    self, Body, Envelope, Failure, FailureReason, Identity, Member, Now, REMOVED, RaftId, RequestId,
};
use crate::core::storage::{Recovered, SharedDisk, Storage};
use crate::core::types::invariant::Alarm;
use crate::core::types::limits::{NODE_STALL_MS_MAX, exceeds, limit, reaches};
use bootstrap::{MemberStart, fail_requests};
use commit_notices::CommitNotices;
use disk::{DiskEvent, DiskTask};
use handover::Handover;
use other_clusters::Lookout;

/// Stop reason that is reported when the node was shut down normally.
const STOPPED_ON_REQUEST: &str = "it was closed";
/// Maximum number of inputs that the driver passes to the Raft node at once.
const INPUTS_MAX: usize = 1_024;

/// Most entries that the node applies while readers wait for it. Each KiB counts as one more.
const APPLIED_IN_PLACE_MAX: u64 = 2_048;

/// Main task of a node. It creates or joins a cluster if necessary, and then runs Raft.
pub(super) struct Driver {
    pub options: NodeOptions,
    pub identity: Identity,
    pub alarm: Alarm,
    pub links: Links,
    pub metrics: Arc<Metrics>,
    pub inbox: mpsc::Receiver<Input>,
    pub status_queue: StatusQueue<DetailedStatus>,
    pub state_sender: watch::Sender<PublishedState>,
    pub watches: WatchScanner,
    pub history_moves: watch::Sender<()>,
    pub older_processes: watch::Sender<()>,
    pub monitor: HealthMonitor,
    pub disk_timer: DiskTimer,
    /// Newest format version of each node that has connected during the bootstrap.
    pub known_formats: BTreeMap<RaftId, u8>,
    /// Configured quota, as [`super::ClusterNode::open_with_quota`] takes it.
    pub quota: Option<u64>,
    pub direct_reads: Arc<DirectReads>,
    pub random: RandomNumbers,
    /// Nodes that gossip has discovered. None until gossip has started.
    pub gossip: watch::Receiver<Option<GossipView>>,
    pub removals: RemovalHandle,
    /// Channel that publishes the cluster's current members to the other tasks of this node.
    pub members: watch::Sender<ClusterMembers>,
}

/// A node that belongs to a cluster, with its Raft node and the task that writes to its disk.
struct RunningMember {
    driver: Driver,
    #[cfg(not(simulated))]
    node: raft::Node,
    #[cfg(simulated)]
    node: observed_node::ObservedNode,
    disk: DiskTask,
    membership: MembershipController,
    first_vote: FirstVote,
    reporter: RaftEvents,
    /// Response channel of each request that the Raft node is working on.
    response_senders: BTreeMap<RequestId, ResponseSender>,
    last_request_id: u64,
    /// Running read with which the node checks its own progress.
    probe: Option<RequestId>,
    handover: Option<Handover>,
    commit_notices: CommitNotices,
    lookout: Lookout,
    older_processes: OlderProcesses,
    trimmer: HeapTrimmer,
    /// Number of snapshots from the leader that have replaced the state machine.
    installed_snapshots: u64,
    /// True if the node has warned that its data comes close to the quota.
    is_nearly_full: bool,
    /// True if the node has given up its lead since then. All members may be full, so it does that once.
    has_yielded: bool,
}

/// Event that wakes the main loop of a member.
enum Event<'a> {
    /// The task that writes to disk has sent a notification. None means that the task has ended.
    Disk(Option<DiskEvent>),
    Tick,
    /// Batch of messages and requests that the node has received.
    Inputs(&'a mut Vec<Input>),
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

    /// Runs the node until it is stopped or fails. Afterwards, the node's handles can read why it
    /// has stopped.
    ///
    /// # Errors
    /// Returns an error message if the node has failed, for example because of a broken disk.
    pub async fn run<D: SharedDisk + Send + 'static>(
        self,
        storage: Storage<D>,
        recovered: Recovered,
    ) -> Result<(), String> {
        let state_sender = self.state_sender.clone();
        let name = self.options.name.clone();
        let alarm = self.alarm.clone();

        let result = watch_task(&alarm, self.bootstrap_and_run(storage, recovered)).await;
        match &result {
            Ok(()) => info!(target: NODE, node = name, "has stopped on request"),
            Err(why) => error!(target: NODE, node = name, why, "has stopped"),
        }

        // Publish why the node has stopped, unless a reason is already published.
        let why = result.as_ref().err().map_or(STOPPED_ON_REQUEST, String::as_str);
        state_sender.send_modify(|state| {
            state.stopped.get_or_insert_with(|| why.to_owned());
        });
        result
    }

    async fn bootstrap_and_run<D: SharedDisk + Send + 'static>(
        mut self,
        storage: Storage<D>,
        recovered: Recovered,
    ) -> Result<(), String> {
        // After a restart, the node already belongs to a cluster.
        if self.identity.cluster.is_some() {
            return self.run_as_member(MemberStart::after_restart(storage, recovered)).await;
        }

        // A new node first creates a cluster with other nodes, or discovers an existing one.
        let Some(start) = self.bootstrap(storage).await? else {
            // The node was stopped in the meantime.
            return Ok(());
        };
        self.links.set_cluster(self.identity.cluster);
        self.run_as_member(start).await
    }

    /// Runs the node as a member of its cluster until it is stopped or fails.
    async fn run_as_member<D: SharedDisk + Send + 'static>(
        self,
        start: MemberStart<D>,
    ) -> Result<(), String> {
        let MemberStart { storage, recovered, join_address, pending_requests } = start;
        let mut member = RunningMember::new(self, storage, recovered, join_address).await?;
        member.start_lookout();

        // Make the recovered state visible to readers before the node applies anything new.
        member.publish_state();
        // The members wake the replica driver, which waits for its quota.
        member.report_quota();
        member.publish_members();

        // Execute the client requests that arrived before this node had a cluster.
        let mut inputs: Vec<Input> = pending_requests.into_iter().map(Input::Request).collect();
        member.step(Event::Inputs(&mut inputs));

        member.run().await
    }
}

impl RunningMember {
    /// Creates the Raft node from the recovered state, and starts the disk task.
    async fn new<D: SharedDisk + Send + 'static>(
        driver: Driver,
        mut storage: Storage<D>,
        recovered: Recovered,
        join_address: Option<String>,
    ) -> Result<Self, String> {
        // A large snapshot takes seconds to decode, and other tasks may need this thread.
        let Driver { options, identity, random, .. } = &driver;
        let (own, raft, seed, now) =
            (identity.clone(), options.raft.clone(), random.seed, driver.now());
        let is_observed = options.observer.is_some();
        let configured = driver.quota;
        let alarm = driver.alarm.clone();
        let created = spawn_blocking(move || {
            let mut quota = raft::Quota::default();
            if configured != Some(u64::MAX) {
                storage.measure_room();
                (quota.configured_bytes, quota.disk) = (configured, storage.space());
                quota.memory_bytes =
                    system::memory_bytes().inspect(|it| storage.fit_into_memory(*it));
            }
            let start = || raft::Node::start(&own, raft, recovered, seed, now, is_observed, quota);
            (alarm.watch(start), storage)
        });
        let (node, storage) = created.await.map_err(|error| error.to_string())?;
        let mut node = node.map_err(|error| error.to_string())?;
        let now_ms = driver.now().monotonic_ms;
        let mut older_processes =
            OlderProcesses::new(driver.older_processes.clone(), identity.start <= 1, now_ms);
        node.handle_known_format(identity.id, older_processes.allowed_format(now_ms));
        for (id, format) in &driver.known_formats {
            node.handle_known_format(*id, *format);
        }

        #[cfg(simulated)]
        let node = observed_node::ObservedNode::new(node, options.observer.clone());

        // Disk writes are slow, so a separate task takes over the storage.
        let disk = DiskTask::spawn(storage, &driver);
        Ok(Self {
            disk,
            membership: MembershipController::new(options, driver.own_member(), join_address),
            first_vote: FirstVote::default(),
            reporter: RaftEvents::new(&node, options.name.clone()),
            response_senders: BTreeMap::new(),
            last_request_id: 0,
            probe: None,
            handover: None,
            commit_notices: CommitNotices::default(),
            lookout: Lookout::default(),
            older_processes,
            trimmer: HeapTrimmer::default(),
            installed_snapshots: 0,
            is_nearly_full: false,
            has_yielded: false,
            node,
            driver,
        })
    }

    /// Handles events until the node is stopped or fails, and then shuts it down.
    async fn run(mut self) -> Result<(), String> {
        let mut ticks = interval(Duration::from_millis(self.driver.options.raft.tick_ms));

        // Raft counts time in ticks. If our process is paused, tokio by default fires all missed
        // ticks in a burst, and Raft would time out members that it had no chance to hear from.
        // With `Delay`, only one tick fires after the pause.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut inputs = Vec::with_capacity(INPUTS_MAX);
        let result = loop {
            // The disk comes first, because commits and responses wait for it.
            tokio::select! {
                biased;
                event = self.disk.events.recv() => self.step(Event::Disk(event)),
                _ = ticks.tick() => self.step(Event::Tick),
                Some(notice) = self.commit_notices.next_due() => self.send_raft_message(notice),
                count = self.driver.inbox.recv_many(&mut inputs, limit!(INPUTS_MAX)) => {
                    reaches!(count, INPUTS_MAX);
                    // The inbox is closed when all handles of the node have been dropped.
                    let is_inbox_closed = count == 0;
                    let must_stop = inputs.iter().any(|input| matches!(input, Input::Stop));
                    if inputs.iter().any(is_chunk) {
                        // Decoding a snapshot can take seconds, and other tasks may need this thread.
                        let step = spawn_blocking(move || {
                            let alarm = self.driver.alarm.clone();
                            alarm.watch(|| self.step(Event::Inputs(&mut inputs)));
                            (self, inputs)
                        });
                        (self, inputs) = step.await.map_err(|error| error.to_string())?;
                    } else {
                        self.step(Event::Inputs(&mut inputs));
                    }
                    if is_inbox_closed || must_stop {
                        break Ok(());
                    }
                }
                Some(caller) = self.driver.status_queue.next() => {
                    _ = caller.send(self.detailed_status(self.driver.now()));
                }
            }
            if let Some(why) = self.node.stopped() {
                break Err(why.to_owned());
            }
            // Under load, the last branch above never gets its turn.
            for caller in self.driver.status_queue.take_waiting() {
                _ = caller.send(self.detailed_status(self.driver.now()));
            }
        };
        self.shut_down().await;
        result
    }

    /// Passes an event to the Raft node, then starts the resulting disk writes and messages.
    fn step(&mut self, event: Event<'_>) {
        let start = Instant::now();
        let applied_before = self.node.applied();

        // Readers must not wait for long work: a snapshot to decode, or a backlog to apply.
        let entries = (applied_before + 1..).map_while(|index| self.node.log().entry(index));
        let weights = entries.map(|entry| 1 + entry.data.len() as u64 / 1_024);
        let unapplied: u64 = weights.take(APPLIED_IN_PLACE_MAX as usize + 1).sum();
        let is_long = exceeds!(unapplied, APPLIED_IN_PLACE_MAX)
            || self.node.is_installing_snapshot()
            || matches!(&event, Event::Inputs(inputs) if inputs.iter().any(is_chunk));
        // An observer learns of a change before it is published, and may read the published state.
        // The simulator has one thread, on which no reader runs in between.
        let is_observed = self.driver.options.observer.is_some() && !cfg!(madsim);
        if unapplied == 0 || is_long || is_observed || matches!(event, Event::Tick) {
            self.handle_event(event);
        } else {
            self.apply_in_place(|member| member.handle_event(event));
        }
        self.continue_handover();
        let has_applied_entries = self.node.applied() != applied_before;
        if has_applied_entries {
            self.driver.monitor.record_progress(&self.driver.options);
            self.report_quota();
        }
        self.process_output();

        if has_applied_entries {
            self.driver.metrics.apply_times.observe_since(start);
        }
        self.reporter.report_elections_and_leader(&self.node, &self.driver.metrics);
    }

    fn handle_event(&mut self, event: Event<'_>) {
        match event {
            Event::Disk(Some(disk_event)) => self.handle_disk_event(disk_event),
            Event::Disk(None) => self.node.handle_storage_error("the disk task has ended"),
            Event::Tick => self.tick(),
            Event::Inputs(inputs) => self.handle_inputs(inputs.drain(..)),
        }
    }

    fn tick(&mut self) {
        let now = self.driver.now();
        for peer in self.driver.links.slow_links.peers(Traffic::Raft) {
            self.node.handle_slow_link(peer, now);
        }
        self.check_long_messages();
        self.connect_to_voters();
        let format = self.older_processes.allowed_format(now.monotonic_ms);
        self.node.handle_known_format(self.driver.identity.id, format);
        self.node.handle_tick(now);
        self.commit_notices.forwarders.clear();
        self.reporter.log_member_and_clock_changes(&self.node, now);
        self.reporter.log_failed_catch_ups(&mut self.node);
        self.reporter.check_log_time(&self.node, now, self.driver.options.raft.clock_bound_ms);
        self.publish_members();
        self.manage_membership(now);
        self.check_health(now);
        self.report_quota();
        self.tick_lookout();
        // A snapshot keeps deleted entries in memory until it is saved.
        let usage = self.node.usage();
        if !usage.is_saving {
            let bytes = usage.data + self.node.quota.replica_bytes;
            self.trimmer.observe(bytes, || self.node.defragment());
        }
    }

    /// Tells Raft and the probes where long messages get lost, and examines the path that Raft doubts.
    fn check_long_messages(&mut self) {
        let blocked = self.driver.links.blocked_members();
        self.driver.metrics.blocked_members.store(blocked.len() as u64, Ordering::Relaxed);
        self.node.handle_blocked_members(blocked);
        self.driver.monitor.set_loses_long_messages(self.node.is_path_to_leader_blocked());
        if let Some(member) = self.node.poll_path_to_examine()
            && let Some(address) = self.newest_address_of(member)
        {
            self.driver.links.examine_path(&address);
        }
    }

    fn check_health(&mut self, now: Now) {
        let has_other_members = self.node.members().len() > 1;
        let has_disk_stalled = self.driver.monitor.tick(&self.driver.options, has_other_members);
        let yields = !self.has_yielded
            && self.node.quota.is_outgrown(self.node.usage())
            && self.node.role() == raft::Role::Leader;
        self.has_yielded = yields || self.has_yielded && self.is_nearly_full;
        if has_disk_stalled || yields {
            self.start_handover(None);
        }
        let awaits_vote = self.driver.monitor.health.borrow().awaits_vote;
        if self.probe.is_none() && (self.driver.monitor.needs_probe() || awaits_vote) {
            let id = self.next_request_id();
            self.probe = Some(id);
            let deadline_ms = now.monotonic_ms + NODE_STALL_MS_MAX;
            self.node.handle_request(id, raft::Request::Read, deadline_ms, now);
        }
    }

    /// Returns the address at which to reach a peer, or None if no address is known.
    fn newest_address_of(&self, id: RaftId) -> Option<String> {
        let member = self.node.members().get(&id);
        let member_list_address = member.map(|member| member.address.as_str());
        self.driver.links.addresses.newest(id, member_list_address)
    }

    fn handle_disk_event(&mut self, event: DiskEvent) {
        let now = self.driver.now();
        let name = &self.driver.options.name;
        match event {
            DiskEvent::Persisted(write_number) => self.node.handle_persisted(write_number, now),
            DiskEvent::SnapshotSaved(saved) => {
                self.driver.metrics.snapshots_taken.add(1);
                let index = saved.meta.index;
                let bytes = saved.length;
                debug!(target: SNAPSHOT, node = name, index, bytes, "has saved a snapshot");
                // The snapshot may make old log entries unnecessary.
                if let Some(compact_index) = self.node.handle_snapshot_saved(saved, now) {
                    self.send_to_disk(DiskWork::Compact(compact_index));
                }
            }
            DiskEvent::Space(space) => self.node.quota.disk = space,
            DiskEvent::Failed(why) => {
                // A broken invariant ends the disk task too, but is no fault of the disk.
                if self.driver.alarm.broken().is_none() {
                    error!(target: DISK, node = name, why, "the disk has failed");
                }
                self.node.handle_storage_error(&why);
            }
        }
    }

    /// Passes a batch of received messages and client requests to the Raft node.
    fn handle_inputs(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let now = self.driver.now();
        // We collect the requests and submit them together at the end, so that they share one disk
        // write and one round of messages.
        let mut requests = Vec::new();
        for input in inputs {
            match input {
                // Messages of other nodes, and changes of the connections to them.
                Input::Message(envelope) => self.handle_message(envelope, now),
                Input::Hello(_) | Input::JoinRequest(_)
                    if !self.lookout.sole_member.admits_members() => {}
                Input::Hello(hello) => self.handle_hello(hello, now),
                Input::JoinRequest(request) => self.handle_join_request(request, now),
                Input::JoinRejected(reason) => self.handle_join_rejection(reason, now),
                Input::Connected { id, address, format, connection } => {
                    self.node.handle_known_format(id, format);
                    let addresses = &mut self.driver.links.addresses;
                    addresses.handle_connected(id, address, connection, self.node.members());
                }
                Input::OtherCluster(address, other) => self.handle_other_cluster(address, other),
                Input::Asked(address) => self.lookout.sole_member.handle_asked(&address),
                Input::Unreachable(id) => {
                    self.node.handle_unreachable(id, now);
                    self.handover.iter_mut().for_each(|handover| handover.exclude(id));
                }

                // Requests of clients, and of the program that runs the node.
                Input::Request(mut request) if self.node.is_removed() => {
                    let reason = FailureReason::NoNode(REMOVED.to_owned());
                    request.response_sender.send(Err(Failure::without_effect(reason)));
                }
                Input::Request(mut request)
                    if self.lookout.sole_member.service() != Service::Serves =>
                {
                    match self.driver.monitor.health.borrow().check_service() {
                        Ok(()) => self.lookout.held_requests.push(request),
                        Err(refusal) => request.response_sender.send(Err(refusal)),
                    }
                }
                Input::Request(PendingRequest { request, deadline_ms, mut response_sender }) => {
                    if let Err(refusal) = self.admit(&request, now) {
                        response_sender.send(Err(refusal));
                        continue;
                    }
                    let id = self.next_request_id();
                    self.response_senders.insert(id, response_sender);
                    requests.push((id, request, deadline_ms));
                }
                Input::OpenRequests(sender) => {
                    let end = self.next_request_id();
                    let start = self.response_senders.keys().next().copied().unwrap_or(end);
                    _ = sender.send((self.node.members().len() == 1).then_some(start..end));
                }
                #[cfg(simulated)]
                Input::Leftovers(sender) => _ = sender.send(self.leftovers()),
                Input::HandOver(done) => self.start_handover(Some(done)),

                // The node cannot run without its CRDT replicas.
                Input::ReplicasFailed(why) => self.stop_raft_node(&why),
                // There is nothing to do here: our caller, `run`, looks for `Stop` itself, and
                // shuts the node down once we have handled the whole batch.
                Input::Stop => {}
            }
        }
        self.node.handle_requests(requests, now);
    }

    /// Refuses all requests while a replacement waits, and a new write while the disk of the log hangs.
    fn admit(&self, request: &raft::Request, now: Now) -> Result<(), raft::Failure> {
        // The read of the readiness probe brings this reason to the operator.
        if let Some(why) = self.membership.why_replacement_waits(&self.node, now) {
            return Err(Failure::without_effect(FailureReason::NoNode(why.to_string())));
        }

        // The leader could still execute the write, but this node could not apply it. So the caller
        // would wait until its deadline, and then not know the outcome.
        match request {
            raft::Request::Write(_) => self.driver.monitor.check_disk(&self.driver.disk_timer),
            _ => Ok(()),
        }
    }

    fn handle_message(&mut self, envelope: Envelope, now: Now) {
        self.driver.options.observer.as_ref().inspect(|observer| observer.received(&envelope));
        self.driver.links.addresses.handle_message(envelope.from);
        self.commit_notices.handle_received(&envelope);
        self.node.handle_message_before_requests(envelope, now);
    }

    const fn next_request_id(&mut self) -> RequestId {
        self.last_request_id += 1;
        RequestId(self.last_request_id)
    }

    /// Stops the Raft node with the reason `why`. Its pending requests fail.
    fn stop_raft_node(&mut self, why: &str) {
        // The Raft node has no stop method, but a storage error has the same effect.
        self.node.handle_storage_error(why);
    }

    /// Stops the member: responds to all requests, and waits until the disk has finished its queue.
    async fn shut_down(mut self) {
        // Drop the queued inputs. Their callers see a closed response channel.
        self.driver.inbox.close();
        self.driver.status_queue.close();
        while let Ok(input) = self.driver.inbox.try_recv() {
            drop(input);
        }

        // Stop the Raft node. If it has already failed, that failure remains the reason.
        let stop_reason = match self.node.stopped() {
            Some(failure) => failure.to_owned(),
            None => STOPPED_ON_REQUEST.to_owned(),
        };
        self.stop_raft_node(&stop_reason);
        self.process_output();
        self.publish_final_state(stop_reason);

        // Fail any request that the Raft node has left unanswered. It may have taken effect.
        drop(self.response_senders);
        fail_requests(self.lookout.held_requests, &raft::FailureReason::Stopped);

        // Close the disk queue, and wait until the disk task has ended.
        drop(self.disk.work_sender);
        let _ = self.disk.task.await;
    }
}

const fn is_chunk(input: &Input) -> bool {
    matches!(input, Input::Message(Envelope { body: Body::Chunk { .. }, .. }))
}
