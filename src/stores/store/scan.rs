//! Scans, which read many pages of a store as they were at one moment.

use async_trait::async_trait;

use crate::core::types::entry::{Entry, Read};
use crate::core::types::error::Result;

/// Entries of one moment in the order of their keys, returned by [`Store::scan`](super::Store::scan).
///
/// A scan holds up no write, and waits for a reader of any speed. Dropping it frees the moment.
#[doc(hidden)]
#[async_trait]
pub trait Scan: Send {
    /// Returns the next entries, at most a page of them, or None after the last entry.
    ///
    /// # Errors
    /// Fails if the moment is lost. Don't call it again after an error or a dropped call.
    async fn next(&mut self) -> Result<Option<Read<Vec<Entry>>>>;
}
