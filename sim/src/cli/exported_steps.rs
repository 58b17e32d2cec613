//! Writes the steps of Raft in one run as lines of JSON, for the replay in `models/proof`.
//!
//! Each line is an object with the acting `node`, the `kind` of its action, and the fields of that
//! action under their names in `plimsoll::raft::steps`. An entry is the pair of its index and term.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use plimsoll::raft::RaftId;
use plimsoll::raft::steps::{Action, Content, EntryId, Message, Saved, Step};
use serde_json::{Value as Json, json};

pub(super) fn write(steps: &[Step], path: &Path) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for step in steps {
        let mut object = action_json(&step.action);
        object["node"] = json!(step.node.0);
        writeln!(file, "{object}")?;
    }
    file.flush()
}

fn action_json(action: &Action) -> Json {
    match action {
        Action::Start { recovered, voters } => {
            let mut object = saved_json("Start", recovered);
            object["voters"] = ids(voters);
            object
        }
        Action::Write(saved) => saved_json("Write", saved),
        Action::Sync => json!({"kind": "Sync"}),
        Action::EnterTerm { term } => json!({"kind": "EnterTerm", "term": term}),
        Action::Campaign { term } => json!({"kind": "Campaign", "term": term}),
        Action::RequestVote { to, term, last } => {
            json!({"kind": "RequestVote", "to": to.0, "term": term, "last": entry(*last)})
        }
        Action::Vote { candidate, last } => {
            json!({"kind": "Vote", "candidate": candidate.map(|id| id.0), "last": last.map(entry)})
        }
        Action::GrantVote { to, term } => json!({"kind": "GrantVote", "to": to.0, "term": term}),
        Action::ReceiveVote { from } => json!({"kind": "ReceiveVote", "from": from.0}),
        Action::Lead => json!({"kind": "Lead"}),
        Action::StepDown => json!({"kind": "StepDown"}),
        Action::Append { previous, last } => {
            json!({"kind": "Append", "previous": entry(*previous), "last": entry(*last)})
        }
        Action::SendEntries { term, previous, entries, commit, .. } => json!({
            "kind": "SendEntries",
            "term": term,
            "commit": commit,
            "previous": entry(*previous),
            "entries": entry_list(entries),
        }),
        Action::Accept { last, .. } => json!({"kind": "Accept", "last": entry(*last)}),
        Action::Restore { snapshot } => json!({"kind": "Restore", "snapshot": entry(*snapshot)}),
        Action::Acknowledge { term, index, .. } => {
            json!({"kind": "Acknowledge", "term": term, "index": index})
        }
        Action::ReceiveAcknowledgement { from, index } => {
            json!({"kind": "ReceiveAcknowledgement", "from": from.0, "index": index})
        }
        Action::Send { term, kind, .. } => json!({"kind": "Send", "term": term, "message": kind}),
        Action::Sent(message) => message_json("Sent", message),
        Action::Received(message) => message_json("Received", message),
        Action::Commit { index } => json!({"kind": "Commit", "index": index}),
        Action::Apply { entry: applied, changes } => {
            json!({"kind": "Apply", "entry": entry(*applied), "is_change": changes.is_some()})
        }
        Action::Install { index } => json!({"kind": "Install", "index": index}),
        Action::Configure(configuration) => {
            json!({"kind": "Configure", "voters": ids(&configuration.voters)})
        }
        Action::StartRead { request } => json!({"kind": "StartRead", "request": request.0}),
        Action::AnswerRead { request, index } => {
            json!({"kind": "AnswerRead", "request": request.0, "index": index})
        }
        Action::Fail { request } => json!({"kind": "Fail", "request": request.0}),
    }
}

fn saved_json(kind: &str, saved: &Saved) -> Json {
    json!({
        "kind": kind,
        "term": saved.term,
        "vote": saved.vote.map(|id| id.0),
        "commit": saved.commit,
        "snapshot": saved.snapshot.map(entry),
        "entries": entry_list(&saved.entries),
    })
}

fn message_json(kind: &str, message: &Message) -> Json {
    let mut object = match message.content {
        Content::Entries { previous, last, commit } => json!({
            "content": "Entries",
            "previous": entry(previous),
            "last": entry(last),
            "commit": commit,
        }),
        Content::Snapshot { last } => json!({"content": "Snapshot", "last": entry(last)}),
        Content::Heartbeat { commit, context } => {
            json!({"content": "Heartbeat", "commit": commit, "context": context})
        }
        Content::Confirmation { context } => json!({"content": "Confirmation", "context": context}),
        Content::ReadRequest { context } => json!({"content": "ReadRequest", "context": context}),
        Content::ReadIndex { context, index } => {
            json!({"content": "ReadIndex", "context": context, "index": index})
        }
        Content::Committed { entry: committed } => {
            json!({"content": "Committed", "entry": entry(committed)})
        }
    };
    object["kind"] = json!(kind);
    object["from"] = json!(message.from.0);
    object["to"] = json!(message.to.0);
    object["term"] = json!(message.term);
    object
}

fn ids(nodes: &BTreeSet<RaftId>) -> Json {
    nodes.iter().map(|id| id.0).collect()
}

fn entry(entry: EntryId) -> Json {
    json!([entry.index, entry.term])
}

fn entry_list(entries: &[EntryId]) -> Json {
    entries.iter().copied().map(entry).collect()
}
