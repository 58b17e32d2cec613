//! The *lag*: by how much log time is behind the wall clock.
//!
//! Log time measures elapsed time, so a step of the wall clocks leaves it behind or ahead. The leader
//! records the difference (`src/core/raft/log_time.rs`) as an ordinary entry under a reserved key.
//! Every release therefore replicates it, and keeps it in snapshots and backups.

use super::machine::StateMachine;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Ttl;

/// Keyspace and key of the entry. Its value is the lag in milliseconds, as an integer.
const LAG_KEY: &str = "plimsoll.internal\0log-time-lag-ms";

impl StateMachine {
    /// Returns by how many milliseconds log time is behind the wall clock.
    ///
    /// Add the lag to a deadline to get the time of day at which the entry expires.
    #[must_use]
    pub fn lag_ms(&self) -> i64 {
        self.recorded_lag_ms().unwrap_or(0)
    }

    /// Returns a time to live that counts from log time. A deadline is a time of day.
    pub(super) fn counted_from_log_time(&self, ttl: Ttl) -> Ttl {
        let time_of_day = || UnixMillis(self.log_time.0.saturating_add_signed(self.lag_ms()));
        ttl.deadline().map_or(ttl, |deadline| Ttl::until(deadline, time_of_day()))
    }

    /// Returns the deadline in log time of the entry that a put replaces, if the put keeps it.
    ///
    /// An older client can't mark the deadline as kept. It sends the one that it has read, which is
    /// recognized as long as the lag stays the same.
    #[cfg(any(feature = "raft", feature = "store"))]
    pub(crate) fn kept_deadline(&self, write: &super::Write, lag_ms: i64) -> Option<UnixMillis> {
        use crate::core::types::entry::Condition::Version;
        let super::Write::Put { key, ttl: Some(ttl), condition: Version(version), .. } = write
        else {
            return None;
        };
        let deadline = self.entries.get(key).filter(|it| it.version() == *version)?.deadline()?;
        let is_repeated = ttl.deadline()?.0 == deadline.0.saturating_add_signed(lag_ms);
        (ttl.is_kept() || is_repeated).then_some(deadline)
    }

    pub(super) fn recorded_lag_ms(&self) -> Option<i64> {
        self.live_entry(LAG_KEY.as_bytes(), self.log_time)?.unpack().value.as_integer()
    }

    #[cfg(feature = "cli")]
    pub(super) fn remove_lag(&mut self) {
        self.entries.remove(&super::QualifiedKey::from_checked(LAG_KEY));
    }
}

#[cfg(any(feature = "raft", feature = "store"))]
impl super::Write {
    /// Replaces the deadline of a put.
    pub(crate) fn set_deadline(&mut self, deadline: UnixMillis) {
        if let Self::Put { ttl: Some(ttl), .. } = self {
            *ttl = ttl.with_deadline(Some(deadline));
        }
    }
}

#[cfg(feature = "raft")]
impl super::Action {
    /// Returns the action with which a leader records the lag.
    pub(crate) fn record_lag(lag_ms: i64) -> Self {
        let write = super::Write::Put {
            key: super::QualifiedKey::from_checked(LAG_KEY),
            value: crate::core::types::value::Encoded::of_integer(lag_ms),
            ttl: None,
            condition: crate::core::types::entry::Condition::None,
        };
        Self::Write { write, make_room: false }
    }

    /// Returns the lag that this action records, if any.
    pub(crate) fn recorded_lag_ms(&self) -> Option<i64> {
        match self.writes() {
            [super::Write::Put { key, value, .. }] if key.as_str() == LAG_KEY => value.as_integer(),
            _ => None,
        }
    }
}
