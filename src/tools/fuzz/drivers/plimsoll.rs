//! Driver for every kind of Plimsoll store. It uses the operations that the store's `info` lists.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::entry::{Entry, Operation, OperationResult, PutOptions};
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Value;
use crate::network::client::{Client, ClientOptions};
use crate::network::cluster::{ClusterAccess, ClusterSession};
use crate::stores::store::{
    Backend, Consistency, Info, MemoryOptions, MemoryStore, RaftStore, ResolvedWrite, StoreHandle,
};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, entry_answer, page_answer, unsupported, value_number,
    version_from_number,
};
use crate::tools::fuzz::promise::{Promise, Promises};
use crate::tools::fuzz::values::{LARGE, parse_value, value_text};
use crate::tools::fuzz::workloads::CROWD_SIZE;

const SQL_EXPIRY: Expiry = Expiry::in_real_time(200, 0);
/// Replicated stores judge expiry by timestamps that may lag behind the clock or run ahead of it.
const REPLICATED_EXPIRY: Expiry = Expiry::in_real_time(500, 2_000);
const SIMULATED_EXPIRY: Expiry = Expiry { ttl_ms: 100, late_ms: 0, has_simulated_clock: true };
/// Pause between two attempts to resolve a write.
const RESOLVE_PAUSE: Duration = Duration::from_millis(200);
const PARALLEL_PROGRAMS: usize = 32;
/// A cluster needs many writes in flight. A fault causes retries of only these writes, and most of
/// them return the same answer even if they execute twice.
const PARALLEL_PROGRAMS_IN_CLUSTER: usize = 96;
/// Id of the memory store. It is fixed, so that a run can be repeated exactly.
const MEMORY_EPOCH: u64 = 7;
const NEVER: u64 = u64::MAX;

#[derive(Clone)]
pub struct PlimsollDriver {
    /// Current handle of the store, which all clones of the driver share.
    store: watch::Sender<StoreHandle>,
    info: Arc<Info>,
    /// The store and its clock, if it is a memory store of this driver.
    memory: Option<(Arc<MemoryStore>, Arc<SimulatedClock>)>,
    /// Options for a new client and the store's keyspace, if it is a Raft store of other processes.
    pub remote: Option<(ClientOptions, Keyspace)>,
}

impl PlimsollDriver {
    /// Creates a driver for a store. A memory store is replaced by one whose clock the driver sets,
    /// so that programs hit deadlines exactly, and need not wait for them.
    pub fn new(store: StoreHandle) -> Result<Self> {
        if store.backend() == Backend::Memory {
            return Self::in_memory();
        }
        Self::for_handle(store)
    }

    pub fn in_memory() -> Result<Self> {
        let clock = Arc::new(SimulatedClock { elapsed_ms: 0.into(), behind_at_ms: NEVER.into() });
        let options = MemoryOptions { cleanup_interval: None, ..MemoryOptions::default() };
        let memory = MemoryStore::with_clock(options, MEMORY_EPOCH, clock.clone());
        let store = StoreHandle::new("fuzz", memory.clone());
        Ok(Self { memory: Some((memory, clock)), ..Self::for_handle(store)? })
    }

    fn for_handle(store: StoreHandle) -> Result<Self> {
        let info = Arc::new(store.info()?);
        Ok(Self { store: watch::Sender::new(store), info, memory: None, remote: None })
    }

    fn store(&self) -> StoreHandle {
        self.store.borrow().clone()
    }

    /// Makes the value serve as the version, unless the store numbers its versions.
    fn with_numbered_version(mut entry: Entry) -> Entry {
        if let Some(text) = entry.value.as_str() {
            entry.value = parse_value(text.as_bytes()).into();
        }
        let value_as_version = version_from_number(value_number(&entry.value));
        let version = if entry.version.is_numbered() { entry.version } else { value_as_version };
        Entry { version, expires_at: None, ..entry }
    }
}

#[async_trait]
impl Driver for PlimsollDriver {
    fn capabilities(&self) -> Capabilities {
        let expiry = match self.info.backend {
            Backend::Memory => SIMULATED_EXPIRY,
            Backend::Sql => SQL_EXPIRY,
            Backend::KvRaft | Backend::KvCrdt => REPLICATED_EXPIRY,
        };
        let parallel_programs = match (&self.memory, &self.remote) {
            // Parallel programs would disturb each other by advancing a simulated clock.
            (Some(_), _) => 1,
            (None, Some(_)) => PARALLEL_PROGRAMS_IN_CLUSTER,
            (None, None) => PARALLEL_PROGRAMS,
        };
        let Info { conditional_put, transact, list, ttl, consistency, .. } = *self.info;
        let mut store = Capabilities {
            promises: Promises::of(&[Promise::Programs])
                .and_if(
                    consistency != Consistency::Eventual,
                    &[Promise::Durability, Promise::FreshReads],
                )
                .and_if(transact, &[Promise::Transactions])
                .and_if(list, &[Promise::Lists]),
            why_lacking: Capabilities::STORE_LACKS,
            rejects_foreign_versions: conditional_put,
            parallel_programs,
            ..Capabilities::CONDITIONS_ONLY
        };
        if conditional_put {
            store.promises = store.with(&[Promise::Fencing]).promises.and(Promises::CONDITIONS);
        }
        if ttl { store.with_expiry(expiry) } else { store }
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        let mut connection = self.clone();
        // Some clients have a session of their own, each of which prefers another node.
        if let Some((options, _)) = &mut connection.remote
            && let count @ 2.. = options.addresses.len()
            && (1..=CROWD_SIZE).contains(&client)
        {
            options.addresses.rotate_left(client % count);
            connection.store = watch::Sender::new(self.store());
            connection.replace_shared_client();
        }
        Ok(Box::new(connection))
    }

    async fn connect_beside_server(&self, client: usize) -> Result<Box<dyn Connection>> {
        let mut connection = Self { store: watch::Sender::new(self.store()), ..self.clone() };
        if let Some((ClientOptions { addresses, .. }, _)) = &mut connection.remote {
            *addresses = vec![addresses[client % addresses.len()].clone()];
        }
        connection.replace_shared_client();
        Ok(Box::new(connection))
    }

    async fn server_version(&self) -> Option<String> {
        self.remote.is_none().then(|| format!("Plimsoll {}", env!("CARGO_PKG_VERSION")))
    }

    fn advance_clock(&self, milliseconds: u64) {
        let Some((store, clock)) = &self.memory else { return };
        // Remove expired entries first, so that programs also meet some that are not removed yet.
        // If the store is broken, the next request reports it.
        let _ = store.remove_expired_batch();
        clock.elapsed_ms.fetch_add(milliseconds, Ordering::SeqCst);
        clock.behind_at_ms.store(NEVER, Ordering::SeqCst);
    }

    async fn set_clock_back(&self) {
        let Some((_, clock)) = &self.memory else { return };
        let elapsed_ms = clock.elapsed_ms.load(Ordering::SeqCst);
        // A store learns the time from its writes. This one changes no entry.
        let _ = self.store().delete("clock", None).await;
        clock.behind_at_ms.store(elapsed_ms, Ordering::SeqCst);
    }

    fn replace_shared_client(&self) {
        let Some((options, keyspace)) = self.remote.clone() else { return };
        let session = ClusterSession::new(ClusterAccess::Client(Client::new(options)));
        let store = RaftStore::new(Arc::new(session), keyspace);
        self.store.send_replace(StoreHandle::new(&self.info.id, Arc::new(store)));
    }
}

#[async_trait]
impl Connection for PlimsollDriver {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let store = self.store();
        let mut written = match request {
            Request::Get(key) => {
                let entry = store.entry(key.as_str()).await?;
                let entry = entry.ok_or_else(|| Error::absent(key.as_str()))?;
                return Ok(entry_answer(Self::with_numbered_version(entry)));
            }
            Request::List(query) => {
                let page = store.list(query).await?;
                let items = page.items.into_iter().map(Self::with_numbered_version).collect();
                return Ok(page_answer(items, page.has_more));
            }
            Request::Entry(_) | Request::Has(_) => return Err(unsupported(request)),
            Request::Put(put) => {
                let options = PutOptions { ttl: put.ttl, condition: put.condition };
                let value = stored_value(&put.value);
                store.put(put.key.as_str(), value, options).await.map(ResolvedWrite::Put)
            }
            Request::Delete(delete) => {
                let existed = store.delete(delete.key.as_str(), delete.if_version).await;
                existed.map(ResolvedWrite::Deleted)
            }
            Request::Transact(operations) => {
                let mut operations = operations.to_vec();
                for operation in &mut operations {
                    if let Operation::Put { value, .. } = operation {
                        *value = stored_value(value);
                    }
                }
                store.transact(&operations).await.map(ResolvedWrite::Transacted)
            }
        };

        // A Raft store names a write of unknown outcome, and promises that its retry is safe.
        let mut pause = Duration::ZERO;
        while let Err(error) = &written
            && error.detail("operation").is_some()
        {
            sleep(pause).await;
            pause = RESOLVE_PAUSE;
            written = store.resolve(error).await;
        }
        Ok(match written? {
            ResolvedWrite::Put(entry) => entry_answer(Self::with_numbered_version(entry)),
            ResolvedWrite::Deleted(existed) => ReturnValue::Present(existed),
            ResolvedWrite::Transacted(mut results) => {
                for result in &mut results {
                    if let OperationResult::Put(entry) = result {
                        *entry = Self::with_numbered_version(entry.clone());
                    }
                }
                ReturnValue::transacted(results)
            }
            ResolvedWrite::Set => unreachable!("the driver never calls set"),
        })
    }
}

/// Returns the text of a large value, and any other value as it is.
fn stored_value(value: &Value) -> Value {
    match value_number(value) {
        LARGE.. => value_text(value).into(),
        _ => value.clone(),
    }
}

struct SimulatedClock {
    elapsed_ms: AtomicU64,
    /// The clock is one TTL behind while `elapsed_ms` has this value. A flag would not do, because
    /// one client may advance the clock while another one sets it back.
    behind_at_ms: AtomicU64,
}

impl Clock for SimulatedClock {
    fn now(&self) -> UnixMillis {
        let elapsed_ms = self.elapsed_ms.load(Ordering::SeqCst);
        let is_behind = self.behind_at_ms.load(Ordering::SeqCst) == elapsed_ms;
        UnixMillis(if is_behind { elapsed_ms } else { elapsed_ms + SIMULATED_EXPIRY.ttl_ms })
    }
}
