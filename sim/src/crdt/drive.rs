//! Passes inputs to the simulated CRDT nodes, and carries out their outputs.
//!
//! A `gossip::Node` does no IO: it returns the messages to send and the records to save. This
//! module does what the production code must do for the node. Each wait becomes an event in
//! simulated time.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait until the pause ends.

use std::collections::VecDeque;

use plimsoll::clock::Now;
use plimsoll::gossip::Node;

use super::CrdtWorld;
use super::events::{Event, ProcessEvent};
use crate::invariants::Violation;

impl CrdtWorld {
    /// Runs `action` on a node if the node is up, and then performs the IO that the node requests.
    pub(super) fn call_node(
        &mut self,
        host_index: u8,
        action: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let Some(node) = &mut self.hosts[host_index].node else { return Ok(()) };
        action(node, now);
        self.handle_node_outputs(host_index)
    }

    /// Carries out what a node has asked for, and checks the invariants.
    pub(super) fn handle_node_outputs(&mut self, host_index: u8) -> Result<(), Violation> {
        // A node does no IO of its own, so we do it for the node. First, send its messages.
        while let Some(transmit) = self.poll_node(host_index, Node::poll_transmit) {
            self.send(host_index, transmit);
        }

        // Then pass on the data that the node wants to save, unless its disk has failed.
        if !self.hosts[host_index].disk.has_failed() {
            self.queue_data_for_disk(host_index);
            self.schedule_disk_write(host_index);
        }

        // The node's timers and its data may have changed too.
        self.schedule_tick(host_index);
        self.check_node(host_index)
    }

    fn queue_data_for_disk(&mut self, host_index: u8) {
        // The node describes each change to its durable replica in a log record.
        while let Some(log_record) = self.poll_node(host_index, Node::poll_record) {
            self.hosts[host_index].disk.queue.records.push_back(log_record);
        }

        // The node also keeps a limit on disk, and only uses timestamps below that limit. If its
        // clock is getting close to the limit, it needs to save a higher one.
        self.queue_higher_timestamp_limit(host_index);
    }

    /// Calls `poll` on a node to take its next output. Returns None if it has none or is down.
    fn poll_node<T>(
        &mut self,
        host_index: u8,
        poll: impl FnOnce(&mut Node) -> Option<T>,
    ) -> Option<T> {
        let node = self.hosts[host_index].node.as_mut()?;
        poll(node)
    }

    /// Schedules a tick for the time at which the node's next timer is due.
    fn schedule_tick(&mut self, host_index: u8) {
        let now_us = self.run.now_us;
        let host = &mut self.hosts[host_index];
        let Some(due_us) = host.next_timer_expiry_us(now_us) else { return };

        // If a tick is already pending and comes early enough, we don't need another one.
        if let Some(pending_us) = host.next_tick.due_us
            && now_us < pending_us
            && pending_us <= due_us
        {
            return;
        }

        // Ticks are numbered, and only the one with the latest number runs. Taking a new number
        // therefore cancels any pending tick.
        host.next_tick.due_us = Some(due_us);
        host.next_tick.number += 1;
        let tick = ProcessEvent::Tick { number: host.next_tick.number };
        self.queue.push(due_us, Event::Process(host.process_id, tick));
    }

    /// Fires a node's expired timers.
    pub(super) fn tick(&mut self, host_index: u8, tick_number: u64) -> Result<(), Violation> {
        // Skip the tick if a newer one has replaced it. Skip it during a pause as well: the node
        // runs its overdue timers when the pause ends.
        let host = &mut self.hosts[host_index];
        let was_replaced = tick_number != host.next_tick.number;
        if was_replaced || host.is_paused() {
            return Ok(());
        }

        // The tick runs now, so it is no longer pending.
        host.next_tick.due_us = None;
        self.trace_tick(host_index);

        // Run the node's timers, and give up on writes that have waited too long for the disk.
        self.call_node(host_index, Node::tick)?;
        self.time_out_pending_writes(host_index);
        Ok(())
    }

    /// Pauses a node. Its events wait until the pause ends.
    pub(super) fn pause(&mut self, host_index: u8, duration_us: u64) {
        let host = &mut self.hosts[host_index];
        host.events_postponed_by_pause = Some(VecDeque::new());
        host.last_crash_or_pause_us = self.run.now_us;
        self.schedule_for_process(host_index, duration_us, ProcessEvent::Resume);
    }

    /// Resumes a paused node, and handles its postponed events. Ignores a node that isn't paused.
    pub(super) fn resume(&mut self, host_index: u8) -> Result<(), Violation> {
        // Only a paused node has a queue of postponed events, and taking the queue ends the pause.
        let host = &mut self.hosts[host_index];
        let Some(postponed_events) = host.events_postponed_by_pause.take() else { return Ok(()) };
        let resumed_process = host.process_id;
        host.last_crash_or_pause_us = self.run.now_us;
        self.trace_end_of_pause(host_index);

        for event in postponed_events {
            self.handle(event)?;
        }

        // One of the events may have crashed the node, which gives the host a new process id.
        let has_crashed = self.hosts[host_index].process_id != resumed_process;
        if has_crashed {
            return Ok(());
        }

        // Run the timers that became due during the pause.
        self.call_node(host_index, Node::tick)
    }
}
