//! Pairs each invocation with the next completion of the same process.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value as Json;

use crate::adapters::history::lines::line_error;
use crate::core::types::error::Result;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Invoke,
    Ok,
    /// The operation had no effect, for any reason.
    Fail,
    /// A compare-and-set found another value.
    Mismatch,
    /// The outcome is unknown.
    Info,
}

/// The kind of an operation. `Get`, `Put` and `Append` belong to Porcupine's key-value format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Read,
    Write,
    Cas,
    Get,
    Put,
    Append,
}

impl Function {
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Cas, Self::Get, Self::Put, Self::Append];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Cas => "cas",
            Self::Get => "get",
            Self::Put => "put",
            Self::Append => "append",
        }
    }

    pub const fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::Get)
    }
}

#[derive(Debug)]
pub(super) struct Event {
    pub line: usize,
    pub process: u32,
    pub status: Status,
    pub function: Function,
    pub key: Option<Json>,
    pub value: Json,
}

impl Event {
    /// Returns true if the value is the argument of a write, or the result of a read.
    pub fn needs_value(&self) -> bool {
        self.status == if self.function.is_read() { Status::Ok } else { Status::Invoke }
    }

    /// Returns true if the check reads the value. The argument of a read may contain its key.
    pub fn uses_value(&self) -> bool {
        self.needs_value() || self.status == Status::Invoke
    }
}

/// An invocation and its completion. Their times are their positions among all events.
#[derive(Debug)]
pub(super) struct Operation {
    pub invocation: Event,
    pub invoked_at: u64,
    pub completion: Option<Event>,
    pub completed_at: Option<u64>,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { line, process, function, key, value, .. } = &self.invocation;
        match &self.completion {
            Some(end) => write!(f, "process {process}, lines {line} to {}: ", end.line)?,
            None => write!(f, "process {process}, line {line}: ")?,
        }
        f.write_str(function.name())?;
        // The argument of a read matters only if it is a tuple with a key.
        let value = Some(value).filter(|value| !function.is_read() || value.is_array());
        for argument in key.iter().chain(value) {
            write!(f, " {argument}")?;
        }
        match self.completion.as_ref().map(|end| (end.status, &end.value)) {
            Some((Status::Ok, Json::Null)) if function.is_read() => f.write_str(" -> nil"),
            Some((Status::Ok, value)) if function.is_read() => write!(f, " -> {value}"),
            Some((Status::Ok, _)) => f.write_str(" -> ok"),
            Some((Status::Fail | Status::Mismatch, _)) => f.write_str(" -> fail"),
            _ => f.write_str(" -> unknown"),
        }
    }
}

#[derive(Default)]
pub(super) struct Pairing {
    pub operations: Vec<Operation>,
    /// For each process, the index of its operation that has not completed.
    running: BTreeMap<u32, usize>,
    event_count: u64,
    /// The field `index` of the latest event that had one.
    last_index: Option<u64>,
}

impl Pairing {
    /// Checks that an event's field `index` agrees with the position of the event in its file.
    pub fn check_index(&mut self, index: u64, line: usize) -> Result<()> {
        match self.last_index.replace(index).filter(|last| *last > index) {
            Some(last) => {
                Err(line_error(line, format!("index {index} follows {last}; sort the events")))
            }
            None => Ok(()),
        }
    }

    pub fn add(&mut self, event: Event) -> Result<()> {
        self.event_count += 1;
        let error =
            |problem| line_error(event.line, format!("process {} {problem}", event.process));
        let running = self.running.remove(&event.process).map(|index| &mut self.operations[index]);
        match (event.status, running) {
            (Status::Invoke, None) => {
                self.running.insert(event.process, self.operations.len());
                self.operations.push(Operation {
                    invocation: event,
                    invoked_at: self.event_count,
                    completion: None,
                    completed_at: None,
                });
            }
            (Status::Invoke, Some(Operation { invocation: Event { line, .. }, .. })) => {
                return Err(error(format!("has not completed its operation of line {line}")));
            }
            (_, None) => return Err(error("completes an operation without invoking it".into())),
            (_, Some(operation)) => {
                let Event { line, function, key, .. } = &operation.invocation;
                if *function != event.function || (event.key.is_some() && event.key != *key) {
                    return Err(error(format!("invoked another operation in line {line}")));
                }
                operation.completion = Some(event);
                operation.completed_at = Some(self.event_count);
            }
        }
        Ok(())
    }
}
