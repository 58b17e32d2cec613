//! Blocking methods that read and write Rust types with serde.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Store;
use crate::core::types::entry::{Entry, PutOptions, Ttl};
use crate::core::types::error::Result;
use crate::stores::store::UpdateOptions;

impl Store {
    /// Changes a value of the type `T` like [`Store::update`], and returns the new one.
    ///
    /// # Errors
    /// As [`StoreHandle::update_as`](crate::StoreHandle::update_as).
    #[track_caller]
    pub fn update_as<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        options: UpdateOptions,
        change: impl FnMut(Option<T>) -> Result<T>,
    ) -> Result<T> {
        self.wait(self.handle().update_as(key, options, change))
    }

    /// Returns the value of a key as the type `T`, or None if the key is absent or expired.
    ///
    /// # Errors
    /// As [`StoreHandle::get_as`](crate::store::StoreHandle::get_as).
    #[track_caller]
    pub fn get_as<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.wait(self.handle().get_as(key))
    }

    /// Returns the entry of a key with its value as the type `T`, or None if the key is absent or
    /// expired.
    ///
    /// # Errors
    /// As [`StoreHandle::entry_as`](crate::store::StoreHandle::entry_as).
    #[track_caller]
    pub fn entry_as<T: DeserializeOwned>(&self, key: &str) -> Result<Option<Entry<T>>> {
        self.wait(self.handle().entry_as(key))
    }

    /// Writes a value of any type that serde can serialize. Without `ttl` the entry never expires.
    ///
    /// # Errors
    /// As [`StoreHandle::set_as`](crate::store::StoreHandle::set_as).
    #[track_caller]
    pub fn set_as<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
        ttl: Option<Ttl>,
    ) -> Result<()> {
        self.wait(self.handle().set_as(key, value, ttl))
    }

    /// Writes a serializable value if the condition in `options` holds, and returns the new entry.
    ///
    /// # Errors
    /// As [`StoreHandle::put_as`](crate::store::StoreHandle::put_as).
    #[track_caller]
    pub fn put_as<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
        options: PutOptions,
    ) -> Result<Entry> {
        self.wait(self.handle().put_as(key, value, options))
    }
}
