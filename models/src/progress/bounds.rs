//! Limits for the faults and requests before the faults end.

use std::fmt;
use std::str::FromStr;

use crate::cluster::{self, Setup, VOTERS};
use crate::group::{format_bounds, parse_bounds};

const NAMES: &str = "messages, leader, timeouts, puts, forwards, reads, crashes, slow-syncs, \
    snapshots, priorities, joins or promotions";

/// The size of a model check. [`cluster::Bounds`] describes the fields without a comment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub(super) messages: u8,
    pub(super) leader: u8,
    pub(super) timeouts: u8,
    pub(super) puts: u8,
    pub(super) forwards: u8,
    pub(super) reads: u8,
    pub(super) crashes: u8,
    pub(super) slow_syncs: u8,
    pub(super) snapshots: u8,
    /// If 1, n0 has a higher election priority than the other nodes.
    pub(super) priorities: u8,
    /// Number of the three nodes that start with an empty disk, and that the leader adds as learners.
    pub(super) joins: u8,
    /// Number of requests to promote such a learner.
    pub(super) promotions: u8,
}

impl Bounds {
    /// Three voters without a leader, and a network that holds one message.
    pub(super) const NO_EVENTS: Self = Self {
        messages: 1,
        leader: 0,
        timeouts: 0,
        puts: 0,
        forwards: 0,
        reads: 0,
        crashes: 0,
        slow_syncs: 0,
        snapshots: 0,
        priorities: 0,
        joins: 0,
        promotions: 0,
    };

    pub(super) const fn setup(self) -> Setup {
        let bounds = cluster::Bounds {
            messages: self.messages,
            leader: self.leader,
            timeouts: self.timeouts,
            puts: self.puts,
            forwards: self.forwards,
            reads: self.reads,
            crashes: self.crashes,
            slow_syncs: self.slow_syncs,
            snapshots: self.snapshots,
            ..cluster::Bounds::NO_EVENTS
        };
        Setup {
            bounds,
            joins: self.joins,
            promotions_after_join: self.promotions,
            has_priorities: self.priorities > 0,
        }
    }

    fn field(&mut self, name: &str) -> Option<&mut u8> {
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
            "priorities" => &mut self.priorities,
            "joins" => &mut self.joins,
            "promotions" => &mut self.promotions,
            _ => return None,
        })
    }
}

impl FromStr for Bounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = Self::NO_EVENTS;
        parse_bounds(text, NAMES, &mut bounds, Self::field)?;
        bounds.setup().bounds.validate()?;
        let problem = match bounds {
            Self { priorities: 2.., .. } => "priorities: use 0 or 1",
            Self { joins: VOTERS.., .. } => {
                "joins: one of the three nodes founds the cluster; use 0 to 2"
            }
            Self { joins: 1.., leader: 0, .. } => "joins: only a leader adds a node; add leader=1",
            Self { promotions: 1.., joins: 0, .. } => {
                "promotions: no node is a learner; add joins=1"
            }
            _ => return Ok(bounds),
        };
        Err(problem.to_owned())
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, NAMES, *self, Self::NO_EVENTS, Self::field)
    }
}
