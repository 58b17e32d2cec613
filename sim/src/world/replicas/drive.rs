//! Passes inputs to the replicas, and carries out their outputs.
//!
//! A `gossip::Node` does no IO: it returns the messages to send and the records to save. This
//! module does what the production code must do for the node. Each wait becomes an event in
//! simulated time.

use plimsoll::clock::Now;
use plimsoll::gossip::Node;

use super::ReplicaProcessEvent;
use crate::promises::Violation;
use crate::world::{Event, World};

impl World {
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
        // A node does no IO of its own, so we do it for the node. First, send its messages.
        while let Some(transmit) = self.poll_replicas(host_index, Node::poll_transmit) {
            self.send_gossip(host_index, transmit);
        }

        // Then pass on the data that the node wants to save, unless its disk has failed.
        if !self.hosts[host_index].replicas.disk.has_failed() {
            self.queue_data_for_disk(host_index);
            self.schedule_replica_write(host_index);
        }

        // The node's timers and its data may have changed too.
        self.schedule_tick(host_index);
        self.check_replicas(host_index)
    }

    fn queue_data_for_disk(&mut self, host_index: u8) {
        // The node describes each change to its durable replica in a log record.
        while let Some(log_record) = self.poll_replicas(host_index, Node::poll_record) {
            self.hosts[host_index].replicas.disk.queue.records.push_back(log_record);
        }

        // The node reserves timestamps on disk before it uses them, and may need more.
        self.queue_higher_timestamp_limit(host_index);
    }

    /// Calls `poll` on a node to take its next output. Returns None if it has none or is down.
    fn poll_replicas<T>(
        &mut self,
        host_index: u8,
        poll: impl FnOnce(&mut Node) -> Option<T>,
    ) -> Option<T> {
        let node = self.hosts[host_index].replicas.node.as_mut()?;
        poll(node)
    }

    /// Schedules a tick for the time at which the node's next timer is due.
    fn schedule_tick(&mut self, host_index: u8) {
        let now_us = self.run.now_us;
        let host = &mut self.hosts[host_index];
        let Some(due_us) = host.next_timer_expiry_us(now_us) else { return };

        // If a tick is already pending and comes early enough, we don't need another one.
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
        self.queue.push(due_us, Event::Process(host.current_process(), tick.into()));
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

        // The tick runs now, so it is no longer pending.
        host.replicas.next_tick.due_us = None;
        self.trace_tick(host_index);

        // Run the node's timers, and give up on writes that have waited too long for the disk.
        self.call_replicas(host_index, Node::tick)?;
        self.time_out_pending_writes(host_index);
        Ok(())
    }
}
