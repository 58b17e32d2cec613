//! A leader that replaces unreachable voters keeps to the rules of automatic membership.
//!
//! Otherwise, a replacement could cost the cluster its majority. Checked for each membership change
//! in `run/membership_rules.rs`.

use super::Promise;

pub(crate) const MEMBERSHIP_RULES: Promise = Promise {
    name: "membership rules",
    sentence: "a leader removes no member by itself, takes the vote only of unreachable members while a \
               majority of the old and new voters is reachable, promotes a standby at once, and keeps \
               to the configured number and eligibility of voters",
};
