//! Replicated store whose node this process has not opened.
//!
//! The node is the only one of its cluster, or runs in another process. Until this process writes, reads and watches
//! use the data folders of the node directly. They take no lock and create no data, so that any number of processes can
//! read while one writes. The first write opens the node in this process, which then keeps the folders open.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::lazy_node::LazyNode;
use super::node::{OpenNode, Purpose};
use crate::clock::{Clock as _, UnixMillis};
use crate::config::{CrdtStoreOptions, RaftStoreOptions};
use crate::entry::{
    Change, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Version,
};
use crate::error::{Error, ErrorKind, Result};
use crate::keyspace::Keyspace;
use crate::kv::StateMachine;
use crate::node::SavedMachine;
use crate::policy::Rights;
use crate::store::{
    ChangeSource, CrdtStore, Info, NextChange, RaftStore, ResolvedWrite, SavedStore, Store,
    WallClock, Watch, WatchCursor, WatchQuery,
};
use crate::value::Value;

/// Replicated store that opens its node at the first write.
pub(super) struct LocalStore {
    /// Node of the engine. The reference is weak, so that a store handle does not keep the node of a dropped engine
    /// running.
    node: Weak<LazyNode>,
    kind: LocalKind,
    /// Store on the open node; empty until this process opens the node.
    store: OnceCell<Arc<dyn Store>>,
    clock: WallClock,
}

/// Source of the entries for a read.
enum Source<'a> {
    /// Node in this process.
    Node(&'a Arc<dyn Store>),
    /// Data folders of the node.
    Saved(SavedStore),
    /// No data exists.
    Empty,
}

/// Kinds of replicated stores, with their options.
#[derive(Clone)]
pub(super) enum LocalKind {
    Raft(RaftStoreOptions),
    Crdt(CrdtStoreOptions),
}

impl LocalStore {
    pub(super) fn new(node: &Arc<LazyNode>, kind: LocalKind) -> Self {
        let (store, clock) = (OnceCell::new(), WallClock::new());
        Self { node: Arc::downgrade(node), kind, store, clock }
    }

    /// Checks that existing data can be read.
    ///
    /// # Errors
    /// The same errors as a read of the store.
    pub(super) async fn check(&self) -> Result<()> {
        let node = engine_node(&self.node)?;
        node.check_owner()?;
        if node.opened().await?.is_some() || !node.has_data() {
            return Ok(());
        }
        match &self.kind {
            LocalKind::Raft(_) => node.saved_machine().await.map(drop),
            LocalKind::Crdt(options) if options.durable => node.saved_replica().await.map(drop),
            LocalKind::Crdt(_) => Ok(()),
        }
    }

    /// Returns the source of the entries for a read.
    async fn source(&self) -> Result<Source<'_>> {
        // If this process has opened the node, its store has all entries.
        if let Some(store) = self.store.get() {
            return Ok(Source::Node(store));
        }
        let node = engine_node(&self.node)?;
        if let Some(node) = node.opened().await? {
            return Ok(Source::Node(self.store_on(node).await));
        }

        // Otherwise, read the folders of the node. If they lack data that a read needs, open the node.
        if !node.has_data() {
            return Ok(Source::Empty);
        }
        match self.saved_source(&node).await? {
            Some(source) => Ok(source),
            None => Ok(Source::Node(self.opened().await?)),
        }
    }

    /// Reads the entries from the folders of the node. Returns None if only a running node has all of them.
    async fn saved_source(&self, node: &LazyNode) -> Result<Option<Source<'_>>> {
        let saved = match &self.kind {
            LocalKind::Raft(RaftStoreOptions { keyspace }) => match node.saved_machine().await? {
                // The node has not joined or created a cluster yet, so it has no data.
                SavedMachine::Unfounded => return Ok(Some(Source::Empty)),
                // The node is the only member of its cluster, so its folder contains all entries.
                SavedMachine::Whole(machine) => SavedStore::Raft(machine, keyspace.clone()),
                // There are other members, and only they know which changes are committed.
                SavedMachine::Shared => return Ok(None),
            },
            LocalKind::Crdt(CrdtStoreOptions { keyspace, durable: true }) => {
                match node.saved_replica().await? {
                    None => return Ok(Some(Source::Empty)),
                    // The replica still needs data of other members before it accepts reads.
                    Some(replica) if replica.check_readable().is_err() => return Ok(None),
                    Some(replica) => SavedStore::Crdt(Box::new(replica), keyspace.clone()),
                }
            }
            // Entries that are not durable exist only in the memory of a process that runs the node.
            LocalKind::Crdt(_) if node.is_locked() => return Ok(None),
            LocalKind::Crdt(_) => return Ok(Some(Source::Empty)),
        };
        Ok(Some(Source::Saved(saved)))
    }

    /// Returns the store on the node, and opens the node if necessary.
    async fn opened(&self) -> Result<&Arc<dyn Store>> {
        if let Some(store) = self.store.get() {
            return Ok(store);
        }
        let node = engine_node(&self.node)?;
        Ok(self.store_on(node.open(Purpose::UseStores).await?).await)
    }

    async fn store_on(&self, node: &OpenNode) -> &Arc<dyn Store> {
        self.store.get_or_init(|| self.kind.open(node, JOIN_WAIT)).await
    }
}

impl LocalKind {
    /// Returns the store on an open node. For a `store.kv.crdt`, waits up to `join_wait` until its replica accepts
    /// reads.
    pub(super) async fn open(&self, node: &OpenNode, join_wait: Duration) -> Arc<dyn Store> {
        let session = node.session();
        match self {
            Self::Raft(RaftStoreOptions { keyspace }) => {
                Arc::new(RaftStore::new(Arc::clone(session), keyspace.clone()))
            }
            Self::Crdt(CrdtStoreOptions { keyspace, durable }) => {
                let access = session.access().clone();
                let store = CrdtStore::new(access, keyspace.clone(), *durable);
                // A replica accepts requests after it has received the data of the other members.
                store.wait_until_ready(join_wait).await;
                Arc::new(store)
            }
        }
    }
}

#[async_trait]
impl Store for LocalStore {
    fn info(&self) -> Info {
        match &self.kind {
            LocalKind::Raft(_) => RaftStore::common_info(),
            LocalKind::Crdt(options) => CrdtStore::common_info(options.durable),
        }
    }

    async fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        match self.source().await? {
            Source::Node(store) => store.entry(key).await,
            Source::Saved(saved) => saved.entry(key, self.clock.now()),
            Source::Empty => Ok(None),
        }
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.opened().await?.put(key, value, options).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        if if_version.is_none() && !engine_node(&self.node)?.has_data() {
            return Ok(false);
        }
        self.opened().await?.delete(key, if_version).await
    }

    async fn list(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        match self.source().await? {
            Source::Node(store) => store.list(query, rights).await,
            Source::Saved(saved) => saved.list(query, rights, self.clock.now()).await,
            Source::Empty => Ok(Page::default()),
        }
    }

    async fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        self.opened().await?.transact(operations).await
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        let LocalKind::Raft(options) = &self.kind else {
            return self.opened().await?.watch(query, rights).await;
        };
        let cursor = match self.source().await? {
            Source::Node(store) => return store.watch(query, rights).await,
            Source::Saved(SavedStore::Raft(machine, keyspace)) => {
                Some(WatchCursor::new(&machine, &keyspace, query, rights)?)
            }
            // There is no data yet. The watch begins with the first change.
            _ => None,
        };
        Ok(Watch::new(LocalChanges {
            node: Weak::clone(&self.node),
            keyspace: options.keyspace.clone(),
            query: query.clone(),
            rights: rights.clone(),
            cursor,
            last_removal: None,
            node_watch: None,
        }))
    }

    async fn resolve(&self, operation: &str, rights: &Rights) -> Result<ResolvedWrite> {
        self.opened().await?.resolve(operation, rights).await
    }

    async fn close(&self) {
        if let Some(store) = self.store.get() {
            store.close().await;
        }
    }
}

/// Watch on a `store.kv.raft` that other processes may change.
struct LocalChanges {
    node: Weak<LazyNode>,
    keyspace: Keyspace,
    query: WatchQuery,
    rights: Rights,
    /// Position after the last change that was read, or None while there is no data.
    cursor: Option<WatchCursor>,
    /// Deadline of the entry that this watch last tried to remove, and the time of the attempt.
    last_removal: Option<(UnixMillis, Instant)>,
    /// Watch on the node, once this process has opened it.
    node_watch: Option<Watch>,
}

impl LocalChanges {
    /// Returns the next saved change, or None. If this process has opened the node, sets `node_watch` instead.
    async fn next_saved_change(&mut self) -> Result<Option<Change>> {
        let node = engine_node(&self.node)?;
        if node.is_closed().await {
            return Err(closed());
        }
        if let Some(open) = node.opened().await? {
            // The watch on the node continues after the last change that was read from the folders.
            let store = RaftStore::new(Arc::clone(open.session()), self.keyspace.clone());
            self.node_watch = Some(match &self.cursor {
                Some(cursor) => store.watch(&cursor.query(), &self.rights).await?,
                None => store.watch_from_beginning(&self.query, &self.rights).await?,
            });
            return Ok(None);
        }
        let machine = match node.saved_machine().await? {
            SavedMachine::Whole(machine) => machine,
            // Without a cluster, the node has no data.
            SavedMachine::Unfounded => return Ok(None),
            SavedMachine::Shared => {
                // The cluster has other members by now, and only they know which changes are committed.
                node.open(Purpose::UseStores).await?;
                return Ok(None);
            }
        };
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None => {
                // The watch started before there was data, so it reports every change since the first one.
                let beginning = Version::Numbered { epoch: machine.epoch(), revision: 0 };
                let after = self.query.after.or(Some(beginning));
                let query = WatchQuery { after, ..self.query.clone() };
                let cursor = WatchCursor::new(&machine, &self.keyspace, &query, &self.rights)?;
                self.cursor.insert(cursor)
            }
        };
        let change = cursor.next(&machine)?;
        if change.is_none() {
            self.remove_expired(node, &machine).await;
        }
        Ok(change)
    }

    /// Removes an expired entry, unless another process runs the node. That process removes the entry itself.
    async fn remove_expired(&mut self, node: Arc<LazyNode>, machine: &StateMachine) {
        // A watch also reports expired entries, but only after a node has removed them.
        let now = WallClock::new().now();
        let Some(deadline) = machine.next_deadline().filter(|deadline| *deadline <= now) else {
            return;
        };
        let was_just_tried = self.last_removal.is_some_and(|(last_deadline, tried_at)| {
            last_deadline == deadline && tried_at.elapsed() < REMOVAL_PAUSE
        });
        if !was_just_tried && !node.is_locked() {
            self.last_removal = Some((deadline, Instant::now()));
            let revision = machine.revision();
            // The task continues if the watch has a short timeout, which ends this wait.
            let removal = tokio::spawn(async move { node.remove_expired(revision).await });
            // If this process may not write, or the disk is full, the next process that writes removes the entry.
            _ = removal.await;
        }
    }
}

impl ChangeSource for LocalChanges {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                if let Some(watch) = &mut self.node_watch {
                    return watch.next(None).await?.ok_or_else(closed);
                }
                let start = Instant::now();
                if let Some(change) = self.next_saved_change().await? {
                    return Ok(change);
                }
                // Reading takes as long as the data is large: pause in proportion, to leave time for the writer.
                let pause = CHANGE_PAUSE.max(PAUSE_PER_READ * start.elapsed());
                if self.node_watch.is_none() {
                    // The pause ends early if this process opens the node or closes the engine.
                    let mut is_opened_or_closed = engine_node(&self.node)?.is_opened_or_closed();
                    _ = timeout(pause, is_opened_or_closed.wait_for(|is_true| *is_true)).await;
                }
            }
        })
    }
}

fn engine_node(node: &Weak<LazyNode>) -> Result<Arc<LazyNode>> {
    node.upgrade().ok_or_else(closed)
}

fn closed() -> Error {
    Error::new(ErrorKind::Canceled, "the store is closed")
}

/// Maximum wait until the CRDT replicas of a node accept reads.
const JOIN_WAIT: Duration = Duration::from_secs(5);
/// Time before a watch tries again to remove the same expired entry.
const REMOVAL_PAUSE: Duration = Duration::from_secs(5);
/// Minimum time between two checks for changes of other processes.
const CHANGE_PAUSE: Duration = Duration::from_millis(100);
/// Pause after a check, as a multiple of the time that the check took.
const PAUSE_PER_READ: u32 = 4;
