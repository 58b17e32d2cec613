//! The decisions of an update: read an entry, compute its new value, and write that if nobody was faster.
//!
//! An increment first asks the store to add. If the store declines, the increment becomes an update. That
//! serves older clusters, and finds the error for a value that is no counter.
//!
//! **Invariant:** an update starts over only if its last write has certainly had no effect. So it takes
//! effect at most once, and exactly once if it succeeds.

use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Entry, PutOptions, Ttl, Version};
use crate::core::types::error::{Error, ErrorKind, Outcome};
use crate::core::types::increment::Increment;
use crate::core::types::value::Value;

/// Pause after a failure of the store, and the longest of all others.
pub const PAUSE_MS_MAX: u64 = 100;
/// One in this many updates is followed by a pause.
const REST_RARITY: u64 = 64;
const REST_RARITY_WITH_RIVALS: u64 = 3;
const WARY_UPDATES: u32 = 256;

/// What an update does to the deadline of its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// An entry keeps its deadline. A new one gets this time to live.
    Keep(Option<Ttl>),
    Replace(Option<Ttl>),
}

/// The step after a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The key has changed, gone or appeared since the read.
    StartOver,
    /// The store has done nothing, and may be back soon.
    StartOverLater,
    Resolve,
    Fail,
    /// The call to resolve was refused, so only the earlier error tells the truth about the write.
    StayInDoubt,
}

/// Returns the options of the put that replaces what the update has read.
pub fn put_options(seen: Option<&Entry>, expiry: Expiry, now: UnixMillis) -> PutOptions {
    let ttl = match (expiry, seen) {
        (Expiry::Keep(_), Some(entry)) => {
            entry.expires_at.map(|deadline| Ttl::until(deadline, now).kept())
        }
        (Expiry::Keep(ttl) | Expiry::Replace(ttl), _) => ttl,
    };
    PutOptions {
        ttl,
        condition: seen.map_or(Condition::Absent, |entry| Condition::Version(entry.version)),
    }
}

/// Returns the options of the put that lets the store add its value to a counter.
pub const fn increment_options(expiry: Expiry) -> PutOptions {
    let (Expiry::Keep(ttl) | Expiry::Replace(ttl)) = expiry;
    PutOptions { ttl, condition: Increment::condition(matches!(expiry, Expiry::Keep(_))) }
}

/// Returns true if an increment that reads and writes should ask the store to add once more.
///
/// The cluster may have switched its format meanwhile, and rivals that add directly win every race.
pub const fn should_add_again(failures: u32) -> bool {
    failures.is_multiple_of(4)
}

/// Decides about the error of a read or a write, or of resolving a write that `is_in_doubt`.
pub fn after_failure(error: &Error, is_in_doubt: bool) -> Next {
    let is_unknown = error.outcome() == Some(Outcome::Unknown);
    match error.kind() {
        ErrorKind::AlreadyExists | ErrorKind::Conflict | ErrorKind::NotFound => Next::StartOver,
        _ if is_unknown && error.detail("operation").is_some() => Next::Resolve,
        _ if is_unknown => Next::Fail,
        _ if is_in_doubt => Next::StayInDoubt,
        _ if error.retryable() && !error.needs_action() => Next::StartOverLater,
        _ => Next::Fail,
    }
}

/// Returns the pause after a number of conflicts. It spreads the rivals over a few attempts' time.
pub fn backoff_ms(conflicts: u32, attempt_ms: u64, random: u64) -> u64 {
    random % (attempt_ms.clamp(1, PAUSE_MS_MAX) << conflicts.min(2)).min(PAUSE_MS_MAX)
}

/// Decides when a process that updates a key without a break leaves it to others.
///
/// Without such pauses, the process next to the node would win every race.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    written: Option<Version>,
    /// Number of further updates for which the process assumes that it has rivals.
    wary: u32,
}

impl Pace {
    /// Records a successful put, and returns the time before the next update of the key may start.
    pub fn rest_ms(
        &mut self,
        condition: Condition,
        written: Version,
        attempt_ms: u64,
        random: u64,
    ) -> u64 {
        let has_rival =
            self.written.replace(written).is_some_and(|own| condition != Condition::Version(own));
        self.wary = if has_rival { WARY_UPDATES } else { self.wary.saturating_sub(1) };
        let rarity = if self.wary > 0 { REST_RARITY_WITH_RIVALS } else { REST_RARITY };
        if random.is_multiple_of(rarity) { (4 * attempt_ms).clamp(2, PAUSE_MS_MAX) } else { 0 }
    }
}

/// Returns the value of a counter after a step. An absent key counts as 0.
pub fn incremented(key: &str, value: Option<&Value>, by: i64) -> Result<i64, Error> {
    let count = value.map_or(Some(0), Value::as_integer);
    let count = count.ok_or_else(|| {
        Error::invalid(format!(
            "the value of {key:?} is not an integer (neither is a text of digits); use update"
        ))
    })?;
    count
        .checked_add(by)
        .ok_or_else(|| Error::invalid(format!("the counter {key:?} would exceed 64 bits")))
}
