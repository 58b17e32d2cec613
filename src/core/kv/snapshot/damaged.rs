//! What can still be read from a snapshot whose checksum is wrong. None of it is certain.

use std::sync::Arc;

use bytes::Bytes;

use super::MAGIC;
use crate::core::kv::wire::{decode_key, decode_record};
use crate::core::kv::{QualifiedKey, Record, StateMachine};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::Reader;
use crate::core::types::limits::TTL_MS_MAX;

/// Most bytes that a file has from the start of a state machine on, if that never had an entry.
const EMPTY_BYTES_MAX: usize = 64;
/// Size of a file that the names and addresses of a cluster's founders do not explain, in bytes.
const FOUNDERS_BYTES_MAX: usize = 2 << 10;

/// File of a damaged snapshot.
pub(crate) struct DamagedSnapshot {
    /// Last log index that the snapshot covers, according to its name.
    pub index: u64,
    pub file: Bytes,
}

impl DamagedSnapshot {
    /// Visits what looks like entries. Those near the damage are wrong or missing.
    ///
    /// Entries follow each other directly. A lone one is an event of the history, and may be outdated.
    pub fn visit_entries(&self, mut visit: impl FnMut(QualifiedKey, Record)) {
        let mut offset = 0;
        while offset < self.file.len() {
            let mut run = self.entries_at(offset);
            offset += 1;
            let Some(start) = run.next().and_then(|first| Some([first, run.next()?])) else {
                continue;
            };
            for (record, key, remaining) in start.into_iter().chain(run) {
                offset = self.file.len() - remaining;
                visit(key, record);
            }
        }
    }

    /// Returns the entries that follow each other from an offset on, each with the number of bytes behind it.
    fn entries_at(&self, offset: usize) -> impl Iterator<Item = (Record, QualifiedKey, usize)> {
        let mut reader = Reader::new(self.file.slice(offset..));
        std::iter::from_fn(move || {
            let key = decode_key(&mut reader).ok()?;
            Some((decode_record(&mut reader, &key).ok()?, key, reader.remaining()))
        })
    }

    /// Returns true if the file has a trace of an entry, or room for one.
    pub fn shows_data(&self) -> bool {
        let file = &self.file;
        match file.windows(MAGIC.len()).position(|it| it == MAGIC) {
            Some(start) => file.len() - start > EMPTY_BYTES_MAX,
            None => {
                file.len() > FOUNDERS_BYTES_MAX
                    || (0..file.len()).any(|offset| self.entries_at(offset).next().is_some())
            }
        }
    }

    /// Collects the entries under one version, because a damaged version could break an invariant.
    pub fn into_machine(self, now: UnixMillis) -> StateMachine {
        let mut machine = StateMachine::new(0);
        machine.skip_to_revision(1);
        self.visit_entries(|key, record| {
            let deadline = record.deadline.map(|it| it.clamp(UnixMillis(1), now.after(TTL_MS_MAX)));
            let written_ms = deadline.map_or(0, |it| it.0.saturating_sub(TTL_MS_MAX));
            machine.log_time = machine.log_time.max(UnixMillis(written_ms));
            // A slice would keep the whole file in memory.
            let record = Record::new(&key, record.value.detached(), machine.position(), deadline);
            machine.entries.insert(&key, Arc::new(record));
        });
        machine
    }
}
