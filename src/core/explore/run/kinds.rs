//! The kinds of moves and of faults, and their bounds.

use std::ops::{Index, IndexMut};

use crate::core::explore::call::{ActorId, DoubtId};
use crate::core::types::error::ErrorKind;

/// Kind of fault, as the options and the report name it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// An actor ends before or after a call.
    Crash,
    /// One actor or all stand still.
    Pause,
    /// A call fails, and has no effect.
    Error,
    /// A write fails, and may have an effect.
    Unknown,
    /// A call sees the past of its store.
    Stale,
}

impl Fault {
    pub const ALL: [Self; 5] = [Self::Crash, Self::Pause, Self::Error, Self::Unknown, Self::Stale];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Pause => "pause",
            Self::Error => "error",
            Self::Unknown => "unknown",
            Self::Stale => "stale",
        }
    }
}

/// Number of faults of each kind.
#[derive(Clone, Copy, Default)]
pub struct FaultCounts([u64; Fault::ALL.len()]);

impl FaultCounts {
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl Index<Fault> for FaultCounts {
    type Output = u64;

    fn index(&self, fault: Fault) -> &u64 {
        &self.0[fault as usize]
    }
}

impl IndexMut<Fault> for FaultCounts {
    fn index_mut(&mut self, fault: Fault) -> &mut u64 {
        &mut self.0[fault as usize]
    }
}

/// Limits of one run.
#[derive(Clone, Copy, PartialEq)]
pub struct Bounds {
    pub faults: u32,
    /// Limit of the switches away from an actor that could go on.
    pub preemptions: u32,
    /// Whether each of [`Fault::ALL`] is left out.
    pub left_out: [bool; Fault::ALL.len()],
}

impl Bounds {
    pub const NONE: Self =
        Self { faults: u32::MAX, preemptions: u32::MAX, left_out: [false; Fault::ALL.len()] };

    pub const fn allows(self, fault: Fault) -> bool {
        !self.left_out[fault as usize]
    }
}

/// One decision of the scheduler. Times are milliseconds since the start of the run.
#[derive(Clone, Copy, PartialEq)]
pub enum Move {
    /// A call of an actor ends.
    Step(ActorId, Fate),
    /// A delayed write arrives.
    Arrive(DoubtId),
    /// Time passes: all actors wait, a loop that is cut sleeps, or the calls add up to a millisecond.
    Tick { at_ms: u64 },
    /// The calls of the others take until the timer of this actor fires.
    Wake { actor: ActorId, at_ms: u64 },
    /// The calls take until an entry expires, or is about to.
    Linger { at_ms: u64 },
    /// An actor is in a loop that does not end by itself.
    Park(ActorId),
    /// A parked actor makes one more round.
    Release { actor: ActorId, at_ms: u64 },
    /// One actor, or else all, stand still until a time.
    Pause { actor: Option<ActorId>, until_ms: u64 },
    /// Decides whether the waiters for the locks of a crashed holder can prove its end.
    Prove { holder: ActorId, has_proof: bool },
}

impl Move {
    pub const fn is_fault(self) -> bool {
        match self {
            Self::Pause { .. } => true,
            Self::Step(_, fate) => fate.fault().is_some(),
            _ => false,
        }
    }

    /// Returns false for a move that only keeps time or a loop going. It does not make a run longer.
    pub(super) const fn is_choice(self) -> bool {
        match self {
            Self::Step(_, fate) => !fate.is_cut(),
            Self::Tick { .. } | Self::Park(_) | Self::Release { .. } => false,
            _ => true,
        }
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
    /// It fails with this error, and its actor knows that it has had no effect.
    Refused(ErrorKind),
    /// The write happens, but its actor gets this error.
    AnswerLost(ErrorKind),
    /// The write does not happen, but its actor can't know that.
    RequestLost(ErrorKind),
    /// The write may arrive after its actor has got this error.
    Delayed(ErrorKind),
    /// It misses the write to a CRDT store with this number.
    Stale(usize),
    /// It finds an entry that has just expired.
    BeforeExpiry,
    /// It times out, because a change has not reached its watch yet.
    Lagging,
}

impl Fate {
    pub(super) const fn is_cut(self) -> bool {
        matches!(self, Self::Forced | Self::Spun)
    }

    pub(super) const fn fault(self) -> Option<Fault> {
        match self {
            Self::Answered | Self::Forced | Self::Spun => None,
            Self::CrashBefore | Self::CrashAfter => Some(Fault::Crash),
            Self::Refused(_) => Some(Fault::Error),
            Self::AnswerLost(_) | Self::RequestLost(_) | Self::Delayed(_) => Some(Fault::Unknown),
            Self::Stale(_) | Self::BeforeExpiry | Self::Lagging => Some(Fault::Stale),
        }
    }

    /// Returns the words with which a story marks the call.
    pub(super) const fn fault_in_words(self) -> Option<&'static str> {
        Some(match self {
            Self::Answered | Self::Forced | Self::Spun => return None,
            Self::CrashBefore => "crashes before it",
            Self::CrashAfter => "crashes after it",
            Self::Refused(_) => "refused",
            Self::AnswerLost(_) => "answer lost",
            Self::RequestLost(_) => "request lost",
            Self::Delayed(_) => "request delayed",
            Self::Stale(_) => "stale read",
            Self::BeforeExpiry => "expired, but not yet removed",
            Self::Lagging => "the watch lags",
        })
    }
}
