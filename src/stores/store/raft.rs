//! `store.kv.raft`: a keyspace of the replicated state machine of a cluster.
//!
//! All operations are linearizable. A read waits until a majority has confirmed the leader, and
//! until the local state machine contains all writes that were acknowledged before. A write
//! executes exactly once, because it has a number in the client session that all stores of an
//! engine share.
//!
//! Without a majority, reads and writes fail.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::paging::{list_remotely, page_from};
use super::read_ahead::ReadAhead;
use super::scan::MachineScan;
use super::state_machine::{
    entry_from_put_reply, list_readable, opened_session, rejection_error,
    repeatable_transaction_results, to_operation_result, to_put_write, to_transaction,
    transaction_results, unexpected_reply, was_deleted,
};
use super::wall_time::WithDeadlines;
use super::watch::{ChangeSource, NextChange};
use super::watch_cursor::{WatchCursor, WatchFilter, closed_error};
use super::{Backend, Consistency, Info, ResolvedWrite, Scan, Store, Watch, WatchQuery};
use crate::core::kv::{
    Action, Command, CommandResult, MachinePage, QualifiedKey, Record, SessionId, SessionStamp,
    StateMachine, Write, WriteResult,
};
use crate::core::policy::{Permission, Rights, Subject};
use crate::core::raft::Failure;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Change, Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read,
    ReadPurpose, Version,
};
use crate::core::types::error::{Cause, Error, Outcome, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Value;
use crate::network::client::{Client, ClientWatch, RemoteMoment, RemotePages, ScannedPage};
use crate::network::cluster::{ClusterAccess, ClusterSession};
use crate::network::node::{GaugeGuard, Health, NodeHandle, PublishedState};

/// Time limit of each operation on the store, for example of a read or a write.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a write gets in addition for each byte, in microseconds. It crosses up to three links.
const MICROS_PER_BYTE: u64 = 10;
const EXTRA_TIME_MAX: Duration = Duration::from_secs(60);

/// Linearizable store, backed by one keyspace of a Raft cluster.
pub struct RaftStore {
    /// Client session through which the store writes, so that a retried write is executed at most once.
    session: Arc<ClusterSession>,
    keyspace: Keyspace,
}

impl RaftStore {
    /// Creates a store in a keyspace. Several stores can share a client session.
    #[must_use]
    pub const fn new(session: Arc<ClusterSession>, keyspace: Keyspace) -> Self {
        Self { session, keyspace }
    }

    /// Returns the guarantees and capabilities that all Raft stores have in common.
    pub(crate) const fn common_info() -> Info {
        Info {
            id: String::new(), // `StoreHandle` fills in the id.
            backend: Backend::KvRaft,
            consistency: Consistency::Linearizable,
            durable: true,
            list: true,
            versioned: true,
            conditional_put: true,
            ttl: true,
            transact: true,
            watch: true,
            synchronous: None, // Only SQLite has this setting.
        }
    }

    fn qualified_key(&self, key: &Key) -> QualifiedKey {
        QualifiedKey::new(&self.keyspace, key)
    }

    fn in_wall_time<T: WithDeadlines>(&self, result: T) -> T {
        result.in_wall_time(|| self.lag_ms())
    }

    fn lag_ms(&self) -> i64 {
        self.session.access().lag_ms()
    }

    /// Returns the time limit of a write, which travels behind the other writes of the session.
    fn timeout_for(&self, action: &Action) -> Duration {
        let bytes = self.session.running_bytes() + action.put_bytes();
        TIMEOUT + Duration::from_micros(MICROS_PER_BYTE * bytes).min(EXTRA_TIME_MAX)
    }

    /// Executes an action on the cluster, and returns the reply of the state machine.
    async fn execute(&self, action: &Action) -> Result<CommandResult> {
        match self.session.write(action.clone(), self.timeout_for(action)).await? {
            CommandResult::Refused(rejection) => Err(rejection_error(&rejection, action)),
            reply => Ok(self.in_wall_time(reply)),
        }
    }

    /// Checks that every key that `action` writes is in this store's keyspace, and that `rights`
    /// allow each write.
    fn check_access_to_writes(&self, action: &Action, rights: &Rights) -> Result<()> {
        // Several stores share the cluster, each with its own keyspace. A caller must not be able
        // to write to another store's keyspace through this store.
        for write in action.writes() {
            let belongs_to_this_store = write.key().keyspace() == self.keyspace.as_str();
            if !belongs_to_this_store {
                return Err(write_of_other_store_error());
            }
            check_permissions(write, rights)?;
        }
        Ok(())
    }

    /// Fetches one page of entries from a remote node, without filtering them by the caller's
    /// permissions.
    async fn fetch_remote_page(&self, client: &Client, query: ListQuery) -> Result<Read<Page>> {
        let (page, position) = client.page_with_position(&self.keyspace, &query, TIMEOUT).await?;
        Ok(to_page(&query, &page, position))
    }

    /// Starts a stream of changes that advances only while it is read.
    pub(crate) async fn changes(
        &self,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Box<dyn ChangeSource>> {
        match self.session.access() {
            ClusterAccess::Node(node) => self.watch_local_node(node, query, rights).await,
            ClusterAccess::Client(client) => self.watch_remote_node(client, query, rights).await,
        }
    }

    /// Starts a stream of key changes, read directly from the Raft node that runs in this process.
    async fn watch_local_node(
        &self,
        node: &NodeHandle,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Box<dyn ChangeSource>> {
        // The cursor tracks the watch's position in the history of changes. We create it from the
        // current state machine, which contains every write that has been acknowledged so far.
        let state_machine = read_current_state_machine(node).await?;
        let mut cursor = WatchCursor::new(&state_machine, &self.keyspace, query, rights)?;
        cursor.subscription = Some(node.watches.subscribe(self.keyspace.as_str(), &query.prefix));

        // After applying commands, the node publishes a copy of its state machine on a channel.
        // `published()` returns a new receiver for that channel.
        let state_updates = node.published();

        // The node's metrics count the watch as open for as long as this guard lives.
        let metrics_guard = node.metrics().track_open_watch();
        let health = node.health.clone();
        Ok(Box::new(LocalChangeSource {
            state_updates,
            health,
            cursor,
            _metrics_guard: metrics_guard,
        }))
    }

    /// Watches the state machine of a remote node.
    async fn watch_remote_node(
        &self,
        client: &Client,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Box<dyn ChangeSource>> {
        let prefix = query.prefix.clone();
        let watch = client.watch(&self.keyspace, prefix, query.after, TIMEOUT).await?;
        let filter = WatchFilter::new(&self.keyspace, query, rights);
        Ok(Box::new(RemoteChangeSource { client: client.clone(), watch, filter }))
    }
}

#[async_trait]
impl Store for RaftStore {
    fn info(&self) -> Info {
        Self::common_info()
    }

    async fn time_of_day(&self) -> Result<Option<UnixMillis>> {
        // Log time stands still between commands, and this one changes no entry.
        let response =
            self.session.access().write(Command::new(Action::OpenSession), TIMEOUT).await;
        let log_time = response.answer.map_err(|failure| failure.to_error())?.log_time;
        Ok(Some(UnixMillis(log_time.0.saturating_add_signed(self.lag_ms()))))
    }

    fn can_increment(&self) -> bool {
        true
    }

    async fn read(&self, key: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        let access = self.session.access();
        let (record, position) =
            access.record_with_position(self.qualified_key(key), TIMEOUT).await?;
        Ok(self.in_wall_time(to_read(key, record.as_deref(), position)))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        self.session.access().has(self.qualified_key(key), TIMEOUT).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let write = to_put_write(&self.keyspace, &key, &value, options)?;
        let reply = self.execute(&Action::Write { write, make_room: false }).await?;
        entry_from_put_reply(key, value, reply)
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        let write = Write::Delete { key: self.qualified_key(key), if_version };
        was_deleted(self.execute(&Action::Write { write, make_room: false }).await?)
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        let page = match self.session.access() {
            // This process runs a node, so we can list the entries of its state machine. They
            // expire by the time in the Raft log, which all nodes share, not by the local clock.
            ClusterAccess::Node(node) => {
                let state_machine = read_current_state_machine(node).await?;
                let now = state_machine.log_time();
                list_readable(state_machine, &self.keyspace, query, now, rights).await
            }
            // This process is only a client, so we fetch pages from a remote node.
            ClusterAccess::Client(client) => {
                let fetch_page = |page_query| self.fetch_remote_page(client, page_query);
                list_remotely(query, rights, fetch_page).await
            }
        };
        Ok(self.in_wall_time(page?))
    }

    async fn scan(&self, query: &ListQuery, rights: &Rights) -> Result<Box<dyn Scan>> {
        let machine = match self.session.access() {
            ClusterAccess::Node(node) => read_current_state_machine(node).await?,
            ClusterAccess::Client(client) => {
                match client.scan(&self.keyspace, query, TIMEOUT).await? {
                    RemoteMoment::Machine(machine) => *machine,
                    RemoteMoment::Pages(pages) => {
                        return Ok(Box::new(RemoteScan { pages, rights: rights.clone() }));
                    }
                }
            }
        };
        Ok(Box::new(MachineScan {
            now: machine.log_time(),
            machine,
            keyspace: self.keyspace.clone(),
            query: Some(query.clone()),
            rights: rights.clone(),
            lag_ms: self.lag_ms(),
        }))
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        Ok(Watch::new(ReadAhead::start(self.changes(query, rights).await?, query.after)))
    }

    async fn resolve(&self, write_id: &str, rights: &Rights) -> Result<ResolvedWrite> {
        // We retry a write whose outcome is unknown. Callers share the session, so first check that
        // this caller may execute the write.
        let mut timeout = TIMEOUT;
        if let Some(action) = self.session.unresolved_action(write_id) {
            timeout = self.timeout_for(&action);
            self.check_access_to_writes(&action, rights)?;
        }

        // This fails if `write_id` is unknown. The cluster executes the write at most once.
        let (action, reply) = self.session.resolve(write_id, timeout).await?;
        to_resolved_write(&action, self.in_wall_time(reply))
    }

    async fn cluster_timing(&self) -> Result<Option<[Duration; 2]>> {
        let ClusterAccess::Client(client) = self.session.access() else { return Ok(None) };
        // A node names its timing before its first response, and a lock needs the session anyway.
        self.session.open_if_needed(tokio::time::Instant::now() + TIMEOUT).await?;
        Ok(client.timing())
    }

    async fn open_session(&self) -> Result<SessionId> {
        let response = self.session.access().write(Command::new(Action::OpenSession), TIMEOUT);
        // A session that no client has learned of changes nothing, so a retry is always safe.
        let to_error = |failure: Failure| failure.to_error().with_outcome(Outcome::None);
        opened_session(response.await.answer.map_err(to_error)?.reply)
    }

    async fn transact(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let action = to_transaction(&self.keyspace, operations)?;
        if stamp.is_none() {
            return transaction_results(action.writes(), self.execute(&action).await?);
        }
        let command = Command { session: stamp, action: action.clone() };
        let timeout = self.timeout_for(&command.action);
        match self.session.access().write(command, timeout).await.answer {
            Ok(applied) => {
                repeatable_transaction_results(&action, self.in_wall_time(applied.reply))
            }
            // Even if this copy was not sent, another node may have executed an earlier one.
            Err(failure) => Err(Failure { outcome: Outcome::Unknown, ..failure }.to_error()),
        }
    }
}

/// Checks that the caller has the permissions that a write needs.
fn check_permissions(write: &Write, rights: &Rights) -> Result<()> {
    let qualified_key = write.key();
    let key_without_keyspace = qualified_key.key();
    let permission = match write {
        Write::Put { .. } => Permission::KeySet,
        Write::Delete { .. } => Permission::KeyDelete,
        Write::Check { .. } => Permission::KeyGet,
    };
    rights.check(permission, Subject::Key(key_without_keyspace))?;

    // A condition needs the permission to read, because its result reveals the key's state.
    if write.condition() != Condition::None {
        rights.check(Permission::KeyGet, Subject::Key(key_without_keyspace))?;
    }
    Ok(())
}

/// Returns the final result of a write that was retried because its outcome was unknown.
pub(super) fn to_resolved_write(
    retried_action: &Action,
    reply: CommandResult,
) -> Result<ResolvedWrite> {
    // A write in doubt was retried. Convert the state machine's reply into the caller's result.
    if let CommandResult::Refused(rejection) = &reply {
        return Err(rejection_error(rejection, retried_action));
    }

    match (retried_action, reply) {
        (Action::Transact { writes, .. }, reply) => {
            transaction_results(writes, reply).map(ResolvedWrite::Transacted)
        }
        (Action::Write { write, .. }, CommandResult::Written(result)) => {
            to_resolved_put_or_delete(write, result)
        }
        (_, reply) if let Some((key, increment)) = retried_action.increment() => {
            entry_from_put_reply(key.to_key(), increment.by.into(), reply).map(ResolvedWrite::Put)
        }
        (_, reply) => Err(unexpected_reply(&reply)),
    }
}

fn to_resolved_put_or_delete(write: &Write, result: WriteResult) -> Result<ResolvedWrite> {
    match to_operation_result(write, result) {
        OperationResult::Put(entry) => Ok(ResolvedWrite::Put(entry)),
        OperationResult::Deleted(was_present) => Ok(ResolvedWrite::Deleted(was_present)),
        // A check tests a condition without changing the key. Checks only occur in transactions,
        // so a single put or delete can't have this result.
        OperationResult::Checked => Err(unexpected_reply(&CommandResult::Written(result))),
    }
}

/// Returns the error for an attempt to retry a write that was made through a different store.
fn write_of_other_store_error() -> Error {
    Error::invalid("details.operation: the write belongs to another store")
}

/// Returns an in-memory copy of a node's state machine. The copy contains every write that was
/// acknowledged before this call.
async fn read_current_state_machine(node: &NodeHandle) -> Result<StateMachine> {
    node.read(TIMEOUT).await.map_err(|failure| failure.to_error())
}

/// Reads key changes from the Raft node in this process, on behalf of one watcher.
struct LocalChangeSource {
    /// Channel on which the node publishes its latest state machine.
    state_updates: watch::Receiver<PublishedState>,
    health: watch::Receiver<Health>,
    cursor: WatchCursor,
    /// Guard that counts this watch in the node's metric of open watches.
    _metrics_guard: GaugeGuard,
}

impl LocalChangeSource {
    /// Returns the next change without waiting, or None if there is no new change yet.
    ///
    /// # Errors
    /// Fails with `CANCELED` instead of returning None if the node has stopped, because no change
    /// can follow.
    fn next_available(&mut self) -> Result<Option<Change>> {
        // Copy the node's latest state machine. A long borrow would block the node's updates.
        let (machine, is_stopped) = {
            let published = self.state_updates.borrow();
            if published.is_lost() {
                return Err(closed_error());
            }
            (published.machine.clone(), published.stopped.is_some())
        };
        let next_change = self.cursor.next(&machine)?;
        if next_change.is_none() && is_stopped {
            return Err(closed_error());
        }
        Ok(next_change)
    }
}

impl ChangeSource for LocalChangeSource {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                if let Some(change) = self.next_available()? {
                    return Ok(change);
                }
                // A watch outlasts a time without a leader, but a hung disk or a refusal may last.
                let is_stuck = |health: &Health| {
                    (health.is_behind && health.is_disk_stalled)
                        || health.is_removed
                        || health.check_service().is_err()
                };
                tokio::select! {
                    biased;
                    changed = poll_fn(|it| self.cursor.poll_changed(Some(it.waker()))) => changed?,
                    Ok(health) = self.health.wait_for(is_stuck) => {
                        let problem = health.problem().unwrap_or_default();
                        let message = format!("{problem}; resume the watch on another node");
                        let cause = health.is_removed.then_some(Cause::Removed);
                        return Err(Error::unavailable(message).with_cause(cause));
                    }
                }
            }
        })
    }

    fn position(&self) -> Option<Version> {
        Some(self.cursor.last_scanned_version())
    }

    fn obstacle(&self) -> Option<String> {
        self.health.borrow().problem().map(str::to_owned)
    }
}

/// Receives key changes from a remote node, on behalf of one watcher.
///
/// The node does not check the watcher's permissions, so this type drops the changes to keys that
/// the watcher may not read.
struct RemoteChangeSource {
    client: Client,
    watch: ClientWatch,
    filter: WatchFilter,
}

impl ChangeSource for RemoteChangeSource {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                let (epoch, change) = self.watch.next().await?;
                // Skip changes that affect only keys that the caller may not read.
                if let Some(visible_change) = self.filter.apply(&change, epoch) {
                    return Ok(visible_change.in_wall_time(|| self.client.lag_ms()));
                }
            }
        })
    }

    fn position(&self) -> Option<Version> {
        Some(self.watch.position())
    }

    fn obstacle(&self) -> Option<String> {
        self.watch.obstacle()
    }
}

/// Scan of a remote node, which does not know the caller's rights.
struct RemoteScan {
    pages: RemotePages,
    rights: Rights,
}

#[async_trait]
impl Scan for RemoteScan {
    async fn next(&mut self) -> Result<Option<Read<Vec<Entry>>>> {
        let Some(ScannedPage { page, position, lag_ms }) = self.pages.next().await? else {
            return Ok(None);
        };
        let readable = page.items.iter().filter(|(key, _)| self.rights.may_read(key.key()));
        let entries = readable.map(|(key, record)| record_to_entry(key.to_key(), record));
        Ok(Some(Read::new(Vec::from_iter(entries), position).in_wall_time(|| lag_ms)))
    }
}

fn record_to_entry(key: Key, record: &Record) -> Entry {
    let (value, version) = (record.value.decode(), record.version);
    Entry { key, value, version, expires_at: record.deadline }
}

fn to_read(key: &Key, record: Option<&Record>, position: Option<Version>) -> Read<Option<Entry>> {
    let entry = record.map(|record| record_to_entry(key.clone(), record));
    Read::new(entry, position)
}

fn to_page(query: &ListQuery, page: &MachinePage, position: Option<Version>) -> Read<Page> {
    let entries = page.items.iter().map(|(key, it)| record_to_entry(key.to_key(), it));
    page_from(query, entries, page.has_more, position)
}
