//! Limits for the number of writes and faults.

use std::fmt;
use std::str::FromStr;

use crate::group::{format_bounds, parse_bounds};

pub const NAMES: &str = "clients, keys, writes, conditions, leases, deletes, transactions, delays, \
    retries, duplicates, abandons, ticks, rewinds, removals, restores, evictions, snapshots or damage";

/// The size of a model. Most fields limit how often an event happens in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Number of clients.
    pub clients: u8,
    /// Number of keys, at most 3.
    pub keys: u8,
    /// Writes of all kinds. The next four fields limit how many of them are not plain puts.
    pub writes: u8,
    /// Writes with a condition.
    pub conditions: u8,
    /// Writes with a time to live.
    pub leases: u8,
    /// Writes that delete a key.
    pub deletes: u8,
    /// Transactions on the first two keys.
    pub transactions: u8,
    /// Writes whose messages can be delayed or lost. Each other write finishes in one event.
    pub delays: u8,
    /// Requests that a client sends again after a timeout.
    pub retries: u8,
    /// Requests that the network delivers again.
    pub duplicates: u8,
    /// Writes that a client gives up with an unknown outcome.
    pub abandons: u8,
    /// Steps of the leader's clock, forward by 1 ms.
    pub ticks: u8,
    /// Steps of the leader's clock, back by 1 ms.
    pub rewinds: u8,
    /// Commands that remove expired entries, including writes that do so to make room.
    pub removals: u8,
    /// Restores of the store. A run takes at most one backup, and each restore returns to it.
    pub restores: u8,
    /// Sessions that other clients open. Unless this is 0, the store has room for only one session
    /// per client of the model.
    pub evictions: u8,
    /// Unless 0, the checker saves and loads a snapshot in every state.
    pub snapshots: u8,
    /// Unless 0, the checker also damages each byte of that snapshot in turn.
    pub damage: u8,
}

impl Bounds {
    /// One client puts one key three times, without faults.
    pub const BASE: Self = Self {
        clients: 1,
        keys: 1,
        writes: 3,
        conditions: 0,
        leases: 0,
        deletes: 0,
        transactions: 0,
        delays: 0,
        retries: 0,
        duplicates: 0,
        abandons: 0,
        ticks: 0,
        rewinds: 0,
        removals: 0,
        restores: 0,
        evictions: 0,
        snapshots: 0,
        damage: 0,
    };

    pub(super) fn field(&mut self, name: &str) -> Option<&mut u8> {
        Some(match name {
            "clients" => &mut self.clients,
            "keys" => &mut self.keys,
            "writes" => &mut self.writes,
            "conditions" => &mut self.conditions,
            "leases" => &mut self.leases,
            "deletes" => &mut self.deletes,
            "transactions" => &mut self.transactions,
            "delays" => &mut self.delays,
            "retries" => &mut self.retries,
            "duplicates" => &mut self.duplicates,
            "abandons" => &mut self.abandons,
            "ticks" => &mut self.ticks,
            "rewinds" => &mut self.rewinds,
            "removals" => &mut self.removals,
            "restores" => &mut self.restores,
            "evictions" => &mut self.evictions,
            "snapshots" => &mut self.snapshots,
            "damage" => &mut self.damage,
            _ => return None,
        })
    }

    pub(super) fn validate(self) -> Result<Self, String> {
        let problem = match self {
            Self { clients: 0, .. } => "clients=0: set 1 or more",
            Self { keys: 0 | 4.., .. } => "keys: the model has three keys; set 1 to 3",
            Self { keys: 1, transactions: 1.., .. } => "transactions need two keys; set keys=2",
            Self { snapshots: 0, damage: 1.., .. } => "damage needs a snapshot; set snapshots=1",
            _ => return Ok(self),
        };
        Err(problem.to_owned())
    }
}

impl FromStr for Bounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::BASE;
        parse_bounds(text, NAMES, &mut bounds, Self::field)?;
        bounds.validate()
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, NAMES, *self, Self::BASE, Self::field)
    }
}
