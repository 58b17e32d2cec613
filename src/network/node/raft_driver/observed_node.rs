//! In `cargo madsim`, reports each step of the Raft node to the simulator.
//!
//! The driver passes many inputs to the node before it polls any output, but a [`steps::Observer`]
//! needs the output of each input. So this wrapper takes the output at once, and keeps it until the
//! driver asks. It has the node's own methods, so that the driver is the same code as in production.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::core::raft::{
    DiskWrite, Envelope, Node, Now, Request, RequestId, Response, StateChange, steps,
};
use crate::network::node::options::NodeObserver;

pub(super) struct ObservedNode {
    node: Node,
    observer: steps::Observer,
    simulator: Option<Arc<dyn NodeObserver>>,
    /// True if the node may have changed since the last report.
    has_changed: bool,
    /// Numbers of the writes that are not durable yet, oldest first.
    unsynced: VecDeque<u64>,

    messages: VecDeque<Envelope>,
    writes: VecDeque<DiskWrite>,
    responses: VecDeque<Response>,
    state_changes: VecDeque<StateChange>,
}

impl ObservedNode {
    /// Wraps a node that has just started.
    pub fn new(node: Node, simulator: Option<Arc<dyn NodeObserver>>) -> Self {
        let mut observed = Self {
            observer: steps::Observer::after_start(&node),
            node,
            simulator,
            has_changed: true,
            unsynced: VecDeque::new(),
            messages: VecDeque::new(),
            writes: VecDeque::new(),
            responses: VecDeque::new(),
            state_changes: VecDeque::new(),
        };
        observed.report_last_input();
        observed
    }

    pub fn handle_message_before_requests(&mut self, envelope: Envelope, now: Now) {
        self.report_last_input();
        self.observer.record_received(&self.node, &envelope);
        self.deref_mut().handle_message_before_requests(envelope, now);
    }

    pub fn handle_request(&mut self, id: RequestId, request: Request, deadline_ms: u64, now: Now) {
        self.handle_requests(vec![(id, request, deadline_ms)], now);
    }

    pub fn handle_requests(&mut self, requests: Vec<(RequestId, Request, u64)>, now: Now) {
        self.report_last_input();
        for (id, request, _) in &requests {
            self.observer.record_request(*id, request);
        }
        self.deref_mut().handle_requests(requests, now);
    }

    pub fn handle_persisted(&mut self, number: u64, now: Now) {
        self.report_last_input();
        while self.unsynced.pop_front_if(|write| *write <= number).is_some() {
            self.observer.record_sync();
        }
        self.deref_mut().handle_persisted(number, now);
    }

    pub fn poll_transmit(&mut self) -> Option<Envelope> {
        self.report_last_input();
        self.messages.pop_front()
    }

    pub fn poll_disk_write(&mut self) -> Option<DiskWrite> {
        self.report_last_input();
        self.writes.pop_front()
    }

    pub fn poll_response(&mut self) -> Option<Response> {
        self.report_last_input();
        self.responses.pop_front()
    }

    pub fn poll_state_change(&mut self) -> Option<StateChange> {
        self.report_last_input();
        self.state_changes.pop_front()
    }

    fn report_last_input(&mut self) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }

        // A node that stops drops the messages and writes that the driver has not polled.
        if self.node.stopped().is_some() {
            self.messages.clear();
            self.writes.clear();
        }
        while let Some(write) = self.node.poll_disk_write() {
            self.observer.record_write(&write);
            self.unsynced.push_back(write.number);
            self.writes.push_back(write);
        }
        while let Some(envelope) = self.node.poll_transmit() {
            self.observer.record_sent(&envelope);
            self.messages.push_back(envelope);
        }
        while let Some(change) = self.node.poll_state_change() {
            self.observer.record_state_change(&change);
            self.state_changes.push_back(change);
        }
        while let Some(response) = self.node.poll_response() {
            self.observer.record_response(&response);
            self.responses.push_back(response);
        }

        let events = self.observer.events(&self.node);
        if let Some(simulator) = self.simulator.as_ref().filter(|_| !events.is_empty()) {
            simulator.raft_events(self.node.cluster(), &events);
        }
    }
}

impl Deref for ObservedNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for ObservedNode {
    /// Lends the node for one input. The observer needs to know no other input than those above.
    fn deref_mut(&mut self) -> &mut Node {
        self.report_last_input();
        self.has_changed = true;
        &mut self.node
    }
}
