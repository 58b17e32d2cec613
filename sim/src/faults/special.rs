//! Faults that have no [`FaultKind`] of their own, because programs match on that enum.
//!
//! Each is a variant of an older kind, which leaves the field `set` of a [`Fault`] unused. It has its
//! own name in schedules and traces.

use super::{Aim, Fault, FaultKind};
use crate::rng::Rng;

/// The discriminant is the value of `set`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Special {
    /// All nodes sleep for a while. `amount` is the number of their clocks that stand still: none, the
    /// monotonic one, or also the wall clock, as in a paused virtual machine.
    Sleep = 1,
    /// The first wrong wall clock, counted from `node`, is set right.
    SetClockRight = 2,
    /// No further fault begins, but `node` and the nodes after it are cut off, so that a bare majority
    /// remains. The fault ends when that majority commits a write.
    BareMajority = 3,
    /// `node` is paused and cut off for a while. When it continues, its last messages arrive once more.
    Echo = 4,
    /// For a while, `node` finishes no snapshot of its own, as with a large state. Its log is as fast as before.
    SlowSave = 5,
}

impl Special {
    pub const ALL: [Self; 5] =
        [Self::Sleep, Self::SetClockRight, Self::BareMajority, Self::Echo, Self::SlowSave];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Sleep => "sleep",
            Self::SetClockRight => "set-clock-right",
            Self::BareMajority => "bare-majority",
            Self::Echo => "echo",
            Self::SlowSave => "slow-save",
        }
    }

    pub const fn fault(self) -> Fault {
        let kind = match self {
            Self::Sleep | Self::BareMajority | Self::Echo => FaultKind::Pause,
            Self::SetClockRight => FaultKind::ClockStep,
            Self::SlowSave => FaultKind::SlowDisk,
        };
        Fault::new(kind).on(self as u64)
    }

    pub fn of(fault: Fault) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.fault() == Fault::new(fault.kind).on(fault.set))
    }

    /// Decides at random whether such a fault begins in a time slot.
    pub fn draw(
        aim: Aim,
        node_count: u64,
        leader: Option<u8>,
        is_leader_new: bool,
        rng: &mut Rng,
    ) -> Option<Fault> {
        let fault = match (aim, leader) {
            (Aim::Echoes, Some(leader)) if rng.chance(10_000) => {
                return Some(Self::Echo.fault().at(leader).lasting(rng.between(3_000, 5_000)));
            }
            (Aim::Sleeps, _) if rng.chance(7_000) => {
                let sleep = Self::Sleep.fault().lasting(rng.between(5_000, 10_000));
                return Some(sleep.with_amount(rng.pick(&[0, 1, 1, 2])));
            }
            (Aim::Sleeps, _) if rng.chance(80_000) => Self::SetClockRight.fault(),
            // The logs differ most just after an election.
            (Aim::BareMajorities, Some(leader)) if is_leader_new && rng.chance(700_000) => {
                return Some(Self::BareMajority.fault().at(leader));
            }
            (Aim::BareMajorities, _) if rng.chance(10_000) => Self::BareMajority.fault(),
            (Aim::SlowSaves, _) if rng.chance(6_000) => {
                Self::SlowSave.fault().lasting(rng.between(8_000, 12_000))
            }
            _ => return None,
        };
        Some(fault.at(rng.below(node_count) as u8))
    }
}
