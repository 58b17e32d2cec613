//! Runs the calls of an HTTP/2 connection in the task of that connection.
//!
//! With a task for each call, the threads would compete for the lock of the connection, and many
//! responses would be written one by one. A busy connection is thus faster on a single thread.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::mpsc;

type Call = BoxFuture<'static, ()>;

/// Executor for hyper, which passes each new call to [`Calls`].
#[derive(Clone)]
pub(super) struct Executor(mpsc::UnboundedSender<Call>);

/// Calls of one connection. hyper limits their number.
pub(super) struct Calls {
    new: mpsc::UnboundedReceiver<Call>,
    running: FuturesUnordered<Call>,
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
        (Self { new, running: FuturesUnordered::new() }, Executor(sender))
    }

    /// Runs a connection and its calls until the connection ends.
    pub async fn run(&mut self, connection: impl Future) {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            loop {
                // The calls go first, so that the connection writes all their responses together.
                while let Poll::Ready(Some(())) = self.running.poll_next_unpin(context) {}
                if connection.as_mut().poll(context).is_ready() {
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
