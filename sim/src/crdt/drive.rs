//! Passes inputs to the simulated CRDT nodes, and carries out their outputs.
//!
//! A `gossip::Node` does no IO: it returns the messages to send and the records to save. This module
//! does what the production code must do for the node. Each wait becomes an event in simulated time.
//!
//! A paused node processes nothing, but its clocks continue. Its events wait until the pause ends.

use std::collections::VecDeque;

use plimsoll::clock::Now;
use plimsoll::gossip::Node;

use super::CrdtWorld;
use super::events::{Event, ProcessEvent};
use crate::invariants::Violation;
use crate::trace::EventKind;
use crate::world::HashedEvent;

impl CrdtWorld {
    /// Calls `input` on a running node, then sends the node's messages and saves its records.
    pub(super) fn call_node(
        &mut self,
        host_index: u8,
        input: impl FnOnce(&mut Node, Now),
    ) -> Result<(), Violation> {
        let now = self.read_clock(host_index);
        let Some(node) = &mut self.hosts[host_index].node else { return Ok(()) };
        input(node, now);
        self.process_outputs(host_index)
    }

    /// Sends a node's outgoing messages, queues its log records for the disk, and checks the invariants.
    pub(super) fn process_outputs(&mut self, host_index: u8) -> Result<(), Violation> {
        while let Some(transmit) = self.poll_node(host_index, Node::poll_transmit) {
            self.send(host_index, transmit);
        }
        if !self.hosts[host_index].disk.queue.is_stopped_by_error {
            while let Some(record) = self.poll_node(host_index, Node::poll_record) {
                self.hosts[host_index].disk.queue.records.push_back(record);
            }
            // The node may stamp writes only up to a time limit on its disk, so raise the limit in time.
            self.queue_higher_timestamp_limit(host_index);
            self.schedule_disk_write(host_index);
        }
        self.schedule_tick(host_index);
        self.check_node(host_index)
    }

    /// Takes a node's next outgoing message or log record. Returns None if the node is idle or down.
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
        let Some(node) = &host.node else { return };

        // The node measures the wait with its own clock, which may run fast or slow.
        let wait_ms = node.due_ms().saturating_sub(host.now(now_us).monotonic_ms).max(1);
        let due_us = host.clock.timer_expiry_us(now_us, wait_ms * 1_000);

        // Keep a pending tick that comes early enough.
        if let Some(pending_us) = host.next_tick.due_us
            && now_us < pending_us
            && pending_us <= due_us
        {
            return;
        }

        // The new number cancels any pending tick, because only the tick with the latest number runs.
        host.next_tick.due_us = Some(due_us);
        host.next_tick.number += 1;
        let tick = ProcessEvent::Tick { number: host.next_tick.number };
        self.queue.push(due_us, Event::Process(host.process_id, tick));
    }

    /// Runs the timers of a node that are due.
    pub(super) fn tick(&mut self, host_index: u8, tick_number: u64) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        let was_rescheduled = tick_number != host.next_tick.number;
        if was_rescheduled || host.is_paused() {
            return Ok(());
        }
        host.next_tick.due_us = None;

        // Add the tick to the trace, and its fixed code to the hash that compares two runs.
        let fingerprint = HashedEvent::Tick as u64;
        self.run.record_and_hash(Some(host_index), EventKind::Tick, fingerprint);

        self.call_node(host_index, Node::tick)?;
        self.time_out_pending_writes(host_index);
        Ok(())
    }

    /// Pauses a node. Its events wait until the pause ends.
    pub(super) fn pause(&mut self, host_index: u8, duration_us: u64) {
        let host = &mut self.hosts[host_index];
        host.postponed_events = Some(VecDeque::new());
        host.last_interrupted_us = self.run.now_us;
        self.schedule_for_process(host_index, duration_us, ProcessEvent::Resume);
    }

    /// Ends the pause of a node, and handles its postponed events. Does nothing without a pause.
    pub(super) fn resume(&mut self, host_index: u8) -> Result<(), Violation> {
        let host = &mut self.hosts[host_index];
        let Some(postponed_events) = host.postponed_events.take() else { return Ok(()) };
        let process_id = host.process_id;
        host.last_interrupted_us = self.run.now_us;
        let fingerprint = HashedEvent::Resume as u64;
        self.run.record_text(Some(host_index), "continues after a pause", fingerprint);

        for event in postponed_events {
            self.handle(event)?;
        }
        let has_crashed = self.hosts[host_index].process_id != process_id;
        if has_crashed {
            return Ok(());
        }

        // Run the timers that became due during the pause.
        self.call_node(host_index, Node::tick)
    }
}
