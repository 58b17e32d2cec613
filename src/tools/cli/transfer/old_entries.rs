//! Ends the `copy` that moves the entries of a CRDT store whose setting `durable` has changed.
//!
//! The old entries have to go, or the store would refuse calls again when it loses its last keys.

use std::collections::BTreeMap;

use super::endpoint::Endpoint;
use super::entries;
use crate::core::types::entry::{Key, ListQuery, StampVersion, Version};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;
use crate::stores::store::StoreHandle;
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

    let old_entries = match versions_of(old).await {
        // All old entries have expired.
        Err(error) if is_absent_from_old_replica(&error) => return Ok(()),
        old_entries => old_entries?,
    };
    delete_leftovers(new, &old_entries).await?;
    output::progress(&format!(
        "the store serves again; deleting {} from its old place (if that is interrupted, drop the \
         rest with `plimsoll delete {from} --prefix '' --yes` instead of copying them again)",
        entries(old_entries.len())
    ));
    // In this order, what an interruption leaves looks like an unfinished copy, not like a whole store.
    for key in old_entries.keys().rev() {
        match old.delete(key.as_str(), None).await {
            // The entry has expired meanwhile.
            Err(error) if is_absent_from_old_replica(&error) => {}
            Err(error) => return Err(error.context("the copy is complete, but old entries remain")),
            Ok(_) => {}
        }
    }
    Ok(())
}

/// Deletes what an earlier move in the other direction has left in the store, and was deleted since.
///
/// Such an entry is older than all moved ones. Entries after the last moved key stay: the source may have
/// been an abandoned copy, which ends early.
async fn delete_leftovers(store: &StoreHandle, moved: &BTreeMap<Key, StampVersion>) -> Result<()> {
    let Some((last_key, oldest)) = moved.keys().next_back().zip(moved.values().min()) else {
        return Ok(());
    };
    for (key, version) in versions_of(store).await?.range(..last_key) {
        if version < oldest && !moved.contains_key(key) {
            store.delete(key.as_str(), None).await?;
        }
    }
    Ok(())
}

async fn versions_of(store: &StoreHandle) -> Result<BTreeMap<Key, StampVersion>> {
    let mut versions = BTreeMap::new();
    let mut query = ListQuery::new().limit(PAGE_ITEMS_MAX).without_values();
    loop {
        let page = store.list(&query).await?;
        let last_key = page.items.last().filter(|_| page.has_more).map(|it| it.key.clone());
        for entry in page.items {
            if let Version::Stamped(version) = entry.version {
                versions.insert(entry.key, version);
            }
        }
        let Some(last_key) = last_key else { return Ok(versions) };
        query = query.after(last_key.as_str());
    }
}
