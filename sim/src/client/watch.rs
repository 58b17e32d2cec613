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
use plimsoll::kv::{KeyEvent, RevisionChange, StateMachine};
use plimsoll::raft::{Request, RequestId, Response};

use super::recording::Recording;
use super::table::{Ending, Method, Variant, count_operation};
use crate::coverage::{Coverage, Situation};
use crate::world::Context;

/// Subscription of a client to the changes of all keys with a prefix.
#[derive(Debug)]
pub(crate) struct Watch {
    /// Id under which the watch's changes are recorded. A watch that cannot resume gets a new id.
    pub id: u64,
    pub client: u8,
    /// Node to which the watch is connected, or was connected last.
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
    /// The watch waits for the response to this read request, which proves that the node is up to date.
    Connecting(RequestId),
    /// The watch has delivered all changes up to this revision.
    Connected {
        revision: u64,
    },
}

impl Watch {
    /// Creates a disconnected watch.
    pub const fn new(id: u64, client: u8, keyspace: Keyspace, prefix: Vec<u8>) -> Self {
        Self {
            id,
            client,
            node: 0,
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
        // A successful read proves that the node's state is current.
        let request = context.ask(node, Request::Read, timeout_ms);
        self.node = node;
        self.connection = Connection::Connecting(request);
        request
    }

    /// Handles the node's response to [`Watch::connect`], and delivers the missed changes.
    pub fn handle_connect_response(
        &mut self,
        response: &Response,
        recording: &mut Recording,
        next_watch_id: &mut u64,
        context: &mut Context<'_>,
    ) {
        if let Err(failure) = &response.result {
            self.count_attempt(Ending::Failed(failure.to_error().kind()), context.coverage);
            self.disconnect();
            return;
        }
        self.count_attempt(Ending::Done, context.coverage);
        let machine = context.machine(self.node).expect("a node that responds is running").clone();
        self.connection = Connection::Connected { revision: machine.revision() };

        // If the watch was connected before, deliver the changes that it has missed since then.
        if let Some(last_delivered) = self.last_delivered {
            self.resume_after(last_delivered, &machine, recording, next_watch_id, context.coverage);
        }
    }

    /// Resumes the watch by delivering the changes after `last_delivered`.
    ///
    /// If the node has discarded these changes, the watch starts over under a new id.
    fn resume_after(
        &mut self,
        last_delivered: Version,
        machine: &StateMachine,
        recording: &mut Recording,
        next_watch_id: &mut u64,
        coverage: &mut Coverage,
    ) {
        let Some(missed_changes) = changes_after(machine, last_delivered) else {
            // The node has discarded the missed changes, so resuming fails. Continue as a new
            // watch.
            coverage.count_situation(Situation::WatchCompacted);
            self.count_attempt(Ending::Failed(ErrorKind::Invalid), coverage);
            self.last_delivered = None;
            self.id = *next_watch_id;
            *next_watch_id += 1;
            return;
        };

        coverage.count_situation(Situation::WatchResumed);
        for change in missed_changes {
            self.deliver(&change, machine.epoch(), recording);
        }
    }

    /// Handles a connection attempt that failed because the node is down.
    pub fn handle_refusal(&mut self, coverage: &mut Coverage) {
        self.count_attempt(Ending::Failed(ErrorKind::Unavailable), coverage);
        self.disconnect();
    }

    /// Delivers a change that the node has applied, if the watch is connected.
    pub fn handle_change(
        &mut self,
        change: &RevisionChange,
        epoch: u64,
        recording: &mut Recording,
    ) {
        let Connection::Connected { revision: seen_revision } = self.connection else { return };

        // Skip changes that the node had already applied when the watch connected.
        if change.revision <= seen_revision {
            return;
        }
        self.connection = Connection::Connected { revision: change.revision };
        self.deliver(change, epoch, recording);
    }

    /// Delivers a change to the client, restricted to the watched keys, and records the delivery.
    fn deliver(&mut self, change: &RevisionChange, epoch: u64, recording: &mut Recording) {
        let is_watched = |event: &&KeyEvent| {
            event.key.keyspace() == self.keyspace.as_str()
                && event.key.key().as_bytes().starts_with(&self.prefix)
        };
        let watched = change.events.iter().filter(is_watched);
        let events: Vec<_> = watched.map(KeyEvent::to_event).collect();
        if events.is_empty() {
            return;
        }

        let version = Version::Numbered { epoch, revision: change.revision };
        recording.record_delivery(Delivery {
            watch: self.id,
            client: u32::from(self.client),
            node: u32::from(self.node),
            keyspace: self.keyspace.clone(),
            prefix: self.prefix.clone(),
            // Link to the previous delivery, so that the checker can detect gaps and duplicates.
            after: self.last_delivered,
            // The recording sets the time.
            delivered_at: 0,
            change: Change { revision: version, events },
        });
        self.last_delivered = Some(version);
    }

    /// Counts a connection attempt in the coverage statistics.
    fn count_attempt(&self, ending: Ending, coverage: &mut Coverage) {
        let is_resuming = self.last_delivered.is_some();
        let variant = if is_resuming { Variant::After } else { Variant::Plain };
        count_operation(coverage, Method::Watch, variant, ending);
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
