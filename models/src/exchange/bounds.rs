//! Limits for the size of the model. The model checker tries every order of events within them.

use std::fmt;
use std::str::FromStr;

use crate::group::{format_bounds, parse_bounds};

/// Limits for the number of writes and restarts, which keep the state space finite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bounds {
    /// Maximum number of puts.
    pub puts: u8,
    /// Maximum number of deletes.
    pub deletes: u8,
    /// Number of authors, which are the replicas that accept writes from clients. The model
    /// supports 1 or 2.
    pub authors: u8,
    /// Maximum number of times that the requester restarts from a snapshot.
    pub snapshot_restarts: u8,
    /// Maximum number of times that the server restarts without its data.
    pub server_data_losses: u8,
    /// If 1, the server garbage-collects a tombstone only after the other replica (the requester)
    /// has received it. If 0, it can do so at any time.
    ///
    /// The server never waits for a requester that is still joining the cluster.
    pub drops_wait_for_requester: u8,
}

impl Bounds {
    /// Model checker limits that allow no writes and no restarts.
    pub const NO_EVENTS: Self = Self {
        puts: 0,
        deletes: 0,
        authors: 1,
        snapshot_restarts: 0,
        server_data_losses: 0,
        drops_wait_for_requester: 0,
    };

    /// Looks up a limit by its command-line name. Returns None for an unknown name.
    fn field_by_option_name(&mut self, name: &str) -> Option<&mut u8> {
        // The user sets these limits on the command line, as in `--bounds puts=2,deletes=1`.
        Some(match name {
            "puts" => &mut self.puts,
            "deletes" => &mut self.deletes,
            "authors" => &mut self.authors,
            "snapshots" => &mut self.snapshot_restarts,
            // How often the server can start over (`anew`) with an empty disk.
            "anew" => &mut self.server_data_losses,
            // If 1, the server drops a tombstone only after the requesting replica has heard of it.
            "heard" => &mut self.drops_wait_for_requester,
            _ => return None,
        })
    }
}

impl FromStr for Bounds {
    type Err = String;

    /// Parses bounds such as `puts=1,deletes=1`. Omitted fields default to [`Bounds::NO_EVENTS`].
    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::NO_EVENTS;
        parse_bounds(text, OPTION_NAMES, &mut bounds, Self::field_by_option_name)?;
        if !(1..=2).contains(&bounds.authors) || bounds.puts + bounds.deletes > WRITES_MAX {
            return Err(format!("1 or 2 authors, and at most {WRITES_MAX} writes"));
        }
        Ok(bounds)
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, OPTION_NAMES, *self, Self::NO_EVENTS, Self::field_by_option_name)
    }
}

/// Maximum number of writes in the model.
pub const WRITES_MAX: u8 = 5;

const OPTION_NAMES: &str = "puts, deletes, authors, snapshots, anew or heard";
