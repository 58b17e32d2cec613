//! Reads the register histories of Jepsen and Porcupine.
//!
//! All formats list *events*: a process invokes an operation, and later completes it as `ok`, `fail`
//! or `info` (unknown). The order of the events is the time. `edn` and `events` parse the formats,
//! `operations` pairs the events, and `calls` turns each pair into a call.

mod calls;
mod edn;
mod events;
mod operations;

use std::io::BufRead;

use super::lines::Lines;
use crate::check::history::Call;
use crate::check::search::ValueHistory;
use crate::error::Result;
use operations::{Operation, Pairing};

/// The way in which a file writes its events.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    Edn,
    JsonLines,
    TextLog,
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
        match index.and_then(|index| self.operations.get(index)) {
            Some(operation) => format!("call {}, {operation}", call.id),
            None => call.to_string(),
        }
    }
}

pub(super) fn read(mut lines: Lines<impl BufRead>, syntax: Syntax) -> Result<JepsenHistory> {
    let mut pairing = Pairing::default();
    match syntax {
        Syntax::Edn => events::read_edn(&mut lines, &mut pairing)?,
        Syntax::JsonLines => events::read_json_lines(&mut lines, &mut pairing)?,
        Syntax::TextLog => events::read_text_log(&mut lines, &mut pairing)?,
    }
    let operations = pairing.operations;
    Ok(JepsenHistory { calls: calls::convert(&operations)?, operations })
}
