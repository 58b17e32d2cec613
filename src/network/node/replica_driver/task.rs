//! Drives gossip and the CRDT replicas of a node.
//!
//! The background task runs a loop. In each iteration, it passes waiting writes, messages and disk
//! events to [`gossip::Node`](crate::gossip::Node). Then it carries out the output of the node: it
//! saves records, sends messages and publishes the replicas.
//!
//! Invariants:
//! 1. The task publishes the replicas before it responds to writes, so that a caller can read its
//!    own write.
//! 2. Member lists and timestamp limits are durable before the replicas use them.
//! 3. The task waits for other nodes and for the disk only when it ends.
//! 4. A request for the status never waits behind a write.

mod members;
mod output;
mod quota;
mod status;
mod stop;

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, sleep};

use self::stop::Stage;
use super::disk::ReplicaDisk;
use super::durability::DurabilityDecisions;
use super::events::EventLogger;
use super::handle::Request;
use super::writes::{PendingWrites, Refusal};
use super::{Context, TaskChannels};
use crate::core::crdt::MemberId;
use crate::core::gossip::folder::{DiskEvent, Progress};
use crate::core::gossip::{Node, Peer, ReplicaKind};
use crate::core::types::clock::Now;
use crate::core::types::limits::{CRDT_INBOX_MAX, crossed, limit};
use crate::network::node::driver_inbox;
use crate::network::node::namespace_settings::PackedSetting;
use crate::network::node::receipts::Traffic;

/// Maximum number of client requests that the CRDT replicas handle in one batch.
const REQUESTS_PER_BATCH_MAX: usize = 1_024;
/// Maximum number of gossip messages that the CRDT replicas handle in one batch.
const MESSAGES_PER_BATCH_MAX: usize = 64;
/// Minimum time between two status reports of the CRDT replicas, in milliseconds.
///
/// A report logs recent events, and informs the Raft task which peers are up.
const REPORT_INTERVAL_MS: u64 = 100;

/// Background task that runs gossip and the CRDT replicas of a node.
pub(super) struct ReplicaDriver {
    context: Context,
    channels: TaskChannels,
    /// State machine of the gossip protocol. It owns the CRDT replicas and syncs them with peers.
    gossip_node: Node,
    /// Saves the replicas to disk. None if the node runs without CRDT replicas.
    disk: Option<ReplicaDisk>,
    writes: PendingWrites,
    /// Records for each CRDT namespace whether the cluster stores it on disk or only in memory.
    durability: Arc<DurabilityDecisions>,
    /// The decisions that a tie keeps, also those that are not saved yet. None until the first decision.
    final_decisions: Option<BTreeSet<PackedSetting>>,
    /// The replicas that were joining at the last of those decisions.
    joining: BTreeSet<ReplicaKind>,
    logger: EventLogger,
    warned: quota::Warned,
    /// Time for which this task has run without a long pause, on the monotonic clock.
    awake_ms: std::ops::Range<u64>,
    /// Earliest time of the next status report, on the monotonic clock.
    next_status_report_ms: u64,
    /// Monotonic time at which a client last wrote to this node's CRDT replicas.
    last_write_ms: Option<u64>,
    /// Monotonic time at which the replicas start at the latest, while they wait for a replacement.
    first_list_due_ms: Option<u64>,
    stage: Stage,
    /// True once the node has been told that it will stop.
    is_leaving: bool,
    refuses_writes: bool,
    /// Dropping these senders wakes the callers that wait until the writes are passed on.
    waiting_for_departure: Vec<oneshot::Sender<()>>,
}

impl ReplicaDriver {
    pub fn new(context: Context, channels: TaskChannels, disk: Option<ReplicaDisk>) -> Self {
        let options = &context.options;
        let metadata = context.metadata.clone();
        // The start number grows with each restart, so that peers can recognize a new process.
        let me = Peer::new(context.own_id, context.start_number, &options.address(), metadata);
        let simulation_observer = options.observer.clone();
        if let Some(observer) = &simulation_observer {
            observer.replicas_starting(context.own_id, context.start_number);
        }
        Self {
            gossip_node: Node::new(me, context.seed),
            disk,
            writes: PendingWrites::new(simulation_observer),
            durability: Arc::new(DurabilityDecisions::default()),
            final_decisions: None,
            joining: super::REPLICA_KINDS.into(),
            logger: EventLogger::new(options.name.clone()),
            warned: quota::Warned::default(),
            awake_ms: context.monotonic_ms()..context.monotonic_ms(),
            next_status_report_ms: 0,
            last_write_ms: None,
            first_list_due_ms: None,
            stage: Stage::Serving,
            is_leaving: false,
            refuses_writes: false,
            waiting_for_departure: Vec::new(),
            context,
            channels,
        }
    }

    /// Runs gossip and the CRDT replicas. Ends when the node closes, its Raft task stops, or the
    /// disk fails.
    pub async fn run(mut self) {
        // If this task fails, the Raft task must stop the whole node. The guard reports a panic.
        let raft_task_inbox = self.context.driver.clone();
        let _panic_guard = PanicGuard(raft_task_inbox.clone());
        let mut result = self.run_event_loop().await;
        // From here on we wait for the disk, which a request for the status must not.
        self.channels.status_queue.close();
        if result.is_ok() {
            result = self.finish_writes().await;
        }
        self.report_unconfirmed_writes();

        // Report an error too, unless the Raft task has already stopped.
        if let Err(reason) = &result
            && let Some(inbox) = raft_task_inbox.upgrade()
        {
            _ = inbox.send(driver_inbox::Input::ReplicasFailed(reason.clone())).await;
        }

        // Let callers know why we've stopped.
        let stop_reason = result.err().unwrap_or_else(|| "it was closed".to_owned());
        self.publish_stop_reason(stop_reason);

        // The farewell may still be in a queue, which ends with this task.
        self.context.links.wait_until_sent().await;

        // Wait until the last disk writes have ended.
        if let Some(disk) = self.disk {
            disk.shut_down().await;
        }
    }

    fn publish_stop_reason(&self, reason: String) {
        // Readers watch this channel for copies of the replicas, so they find the reason there too.
        self.channels.replica_copies.send_modify(|copies| copies.stop_reason = Some(reason));
    }

    /// Processes events until the node is closed, the Raft driver has stopped, or the disk fails.
    async fn run_event_loop(&mut self) -> Result<(), String> {
        self.update_members();
        let now = self.now();
        if let Some(disk) = &mut self.disk {
            disk.persister.use_member_list_on_disk(&mut self.gossip_node, now);
        }
        self.decide_durability();
        loop {
            self.report_quota();
            // A store may begin to serve when a replica has joined, and its setting is saved at that moment.
            if self.joining != self.joining_replicas() {
                self.decide_durability();
            }
            self.process_output();
            // Other members would ignore its next writes as duplicates.
            if super::REPLICA_KINDS
                .iter()
                .flat_map(|kind| self.gossip_node.replica(*kind))
                .any(|it| it.has_forgotten_writes())
            {
                return Err(crate::core::storage::ROLLED_BACK.to_owned());
            }
            if self.continue_shutdown(self.now()) {
                return Ok(());
            }

            // Wait for the next event, at most until the next timer is due.
            let is_shutting_down = self.stage != Stage::Serving;
            let due_ms = self.gossip_node.due_ms();
            let pause = Duration::from_millis(due_ms.saturating_sub(self.now().monotonic_ms));
            let accepts_requests = self.accepts_requests();

            // The disk comes first, because responses to writes wait for it.
            let mut must_shut_down = false;
            tokio::select! {
                biased;
                event = next_disk_event(&mut self.disk) => self.handle_disk_event(event)?,
                changed = self.context.members.changed() => match changed {
                    Ok(()) => self.update_members(),
                    // The Raft driver has stopped.
                    Err(_) => return Ok(()),
                },
                message = self.channels.gossip_messages.receive() => {
                    // Gossip counts and ignores invalid messages.
                    _ = self.gossip_node.handle(message, self.now());
                }
                request = self.channels.requests.recv(), if accepts_requests => match request {
                    Some(request) => self.handle_request(request, self.now()),
                    // All handles have been dropped.
                    None => must_shut_down = true,
                },
                () = self.channels.close_signal.notified(), if !is_shutting_down => must_shut_down = true,
                Some(caller) = self.channels.status_queue.next() => {
                    _ = caller.send(self.status(self.now()));
                }
                () = sleep(pause) => {}
            }

            // Handle everything that is waiting before the next output, so that it shares one disk
            // write. Requests that arrived before the shutdown are still executed.
            let now = self.now();
            self.handle_queued_requests(now);
            if must_shut_down {
                self.begin_shutdown();
            }
            self.handle_queued_messages(now);
            self.tick_if_due(now);
            for caller in self.channels.status_queue.take_waiting() {
                _ = caller.send(self.status(now));
            }
        }
    }

    /// Returns true if the CRDT replicas can take another client request from their queue.
    fn accepts_requests(&self) -> bool {
        // While writes are blocked, new writes would only pile up behind them.
        self.stage == Stage::Serving && !self.writes.has_blocked_writes() && !self.awaits_quota()
    }

    fn handle_queued_requests(&mut self, now: Now) {
        crossed!(CRDT_INBOX_MAX, self.channels.requests.capacity() == 0);
        for _ in 0..limit!(REQUESTS_PER_BATCH_MAX) {
            if !self.accepts_requests() {
                return;
            }
            let Ok(request) = self.channels.requests.try_recv() else { return };
            self.handle_request(request, now);
        }
        crossed!(REQUESTS_PER_BATCH_MAX, true);
    }

    fn handle_request(&mut self, request: Request, now: Now) {
        match request {
            Request::Write(write) if self.refuses_writes => {
                _ = write.result_sender.send(Err(Refusal::Stopping))
            }
            Request::Write(write) => {
                self.last_write_ms = Some(now.monotonic_ms);
                self.execute_within_quota(write, now);
            }
            Request::Leave(done) => {
                self.is_leaving = true;
                self.gossip_node.leave(now);
                self.waiting_for_departure.push(done);
            }
            Request::HasWritesOf(member, sender) => {
                _ = sender.send(self.gossip_node.has_all_writes_of(member));
            }
            #[cfg(simulated)]
            Request::Leftovers(sender) => {
                let mut leftovers = self.gossip_node.leftovers();
                leftovers.extend([
                    ("waiting CRDT writes", self.writes.waiting_count()),
                    ("bytes of received gossip", self.channels.gossip_messages.queued_bytes()),
                    ("bytes in the queues of gossip's links", self.context.links.queued_bytes()),
                ]);
                _ = sender.send(leftovers);
            }
        }
    }

    fn handle_queued_messages(&mut self, now: Now) {
        for _ in 0..limit!(MESSAGES_PER_BATCH_MAX) {
            let Some(message) = self.channels.gossip_messages.try_receive() else { return };
            // Gossip counts and ignores invalid messages.
            _ = self.gossip_node.handle(message, now);
        }
        crossed!(MESSAGES_PER_BATCH_MAX, true);
    }

    /// Runs the gossip timers if they are due. After a long pause, the timers fire only once.
    fn tick_if_due(&mut self, now: Now) {
        if self.gossip_node.due_ms() > now.monotonic_ms {
            return;
        }
        for peer in self.context.links.slow_links.peers(Traffic::IncomingGossip) {
            self.gossip_node.handle_slow_link(MemberId(peer.0), now);
        }
        self.gossip_node.tick(now);
        if self.first_list_due_ms.is_some_and(|due_ms| due_ms <= now.monotonic_ms) {
            self.update_members();
        }

        // We also log recent events and report which peers are up. That is slow with thousands of
        // peers, and we may tick 100 times per second, so we limit how often we do it.
        if now.monotonic_ms >= self.next_status_report_ms {
            self.next_status_report_ms = now.monotonic_ms + REPORT_INTERVAL_MS;
            self.report_status(now);
        }
    }

    /// Logs status changes of the CRDT replicas, and informs the task that runs Raft which peers
    /// are up.
    fn report_status(&mut self, now: Now) {
        self.logger.log_changes(&self.gossip_node, self.writes.clock_rejections, now);
        self.publish_peers(now);

        // Gossip may have delivered new namespace settings of other members.
        self.decide_durability();
        let conflicts = self.durability.conflicts(&self.context.options.namespaces);
        self.logger.log_new_conflicts(conflicts);
        self.judge_removals(now);
    }

    /// Handles the notification that a background disk write has finished or failed.
    ///
    /// Returns an error message if the write has failed.
    fn handle_disk_event(&mut self, event: Result<DiskEvent, String>) -> Result<(), String> {
        // A broken invariant ends the disk task too, but is no fault of the disk.
        if let Some(broken) = self.context.alarm.broken() {
            return Err(broken.to_string());
        }
        let event = event.inspect_err(|reason| self.logger.log_disk_failure(reason))?;
        let now = self.now();
        let disk = self.disk.as_mut().expect("only a node with a disk has disk events");
        match disk.persister.handle_event(event, &mut self.gossip_node, now) {
            Progress::MetadataInUse { is_list_new } => {
                if is_list_new {
                    // The replicas of a removed node reject all further writes.
                    let list = disk.persister.member_list_in_use();
                    if list.is_some_and(|list| !list.members.contains(&self.context.own_id)) {
                        self.gossip_node.say_farewell(now);
                    }
                    // The majority of the members decides which namespaces are durable.
                    self.decide_durability();
                }
                // Writes that were blocked by the old timestamp limit may be able to proceed now.
                self.writes.retry_blocked_writes(&mut self.gossip_node, now);
            }
            Progress::ReplicaStarted => self.decide_durability(),
            Progress::RecordsDurable(last_record) => self.writes.handle_durable(last_record),
            Progress::LogCompacted => {}
        }
        Ok(())
    }

    /// Completes or rejects all pending writes before the node stops.
    async fn finish_writes(&mut self) -> Result<(), String> {
        // We're shutting down, but each accepted write should still get its result.
        self.process_output();
        while self.writes.has_unfinished_writes() {
            // A blocked write waits for a higher timestamp limit to be saved. If no such save is
            // running, the write would wait forever.
            if self.writes.has_blocked_writes() && !self.is_saving_timestamp_limit() {
                self.writes.reject_blocked_writes();
                continue;
            }

            // The remaining writes are waiting for the disk.
            let event = next_disk_event(&mut self.disk).await;
            self.handle_disk_event(event)?;
            self.process_output();
        }

        self.release_unused_timestamps().await
    }

    async fn release_unused_timestamps(&mut self) -> Result<(), String> {
        // While running, we keep a limit on disk that is ahead of every timestamp we've used. After
        // a restart, our clock resumes at that limit, so it never repeats a timestamp.
        //
        // Now that we're shutting down, we can lower the limit to the first unused timestamp. For
        // example, if the limit is 900 but we only got to 500, the next start can resume at 501
        // instead of jumping ahead to 900.
        if let Some(ReplicaDisk { persister, .. }) = &mut self.disk
            && let Some(first_unused_timestamp) = self.gossip_node.first_unused_time()
        {
            persister.lower_timestamp_limit(first_unused_timestamp);
        }

        // The persister saves the limit in the background, so handle disk events until it's done.
        while self.is_saving_timestamp_limit() {
            let event = next_disk_event(&mut self.disk).await;
            self.handle_disk_event(event)?;
        }
        Ok(())
    }

    fn is_saving_timestamp_limit(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.persister.is_saving_timestamp_limit())
    }

    fn now(&self) -> Now {
        Now { monotonic_ms: self.context.monotonic_ms(), wall: self.context.options.clock.now() }
    }
}

/// Drop guard that stops the whole node if the background task of the CRDT replicas panics.
///
/// Otherwise, the node would remain a cluster member whose replicas never respond.
struct PanicGuard(mpsc::WeakSender<driver_inbox::Input>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(driver) = self.0.upgrade()
        {
            let why = "the task of the CRDT replicas has panicked".to_owned();
            // If the inbox of the driver is full, the message is lost, because `drop` cannot wait.
            _ = driver.try_send(driver_inbox::Input::ReplicasFailed(why));
        }
    }
}

/// Waits for the next report of the disk task. Never returns if there is no disk.
async fn next_disk_event(disk: &mut Option<ReplicaDisk>) -> Result<DiskEvent, String> {
    match disk {
        Some(disk) => disk.next_event().await,
        None => std::future::pending().await,
    }
}
