//! Methods of [`StoreHandle`] that read and write Rust types with serde.
//!
//! Each method does the same as the one without `_as` in its name, and also converts the value.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{StoreHandle, UpdateOptions};
use crate::core::types::entry::{Entry, PutOptions, Ttl};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::value::merge::merge_typed;
use crate::core::types::value::{Value, from_value, to_storable_value, to_value};

impl StoreHandle {
    /// Returns the value of a key as the type `T`, or None if the key is absent or expired.
    ///
    /// ```
    /// # use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Debug, PartialEq, Serialize, Deserialize)]
    /// struct User { name: String, visits: u32 }
    ///
    /// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
    /// # let users = StoreHandle::new("app:users", MemoryStore::open(MemoryOptions::default()));
    /// let alice = User { name: "Alice".into(), visits: 1 };
    /// users.set_as("alice", &alice, None).await?;
    /// assert_eq!(users.get_as("alice").await?, Some(alice));
    ///
    /// users.set("bob", "only a name", None).await?;
    /// let error = users.get_as::<User>("bob").await.unwrap_err();
    /// assert!(error.message().starts_with("the entry \"bob\": value: invalid type"));
    /// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`StoreHandle::get`], and `INVALID` if the value does not fit `T`. The
    /// message then names the key and the mismatched field of `T`.
    pub async fn get_as<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        Ok(self.entry_as(key).await?.map(|entry| entry.value))
    }

    /// Returns the entry of a key with its value as the type `T`, or None if the key is absent or
    /// expired.
    ///
    /// # Errors
    /// Returns the errors of [`StoreHandle::get_as`].
    pub async fn entry_as<T: DeserializeOwned>(&self, key: &str) -> Result<Option<Entry<T>>> {
        self.entry(key).await?.map(Entry::typed).transpose()
    }

    /// Writes a value of any type that serde can serialize. Without `ttl` the entry never expires.
    ///
    /// # Errors
    /// Fails in the same cases as [`StoreHandle::set`]. Also fails with `INVALID` if the value
    /// cannot be converted to the store's data model. The message then names the offending field.
    pub async fn set_as<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
        ttl: Option<Ttl>,
    ) -> Result<()> {
        let value = self.serialize_for_write(value)?;
        self.set(key, value, ttl).await
    }

    /// Writes a value if the condition in `options` holds, and returns the new entry. The value can
    /// have any type that serde can serialize.
    ///
    /// # Errors
    /// Returns the errors of [`StoreHandle::put`], and `INVALID` if a part of the value cannot be
    /// stored. The message then names that part.
    pub async fn put_as<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
        options: PutOptions,
    ) -> Result<Entry> {
        let value = self.serialize_for_write(value)?;
        self.put(key, value, options).await
    }

    /// Changes a value of the type `T` like [`StoreHandle::update`], and returns the new one.
    ///
    /// Members that `T` lacks stay in the stored document. A list item keeps them if its fields in `T`
    /// are unchanged, or its field `id` is.
    ///
    /// # Errors
    /// Those of [`StoreHandle::update`], [`StoreHandle::get_as`] and [`StoreHandle::set_as`].
    pub async fn update_as<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        options: UpdateOptions,
        mut change: impl FnMut(Option<T>) -> Result<T>,
    ) -> Result<T> {
        let mut last = None;
        let typed = |stored: Option<Value>| {
            let old: Option<T> = stored.as_ref().map(from_value).transpose()?;
            let seen = old.as_ref().and_then(|old| to_value(old).ok());
            let new = to_value(last.insert(change(old)?))?;
            let Some((stored, seen)) = stored.zip(seen) else { return Ok(new) };
            let reread = |value: &Value| to_value(&from_value::<T>(value).ok()?).ok();
            merge_typed(&stored, &seen, &new, reread)
        };
        self.update_document(key, options, typed).await?;
        Ok(last.expect("the function has run"))
    }

    /// Serializes a value for a write. Fails if this handle was released, or if serialization
    /// fails.
    fn serialize_for_write<T: Serialize + ?Sized>(&self, value: &T) -> Result<Value> {
        let serialized = self.check_released().and_then(|()| to_storable_value(value));
        // After an error, nothing was written.
        serialized.map_err(|error: Error| error.or_outcome(Outcome::None))
    }
}
