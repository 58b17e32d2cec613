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
use tokio::task::coop::has_budget_remaining;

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
        let mut were_calls_busy = false;
        poll_fn(|context| {
            // tokio limits the work in one poll of a task. If the calls have used up that budget,
            // the socket could not make progress, so it now goes first.
            if were_calls_busy && connection.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            loop {
                // The calls go first, so that the connection writes all their responses together.
                while let Poll::Ready(Some(())) = self.running.poll_next_unpin(context) {}
                were_calls_busy = !has_budget_remaining();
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
