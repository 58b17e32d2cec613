//! Limits that keep the number of states finite.

use std::fmt;
use std::str::FromStr;

use crate::group::{format_bounds, parse_bounds};

/// Limits for the calls and faults of a run, and the sizes of batches and segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Batches that append or overwrite entries, vote, or commit.
    pub batches: u8,
    /// Snapshots, taken by the node or received from the leader.
    pub snapshots: u8,
    /// Spare segments that the node creates.
    pub spares: u8,
    /// Writes of the identity file.
    pub identities: u8,
    /// Crashes of the process.
    pub crashes: u8,
    /// Disk operations that fail.
    pub errors: u8,
    /// Power losses. Each follows a crash or an error.
    pub power_losses: u8,
    /// Bytes that the disk damages.
    pub damages: u8,
    /// Most entries in one batch. A batch has one sector for each entry.
    pub entries: u8,
    /// Sectors that a segment has for batches.
    pub sectors: u8,
}

impl Bounds {
    /// No calls and no faults, with the default sizes.
    pub const NONE: Self = Self {
        batches: 0,
        snapshots: 0,
        spares: 0,
        identities: 0,
        crashes: 0,
        errors: 0,
        power_losses: 0,
        damages: 0,
        entries: 2,
        sectors: 3,
    };

    fn field_by_name(&mut self, name: &str) -> Option<&mut u8> {
        Some(match name {
            "batches" => &mut self.batches,
            "snapshots" => &mut self.snapshots,
            "spares" => &mut self.spares,
            "identities" => &mut self.identities,
            "crashes" => &mut self.crashes,
            "errors" => &mut self.errors,
            "power_losses" => &mut self.power_losses,
            "damages" => &mut self.damages,
            "entries" => &mut self.entries,
            "sectors" => &mut self.sectors,
            _ => return None,
        })
    }
}

const BOUND_NAMES: &str = "batches, snapshots, spares, identities, crashes, errors, power_losses, \
    damages, entries or sectors";

impl FromStr for Bounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::NONE;
        parse_bounds(text, BOUND_NAMES, &mut bounds, Self::field_by_name)?;
        if bounds.entries == 0 || bounds.sectors == 0 {
            return Err(format!(
                "{text:?}: no room for an entry; set entries and sectors to 1 or more"
            ));
        }
        Ok(bounds)
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, BOUND_NAMES, *self, Self::NONE, Self::field_by_name)
    }
}
