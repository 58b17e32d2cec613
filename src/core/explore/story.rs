//! A run in words.

use std::collections::BTreeSet;

use super::call::{Answer, Call, Operation, Reply, StoreId};
use super::stores::{KEYSPACE, Stores};
use crate::core::kv::{Action, Command, CommandResult, QualifiedKey, Write, WriteResult};
use crate::core::types::entry::Condition;
use crate::core::types::value::Encoded;

const VALUE_CHARS_MAX: usize = 60;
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
    let stores = BTreeSet::from_iter(lines.iter().filter_map(|line| line.store.as_ref()));
    let width = |part: fn(&Line) -> &String| lines.iter().map(|it| part(it).chars().count()).max();
    let (actors, sites) = (width(|it| &it.actor).unwrap_or(0), width(|it| &it.site).unwrap_or(0));
    let (mut texts, mut left_out) = (Vec::new(), 0);
    for (index, Line { actor, site, store, text, fault, .. }) in lines.iter().enumerate() {
        if index >= LINES_MAX / 2 && index + LINES_MAX / 2 < lines.len() && fault.is_none() {
            left_out += 1;
            continue;
        } else if left_out > 0 {
            texts.push(format!("… {} more lines", std::mem::take(&mut left_out)));
        }
        let store = store.iter().filter(|_| stores.len() > 1).map(|id| format!("{id}  "));
        let fault = fault.iter().map(|fault| format!("   FAULT: {fault}"));
        let rest: String = store.chain([text.clone()]).chain(fault).collect();
        texts.push(format!("{actor:actors$}  {site:sites$}  {}", rest.trim_start()));
    }
    texts
}

pub fn seconds(milliseconds: u64) -> String {
    format!("{} s", milliseconds as f64 / 1e3)
}

/// Describes the calls to one store.
pub struct Teller<'a> {
    pub stores: &'a Stores,
    pub store: Option<StoreId>,
}

impl Teller<'_> {
    pub fn request(&self, call: &Call, method: &str) -> String {
        let lock = |verb: &str, lock: &usize| {
            format!("{verb} {}", self.key(&self.stores.locks[*lock].key))
        };
        let prefix =
            |verb: &str, prefix| format!("{verb} {}", self.name(&String::from_utf8_lossy(prefix)));
        let text = match &call.operation {
            Operation::Read(key) if matches!(method, "get" | "entry" | "has") => {
                format!("{method} {}", self.key(key))
            }
            Operation::Read(key) => format!("read {}", self.key(key)),
            Operation::List(query) => prefix("list", &query.prefix),
            Operation::Write(command) if method == "set" => {
                self.command(command).replacen("put", "set", 1)
            }
            Operation::Write(command) => self.command(command),
            Operation::Resolve(doubt) => {
                format!("resolve {}", self.command(&self.stores.doubts[*doubt].command))
            }
            Operation::Watch(start) => prefix("watch", start),
            Operation::Next(start, _) => prefix("next of", start),
            Operation::Lock { key, .. } => format!("lock {}", self.key(key)),
            Operation::Release(number) => lock("release", number),
            Operation::IsHeld(number) => lock("is_held", number),
            Operation::Lost(number) => lock("lost", number),
            Operation::Sleep => {
                format!("sleep {}", call.wait_ms.map_or("for ever".to_owned(), seconds))
            }
            Operation::Now => "now".to_owned(),
            Operation::Step(label) => format!("step {label:?}"),
        };
        let has_parts = matches!(method, "update" | "increment") || method.ends_with("_many");
        if has_parts { format!("{method}: {text}") } else { text }
    }

    /// Returns the answer with an arrow, or nothing for a plain success.
    pub fn answer(&self, call: &Call, method: &str, answer: &Answer) -> String {
        let (machine, now) = match answer {
            Ok(Reply::Stale(replica, time)) => (Some(&**replica), *time),
            _ => (self.store.map(|store| self.stores.machine(store)), self.stores.now()),
        };
        let text = match (&call.operation, answer, machine) {
            (_, Err(error), _) => error.kind().as_str().to_owned(),
            (_, Ok(Reply::Written(_, CommandResult::Refused(it))), _) => {
                it.to_error("").kind().as_str().to_owned()
            }
            (_, Ok(Reply::Written(_, CommandResult::Written(WriteResult::Deleted(false)))), _) => {
                "absent".to_owned()
            }
            (_, Ok(Reply::Written(_, result)), _) if let Some((_, sum)) = result.sum() => {
                sum.to_string()
            }
            (_, Ok(Reply::Locked { token, .. }), _) => format!("token {token}"),
            (Operation::Read(key), _, Some(machine)) => {
                let record = machine.stored(key).filter(|record| record.is_live(now));
                match record {
                    _ if method == "has" => record.is_some().to_string(),
                    Some(record) => self.value(&record.value),
                    None => "absent".to_owned(),
                }
            }
            (Operation::List(query), _, Some(machine)) => {
                let page = machine.list(KEYSPACE, query, now);
                shortened(format!(
                    "[{}]",
                    Vec::from_iter(page.items.iter().map(|it| self.key(&it.0))).join(", ")
                ))
            }
            (Operation::Next(prefix, after), _, Some(machine)) => {
                let mut events = machine
                    .changes_after(*after)
                    .into_iter()
                    .flatten()
                    .flat_map(|it| it.events.iter());
                let event = events.find(|event| event.key.key().as_bytes().starts_with(prefix));
                event.map_or("Timeout".to_owned(), |it| {
                    format!("{} {}", it.kind.as_str(), self.key(&it.key))
                })
            }
            (Operation::IsHeld(lock), ..) => self.stores.end_of_lock(*lock).is_none().to_string(),
            (Operation::Lost(lock), ..) => {
                self.stores.end_of_lock(*lock).unwrap_or("still held").to_owned()
            }
            (Operation::Now, ..) => format!("start + {} s", self.stores.elapsed_us() as f64 / 1e6),
            _ => return String::new(),
        };
        format!(" -> {text}")
    }

    pub fn command(&self, command: &Command) -> String {
        let write = |write: &Write| {
            let key = self.key(write.key());
            let condition = if write.condition() == Condition::Absent { " if absent" } else { "" };
            match write {
                Write::Put { value, ttl, .. } => {
                    let ttl = ttl.map(|ttl| format!(" for {}", seconds(ttl.as_ms())));
                    format!(
                        "put {key} = {}{condition}{}",
                        self.value(value),
                        ttl.unwrap_or_default()
                    )
                }
                Write::Delete { .. } => format!("delete {key}"),
                Write::Check { .. } => format!("check {key}{condition}"),
            }
        };
        match &command.action {
            action if let Some((key, increment)) = action.increment() => {
                format!("add {} to {}", increment.by, self.key(key))
            }
            Action::Write { write: single, .. } => write(single),
            action => {
                let rest = (action.writes().len() > 4).then(|| "…".to_owned());
                format!(
                    "transact {}",
                    Vec::from_iter(action.writes().iter().take(4).map(write).chain(rest))
                        .join(", ")
                )
            }
        }
    }

    pub fn key(&self, key: &QualifiedKey) -> String {
        self.name(key.key())
    }

    fn is_for_kv(&self) -> bool {
        self.store.is_some_and(|store| self.stores.models[store].is_for_kv)
    }

    /// Quotes a key. `KV` starts it with its namespace in hexadecimal digits.
    fn name(&self, key: &str) -> String {
        let in_namespace =
            key.split_once('/').filter(|_| self.is_for_kv()).and_then(|(digits, key)| {
                let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
                let namespace: Vec<_> =
                    (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
                Some(format!("{}/{key}", String::from_utf8_lossy(&namespace)))
            });
        shortened(format!("{:?}", in_namespace.as_deref().unwrap_or(key)))
    }

    fn value(&self, value: &Encoded) -> String {
        let value = value.decode();
        let bytes = value.as_table().filter(|_| self.is_for_kv()).and_then(|it| it.get("bytes"));
        shortened(format!("{:?}", bytes.unwrap_or(&value)))
    }
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
