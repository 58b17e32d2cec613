//! Describes recorded writes for the details of a violation: who made them, and when.

use plimsoll::crdt::{Stamp, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::{Write, WriteLog, WriteState, write_ids};
use crate::names::{MemberName, NodeName};
use crate::trace::Seconds;

/// Maximum number of writes that a failure report lists for one key or one replica.
const LISTED_WRITES_MAX: usize = 6;

impl WriteLog {
    /// Describes a write, for example `volatile/k3 = 17, written by n1 at 12.345678 s (step 3456)`.
    pub(super) fn describe_write(&self, id: WriteId) -> String {
        match self.writes.get(&id) {
            Some(write) => write.describe(),
            None => {
                let author = MemberName(id.author.member.0);
                format!("write {} of {author}, which no node has made", id.counter)
            }
        }
    }

    /// Describes the write with this key and timestamp. Without a timestamp, returns "no entry".
    pub(super) fn describe_write_at(&self, key: &QualifiedKey, timestamp: Option<Stamp>) -> String {
        let Some(timestamp) = timestamp else { return "no entry".to_owned() };
        match self.find_write_id(key, timestamp) {
            Some(id) => self.describe_write(id),
            None => format!("an entry of {key:?} that no node has written"),
        }
    }

    pub(super) fn describe_writes(&self, writes: &WriteIdSet) -> String {
        let mut texts: Vec<_> = write_ids(writes).map(|id| self.describe_write(id)).collect();
        let omitted = texts.len().saturating_sub(LISTED_WRITES_MAX);
        texts.truncate(LISTED_WRITES_MAX);
        if omitted > 0 {
            texts.push(format!("{omitted} more"));
        }
        if texts.is_empty() { "no write".to_owned() } else { texts.join("; ") }
    }

    /// Lists the newest writes of a key, one per line, each with the nodes that have received it.
    pub(super) fn describe_key_history(&self, key: &QualifiedKey) -> String {
        let Some(writes) = self.writes_by_key.get(key) else { return String::new() };
        let mut text = format!("\nthe last writes of {key:?} by timestamp, oldest first:");

        let skipped = writes.len().saturating_sub(LISTED_WRITES_MAX);
        for id in writes.values().skip(skipped) {
            let mut holders = Vec::new();
            for (node, replica) in (0_u8..).zip(&self.observed_replicas) {
                if replica.has_received(*id) {
                    holders.push(NodeName(node).to_string());
                }
            }
            let names =
                if holders.is_empty() { "no replica".to_owned() } else { holders.join(", ") };
            text += &format!("\n  {}; known to {names}", self.describe_write(*id));
        }
        text
    }
}

impl Write {
    fn describe(&self) -> String {
        let Self { key, value, node, time, deadline, state, .. } = self;
        let origin =
            format!("by {} at {} (step {})", NodeName(*node), Seconds(time.at_us), time.step);
        let mut text = match value {
            Some(value) => format!("{key:?} = {:?}, written {origin}", value.decode()),
            None => format!("delete of {key:?}, made {origin}"),
        };
        if let Some(deadline) = deadline {
            text += &format!(", deadline {deadline:?}");
        }
        if *state == WriteState::Lost {
            text += ", later lost by that node";
        }
        text
    }
}
