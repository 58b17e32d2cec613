//! The options of a test, and the text of a schedule.

use std::collections::BTreeMap;

use super::run::{Bounds, Fault, Rules, WAIT_MS_MAX};
use crate::core::types::error::{Error, Result};

/// Start of the text of a schedule. A schedule counts moves, so the number must grow whenever the moves change.
const SCHEDULE_PREFIX: &str = "3-";

/// The moves of one run: the index of the move at each depth where it is not 0.
pub(super) type Schedule = BTreeMap<usize, usize>;

/// The options of a test.
#[derive(Clone)]
pub struct Options {
    pub(super) bounds: Bounds,
    pub(super) rules: Rules,
    /// The only run to make.
    pub(super) replay: Option<Schedule>,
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
        let mut left_out = [false; Fault::ALL.len()];
        for name in without {
            left_out[parse_fault(name)? as usize] = true;
        }
        let bounds = Bounds {
            faults: to_count("faults", faults)?,
            preemptions: to_count("preemptions", preemptions)?,
            left_out,
        };
        let replay = replay.map(parse_schedule).transpose()?;
        Ok(Self { bounds, rules: Rules::default(), replay })
    }

    /// Sets the longest time of a call and of a pause, in seconds. Both may be infinite.
    ///
    /// # Errors
    /// `INVALID` with the name of the wrong option.
    pub fn with_times(mut self, latency: f64, longest_pause: f64) -> Result<Self> {
        self.rules.latency_ms = to_milliseconds("latency", latency)?;
        let pause_ms = to_milliseconds("longest_pause", longest_pause)?;
        self.rules.pause_ms_max = (pause_ms < WAIT_MS_MAX).then_some(pause_ms);
        Ok(self)
    }
}

fn parse_fault(name: &str) -> Result<Fault> {
    Fault::ALL.into_iter().find(|fault| fault.as_str() == name).ok_or_else(|| {
        let names = Fault::ALL.map(Fault::as_str).join(", ");
        Error::invalid(format!("without: {name:?} is not a fault; they are {names}"))
    })
}

/// Converts a bound. Infinity becomes the greatest count.
fn to_count(option: &str, number: f64) -> Result<u32> {
    if number >= 0.0 && number.floor() == number {
        return Ok(number as u32);
    }
    Err(Error::invalid(format!("{option}: {number} is not a count; set 0 or more")))
}

fn to_milliseconds(option: &str, seconds: f64) -> Result<u64> {
    if seconds >= 0.0 {
        return Ok(((seconds * 1e3).round() as u64).min(WAIT_MS_MAX));
    }
    Err(Error::invalid(format!("{option}: {seconds} is not a time; set 0 or more seconds")))
}

/// Parses a schedule such as `3-2.1-7.3`, which makes the move 1 at the depth 2 and the move 3 at the depth 7.
fn parse_schedule(text: &str) -> Result<Schedule> {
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

/// Returns the text that [`parse_schedule`] reads.
pub(super) fn schedule_text(schedule: &Schedule) -> String {
    if schedule.is_empty() {
        return format!("{SCHEDULE_PREFIX}0.0");
    }
    let turns: Vec<_> = schedule.iter().map(|(depth, index)| format!("{depth}.{index}")).collect();
    format!("{SCHEDULE_PREFIX}{}", turns.join("-"))
}
