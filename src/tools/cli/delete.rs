//! `plimsoll delete --prefix`: deletes all keys with a prefix, page by page.
//!
//! On a terminal, the command asks for confirmation. Scripts are not asked, but they need `--yes` to delete
//! all keys: an empty prefix usually comes from a variable that was never set.

use std::io::{IsTerminal as _, stderr, stdin};

use bytes::Bytes;
use tokio::task::JoinSet;

use super::args::{DeleteArgs, Target};
use super::open_store::OpenStore;
use super::{Exit, kv, output};
use crate::core::kv_api::{Cursor, Namespace, Query};
use crate::core::types::entry::{Key, ListQuery, Operation, OperationResult};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{PAGE_ITEMS_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::core::types::quote::shell_word;
use crate::stores::store::StoreHandle;

/// Deletes all keys with a prefix, and prints their number.
pub async fn delete_prefix(args: &DeleteArgs, prefix: Vec<u8>) -> Result<Exit> {
    let can_ask = stdin().is_terminal() && stderr().is_terminal();
    if prefix.is_empty() && !args.yes && !can_ask {
        return Err(Error::invalid(
            "the prefix is empty, which means every key; add --yes to delete them all",
        ));
    }
    let opened = OpenTarget::open(args).await?;
    let target = opened.keys();
    let first_page = target.page(&prefix, None).await?;
    let must_ask = !args.yes && can_ask && !first_page.keys.is_empty();
    if must_ask && !output::confirm(&question(args, &prefix, &first_page)) {
        opened.close().await;
        return Ok(Exit::Negative);
    }
    let mut deleted = 0;
    let result = target.delete_pages(&prefix, first_page, &mut deleted).await;
    opened.close().await;
    let s = if deleted == 1 { "" } else { "s" };
    match result {
        Err(error) => {
            output::progress(&format!("deleted {deleted} key{s} or more before the error"));
            return Err(error);
        }
        Ok(()) if args.format.json => output::line(&format!(r#"{{"deleted":{deleted}}}"#)),
        Ok(()) => output::line(&format!("deleted {deleted} key{s}")),
    }
    Ok(Exit::Done)
}

/// Deletes all keys of a store.
pub(super) async fn delete_all(store: &StoreHandle) -> Result<()> {
    let keys = Keys::OfStore(store);
    keys.delete_pages(b"", keys.page(b"", None).await?, &mut 0).await
}

fn question(args: &DeleteArgs, prefix: &[u8], page: &Page) -> String {
    let store = &args.store;
    let count = match (page.keys.len(), page.has_more) {
        (1, false) => "1 key".to_owned(),
        (count, false) => format!("{count} keys"),
        (count, true) => format!("more than {count} keys"),
    };
    match prefix {
        b"" => format!("delete everything in {store}, {count}?"),
        prefix => format!("delete {count} of {store} that start with {}?", shell_word(prefix)),
    }
}

/// Page of keys that start with the prefix.
struct Page {
    keys: Vec<Bytes>,
    has_more: bool,
}

/// Open store or namespace that contains the keys.
enum OpenTarget {
    Store(OpenStore),
    Namespace(kv::OpenNamespace),
}

impl OpenTarget {
    async fn open(args: &DeleteArgs) -> Result<Self> {
        match &args.store {
            Target::Store(id) => {
                let opened = OpenStore::open(&args.location, id).await?;
                opened.warn_if_in_memory();
                Ok(Self::Store(opened))
            }
            Target::KvNamespace(name) => {
                kv::OpenNamespace::open(&args.location, name).await.map(Self::Namespace)
            }
        }
    }

    fn keys(&self) -> Keys<'_> {
        match self {
            Self::Store(opened) => Keys::OfStore(&opened.store),
            Self::Namespace(opened) => Keys::OfNamespace(&opened.namespace),
        }
    }

    async fn close(self) {
        match self {
            Self::Store(opened) => opened.close().await,
            Self::Namespace(opened) => opened.close().await,
        }
    }
}

/// The keys of a store or a namespace.
enum Keys<'a> {
    OfStore(&'a StoreHandle),
    OfNamespace(&'a Namespace),
}

impl Keys<'_> {
    /// Returns a page of the keys with a prefix. With `after`, the page starts after that key.
    async fn page(&self, prefix: &[u8], after: Option<&Bytes>) -> Result<Page> {
        match self {
            Self::OfStore(store) => {
                let after = after.map(|key| key.to_vec()).unwrap_or_default();
                let query = ListQuery::new().prefix(prefix).after(after).limit(PAGE_ITEMS_MAX);
                let page = store.list(&query.without_values()).await?;
                let key = |key: &Key| Bytes::copy_from_slice(key.as_str().as_bytes());
                let keys = page.items.iter().map(|entry| key(&entry.key)).collect();
                Ok(Page { keys, has_more: page.has_more })
            }
            Self::OfNamespace(namespace) => {
                let query = Query::new().prefix(prefix.to_vec()).cursor(after.map(Cursor::after));
                let page = namespace.list(&query).await?;
                let has_more = !page.is_complete();
                Ok(Page { keys: page.keys.into_iter().map(|row| row.name).collect(), has_more })
            }
        }
    }

    /// Deletes the keys of a page and of all pages after it. Adds the number of deleted keys to `deleted`, also
    /// if an error occurs.
    async fn delete_pages(&self, prefix: &[u8], mut page: Page, deleted: &mut usize) -> Result<()> {
        loop {
            self.delete(&page.keys, deleted).await?;
            let Some(last) = page.keys.last().filter(|_| page.has_more) else { return Ok(()) };
            page = self.page(prefix, Some(last)).await?;
        }
    }

    /// Deletes keys in the fastest way that the target supports. Adds their number to `deleted`.
    async fn delete(&self, keys: &[Bytes], deleted: &mut usize) -> Result<()> {
        match self {
            Self::OfStore(store) if store.info()?.transact => {
                delete_in_transactions(store, keys, deleted).await
            }
            Self::OfStore(store) => {
                let deletions = keys.iter().map(|key| {
                    let (store, key) = (StoreHandle::clone(store), Key::from_bytes(key));
                    async move { store.delete(key?.as_str(), None).await }
                });
                run_concurrently(deletions, deleted).await
            }
            Self::OfNamespace(namespace) => {
                let deletions = keys.iter().map(|key| {
                    let (namespace, key) = (Namespace::clone(namespace), key.clone());
                    async move { namespace.delete(&key).await.map(|()| true) }
                });
                run_concurrently(deletions, deleted).await
            }
        }
    }
}

async fn delete_in_transactions(
    store: &StoreHandle,
    keys: &[Bytes],
    deleted: &mut usize,
) -> Result<()> {
    for chunk in keys.chunks(TRANSACTION_OPERATIONS_MAX) {
        let mut operations = Vec::with_capacity(chunk.len());
        for key in chunk {
            operations.push(Operation::Delete { key: Key::from_bytes(key)?, if_version: None });
        }
        for result in store.transact(&operations).await? {
            // The result is false if another client has deleted the key in the meantime.
            if result == OperationResult::Deleted(true) {
                *deleted += 1;
            }
        }
    }
    Ok(())
}

/// Runs up to [`CONCURRENT_DELETIONS_MAX`] deletions at the same time. Adds the number of keys that were present
/// to `deleted`.
async fn run_concurrently<D>(deletions: impl Iterator<Item = D>, deleted: &mut usize) -> Result<()>
where
    D: Future<Output = Result<bool>> + Send + 'static,
{
    // A database can sync concurrent deletions to disk together.
    let mut deletions = deletions.fuse();
    let mut running = JoinSet::new();
    loop {
        while running.len() < CONCURRENT_DELETIONS_MAX
            && let Some(deletion) = deletions.next()
        {
            running.spawn(deletion);
        }
        let Some(ended) = running.join_next().await else { return Ok(()) };
        let was_present = ended.map_err(|error| Error::internal(error.to_string()))??;
        *deleted += usize::from(was_present);
    }
}

const CONCURRENT_DELETIONS_MAX: usize = 64;
