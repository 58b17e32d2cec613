//! Test fixtures for every kind of store.
//!
//! A [`Fixture`] opens a store with a manual clock, returns handles on it, and can close and reopen
//! it.

use std::sync::Arc;

use plimsoll::clock::{ManualClock, UnixMillis};
use plimsoll::policy::Rights;
use plimsoll::store::{MemoryOptions, MemoryStore, Store, StoreHandle};

#[cfg(feature = "node")]
use super::raft_kind;
#[cfg(feature = "node")]
use crate::support::crdt_kind;
#[cfg(all(feature = "postgres", unix))]
use crate::support::postgres;
use crate::support::reach;
#[cfg(feature = "sql")]
use plimsoll::sql::{
    Database, Identifier, SqlClock, SqliteDatabase, SqliteFile, SqliteOptions, Synchronous,
};
#[cfg(feature = "sql")]
use plimsoll::store::{SqlOptions, SqlStore};

/// Kind of store under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `store.memory`.
    Memory,
    /// `store.sql` on an SQLite file.
    #[cfg(feature = "sql")]
    Sqlite,
    /// `store.sql` on a PostgreSQL server.
    #[cfg(all(feature = "postgres", unix))]
    Postgres,
    /// `store.sql` with versions on an SQLite file.
    #[cfg(feature = "sql")]
    VersionedSqlite,
    /// `store.sql` with versions on a PostgreSQL server.
    #[cfg(all(feature = "postgres", unix))]
    VersionedPostgres,
    /// `store.kv.raft` on a single node.
    ///
    /// Tests that count revisions cannot use this kind: the leader adds a revision for expired
    /// entries when its clock reaches their deadline.
    #[cfg(feature = "node")]
    #[allow(dead_code)]
    Raft,
    /// `store.kv.raft` on a single node, used over a client connection.
    #[cfg(feature = "node")]
    #[allow(dead_code)]
    RaftClient,
    /// `store.kv.crdt` on a single node.
    #[cfg(feature = "node")]
    #[allow(dead_code)]
    Crdt,
    /// `store.kv.crdt` with `durable: true` on a single node.
    #[cfg(feature = "node")]
    #[allow(dead_code)]
    DurableCrdt,
    /// `store.kv.crdt` on a single node, used over a client connection.
    #[cfg(feature = "node")]
    #[allow(dead_code)]
    CrdtClient,
    #[cfg(feature = "node")]
    #[allow(dead_code)]
    DurableCrdtClient,
}

/// Open store. Its files are deleted with the fixture.
pub struct Fixture {
    pub clock: ManualClock,
    max_size: u64,
    /// Number of times that the store was opened. A memory store uses it as the epoch of its
    /// versions.
    openings: u64,
    backing: Backing,
}

/// Store, with the resources that it needs.
enum Backing {
    Memory(Arc<MemoryStore>),
    #[cfg(feature = "sql")]
    Sql {
        store: Arc<SqlStore>,
        database: Database,
        place: Place,
        is_versioned: bool,
    },
    /// Always Some, except while the store is reopened.
    #[cfg(feature = "node")]
    Raft(Option<raft_kind::RaftKind>),
    /// Always Some, except while the store is reopened.
    #[cfg(feature = "node")]
    Crdt(Option<crdt_kind::CrdtKind>),
}

/// Location of an SQL database.
#[cfg(feature = "sql")]
enum Place {
    Folder(tempfile::TempDir),
    #[cfg(all(feature = "postgres", unix))]
    Role(String),
}

impl Fixture {
    /// Opens a new, empty store. `max_size` is the largest number of entries for kinds with such a
    /// limit; 0 means the default.
    pub async fn open(kind: Kind, max_size: u64) -> Self {
        let clock = ManualClock::new(START);
        let backing = match kind {
            Kind::Memory => Backing::Memory(memory(max_size, 1, &clock)),
            #[cfg(feature = "sql")]
            Kind::Sqlite | Kind::VersionedSqlite => {
                sql(Place::Folder(tempfile::tempdir().unwrap()), kind != Kind::Sqlite, &clock).await
            }
            #[cfg(all(feature = "postgres", unix))]
            Kind::Postgres | Kind::VersionedPostgres => {
                sql(Place::Role(postgres::shared().new_role()), kind != Kind::Postgres, &clock)
                    .await
            }
            #[cfg(feature = "node")]
            Kind::Raft => raft(reach::Reach::Node, &clock).await,
            #[cfg(feature = "node")]
            Kind::RaftClient => raft(reach::Reach::Client, &clock).await,
            #[cfg(feature = "node")]
            Kind::Crdt => crdt(false, reach::Reach::Node, &clock).await,
            #[cfg(feature = "node")]
            Kind::DurableCrdt => crdt(true, reach::Reach::Node, &clock).await,
            #[cfg(feature = "node")]
            Kind::CrdtClient => crdt(false, reach::Reach::Client, &clock).await,
            #[cfg(feature = "node")]
            Kind::DurableCrdtClient => crdt(true, reach::Reach::Client, &clock).await,
        };
        Self { clock, max_size, openings: 1, backing }
    }

    /// Closes the store and opens it again.
    pub async fn reopen(&mut self) {
        self.store().close().await;
        self.openings += 1;
        match &mut self.backing {
            Backing::Memory(store) => *store = memory(self.max_size, self.openings, &self.clock),
            #[cfg(feature = "sql")]
            Backing::Sql { store, database, place, is_versioned } => {
                database.close().await;
                (*store, *database) = open_sql(place, *is_versioned, &self.clock).await;
            }
            #[cfg(feature = "node")]
            Backing::Raft(kind) => {
                let open = kind.take().expect("it is open");
                let raft_kind::RaftKind { folder, node, store, reach } = open;
                drop(store);
                node.close().await;
                drop(node);
                *kind = Some(raft_kind::RaftKind::open_on(folder, reach, 1, &self.clock).await);
            }
            #[cfg(feature = "node")]
            Backing::Crdt(kind) => {
                let open = kind.take().expect("it is open");
                // A restarted node issues stamps only after every stamp that it may have issued before,
                // which is up to one second ahead.
                self.clock.advance_ms(900);
                *kind = Some(open.reopen(&self.clock).await);
            }
        }
    }

    /// Returns a handle with all rights.
    pub fn acquire(&self) -> StoreHandle {
        self.acquire_with_rights(Rights::unrestricted())
    }

    /// Returns a handle with these rights.
    pub fn acquire_with_rights(&self, rights: Rights) -> StoreHandle {
        StoreHandle::with_rights(ID, self.store(), rights)
    }

    /// Removes expired entries and returns their number, or None if the kind offers no such call.
    pub fn sweep(&self) -> Option<usize> {
        match &self.backing {
            Backing::Memory(store) => Some(store.sweep().unwrap()),
            #[cfg(feature = "sql")]
            Backing::Sql { .. } => None,
            #[cfg(feature = "node")]
            Backing::Raft(_) | Backing::Crdt(_) => None,
        }
    }

    /// Returns the epoch of the store's versions.
    pub const fn epoch(&self) -> u64 {
        match self.backing {
            #[cfg(feature = "node")]
            Backing::Raft(_) => 1,
            #[cfg(feature = "sql")]
            Backing::Sql { is_versioned: true, .. } => 1,
            _ => self.openings,
        }
    }

    /// Returns true if the store keeps its entries when it is reopened.
    pub fn keeps_entries(&self) -> bool {
        match &self.backing {
            Backing::Memory(_) => false,
            #[cfg(feature = "sql")]
            Backing::Sql { .. } => true,
            #[cfg(feature = "node")]
            Backing::Raft(_) => true,
            #[cfg(feature = "node")]
            Backing::Crdt(kind) => kind.as_ref().expect("it is open").durable,
        }
    }

    /// Returns the largest number of live entries, or None if the kind has no such limit.
    pub fn size_max(&self) -> Option<usize> {
        match self.backing {
            Backing::Memory(_) => Some(usize::try_from(self.max_size).unwrap()),
            #[cfg(feature = "sql")]
            Backing::Sql { .. } => None,
            #[cfg(feature = "node")]
            Backing::Raft(_) | Backing::Crdt(_) => None,
        }
    }

    fn store(&self) -> Arc<dyn Store> {
        match &self.backing {
            Backing::Memory(store) => store.clone(),
            #[cfg(feature = "sql")]
            Backing::Sql { store, .. } => store.clone(),
            #[cfg(feature = "node")]
            Backing::Raft(kind) => kind.as_ref().expect("it is open").store.clone(),
            #[cfg(feature = "node")]
            Backing::Crdt(kind) => kind.as_ref().expect("it is open").store.clone(),
        }
    }
}

#[cfg(feature = "node")]
async fn raft(reach: reach::Reach, clock: &ManualClock) -> Backing {
    Backing::Raft(Some(raft_kind::RaftKind::open(reach, 1, clock).await))
}

#[cfg(feature = "node")]
async fn crdt(durable: bool, reach: reach::Reach, clock: &ManualClock) -> Backing {
    Backing::Crdt(Some(crdt_kind::CrdtKind::open(durable, reach, clock).await))
}

fn memory(max_size: u64, epoch: u64, clock: &ManualClock) -> Arc<MemoryStore> {
    let options = MemoryOptions { max_size, cleanup_interval: None };
    MemoryStore::with_clock(options, epoch, Arc::new(clock.clone()))
}

#[cfg(feature = "sql")]
async fn sql(place: Place, is_versioned: bool, clock: &ManualClock) -> Backing {
    let (store, database) = open_sql(&place, is_versioned, clock).await;
    if is_versioned {
        let set_epoch = "UPDATE entries_revision SET epoch = 1";
        match &place {
            Place::Folder(folder) => {
                let file = rusqlite::Connection::open(folder.path().join("store.db")).unwrap();
                file.execute_batch(set_epoch).unwrap();
            }
            #[cfg(all(feature = "postgres", unix))]
            Place::Role(role) => postgres::shared().run_as(role, set_epoch),
        }
    }
    Backing::Sql { store, database, place, is_versioned }
}

#[cfg(feature = "sql")]
async fn open_sql(
    place: &Place,
    is_versioned: bool,
    clock: &ManualClock,
) -> (Arc<SqlStore>, Database) {
    let database = match place {
        Place::Folder(folder) => Database::from(SqliteDatabase::open(SqliteOptions {
            // These tests check the effects of statements, not durability.
            synchronous: Synchronous::Normal,
            ..SqliteOptions::new(SqliteFile::Path(folder.path().join("store.db")))
        })),
        #[cfg(all(feature = "postgres", unix))]
        Place::Role(role) => {
            let server = postgres::shared();
            Database::from(plimsoll::sql::PostgresDatabase::open(server.options(role)))
        }
    };
    let options = SqlOptions {
        create_table: true,
        clock: SqlClock::Bound(Arc::new(clock.clone())),
        ..SqlOptions::new(Identifier::new("entries").unwrap())
    };
    let store = if is_versioned {
        SqlStore::open_versioned(database.clone(), options, Identifier::new("version").unwrap())
            .await
    } else {
        SqlStore::open(database.clone(), options).await
    };
    (store.unwrap(), database)
}

/// Name of the store in its handles.
pub const ID: &str = "app:store";

/// Time at which the manual clock starts.
pub const START: UnixMillis = UnixMillis(1_700_000_000_000);
