//! Bounds the memory for requests and responses, however slowly the clients read.
//!
//! Each call, each request body and each part of a response holds a [`Reservation`] for as long as
//! it is in memory. If a reservation does not fit, the call fails with `RATE_LIMITED`. Only small
//! responses are always sent.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tokio::time::Instant;

use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::limits::{
    SERVER_BUFFER_BYTES_MAX, TRANSACTION_OPERATIONS_MAX, VALUE_BYTES_MAX,
};

/// Share of one connection, so that one stalled client does not block the others.
const CONNECTION_BYTES_MAX: usize = SERVER_BUFFER_BYTES_MAX / 4;

/// Size up to which a response is always sent. This covers the response to any write, which must
/// not fail after the write has happened.
const SMALL_RESPONSE_BYTES: usize = 32 << 10;

/// Memory for one part of a decoded value. A table with one field has three parts, and takes 1 KiB.
const PART_BYTES: usize = 350;

/// Maximum number of parts in a request. Each part of a value takes a byte or more in a store, and
/// each operation of a transaction has a few parts of its own.
const PARTS_MAX: usize = VALUE_BYTES_MAX + 16 * TRANSACTION_OPERATIONS_MAX;

/// Memory that one connection has reserved, and the time of its last activity.
pub(super) struct Budget {
    /// Reserved bytes of all connections of the server.
    server_bytes: Arc<AtomicUsize>,
    connection_bytes: AtomicUsize,
    /// Number of calls that wait for a store.
    executing: AtomicUsize,
    last_activity: Mutex<Instant>,
}

/// Bytes that count against a budget until this value is dropped.
pub(super) struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

/// Keeps a connection from being idle until this value is dropped.
pub(super) struct Execution<'a>(&'a Budget);

/// Part of a response, which hyper drops after it has written the part to the socket.
struct ReservedBytes {
    data: Bytes,
    _reservation: Reservation,
}

impl Budget {
    pub fn new(server_bytes: Arc<AtomicUsize>) -> Arc<Self> {
        let last_activity = Mutex::new(Instant::now());
        let [connection_bytes, executing] = Default::default();
        Arc::new(Self { server_bytes, connection_bytes, executing, last_activity })
    }

    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation> {
        self.record_activity();
        let mut reservation = Reservation { budget: Arc::clone(self), bytes: 0 };
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    /// Reserves memory to decode a request that has `parts` tables, keys and scalars.
    ///
    /// A decoded value can be a hundred times as large as its request. The reservation is capped so
    /// that each valid value fits; the largest ones need about five times as much.
    pub fn reserve_for_decoding(self: &Arc<Self>, parts: usize) -> Result<Reservation> {
        if parts > PARTS_MAX {
            let message = format!("the value is too large, the limit is {VALUE_BYTES_MAX} bytes");
            return Err(Error::invalid(message).with_detail("limit", VALUE_BYTES_MAX));
        }
        self.reserve((parts * PART_BYTES).min(CONNECTION_BYTES_MAX / 2))
    }

    /// Returns the same data, which now counts against the budget until it is sent.
    pub fn hold(self: &Arc<Self>, data: Bytes) -> Result<Bytes> {
        let mut reservation = Reservation { budget: Arc::clone(self), bytes: 0 };
        match reservation.grow(data.len()) {
            Err(error) if data.len() > SMALL_RESPONSE_BYTES => Err(error),
            _ => Ok(Bytes::from_owner(ReservedBytes { data, _reservation: reservation })),
        }
    }

    /// Marks a call as waiting for a store. Closing its connection would lose the answer to a write.
    pub fn start_execution(&self) -> Execution<'_> {
        self.executing.fetch_add(1, Relaxed);
        Execution(self)
    }

    /// Returns when a call last waited for a store, or a reservation was last made or released.
    pub fn last_activity(&self) -> Instant {
        if self.executing.load(Relaxed) > 0 {
            return Instant::now();
        }
        *self.last_activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_activity(&self) {
        *self.last_activity.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }
}

impl Reservation {
    /// Reserves more bytes. They count even if that fails, until the reservation is dropped.
    pub fn grow(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        let connection_bytes = self.budget.connection_bytes.fetch_add(bytes, Relaxed) + bytes;
        let server_bytes = self.budget.server_bytes.fetch_add(bytes, Relaxed) + bytes;
        if connection_bytes > CONNECTION_BYTES_MAX {
            return Err(exhausted("this connection", CONNECTION_BYTES_MAX));
        }
        if server_bytes > SERVER_BUFFER_BYTES_MAX {
            return Err(exhausted("the server", SERVER_BUFFER_BYTES_MAX));
        }
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.connection_bytes.fetch_sub(self.bytes, Relaxed);
        self.budget.server_bytes.fetch_sub(self.bytes, Relaxed);
        self.budget.record_activity();
    }
}

impl Drop for Execution<'_> {
    fn drop(&mut self) {
        self.0.record_activity();
        self.0.executing.fetch_sub(1, Relaxed);
    }
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

fn exhausted(holder: &str, limit: usize) -> Error {
    let message =
        format!("{holder} holds {limit} bytes of requests and unread responses; retry later");
    Error::new(ErrorKind::RateLimited, message).with_detail("limit", limit)
}
