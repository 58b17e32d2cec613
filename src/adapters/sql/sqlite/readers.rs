//! Connections for reading from an SQLite database.
//!
//! A read of a single key runs on the calling thread. It uses an idle connection or opens a new one, and
//! does not wait for locks. If the database is locked, the read runs again on a blocking thread, where it
//! waits up to the busy timeout. Listings always run on a blocking thread.
//!
//! An in-memory database has only one connection, which readers and the writer share. A mutex replaces
//! SQLite's locks.
//!
//! Invariants:
//! 1. After a failure that may have damaged its state, a connection is closed and not used again.
//! 2. After the writer opens a new connection, readers stop using older ones, because the path may now
//!    lead to another file.
//! 3. A panic while a mutex is locked does not make later calls fail.
//! 4. No connection to a file exists while the process forks (module `fork`).

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use rusqlite::Connection;
use tokio::sync::Semaphore;

use super::connection::{FileFingerprint, Opener, Purpose};
use super::failure::Failure;
use crate::adapters::fork::{self, Slot};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::SQLITE_BLOCKING_READS_MAX;

/// Time that a read waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// Fail at once if the database is locked.
    Never,
    /// Wait up to the busy timeout.
    BusyTimeout,
}

/// Connections for reading from one database.
#[derive(Debug)]
pub(super) struct Readers {
    opener: Opener,
    /// Slots for idle connections.
    ///
    /// Each thread prefers one slot, so that it reuses a connection that is warm in its CPU cache.
    idle: [Slot<Reader>; SQLITE_BLOCKING_READS_MAX],
    /// Only connection of an in-memory database.
    memory: Mutex<Option<Connection>>,
    /// Counter that grows whenever the writer opens or loses the file, which may have been replaced.
    generation: AtomicU64,
    is_closed: AtomicBool,
    /// Limits the number of reads that may wait for locks.
    blocking_permits: Arc<Semaphore>,
}

/// Connection for reading.
#[derive(Debug)]
struct Reader {
    connection: Connection,
    /// Fingerprint of the file, if the connection takes no locks and must detect other writers itself.
    fingerprint: Option<FileFingerprint>,
    /// Value of [`Readers::generation`] when the connection was opened. An older value means outdated.
    generation: u64,
}

impl Readers {
    pub(super) fn new(opener: Opener) -> Self {
        Self {
            opener,
            idle: Default::default(),
            memory: Mutex::new(None),
            generation: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            blocking_permits: Arc::new(Semaphore::new(SQLITE_BLOCKING_READS_MAX)),
        }
    }

    pub(super) fn opener(&self) -> &Opener {
        &self.opener
    }

    /// Reads on the calling thread. If the database is locked, retries on a blocking thread.
    pub(super) async fn read_inline<T, F>(self: &Arc<Self>, read: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(&Connection) -> Result<T, Failure> + Send + 'static,
    {
        match self.run(Wait::Never, &read) {
            Err(failure) if failure.is_busy() => self.read_blocking(read).await,
            result => result.map_err(|failure| self.to_error(failure)),
        }
    }

    /// Reads on a blocking thread, or on the calling thread outside a tokio runtime.
    pub(super) async fn read_blocking<T, F>(self: &Arc<Self>, read: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(&Connection) -> Result<T, Failure> + Send + 'static,
    {
        let permit = Arc::clone(&self.blocking_permits).acquire_owned();
        let permit = permit.await.expect("the semaphore is never closed");
        let this = Arc::clone(self);
        run_blocking(move || {
            // The permit is held until the read ends, even if the caller has gone away.
            let _permit = permit;
            this.run(Wait::BusyTimeout, &read).map_err(|failure| this.to_error(failure))
        })
        .await?
    }

    /// Runs a function with exclusive access to the only connection of an in-memory database.
    pub(super) fn with_memory_connection<T, E>(
        &self,
        write: impl FnOnce(&Connection) -> Result<T, E>,
        to_open_error: impl FnOnce(Failure) -> E,
    ) -> Result<T, E> {
        let mut memory = lock(&self.memory);
        write(self.open_memory_once(&mut memory).map_err(to_open_error)?)
    }

    /// Makes the next reads open new connections, because the path may now lead to another file.
    pub(super) fn reopen(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
        self.idle.iter().for_each(Slot::clear);
    }

    /// Closes the idle connections and makes every later read fail.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        let _delay = fork::delay();
        self.idle.iter().for_each(Slot::clear);
        lock(&self.memory).take();
    }

    /// Returns the error for calls after the database was closed.
    pub(super) fn closed_error(&self) -> Error {
        Error::unavailable(format!("{} is closed", self.opener.name())).with_retryable(false)
    }

    fn to_error(&self, failure: Failure) -> Error {
        failure.into_error(&self.opener.name())
    }

    /// Runs a read on the current thread.
    fn run<T>(
        &self,
        wait: Wait,
        read: &impl Fn(&Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(self.closed_error().into());
        }
        let _delay = fork::delay();
        if self.opener.is_in_memory() {
            self.read_memory(wait, read)
        } else {
            self.read_file(wait, read)
        }
    }

    /// Runs a read on the only connection of an in-memory database. A mutex replaces SQLite's locks.
    fn read_memory<T>(
        &self,
        wait: Wait,
        read: &impl Fn(&Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut memory = match wait {
            Wait::BusyTimeout => lock(&self.memory),
            Wait::Never => match self.memory.try_lock() {
                Ok(memory) => memory,
                Err(TryLockError::Poisoned(poison)) => poison.into_inner(),
                Err(TryLockError::WouldBlock) => return Err(Failure::InUse),
            },
        };
        read(self.open_memory_once(&mut memory)?)
    }

    /// Runs a read on an idle connection to the database file, or on a new one.
    fn read_file<T>(
        &self,
        wait: Wait,
        read: &impl Fn(&Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        for _ in 0..UNLOCKED_ATTEMPTS_MAX {
            let reader = self.take_reader()?;
            let result =
                read_with_timeout(&reader.connection, wait, self.opener.busy_timeout, read);
            match &reader.fingerprint {
                // The read was protected by SQLite's locks.
                None => {
                    let is_broken =
                        result.as_ref().is_err_and(|error| !error.is_connection_usable());
                    if !is_broken {
                        self.give_back(reader);
                    }
                    return result;
                }
                // A read without locks is valid only if the file has not changed. Otherwise, retry.
                Some(fingerprint) if fingerprint.is_unchanged() => return result,
                Some(_) => {}
            }
        }
        Err(Failure::InUse)
    }

    /// Returns the connection of an in-memory database, and opens it at first use.
    fn open_memory_once<'a>(
        &self,
        memory: &'a mut Option<Connection>,
    ) -> Result<&'a Connection, Failure> {
        let connection = match memory.take() {
            Some(connection) => connection,
            None => self.opener.open(Purpose::Create)?,
        };
        Ok(memory.insert(connection))
    }

    /// Takes an idle connection of the current generation, or opens a new one.
    fn take_reader(&self) -> Result<Reader, Failure> {
        let generation = self.generation.load(Ordering::Acquire);
        let mut idle = self.slots().filter_map(|slot| slot.lock().take());
        if let Some(reader) = idle.find(|reader| reader.generation == generation) {
            return Ok(reader);
        }
        let (connection, fingerprint) = self.opener.open_to_read()?;
        Ok(Reader { connection, fingerprint, generation })
    }

    /// Keeps a connection for the next read if a slot is free.
    fn give_back(&self, reader: Reader) {
        // A connection of an older generation may refer to a file that has been replaced.
        let is_outdated = reader.generation != self.generation.load(Ordering::Acquire);
        if is_outdated || self.is_closed.load(Ordering::Acquire) {
            return;
        }
        for slot in self.slots() {
            let mut slot = slot.lock();
            if slot.is_none() {
                *slot = Some(reader);
                return;
            }
        }
    }

    /// Returns the slots for idle connections, starting with the slot of the current thread.
    fn slots(&self) -> impl Iterator<Item = &Slot<Reader>> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static OWN: usize = THREADS.fetch_add(1, Ordering::Relaxed);
        }
        let own = OWN.with(|own| own % self.idle.len());
        self.idle[own..].iter().chain(&self.idle[..own])
    }
}

/// Maximum number of attempts to read a file without locks while other processes change it.
const UNLOCKED_ATTEMPTS_MAX: u32 = 20;

/// Runs a function on a blocking thread, or on the calling thread outside a tokio runtime.
pub(super) async fn run_blocking<T: Send + 'static>(
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    match tokio::runtime::Handle::try_current() {
        Err(_) => Ok(run()),
        Ok(runtime) => runtime.spawn_blocking(run).await.map_err(|error| {
            if error.is_panic() {
                Error::internal(format!("an access to the database panicked: {error}"))
            } else {
                Error::unavailable("the runtime is shutting down")
            }
        }),
    }
}

/// Runs a read. With [`Wait::BusyTimeout`], the read waits up to `timeout` for locks.
fn read_with_timeout<T>(
    connection: &Connection,
    wait: Wait,
    timeout: Duration,
    read: impl FnOnce(&Connection) -> Result<T, Failure>,
) -> Result<T, Failure> {
    // Read connections have a busy timeout of zero, so raise it only for this read.
    if wait == Wait::Never {
        return read(connection);
    }
    connection.busy_timeout(timeout)?;
    let result = read(connection);
    connection.busy_timeout(Duration::ZERO)?;
    result
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
