//! Describes recorded writes for the details of a violation: who made them, and when.

use plimsoll::crdt::{Stamp, WriteId, WriteIdSet};
use plimsoll::kv::QualifiedKey;

use super::{Write, WriteLog, WriteState};
use crate::names::{MemberName, NodeName};
use crate::trace::Seconds;

/// Maximum number of writes that a failure report lists for one key or one replica.
const WRITES_MAX: usize = 6;

impl WriteLog {
    /// Describes a write, for example `volatile/k3 = 17, written by n1 at 12.345678 s (step 3456)`.
    pub(super) fn write_text(&self, id: WriteId) -> String {
        match self.writes.get(&id) {
            Some(write) => write.text(),
            None => {
                let author = MemberName(id.author.member.0);
                format!("write {} of {author}, which no node has made", id.counter)
            }
        }
    }

    /// Describes the write of a key with this stamp. None stands for a key without an entry.
    pub(super) fn stamp_text(&self, key: &QualifiedKey, stamp: Option<Stamp>) -> String {
        let Some(stamp) = stamp else { return "no entry".to_owned() };
        match self.find_id(key, stamp) {
            Some(id) => self.write_text(id),
            None => format!("an entry of {key:?} that no node has written"),
        }
    }

    /// Describes the first writes of a set, and counts the others.
    pub(super) fn writes_text(&self, writes: &WriteIdSet) -> String {
        // This text is part of a failure report. Each author numbers its writes consecutively, so
        // the set consists of ranges of numbers.
        let mut texts = Vec::new();
        for (author, (first, last)) in writes.ranges() {
            let ids = (first..=last).map(|counter| WriteId { author, counter });
            texts.extend(ids.map(|id| self.write_text(id)));
        }

        let further = texts.len().saturating_sub(WRITES_MAX);
        texts.truncate(WRITES_MAX);
        if further > 0 {
            texts.push(format!("{further} more"));
        }
        if texts.is_empty() { "no write".to_owned() } else { texts.join("; ") }
    }

    /// Lists the last writes of a key, oldest stamp first, with their times and the replicas that
    /// cover them.
    pub(super) fn key_history(&self, key: &QualifiedKey) -> String {
        // This text is part of a failure report. The newest writes of the key usually explain the
        // failure, so the older ones are left out.
        let Some(writes) = self.by_key.get(key) else { return String::new() };
        let mut text = format!("\nwrites of {key:?} by timestamp, oldest first:");
        let skipped = writes.len().saturating_sub(WRITES_MAX);
        for id in writes.values().skip(skipped) {
            let mut nodes = Vec::new();
            for (node, replica) in (0..).zip(&self.observed) {
                if replica.coverage.covers(*id) {
                    nodes.push(NodeName(node).to_string());
                }
            }
            let nodes = if nodes.is_empty() { "no replica".to_owned() } else { nodes.join(", ") };
            text += &format!("\n  {}; known to {nodes}", self.write_text(*id));
        }
        text
    }
}

impl Write {
    fn text(&self) -> String {
        // A write sets the value of a key. Without a value, it deletes the key.
        let Self { key, value, node, time, deadline, state, .. } = self;
        let contents = match value {
            Some(value) => format!("{key:?} = {:?}, written", value.decode()),
            None => format!("delete of {key:?}, made"),
        };
        let deadline = deadline.map_or(String::new(), |time| format!(", deadline {time:?}"));
        let lost = if *state == WriteState::Lost { ", which has lost it since" } else { "" };
        let (at, step) = (Seconds(time.at_us), time.step);
        format!("{contents} by {} at {at} (step {step}){deadline}{lost}", NodeName(*node))
    }
}
