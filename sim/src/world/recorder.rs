//! Records the events of a world and the states of its hosts, for the page of a run.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::Replica;
use plimsoll::entry::Key;
use plimsoll::explain::Page;
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::KeyRef;
use plimsoll::storage::{MemDisk, Storage, UnsyncedChange};

use super::{Host, WALL_START_MS, World};
use crate::promises::{LINEARIZABLE, Violation};
use crate::report::recording::{Recording, State, raft_state};
use crate::report::text::Replacements;
use crate::trace::{EventKind, Note};

/// Largest number of keys whose entries the states show.
const KEYS_MAX: usize = 2;

#[derive(Default)]
pub(super) struct Recorder {
    recording: Recording,
    keys: Vec<(Keyspace, Key)>,
    /// Number of notes of the trace that are recorded.
    note_count: u64,
    /// Position of the last event that sent each message, by the message's fingerprint.
    sent: BTreeMap<u64, usize>,
    /// Position of each node's last write to its disk.
    written: BTreeMap<Option<u8>, usize>,
}

impl World {
    /// Records all further events, with the entries of the keys that the text of a violation names.
    pub(crate) fn start_recording(&mut self, details: &str) {
        self.recorder.keys = keys_in(details);
        self.after_event = Self::record;
    }

    pub(crate) fn finish_recording(&mut self, violation: Option<&Violation>) -> Page {
        // After a panic, a node may be unable to tell its state.
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.record_notes(true)));
        let is_about_calls = violation.is_some_and(|it| it.name == LINEARIZABLE.name);
        let calls = is_about_calls.then(|| self.raft.workload.contradiction()).flatten();
        let end = (!self.is_over()).then(|| self.time());
        let readable = Replacements::for_timestamps_since(WALL_START_MS);
        std::mem::take(&mut self.recorder.recording).into_page(violation, end, calls, &readable)
    }

    fn record(&mut self) {
        self.record_notes(false);
    }

    /// Records the notes of one event. The first note causes the others, and gets the changes.
    fn record_notes(&mut self, is_last: bool) {
        let mut notes = self.run.trace.notes_since(&mut self.recorder.note_count);
        // The trace has a fault after its effects, because only these show that it was possible.
        notes.sort_by_key(|note| {
            !matches!(note, Note { node: None, kind: EventKind::Fault(_), .. })
        });
        let mut changes = Vec::new();
        for index in self.hosts.indexes() {
            if notes.iter().any(|note| note.node.is_none_or(|node| node == index)) {
                let state = self.hosts[index].state(self.run.now_us, &self.recorder.keys);
                changes.push((index, self.recorder.recording.changes(index, state)));
            }
        }
        let is_idle_tick = matches!(notes[..], [Note { kind: EventKind::Tick, .. }]);
        if is_idle_tick && !is_last && changes.iter().all(|(_, changes)| changes.is_empty()) {
            return;
        }

        let mut positions = Vec::new();
        for note in &notes {
            let text = note.text(|payload| self.describe(payload));
            let Recorder { recording, sent, written, .. } = &mut self.recorder;
            let (sender, cause) = match note.kind {
                EventKind::Receive(it) => (Some(it.from), sent.get(&it.fingerprint())),
                EventKind::Hear(it) => (Some(it.link.0), sent.get(&it.fingerprint())),
                EventKind::Sync { .. } => (None, written.get(&note.node)),
                _ => (None, positions.first()),
            };
            let position = recording.push(note.into(), text, sender, cause.copied());
            positions.push(position);
            match note.kind {
                EventKind::Send(message) => sent.insert(message.fingerprint(), position),
                EventKind::Say(message) => sent.insert(message.fingerprint(), position),
                EventKind::Write { .. } => written.insert(note.node, position),
                _ => None,
            };
        }
        for (node, changes) in changes {
            let first = notes.iter().position(|note| note.node == Some(node)).unwrap_or(0);
            // An entry changes when a command is applied, whatever has led to that.
            let is_apply = |it: &Note| it.node == Some(node) && it.kind.applied_index().is_some();
            let applied = notes.iter().rposition(is_apply).unwrap_or(first);
            let (entries, others) =
                changes.into_iter().partition(|(_, name, _)| name.contains('/'));
            self.recorder.recording.add_changes(positions[first], others);
            self.recorder.recording.add_changes(positions[applied], entries);
        }
    }
}

impl Host {
    fn state(&mut self, now_us: u64, keys: &[(Keyspace, Key)]) -> State {
        let process = if self.is_running() { "up" } else { "down" };
        let plain = || vec![("role".to_owned(), process.to_owned())];
        let mut state = self.node().map_or_else(plain, |node| raft_state(&node.status()));
        if self.is_paused() {
            state[0].1 += ", paused";
        }
        let mut add = |name: &str, value: String| state.push((name.to_owned(), value));
        if let Some(node) = self.node() {
            let log = node.log();
            add("term of last entry", log.term_at(log.last_index()).unwrap_or(0).to_string());
            for (keyspace, key) in keys {
                if let Some(record) = node.machine().get(KeyRef::new(keyspace, key), UnixMillis(0))
                {
                    let version = record.version.to_string();
                    let revision = version.rsplit('-').next().unwrap_or_default();
                    let text = format!(
                        "{:?} (v{revision}){}",
                        record.value.decode(),
                        until(record.deadline)
                    );
                    add(&format!("{keyspace}/{}", key.as_str()), text);
                }
            }
        } else if let Some(progress) = self.describe_raft(now_us) {
            add("bootstrap", progress);
        }
        let durable = &self.raft.durable;
        if durable.last_index > 0 {
            let (last, term, snapshot) = (durable.last_index, durable.term, durable.snapshot_index);
            add("synced", format!("{last}, term {term}, snapshot {snapshot}"));
        }
        if self.raft.start_count > 0 {
            add("not synced on disk", unsynced(&mut self.raft.storage, &self.raft.disk));
        }
        if self.replicas.disk.persister.is_some() {
            let folder = &mut self.replicas.disk;
            add("not synced for replicas", unsynced(&mut folder.storage, &folder.files));
        }
        // A drifting clock would change in every event.
        let error_ms = self.clock.error_ms(now_us) / 50 * 50;
        if error_ms != 0 {
            add("clock", format!("about {error_ms:+} ms"));
        }
        for (kind, name) in [(ReplicaKind::Volatile, "volatile"), (ReplicaKind::Durable, "durable")]
        {
            state.extend(
                self.replica(kind).map_or(State::new(), |it| replica_state(it, name, keys)),
            );
        }
        state
    }
}

fn replica_state(replica: &Replica, kind: &str, keys: &[(Keyspace, Key)]) -> State {
    let phase = if replica.has_joined() { "joined" } else { "not joined" };
    let (incarnation, list) = (replica.author().incarnation.0, replica.epoch());
    let summary = format!("{phase}, incarnation {incarnation}, member list {list}");
    let mut state = vec![(format!("{kind} replica"), summary)];
    for entry in replica.map().iter() {
        let is_wanted = |(keyspace, key): &(Keyspace, Key)| {
            entry.key().key() == key.as_str() && entry.key().keyspace() == keyspace.as_str()
        };
        if keys.iter().any(is_wanted) {
            let value =
                entry.value().map_or("a tombstone".to_owned(), |it| format!("{:?}", it.decode()));
            let text = format!(
                "{value}, stamped {}ms{}",
                entry.stamp().time.wall.0,
                until(entry.deadline())
            );
            state.push((format!("{:?}", entry.key()), text));
        }
    }
    state
}

fn until(deadline: Option<UnixMillis>) -> String {
    deadline.map_or(String::new(), |UnixMillis(ms)| format!(", until {ms}ms"))
}

/// Lists what a power failure could lose now. This is the view of the disk, not that of the node.
fn unsynced(open: &mut Option<Storage<MemDisk>>, closed: &Option<MemDisk>) -> String {
    let copy = open.as_mut().map(|storage| storage.disk_mut().clone()).or_else(|| closed.clone());
    let (mut parts, mut sectors) = (Vec::new(), BTreeMap::new());
    copy.unwrap_or_default().crash(|change| {
        match change {
            UnsyncedChange::Name { name } => parts.push(format!("the name of {name}")),
            UnsyncedChange::Sector { name, sector, .. } => {
                let (first, last) = sectors.entry(name.to_owned()).or_insert((sector, sector));
                (*first, *last) = (sector.min(*first), sector.max(*last));
            }
            UnsyncedChange::Length { .. } => {}
        }
        // The disk lists the sectors only of files whose names survive.
        matches!(change, UnsyncedChange::Name { .. })
    });
    parts.extend(sectors.iter().map(|(name, (first, last))| match first == last {
        true => format!("sector {first} of {name}"),
        false => format!("sectors {first} to {last} of {name}"),
    }));
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") }
}

/// Finds the keys in the text of a violation: `left/a0`, or `"a0"` in a call that runs `in left`.
fn keys_in(details: &str) -> Vec<(Keyspace, Key)> {
    let words = details.split(|it: char| !it.is_ascii_alphanumeric() && it != '/');
    let mut names: Vec<_> = words.filter_map(|word| word.split_once('/')).collect();
    names.retain(|(_, key)| !key.contains('/'));
    let keyspace = details.split_once(" -> ").and_then(|(call, _)| call.rsplit(' ').next());
    let quoted = details.split('"').skip(1).step_by(2).find(|key| !key.is_empty());
    names.extend(keyspace.zip(quoted));
    names.dedup();
    let parse = |(keyspace, key)| Some((Keyspace::new(keyspace).ok()?, Key::new(key).ok()?));
    names.into_iter().filter_map(parse).take(KEYS_MAX).collect()
}
