//! Passes inputs to the replicas, and carries out their outputs.
//!
//! A `gossip::Node` does no IO: it returns the messages to send and the records to save. This
//! module does what the production code must do for the node. Each wait becomes an event in
//! simulated time.

use plimsoll::clock::Now;
use plimsoll::gossip::{Node, ReplicaKind};

use super::ReplicaPart;
use crate::names::NodeName;
use crate::promises::{EXCHANGES_ARE_PACED, TEMPORARY_ERRORS_END, Violation};
use crate::world::events::{Event, ReplicaProcessEvent};

impl ReplicaPart<'_> {
    /// Calls `action` on a host's node, if it is up, and then performs the IO that the node needs.
    pub(crate) fn call_replicas(
        &mut self,
        host_index: u8,
        action: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let Some(node) = &mut self.hosts[host_index].replicas.node else { return Ok(()) };
        action(node, now);
        self.process_replica_outputs(host_index)
    }

    /// Sends a node's messages, queues its disk writes, sets its timer, and checks its invariants.
    pub(super) fn process_replica_outputs(&mut self, host_index: u8) -> Result<(), Violation> {
        while let Some(transmit) =
            self.hosts[host_index].replicas.node.as_mut().and_then(Node::poll_transmit)
        {
            self.send_gossip(host_index, transmit);
        }

        if !self.hosts[host_index].replicas.disk.has_failed() {
            self.queue_changes_for_disk(host_index);
            self.schedule_replica_write(host_index);
        }

        self.schedule_tick(host_index);
        self.check_replicas(host_index)
    }

    /// Schedules a tick for the time at which the node's next timer is due.
    fn schedule_tick(&mut self, host_index: u8) {
        let now_us = self.run.now_us;
        let host = &mut self.hosts[host_index];
        let Some(due_us) = host.next_timer_expiry_us(now_us) else { return };

        let next_tick = &mut host.replicas.next_tick;
        if let Some(pending_us) = next_tick.due_us
            && now_us < pending_us
            && pending_us <= due_us
        {
            return;
        }

        // Only the tick with the latest number runs, so a new number cancels any pending tick.
        next_tick.due_us = Some(due_us);
        next_tick.number += 1;
        let tick = ReplicaProcessEvent::Tick { number: next_tick.number };
        self.run
            .queue
            .push(due_us, Event::Process(self.run.current_process(host.index), tick.into()));
    }

    /// Checks the number of exchanges since the last tick, and begins a new count.
    fn check_pace_of_exchanges(&mut self, host_index: u8) -> Result<(), Violation> {
        for kind in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            let counters = self.hosts[host_index].counters_mut(kind);
            let count = std::mem::take(&mut counters.exchanges_since_tick);
            if count > 4 * u32::from(self.hosts.count()) {
                let (kind, node) = (kind.as_str(), NodeName(host_index));
                let details = format!("the {kind} replica of {node} has started {count} exchanges");
                return Err(EXCHANGES_ARE_PACED.broken(details));
            }
        }
        Ok(())
    }

    /// Fires a node's expired timers.
    pub(super) fn tick_replicas(
        &mut self,
        host_index: u8,
        tick_number: u64,
    ) -> Result<(), Violation> {
        // Skip the tick if a newer one has replaced it. Skip it during a pause as well: the node
        // runs its overdue timers when the pause ends.
        let host = &mut self.hosts[host_index];
        let was_replaced = tick_number != host.replicas.next_tick.number;
        if was_replaced || host.is_paused() {
            return Ok(());
        }

        host.replicas.next_tick.due_us = None;
        self.run.trace_tick(host_index);

        self.check_pace_of_exchanges(host_index)?;
        self.call_replicas(host_index, Node::tick)?;
        self.time_out_pending_writes(host_index);

        let host = &self.hosts[host_index];
        let disk = &host.replicas.disk;
        let is_idle = !disk.queue.is_busy && disk.queue.snapshot_job.is_none();
        if host.runs_replicas()
            && is_idle
            && !disk.has_failed()
            && let Some(work) = disk.persister().awaited_work()
        {
            let node = NodeName(host_index);
            return Err(TEMPORARY_ERRORS_END
                .broken(format!("{node} waits for its idle disk to save {work}"))
                .last_event_of(host_index));
        }
        Ok(())
    }
}
