//! The permissions of a store, and the arguments that conditions can check.

use std::fmt;

/// A permission that policies allow or deny. A policy lists the names of permissions in its `actions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Allows getting a handle on the store.
    Get,
    /// Allows reading the store's description: its kind and the features that it supports.
    Info,
    /// Allows reading a key with `get`, `entry`, `list` and `watch`. A conditional write needs it too.
    KeyGet,
    /// Allows writing a key.
    KeySet,
    /// Allows deleting a key, which reveals whether the key existed.
    KeyDelete,
    /// Allows checking whether a key exists.
    KeyHas,
    /// Allows listing keys by prefix. The list shows only keys that the actor may read.
    KeyList,
}

impl Permission {
    /// All permissions, in the order of the documentation.
    pub const ALL: [Self; 7] = [
        Self::Get,
        Self::Info,
        Self::KeyGet,
        Self::KeySet,
        Self::KeyDelete,
        Self::KeyHas,
        Self::KeyList,
    ];

    /// Returns the name of the permission, such as `store.key.get`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "store.get",
            Self::Info => "store.info",
            Self::KeyGet => "store.key.get",
            Self::KeySet => "store.key.set",
            Self::KeyDelete => "store.key.delete",
            Self::KeyHas => "store.key.has",
            Self::KeyList => "store.key.list",
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Target of a call: a key, a key prefix or the whole store. The conditions of a policy can test it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// The whole store.
    Whole,
    /// The single key that the call reads or writes.
    Key(&'a str),
    /// A key that is not known yet, such as the keys that a watch will report.
    ///
    /// Conditions that depend on the key are assumed to turn out in favor of the call.
    SomeKey,
    /// All keys that start with these bytes. The prefix may end in the middle of a UTF-8 character.
    Prefix(&'a [u8]),
}
