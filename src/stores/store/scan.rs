//! Scans, which read many pages of a store as they were at one moment.

use async_trait::async_trait;

#[cfg(feature = "node")]
use super::{state_machine::list_readable, wall_time::WithDeadlines as _};
use crate::core::types::entry::{Entry, Read};
use crate::core::types::error::Result;
#[cfg(feature = "node")]
use crate::core::{
    kv::StateMachine,
    policy::Rights,
    types::{clock::UnixMillis, entry::ListQuery, keyspace::Keyspace},
};

/// Entries of one moment in the order of their keys, returned by [`Store::scan`](super::Store::scan).
///
/// A scan holds up no write, and waits for a reader of any speed. Dropping it frees the moment.
#[doc(hidden)]
#[async_trait]
pub trait Scan: Send {
    /// Returns the next page, which may be empty, or None after the last one.
    ///
    /// # Errors
    /// Fails if the moment is lost. Don't call it again after an error or a dropped call.
    async fn next(&mut self) -> Result<Option<Read<Vec<Entry>>>>;
}

/// Scan of a copy of a state machine, which no later write changes.
#[cfg(feature = "node")]
pub(super) struct MachineScan {
    pub machine: StateMachine,
    pub keyspace: Keyspace,
    /// Query of the next page, or None after the last one.
    pub query: Option<ListQuery>,
    pub rights: Rights,
    /// Log time of the moment. An entry that expires during the scan still belongs to it.
    pub now: UnixMillis,
    pub lag_ms: i64,
}

#[cfg(feature = "node")]
#[async_trait]
impl Scan for MachineScan {
    async fn next(&mut self) -> Result<Option<Read<Vec<Entry>>>> {
        let Some(query) = &self.query else { return Ok(None) };
        let machine = self.machine.clone();
        let read = list_readable(machine, &self.keyspace, query, self.now, &self.rights).await?;
        let Read { found: page, position } = read.in_wall_time(|| self.lag_ms);
        self.query = page.has_more.then(|| query.clone().after(page.cursor));
        Ok(Some(Read { found: page.items, position }))
    }
}
