//! Numbers the keys, values and versions of a history, so that the search compares only integers.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::ValueHistory;
use crate::core::check::history::{Call, CallResult, History, Request, ReturnValue};
use crate::core::check::operations::operations_of;
use crate::core::types::entry::{Key, ListQuery, StampVersion, Version};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Encoded, Value};

/// Position of a key among the sorted keys of the history.
pub(super) type KeyId = u32;
pub(super) type ValueId = u32;
/// Number of a version of one key. Equal versions of different keys have different numbers.
pub(super) type VersionId = u32;

/// Replaces each value and version that no condition mentions.
pub(super) const UNSEEN: u32 = u32::MAX;

/// A version in a form that can be sorted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortableVersion {
    Unversioned,
    Numbered(u64, u64),
    Stamped(StampVersion),
}

pub(super) struct Names<'a> {
    keys: Vec<(&'a Keyspace, &'a Key)>,
    /// Values by their encoding, or by their text if they are too large to encode.
    values: BTreeMap<Result<Bytes, String>, ValueId>,
    /// For each value, its integer if it is one.
    pub integers: Vec<Option<i64>>,
    versions: BTreeMap<(KeyId, SortableVersion), VersionId>,
    /// For each version, the successful write that created it.
    pub creators: Vec<Option<&'a Call>>,
    /// True for a [`ValueHistory`].
    pub versions_are_values: bool,
    /// The history, if it contains appends.
    pub with_appends: Option<&'a ValueHistory>,
}

impl<'a> Names<'a> {
    /// Numbers the keys of a history. `recorded` is the same history, if it compares values.
    pub fn new(history: &'a History, recorded: Option<&'a ValueHistory>) -> Self {
        let mut keys = Vec::new();
        for call in &history.calls {
            let mut add = |key| keys.push((&call.keyspace, key));
            operations_of(&call.request).for_each(|operation| add(operation.key));
            if let Request::Get(key) | Request::Entry(key) | Request::Has(key) = &call.request {
                add(key);
            }
            if let CallResult::Ok(ReturnValue::Page(page)) = &call.outcome {
                page.items.iter().for_each(|item| add(&item.key));
            }
        }
        keys.sort_unstable();
        keys.dedup();

        let mut names = Self {
            keys,
            values: BTreeMap::new(),
            integers: Vec::new(),
            versions: BTreeMap::new(),
            creators: Vec::new(),
            versions_are_values: recorded.is_some(),
            with_appends: recorded.filter(|recorded| !recorded.appends.is_empty()),
        };
        // The number of each value becomes its index, which `version_for_value` relies on.
        for value in recorded.iter().flat_map(|recorded| &recorded.values) {
            names.value(value);
        }
        names
    }

    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub fn key(&self, keyspace: &Keyspace, key: &Key) -> KeyId {
        self.keys.partition_point(|other| *other < (keyspace, key)) as KeyId
    }

    pub fn key_name(&self, key: KeyId) -> &'a Key {
        self.keys[key as usize].1
    }

    /// Returns the keys that match a query, regardless of its limit.
    pub fn keys_matching(&self, keyspace: &Keyspace, query: &ListQuery) -> Range<KeyId> {
        let count_leading = |is_leading: &dyn Fn(&[u8]) -> bool| {
            self.keys.partition_point(|(other, key)| {
                *other < keyspace || (*other == keyspace && is_leading(key.as_str().as_bytes()))
            }) as KeyId
        };
        let (prefix, after) = (query.prefix.as_slice(), query.after.as_slice());
        let start = count_leading(&|key| key < prefix || key <= after);
        let end = count_leading(&|key| key < prefix || key.starts_with(prefix));
        start..end.max(start)
    }

    pub fn value(&mut self, value: &Value) -> ValueId {
        let encoded = Encoded::new(value).map(|encoded| encoded.as_bytes().clone());
        let next = self.values.len() as ValueId;
        *self.values.entry(encoded.map_err(|_| format!("{value:?}"))).or_insert_with(|| {
            self.integers.push(value.as_integer());
            next
        })
    }

    pub fn version(&mut self, key: KeyId, version: Version) -> VersionId {
        let version = match version {
            Version::Unversioned => SortableVersion::Unversioned,
            Version::Numbered { epoch, revision } => SortableVersion::Numbered(epoch, revision),
            Version::Stamped(stamp) => SortableVersion::Stamped(stamp),
        };
        *self.versions.entry((key, version)).or_insert_with(|| {
            self.creators.push(None);
            (self.creators.len() - 1) as VersionId
        })
    }

    /// Returns the version that stands for a value, or None if versions are not values.
    pub fn version_for_value(&mut self, key: KeyId, value: ValueId) -> Option<VersionId> {
        let version = ValueHistory::version_of(value as usize);
        self.versions_are_values.then(|| self.version(key, version))
    }

    /// Returns the versions of a [`ValueHistory`], by their key and value.
    pub fn versions_by_value(&self) -> BTreeMap<(KeyId, ValueId), VersionId> {
        let by_value = self.versions.iter().filter_map(|((key, version), id)| match version {
            SortableVersion::Numbered(_, value) => Some(((*key, *value as ValueId), *id)),
            SortableVersion::Unversioned | SortableVersion::Stamped(_) => None,
        });
        by_value.collect()
    }

    pub fn is_append(&self, call: &Call) -> bool {
        self.with_appends.is_some_and(|recorded| recorded.appends.contains(&call.id))
    }
}
