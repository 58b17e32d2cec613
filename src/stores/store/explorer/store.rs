//! A store, a watch and a lock whose calls the scheduler answers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::{Explorer, milliseconds};
use crate::adapters::sql::schema::{KeyLimit, TableNames};
use crate::core::explore::{Call, KEYSPACE, Operation as Ask, Reply, Run, StoreId, StoreModel};
use crate::core::kv::{
    Action, Command, KeyRef, PageQuery, QualifiedKey, SessionStamp, StateMachine, Write,
};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose,
    StampVersion, Version,
};
use crate::core::types::error::{Error, Result};
use crate::core::types::hlc::HybridTime;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Value;
use crate::stores::store::paging::page_from;
use crate::stores::store::raft::to_resolved_write;
use crate::stores::store::state_machine::{to_entry, to_put_write, to_transaction};
use crate::stores::store::{
    Backend, ChangeSource, Info, NextChange, ResolvedWrite, Store, Watch, WatchCursor, WatchQuery,
};

#[derive(Clone)]
pub(crate) struct ExploredStore {
    pub explorer: Explorer,
    id: StoreId,
    info: Info,
    keyspace: Keyspace,
    /// Set for an SQL store without versions that creates its table, whose key column is short.
    pub plain_table: Option<Arc<TableNames>>,
}

impl ExploredStore {
    pub fn new(explorer: &Explorer, model: StoreModel, info: Info) -> Self {
        let name = model.id.clone();
        let (id, is_certain) = explorer.with_run(|run| run.stores.open(model));
        if !is_certain {
            explorer.reject(&format!(
                "{name} is opened in two ways that may mean the same data; open it in one way, or \
                 name both stores differently"
            ));
        }
        Self {
            explorer: explorer.clone(),
            id,
            info,
            keyspace: Keyspace::new(KEYSPACE).expect("the name is valid"),
            plain_table: None,
        }
    }

    const fn call(&self, operation: Ask) -> Call {
        Call { operation, store: Some(self.id), wait_ms: None }
    }

    /// Fails if the real table has no room for a key.
    fn check_length(&self, key: &Key) -> Result<()> {
        match &self.plain_table {
            Some(names) => KeyLimit::OF_PLAIN_TABLE.check(key.as_str(), names),
            None => Ok(()),
        }
    }

    /// Waits for the turn of a read, and shows it the state that it may see.
    async fn look<T>(
        &self,
        operation: Ask,
        mut read: impl FnMut(&StateMachine, UnixMillis, &Run) -> Result<T>,
    ) -> Result<T> {
        let convert = |run: &Run, reply| match reply {
            Reply::Stale(replica, time) => read(&replica, time, run),
            _ => read(run.stores.machine(self.id), run.stores.now(), run),
        };
        self.explorer.call(self.call(operation), convert).await
    }

    async fn write(&self, operation: Ask) -> Result<ResolvedWrite> {
        let convert = |_: &Run, reply| match reply {
            Reply::Written(command, result) => to_resolved_write(&command.action, result),
            _ => unreachable!("a write has a result"),
        };
        self.explorer.call(self.call(operation), convert).await
    }

    async fn write_one(&self, write: Write) -> Result<ResolvedWrite> {
        self.write(Ask::Write(Arc::new(Command::new(Action::Write { write, make_room: false }))))
            .await
    }

    /// Gives an entry the kind of version that the real store has.
    fn disguise(&self, mut entry: Entry) -> Entry {
        if !self.info.versioned {
            entry.version = Version::Unversioned;
        } else if let (Backend::KvCrdt, Version::Numbered { revision, .. }) =
            (self.info.backend, entry.version)
        {
            let time = HybridTime { wall: UnixMillis(revision), logical: 0 };
            entry.version = Version::Stamped(StampVersion::new(time, 1, 1));
        }
        entry
    }

    /// Prepares an entry that a read has found. The model renews no lock, so its entry lacks the deadline.
    fn show(&self, mut entry: Entry, run: &Run) -> Entry {
        entry.expires_at =
            entry.expires_at.or_else(|| run.stores.renewed_deadline(self.id, entry.version));
        self.disguise(entry)
    }

    fn position(&self, machine: &StateMachine) -> Option<Version> {
        self.info.watch.then(|| machine.position())
    }

    /// Fails, and ends the test, if a watch or a lock is from another run.
    fn check_run(&self, number: u64) -> Result<()> {
        const PROBLEM: &str = "a watch or a lock is older than the run; open it in the test";
        self.explorer.with_run(|run| {
            if run.number == number {
                return Ok(());
            }
            run.reject(PROBLEM);
            Err(Error::invalid(PROBLEM))
        })
    }

    /// Waits for a lock, and returns it with its token.
    pub async fn lock(
        &self,
        key: &Key,
        ttl_ms: u64,
        life_ms: u64,
        keep_after_crash: bool,
        wait: Duration,
    ) -> Result<(ExploredLock, u64)> {
        let operation = Ask::Lock {
            key: QualifiedKey::new(&self.keyspace, key),
            ttl_ms,
            life_ms,
            keep_after_crash,
        };
        let convert = |run: &Run, reply| match reply {
            Reply::Locked { lock, token } => {
                Ok((ExploredLock { store: self.clone(), run: run.number, number: lock }, token))
            }
            _ => unreachable!("a lock has a token"),
        };
        self.explorer
            .call(Call { wait_ms: milliseconds(wait), ..self.call(operation) }, convert)
            .await
    }
}

#[async_trait]
impl Store for ExploredStore {
    fn info(&self) -> Info {
        self.info.clone()
    }

    fn can_increment(&self) -> bool {
        matches!(self.info.backend, Backend::Memory | Backend::KvRaft)
    }

    async fn read(&self, key: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        self.check_length(key)?;
        self.look(Ask::Read(QualifiedKey::new(&self.keyspace, key)), |machine, now, run| {
            let found = machine.unpack(KeyRef::new(&self.keyspace, key), now);
            let found = found
                .map(|stored| to_entry(key.clone(), stored))
                .map(|entry| self.show(entry, run));
            Ok(Read::new(found, self.position(machine)))
        })
        .await
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        self.look(Ask::List(query.clone()), |machine, now, run| {
            let page_query = PageQuery { keyspace: KEYSPACE, query };
            let page = machine.unpack_page(page_query, now, |key| rights.may_read(key));
            let entries = page.items.into_iter().map(|(key, it)| to_entry(key, it));
            Ok(page_from(
                query,
                entries.map(|entry| self.show(entry, run)),
                page.has_more,
                self.position(machine),
            ))
        })
        .await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.check_length(&key)?;
        match self.write_one(to_put_write(&self.keyspace, &key, &value, options)?).await? {
            ResolvedWrite::Put(entry) => Ok(self.disguise(entry)),
            _ => unreachable!("a put returns its entry"),
        }
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        self.check_length(key)?;
        let key = QualifiedKey::new(&self.keyspace, key);
        Ok(self.write_one(Write::Delete { key, if_version }).await? == ResolvedWrite::Deleted(true))
    }

    async fn transact(
        &self,
        _: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let command = Command::new(to_transaction(&self.keyspace, operations)?);
        match self.write(Ask::Write(Arc::new(command))).await? {
            ResolvedWrite::Transacted(results) => Ok(results),
            _ => unreachable!("a transaction returns its results"),
        }
    }

    async fn resolve(&self, write_id: &str, _: &Rights) -> Result<ResolvedWrite> {
        let is_own = |number: &usize| {
            self.explorer.with_run(|run| {
                run.stores.doubts.get(*number).is_some_and(|it| it.store == self.id)
            })
        };
        let doubt = write_id.parse().ok().filter(is_own);
        let doubt = doubt
            .ok_or_else(|| Error::invalid("details.operation: the store has no such write"))?;
        self.write(Ask::Resolve(doubt)).await
    }

    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        let prefix: Arc<[u8]> = query.prefix[..].into();
        self.look(Ask::Watch(Arc::clone(&prefix)), |machine, _, run| {
            let cursor = WatchCursor::new(machine, &self.keyspace, query, rights)?;
            Ok(Watch::new(Changes {
                store: self.clone(),
                run: run.number,
                prefix: Arc::clone(&prefix),
                cursor,
            }))
        })
        .await
    }
}

struct Changes {
    store: ExploredStore,
    run: u64,
    prefix: Arc<[u8]>,
    cursor: WatchCursor,
}

impl ChangeSource for Changes {
    fn next(&mut self) -> NextChange<'_> {
        Box::pin(async move {
            self.store.check_run(self.run)?;
            // The cursor skips the keys that the caller may not read.
            while let Version::Numbered { revision, .. } = self.cursor.last_scanned_version() {
                let next = Ask::Next(Arc::clone(&self.prefix), revision);
                if let Some(change) =
                    self.store.look(next, |machine, _, _| self.cursor.next(machine)).await?
                {
                    return Ok(change);
                }
            }
            unreachable!("a cursor counts revisions")
        })
    }

    fn position(&self) -> Option<Version> {
        Some(self.cursor.last_scanned_version())
    }
}

/// Dropping it does nothing, because a collector must not release the lock of an actor that has crashed.
pub(crate) struct ExploredLock {
    store: ExploredStore,
    run: u64,
    number: usize,
}

impl ExploredLock {
    pub fn is_held(&self) -> bool {
        self.store
            .explorer
            .with_run(|run| run.number == self.run && run.stores.end_of_lock(self.number).is_none())
    }

    /// Returns the reason why the lock has ended, if it has.
    async fn ask(&self, operation: fn(usize) -> Ask) -> Result<Option<Error>> {
        self.store.check_run(self.run)?;
        self.store
            .look(operation(self.number), |_, _, run| Ok(run.stores.lock_error(self.number)))
            .await
    }

    pub async fn is_held_in_turn(&self) -> bool {
        matches!(self.ask(Ask::IsHeld).await, Ok(None))
    }

    pub async fn lost(&self) -> Error {
        self.ask(Ask::Lost).await.unwrap_or_else(Some).expect("the call waits for the end")
    }

    pub async fn release(&self) -> Result<()> {
        self.ask(Ask::Release).await.map(drop)
    }

    /// Releases the lock at once, if its holder is running.
    pub fn abandon(&self) {
        if self.is_held() {
            self.store.explorer.with_run(|run| {
                let lock = &run.stores.locks[self.number];
                if lock.holder == run.current() {
                    let text =
                        format!("the garbage collector releases the lock {:?}", lock.key.key());
                    run.note(|| text);
                    _ = run.stores.release(self.number);
                }
            });
        }
    }
}
