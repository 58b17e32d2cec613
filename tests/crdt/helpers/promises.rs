//! Invariants of the CRDT replicas, which are checked after every step and at the end of a run.
//!
//! The checks share no code with the engine, except the types that identify writes. A *buried*
//! stamp belongs to a deleted or expired value of a key. No replica may show an older value of this
//! key again.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{LwwMap, MemberList, Stamp, WriteId};
use plimsoll::kv::QualifiedKey;

use super::node::{BOUND_MS, Node, member};

/// Write that a client requested, or that a deliberate bug caused.
#[derive(Clone, Debug)]
pub struct Write {
    pub key: QualifiedKey,
    pub stamp: Stamp,
    pub dot: WriteId,
    pub is_delete: bool,
    pub deadline: Option<UnixMillis>,
}

/// All writes, and the buried stamp of each key.
#[derive(Default)]
pub struct Promises {
    pub writes: Vec<Write>,
    buried: BTreeMap<QualifiedKey, Stamp>,
}

impl Promises {
    /// Checks all invariants. `last` is the newest member list, which some members may not know
    /// yet.
    pub fn check(
        &mut self,
        nodes: &[Node],
        last: &MemberList,
        monotonic_ms: u64,
    ) -> Result<(), String> {
        for node in joined(nodes) {
            self.is_covered(node, nodes, monotonic_ms)?;
        }
        self.bury(nodes, last, monotonic_ms);
        for node in joined(nodes) {
            if last.members.contains(&member(node.number)) {
                self.is_buried(node, monotonic_ms)?;
            }
            let status = node.replica.status();
            if (status.faults, status.divergences) != (0, 0) {
                return Err(format!("faults or divergences: {status:?}"));
            }
        }
        are_equal(nodes, monotonic_ms)
    }

    /// Checks that a joined member has the newest write that it covers, or has dropped it as a
    /// tombstone.
    fn is_covered(&self, node: &Node, nodes: &[Node], ms: u64) -> Result<(), String> {
        let (map, coverage) = (node.replica.map(), node.replica.received_writes());
        let mut newest: BTreeMap<&QualifiedKey, &Write> = BTreeMap::new();
        for write in self.writes.iter().filter(|write| coverage.contains(write.dot)) {
            let known = newest.entry(&write.key).or_insert(write);
            if known.stamp < write.stamp {
                *known = write;
            }
        }
        for (key, write) in &newest {
            let held = map.entry(key).map(|entry| entry.stamp());
            let may_be_dropped = is_tombstone(write, nodes, ms);
            if held != Some(write.stamp) && !(held.is_none() && may_be_dropped) {
                let n = node.number;
                return Err(format!("not covered: n{n} covers {write:?} and holds {held:?}"));
            }
            let deadline = map.entry(key).and_then(|entry| entry.deadline());
            if held.is_some() && deadline != write.deadline {
                return Err(format!("n{} has another deadline than {write:?}", node.number));
            }
        }
        match map.iter().find(|entry| !newest.contains_key(&entry.key())) {
            Some(entry) => Err(format!("n{} holds {entry:?}", node.number)),
            None => Ok(()),
        }
    }

    /// Updates the buried stamps.
    ///
    /// If all current members cover a tombstone, or one has dropped it, no older value may appear
    /// again. This ends when no current member covers the tombstone any more.
    fn bury(&mut self, nodes: &[Node], last: &MemberList, ms: u64) {
        let mut is_new = listed(nodes, last).map(|node| {
            let status = node.replica.status();
            status.has_joined && status.epoch == last.epoch
        });
        if is_new.all(|it| it) {
            for write in self.writes.iter().filter(|write| is_tombstone(write, nodes, ms)) {
                if listed(nodes, last)
                    .all(|node| node.replica.received_writes().contains(write.dot))
                {
                    let buried = self.buried.entry(write.key.clone()).or_insert(write.stamp);
                    *buried = (*buried).max(write.stamp);
                }
            }
        }
        let writes = &self.writes;
        self.buried.retain(|_, stamp| {
            let write = writes.iter().find(|write| write.stamp == *stamp).unwrap();
            listed(nodes, last).any(|node| node.replica.received_writes().contains(write.dot))
        });
    }

    /// Buries the tombstones that a member has dropped. Every other member must know them.
    pub fn bury_collected(&mut self, before: &LwwMap, after: &LwwMap) {
        for entry in before.iter().filter(|entry| after.entry(&entry.key()).is_none()) {
            let buried = self.buried.entry(entry.key()).or_insert(entry.stamp());
            *buried = (*buried).max(entry.stamp());
        }
    }

    fn is_buried(&self, node: &Node, ms: u64) -> Result<(), String> {
        for (key, buried) in &self.buried {
            let wall = node.now(ms).wall;
            let shown = node.replica.map().get(key, wall).map(|entry| entry.stamp());
            if shown.is_some_and(|shown| shown < *buried) {
                let n = node.number;
                return Err(format!("resurrected: n{n} shows {shown:?}, buried is {buried:?}"));
            }
        }
        Ok(())
    }

    /// Returns the newest write of each key that any current member covers. All members must have
    /// it at the end.
    pub fn survivors(&self, nodes: &[Node], last: &MemberList) -> BTreeMap<QualifiedKey, Write> {
        let mut newest: BTreeMap<QualifiedKey, Write> = BTreeMap::new();
        for write in &self.writes {
            let is_kept =
                listed(nodes, last).any(|node| node.replica.received_writes().contains(write.dot));
            let known = newest.get(&write.key).map(|known| known.stamp);
            if is_kept && known < Some(write.stamp) {
                newest.insert(write.key.clone(), write.clone());
            }
        }
        newest
    }
}

/// Returns true if the write is a delete, or has expired by the clocks of all nodes.
pub fn is_tombstone(write: &Write, nodes: &[Node], ms: u64) -> bool {
    let has_passed = |deadline: UnixMillis| nodes.iter().all(|node| deadline <= node.now(ms).wall);
    write.is_delete || write.deadline.is_some_and(has_passed)
}

/// Checks that members with the same coverage show the same values.
fn are_equal(nodes: &[Node], ms: u64) -> Result<(), String> {
    let shown = |node: &Node| {
        let all = node.replica.map().iter();
        let is_lasting = |deadline: UnixMillis| nodes.iter().all(|n| deadline > n.now(ms).wall);
        let shown =
            all.filter(|entry| !entry.is_delete() && entry.deadline().is_none_or(is_lasting));
        shown.map(|entry| (entry.key(), entry.stamp())).collect::<Vec<_>>()
    };
    for one in joined(nodes) {
        for other in joined(nodes) {
            let covers_same = one.replica.received_writes() == other.replica.received_writes();
            if covers_same && shown(one) != shown(other) {
                let (one, other) = (one.number, other.number);
                return Err(format!("n{one} and n{other} cover the same and show other things"));
            }
        }
    }
    Ok(())
}

/// Returns the nodes in a member list.
pub fn listed<'a>(nodes: &'a [Node], list: &MemberList) -> impl Iterator<Item = &'a Node> {
    nodes.iter().filter(|node| list.members.contains(&member(node.number)))
}

pub fn joined(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.replica.status().has_joined)
}

/// Time longer than any time to live and any difference between clocks, in milliseconds.
pub const LONG_MS: u64 = 20 * BOUND_MS;
