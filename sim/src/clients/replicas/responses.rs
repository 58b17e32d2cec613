//! Checks the responses of CRDT replicas against the promises in `promises/replicas`.
//!
//! A *stamp* is the timestamp of a write. While a client stays at one replica, it remembers the
//! newest stamp of each key that it has written or read there, and must never read an older one.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Author, Stamp, VisibleValue};
use plimsoll::kv::{KeyPage, QualifiedKey};
use plimsoll::value::Encoded;

use super::ReplicaWorkload;
use super::requests::Operation;
use crate::promises::{READS_WHAT_WAS_WRITTEN, ValueId, Violation, WriteLog, check_deadline};

/// Identifies the replica that has sent a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadSource {
    /// Id of the replica. A replica that loses its data gets a new id.
    Replica(Author),
    /// Id of a network connection, which always leads to the same replica.
    #[cfg(madsim)]
    Connection(u64),
}

/// Newest stamp of each key that one client has seen at its current replica.
#[derive(Debug, Default)]
pub(super) struct SeenStamps {
    /// Current replica of the client, or None before the first response.
    source: Option<ReadSource>,
    by_key: BTreeMap<QualifiedKey, Stamp>,
}

impl ReplicaWorkload {
    /// Checks that a read returns a written value, and nothing older than the client has seen.
    ///
    /// A missing value may have expired by `highest_clock_reading`, the highest time that any
    /// clock has shown.
    pub fn check_read(
        &mut self,
        write_log: &WriteLog,
        operation: Operation,
        source: ReadSource,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
        highest_clock_reading: UnixMillis,
    ) -> Result<(), Violation> {
        let last_seen_stamp = self.seen_stamps(operation, source).get(key).copied();
        if let Some(value) = value {
            self.record_seen_write(operation, source, key, value.stamp);
        }
        write_log.check_read(key, value, last_seen_stamp, highest_clock_reading)
    }

    /// Checks the order of a page of a list, and returns one read for each key in the page's range.
    ///
    /// A key that the page leaves out counts as a read that found no value.
    pub fn split_page_into_reads<'a>(
        &self,
        operation: Operation,
        start_after: &str,
        page: &'a KeyPage<VisibleValue>,
    ) -> Result<Vec<(QualifiedKey, Option<&'a VisibleValue>)>, Violation> {
        let KeyPage { items, has_more } = page;
        if !items.is_sorted_by(|(key, _), (next_key, _)| key < next_key) {
            return Err(READS_WHAT_WAS_WRITTEN.broken(format!(
                "replica client {} received a list that is not in the order of its keys",
                operation.client_index
            )));
        }

        // The final page covers all remaining keys. Any other page ends at its last item.
        let mut reads = Vec::new();
        for key in self.keys(operation.replica_kind) {
            let is_within_end = !has_more || items.last().is_some_and(|(last, _)| key <= last);
            if key.key() > start_after && is_within_end {
                let position = items.binary_search_by(|(listed, _)| listed.cmp(key)).ok();
                reads.push((key.clone(), position.map(|position| &items[position].1)));
            }
        }
        Ok(reads)
    }

    /// Checks that the deadline of an accepted put is `written_at` plus the requested time to live.
    pub fn check_put_deadline(
        &self,
        key: &QualifiedKey,
        value: &Encoded,
        deadline: Option<UnixMillis>,
        written_at: UnixMillis,
    ) -> Result<(), Violation> {
        let ttl = self.requested_ttls.get(&ValueId::of(value)).copied();
        check_deadline(key, deadline, ttl, written_at)
    }

    /// Records that a client has seen a write, as its writer or as a reader.
    pub fn record_seen_write(
        &mut self,
        operation: Operation,
        source: ReadSource,
        key: &QualifiedKey,
        stamp: Stamp,
    ) {
        let newest = self.seen_stamps(operation, source).entry(key.clone()).or_insert(stamp);
        *newest = stamp.max(*newest);
    }

    /// Returns the stamps that a client has seen at `source`. A change of the replica clears them.
    fn seen_stamps(
        &mut self,
        operation: Operation,
        source: ReadSource,
    ) -> &mut BTreeMap<QualifiedKey, Stamp> {
        let Operation { client_index, replica_kind, .. } = operation;
        let seen = self.seen_stamps.entry((client_index, replica_kind)).or_default();
        if seen.source.replace(source) != Some(source) {
            seen.by_key.clear();
        }
        &mut seen.by_key
    }
}
