//! An increment, and the put that carries it.
//!
//! Programs match the enums of commands and of histories, so these can get no new variant. An increment
//! therefore travels as a put of its step, on the condition of a reserved version that no entry has.
//! Code that does not ask for [`Increment::of_put`] sees a conditional write, which is the safe view.

use super::entry::{Condition, PutOptions, StampVersion, Ttl, Version};
use super::value::Value;

/// Addition to the integer of a key. An absent key counts as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Increment {
    /// The step.
    pub by: i64,
    /// Time to live of the sum, unless that keeps a deadline.
    pub ttl: Option<Ttl>,
    /// True if an entry that is present keeps its deadline, or its lack of one.
    pub keeps_deadline: bool,
}

impl Increment {
    /// Condition that a leader of 0.1.3 puts in place of an increment's, until it has met all members. It never holds.
    pub const DECLINED: Condition = Condition::Version(Version::Unversioned);

    /// Returns the condition that makes the put of an integer an increment, outside of a transaction.
    #[must_use]
    pub const fn condition(keeps_deadline: bool) -> Condition {
        Condition::Version(Version::Stamped(StampVersion::reserved(keeps_deadline as u8)))
    }

    /// Returns the argument with which [`Increment::condition`] returns this condition, if there is one.
    pub(crate) fn keeps_deadline_in(condition: Condition) -> Option<bool> {
        [false, true].into_iter().find(|keeps| condition == Self::condition(*keeps))
    }

    /// Returns the increment that a put carries, if any.
    pub(crate) fn of_put<V: std::borrow::Borrow<Value>>(
        PutOptions { ttl, condition }: PutOptions,
        value: impl FnOnce() -> V,
    ) -> Option<Self> {
        let keeps_deadline = Self::keeps_deadline_in(condition)?;
        Some(Self { by: value().borrow().as_integer()?, ttl, keeps_deadline })
    }
}
