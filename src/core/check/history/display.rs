//! Text form of calls for the explanations of violations. Files use the format of `history::file`.

use std::fmt;

use super::{
    Call, CallResult, DeleteRequest, LogPosition, Observation, PutRequest, Request, ReturnValue,
};
use crate::core::check::spec::Rejection;
use crate::core::types::entry::{
    Condition, Entry, ListQuery, Operation, OperationResult, Page, Ttl, Version,
};

/// Maximum number of entries that are printed for the result of a `list` call.
const PRINTED_ENTRIES_MAX: usize = 8;

/// Writes the call on one line.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // For example: `call 3, client 1 at node 2, from 10 to 15: has "a" in apps -> true`
        let Self { id, client, node, called_at, .. } = self;
        write!(f, "call {id}, client {client} at node {node}, from {called_at} ")?;
        match (self.returned_at, &self.outcome) {
            (Some(at), CallResult::Ok(_) | CallResult::Failed(_)) => write!(f, "to {at}")?,
            (Some(at), CallResult::Unknown) => write!(f, "(given up at {at})")?,
            (None, _) => f.write_str("(no answer)")?,
        }

        write!(f, ": {} in {} -> {}", self.request, self.keyspace, self.outcome)?;
        if let Some(log_position) = self.log_position {
            write!(f, " [{log_position}]")?;
        }
        Ok(())
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {}, log time {}", self.index, self.log_time.0)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(key) => write!(f, "get {key:?}"),
            Self::Entry(key) => write!(f, "entry {key:?}"),
            Self::Has(key) => write!(f, "has {key:?}"),
            Self::Put(_) if let Some((key, increment)) = self.increment() => {
                let kept = if increment.keeps_deadline { ", keeping its deadline" } else { "" };
                write!(f, "add {} to {key:?}{}{kept}", increment.by, ttl_suffix(increment.ttl))
            }
            Self::Put(put) => {
                let PutRequest { key, value, ttl, condition } = put.as_ref();
                write!(
                    f,
                    "put {key:?} = {value:?}{}{}",
                    ttl_suffix(*ttl),
                    condition_suffix(*condition)
                )
            }
            Self::Delete(delete) => {
                let DeleteRequest { key, if_version } = delete.as_ref();
                let condition = if_version.map_or(Condition::None, Condition::Version);
                write!(f, "delete {key:?}{}", condition_suffix(condition))
            }
            Self::List(query) => {
                let ListQuery { prefix, after, .. } = query.as_ref();
                let (prefix, after) = (prefix.escape_ascii(), after.escape_ascii());
                write!(f, "list \"{prefix}\" after \"{after}\", at most {}", query.items_max())
            }
            Self::Transact(operations) => {
                let operations: Vec<_> = operations.iter().map(operation_text).collect();
                write!(f, "transact {{{}}}", operations.join("; "))
            }
        }
    }
}

/// Returns the text of an operation in a transaction, for example `put "a" = 1 if absent`.
fn operation_text(operation: &Operation) -> String {
    let condition = condition_suffix(operation.condition());
    match operation {
        Operation::Put { key, value, options } => {
            format!("put {key:?} = {value:?}{}{condition}", ttl_suffix(options.ttl))
        }
        Operation::Delete { key, .. } => format!("delete {key:?}{condition}"),
        Operation::Check { key, .. } => format!("check {key:?}{condition}"),
    }
}

/// Formats a time to live as a suffix, for example ` for 50 ms`.
fn ttl_suffix(ttl: Option<Ttl>) -> String {
    match ttl {
        Some(ttl) => format!(" for {} ms", ttl.as_ms()),
        None => String::new(),
    }
}

/// Formats a condition as a suffix, for example ` if absent`.
fn condition_suffix(condition: Condition) -> String {
    match condition {
        Condition::None => String::new(),
        Condition::Absent => " if absent".to_owned(),
        Condition::Version(version) => format!(" if version {version}"),
    }
}

impl fmt::Display for CallResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok(returned) => fmt::Display::fmt(returned, f),
            Self::Failed(rejection) => {
                let Rejection { kind, current, index } = rejection.as_ref();
                f.write_str(kind.constant())?;
                if let Some(index) = index {
                    write!(f, " of operation {index}")?;
                }
                if let Some(version) = current {
                    write!(f, " (version {version})")?;
                }
                Ok(())
            }
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

impl fmt::Display for ReturnValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry(observation) => fmt::Display::fmt(observation, f),
            Self::Present(is_present) => write!(f, "{is_present}"),
            Self::Page(page) => write_page(f, page),
            Self::Transacted(results) => {
                let results = results.iter().map(|result| match result {
                    OperationResult::Put(entry) => format!("version {}", entry.version),
                    OperationResult::Deleted(was_present) => was_present.to_string(),
                    OperationResult::Checked => "holds".to_owned(),
                });
                f.write_str(&results.collect::<Vec<_>>().join("; "))
            }
        }
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} (version {}", self.value, self.version)?;
        if let Some(deadline) = self.expires_at {
            write!(f, ", until {}", deadline.0)?;
        }
        f.write_str(")")
    }
}

/// Writes the first [`PRINTED_ENTRIES_MAX`] entries of a page, and the number of the others.
fn write_page(f: &mut fmt::Formatter<'_>, page: &Page) -> fmt::Result {
    let mut entries = Vec::new();
    for Entry { key, value, version, .. } in page.items.iter().take(PRINTED_ENTRIES_MAX) {
        entries.push(format!("{key:?} = {value:?} (version {version})"));
    }
    if page.items.len() > PRINTED_ENTRIES_MAX {
        entries.push(format!("and {} more", page.items.len() - PRINTED_ENTRIES_MAX));
    }
    let end = if page.has_more { ", …]" } else { "]" };
    write!(f, "[{}{end}", entries.join(", "))
}

/// Displays a version without its epoch, for example `v3`.
///
/// Error messages use this short form, because they also print the calls with full versions.
pub(crate) struct ShortVersion(pub Version);

impl fmt::Display for ShortVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Version::Unversioned => f.write_str("v0"),
            Version::Stamped { .. } => write!(f, "v{}", self.0),
            Version::Numbered { revision, .. } => write!(f, "v{revision}"),
        }
    }
}
