//! Limits for the size of the model. The model checker tries every order of events within them.

use std::fmt;
use std::str::FromStr;

use super::types::MEMBERS_MAX;
use crate::group::{format_bounds, parse_bounds};

/// Limits for a run of the model checker: the size of the cluster, and how many writes and faults
/// may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bounds {
    /// Number of members with which the modelled cluster starts, from 1 to 4.
    pub members: u8,
    /// 1 if the modelled cluster starts for the first time, 0 if it is already running.
    pub starts_as_new_cluster: u8,
    /// Selects the kinds of messages that members send. A higher level leaves fewer states to
    /// check.
    ///
    /// - 0: all kinds
    /// - 1: only full states and the sender's own new writes
    /// - 2: only full states
    ///
    /// A delayed message can be of any kind at every level.
    pub message_omission_level: u8,
    /// Maximum number of puts whose value never expires.
    pub puts: u8,
    /// Maximum number of puts whose value expires. Must be 0 or 1.
    pub expiring_puts: u8,
    /// Maximum number of deletes.
    pub deletes: u8,
    /// Maximum number of restarts in which a member keeps all its data.
    pub durable_restarts: u8,
    /// Maximum number of restarts in which a member loses all its data.
    pub empty_restarts: u8,
    /// Maximum number of restarts in which a member falls back to an outdated snapshot.
    pub snapshot_restarts: u8,
    /// Maximum number of messages that the network delays.
    ///
    /// A delayed message can arrive at any later time. It can also arrive repeatedly, or never.
    pub delayed_messages: u8,
    /// Maximum number of members that are removed from the cluster.
    pub removals: u8,
    /// Maximum number of members that are added to the cluster.
    pub additions: u8,
}

impl Bounds {
    /// Model checker limits that allow no writes and no faults, in a cluster of three members.
    pub const NO_EVENTS: Self = Self {
        members: 3,
        starts_as_new_cluster: 0,
        message_omission_level: OMIT_NOTHING,
        puts: 0,
        expiring_puts: 0,
        deletes: 0,
        durable_restarts: 0,
        empty_restarts: 0,
        snapshot_restarts: 0,
        delayed_messages: 0,
        removals: 0,
        additions: 0,
    };

    /// Returns true if the modelled cluster starts out new, and false if it is already running.
    #[must_use]
    pub fn is_new_cluster(&self) -> bool {
        self.starts_as_new_cluster != 0
    }

    /// Returns true if the modelled members send each new write directly to their peers.
    #[must_use]
    pub fn includes_pushes(&self) -> bool {
        self.message_omission_level < OMIT_ALL_BUT_FULL_STATES
    }

    /// Returns true if the modelled members send every kind of message.
    #[must_use]
    pub fn includes_all_messages(&self) -> bool {
        self.message_omission_level == OMIT_NOTHING
    }

    /// Returns true if a member may restart and lose some or all of its data.
    pub(super) fn allows_data_loss(&self) -> bool {
        self.empty_restarts + self.snapshot_restarts > 0
    }

    /// Returns true if the cluster may add or remove a member.
    pub(super) fn allows_membership_changes(&self) -> bool {
        self.removals + self.additions > 0
    }

    /// Returns the field that a command-line name such as `puts` in `--bounds puts=2` sets, or None
    /// for an unknown name.
    fn field_by_option_name(&mut self, name: &str) -> Option<&mut u8> {
        // The names come from the command line, as in `--bounds puts=2,deletes=1`.
        Some(match name {
            "members" => &mut self.members,
            // `first=1` models the first start of a cluster, `first=0` a running cluster.
            "first" => &mut self.starts_as_new_cluster,
            // `plain=1` or `plain=2` selects a plainer protocol, with fewer kinds of messages.
            "plain" => &mut self.message_omission_level,
            "puts" => &mut self.puts,
            "leases" => &mut self.expiring_puts,
            "deletes" => &mut self.deletes,
            // A member restarts with all its data, with an empty disk, or from an older snapshot.
            "durable" => &mut self.durable_restarts,
            "empty" => &mut self.empty_restarts,
            "older" => &mut self.snapshot_restarts,
            "delayed" => &mut self.delayed_messages,
            "removals" => &mut self.removals,
            "additions" => &mut self.additions,
            _ => return None,
        })
    }

    /// Checks that these limits allow no more writes and delayed messages than the model can store.
    fn validate_capacity(&self) -> Result<(), String> {
        // The model has only one expiry deadline, so at most one put can expire.
        if self.expiring_puts > 1 {
            return Err("too many expiring puts; set their option `leases` to 0 or 1".to_owned());
        }

        // The model stores its writes and its delayed messages in arrays of a fixed size.
        let total_writes = self.puts + self.expiring_puts + self.deletes;
        if usize::from(total_writes) > WRITES_MAX {
            return Err(format!("at most {WRITES_MAX} writes"));
        }
        if usize::from(self.delayed_messages) > DELAYED_MAX {
            return Err(format!("at most {DELAYED_MAX} delayed messages"));
        }
        Ok(())
    }

    /// Checks that the model supports the number of members and of membership changes.
    fn validate_membership(&self) -> Result<(), String> {
        if self.members == 0 || usize::from(self.members + self.additions) > MEMBERS_MAX {
            return Err(format!(
                "the cluster must have 1 to {MEMBERS_MAX} members, including added ones"
            ));
        }
        if usize::from(self.removals + self.additions) > MEMBERSHIP_CHANGES_MAX {
            return Err(format!("use at most {MEMBERSHIP_CHANGES_MAX} removals and additions"));
        }

        // The model treats a value as deleted once it has expired on every member's clock. An
        // added member's clock starts before the deadline, which would undo that delete.
        if self.expiring_puts > 0 && self.additions > 0 {
            return Err(
                "expiring puts cannot be combined with additions; set additions=0".to_owned()
            );
        }
        Ok(())
    }
}

impl FromStr for Bounds {
    type Err = String;

    /// Parses bounds such as `puts=1,deletes=1`. Omitted fields default to [`Bounds::NO_EVENTS`].
    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::NO_EVENTS;
        parse_bounds(text, OPTION_NAMES, &mut bounds, Self::field_by_option_name)?;
        bounds.validate_capacity()?;
        bounds.validate_membership()?;
        Ok(bounds)
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, OPTION_NAMES, *self, Self::NO_EVENTS, Self::field_by_option_name)
    }
}

/// Value of [`Bounds::message_omission_level`] at which members send every kind of message.
pub(crate) const OMIT_NOTHING: u8 = 0;

/// Value of [`Bounds::message_omission_level`] at which members send only their full state and
/// their own new writes.
pub(crate) const OMIT_RARE_MESSAGES: u8 = 1;

/// Value of [`Bounds::message_omission_level`] at which members send only their full state.
pub(crate) const OMIT_ALL_BUT_FULL_STATES: u8 = 2;

/// Maximum number of writes in the model.
pub const WRITES_MAX: usize = 5;

/// Maximum number of delayed messages.
pub const DELAYED_MAX: usize = 2;

/// Maximum number of member lists in the model: the initial list, plus one for each membership
/// change.
pub const LISTS_MAX: usize = 1 + MEMBERSHIP_CHANGES_MAX;

const MEMBERSHIP_CHANGES_MAX: usize = 2;

const OPTION_NAMES: &str = "members, first, plain, puts, leases, deletes, durable, empty, older, delayed, removals or additions";
