//! Parses scripts. The parent module describes their format.

use std::ops::RangeInclusive;
use std::str::FromStr;

use plimsoll::entry::Ttl;
use plimsoll::raft::{Member, MemberChange};

use super::requests::{self, Operation};
use super::{parse_number, storage};
use crate::names::{NODES_MAX, NodeName, parse_node};
use crate::world::raft::StorageEvent;
use crate::world::raft_id;

/// Kinds of messages between members, as `Body::kind` returns them.
const MESSAGE_KINDS: &str = "append, append-response, pre-vote, pre-vote-response, vote, \
    vote-response, heartbeat, heartbeat-response, read-index, read-index-response, timeout-now, \
    transfer-leader, forward, forward-change, decline, snapshot, chunk, chunk-received, not-member";
const EXPECTED_SIZES: &str = "a script starts with a line such as \"nodes 4 voters 3\", or \
    \"storage with segments of 4096 bytes\"";
/// Sizes of segments that a storage script may choose, in bytes.
const SEGMENT_BYTES: RangeInclusive<u64> = 1_536..=1 << 20;

/// List of all events of a run. Parse it from text, and pass it to
/// [`run_script`](crate::runner::run_script).
#[derive(Clone, Debug)]
pub struct Script {
    pub(super) nodes: u8,
    pub(super) voters: u8,
    /// Size of a log segment in a storage script, or None in a script for Raft nodes.
    pub(super) segment_bytes: Option<u64>,
    /// Events with their line numbers.
    pub(super) lines: Vec<(u32, Line)>,
}

/// Event of a script. The first field is the node, except in the last three variants.
#[derive(Clone, Debug)]
pub(super) enum Line {
    TimesOut(u8),
    Ticks(u8),
    Receives(u8, MessageName),
    Requests(u8, Operation),
    Syncs(u8),
    SavesSnapshot(u8),
    SavesSnapshotForFollower(u8),
    HasPriority(u8, i64),
    Crashes(u8),
    Recovers(u8),
    Clock(u8, i32),
    Backdates(u8, u8),
    LoadsDamagedSnapshots(u8),
    TimePasses(u32),
    /// The faults end for these nodes.
    FaultsEnd(Vec<u8>),
    Storage(StorageEvent),
}

/// Name of a message, such as `append 2 from n0`.
#[derive(Clone, Debug)]
pub(super) struct MessageName {
    pub kind: String,
    /// Position among the distinct messages of this kind, sender and receiver, from 1.
    pub number: usize,
    pub from: u8,
}

impl FromStr for Script {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut script: Option<Self> = None;
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let line = line.split_once('#').map_or(line, |(event, _comment)| event);
            let words: Vec<_> =
                line.split([' ', '\t', ',', ':']).filter(|w| !w.is_empty()).collect();
            if words.is_empty() {
                continue;
            }
            let in_line = |problem| format!("line {number}: {problem}");
            match &mut script {
                None => script = Some(Self::parse_sizes(&words).map_err(in_line)?),
                Some(script) => {
                    let line = script.parse_line(&words).map_err(in_line)?;
                    script.check_repetition(&line).map_err(in_line)?;
                    script.lines.push((number, line));
                }
            }
        }
        script.ok_or_else(|| format!("the script is empty; {EXPECTED_SIZES}"))
    }
}

impl Script {
    fn parse_sizes(words: &[&str]) -> Result<Self, String> {
        if let ["storage", "with", "segments", "of", bytes, "bytes"] = words {
            let bytes = parse_number(bytes)?;
            if !SEGMENT_BYTES.contains(&bytes) {
                let (min, max) = SEGMENT_BYTES.into_inner();
                return Err(format!("segments of {bytes} bytes; use {min} to {max}"));
            }
            return Ok(Self { nodes: 1, voters: 1, segment_bytes: Some(bytes), lines: Vec::new() });
        }
        let ["nodes", nodes, "voters", voters] = words else { return Err(EXPECTED_SIZES.into()) };
        let (nodes, voters) = (parse_number(nodes)?, parse_number(voters)?);
        if nodes > NODES_MAX || !(1..=nodes).contains(&voters) {
            return Err(format!("use 1 to {NODES_MAX} nodes, of which at least one is a voter"));
        }
        Ok(Self { nodes, voters, segment_bytes: None, lines: Vec::new() })
    }

    /// Fails if a line has the number of an earlier write in the same session, but other steps.
    fn check_repetition(&self, line: &Line) -> Result<(), String> {
        let Line::Requests(_, Operation::Write(write)) = line else { return Ok(()) };
        for (number, earlier) in self.lines.iter().rev() {
            match earlier {
                Line::Requests(_, Operation::OpenSession(client)) if *client == write.client => {
                    break;
                }
                Line::Requests(_, Operation::Write(first))
                    if (first.client, first.seq) == (write.client, write.seq) =>
                {
                    let is_equal = (&first.keyspace, &first.steps, first.makes_room)
                        == (&write.keyspace, &write.steps, write.makes_room);
                    let error = || {
                        format!("write {} differs from line {number}; use a new number", write.seq)
                    };
                    return is_equal.then_some(()).ok_or_else(error);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn parse_line(&self, words: &[&str]) -> Result<Line, String> {
        if let ["time", "passes", ms] = words {
            return Ok(Line::TimePasses(parse_number(ms)?));
        }
        if let ["faults", "end", "for", names @ ..] = words
            && !names.is_empty()
            && self.segment_bytes.is_none()
        {
            let nodes = names.iter().map(|name| self.parse_node(name));
            return Ok(Line::FaultsEnd(nodes.collect::<Result<_, _>>()?));
        }
        let node = self.parse_node(words[0])?;
        if self.segment_bytes.is_some() {
            return storage::parse(&words[1..]).map(Line::Storage);
        }
        if let Some(operation) = requests::parse(&words[1..])? {
            return Ok(Line::Requests(node, operation));
        }
        Ok(match &words[1..] {
            ["times", "out"] => Line::TimesOut(node),
            ["ticks"] => Line::Ticks(node),
            ["receives", kind, number, "from", sender] => {
                Line::Receives(node, self.parse_message(kind, number, sender)?)
            }
            ["puts", value] => Line::Requests(node, Operation::Put(parse_number(value)?, None)),
            ["puts", value, "ttl", ms] => {
                let ttl = Ttl::from_ms(parse_number(ms)?).map_err(|error| error.to_string())?;
                Line::Requests(node, Operation::Put(parse_number(value)?, ttl))
            }
            ["reads"] => Line::Requests(node, Operation::Read),
            ["changes", changes @ ..] if !changes.is_empty() => {
                let changes = changes.chunks(2).map(|change| self.parse_change(change));
                Line::Requests(node, Operation::Change(changes.collect::<Result<_, _>>()?))
            }
            ["syncs"] => Line::Syncs(node),
            ["saves", "a", "snapshot"] => Line::SavesSnapshot(node),
            ["saves", "a", "snapshot", "for", "a", "follower"] => {
                Line::SavesSnapshotForFollower(node)
            }
            ["has", "priority", priority] => Line::HasPriority(node, parse_number(priority)?),
            ["crashes"] => Line::Crashes(node),
            ["recovers"] if self.nodes == 1 => Line::Recovers(node),
            ["clock", error_ms] => Line::Clock(node, parse_number(error_ms)?),
            ["backdates", "requests", "by", ms] => Line::Backdates(node, parse_number(ms)?),
            ["loads", "damaged", "snapshots"] => Line::LoadsDamagedSnapshots(node),
            unknown => {
                return Err(format!(
                    "unknown event {:?}; use times out, ticks, receives KIND NUMBER from NODE, \
                     puts VALUE [ttl MS], reads, changes VERB NODE, syncs, saves a snapshot [for a \
                     follower], has priority NUMBER, crashes, recovers (with one node), clock MS, \
                     backdates requests by MS, loads damaged snapshots, advances log time, gets \
                     KEY, lists KEYSPACE limit NUMBER [after KEY], watches KEYSPACE, opens a \
                     session for CLIENT, opens NUMBER sessions or receives write NUMBER of CLIENT, \
                     oldest NUMBER: STEPS",
                    unknown.join(" ")
                ));
            }
        })
    }

    fn parse_message(&self, kind: &str, number: &str, from: &str) -> Result<MessageName, String> {
        if !MESSAGE_KINDS.split(", ").any(|known| known == kind) {
            return Err(format!("unknown kind of message {kind:?}; use one of {MESSAGE_KINDS}"));
        }
        let number = parse_number(number)?;
        if number == 0 {
            return Err("there is no message 0; messages count from 1".to_owned());
        }
        Ok(MessageName { kind: kind.to_owned(), number, from: self.parse_node(from)? })
    }

    fn parse_change(&self, words: &[&str]) -> Result<MemberChange, String> {
        let unknown = || {
            let change = words.join(" ");
            format!("unknown change {change:?}; use add, promote, demote or remove, and a node")
        };
        let [verb, node] = words else { return Err(unknown()) };
        let node = self.parse_node(node)?;
        let first_disk = 1;
        let id = raft_id(node, first_disk);
        let name = NodeName(node).to_string();
        match *verb {
            "add" => Ok(MemberChange::AddLearner(Member { id, name, address: String::new() })),
            "promote" => Ok(MemberChange::Promote(id)),
            "demote" => Ok(MemberChange::Demote(id)),
            "remove" => Ok(MemberChange::Remove(id)),
            _ => Err(unknown()),
        }
    }

    fn parse_node(&self, word: &str) -> Result<u8, String> {
        let node = parse_node(word)?;
        if node >= self.nodes {
            return Err(format!("no node {word}; the last node is {}", NodeName(self.nodes - 1)));
        }
        Ok(node)
    }
}
