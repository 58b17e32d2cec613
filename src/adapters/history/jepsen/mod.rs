//! Reads the register histories of Jepsen and Porcupine.
//!
//! All formats list *events*: a process invokes an operation, and later completes it as `ok`, `fail`
//! or `info` (unknown). The order of the events is the time. `maps` reads events from JSON and
//! `edn`, and `text` from `history.txt` and logs. `events` checks their fields, and `kinds` names
//! the histories that are not of registers. `operations` pairs the events, and `calls` turns each
//! pair into a call.

mod calls;
mod edn;
mod events;
mod kinds;
mod maps;
mod operations;
mod text;

use std::io::BufRead;

use serde_json::Value as Json;

use super::lines::Lines;
use crate::core::check::history::{Call, Request};
use crate::core::check::search::ValueHistory;
use crate::core::types::error::Result;
use operations::{Operation, Pairing};

/// The id of the calls that write the initial value of each register, before all other calls.
pub(crate) const INITIAL_CALL: u64 = 0;

/// The way in which a file writes its events.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    /// Maps of EDN, or objects of JSON.
    Maps,
    /// One line with columns for each event.
    Text,
}

/// A history of registers, with the place of each call in its file.
#[derive(Debug)]
pub struct JepsenHistory {
    /// The calls, numbered from 1 in the order of their invocations.
    pub calls: ValueHistory,
    operations: Vec<Operation>,
}

impl JepsenHistory {
    /// Describes a call of this history in the terms of its file, for example
    /// `call 2, process 0, lines 3 to 5: cas [1,2] -> ok`.
    #[must_use]
    pub fn describe(&self, call: &Call) -> String {
        let index = usize::try_from(call.id).ok().and_then(|id| id.checked_sub(1));
        match (index.and_then(|index| self.operations.get(index)), &call.request) {
            (Some(operation), _) => format!("call {}, {operation}", call.id),
            (None, Request::Put(put)) if call.id == INITIAL_CALL => {
                format!("call {INITIAL_CALL}, the initial value: write {:?}", put.value)
            }
            (None, _) => call.to_string(),
        }
    }
}

pub(super) fn read(
    mut lines: Lines<impl BufRead>,
    syntax: Syntax,
    initial: Option<&Json>,
) -> Result<JepsenHistory> {
    let mut pairing = Pairing::default();
    match syntax {
        Syntax::Maps => maps::read(&mut lines, &mut pairing)?,
        Syntax::Text => text::read(&mut lines, &mut pairing)?,
    }
    let operations = pairing.operations;
    Ok(JepsenHistory { calls: calls::convert(&operations, initial)?, operations })
}

/// Parses one value in JSON or EDN.
#[cfg(feature = "cli")]
pub(crate) fn parse_value(text: &str) -> Option<Json> {
    serde_json::from_str(text).ok().or_else(|| match edn::first_value(text, 1) {
        Ok(Some((value, rest))) if rest.is_empty() => Some(value),
        _ => None,
    })
}
