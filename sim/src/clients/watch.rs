//! Simulated clients that watch keys, across node crashes and installed snapshots.
//!
//! A watch connects to a node with a read, so that it does not start from an outdated state. It
//! then delivers the changes that the node applies. After a disconnect, the watch resumes at any
//! node, from the recent changes that each state machine keeps. If the node has discarded changes
//! that the watch missed, the watch restarts under a new id.

use plimsoll::check::history::Delivery;
use plimsoll::entry::{Change, Version};
use plimsoll::error::ErrorKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{KeyEvent, QualifiedKey, RevisionChange, StateMachine};
use plimsoll::raft::{Request, RequestId, Response};

use super::recording::{ClientHistory, UNKNOWN_NODE};
use super::state_machine_of;
use crate::coverage::table::{CoverageCategory, Method, Variant};
use crate::coverage::{Coverage, Situation};
use crate::world::Context;

/// Subscription of a client to the changes of all keys with a prefix.
#[derive(Debug)]
pub(crate) struct Watch {
    /// Id of this watch in the recorded history. A watch that has lost changes gets a new id.
    pub id: u64,
    pub client: u8,
    /// Node that the watch last connected to, or [`UNKNOWN_NODE`] before its first connection.
    pub node: u8,
    pub keyspace: Keyspace,
    /// Prefix with which all watched keys begin.
    pub prefix: Vec<u8>,
    /// Version of the last change that the watch delivered. The watch resumes after this version.
    last_delivered: Option<Version>,
    connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    Disconnected,
    /// The watch waits for a node to confirm, in response to this request, that it is up to date.
    Connecting(RequestId),
    /// The watch is connected to a node, and delivers every change after `last_seen_revision`.
    Connected {
        last_seen_revision: u64,
    },
}

impl Watch {
    /// Creates a watch that is not connected to any node yet.
    pub const fn new(id: u64, client: u8, keyspace: Keyspace, prefix: Vec<u8>) -> Self {
        Self {
            id,
            client,
            // The node is chosen later, when the watch connects.
            node: UNKNOWN_NODE,
            keyspace,
            prefix,
            last_delivered: None,
            connection: Connection::Disconnected,
        }
    }

    pub fn is_disconnected(&self) -> bool {
        self.connection == Connection::Disconnected
    }

    pub fn disconnect(&mut self) {
        self.connection = Connection::Disconnected;
    }

    /// Returns true if the watch is waiting for the response to this request.
    pub fn is_waiting_for(&self, request: RequestId) -> bool {
        self.connection == Connection::Connecting(request)
    }

    /// Begins to connect the watch to a node, and returns the id of the request that it sends.
    pub fn connect(&mut self, node: u8, timeout_ms: u64, context: &mut Context<'_>) -> RequestId {
        // The watch must not start from an outdated state. So we first send the node a linearizable
        // read request, which succeeds only once the node is up to date.
        let request = context.ask(node, Request::Read, timeout_ms);
        self.node = node;
        self.connection = Connection::Connecting(request);
        request
    }

    /// Handles the response to [`Watch::connect`], and delivers any changes that the watch missed.
    pub fn handle_connect_response(
        &mut self,
        response: &Response,
        history: &mut ClientHistory,
        context: &mut Context<'_>,
    ) {
        // Count the attempt to connect for the test coverage report, whether it failed or not.
        if let Err(failure) = &response.result {
            context.coverage.count_failure(self.coverage_category(), failure.to_error().kind());
            self.disconnect();
            return;
        }
        context.coverage.count_success(self.coverage_category());

        // From now on, the watch receives every change after the node's current revision.
        let state_machine = state_machine_of(self.node, context).clone();
        self.connection = Connection::Connected { last_seen_revision: state_machine.revision() };

        // If the watch was connected before, deliver the changes that it has missed since then.
        if let Some(last_delivered) = self.last_delivered {
            self.resume_after(last_delivered, &state_machine, history, context.coverage);
        }
    }

    /// Resumes the watch by delivering the changes after `last_delivered`.
    fn resume_after(
        &mut self,
        last_delivered: Version,
        state_machine: &StateMachine,
        history: &mut ClientHistory,
        coverage: &mut Coverage,
    ) {
        // If the node has already compacted changes that the watch missed, the watch must start
        // over. A real client would get an `Invalid` error, so we count one for test coverage.
        let Some(missed_changes) = changes_after(state_machine, last_delivered) else {
            coverage.count_situation(Situation::WatchCompacted);
            coverage.count_failure(self.coverage_category(), ErrorKind::Invalid);
            self.restart_as_new_watch(history);
            return;
        };

        coverage.count_situation(Situation::WatchResumed);
        for change in missed_changes {
            self.record_delivery(&change, state_machine.epoch(), history);
        }
    }

    const fn restart_as_new_watch(&mut self, history: &mut ClientHistory) {
        // The watch has missed changes for good. It needs a new id, because the linearizability
        // checker would report a gap in the changes of the old id as a violation.
        self.last_delivered = None;
        self.id = history.allocate_watch_id();
    }

    /// Handles a connection attempt that failed because the node is down.
    pub fn handle_node_down(&mut self, coverage: &mut Coverage) {
        coverage.count_failure(self.coverage_category(), ErrorKind::Unavailable);
        self.disconnect();
    }

    /// Delivers a newly applied change to the watching client, if the watch is connected.
    pub fn handle_change(
        &mut self,
        change: &RevisionChange,
        epoch: u64,
        history: &mut ClientHistory,
    ) {
        // Deliver the change only if this watch is connected and hasn't seen the change yet.
        let Connection::Connected { last_seen_revision } = self.connection else { return };
        if change.revision <= last_seen_revision {
            return;
        }
        self.connection = Connection::Connected { last_seen_revision: change.revision };
        self.record_delivery(change, epoch, history);
    }

    fn is_watching(&self, qualified_key: &QualifiedKey) -> bool {
        qualified_key.keyspace() == self.keyspace.as_str()
            && qualified_key.key().as_bytes().starts_with(&self.prefix)
    }

    /// Records in the history that the client has received the watched keys of a change.
    fn record_delivery(
        &mut self,
        change: &RevisionChange,
        epoch: u64,
        history: &mut ClientHistory,
    ) {
        let watched_events = change.events.iter().filter(|event| self.is_watching(&event.key));
        let events: Vec<_> = watched_events.map(KeyEvent::to_event).collect();
        if events.is_empty() {
            return;
        }

        // Clients identify a change by its version: the cluster's epoch and the revision number.
        let version = Version::Numbered { epoch, revision: change.revision };
        history.record_delivery(Delivery {
            watch: self.id,
            client: u32::from(self.client),
            node: u32::from(self.node),
            keyspace: self.keyspace.clone(),
            prefix: self.prefix.clone(),
            after: self.last_delivered,
            delivered_at: 0, // The history fills in the time.
            change: Change { revision: version, events },
        });
        self.last_delivered = Some(version);
    }

    const fn coverage_category(&self) -> CoverageCategory {
        // The test coverage report counts a watch that resumes after an earlier change separately
        // from a watch that starts afresh.
        let is_resuming = self.last_delivered.is_some();
        let variant = if is_resuming { Variant::After } else { Variant::Plain };
        CoverageCategory { method: Method::Watch, variant }
    }
}

/// Returns the changes after a revision, or None if the state machine no longer has all of them.
fn changes_after(machine: &StateMachine, last: Version) -> Option<Vec<RevisionChange>> {
    match last {
        Version::Numbered { epoch, revision } if epoch == machine.epoch() => {
            Some(machine.changes_after(revision)?.cloned().collect())
        }
        // A restored cluster has another epoch, and no record of the changes before it.
        _ => None,
    }
}
