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

/// For each key, the timestamp of the newest write that a client has seen on its current replica.
#[derive(Debug, Default)]
pub(super) struct SeenStamps {
    /// Current replica of the client, or None before the first response.
    source: Option<ReadSource>,
    by_key: BTreeMap<QualifiedKey, Stamp>,
}

impl ReplicaWorkload {
    /// Checks that a read returns a written value, and nothing older than the client has seen.
    ///
    /// `highest_clock_reading` is the latest time on any clock. Values may have expired up to then.
    pub fn check_read(
        &mut self,
        write_log: &WriteLog,
        operation: Operation,
        source: ReadSource,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
        highest_clock_reading: UnixMillis,
    ) -> Result<(), Violation> {
        // A read must not return an older write than the newest one that this client has seen.
        let last_seen_stamp = self.seen_stamps(operation, source).get(key).copied();
        if let Some(value) = value {
            self.record_seen_write(operation, source, key, value.stamp);
        }
        write_log.check_read(key, value, last_seen_stamp, highest_clock_reading)
    }

    /// Checks that a page of listed keys is sorted, and converts it to one read for each key.
    ///
    /// If the page omits a key within its range, that key counts as a read that found no value.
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

        // Treat each key in the page's range as a read, which found a value if the page lists it.
        // The final page covers all remaining keys. Any other page ends at its last item.
        let mut reads = Vec::new();
        for key in self.keys(operation.replica_kind) {
            let is_after_start = key.key() > start_after;
            let is_before_end = !has_more || items.last().is_some_and(|(last, _)| key <= last);
            if is_after_start && is_before_end {
                let position = items.binary_search_by(|(listed, _)| listed.cmp(key)).ok();
                let listed_value = position.map(|index| &items[index].1);
                reads.push((key.clone(), listed_value));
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
        excess_ms_max: u64,
    ) -> Result<(), Violation> {
        let ttl = self.requested_ttls.get(&ValueId::of(value)).copied();
        if let Some((deadline, exact)) = deadline.zip(ttl.map(|ttl| written_at.after(ttl.as_ms())))
            && (exact..=exact.after(excess_ms_max)).contains(&deadline)
        {
            return Ok(());
        }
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
        // Keep the newest timestamp that the client has seen for this key.
        let newest = self.seen_stamps(operation, source).entry(key.clone()).or_insert(stamp);
        *newest = stamp.max(*newest);
    }

    /// Returns the timestamp of the newest write of each key that a client has seen at `source`.
    fn seen_stamps(
        &mut self,
        operation: Operation,
        source: ReadSource,
    ) -> &mut BTreeMap<QualifiedKey, Stamp> {
        let Operation { client_index, replica_kind, .. } = operation;
        let seen = self.seen_stamps.entry((client_index, replica_kind)).or_default();

        // Another replica may have older data, so start over when the client switches replicas.
        if seen.source != Some(source) {
            seen.source = Some(source);
            seen.by_key.clear();
        }
        &mut seen.by_key
    }
}
