//! Limits for the size of the model. The model checker tries every order of events within them.

use std::fmt;
use std::str::FromStr;

use crate::group::{format_bounds, parse_bounds};

/// The size of a model check: the number of replicas and keys, and how many puts and deletes
/// clients make.
///
/// Merges and restarts have no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bounds {
    /// Number of replicas, from 1 to 3.
    pub replicas: u8,
    /// Number of keys, 1 or 2.
    pub keys: u8,
    /// Number of puts whose values never expire.
    pub puts: u8,
    /// Number of puts whose values expire.
    pub expiring_puts: u8,
    /// Number of deletes.
    pub deletes: u8,
    /// If 1, replicas can restart from a snapshot any number of times. If 0, they take no
    /// snapshots.
    pub snapshot_restarts: u8,
    /// If 1, the model simulates a faulty node that gives two writes the same timestamp. Otherwise
    /// 0.
    pub equal_stamps: u8,
}

impl Bounds {
    /// The base settings for a model check: two replicas, one key, and no writes.
    pub const NO_WRITES: Self = Self {
        replicas: 2,
        keys: 1,
        puts: 0,
        expiring_puts: 0,
        deletes: 0,
        snapshot_restarts: 0,
        equal_stamps: 0,
    };

    /// Returns the total number of writes.
    #[must_use]
    pub const fn writes(&self) -> u8 {
        self.puts + self.expiring_puts + self.deletes
    }

    /// Returns true if replicas can take snapshots and restart from them.
    pub(super) const fn allows_snapshots(self) -> bool {
        self.snapshot_restarts != 0
    }

    /// Returns true if the model simulates a faulty node, which gives the same timestamp to the
    /// last two client writes.
    pub(super) const fn last_two_writes_share_timestamp(self) -> bool {
        self.equal_stamps != 0
    }

    /// Looks up a limit by its command-line name. Returns None for an unknown name.
    fn field_by_option_name(&mut self, name: &str) -> Option<&mut u8> {
        // The user sets these limits on the command line, as in `--bounds puts=2,leases=1`.
        Some(match name {
            "replicas" => &mut self.replicas,
            "keys" => &mut self.keys,
            "puts" => &mut self.puts,
            "leases" => &mut self.expiring_puts, // A lease is a put that expires.
            "deletes" => &mut self.deletes,
            "snapshots" => &mut self.snapshot_restarts,
            // The model has only one kind of fault: a node gives two writes equal timestamps.
            "faults" => &mut self.equal_stamps,
            _ => return None,
        })
    }

    fn validate(self) -> Result<(), String> {
        if !(1..=3).contains(&self.replicas) || !(1..=2).contains(&self.keys) {
            return Err("use 1 to 3 replicas, and 1 or 2 keys".to_owned());
        }

        // These two options are switches: 0 is off, and 1 is on.
        if self.snapshot_restarts > 1 {
            return Err("snapshots must be 0 or 1".to_owned());
        }
        // The command line calls this option `faults`.
        if self.equal_stamps > 1 {
            return Err(
                "faults must be 0, or 1 for a faulty node that reuses a timestamp".to_owned()
            );
        }

        if self.writes() > WRITES_MAX {
            return Err(format!("at most {WRITES_MAX} writes"));
        }
        if self.last_two_writes_share_timestamp() && self.writes() < 2 {
            return Err("a faulty node needs at least 2 writes to reuse a timestamp".to_owned());
        }
        Ok(())
    }
}

impl FromStr for Bounds {
    type Err = String;

    /// Parses the size of a model check from text such as `puts=1,deletes=1`. Omitted fields
    /// default to [`Bounds::NO_WRITES`].
    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::NO_WRITES;
        parse_bounds(text, OPTION_NAMES, &mut bounds, Self::field_by_option_name)?;
        bounds.validate()?;
        Ok(bounds)
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, OPTION_NAMES, *self, Self::NO_WRITES, Self::field_by_option_name)
    }
}

/// Maximum number of writes in the model.
pub const WRITES_MAX: u8 = 5;

const OPTION_NAMES: &str = "replicas, keys, puts, leases, deletes, snapshots or faults";
