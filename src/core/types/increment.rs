//! An increment: the write that adds to a counter in one step.

use super::entry::{Condition, PutOptions, Ttl, Version};

/// Addition to the integer of a key. An absent key counts as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Increment {
    /// The step.
    pub by: i64,
    /// Time to live of the sum, unless that keeps a deadline.
    pub ttl: Option<Ttl>,
    /// True if an entry that is present keeps its deadline, or its lack of one.
    pub keeps_deadline: bool,
}

impl Increment {
    /// Returns the options of the put that a leader of 0.1.3 logs instead, until it has met all members.
    ///
    /// That put has the step as its value, and its condition never holds.
    #[must_use]
    pub const fn declined(self) -> PutOptions {
        PutOptions { ttl: self.ttl, condition: Condition::Version(Version::Unversioned) }
    }
}
