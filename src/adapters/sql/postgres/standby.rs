//! Detects commits that a synchronous standby has not confirmed.
//!
//! If anybody cancels the wait for the standby, PostgreSQL reports the commit as a success, although a
//! failover would lose it. Only a warning, which precedes that report, shows the difference.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::{AsyncMessage, Connection, Error};

/// Record of that warning for one connection. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StandbyWarning(Arc<AtomicBool>);

impl StandbyWarning {
    /// Sends and receives the data of a connection until it ends, and records the warning.
    pub(crate) async fn drive<S, T>(self, mut connection: Connection<S, T>) -> Result<(), Error>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        T: AsyncRead + AsyncWrite + Unpin,
    {
        while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
            // The warning has no code of its own, and its text depends on the server's language.
            if let AsyncMessage::Notice(notice) = message?
                && notice.routine() == Some("SyncRepWaitForLSN")
            {
                self.0.store(true, Ordering::Release);
            }
        }
        Ok(())
    }

    /// Returns true if the warning has arrived since the last call.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}
