//! Former names in `sql`.

use crate::adapters::sql::range::KeyRange;
use crate::adapters::sql::{SqlClock, Table};
use crate::core::types::entry::ListQuery;

impl SqlClock {
    /// Former name of [`SqlClock::time_override_ms`].
    #[must_use]
    #[deprecated(note = "renamed to `time_override_ms`")]
    pub fn bound_ms(&self) -> Option<i64> {
        self.time_override_ms()
    }
}

impl Table {
    /// Former name of [`Table::stop_cleanup`].
    #[deprecated(note = "renamed to `stop_cleanup`")]
    pub fn stop_sweeping(&self) {
        self.stop_cleanup();
    }
}

impl KeyRange {
    /// Former name of [`KeyRange::for_query`].
    #[must_use]
    #[deprecated(note = "renamed to `for_query`")]
    pub fn of(query: &ListQuery) -> Option<Self> {
        Self::for_query(query)
    }
}
