//! Watch on a Raft store whose node this process has not started.
//!
//! The watch polls the node's files for the changes of other processes. Once this process starts the node, the watch
//! continues on the node, after the last change that it has reported.
//!
//! An expiry becomes a change only when a running node removes the entry. If no process runs the node, the watch
//! therefore starts a temporary node for the removal.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::lazy_node::{LazyNode, WeakNode, store_closed};
use super::node::OpenNode;
use crate::adapters::storage_fs::loss_error;
use crate::core::kv::StateMachine;
use crate::core::policy::Rights;
use crate::core::raft::log_time::LeaderClock;
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::entry::{Change, Shapes, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::network::node::SavedMachine;
use crate::stores::store::{
    ChangeSource, NextChange, RaftStore, RawWallClock, Store as _, Watch, WatchCursor, WatchQuery,
};

/// Time between two checks that a running node has not lost its folders.
const FOLDER_CHECK_PERIOD: Duration = Duration::from_millis(500);
/// Minimum pause between two polls of the node's files.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Length of the pause after a poll, as a multiple of the time that the poll took.
const POLL_PAUSE_FACTOR: u32 = 4;
/// Minimum time between two attempts to remove the same expired entry.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Watch that polls the files of a Raft store for the changes of other processes.
pub(super) struct PollingWatch {
    node: WeakNode,
    keyspace: Keyspace,
    /// Query for a store that has no data yet. Its watch begins with the first change.
    query: WatchQuery,
    rights: Rights,
    /// Position after the last reported change, or None until the store is first written.
    cursor: Option<WatchCursor>,
    last_removal: Option<RemovalAttempt>,
    /// The watch on the running node, which replaces polling once this process starts the node.
    live_watch: Option<Watch>,
}

/// Attempt to remove an expired entry.
#[derive(Clone, Copy)]
struct RemovalAttempt {
    entry_deadline: UnixMillis,
    started_at: Instant,
}

impl PollingWatch {
    pub(super) fn new(
        node: &WeakNode,
        keyspace: &Keyspace,
        query: &WatchQuery,
        rights: &Rights,
        cursor: Option<WatchCursor>,
    ) -> Self {
        Self {
            node: node.clone(),
            keyspace: keyspace.clone(),
            query: WatchQuery { after: query.after.or(Some(Version::BEGINNING)), ..query.clone() },
            rights: rights.clone(),
            cursor,
            last_removal: None,
            live_watch: None,
        }
    }

    /// Makes the watch begin on a node that already runs.
    pub(super) fn on_node(self, live_watch: Watch) -> Self {
        Self { live_watch: Some(live_watch), ..self }
    }

    async fn next_change(&mut self) -> Result<Change> {
        loop {
            if let Some(live_watch) = &mut self.live_watch {
                // A client would wait forever for a node whose folders are gone.
                self.node.check_folders()?;
                match timeout(FOLDER_CHECK_PERIOD, live_watch.next(None)).await {
                    Ok(change) => return change?.ok_or_else(store_closed),
                    Err(_no_change) => continue,
                }
            }

            let poll_start = Instant::now();
            let lazy_node = self.node.upgrade()?;
            if lazy_node.is_closed().await {
                return Err(store_closed());
            }
            if let Some(running_node) = lazy_node.get_if_running().await? {
                self.switch_to_live_watch(running_node).await?;
                continue;
            }

            // The node is not running in this process, so look for changes on disk.
            if let Some(change) = self.poll_disk(lazy_node).await? {
                return Ok(change);
            }
            pause_after_poll(&self.node, poll_start.elapsed()).await?;
        }
    }

    async fn switch_to_live_watch(&mut self, node: &OpenNode) -> Result<()> {
        let store = RaftStore::new(Arc::clone(node.session()), self.keyspace.clone());
        // Continue after the last reported change.
        let query = self.cursor.as_ref().map_or_else(|| self.query.clone(), WatchCursor::query);
        self.live_watch = Some(store.watch(&query, &self.rights).await?);
        Ok(())
    }

    /// Returns the next change in the node's files, or None if the files show no new change.
    async fn poll_disk(&mut self, node: Arc<LazyNode>) -> Result<Option<Change>> {
        let machine = match node.read_saved_machine().await? {
            SavedMachine::Whole(machine) => machine,
            SavedMachine::Unfounded if self.cursor.is_some() => {
                return Err(Error::unavailable(loss_error(&node.folders().raft_dir).what));
            }
            // The node has not bootstrapped or joined a cluster yet, so there are no changes.
            SavedMachine::Unfounded => return Ok(None),
            // Other members have joined, so the files don't show what is committed. Start the node instead.
            SavedMachine::Shared => {
                node.get_or_open().await?;
                return Ok(None);
            }
        };
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None => self.cursor.insert(WatchCursor::new(
                &machine,
                &self.keyspace,
                &self.query,
                &self.rights,
            )?),
        };
        let change = cursor.next(&machine)?;
        if change.is_none() {
            // Removing an expired entry creates a change for the next poll.
            self.remove_expired_entry(node, &machine).await;
        }
        Ok(change)
    }

    /// Starts a temporary node to remove an expired entry, unless another process runs the node and removes it.
    async fn remove_expired_entry(&mut self, node: Arc<LazyNode>, machine: &StateMachine) {
        let Some(entry_deadline) = machine.next_deadline() else { return };
        let (log_time, _) = LeaderClock::resume(machine, RawWallClock.now());
        if entry_deadline > log_time {
            return;
        }
        let was_just_tried = self.last_removal.is_some_and(|attempt| {
            attempt.entry_deadline == entry_deadline
                && attempt.started_at.elapsed() < REMOVAL_RETRY_DELAY
        });
        let runs_in_other_process = || node.folders().are_locked();
        if was_just_tried || runs_in_other_process() {
            return;
        }
        self.last_removal = Some(RemovalAttempt { entry_deadline, started_at: Instant::now() });

        // Spawn a task, so that the removal finishes even if the watch times out.
        let revision = machine.revision();
        let removal =
            tokio::spawn(async move { node.remove_expired_with_temporary_node(revision).await });
        // Ignore errors such as a full disk: the next process that writes removes the entry.
        _ = removal.await;
    }
}

impl ChangeSource for PollingWatch {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(self.next_change())
    }

    fn position(&self) -> Option<Version> {
        match &self.live_watch {
            Some(watch) => watch.position(),
            None => self.cursor.as_ref().map(WatchCursor::last_scanned_version),
        }
    }

    fn shapes(&self) -> Shapes {
        match &self.live_watch {
            Some(watch) => watch.shapes(),
            None => self.cursor.as_ref().map(WatchCursor::shapes).unwrap_or_default(),
        }
    }
}

/// Sleeps until the next poll is due. Wakes early if the node starts or the engine closes.
async fn pause_after_poll(node: &WeakNode, poll_duration: Duration) -> Result<()> {
    // Pause longer after a slow poll of a large store, to leave time for the writing process.
    let pause = POLL_PAUSE_MIN.max(POLL_PAUSE_FACTOR * poll_duration);
    let mut stop_polling = node.upgrade()?.subscribe_to_stop_polling();
    _ = timeout(pause, stop_polling.wait_for(|should_stop| *should_stop)).await;
    Ok(())
}
