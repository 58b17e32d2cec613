//! Formats writes, responses and entries for a counterexample.

use std::fmt::{self, Display, Formatter};

use plimsoll::clock::UnixMillis;
use plimsoll::entry::{Condition, Entry, Version};

use super::write::{KEYS, Response, Step, StepKind, StepResult, Write};

/// Formats a version as epoch and revision, such as `version 1-2`.
pub fn version(version: Version) -> String {
    format!("version {}", version.to_string().trim_start_matches('0'))
}

/// Formats an entry. Its value is the number of the put that stored it, or a sum.
pub fn entry(entry: &Entry) -> String {
    format!("{} = {:?} with {}", entry.key, entry.value, lifetime(entry.version, entry.expires_at))
}

pub fn list(items: impl IntoIterator<Item = String>) -> String {
    let text = items.into_iter().collect::<Vec<_>>().join(" and ");
    if text.is_empty() { "nothing".to_owned() } else { text }
}

fn lifetime(of: Version, deadline: Option<UnixMillis>) -> String {
    version(of) + &deadline.map_or(String::new(), |time| format!(" until {} ms", time.0))
}

impl Display for Write {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let step = |step: &Step| {
            let key = &KEYS[step.key].1;
            let action = match step.kind {
                StepKind::Put => format!("put {key}"),
                StepKind::Lease => format!("put {key} for 1 ms"),
                StepKind::Delete => format!("delete {key}"),
                StepKind::Check => format!("keep {key}"),
                StepKind::Increment { by, has_ttl, keeps_deadline } => {
                    let ttl = if has_ttl { " for 1 ms" } else { "" };
                    let deadline = if keeps_deadline { ", keeping its deadline" } else { "" };
                    format!("add {by} to {key}{ttl}{deadline}")
                }
            };
            match step.condition {
                Condition::None => action,
                Condition::Absent => format!("{action} if absent"),
                Condition::Version(required) => format!("{action} if {}", version(required)),
            }
        };
        let prefix = if self.makes_room { "make room, then " } else { "" };
        write!(f, "{prefix}{}", list(self.steps.iter().map(step)))
    }
}

impl Display for Response {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let result = |result: &StepResult| match *result {
            StepResult::Put(version, deadline) => lifetime(version, deadline),
            StepResult::Deleted(true) => "deleted".to_owned(),
            StepResult::Deleted(false) => "already absent".to_owned(),
            StepResult::Checked => "kept".to_owned(),
            StepResult::Incremented { sum, version, deadline } => {
                format!("{sum} with {}", lifetime(version, deadline))
            }
        };
        match self {
            Self::Executed(results) => f.write_str(&list(results.iter().map(result))),
            Self::ConditionFailed { kind, current, step } => {
                let found = current.map_or("no entry".to_owned(), version);
                let place = step.map_or(String::new(), |step| format!(" in step {step}"));
                write!(f, "{} (found {found}{place})", kind.as_str())
            }
            Self::SessionExpired => f.write_str("session expired"),
            Self::SequenceRejected => f.write_str("sequence number rejected"),
        }
    }
}
