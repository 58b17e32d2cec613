//! Kinds of events in a simulated cluster, and their text.
//!
//! An event contains only numbers and static strings, so that recording it costs almost nothing. The
//! simulator creates the text only for events that it prints.

use std::fmt;

use super::fault::{FaultText, Links};
use super::message::{CrdtMessage, RaftMessage, Received, Sent, replica_name};
use crate::faults::{Fault, FaultKind};

/// Event of a simulated run, with its details.
#[derive(Clone, Copy, Debug)]
pub enum EventKind {
    /// A node's timer ticks.
    Tick,
    /// A Raft node receives a message.
    Receive(RaftMessage),
    /// A Raft node sends a message.
    Send(RaftMessage),
    /// A Raft node sends a message, but the message is lost in a network partition.
    SendLost(RaftMessage),
    /// An injected fault drops, duplicates or delays a Raft message.
    Troubled(RaftMessage, Fault),
    /// A node of a CRDT cluster receives ("hears") a message from another node.
    Hear(CrdtMessage),
    /// A node of a CRDT cluster sends ("says") a message to another node.
    Say(CrdtMessage),
    /// A node of a CRDT cluster sends ("says") a message, which is lost in a network partition.
    SayLost(CrdtMessage),
    /// An injected fault drops, duplicates or delays a CRDT message.
    Disturbed(CrdtMessage, Fault),
    /// A CRDT replica accepts a write from a client.
    Put {
        /// True if the write goes to the node's disk-backed replica, false for its in-memory replica.
        is_durable: bool,
        /// Wall-clock part of the timestamp of the write, in milliseconds.
        wall: u64,
        /// Sequence number of this write. Each CRDT replica numbers the writes of its own clients.
        counter: u64,
    },
    /// A node writes a batch of changes to its disk, without syncing it yet.
    Write {
        /// Sequence number of the last change in this disk write.
        number: u64,
        /// Index of the last log entry in the batch, or 0 if it contains none.
        last: u64,
    },
    /// A node has synced its disk, so a batch of written changes is durable.
    Sync {
        /// Sequence number of the last disk write that this sync has made durable.
        number: u64,
    },
    /// A node has saved a snapshot.
    Snapshot {
        /// Index of the last log entry that the snapshot covers.
        index: u64,
    },
    /// A node has replaced its state machine with a received snapshot.
    Install {
        /// Index of the last log entry that the snapshot covers.
        index: u64,
    },
    /// A node applies a command.
    Apply {
        /// Log index of the command.
        index: u64,
        /// Raft term of the log entry that the node applies.
        term: u64,
    },
    /// A node becomes the leader.
    Lead {
        /// Term of the new leader.
        term: u64,
    },
    /// A client's request arrives at a node.
    Ask {
        /// Id of the client request.
        request: u64,
    },
    /// A node responds to a client request.
    Answer {
        /// Id of the client request.
        request: u64,
        /// Outcome of the request: "done" (success), "none" (failed without effect) or "unknown".
        how: &'static str,
    },
    /// A node starts.
    Start {
        /// Boot counter of the node, which grows with each restart.
        start: u64,
        /// Index of the last log entry on the disk of the node.
        last: u64,
    },
    /// A node crashes: its process is killed, or its machine loses power.
    Crash(Crash),
    /// The simulator injects a fault, such as a network partition.
    Fault(Fault),
    /// A temporary fault ends: for example, a network partition heals, or a slow disk recovers.
    FaultEnds {
        /// Kind of the temporary fault that is now over, such as a network partition.
        kind: FaultKind,
        /// Bitmask of the network links that the fault had affected, or 0 for a disk fault.
        links: u64,
    },
    /// An important event that is described only by a short text, such as "end of the run".
    Word(&'static str),
    /// A minor event that is described only by a short text.
    Detail(&'static str),
}

/// Effect of a crash on the disk of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Crash {
    /// True if the power failed. Otherwise only the process ended, and the disk kept everything written.
    pub is_power_lost: bool,
    /// Last log index that the node had written to disk before it crashed, whether synced or not.
    pub written: u64,
    /// Last log index on the disk after the crash.
    ///
    /// It can exceed `written`, because a crash can undo a truncation of the log.
    pub kept: u64,
    /// Last log index that the node had in memory.
    pub in_memory: u64,
}

/// Importance of an event for a reader who looks for the cause of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Importance {
    /// No importance, as for timer ticks and heartbeats, which occur all the time.
    Routine,
    /// Low importance, as for most messages between nodes.
    Minor,
    /// Medium importance, as for disk operations, client requests and applied commands.
    Normal,
    /// High importance, as for faults, node starts and leader changes.
    ///
    /// A failure report shows these events even if they happened long before the failure.
    Major,
}

impl EventKind {
    /// Creates a trace event which records that a node starts.
    ///
    /// `start_number` grows with each restart. `last_log_index` is 0 if the node has no log.
    pub(crate) const fn node_start(start_number: u64, last_log_index: u64) -> Self {
        Self::Start { start: start_number, last: last_log_index }
    }

    /// Creates a trace event which records that a node writes to its disk, without syncing yet.
    pub(crate) const fn disk_write(write_number: u64, last_log_index: u64) -> Self {
        Self::Write { number: write_number, last: last_log_index }
    }

    pub(crate) fn importance(&self) -> Importance {
        // A failure report shows only a few events, so rank them by how much they explain.
        match self {
            // Raft messages, and then CRDT messages. Routine ones, such as heartbeats, rank lowest.
            Self::Receive(message) | Self::Send(message) | Self::SendLost(message) => {
                if message.is_routine() { Importance::Routine } else { Importance::Minor }
            }
            Self::Hear(message) | Self::Say(message) | Self::SayLost(message) => {
                if message.is_failure_detection() { Importance::Routine } else { Importance::Minor }
            }
            Self::Tick => Importance::Routine,
            // A fault without effect, such as a partition that cuts no links, explains nothing.
            _ if self.is_fault_without_effect() => Importance::Routine,
            // Snapshot installs, elections, restarts and faults often cause a failure.
            Self::Install { .. }
            | Self::Lead { .. }
            | Self::Start { .. }
            | Self::Crash(_)
            | Self::Fault(_)
            | Self::FaultEnds { .. } => Importance::Major,
            // A `Word` is an important note in free text, such as "end of the run".
            Self::Word(_) => Importance::Major,
            _ => Importance::Normal,
        }
    }

    /// Returns true if this event concerns a fault without effect, such as a partition of no links.
    fn is_fault_without_effect(&self) -> bool {
        let (kind, link_bits) = match *self {
            Self::Fault(fault) => (fault.kind, fault.links()),
            Self::FaultEnds { kind, links } => (kind, links),
            _ => return false,
        };
        let is_network_fault = kind.has_links();
        is_network_fault && Links(link_bits).is_empty()
    }

    /// Returns the id of the client request that this event receives or responds to, if any.
    pub(crate) const fn request(&self) -> Option<u64> {
        match self {
            Self::Ask { request } | Self::Answer { request, .. } => Some(*request),
            _ => None,
        }
    }

    /// If this event is a node applying a command, returns the log index of that command.
    pub(crate) const fn applied_index(&self) -> Option<u64> {
        match self {
            Self::Apply { index, .. } => Some(*index),
            _ => None,
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text follows the name of a node, as in "n1 becomes the leader of term 4".
        match self {
            Self::Tick => f.write_str("timer tick"),
            Self::Receive(message) => write!(f, "receives {}", Received(message)),
            Self::Send(message) => write!(f, "sends {}", Sent(message)),
            Self::SendLost(message) => write!(f, "sends {}, lost in a partition", Sent(message)),
            Self::Troubled(message, fault) => {
                write!(f, "fault: {} ({})", FaultText(*fault), Sent(message))
            }
            Self::Hear(message) => write!(f, "receives {}", Received(message)),
            Self::Say(message) => write!(f, "sends {}", Sent(message)),
            Self::SayLost(message) => {
                write!(f, "sends {}, lost in a partition", Sent(message))
            }
            Self::Disturbed(message, fault) => {
                write!(f, "fault: {} ({})", FaultText(*fault), Sent(message))
            }
            Self::Put { is_durable, counter, .. } => {
                write!(f, "accepts write {counter} into its {} replica", replica_name(*is_durable))
            }
            Self::Write { number, last: 0 } => write!(f, "writes batch {number} to disk"),
            Self::Write { number, last } => {
                write!(f, "writes batch {number} to disk, log up to index {last}")
            }
            Self::Sync { number } => write!(f, "has synced batch {number}"),
            Self::Snapshot { index } => write!(f, "has saved a snapshot up to index {index}"),
            Self::Install { index } => write!(f, "installs a snapshot up to index {index}"),
            Self::Apply { index, term } => write!(f, "applies index {index} of term {term}"),
            Self::Lead { term } => write!(f, "becomes the leader of term {term}"),
            Self::Ask { request } => write!(f, "receives request {request}"),
            Self::Answer { request, how } => {
                let outcome = match *how {
                    "done" => "success",
                    "none" => "failed without effect",
                    _ => "outcome unknown",
                };
                write!(f, "responds to request {request}: {outcome}")
            }
            Self::Start { start, last: 0 } => write!(f, "starts (start {start})"),
            Self::Start { start, last } => {
                write!(f, "starts (start {start}) with a log up to index {last}")
            }
            Self::Crash(crash) => crash.fmt(f),
            Self::Fault(fault) => write!(f, "fault: {}", FaultText(*fault)),
            Self::FaultEnds { kind, links } if kind.has_links() => {
                write!(f, "end of fault: {} {}", kind.as_str(), Links(*links))
            }
            Self::FaultEnds { kind, .. } => write!(f, "end of fault: {}", kind.as_str()),
            Self::Word(text) | Self::Detail(text) => f.write_str(text),
        }
    }
}

/// Describes how much of the log the disk has kept and lost in the crash.
impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The numbers are last log indexes: in memory, written to disk, and kept after the crash.
        let Self { is_power_lost, in_memory, written, kept } = *self;
        f.write_str(if is_power_lost { "loses power" } else { "is killed" })?;
        write!(f, ": its disk kept the log up to index {kept}")?;

        if written > kept {
            let unsynced = IndexRange { first: kept + 1, last: written };
            write!(f, " and lost {unsynced}, written but not synced")?;
        }

        // Entries that were only in memory are lost too.
        let last_on_disk = written.max(kept);
        if in_memory > last_on_disk {
            let unwritten = IndexRange { first: last_on_disk + 1, last: in_memory };
            write!(f, "; {unwritten} had not been written")?;
        }
        Ok(())
    }
}

/// Displays a range of log indexes.
struct IndexRange {
    first: u64,
    last: u64,
}

impl fmt::Display for IndexRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        if first == last { write!(f, "index {first}") } else { write!(f, "{first} to {last}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_shows_what_the_disk_kept_and_lost() {
        let crash = Crash { is_power_lost: true, written: 9, kept: 7, in_memory: 10 };
        assert_eq!(
            EventKind::Crash(crash).to_string(),
            "loses power: its disk kept the log up to index 7 and lost 8 to 9, written but not \
             synced; index 10 had not been written"
        );
        let killed = Crash { is_power_lost: false, written: 9, kept: 9, in_memory: 9 };
        assert_eq!(killed.to_string(), "is killed: its disk kept the log up to index 9");
    }
}
