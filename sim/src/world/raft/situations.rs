//! Counts rare situations for the coverage report, where the name of the variant is not enough.

use crate::coverage::{Coverage, Situation};

impl Coverage {
    pub(super) fn count_crash_during_bootstrap(&mut self) {
        self.count_situation(Situation::CrashInFounding);
    }

    pub(super) fn count_stuck_bootstrap(&mut self) {
        self.count_situation(Situation::FoundersSplit);
    }

    pub(super) fn count_join_of_existing_cluster(&mut self) {
        self.count_situation(Situation::JoinsInstead);
    }

    pub(super) fn count_removal_notice(&mut self) {
        self.count_situation(Situation::RemovedTold);
    }

    pub(super) fn count_expiry_under_later_leader(&mut self) {
        self.count_situation(Situation::ExpiredUnderOther);
    }
}
