//! Limits for the size of the model. The model checker tries every order of events within them.

use std::str::FromStr;

use super::types::MEMBERS_MAX;
use crate::group::parse_bounds;

/// Limits for a run of the model checker: the size of the cluster, and how many writes and faults
/// may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bounds {
    /// Number of members with which the modelled cluster starts, from 1 to 4.
    pub members: u8,
    /// Whether the cluster is new (1) or already running (0) when the model check begins.
    ///
    /// The flag is a number because the command line gives all limits as numbers.
    pub starts_as_new_cluster: u8,
    /// Selects which kinds of messages the model checker leaves out, so that it has fewer states to
    /// explore.
    ///
    /// At level 0, members send every kind of message. At level 1, they send only their own new
    /// writes and complete copies of their state. At level 2, they send only complete copies of
    /// their state. Delayed messages can be of any kind at every level.
    pub message_omission_level: u8,
    /// Maximum number of non-expiring puts that clients make in one modelled execution.
    pub puts: u8,
    /// Maximum number of expiring puts that clients make in one modelled execution. Must be 0 or 1.
    pub expiring_puts: u8,
    /// Maximum number of deletes.
    pub deletes: u8,
    /// Maximum number of member restarts without data loss in one modelled execution.
    pub durable_restarts: u8,
    /// Maximum number of restarts in which a member loses all its data.
    pub empty_restarts: u8,
    /// Maximum number of times in one modelled execution that a member restarts from an outdated
    /// snapshot.
    pub snapshot_restarts: u8,
    /// Maximum number of messages that the network delays in one modelled execution.
    ///
    /// A delayed message can arrive at any later time. It can also arrive repeatedly, or never.
    pub delayed_messages: u8,
    /// Maximum number of members that the cluster removes in one modelled execution.
    pub removals: u8,
    /// Maximum number of members that the cluster adds in one modelled execution.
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

    /// Returns true if the modelled members push each new write to their peers.
    ///
    /// The highest omission level leaves these messages out, so that there are fewer states to
    /// check.
    #[must_use]
    pub fn includes_pushes(&self) -> bool {
        self.message_omission_level < OMIT_ALL_BUT_FULL_STATES
    }

    /// Returns true if the modelled members send every kind of message.
    ///
    /// A model check can omit some kinds, so that it has fewer states to explore.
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

    /// Looks up one of these limits by its command-line name, such as `puts` in `--bounds puts=2`.
    /// Returns None for an unknown name.
    fn field_by_option_name(&mut self, name: &str) -> Option<&mut u8> {
        // Every command-line option is a number. A flag is 0 or 1.
        Some(match name {
            "members" => &mut self.members,
            "first" => &mut self.starts_as_new_cluster,
            "plain" => &mut self.message_omission_level,
            "puts" => &mut self.puts,
            "leases" => &mut self.expiring_puts,
            "deletes" => &mut self.deletes,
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
        // The user chooses how many writes and delayed messages the model checker tries. The model
        // stores only one expiry deadline, so at most one put can expire.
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

        // A value counts as expired once every member has seen it expire. A newly added member
        // hasn't seen that yet, so the value would come back.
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

/// Lowest level of message omission: the modelled members send every kind of message.
pub(crate) const OMIT_NOTHING: u8 = 0;

/// Middle level of message omission: the modelled members send only their own new writes and
/// complete copies of their state.
///
/// The model checker omits the rarer messages: forwarded writes, interrupted copies, and reports of
/// received writes.
pub(crate) const OMIT_RARE_MESSAGES: u8 = 1;

/// Highest level of message omission: the modelled members send only complete copies of their
/// state.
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
