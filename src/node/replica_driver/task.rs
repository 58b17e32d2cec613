//! Drives gossip and the CRDT replicas of a node.
//!
//! The background task runs a loop. In each iteration, it passes waiting writes, messages and disk
//! events to [`gossip::Node`](crate::gossip::Node). Then it carries out the output of the node: it
//! saves records, sends messages and publishes the replicas.
//!
//! The replicas give each write a timestamp. The task *reserves* timestamps before they are used:
//! it saves an upper limit for them. After a restart, the clock continues at this limit, so that no
//! timestamp repeats.
//!
//! Invariants:
//! 1. The task publishes the replicas before it responds to writes, so that a caller can read its
//!    own write.
//! 2. Member lists and reserved timestamps are durable before the replicas use them.
//! 3. The task never waits for other nodes. It waits for the disk only when it ends.

mod members;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Duration, sleep};

use super::disk::DiskEvent;
use super::durability::DurabilityDecisions;
use super::events::ReplicaEvents;
use super::handle::{Input, Published};
use super::persister::Persister;
use super::writes::PendingWrites;
use super::{Channels, Context, SPACES};
use crate::clock::Now;
use crate::crdt::MemberList;
use crate::gossip::{Node, Peer, ReplicaKind};
use crate::node::driver_inbox;
use crate::node::frames::Frame;

/// Maximum number of writes and other calls that are handled before their results are saved and
/// sent.
const CALLS_MAX: usize = 1_024;
/// Maximum number of gossip messages that are handled before their results are saved and sent.
const MESSAGES_MAX: usize = 64;
/// Minimum time between two reports about the replicas and gossip, in milliseconds.
const REPORT_INTERVAL_MS: u64 = 100;
/// Time after the last write for which a closing node continues to gossip, in milliseconds.
///
/// Other nodes learn of a large value within 0.2 s, and request it within 0.6 s.
const LAST_GOSSIP_MS: u64 = 1_500;
/// Time for which a started node waits for the clocks of other nodes before it executes writes, in
/// milliseconds. After that, it trusts its own clock.
const CLOCK_CHECK_MS: u64 = 3_000;
/// Time after a write for which the node expects further writes, in milliseconds. Meanwhile, it
/// reserves timestamps for them on disk, so that they do not have to wait.
const WRITE_ACTIVITY_MS: u64 = 1_000;

/// Background task that runs gossip and the CRDT replicas of a node.
pub(super) struct Task {
    context: Context,
    channels: Channels,
    node: Node,
    /// Saves the replicas. None if the node has no disk for them; it then has no replicas.
    persister: Option<Persister>,
    /// Member list that the replicas use. None until they start.
    member_list: Option<MemberList>,
    writes: PendingWrites,
    /// Decisions whether each CRDT namespace is durable or volatile.
    durability: Arc<DurabilityDecisions>,
    events: ReplicaEvents,
    /// Time at which gossip started, on the monotonic clock.
    started_ms: u64,
    /// Earliest time of the next report about the replicas and gossip, on the monotonic clock.
    next_report_ms: u64,
    /// Time of the last write by a client of this node, on the monotonic clock.
    last_write_ms: Option<u64>,
    /// Time at which gossip ends, on the monotonic clock. None until the node is closed.
    ///
    /// A closed node gossips for a short time, so that other nodes get its last writes.
    gossip_end_ms: Option<u64>,
}

impl Task {
    pub fn new(context: Context, channels: Channels, persister: Option<Persister>) -> Self {
        // Gossip introduces this node to the others with this description. `start_number` grows
        // with each start, so they ignore descriptions from earlier starts.
        let options = &context.options;
        let metadata = context.metadata.clone();
        let peer = Peer::new(context.own_id, context.start_number, &options.address(), metadata);

        Self {
            node: Node::new(peer, context.seed),
            // Saves the replicas on disk. None if this node has no replicas.
            persister,

            // The CRDT replicas start later, when the node has a list of the cluster's members.
            member_list: None,
            writes: PendingWrites::new(options.probe.clone()),
            // Decisions whether each CRDT namespace is durable or volatile.
            durability: Arc::default(),
            events: ReplicaEvents::new(options.name.clone()),

            // Times of events, in milliseconds. A node that is closed sets the end of gossip.
            started_ms: options.monotonic.now().0,
            next_report_ms: 0,
            last_write_ms: None,
            gossip_end_ms: None,
            context,
            channels,
        }
    }

    /// Runs gossip and the CRDT replicas until the node is closed, the Raft driver has stopped, or
    /// the disk fails.
    pub async fn run(mut self) {
        // If the loop panics, the guard reports this to the Raft driver.
        let _panic_guard = PanicGuard(self.context.driver.clone());
        let result = self.process().await;

        // Tell the Raft driver about a failure, so that it stops the whole node.
        if let Err(why) = &result
            && let Some(driver) = self.context.driver.upgrade()
        {
            // The driver may have stopped already.
            _ = driver.send(driver_inbox::Input::ReplicasFailed(why.clone())).await;
        }

        let why = result.err().unwrap_or_else(|| "it was closed".to_owned());
        self.channels.published.send_modify(|published| published.stopped = Some(why));

        // The disk task ends when its queue is closed. If it has panicked, that was already
        // reported as a disk failure.
        if let Some(Persister { disk, .. }) = self.persister {
            drop(disk.work);
            _ = disk.task.await;
        }
    }

    /// Processes events until the node is closed, the Raft driver has stopped, or the disk fails.
    async fn process(&mut self) -> Result<(), String> {
        self.update_members();
        self.use_saved_member_list();
        loop {
            self.process_output();

            // A closed node continues to gossip for a short time, so that other nodes get its last
            // writes. `gossip_end_ms` is the end of this time. It is None until the node is closed.
            let is_closed = self.gossip_end_ms.is_some();
            let due_ms = self.node.due_ms().min(self.gossip_end_ms.unwrap_or(u64::MAX));
            let pause = Duration::from_millis(due_ms.saturating_sub(self.now().monotonic_ms));
            let accepts_calls = self.accepts_calls();

            // The disk comes first, because responses to writes wait for it.
            let mut must_close = false;
            tokio::select! {
                biased;
                event = next_disk_event(&mut self.persister) => self.handle_disk_event(event)?,
                changed = self.context.members.changed() => match changed {
                    Ok(()) => self.update_members(),
                    // The Raft driver has stopped.
                    Err(_) => return self.finish_writes().await,
                },
                message = self.channels.messages.receive() => {
                    self.handle_message(message, self.now());
                }
                call = self.channels.calls.recv(), if accepts_calls => match call {
                    Some(call) => self.handle_call(call, self.now()),
                    // All handles have been dropped.
                    None => must_close = true,
                },
                () = self.channels.closing.notified(), if !is_closed => must_close = true,
                () = sleep(pause) => {}
            }

            // Handle everything that is waiting before the next output, so that it shares one disk
            // write. Calls that arrived before the node was closed are still executed.
            let now = self.now();
            self.handle_waiting_calls(now);
            if must_close {
                self.close();
            }
            self.handle_waiting_messages(now);
            self.tick_if_due(now);
            if self.gossip_end_ms.is_some_and(|end_ms| end_ms <= now.monotonic_ms) {
                return self.finish_writes().await;
            }
        }
    }

    /// Returns true if the task can execute further calls.
    ///
    /// Returns false if the node is closing, or while earlier writes wait until the node has
    /// reserved timestamps for them. Further writes would have to wait too.
    fn accepts_calls(&self) -> bool {
        self.gossip_end_ms.is_none() && !self.writes.are_waiting_for_timestamp()
    }

    fn handle_waiting_calls(&mut self, now: Now) {
        for _ in 0..CALLS_MAX {
            if !self.accepts_calls() {
                return;
            }
            let Ok(call) = self.channels.calls.try_recv() else { return };
            self.handle_call(call, now);
        }
    }

    fn handle_call(&mut self, call: Input, now: Now) {
        match call {
            Input::Write(write) => {
                self.last_write_ms = Some(now.monotonic_ms);
                self.writes.execute(write, &mut self.node, now);
            }
            Input::Status(answer) => {
                // The caller may have gone away.
                _ = answer.send(Box::new(self.status(now)));
            }
        }
    }

    fn handle_waiting_messages(&mut self, now: Now) {
        for _ in 0..MESSAGES_MAX {
            let Some(message) = self.channels.messages.try_receive() else { return };
            self.handle_message(message, now);
        }
    }

    fn handle_message(&mut self, message: Bytes, now: Now) {
        // The node counts messages that it cannot decode.
        _ = self.node.handle(message, now);
    }

    /// Runs the timers of gossip if they are due, only once even if the process was paused for
    /// longer.
    fn tick_if_due(&mut self, now: Now) {
        if self.node.due_ms() > now.monotonic_ms {
            return;
        }
        self.node.tick(now);

        // While clients write, the node ticks up to 100 times per second. With thousands of known
        // nodes, a report after each tick would take too long.
        if now.monotonic_ms >= self.next_report_ms {
            self.next_report_ms = now.monotonic_ms + REPORT_INTERVAL_MS;
            self.report_status(now);
        }
    }

    /// Logs what has changed since the last call, and informs the Raft driver which nodes respond.
    fn report_status(&mut self, now: Now) {
        // Writes are rejected if the clocks of the nodes differ too much.
        let rejected_writes = self.writes.clock_refusals;
        self.events.on_tick(&self.node, rejected_writes, now);
        self.publish_gossip(now);

        // The configurations of all nodes should agree on which namespaces are durable. Log each new
        // conflict.
        let conflicts = self.durability.disputes(&self.context.options.namespaces);
        self.events.report_disputes(conflicts);
    }

    /// Handles a report of the disk task. Returns the reason if the disk has failed.
    fn handle_disk_event(&mut self, event: Option<DiskEvent>) -> Result<(), String> {
        let now = self.now();
        let persister = self.persister.as_mut().expect("only a persister has a disk task");
        let event =
            event.unwrap_or_else(|| DiskEvent::Failed("the disk task has ended".to_owned()));
        match event {
            // The metadata contains the member list, and the timestamps that are reserved for
            // writes. The replicas may use both only now that they are on disk.
            DiskEvent::MetadataSaved(metadata) => {
                self.node.reserve(metadata.reserved_until);
                persister.durable_metadata = metadata;
                self.use_saved_member_list();
                self.writes.retry_waiting_for_timestamp(&mut self.node, now);
            }
            // A durable replica that may have lost data starts a new log. It joins gossip only when
            // this log is on disk, and then gets the missing data from other members.
            DiskEvent::LogStarted { snapshot_bytes } => {
                let replica = persister.handle_log_started(snapshot_bytes);
                self.node.start(ReplicaKind::Durable, replica, now);
                self.apply_member_list(now);
            }
            // Each record contains some writes, which are acknowledged when it is on disk.
            DiskEvent::RecordsSaved { last_index } => {
                let last_record = persister.handle_records_saved(last_index);
                self.node.handle_durable(last_record, now);
                self.writes.handle_durable(last_record);
            }
            DiskEvent::SnapshotSaved { bytes } => persister.handle_snapshot_saved(bytes),
            DiskEvent::Failed(why) => {
                self.events.report_disk_failure(&why);
                return Err(why);
            }
        }
        Ok(())
    }

    /// Saves new data, sends messages, publishes the replicas, and responds to writes, in this
    /// order.
    ///
    /// A caller that gets a response can therefore read its own write.
    fn process_output(&mut self) {
        self.reserve_timestamps();
        self.save_records();
        self.transmit();
        self.publish();
        self.writes.respond();
    }

    /// Reserves timestamps on disk if writes will soon need them.
    fn reserve_timestamps(&mut self) {
        let now = self.now();
        let Some(persister) = &mut self.persister else { return };

        // Writes get only timestamps that the node has reserved on disk. After a restart, it uses
        // only later ones, so that no timestamp repeats. A node without writes needs none, and thus
        // no disk access.
        let activity_end_ms = self.last_write_ms.map_or(0, |write_ms| write_ms + WRITE_ACTIVITY_MS);
        let expects_writes = now.monotonic_ms < activity_end_ms;
        let needs_timestamps = expects_writes || self.writes.are_waiting_for_timestamp();
        if persister.is_saving_reservation() || !needs_timestamps {
            return;
        }

        // Computers may start with a wrong clock. If it is far ahead, the node would continue with
        // timestamps in the future after each later start. Therefore, it first waits for the clocks
        // of other nodes.
        let has_just_started = now.monotonic_ms < self.started_ms + CLOCK_CHECK_MS;
        if has_just_started && !self.node.hears_clocks(now) {
            return;
        }

        let Some(end) = self.node.wanted_reservation(now) else {
            // There is nothing to reserve if enough timestamps are reserved, or if the clock is
            // wrong. The writes that still wait are now executed, or rejected because of the clock.
            self.writes.retry_waiting_for_timestamp(&mut self.node, now);
            return;
        };
        persister.reserve_timestamps(end);
    }

    /// Sends new changes of the durable replica to the disk task, which saves them.
    fn save_records(&mut self) {
        // The durable replica puts its latest changes into a record, with the next number. The
        // persister appends the records to a log on disk.
        let Some(persister) = &mut self.persister else { return };
        while persister.accepts_record()
            && let Some((number, bytes)) = self.node.poll_record()
            && let Some(replica) = self.node.replica(ReplicaKind::Durable)
        {
            persister.save_record(number, bytes, replica);
        }
        if let Some(replica) = self.node.replica(ReplicaKind::Durable) {
            persister.save_snapshot_if_due(replica);
        }
    }

    /// Sends the messages of gossip.
    fn transmit(&mut self) {
        let members = self.context.members.borrow();
        while let Some(transmit) = self.node.poll_transmit() {
            // Gossip may not know the address of a member yet, but the Raft log contains it.
            let address = transmit.address.or_else(|| members.addresses.get(&transmit.to).cloned());
            if let Some(address) = address {
                self.context.links.send_frame(&address, Frame::Gossip(transmit.bytes));
            }
        }
    }

    /// Publishes copies of the replicas for readers.
    fn publish(&mut self) {
        // Each namespace belongs to the durable or to the volatile replica. Reads do not wait for
        // this task: they use copies of both.
        let mut replicas = BTreeMap::new();
        for space in SPACES {
            if let Some(replica) = self.node.replica(space) {
                replicas.insert(space, replica.clone());
            }
        }

        // In a simulation, an observer checks each state of the replicas.
        if let Some(probe) = &self.context.options.probe {
            probe.replicas(self.context.own_id, self.member_list.as_ref(), &replicas);
        }

        // The members decide together which namespaces are durable. Publish these decisions too:
        // calls that contradict them get an error.
        let durability = Arc::clone(&self.durability);
        self.channels.published.send_replace(Published { replicas, durability, stopped: None });
    }

    /// Stops accepting calls, and sets the time at which gossip ends.
    fn close(&mut self) {
        // The volatile replica is lost when this node stops. Gossip therefore continues for a short
        // time if other nodes may not have the last writes yet.
        let has_live_peers = self.node.peers().any(|status| status.is_up);
        let gossip_end_ms = match self.last_write_ms {
            Some(write_ms) if has_live_peers => write_ms + LAST_GOSSIP_MS,
            // This time has passed, so gossip ends immediately.
            _ => 0,
        };
        self.gossip_end_ms = Some(gossip_end_ms);

        // Dropping the waiting calls tells their callers immediately that the node has stopped.
        self.channels.calls.close();
        while self.channels.calls.try_recv().is_ok() {}
    }

    /// Finishes all writes before the node stops. Then gives up the reserved timestamps that no
    /// write has used.
    async fn finish_writes(&mut self) -> Result<(), String> {
        self.process_output();
        while self.writes.are_waiting() {
            // Writes get only timestamps that the node has reserved on disk. If it cannot reserve
            // more, for example because its clock is wrong, some writes would wait forever.
            if self.writes.are_waiting_for_timestamp() && !self.is_saving_reservation() {
                self.writes.reject_waiting_for_timestamp();
                continue;
            }

            // The other writes wait until they are on disk.
            let event = next_disk_event(&mut self.persister).await;
            self.handle_disk_event(event)?;
            self.process_output();
        }

        // After a restart, writes get only timestamps later than all reserved ones. Give up those
        // that no write has used. Otherwise, the new timestamps would be ahead of the real time
        // after a quick restart.
        if let Some(persister) = &mut self.persister
            && let Some(first_unused) = self.node.stamped_below()
        {
            persister.release_timestamps(first_unused);
        }
        while self.is_saving_reservation() {
            let event = next_disk_event(&mut self.persister).await;
            self.handle_disk_event(event)?;
        }
        Ok(())
    }

    fn is_saving_reservation(&self) -> bool {
        self.persister.as_ref().is_some_and(Persister::is_saving_reservation)
    }

    fn now(&self) -> Now {
        let options = &self.context.options;
        Now { monotonic_ms: options.monotonic.now().0, wall: options.clock.now() }
    }
}

/// Stops the node if the background task of the CRDT replicas panics. Raft must not continue
/// without them.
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
async fn next_disk_event(persister: &mut Option<Persister>) -> Option<DiskEvent> {
    match persister {
        Some(persister) => persister.disk.events.recv().await,
        None => std::future::pending().await,
    }
}
