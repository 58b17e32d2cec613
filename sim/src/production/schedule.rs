//! The faults of a run as data, and their file.
//!
//! ```text
//! plimsoll madsim schedule 1
//! seed 17
//! duration_ms 60000
//! slot 147: kill node=n1 seed=52e592b78170be39
//! ```
//!
//! A line such as `scenario programs` selects another scenario than `nodes`.
//!
//! The first seed gives the settings, the clients and the order of the tasks. Each fault has a seed
//! of its own for its details, so that it stays the same without the faults before it.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum as _;

use super::faults::{FaultKind, Scenario};
use crate::choices::{MADSIM_HEADER, content_lines};
use crate::names::{NodeName, parse_node};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub scenario: Scenario,
    pub seed: u64,
    /// Time after which all faults end, or None if the seed decides.
    pub duration_ms: Option<u64>,
    /// The faults in order, or None if the seed decides.
    pub faults: Option<Vec<Fault>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// Number of the time slot after which the fault begins.
    pub slot: u64,
    pub kind: FaultKind,
    pub host: u8,
    pub seed: u64,
}

impl Schedule {
    pub fn of_seed(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{MADSIM_HEADER}\nseed {}", self.seed)?;
        if self.scenario != Scenario::Nodes {
            writeln!(f, "scenario {}", self.scenario.name())?;
        }
        if let Some(duration_ms) = self.duration_ms {
            writeln!(f, "duration_ms {duration_ms}")?;
        }
        for Fault { slot, kind, host, seed } in self.faults.iter().flatten() {
            writeln!(f, "slot {slot}: {} node={} seed={seed:x}", kind.as_str(), NodeName(*host))?;
        }
        Ok(())
    }
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut lines = content_lines(text);
        if lines.next() != Some(MADSIM_HEADER) {
            return Err(format!("a schedule of madsim must begin with `{MADSIM_HEADER}`"));
        }
        let (mut seed, mut duration_ms, mut faults) = (None, None, Vec::new());
        let mut scenario = Scenario::Nodes;
        let mut parse = |line: &str| {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["scenario", name] => scenario = Scenario::from_str(name, false).ok()?,
                ["seed", number] => seed = Some(number.parse().ok()?),
                ["duration_ms", number] => duration_ms = Some(number.parse().ok()?),
                ["slot", slot, kind, node, seed] => faults.push(Fault {
                    slot: slot.strip_suffix(':')?.parse().ok()?,
                    kind: FaultKind::all().find(|known| known.as_str() == kind)?,
                    host: parse_node(node.strip_prefix("node=")?).ok()?,
                    seed: u64::from_str_radix(seed.strip_prefix("seed=")?, 16).ok()?,
                }),
                _ => return None,
            }
            Some(())
        };
        if let Some(line) = lines.find(|line| parse(line).is_none()) {
            return Err(format!(
                "{line:?} is neither a setting nor a fault such as `slot 30: kill node=n1 seed=7`"
            ));
        }
        let is_foreign =
            |fault: &&Fault| FaultKind::of_scenario(scenario).all(|it| it != fault.kind);
        if let Some(fault) = faults.iter().find(is_foreign) {
            return Err(format!("this scenario has no fault {}", fault.kind.as_str()));
        }
        Ok(Self {
            scenario,
            seed: seed.ok_or("the line `seed N` is missing")?,
            duration_ms,
            faults: Some(faults),
        })
    }
}
