//! Calls on many keys: iteration over a prefix, and reads and writes in batches.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::StoreHandle;
use crate::core::types::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, PutOptions, Ttl,
};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::{
    PAGE_ITEMS_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX, limit,
};
use crate::core::types::value::{Encoded, Value};

/// The entries with a prefix, returned by [`StoreHandle::items`].
#[derive(Debug)]
pub struct Items {
    store: StoreHandle,
    /// Query of the next page, or None after the last one.
    query: Option<ListQuery>,
    page: std::vec::IntoIter<Entry>,
}

impl Items {
    /// Returns the next entry, or None after the last one.
    ///
    /// # Errors
    /// As [`StoreHandle::list`]. The next call continues at the same place.
    pub async fn next(&mut self) -> Result<Option<Entry>> {
        while self.page.len() == 0
            && let Some(query) = &self.query
        {
            let page = self.store.list(query).await?;
            self.query = page.has_more.then(|| query.clone().after(page.cursor));
            self.page = page.items.into_iter();
        }
        Ok(self.page.next())
    }
}

/// Writes of different keys, which fit into one transaction unless there is only one.
type Batch = Vec<Operation>;

impl StoreHandle {
    /// Returns the entries whose keys start with `prefix`, in order. It reads a page at a time.
    ///
    /// A key that exists throughout appears exactly once, so the caller may write and delete meanwhile.
    #[must_use]
    pub fn items(&self, prefix: &str) -> Items {
        let query = Some(ListQuery::new().prefix(prefix).limit(limit!(PAGE_ITEMS_MAX)));
        Items { store: self.clone(), query, page: Vec::new().into_iter() }
    }

    /// Returns the entry of each key, or None. Each is a read of its own, so they form no snapshot.
    ///
    /// # Errors
    /// As [`entry`](Self::entry).
    pub async fn get_many(&self, keys: &[impl AsRef<str>]) -> Result<Vec<Option<Entry>>> {
        let mut entries = Vec::with_capacity(keys.len());
        for batch in keys.chunks(limit!(TRANSACTION_OPERATIONS_MAX)) {
            let calls = Vec::from_iter(batch.iter().map(|key| self.entry(key.as_ref())));
            for entry in join_all(calls).await {
                entries.push(entry?);
            }
        }
        Ok(entries)
    }

    /// Writes any number of values, in batches. **Only a batch is atomic**, and only in a store with transactions.
    ///
    /// # Errors
    /// Those of [`set`](Self::set). A wrong key or value, or a missing permission, is found before the first
    /// write, and `details.index` is its position from 1. If a later failure has the outcome `unknown`, the
    /// first `details.written` items are written, and some more may be.
    pub async fn set_many<K: AsRef<str>, V: Into<Value>>(
        &self,
        items: impl IntoIterator<Item = (K, V)>,
        ttl: Option<Ttl>,
    ) -> Result<()> {
        let items = Vec::from_iter(
            items.into_iter().map(|(key, value)| (key.as_ref().to_owned(), Some(value.into()))),
        );
        self.write_many(items, ttl).await.map(drop)
    }

    /// Deletes any number of keys in batches, and returns how many were present.
    ///
    /// # Errors
    /// As [`set_many`](Self::set_many).
    pub async fn delete_many(&self, keys: &[impl AsRef<str>]) -> Result<usize> {
        let items = Vec::from_iter(keys.iter().map(|key| (key.as_ref().to_owned(), None)));
        self.write_many(items, None).await
    }

    /// Writes the keys with a value, deletes the others, and returns how many of those were present.
    #[doc(hidden)]
    pub async fn write_many(
        &self,
        items: Vec<(String, Option<Value>)>,
        ttl: Option<Ttl>,
    ) -> Result<usize> {
        let batches = self.batches(items, ttl).map_err(|error| error.or_outcome(Outcome::None))?;
        let (mut written, mut deleted) = (0, 0);
        for operations in batches {
            let results = if operations.len() > 1 && self.unchecked().info().transact {
                let count = |results: Vec<_>| {
                    results.into_iter().filter(|it| *it == OperationResult::Deleted(true)).count()
                };
                vec![self.transact(&operations).await.map(count)]
            } else {
                let calls = Vec::from_iter(operations.iter().map(|it| self.write_one(it)));
                join_all(calls).await
            };
            let is_untouched = written == 0
                && results
                    .iter()
                    .all(|it| it.as_ref().is_err_and(|it| it.outcome() == Some(Outcome::None)));
            deleted +=
                results.into_iter().sum::<Result<usize>>().map_err(|error| match is_untouched {
                    true => error,
                    false => incomplete(&error, written),
                })?;
            written += operations.len();
        }
        Ok(deleted)
    }

    /// Checks all items, and divides them.
    fn batches(&self, items: Vec<(String, Option<Value>)>, ttl: Option<Ttl>) -> Result<Vec<Batch>> {
        self.check_released()?;
        let (mut batches, mut keys, mut batch_bytes) = (Vec::new(), BTreeSet::new(), 0);
        for (index, (key, value)) in (1_usize..).zip(items) {
            let at_item = |error: Error| error.with_detail("index", index);
            let (mut bytes, key) = (key.len(), Key::new(&key).map_err(at_item)?);
            let operation = match value {
                Some(value) => {
                    bytes += Encoded::new(&value).map_err(at_item)?.len();
                    Operation::Put {
                        key,
                        value,
                        options: PutOptions { ttl, ..PutOptions::default() },
                    }
                }
                None => Operation::Delete { key, if_version: None },
            };
            self.check_operation_permissions(&operation).map_err(at_item)?;
            let is_full = keys.len() == limit!(TRANSACTION_OPERATIONS_MAX)
                || batch_bytes + bytes > TRANSACTION_BYTES_MAX;
            if batches.is_empty() || is_full || keys.contains(operation.key()) {
                batches.push(Batch::default());
                (keys, batch_bytes) = (BTreeSet::new(), 0);
            }
            keys.insert(operation.key().clone());
            batch_bytes += bytes;
            batches.last_mut().expect("the first item begins a batch").push(operation);
        }
        Ok(batches)
    }

    /// Returns the number of deleted entries.
    async fn write_one(&self, operation: &Operation) -> Result<usize> {
        match operation {
            Operation::Put { key, value, options } => {
                self.put(key.as_str(), value.clone(), *options).await.map(|_| 0)
            }
            _ => self.delete(operation.key().as_str(), None).await.map(usize::from),
        }
    }
}

/// Leaves out the id of the failed write, because resolving it would not write the rest.
fn incomplete(cause: &Error, written: usize) -> Error {
    let error = Error::unavailable(format!(
        "only the first {written} items are certainly written: {}",
        cause.message()
    ));
    let error = cause
        .detail("reason")
        .into_iter()
        .fold(error, |error, it| error.with_detail("reason", it.clone()));
    error.with_detail("written", written).with_outcome(Outcome::Unknown)
}
