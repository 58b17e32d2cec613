//! Limits for the size of a cluster model. The model checker tries every order of events within them.

use std::fmt;
use std::str::FromStr;

use crate::group::{format_bounds, parse_bounds};

/// Number of voters at the start.
pub const VOTERS: u8 = 3;
/// Largest number of messages in the network that the user may allow.
const MESSAGES_MAX: u8 = 4;

/// The size of a model check. Deliveries and heartbeats have no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Number of messages that the network can hold at once.
    pub messages: u8,
    /// If 1, n0 has been elected before the search starts.
    pub leader: u8,
    /// Number of election timeouts.
    pub timeouts: u8,
    /// Number of puts that clients send.
    pub puts: u8,
    /// If 1, clients also send their writes to followers, which forward them.
    pub forwards: u8,
    /// Number of reads that clients send. Only the model `read_index` checks their results.
    pub reads: u8,
    /// Number of crashes. A node restarts at once, with the durable part of its disk.
    pub crashes: u8,
    /// Number of syncs that take so long that the node handles other inputs meanwhile.
    pub slow_syncs: u8,
    /// If 1, nodes can take snapshots and compact their logs.
    pub snapshots: u8,
    /// If 1, the wall clock of n2 is an hour ahead.
    pub wrong_clocks: u8,
    /// If 1, the cluster has the learner n3, and one membership change can promote it.
    pub promotions: u8,
    /// Number of voters that the same membership change removes: n2, and then n1.
    pub removals: u8,
}

impl Bounds {
    /// Three voters without a leader, and a network that holds one message.
    pub const NO_EVENTS: Self = Self {
        messages: 1,
        leader: 0,
        timeouts: 0,
        puts: 0,
        forwards: 0,
        reads: 0,
        crashes: 0,
        slow_syncs: 0,
        snapshots: 0,
        wrong_clocks: 0,
        promotions: 0,
        removals: 0,
    };

    /// Like [`Bounds::NO_EVENTS`], but n0 is the leader.
    pub const WITH_LEADER: Self = Self { leader: 1, ..Self::NO_EVENTS };

    pub(super) const fn node_count(&self) -> u8 {
        VOTERS + self.promotions
    }

    /// Returns true if a client can change the membership.
    #[must_use]
    pub const fn has_membership_change(&self) -> bool {
        self.promotions + self.removals > 0
    }

    fn field_by_option_name(&mut self, name: &str) -> Option<&mut u8> {
        Some(match name {
            "messages" => &mut self.messages,
            "leader" => &mut self.leader,
            "timeouts" => &mut self.timeouts,
            "puts" => &mut self.puts,
            "forwards" => &mut self.forwards,
            "reads" => &mut self.reads,
            "crashes" => &mut self.crashes,
            "slow-syncs" => &mut self.slow_syncs,
            "snapshots" => &mut self.snapshots,
            "wrong-clocks" => &mut self.wrong_clocks,
            "promotions" => &mut self.promotions,
            "removals" => &mut self.removals,
            _ => return None,
        })
    }

    pub(crate) fn validate(self) -> Result<Self, String> {
        for (name, value, allowed) in [
            ("messages", self.messages, 1..=MESSAGES_MAX),
            ("leader", self.leader, 0..=1),
            ("forwards", self.forwards, 0..=1),
            ("snapshots", self.snapshots, 0..=1),
            ("wrong-clocks", self.wrong_clocks, 0..=1),
            ("promotions", self.promotions, 0..=1),
            ("removals", self.removals, 0..=VOTERS - 1),
        ] {
            if !allowed.contains(&value) {
                let (least, most) = allowed.into_inner();
                return Err(format!("{name}={value}: use {least} to {most}"));
            }
        }
        if self.promotions > self.leader {
            return Err("promotions=1: a learner needs a leader; add leader=1".to_owned());
        }
        Ok(self)
    }
}

/// The size of a search: the public [`Bounds`], and the settings that only some models have.
///
/// Programs build `Bounds` field by field, so a new setting goes here.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub bounds: Bounds,
    /// Number of nodes that start with an empty disk and outside the cluster: n2, and then n1.
    pub joins: u8,
    /// Number of requests to promote a node that has joined.
    pub promotions_after_join: u8,
    /// True if n0 has a higher election priority than the other nodes.
    pub has_priorities: bool,
}

impl Setup {
    /// Returns the number of nodes in the first snapshot. The others have higher numbers.
    pub const fn founder_count(&self) -> u8 {
        self.bounds.node_count() - self.joins
    }

    pub const fn priority_of(&self, node: u8) -> i64 {
        if self.has_priorities && node == 0 { 1 } else { 0 }
    }
}

impl From<Bounds> for Setup {
    fn from(bounds: Bounds) -> Self {
        Self { bounds, joins: 0, promotions_after_join: 0, has_priorities: false }
    }
}

impl FromStr for Bounds {
    type Err = String;

    /// Parses text such as `timeouts=2,crashes=1`. Omitted limits are those of [`Bounds::NO_EVENTS`].
    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::NO_EVENTS;
        parse_bounds(text, OPTION_NAMES, &mut bounds, Self::field_by_option_name)?;
        bounds.validate()
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, OPTION_NAMES, *self, Self::NO_EVENTS, Self::field_by_option_name)
    }
}

const OPTION_NAMES: &str = "messages, leader, timeouts, puts, forwards, reads, crashes, \
                            slow-syncs, snapshots, wrong-clocks, promotions or removals";
