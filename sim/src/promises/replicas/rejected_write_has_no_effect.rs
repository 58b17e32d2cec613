//! No replica accepts a write that failed without an effect, according to its response.
//!
//! Otherwise, a client could repeat or abandon a write that has happened. Checked when a replica
//! accepts a put and when a client receives a rejection, because either can come first.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;
use xxhash_rust::xxh3::xxh3_64;

use super::{Promise, Violation, WriteLog};
use crate::trace::SimTime;

pub(crate) const REJECTED_HAS_NO_EFFECT: Promise = Promise {
    name: "rejected write has no effect",
    sentence: "a write that did not happen, according to its response, has no effect later",
};

pub(crate) const PUT_HAPPENS_ONCE: Promise = Promise {
    name: "put happens once",
    sentence: "replicas accept each put of a client at most once",
};

/// Hash of a value. No two puts have the same value, so the hash identifies a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValueId(u64);

impl ValueId {
    pub fn of(value: &Encoded) -> Self {
        Self(xxh3_64(value.as_bytes()))
    }
}

/// Puts that replicas have accepted, and puts that clients have seen rejected.
#[derive(Debug, Default)]
pub(crate) struct PutResults {
    accepted: BTreeSet<ValueId>,
    /// For each rejected put, the client that sent it and the time of the rejection.
    rejected: BTreeMap<ValueId, (u8, SimTime)>,
}

impl PutResults {
    /// Records that a replica has accepted a put. Fails if the client has seen it rejected.
    ///
    /// `write_log` must already contain the put.
    pub fn check_accepted(
        &mut self,
        write_log: &WriteLog,
        key: &QualifiedKey,
        value: &Encoded,
    ) -> Result<(), Violation> {
        let id = ValueId::of(value);
        if !self.accepted.insert(id) {
            return Err(PUT_HAPPENS_ONCE.broken(format!("a put of {key:?} was accepted again")));
        }
        match self.rejected.get(&id) {
            Some(&(client, time)) => Err(rejected_but_applied(write_log, key, value, client, time)),
            None => Ok(()),
        }
    }

    /// Records that a client has seen a put rejected. Fails if a replica has accepted the put.
    pub fn check_rejected(
        &mut self,
        write_log: &WriteLog,
        key: &QualifiedKey,
        value: &Encoded,
        client: u8,
        time: SimTime,
    ) -> Result<(), Violation> {
        let id = ValueId::of(value);
        self.rejected.insert(id, (client, time));
        if self.accepted.contains(&id) {
            return Err(rejected_but_applied(write_log, key, value, client, time));
        }
        Ok(())
    }
}

fn rejected_but_applied(
    write_log: &WriteLog,
    key: &QualifiedKey,
    value: &Encoded,
    client: u8,
    time: SimTime,
) -> Violation {
    let mut writes = write_log.writes.values();
    let write = match writes.find(|write| write.value.as_ref() == Some(value)) {
        Some(write) => write_log.describe_write(write.id),
        None => format!("a put of {key:?} that a crash has undone since"),
    };
    REJECTED_HAS_NO_EFFECT.broken(format!(
        "replica client {client} learned at {time} that this write had failed, but it happened: \
         {write}"
    ))
}
