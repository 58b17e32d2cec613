//! Programs and their text form, such as `put-ttl a; wait; put a if-absent | get a`.
//!
//! A semicolon separates steps, and a bar separates concurrent clients. `docs/fuzzing.md` lists the steps.

use std::fmt;
use std::str::FromStr;

use super::driver::Capabilities;
use super::promise::{Promise, Promises};

pub const CLIENTS_MAX: usize = 4;
/// Maximum number of steps of one client.
const STEPS_MAX: usize = 100;
pub const KEYS: [char; 3] = ['a', 'b', 'c'];

/// Steps of one or more clients, which run concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub clients: Vec<Vec<Step>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Get(char),
    Write(Write),
    /// Writes to different keys, which succeed or fail together.
    Transact(Vec<Write>),
    List {
        limit: usize,
        after: Option<char>,
    },
    /// Sends the client's previous write again, with the same condition and a new value.
    Retry,
    /// Lets the time of a short TTL pass.
    Wait,
    /// Lets half of that time pass.
    WaitHalf,
    /// Sets the store's clock back until the next wait, as if a leader with a slow clock took over.
    /// No answer may change, because the time of a store never goes back.
    ClockBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    pub action: Action,
    pub key: char,
    pub condition: Option<Requirement>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Put,
    /// A put whose entry expires during a [`Step::Wait`].
    PutWithTtl,
    /// A put whose entry expires long after the program.
    PutWithLongTtl,
    Delete,
    /// Only tests the condition. Occurs only in transactions.
    Check,
}

/// Condition of a write, in terms of the versions of the key that the client has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    Absent,
    LatestVersion,
    /// The version before the latest one.
    OlderVersion,
    /// The latest version, altered so that it belongs to another store.
    ForeignVersion,
}

const ACTION_WORDS: [(Action, &str); 5] = [
    (Action::Put, "put"),
    (Action::PutWithTtl, "put-ttl"),
    (Action::PutWithLongTtl, "put-long-ttl"),
    (Action::Delete, "delete"),
    (Action::Check, "check"),
];

const REQUIREMENT_WORDS: [(Requirement, &str); 4] = [
    (Requirement::Absent, "if-absent"),
    (Requirement::LatestVersion, "if-latest"),
    (Requirement::OlderVersion, "if-older"),
    (Requirement::ForeignVersion, "if-foreign"),
];

impl Program {
    pub fn step_count(&self) -> usize {
        self.clients.iter().map(Vec::len).sum()
    }

    pub const fn has_one_client(&self) -> bool {
        self.clients.len() == 1
    }

    /// Returns false if the program only waits or retries, and so sends no request.
    pub(super) fn has_request(&self) -> bool {
        let is_request = |step: &Step| {
            !matches!(step, Step::Retry | Step::Wait | Step::WaitHalf | Step::ClockBack)
        };
        self.clients.iter().flatten().any(is_request)
    }

    /// Returns the first step that needs an operation which the store lacks.
    pub(super) fn unsupported_step(&self, store: &Capabilities) -> Option<&Step> {
        self.clients.iter().flatten().find(|step| !step.is_supported_by(store))
    }

    /// Returns the keys that the program may create.
    pub(super) fn written_keys(&self) -> impl Iterator<Item = char> {
        KEYS.into_iter().filter(|key| {
            let mut writes = self.clients.iter().flatten().flat_map(Step::writes);
            writes.any(|write| write.key == *key && write.action.is_put())
        })
    }
}

impl Step {
    fn writes(&self) -> &[Write] {
        match self {
            Self::Write(write) => std::slice::from_ref(write),
            Self::Transact(writes) => writes,
            _ => &[],
        }
    }

    pub(super) fn is_supported_by(&self, store: &Capabilities) -> bool {
        let has_operation = match self {
            Self::Get(_) | Self::Write(_) | Self::Retry => true,
            Self::Transact(writes) => {
                store.promises.has(Promise::Transactions)
                    && (store.reports_deletes
                        || writes.iter().all(|it| it.action != Action::Delete))
            }
            Self::List { .. } => store.promises.has(Promise::Lists),
            Self::Wait | Self::WaitHalf => store.expiry.is_some(),
            Self::ClockBack => store.expiry.is_some_and(|expiry| expiry.has_simulated_clock),
        };
        has_operation && self.writes().iter().all(|write| write.is_supported_by(store))
    }
}

impl Write {
    /// Returns true if the store makes every promise that the answer to the write depends on.
    const fn is_supported_by(self, store: &Capabilities) -> bool {
        use Promise::*;
        let for_action: &[_] = match self.action {
            Action::Delete if !store.deletes => return false,
            Action::PutWithTtl => &[NoEarlyExpiry, NoLateExpiry],
            Action::PutWithLongTtl => &[LongTtl],
            Action::Put | Action::Delete | Action::Check => &[],
        };
        let for_condition: &[_] = match (self.condition, self.action) {
            (None, _) => &[],
            (Some(Requirement::ForeignVersion), _) if !store.rejects_foreign_versions => {
                return false;
            }
            (Some(Requirement::Absent), _) => &[Create],
            (Some(_), Action::Delete) => &[ConditionalDelete, AbsentKey],
            (Some(_), _) => &[CompareAndSet, OldVersion, AbsentKey],
        };
        store.promises.has_all(Promises::of(for_action).and(Promises::of(for_condition)))
    }

    /// Returns false for a check without a condition, and for a delete of a key that must be absent.
    pub(super) const fn is_valid(self) -> bool {
        !matches!(
            (self.action, self.condition),
            (Action::Check, None) | (Action::Delete, Some(Requirement::Absent))
        )
    }
}

impl Action {
    pub(super) const fn is_put(self) -> bool {
        !matches!(self, Self::Delete | Self::Check)
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clients: Vec<_> = self.clients.iter().map(|steps| joined(steps, "; ")).collect();
        f.write_str(&clients.join(" | "))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(key) => write!(f, "get {key}"),
            Self::Write(write) => write.fmt(f),
            Self::Transact(writes) => write!(f, "transact {}", joined(writes, ", ")),
            Self::List { limit, after: None } => write!(f, "list {limit}"),
            Self::List { limit, after: Some(key) } => write!(f, "list {limit} after {key}"),
            Self::Retry => f.write_str("retry"),
            Self::Wait => f.write_str("wait"),
            Self::WaitHalf => f.write_str("wait half"),
            Self::ClockBack => f.write_str("clock back"),
        }
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", word_for(&ACTION_WORDS, self.action), self.key)?;
        match self.condition {
            Some(condition) => write!(f, " {}", word_for(&REQUIREMENT_WORDS, condition)),
            None => Ok(()),
        }
    }
}

impl FromStr for Program {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let clients: Vec<_> = text.split('|').map(parse_steps).collect::<Result<_, _>>()?;
        if clients.len() > CLIENTS_MAX {
            return Err(format!("{} clients; use at most {CLIENTS_MAX}", clients.len()));
        }
        Ok(Self { clients })
    }
}

fn parse_steps(text: &str) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    for step_text in text.split(';').map(str::trim).filter(|text| !text.is_empty()) {
        let step = parse_step(step_text).ok_or_else(|| {
            format!("{step_text:?} is not a step; write steps such as `put a if-absent; get a`")
        })?;
        steps.push(step);
    }
    if !(1..=STEPS_MAX).contains(&steps.len()) {
        return Err(format!("a client has {} steps; use 1 to {STEPS_MAX}", steps.len()));
    }
    Ok(steps)
}

fn parse_step(text: &str) -> Option<Step> {
    let parse_limit =
        |word: &str| word.parse().ok().filter(|limit| (1..=KEYS.len()).contains(limit));
    let words: Vec<_> = text.split_whitespace().collect();
    Some(match words[..] {
        ["get", key] => Step::Get(parse_key(key)?),
        ["list", limit] => Step::List { limit: parse_limit(limit)?, after: None },
        ["list", limit, "after", key] => {
            Step::List { limit: parse_limit(limit)?, after: Some(parse_key(key)?) }
        }
        ["retry"] => Step::Retry,
        ["wait"] => Step::Wait,
        ["wait", "half"] => Step::WaitHalf,
        ["clock", "back"] => Step::ClockBack,
        ["transact", ..] => Step::Transact(parse_transaction(text.strip_prefix("transact")?)?),
        _ => Step::Write(parse_write(text).filter(|write| write.action != Action::Check)?),
    })
}

fn parse_transaction(text: &str) -> Option<Vec<Write>> {
    let writes: Vec<_> = text.split(',').map(parse_write).collect::<Option<_>>()?;
    let is_repeated = |key| writes.iter().filter(|write| write.key == key).count() > 1;
    (!KEYS.into_iter().any(is_repeated)).then_some(writes)
}

fn parse_write(text: &str) -> Option<Write> {
    let words: Vec<_> = text.split_whitespace().collect();
    let (action, key, condition) = match words[..] {
        [action, key] => (action, key, None),
        [action, key, condition] => (action, key, Some(meaning_of(&REQUIREMENT_WORDS, condition)?)),
        _ => return None,
    };
    let write =
        Write { action: meaning_of(&ACTION_WORDS, action)?, key: parse_key(key)?, condition };
    write.is_valid().then_some(write)
}

fn parse_key(word: &str) -> Option<char> {
    word.parse().ok().filter(|key| KEYS.contains(key))
}

fn word_for<T: PartialEq>(words: &[(T, &'static str)], meaning: T) -> &'static str {
    words.iter().find(|(known, _)| *known == meaning).map_or("", |(_, word)| word)
}

fn meaning_of<T: Copy>(words: &[(T, &str)], word: &str) -> Option<T> {
    words.iter().find(|(_, known)| *known == word).map(|(meaning, _)| *meaning)
}

fn joined(items: &[impl fmt::Display], separator: &str) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}
