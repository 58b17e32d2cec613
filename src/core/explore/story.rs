//! A run in words: the text of each call and answer, and the layout of the lines.

use std::collections::BTreeSet;

use super::call::{Answer, Call, LockId, Operation, Reply, StoreId};
use super::stores::{KEYSPACE, Stores, next_event};
use crate::core::kv::{
    Action, Command, CommandResult, QualifiedKey, StateMachine, Write, WriteResult,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Condition;
use crate::core::types::hex;
use crate::core::types::value::Encoded;

/// A longer key or value loses its end.
const VALUE_CHARS_MAX: usize = 60;
/// A longer transaction loses its end.
const WRITES_MAX: usize = 4;
/// A longer story loses its middle.
const LINES_MAX: usize = 60;

/// The place of a call in the user's code.
#[derive(Clone, Default)]
pub struct Site {
    /// Such as `visits.lua:8`.
    pub line: String,
    /// Name of the method that the user has called, if it is known.
    pub method: String,
    /// True if the call comes from an installed library.
    pub is_in_library: bool,
}

/// One line of a story.
#[derive(Clone, Default)]
pub struct Line {
    pub at_ms: u64,
    /// Empty for an event of the whole system.
    pub actor: String,
    pub site: String,
    pub store: Option<String>,
    pub text: String,
    pub fault: Option<String>,
}

/// Aligns the lines. They name their stores only if there are several.
pub fn to_text(lines: &[Line]) -> Vec<String> {
    let stores: BTreeSet<_> = lines.iter().filter_map(|line| line.store.as_ref()).collect();
    let actor_width = lines.iter().map(|line| line.actor.chars().count()).max().unwrap_or(0);
    let site_width = lines.iter().map(|line| line.site.chars().count()).max().unwrap_or(0);

    let mut texts = Vec::new();
    let mut left_out = 0;
    for (index, line) in lines.iter().enumerate() {
        // A fault is never left out, because the failure depends on it.
        let is_in_middle = index >= LINES_MAX / 2 && index + LINES_MAX / 2 < lines.len();
        if is_in_middle && line.fault.is_none() {
            left_out += 1;
            continue;
        }
        if left_out > 0 {
            texts.push(format!("… {left_out} more lines"));
            left_out = 0;
        }

        let mut text = match &line.store {
            Some(store) if stores.len() > 1 => format!("{store}  {}", line.text),
            _ => line.text.clone(),
        };
        if let Some(fault) = &line.fault {
            text += &format!("   FAULT: {fault}");
        }
        let Line { actor, site, .. } = line;
        texts.push(format!("{actor:actor_width$}  {site:site_width$}  {}", text.trim_start()));
    }
    texts
}

pub fn seconds(milliseconds: u64) -> String {
    format!("{} s", milliseconds as f64 / 1e3)
}

/// Describes the calls to one store. A `method` is the name of what the user has called.
pub struct Teller<'a> {
    pub stores: &'a Stores,
    pub store: Option<StoreId>,
}

impl Teller<'_> {
    pub fn request(&self, call: &Call, method: &str) -> String {
        let text = match &call.operation {
            Operation::Read(key) if matches!(method, "get" | "entry" | "has") => {
                format!("{method} {}", self.key(key))
            }
            Operation::Read(key) => format!("read {}", self.key(key)),
            Operation::List(query) => format!("list {}", self.prefix(&query.prefix)),
            Operation::Write(command) if method == "set" => {
                self.command(command).replacen("put", "set", 1)
            }
            Operation::Write(command) => self.command(command),
            Operation::Resolve(doubt) => {
                format!("resolve {}", self.command(&self.stores.doubts[*doubt].command))
            }
            Operation::Watch(prefix) => format!("watch {}", self.prefix(prefix)),
            Operation::Next { prefix, .. } => format!("next of {}", self.prefix(prefix)),
            Operation::Lock(request) => format!("lock {}", self.key(&request.key)),
            Operation::Release(lock) => format!("release {}", self.lock(*lock)),
            Operation::IsHeld(lock) => format!("is_held {}", self.lock(*lock)),
            Operation::Lost(lock) => format!("lost {}", self.lock(*lock)),
            Operation::Sleep => {
                format!("sleep {}", call.wait_ms.map_or("for ever".to_owned(), seconds))
            }
            Operation::Now => "now".to_owned(),
            Operation::Step(label) => format!("step {label:?}"),
        };
        // These methods make several calls, none of which the user has written.
        let has_parts = matches!(method, "update" | "increment") || method.ends_with("_many");
        if has_parts { format!("{method}: {text}") } else { text }
    }

    /// Returns the answer with an arrow, or nothing for a plain success.
    pub fn answer(&self, call: &Call, method: &str, answer: &Answer) -> String {
        let text = match answer {
            Err(error) => Some(error.kind().as_str().to_owned()),
            Ok(Reply::Written(_, result)) => result_text(result),
            Ok(Reply::Locked { token, .. }) => Some(format!("token {token}")),
            Ok(Reply::Stale(replica, time)) => self.found(call, method, replica, *time),
            Ok(Reply::Done) => self.observed(call, method),
        };
        text.map_or(String::new(), |text| format!(" -> {text}"))
    }

    /// Describes what a call learns from the current state.
    fn observed(&self, call: &Call, method: &str) -> Option<String> {
        match call.operation {
            Operation::IsHeld(lock) => Some(self.stores.end_of_lock(lock).is_none().to_string()),
            Operation::Lost(lock) => {
                let end = self.stores.end_of_lock(lock);
                Some(end.map_or("still held", |end| end.as_str()).to_owned())
            }
            Operation::Now => Some(format!("start + {} s", self.stores.elapsed_us() as f64 / 1e6)),
            _ => self.found(call, method, self.stores.machine(self.store?), self.stores.now()),
        }
    }

    /// Describes what a read, a listing or a watch finds in a state machine.
    fn found(
        &self,
        call: &Call,
        method: &str,
        machine: &StateMachine,
        now: UnixMillis,
    ) -> Option<String> {
        Some(match &call.operation {
            Operation::Read(key) => {
                match machine.stored(key).filter(|record| record.is_live(now)) {
                    record if method == "has" => record.is_some().to_string(),
                    Some(record) => self.value(&record.value),
                    None => "absent".to_owned(),
                }
            }
            Operation::List(query) => {
                let page = machine.list(KEYSPACE, query, now);
                let keys: Vec<_> = page.items.iter().map(|(key, _)| self.key(key)).collect();
                shortened(format!("[{}]", keys.join(", ")))
            }
            Operation::Next { prefix, after } => match next_event(machine, prefix, *after) {
                Some((_, event)) => format!("{} {}", event.kind.as_str(), self.key(&event.key)),
                None => "Timeout".to_owned(),
            },
            _ => return None,
        })
    }

    fn command(&self, command: &Command) -> String {
        match &command.action {
            Action::Write { write, .. } => self.write(write),
            Action::Increment { key, increment, .. } => {
                format!("add {} to {}", increment.by, self.key(key))
            }
            transaction => {
                let writes = transaction.writes();
                let shown = writes.iter().take(WRITES_MAX);
                let mut parts: Vec<_> = shown.map(|write| self.write(write)).collect();
                if writes.len() > WRITES_MAX {
                    parts.push("…".to_owned());
                }
                format!("transact {}", parts.join(", "))
            }
        }
    }

    fn write(&self, write: &Write) -> String {
        let key = self.key(write.key());
        let condition = if write.condition() == Condition::Absent { " if absent" } else { "" };
        match write {
            Write::Put { value, ttl, .. } => {
                let ttl = ttl.map_or(String::new(), |ttl| format!(" for {}", seconds(ttl.as_ms())));
                format!("put {key} = {}{condition}{ttl}", self.value(value))
            }
            Write::Delete { .. } => format!("delete {key}"),
            Write::Check { .. } => format!("check {key}{condition}"),
        }
    }

    fn lock(&self, lock: LockId) -> String {
        self.key(&self.stores.locks[lock].key)
    }

    pub fn key(&self, key: &QualifiedKey) -> String {
        self.quoted(key.key())
    }

    fn prefix(&self, prefix: &[u8]) -> String {
        self.quoted(&String::from_utf8_lossy(prefix))
    }

    /// Quotes a key or a prefix as the user has written it.
    fn quoted(&self, key: &str) -> String {
        // `KV` starts a key with its namespace in hexadecimal digits.
        if self.is_for_kv()
            && let Some((digits, key)) = key.split_once('/')
            && let Some(namespace) = hex::decode(digits)
        {
            let key = format!("{}/{key}", String::from_utf8_lossy(&namespace));
            return shortened(format!("{key:?}"));
        }
        shortened(format!("{key:?}"))
    }

    fn value(&self, value: &Encoded) -> String {
        let value = value.decode();
        // `KV` wraps the user's value in a table with its metadata.
        let wrapped = value.as_table().and_then(|table| table.get("bytes"));
        let shown = wrapped.filter(|_| self.is_for_kv()).unwrap_or(&value);
        shortened(format!("{shown:?}"))
    }

    fn is_for_kv(&self) -> bool {
        self.store.is_some_and(|store| self.stores.models[store].is_for_kv)
    }
}

/// Describes the result of a write, unless it is a plain success.
fn result_text(result: &CommandResult) -> Option<String> {
    match result {
        CommandResult::Refused(rejection) => {
            Some(rejection.to_error("").kind().as_str().to_owned())
        }
        CommandResult::Written(WriteResult::Deleted(false)) => Some("absent".to_owned()),
        CommandResult::Incremented { sum, .. } => Some(sum.to_string()),
        _ => None,
    }
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
