//! The options of a test.

use std::collections::BTreeMap;

use super::run::{Bounds, FAULTS, Rules, WAIT_MS_MAX};
use crate::core::types::error::{Error, Result};

/// Start of the text of a schedule. A schedule counts moves, so the number must grow whenever the moves change.
pub(super) const SCHEDULE_PREFIX: &str = "3-";

/// The options of a test.
#[derive(Clone)]
pub struct Options {
    pub(super) bounds: Bounds,
    pub(super) rules: Rules,
    /// The only run to make: the index of the move at each depth where it is not 0.
    pub(super) replay: Option<BTreeMap<usize, usize>>,
}

impl Options {
    /// Checks the options as a script gives them. A bound may be infinite.
    ///
    /// # Errors
    /// `INVALID` with the name of the wrong option.
    pub fn new(
        faults: f64,
        preemptions: f64,
        without: &[String],
        replay: Option<&str>,
    ) -> Result<Self> {
        let count = |name: &str, number: f64| match number >= 0.0 && number.floor() == number {
            true => Ok(number as u32),
            false => Err(Error::invalid(format!("{name}: {number} is not a count; set 0 or more"))),
        };
        if let Some(name) = without.iter().find(|name| !FAULTS.contains(&name.as_str())) {
            return Err(Error::invalid(format!(
                "without: {name:?} is not a fault; they are {}",
                FAULTS.join(", ")
            )));
        }
        let without = FAULTS.map(|fault| without.iter().any(|name| name == fault));
        let bounds = Bounds {
            faults: count("faults", faults)?,
            preemptions: count("preemptions", preemptions)?,
            without,
        };
        Ok(Self {
            bounds,
            rules: Rules::default(),
            replay: replay.map(parse_schedule).transpose()?,
        })
    }

    /// Sets the longest time of a call and of a pause, in seconds. Both may be infinite.
    ///
    /// # Errors
    /// `INVALID` with the name of the wrong option.
    pub fn with_times(mut self, latency: f64, longest_pause: f64) -> Result<Self> {
        let milliseconds = |name: &str, seconds: f64| match seconds {
            0.0.. => Ok(((seconds * 1e3).round() as u64).min(WAIT_MS_MAX)),
            _ => Err(Error::invalid(format!(
                "{name}: {seconds} is not a time; set 0 or more seconds"
            ))),
        };
        self.rules.latency_ms = milliseconds("latency", latency)?;
        self.rules.pause_ms_max =
            Some(milliseconds("longest_pause", longest_pause)?).filter(|ms| *ms < WAIT_MS_MAX);
        Ok(self)
    }
}

/// Parses a schedule such as `3-2.1-7.3`, which makes the move 1 at the depth 2 and the move 3 at the depth 7.
fn parse_schedule(text: &str) -> Result<BTreeMap<usize, usize>> {
    let parse_turn = |turn: &str| {
        let (depth, index) = turn.split_once('.')?;
        Some((depth.parse().ok()?, index.parse().ok()?))
    };
    let turns = text.trim().strip_prefix(SCHEDULE_PREFIX);
    turns.and_then(|turns| turns.split('-').map(parse_turn).collect()).ok_or_else(|| {
        Error::invalid(format!(
            "replay: {text:?} is not a schedule of this release; run the test without it, and copy \
             the schedule of the failure, which starts with {SCHEDULE_PREFIX}"
        ))
    })
}
