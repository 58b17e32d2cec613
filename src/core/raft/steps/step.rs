//! Abstract steps of a Raft node, and their descriptions.

use std::collections::BTreeSet;
use std::fmt;

use super::configuration::{Change, Configuration};
use super::log::EntryId;
use crate::core::raft::{RaftId, RequestId};

/// Action of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Step {
    /// Node that acts.
    pub node: RaftId,
    /// Action of the node.
    pub action: Action,
}

/// Abstract event on a Raft node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the comment of a variant explains its fields")]
pub enum Action {
    /// The node starts from its disk, for the first time or after a crash.
    ///
    /// The snapshot and the `voters` of the first node with a snapshot define the cluster.
    Start { recovered: Saved, voters: BTreeSet<RaftId> },
    /// The node starts a disk write.
    Write(Saved),
    /// The node's oldest unsynced write becomes durable.
    Sync,

    /// The node becomes a follower in a later term.
    EnterTerm { term: u64 },
    /// The node becomes a candidate in a later term, and votes for itself.
    Campaign { term: u64 },
    /// The candidate requests a vote, and reports the `last` entry of its log.
    RequestVote { to: RaftId, term: u64, last: EntryId },
    /// The node votes in memory. `last` is the entry that the candidate's request has reported.
    Vote { candidate: Option<RaftId>, last: Option<EntryId> },
    /// The node sends its vote.
    GrantVote { to: RaftId, term: u64 },
    /// The candidate receives a vote of its term.
    ReceiveVote { from: RaftId },
    /// The candidate becomes the leader.
    Lead,
    /// The candidate or leader becomes a follower in the same term.
    StepDown,

    /// The node creates the entries after `previous`, up to `last`. Only a leader may do so.
    Append { previous: EntryId, last: EntryId },
    /// The leader sends the entries after `previous`, and its commit index.
    SendEntries { to: RaftId, term: u64, previous: EntryId, entries: Vec<EntryId>, commit: u64 },
    /// The follower accepts the entries of a message. Its log then ends with `last`.
    Accept { term: u64, previous: EntryId, entries: Vec<EntryId>, last: EntryId },
    /// The follower replaces its log with the leader's snapshot.
    Restore { snapshot: EntryId },
    /// The follower acknowledges its log up to an index.
    Acknowledge { to: RaftId, term: u64, index: u64 },
    /// The leader receives an acknowledgement of its term.
    ReceiveAcknowledgement { from: RaftId, index: u64 },
    /// The node sends another message that carries its term, such as a heartbeat.
    Send { to: RaftId, term: u64, kind: &'static str },

    /// The node changes its commit index.
    Commit { index: u64 },
    /// The node applies an entry. Only a membership change has `changes`.
    Apply { entry: EntryId, changes: Option<Vec<Change>> },
    /// The node replaces its state machine with a restored snapshot.
    Install { index: u64 },
    /// The node switches to this configuration, which must follow from its applied entries or snapshot.
    Configure(Configuration),

    /// The node receives a read.
    StartRead { request: RequestId },
    /// The node answers a read with its state at an index.
    AnswerRead { request: RequestId, index: u64 },
    /// The node fails a request of any kind.
    Fail { request: RequestId },
}

/// State that a node writes to its disk or recovers from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Saved {
    /// Term of the node.
    pub term: u64,
    /// Vote in that term.
    pub vote: Option<RaftId>,
    /// Commit index of the node.
    pub commit: u64,
    /// Last entry of a snapshot that replaces the whole log.
    pub snapshot: Option<EntryId>,
    /// Entries that replace the log from their first index on.
    pub entries: Vec<EntryId>,
}

impl Step {
    /// Describes the step in one line, with the given names for the nodes.
    pub fn describe(&self, name: impl Fn(RaftId) -> String) -> String {
        format!("{} {}", name(self.node), describe_action(&self.action, &name))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(|id| format!("n{id:?}")))
    }
}

fn describe_action(action: &Action, name: &dyn Fn(RaftId) -> String) -> String {
    match action {
        Action::Start { recovered, .. } => format!("starts with {}", saved_text(recovered, name)),
        Action::Write(saved) => format!("writes {}", saved_text(saved, name)),
        Action::Sync => "syncs a write".to_owned(),
        Action::EnterTerm { term } => format!("enters term {term}"),
        Action::Campaign { term } => format!("campaigns in term {term}"),
        Action::RequestVote { to, term, last } => {
            format!("asks {} for a vote in term {term}, with a log up to {last}", name(*to))
        }
        Action::Vote { candidate: Some(candidate), .. } => {
            format!("votes for {}", name(*candidate))
        }
        Action::Vote { candidate: None, .. } => "forgets its vote".to_owned(),
        Action::GrantVote { to, term } => format!("sends {} its vote in term {term}", name(*to)),
        Action::ReceiveVote { from } => format!("receives the vote of {}", name(*from)),
        Action::Lead => "becomes leader".to_owned(),
        Action::StepDown => "steps down".to_owned(),
        Action::Append { last, .. } => format!("appends up to {last}"),
        Action::SendEntries { to, entries, commit, .. } => {
            format!("sends {} {} and commit index {commit}", name(*to), entries_text(entries))
        }
        Action::Accept { entries, .. } => format!("accepts {}", entries_text(entries)),
        Action::Restore { snapshot } => format!("accepts a snapshot up to {snapshot}"),
        Action::Acknowledge { to, term, index } => {
            format!("acknowledges index {index} to {} in term {term}", name(*to))
        }
        Action::ReceiveAcknowledgement { from, index } => {
            format!("learns that {} has index {index}", name(*from))
        }
        Action::Send { to, term, kind } => format!("sends {kind} to {} in term {term}", name(*to)),
        Action::Commit { index } => format!("commits index {index}"),
        Action::Apply { entry, changes: None } => format!("applies {entry}"),
        Action::Apply { entry, .. } => format!("applies the membership change in {entry}"),
        Action::Install { index } => format!("installs the snapshot at index {index}"),
        Action::Configure(Configuration { voters, outgoing, learners }) => {
            let [voters, outgoing, learners] = [voters, outgoing, learners]
                .map(|ids| ids.iter().copied().map(name).collect::<Vec<_>>().join(", "));
            format!("has voters [{voters}], outgoing voters [{outgoing}] and learners [{learners}]")
        }
        Action::StartRead { request } => format!("starts read {}", request.0),
        Action::AnswerRead { request, index } => {
            format!("answers read {} at index {index}", request.0)
        }
        Action::Fail { request } => format!("fails request {}", request.0),
    }
}

fn saved_text(saved: &Saved, name: &dyn Fn(RaftId) -> String) -> String {
    let Saved { term, vote, commit, snapshot, entries } = saved;
    let vote = vote.map_or("no vote".to_owned(), |id| format!("a vote for {}", name(id)));
    let snapshot = snapshot.map_or(String::new(), |last| format!(", a snapshot up to {last}"));
    format!("term {term}, {vote}, commit index {commit}{snapshot} and {}", entries_text(entries))
}

fn entries_text(entries: &[EntryId]) -> String {
    match entries {
        [] => "no entries".to_owned(),
        [entry] => entry.to_string(),
        [first, .., last] => format!("{first} to {last}"),
    }
}
