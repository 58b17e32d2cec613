//! Runs the calls of an HTTP/2 connection in the task of that connection.
//!
//! With a task for each call, the threads would compete for the lock of the connection, and many
//! responses would be written one by one. A busy connection is thus faster on a single thread.
//!
//! The connection and its calls take turns. h2 reads all that has arrived before it starts a call,
//! and after a stall that can be any number of calls that have timed out. A turn therefore ends
//! after [`TURN_BYTES`], which bounds their memory without ending the connection.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::task::coop::has_budget_remaining;

/// Number of bytes after which a connection stops reading, and lets its calls run.
pub(super) const TURN_BYTES: usize = 32 << 10;

type Call = BoxFuture<'static, ()>;

/// Executor for hyper, which passes each new call to [`Calls`].
#[derive(Clone)]
pub(super) struct Executor(mpsc::UnboundedSender<Call>);

/// Calls of one connection. hyper limits their number.
pub(super) struct Calls {
    new: mpsc::UnboundedReceiver<Call>,
    running: FuturesUnordered<Call>,
    /// Bytes that the connection has read in its current turn.
    turn_bytes: Arc<AtomicUsize>,
}

/// Socket that has nothing more to read once the turn of its connection is over.
pub(super) struct TurnSocket<S> {
    socket: S,
    turn_bytes: Arc<AtomicUsize>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        // Sending fails only after the connection has ended.
        _ = self.0.send(Box::pin(call));
    }
}

impl Calls {
    pub fn new() -> (Self, Executor) {
        let (sender, new) = mpsc::unbounded_channel();
        (
            Self { new, running: FuturesUnordered::new(), turn_bytes: Arc::default() },
            Executor(sender),
        )
    }

    /// Returns the socket for the connection that [`Calls::run`] runs.
    pub fn read_in_turns<S>(&self, socket: S) -> TurnSocket<S> {
        TurnSocket { socket, turn_bytes: Arc::clone(&self.turn_bytes) }
    }

    /// Runs a connection and its calls until the connection ends.
    pub async fn run(&mut self, connection: impl Future) {
        let mut connection = pin!(connection);
        let mut take_turn = |context: &mut Context<'_>| {
            self.turn_bytes.store(0, Relaxed);
            connection.as_mut().poll(context)
        };
        let mut were_calls_busy = false;
        poll_fn(|context| {
            // tokio limits the work in one poll of a task. If the calls have used up that budget,
            // the socket could not make progress, so it now goes first.
            if were_calls_busy && take_turn(context).is_ready() {
                return Poll::Ready(());
            }
            loop {
                // The calls go first, so that the connection writes all their responses together.
                while let Poll::Ready(Some(())) = self.running.poll_next_unpin(context) {}
                were_calls_busy = !has_budget_remaining();
                if take_turn(context).is_ready() {
                    return Poll::Ready(());
                }
                // Only the connection starts calls, so no other task has to wake this one for them.
                if self.new.is_empty() {
                    return Poll::Pending;
                }
                while let Ok(call) = self.new.try_recv() {
                    self.running.push(call);
                }
            }
        })
        .await;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TurnSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.turn_bytes.load(Relaxed) >= TURN_BYTES {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.turn_bytes.fetch_add(buffer.filled().len() - before, Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TurnSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hyper::rt::Executor as _;
    use tokio::task::{coop::consume_budget, yield_now};

    use super::*;

    #[tokio::test]
    async fn busy_calls_do_not_starve_their_connection() {
        let (mut calls, executor) = Calls::new();
        let connection = async {
            executor.execute(async {
                loop {
                    consume_budget().await;
                }
            });
            yield_now().await;
            // Like a socket, this makes progress only while the task has some budget left.
            consume_budget().await;
        };
        assert!(tokio::time::timeout(Duration::from_secs(5), calls.run(connection)).await.is_ok());
    }
}
