//! The kinds of moves and of faults.

use crate::core::explore::call::ActorId;
use crate::core::types::error::ErrorKind;

pub const FAULTS: [&str; 5] = ["crash", "pause", "error", "unknown", "stale"];
pub const CRASH: usize = 0;
pub const PAUSE: usize = 1;
const ERROR: usize = 2;
const UNKNOWN: usize = 3;
const STALE: usize = 4;

#[derive(Clone, Copy, PartialEq)]
pub struct Bounds {
    pub faults: u32,
    /// Limit of the switches away from an actor that could go on.
    pub preemptions: u32,
    /// Which of the [`FAULTS`] are left out.
    pub without: [bool; FAULTS.len()],
}

/// Times are milliseconds since the start of the run.
#[derive(Clone, Copy, PartialEq)]
pub enum Move {
    Step(ActorId, Fate),
    /// A delayed write arrives.
    Arrive(usize),
    /// Time passes: all actors wait, a loop that is cut sleeps, or the calls add up to a millisecond.
    Tick(u64),
    /// Calls take until the timer of an actor fires, or until an entry expires or is about to.
    Wake(Option<ActorId>, u64),
    /// An actor is in a loop that does not end by itself.
    Park(ActorId),
    /// A parked actor makes one more round.
    Release(ActorId, u64),
    /// One actor, or all, stand still until a time.
    Pause(Option<ActorId>, u64),
    /// Decides whether the waiters for the locks of a crashed holder can prove its end.
    Prove(ActorId, bool),
}

impl Move {
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::Pause(..))
            || matches!(self, Self::Step(_, fate) if fate.fault().is_some())
    }

    pub(super) const fn is_choice(self) -> bool {
        !matches!(
            self,
            Self::Step(_, Fate::Forced | Fate::Spun)
                | Self::Tick(_)
                | Self::Park(_)
                | Self::Release(..)
        )
    }
}

/// What becomes of a call.
#[derive(Clone, Copy, PartialEq)]
pub enum Fate {
    Answered,
    /// It is answered without a choice, because its loop is cut.
    Forced,
    /// The same after some time, because nothing else can happen.
    Spun,
    CrashBefore,
    CrashAfter,
    Refused(ErrorKind),
    AnswerLost(ErrorKind),
    RequestLost(ErrorKind),
    Delayed(ErrorKind),
    /// It misses the write with this number.
    Stale(usize),
    /// It finds an entry that has just expired.
    BeforeExpiry,
    /// It times out, because a change has not reached its watch yet.
    Lagging,
}

impl Fate {
    pub(super) const fn fault(self) -> Option<(usize, &'static str)> {
        Some(match self {
            Self::Answered | Self::Forced | Self::Spun => return None,
            Self::CrashBefore | Self::CrashAfter => (CRASH, "crashes after it"),
            Self::Refused(_) => (ERROR, "refused"),
            Self::AnswerLost(_) => (UNKNOWN, "answer lost"),
            Self::RequestLost(_) => (UNKNOWN, "request lost"),
            Self::Delayed(_) => (UNKNOWN, "request delayed"),
            Self::Stale(_) => (STALE, "stale read"),
            Self::BeforeExpiry => (STALE, "expired, but not yet removed"),
            Self::Lagging => (STALE, "the watch lags"),
        })
    }
}
