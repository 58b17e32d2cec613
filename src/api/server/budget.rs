//! Bounds the memory for requests and responses, however many clients send and however slowly they read.
//!
//! Each call, each request body and each part of a response holds a [`Reservation`] for as long as
//! it is in memory. If a reservation does not fit, the call fails with `RATE_LIMITED`. Only small
//! responses are always sent.
//!
//! A write that has arrived needs further memory, for its parser and for the copies of its values. That
//! comes from a second pool, for which writes wait in turn. In one pool, the bodies of many writes would
//! leave none of them the room to go on. A list of an SQL store uses that pool too, for the rows of its page.
//!
//! Values pass through the server packed, so a call needs a small multiple of its size on the wire.
//! That is why the largest valid request and response fit even into the smallest budget.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::core::types::error::{Error, ErrorKind, Result};
use crate::core::types::limits::{
    CONNECTIONS_MAX, PAGE_BYTES_MAX, SERVER_BUFFER_BYTES_MAX, SERVER_WATCHES_MAX, VALUE_BYTES_MAX,
};
use crate::stores::store::Backend;

/// Memory of the process for each byte of the budget. The quota leaves half of a small node's memory free.
const MEMORY_PER_BUDGET_BYTE: u64 = 8;

/// Smallest budget, in bytes. Half as much, the pool for writes, fits the largest parser.
const BUDGET_BYTES_MIN: usize = 2 * PARSER_BYTES_MAX;

/// Smallest share of a connection, in bytes. It fits the largest request before and after decompression.
const CONNECTION_BYTES_MIN: usize = 20 << 20;

/// Memory for the rows of a page while a database sends them, in bytes. The smallest pool fits one page.
const SQL_PAGE_BYTES: usize = 2 * PAGE_BYTES_MAX;

/// Time for which a call waits for memory from the pool for writes.
const WRITE_WAIT: Duration = Duration::from_secs(4);

/// Most memory of a parser for each byte of its input. The float `0e0,` takes nine bytes, in a growing buffer.
const PARSER_BYTES_PER_BYTE: usize = 8;

/// Most memory of a parser, which stops at the limit of a value, in bytes.
const PARSER_BYTES_MAX: usize = 12 << 20;

/// Copies of a value while its write waits, besides the request: the value, its encoding and the command.
const VALUE_COPIES: usize = 3;

/// Room that a page of JSON leaves for its last entry, in bytes. Only a huge tagged table needs more.
const LAST_ENTRY_BYTES: usize = 13 * VALUE_BYTES_MAX;

/// Budget for which a server allows one connection and one watch, in bytes. Their buffers are not reserved.
const BYTES_PER_CLIENT: usize = 32 << 10;

/// Size up to which a response is always sent. This covers the response to any write, which must
/// not fail after the write has happened.
const SMALL_BYTES: usize = 32 << 10;

/// Largest step by which the buffer of a response grows beyond its need, in bytes.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// Memory that all connections of a server share.
pub(super) struct ServerBudget {
    bytes_max: usize,
    reserved_bytes: AtomicUsize,
    /// Free bytes of the pool for writes.
    write_bytes: Semaphore,
}

/// Memory that one connection has reserved, and the time of its last activity.
pub(super) struct Budget {
    server: Arc<ServerBudget>,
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

/// Memory of a write: first for its parser, and then for the copies of its values.
pub(super) struct WriteMemory<'a> {
    /// None for a small write, which the reservation of its call covers.
    bytes: Option<SemaphorePermit<'a>>,
    request_bytes: usize,
}

/// Body of a request or a response, which reserves its memory before it grows.
pub(super) struct Buffer {
    bytes: Vec<u8>,
    reservation: Reservation,
}

/// Part of a response, which hyper drops after it has written the part to the socket.
struct ReservedBytes {
    data: Bytes,
    _reservation: Reservation,
}

impl ServerBudget {
    /// Returns the budget for a process that may use this much memory, or an unknown amount.
    pub fn for_memory(memory_bytes: Option<u64>) -> Arc<Self> {
        let share = memory_bytes.unwrap_or(u64::MAX) / MEMORY_PER_BUDGET_BYTE;
        let bytes_max = share.clamp(BUDGET_BYTES_MIN as u64, SERVER_BUFFER_BYTES_MAX as u64);
        let bytes_max = bytes_max as usize;
        let write_bytes = Semaphore::new(bytes_max / 2);
        Arc::new(Self { bytes_max, reserved_bytes: AtomicUsize::new(0), write_bytes })
    }

    pub fn connections_max(&self) -> usize {
        CONNECTIONS_MAX.min(self.bytes_max / BYTES_PER_CLIENT)
    }

    pub fn watches_max(&self) -> usize {
        SERVER_WATCHES_MAX.min(self.bytes_max / BYTES_PER_CLIENT)
    }

    /// Returns the share of one connection. One stalled client must not block the others.
    fn connection_bytes_max(&self) -> usize {
        CONNECTION_BYTES_MIN.max(self.bytes_max / 4)
    }
}

impl Budget {
    pub fn new(server: Arc<ServerBudget>) -> Arc<Self> {
        let last_activity = Mutex::new(Instant::now());
        let [connection_bytes, executing] = Default::default();
        Arc::new(Self { server, connection_bytes, executing, last_activity })
    }

    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation> {
        self.record_activity();
        let mut reservation = self.reserve_nothing();
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    fn reserve_nothing(self: &Arc<Self>) -> Reservation {
        Reservation { budget: Arc::clone(self), bytes: 0 }
    }

    /// Waits for the memory of a write whose request has this size, before that request is parsed.
    pub async fn reserve_for_write(&self, request_bytes: usize) -> Result<WriteMemory<'_>> {
        let bytes = PARSER_BYTES_MAX.min(request_bytes * PARSER_BYTES_PER_BYTE);
        // A renewal must not wait behind large writes.
        if bytes <= SMALL_BYTES {
            return Ok(WriteMemory { bytes: None, request_bytes });
        }
        Ok(WriteMemory { bytes: Some(self.wait_for_pool(bytes).await?), request_bytes })
    }

    /// Waits for the memory of a page that is still to be read. Only an SQL store needs any.
    ///
    /// The pages of the other stores share their values with the store.
    pub async fn reserve_for_page(&self, store: Backend) -> Result<Option<SemaphorePermit<'_>>> {
        if store != Backend::Sql {
            return Ok(None);
        }
        self.wait_for_pool(SQL_PAGE_BYTES).await.map(Some)
    }

    async fn wait_for_pool(&self, bytes: usize) -> Result<SemaphorePermit<'_>> {
        let waiting = timeout(WRITE_WAIT, self.server.write_bytes.acquire_many(bytes as u32));
        let Ok(permit) = waiting.await else {
            let limit = self.server.bytes_max / 2;
            let message = format!("the server holds {limit} bytes for running calls; retry later");
            return Err(Error::new(ErrorKind::RateLimited, message).with_detail("limit", limit));
        };
        Ok(permit.expect("the pool is never closed"))
    }

    pub fn buffer(self: &Arc<Self>) -> Buffer {
        Buffer { bytes: Vec::new(), reservation: self.reserve_nothing() }
    }

    /// Returns the same data, which now counts against the budget until it is sent.
    pub fn hold(self: &Arc<Self>, data: Bytes) -> Result<Bytes> {
        let mut reservation = self.reserve_nothing();
        reservation.grow_for_body(data.len())?;
        Ok(Bytes::from_owner(ReservedBytes { data, _reservation: reservation }))
    }

    /// Returns the size at which a page of JSON ends, so that its connection has room for the last entry.
    pub fn page_bytes_max(&self) -> usize {
        self.server.connection_bytes_max() - LAST_ENTRY_BYTES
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
    /// Reserves more bytes, or none if they do not fit.
    fn grow(&mut self, bytes: usize) -> Result<()> {
        let Budget { server, connection_bytes, .. } = &*self.budget;
        if !add_within(connection_bytes, bytes, server.connection_bytes_max()) {
            return Err(exhausted("this connection", server.connection_bytes_max()));
        }
        // The last eighth is for small calls, such as renewals, so that slow uploads do not block them.
        let is_large = self.bytes + bytes > SMALL_BYTES;
        let limit = if is_large { server.bytes_max / 8 * 7 } else { server.bytes_max };
        if !add_within(&server.reserved_bytes, bytes, limit) {
            connection_bytes.fetch_sub(bytes, Relaxed);
            return Err(exhausted("the server", server.bytes_max));
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Grows to the size of a body. A small body may stay unreserved, because its call has a reservation.
    fn grow_for_body(&mut self, body_bytes: usize) -> Result<()> {
        match self.grow(body_bytes - self.bytes) {
            Err(error) if body_bytes > SMALL_BYTES => Err(error),
            _ => Ok(()),
        }
    }

    fn shrink_to(&mut self, bytes: usize) {
        let released = self.bytes.saturating_sub(bytes);
        self.bytes -= released;
        self.budget.connection_bytes.fetch_sub(released, Relaxed);
        self.budget.server.reserved_bytes.fetch_sub(released, Relaxed);
    }
}

impl WriteMemory<'_> {
    /// Releases the memory of the parser, and keeps that of the values.
    pub fn end_parsing(&mut self) {
        // The values have about the size of the request, and those of a transaction share the limit of one.
        let kept = VALUE_COPIES * self.request_bytes.min(VALUE_BYTES_MAX);
        self.bytes = self.bytes.take().and_then(|mut bytes| bytes.split(kept));
    }
}

impl Buffer {
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the vector, with room for at least this many further bytes.
    pub fn make_room(&mut self, bytes: usize) -> Result<&mut Vec<u8>> {
        let needed = self.bytes.len() + bytes;
        let capacity = self.bytes.capacity();
        if needed > capacity {
            // A body that is still small must not fail because of its slack.
            let slack = match needed {
                ..=SMALL_BYTES => capacity.clamp(256, SMALL_BYTES).min(SMALL_BYTES - capacity),
                _ => capacity.min(GROWTH_BYTES_MAX),
            };
            let new_capacity = needed.max(capacity + slack);
            self.reservation.grow_for_body(new_capacity)?;
            self.bytes.reserve_exact(new_capacity - self.bytes.len());
        }
        Ok(&mut self.bytes)
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.make_room(bytes.len())?.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns the bytes, which count against the budget until their last slice is dropped.
    pub fn finish(mut self) -> Bytes {
        if self.bytes.capacity() > SMALL_BYTES {
            self.bytes.shrink_to_fit();
            self.reservation.shrink_to(self.bytes.len());
        }
        Bytes::from_owner(self)
    }
}

/// A failed write has the error of the budget inside.
impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
        self.budget.record_activity();
    }
}

impl Drop for Execution<'_> {
    fn drop(&mut self) {
        self.0.record_activity();
        self.0.executing.fetch_sub(1, Relaxed);
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Adds to a counter, unless it would pass the limit.
///
/// A reservation that fails must not count even for a moment, or it would fail others with it.
fn add_within(counter: &AtomicUsize, bytes: usize, limit: usize) -> bool {
    let add = |reserved: usize| Some(reserved + bytes).filter(|sum| *sum <= limit);
    counter.fetch_update(Relaxed, Relaxed, add).is_ok()
}

fn exhausted(holder: &str, limit: usize) -> Error {
    let message =
        format!("{holder} holds {limit} bytes of requests and unread responses; retry later");
    Error::new(ErrorKind::RateLimited, message).with_detail("limit", limit)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::core::types::limits::SERVER_REQUEST_BYTES_MAX;

    #[tokio::test]
    async fn smallest_budget_fits_the_largest_request_and_small_calls_beside_it() {
        let server = ServerBudget::for_memory(Some(1));
        let uploader = Budget::new(Arc::clone(&server));
        let mut bodies = [uploader.buffer(), uploader.buffer()];
        for body in &mut bodies {
            body.make_room(SERVER_REQUEST_BYTES_MAX).unwrap();
        }

        let other = Budget::new(Arc::clone(&server));
        assert!(other.buffer().make_room(6 << 20).is_err());
        let calls: Vec<_> = std::iter::from_fn(|| other.reserve(SMALL_BYTES).ok()).collect();
        assert_eq!(calls.len() * SMALL_BYTES, 8 << 20);

        // The answer to a write is sent although nothing is left.
        let mut answer = other.buffer();
        (0..SMALL_BYTES).for_each(|_| answer.append(b"x").unwrap());
        assert!(answer.append(b"x").is_err());

        drop((bodies, calls, answer));
        assert_eq!(server.reserved_bytes.load(Relaxed), 0);
        assert_eq!(other.connection_bytes.load(Relaxed), 0);
    }

    #[test]
    fn limits_follow_the_memory_as_the_manual_says() {
        // The rows of the table in `docs/capacity.md`, with sizes in MiB.
        for (memory, budget, share, clients) in
            [(200, 25, 20, 800), (512, 64, 20, 2_048), (2_048, 256, 64, 4_096)]
        {
            let server = ServerBudget::for_memory(Some(memory << 20));
            assert_eq!(server.bytes_max, budget << 20);
            assert_eq!(server.connection_bytes_max(), share << 20);
            assert_eq!(server.connections_max(), clients);
            assert_eq!(server.watches_max(), clients);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_write_waits_for_the_parser_of_another_and_a_small_one_does_not() {
        let budget = Budget::new(ServerBudget::for_memory(Some(1)));
        let mut largest = budget.reserve_for_write(SERVER_REQUEST_BYTES_MAX).await.unwrap();
        assert!(budget.reserve_for_write(1_000).now_or_never().unwrap().is_ok());
        let too_late = budget.reserve_for_write(VALUE_BYTES_MAX).await;
        assert_eq!(too_late.err().unwrap().kind(), ErrorKind::RateLimited);

        let parse = async {
            tokio::time::sleep(WRITE_WAIT / 2).await;
            largest.end_parsing();
        };
        let (next, ()) = tokio::join!(budget.reserve_for_write(VALUE_BYTES_MAX), parse);
        assert!(next.is_ok());
        assert_eq!(budget.server.write_bytes.available_permits(), 1 << 20);
    }
}
