//! Ends the `copy` that moves the entries of a CRDT store whose setting `durable` has changed.
//!
//! The old entries have to go, or the store would refuse calls again when it loses its last keys.

use std::collections::BTreeSet;

use super::endpoint::Endpoint;
use super::entries;
use crate::core::types::entry::{Key, ListQuery};
use crate::core::types::error::{Error, Result};
use crate::tools::cli::args::Target;
use crate::tools::cli::output;

/// Returns true for the error of a store that refuses calls until it has its old entries.
pub(super) fn waits_for_old_data(error: &Error) -> bool {
    error.detail("reason") == Some(&"old_data".into())
}

/// Returns true for the error with which the replica that a store does not use reports an absent key.
pub(super) fn is_absent_from_old_replica(error: &Error) -> bool {
    error.detail("reason") == Some(&"durable".into())
}

/// Deletes all entries from one replica of a namespace, if its store uses the other and serves.
pub(super) async fn finish_move(from: &Target, source: &Endpoint, target: &Endpoint) -> Result<()> {
    let (Endpoint::Store(old), Endpoint::Store(new)) = (source, target) else { return Ok(()) };
    // No key has this prefix. Without a configuration, the two replicas are independent stores.
    match old.list(&ListQuery::new().prefix(&b"\xff"[..])).await {
        Err(error) if is_absent_from_old_replica(&error) => {}
        listed => return listed.map(drop),
    }
    match new.list(&ListQuery::new().limit(1).without_values()).await {
        // A copy with `--prefix` has brought only some of the entries.
        Err(error) if waits_for_old_data(&error) => return Ok(()),
        listed => listed?,
    };

    let keys = match keys_of(source).await {
        // All old entries have expired.
        Err(error) if is_absent_from_old_replica(&error) => return Ok(()),
        keys => keys?,
    };
    output::progress(&format!(
        "the store serves again; deleting {} from its old place (if that is interrupted, drop the \
         rest with `plimsoll delete {from} --prefix '' --yes` instead of copying them again)",
        entries(keys.len())
    ));
    // In this order, what an interruption leaves looks like an unfinished copy, not like a whole store.
    for key in keys.iter().rev() {
        match old.delete(key.as_str(), None).await {
            // The entry has expired meanwhile.
            Err(error) if is_absent_from_old_replica(&error) => {}
            Err(error) => return Err(error.context("the copy is complete, but old entries remain")),
            Ok(_) => {}
        }
    }
    Ok(())
}

async fn keys_of(endpoint: &Endpoint) -> Result<BTreeSet<Key>> {
    let mut keys = BTreeSet::new();
    let mut pages = endpoint.pages(b"", b"").await?;
    while let Some(items) = pages.next().await? {
        for item in items {
            keys.insert(Key::from_bytes(&item.key)?);
        }
    }
    Ok(keys)
}
