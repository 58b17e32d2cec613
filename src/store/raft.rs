//! `store.kv.raft`: a keyspace of the replicated state machine of a cluster.
//!
//! All operations are linearizable. A read waits until a majority has confirmed the leader, and
//! until the local state machine contains all writes that were acknowledged before. A write
//! executes exactly once, because it has a number in the client session that all stores of an
//! engine share.
//!
//! Without a majority, reads and writes fail.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

use super::paging::list_remotely;
use super::state_machine::{
    WatchCursor, closed_error, list_readable, put_entry, rejection_error, to_entry, to_page,
    to_put, to_transaction, transaction_results, unexpected_reply, was_deleted, watched_change,
    write_result,
};
use super::watch::{ChangeSource, NextChange};
use super::{Backend, Consistency, Info, ResolvedWrite, Store, Watch, WatchQuery};
use crate::client::{Client, ClientWatch};
use crate::clock::UnixMillis;
use crate::cluster::{ClusterAccess, ClusterSession};
use crate::entry::{
    Change, Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Version,
};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::kv::{Action, CommandResult, QualifiedKey, StateMachine, Write};
use crate::node::{GaugeGuard, NodeHandle, PublishedState};
use crate::policy::{Permission, Rights, Subject};
use crate::value::Value;

/// Time limit of each operation on the store, for example of a read or a write.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Store in one keyspace of the replicated state machine of a cluster.
pub struct RaftStore {
    /// Client session for the writes, in which the cluster executes each write at most once.
    session: Arc<ClusterSession>,
    keyspace: Keyspace,
}

impl RaftStore {
    /// Creates a store in a keyspace. Several stores can share a client session.
    #[must_use]
    pub const fn new(session: Arc<ClusterSession>, keyspace: Keyspace) -> Self {
        Self { session, keyspace }
    }

    /// Returns the guarantees and operations of Raft stores, which are the same for all of them.
    pub(crate) const fn common_info() -> Info {
        Info {
            // The handle of each store adds the id.
            id: String::new(),
            backend: Backend::KvRaft,
            consistency: Consistency::Linearizable,
            durable: true,
            list: true,
            versioned: true,
            conditional_put: true,
            ttl: true,
            transact: true,
            watch: true,
            // This setting exists only in SQLite.
            synchronous: None,
        }
    }

    /// Returns a watch that starts with the first change in the history of the cluster.
    ///
    /// # Errors
    /// As [`Store::watch`]; `INVALID` if this process is a client, not a member of the cluster.
    pub(crate) async fn watch_from_beginning(
        &self,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Watch> {
        let ClusterAccess::Node(node) = self.session.access() else {
            return Err(Error::invalid(
                "only a member of the cluster can watch from the beginning",
            ));
        };

        // The first change has the revision 1. A watch starts after the given version.
        let machine = read_machine(node).await?;
        let beginning = Version::Numbered { epoch: machine.epoch(), revision: 0 };
        let query = WatchQuery { after: Some(beginning), ..query.clone() };
        self.watch(&query, rights).await
    }

    fn qualified(&self, key: &Key) -> QualifiedKey {
        QualifiedKey::new(&self.keyspace, key)
    }

    /// Executes an action on the cluster, and returns the reply of the state machine.
    async fn execute(&self, action: &Action) -> Result<CommandResult> {
        match self.session.write(action.clone(), TIMEOUT).await? {
            CommandResult::Refused(refusal) => Err(rejection_error(&refusal, action)),
            reply => Ok(reply),
        }
    }

    /// Returns an error if a caller must not repeat an earlier action: it belongs to another store,
    /// or `rights` do not allow it.
    fn check_repeated_action(&self, action: &Action, rights: &Rights) -> Result<()> {
        // The caller wants to repeat a write or transaction whose outcome is unknown, and has given
        // only its id. Behind this id may be any action of the client session: also one of another
        // store that shares the session, or one that this caller has no right to execute.
        for write in action.writes() {
            // Stores share a keyspace only if they have the same namespace, and then also their data.
            if write.key().keyspace() != self.keyspace.as_str() {
                return Err(Error::invalid(
                    "details.operation: the write belongs to another store",
                ));
            }

            // A condition needs the permission to read, because its result reveals the key's state.
            let key = write.key().key();
            let permission = match write {
                Write::Put { .. } => Permission::KeySet,
                Write::Delete { .. } => Permission::KeyDelete,
                Write::Check { .. } => Permission::KeyGet,
            };
            rights.check(permission, Subject::Key(key))?;
            if write.condition() != Condition::None {
                rights.check(Permission::KeyGet, Subject::Key(key))?;
            }
        }
        Ok(())
    }

    /// Watches the state machine of the node in this process.
    async fn watch_node(
        &self,
        node: &NodeHandle,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Watch> {
        let machine = read_machine(node).await?;
        Ok(Watch::new(NodeChanges {
            published: node.published(),
            cursor: WatchCursor::new(&machine, &self.keyspace, query, rights)?,
            _open_watch: node.metrics().watches.hold(),
        }))
    }

    /// Watches the state machine of a remote node.
    async fn watch_with_client(
        &self,
        client: &Client,
        query: &WatchQuery,
        rights: &Rights,
    ) -> Result<Watch> {
        let prefix = query.prefix.clone();
        let watch = client.watch(&self.keyspace, prefix, query.after, TIMEOUT).await?;
        Ok(Watch::new(ClientChanges {
            watch,
            keyspace: self.keyspace.clone(),
            prefix: query.prefix.clone(),
            rights: rights.clone(),
        }))
    }
}

#[async_trait]
impl Store for RaftStore {
    fn info(&self) -> Info {
        Self::common_info()
    }

    async fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        let record = self.session.access().record(self.qualified(key), TIMEOUT).await?;
        Ok(record.map(|record| to_entry(key.clone(), &record)))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        self.session.access().has(self.qualified(key), TIMEOUT).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let write = to_put(&self.keyspace, &key, &value, options)?;
        put_entry(key, value, self.execute(&Action::Write { write, make_room: false }).await?)
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        let write = Write::Delete { key: self.qualified(key), if_version };
        was_deleted(self.execute(&Action::Write { write, make_room: false }).await?)
    }

    async fn list(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        match self.session.access() {
            ClusterAccess::Node(node) => {
                let machine = read_machine(node).await?;
                // Entries expire by the time in the replicated log, which is always later than 0.
                list_readable(machine, &self.keyspace, query, UnixMillis(0), rights).await
            }
            ClusterAccess::Client(client) => {
                list_remotely(query, rights, |query| async move {
                    let page = client.page(&self.keyspace, &query, TIMEOUT).await;
                    page.map(|page| to_page(&page))
                })
                .await
            }
        }
    }

    async fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        let action = to_transaction(&self.keyspace, operations)?;
        let reply = self.execute(&action).await?;
        transaction_results(action.writes(), reply)
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        match self.session.access() {
            ClusterAccess::Node(node) => self.watch_node(node, query, rights).await,
            ClusterAccess::Client(client) => self.watch_with_client(client, query, rights).await,
        }
    }

    async fn resolve(&self, operation: &str, rights: &Rights) -> Result<ResolvedWrite> {
        // The caller does not know whether this write has happened. Repeating it is safe, because
        // the cluster executes it only once. Check the permissions first.
        if let Some(action) = self.session.action_of(operation) {
            self.check_repeated_action(&action, rights)?;
        }

        let (action, reply) = self.session.resolve(operation, TIMEOUT).await?;
        match (&action, reply) {
            (_, CommandResult::Refused(refusal)) => Err(rejection_error(&refusal, &action)),
            (Action::Transact { writes, .. }, reply) => {
                transaction_results(writes, reply).map(ResolvedWrite::Transacted)
            }
            (Action::Write { write, .. }, CommandResult::Written(written)) => {
                match write_result(write, written) {
                    OperationResult::Put(entry) => Ok(ResolvedWrite::Put(entry)),
                    OperationResult::Deleted(was_present) => {
                        Ok(ResolvedWrite::Deleted(was_present))
                    }
                    // Stores send a check only as part of a transaction.
                    OperationResult::Checked => {
                        Err(unexpected_reply(&CommandResult::Written(written)))
                    }
                }
            }
            (_, reply) => Err(unexpected_reply(&reply)),
        }
    }
}

/// Returns the state machine of a node with all writes that were acknowledged before this call.
async fn read_machine(node: &NodeHandle) -> Result<StateMachine> {
    node.read(TIMEOUT).await.map_err(|failure| failure.to_error())
}

/// The changes that a watch returns if this process is a node of the cluster.
struct NodeChanges {
    /// Newest state of the node.
    published: watch::Receiver<PublishedState>,
    cursor: WatchCursor,
    /// Keeps this watch in the node's number of open watches until it is dropped.
    _open_watch: GaugeGuard,
}

impl NodeChanges {
    /// Returns the next change, or None if there is none yet.
    ///
    /// # Errors
    /// `CANCELED` if the node has stopped and the watch has returned all changes.
    fn next_available(&mut self) -> Result<Option<Change>> {
        // Clone first: the node cannot publish a new state while this one is borrowed.
        let (machine, is_stopped) = {
            let published = self.published.borrow_and_update();
            (published.machine.clone(), published.stopped.is_some())
        };
        match self.cursor.next(&machine)? {
            None if is_stopped => Err(closed_error()),
            change => Ok(change),
        }
    }
}

impl ChangeSource for NodeChanges {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                if let Some(change) = self.next_available()? {
                    return Ok(change);
                }
                if self.published.changed().await.is_err() {
                    return Err(closed_error());
                }
            }
        })
    }
}

/// The changes that a watch returns if this process is a client of a remote node.
///
/// The node does not know which keys the caller may read, so the client skips the others.
struct ClientChanges {
    watch: ClientWatch,
    keyspace: Keyspace,
    prefix: Vec<u8>,
    rights: Rights,
}

impl ChangeSource for ClientChanges {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            loop {
                // The node also sends changes that the caller may not read. Skip these.
                let (epoch, change) = self.watch.next().await?;
                let change =
                    watched_change(&change, &self.keyspace, &self.prefix, &self.rights, epoch);
                if let Some(change) = change {
                    return Ok(change);
                }
            }
        })
    }
}
