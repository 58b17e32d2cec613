//! A Raft or CRDT store of an engine. Each call takes the route that the supervisor has at that moment.
//!
//! While nobody serves the data folder, reads use its files. They take no lock and create no data.

mod admin;
mod names;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use tokio::time::Instant;

use super::boxed;
use super::node::OpenNode;
use super::node_options::replica_options;
use super::supervised::{Call, PATIENCE, SupervisedNode};
use crate::core::crdt::ReplicaRejection;
use crate::core::kv::{SessionId, SessionStamp, StateMachine};
use crate::core::policy::Rights;
use crate::core::raft::log_time::LeaderClock;
use crate::core::supervisor::Role;
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose, Version,
};
use crate::core::types::error::{Cause, Error, ErrorKind, Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Value;
use crate::network::cluster::ClusterAccess;
use crate::network::node::{SavedMachine, read_machine, read_replica};
use crate::stores::store::warning::warn_caller;
use crate::stores::store::{
    CrdtStore, Info, RaftStore, RawWallClock, ResolvedWrite, SavedStore, Scan, Store, Watch,
    WatchQuery,
};

const STALE_DATA: &str = "the node was removed from the cluster, so its entries are stale; compare \
    them with the live store, and never import them whole, because that would overwrite newer \
    values and revive deleted keys";

#[derive(Clone)]
pub(super) struct ReplicatedStore {
    pub node: Arc<SupervisedNode>,
    pub keyspace: Keyspace,
    pub kind: Kind,
    /// True if an operator has named a CRDT replica, and so may read, move and drop what a store has left there.
    pub is_for_operator: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Raft,
    Crdt { durable: bool },
}

/// Place from which a read takes its entries.
enum Source {
    Node(Arc<OpenNode>),
    Files(SavedStore),
    /// Nothing was written yet.
    Empty,
}

impl ReplicatedStore {
    /// Starts a node that has peers, because they count on it.
    ///
    /// `checks_data` reports damage now instead of at the first call. A write then loads the data a second time.
    pub async fn open(self, checks_data: bool) -> Result<Arc<dyn Store>> {
        let folders = self.node.folders();
        if self.node.is_standalone() {
            folders.check_no_data_is_left_behind()?;
            folders.check_identity()?;
            if self.node.route_of_read().await?.is_none() && checks_data {
                self.files().await?;
            }
        // If another process runs the node and accepts no clients, the files are still readable.
        } else if let Err(error) = self.node.call(Role::Keeper).await
            && !folders.are_locked()
        {
            return Err(error);
        }
        Ok(Arc::new(self))
    }

    /// Loads the entries from the files. Returns None if only a running node knows them.
    async fn files(&self) -> Result<Option<Source>> {
        let (folders, keyspace) = (self.node.folders(), self.keyspace.clone());
        if !folders.have_data() {
            folders.check_identity()?;
            return Ok(self.node.is_standalone().then_some(Source::Empty));
        }
        let explain = |error| folders.explain_damage(error);
        Ok(match self.kind {
            Kind::Raft => {
                let saved = match self.node.saved_machine.get_or_load(read_machine).await {
                    // A member that has just joined has no state yet. Its node reports real damage.
                    Err(_) if !self.node.is_standalone() => SavedMachine::Shared,
                    result => result.map_err(explain)?,
                };
                match saved {
                    SavedMachine::Unfounded => self.node.is_standalone().then_some(Source::Empty),
                    SavedMachine::Whole(machine) => {
                        self.node
                            .warn_if_ahead(LeaderClock::resume(&machine, RawWallClock.now()).1);
                        Some(Source::Files(SavedStore::Raft(machine, keyspace)))
                    }
                    SavedMachine::Shared => None,
                }
            }
            Kind::Crdt { durable: true } => {
                let options = replica_options(&self.node.options().crdt);
                match self
                    .node
                    .saved_replica
                    .get_or_load(move |files| read_replica(files, options))
                    .await
                    .map_err(explain)?
                {
                    None => self.node.is_standalone().then_some(Source::Empty),
                    Some(mut replica) => {
                        let is_removed = replica.check_readable() == Err(ReplicaRejection::Removed);
                        if is_removed && self.reads_after_removal() {
                            self.node.removal_warning.call_once(|| warn_caller(STALE_DATA));
                            replica.ignore_removal();
                        }
                        // The replica may first have to fetch data from the other members.
                        let is_readable = replica.check_readable().is_ok();
                        is_readable
                            .then(|| Source::Files(SavedStore::Crdt(Box::new(replica), keyspace)))
                    }
                }
            }
            Kind::Crdt { durable: false } => {
                let is_stopped = self.node.is_standalone() && !folders.are_locked();
                // A store that was durable before is not empty. Its node tells the caller what to do.
                (is_stopped && !self.has_durable_entries().await).then_some(Source::Empty)
            }
        })
    }

    /// Returns true if the files of the durable replica have an entry in this store's keyspace.
    async fn has_durable_entries(&self) -> bool {
        let options = replica_options(&self.node.options().crdt);
        let saved = self.node.saved_replica.get_or_load(move |files| read_replica(files, options));
        // Damage to those files is no concern of a volatile store.
        let Ok(Some(replica)) = saved.await else { return false };
        replica.map().live_count(self.keyspace.as_str(), RawWallClock.now()) > 0
    }

    fn reads_after_removal(&self) -> bool {
        self.kind == Kind::Crdt { durable: true }
            && self.node.reads_after_removal.load(Ordering::Relaxed)
    }

    async fn source(&self) -> Result<Source> {
        if let Some(route) = self.node.route_of_read().await? {
            return Ok(Source::Node(route));
        }
        // Only a node that runs already can have volatile entries.
        let is_volatile = self.kind == Kind::Crdt { durable: false };
        let role =
            if is_volatile && self.node.is_standalone() { Role::Reader } else { Role::Keeper };
        boxed(async {
            Ok(match self.files().await? {
                Some(source) => source,
                None => Source::Node(Arc::clone(&self.node.call(role).await?.route)),
            })
        })
        .await
    }

    /// Executes a read. For an export, the files stand in for a node that was removed.
    async fn reading<T, F>(&self, read: impl Fn(Source) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let removal = match self.reading_on_route(&read).await {
            Err(error) if error.cause() == Some(Cause::Removed) && self.reads_after_removal() => {
                error
            }
            result => return result,
        };
        match boxed(self.files()).await? {
            Some(files) => read(files).await,
            None => Err(removal),
        }
    }

    /// Executes a read, and repeats it if its node goes away. So a read keeps no node running.
    async fn reading_on_route<T, F>(&self, read: &impl Fn(Source) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut first_repeat: Option<Instant> = None;
        loop {
            let route = match self.source().await? {
                Source::Node(route) => route,
                files => return read(files).await,
            };
            let may_repeat = first_repeat.is_none_or(|it| it.elapsed() < PATIENCE);
            tokio::select! {
                biased;
                result = read(Source::Node(Arc::clone(&route))) => {
                    if result.is_ok() || !route.has_stopped() || !may_repeat {
                        return result.map_err(|error| self.node.explain(Some(&route), error));
                    }
                }
                () = self.node.has_left(Some(&route)), if may_repeat && route.node().is_none() => {}
            }
            first_repeat.get_or_insert_with(Instant::now);
        }
    }

    async fn writing(&self) -> Result<(Call<'_>, Box<dyn Store>)> {
        let call = self.node.call(self.node.role_of_writes()).await?;
        let store = self.store_on(&call.route).await;
        Ok((call, store))
    }

    async fn store_on(&self, route: &OpenNode) -> Box<dyn Store> {
        let (session, keyspace) = (route.session(), self.keyspace.clone());
        let Kind::Crdt { durable } = self.kind else {
            return Box::new(RaftStore::new(Arc::clone(session), keyspace));
        };
        let access = match session.access() {
            ClusterAccess::Client(client) if self.is_for_operator => {
                ClusterAccess::Client(client.for_operator())
            }
            access => access.clone(),
        };
        let store = CrdtStore::new(access, keyspace, durable);
        if let Some(time) = route.running.as_ref().and_then(|node| node.time_to_get_ready()) {
            boxed(store.wait_until_ready(time)).await;
        }
        Box::new(store)
    }

    /// Returns the result of a read before the first write.
    fn nothing_found<T: Default>(&self) -> Read<T> {
        Read {
            position: (self.kind == Kind::Raft).then_some(Version::BEGINNING),
            ..Read::default()
        }
    }
}

#[async_trait]
impl Store for ReplicatedStore {
    fn info(&self) -> Info {
        match self.kind {
            Kind::Raft => RaftStore::common_info(),
            Kind::Crdt { durable } => CrdtStore::common_info(durable),
        }
    }

    async fn cluster_timing(&self) -> Result<Option<[std::time::Duration; 2]>> {
        if self.node.options().raft.role != crate::stores::config::RaftRole::Client {
            return Ok(None);
        }
        let read = |source| async move {
            match source {
                Source::Node(route) => self.store_on(&route).await.cluster_timing().await,
                Source::Files(_) | Source::Empty => Ok(None),
            }
        };
        self.reading(read).await
    }

    async fn settle(&self) -> Result<bool> {
        // Without a node no write is under way, and a start would load all data once more.
        if !self.node.folders().are_locked() && matches!(self.source().await?, Source::Files(_)) {
            return Ok(true);
        }
        let call = self.node.call(self.node.role_of_writes()).await?;
        let result = call.route.session().access().settle(PATIENCE).await;
        call.finish(result).await
    }

    async fn time_of_day(&self) -> Result<Option<UnixMillis>> {
        let read = |source| async move {
            match source {
                Source::Node(route) => self.store_on(&route).await.time_of_day().await,
                Source::Files(_) | Source::Empty => Ok(None),
            }
        };
        self.reading(read).await
    }

    fn can_increment(&self) -> bool {
        self.kind == Kind::Raft
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        let read = |source| async move {
            match source {
                Source::Node(route) => self.store_on(&route).await.has(key).await,
                Source::Files(saved) => Ok(saved.read(key)?.found.is_some()),
                Source::Empty => Ok(false),
            }
        };
        self.reading(read).await
    }

    async fn read(&self, key: &Key, purpose: ReadPurpose) -> Result<Read<Option<Entry>>> {
        let read = |source| async move {
            match source {
                Source::Node(route) => self.store_on(&route).await.read(key, purpose).await,
                Source::Files(saved) => saved.read(key),
                Source::Empty => Ok(self.nothing_found()),
            }
        };
        self.reading(read).await
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        let read = |source| async move {
            match source {
                Source::Node(route) => self.store_on(&route).await.read_page(query, rights).await,
                Source::Files(saved) => saved.list(query, rights).await,
                Source::Empty => Ok(self.nothing_found()),
            }
        };
        self.reading(read).await
    }

    async fn scan(&self, query: &ListQuery, rights: &Rights) -> Result<Box<dyn Scan>> {
        let read = |source| async move {
            match source {
                Source::Node(route) => self.store_on(&route).await.scan(query, rights).await,
                Source::Files(saved) => saved.scan(query, rights),
                Source::Empty => {
                    let empty = Box::new(StateMachine::new(0));
                    SavedStore::Raft(empty, self.keyspace.clone()).scan(query, rights)
                }
            }
        };
        self.reading(read).await
    }

    async fn raise_tokens(&self, floor: u64) -> Result<bool> {
        // No command of the log raises the counter, so only a new folder can start above the floor.
        // A write to a CRDT store founds the folder of the Raft stores too.
        self.node.first_revision.fetch_max(floor, Ordering::Relaxed);
        let (call, store) = self.writing().await?;
        if self.kind != Kind::Raft {
            return call.finish(Ok(false)).await;
        }
        let query = ListQuery::new().limit(1).without_values();
        let read = call.finish(store.read_page(&query, &Rights::unrestricted()).await).await?;
        Ok(matches!(read.position, Some(Version::Numbered { revision, .. }) if revision >= floor))
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        watch::start(self, query, rights).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let (call, store) = self.writing().await?;
        call.finish(store.put(key, value, options).await).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        // Don't create a data folder just to delete from an empty store.
        if if_version.is_none() && self.node.is_standalone() && self.node.is_unused() {
            return Ok(false);
        }
        let (call, store) = self.writing().await?;
        call.finish(store.delete(key, if_version).await).await
    }

    async fn transact(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        // An earlier copy with this stamp may have been executed.
        let outcome = if stamp.is_some() { Outcome::Unknown } else { Outcome::None };
        let (call, store) = self.writing().await.map_err(|error| in_doubt_if(outcome, error))?;
        call.finish(store.transact(stamp, operations).await).await
    }

    async fn resolve(&self, operation: &str, rights: &Rights) -> Result<ResolvedWrite> {
        let in_doubt =
            |error| in_doubt_if(Outcome::Unknown, error).with_detail("operation", operation);
        let (call, store) = self.writing().await.map_err(in_doubt)?;
        call.finish(store.resolve(operation, rights).await).await
    }

    async fn open_session(&self) -> Result<SessionId> {
        let (call, store) = self.writing().await?;
        call.finish(store.open_session().await).await
    }
}

/// Gives the failure to reach a node the outcome of an earlier copy of the write.
fn in_doubt_if(outcome: Outcome, error: Error) -> Error {
    match error.kind() {
        _ if outcome == Outcome::None => error,
        ErrorKind::Unavailable | ErrorKind::Internal => error.with_outcome(outcome),
        // Other kinds would say that the write was rejected.
        _ => Error::unavailable(error.message()).with_outcome(outcome),
    }
}
