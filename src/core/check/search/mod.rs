//! Decides whether a history is linearizable by searching for a valid order of its calls.
//!
//! The search is that of Wing and Gong, with Lowe's cache of visited states. It needs no log
//! positions, and assumes little about the store:
//!
//! - The store starts empty.
//! - Versions are names without an order. A key never gets the same version twice.
//! - A write with an unknown outcome takes effect at any time after its start, or never. A later
//!   call may reveal its version.
//! - An entry with a time to live may expire at any time after its write.
//! - The result of an increment shows whether it has kept a deadline.
//! - A rejection may omit the current version, or the number of the failed operation.
//!
//! The search does not check labels, expiry times, upkeep or watch deliveries.
//!
//! `names` numbers the keys, values and versions, and `steps` translates each call into conditions
//! and changes. `groups` separates the calls that share no keys. `walk` orders each group, with the
//! model of the store in `state` and the cache in `visited`. `texts` computes appends, and
//! `counts` increments. After a failure, `shrink` selects the calls that contradict each other, with
//! their `sources`, and `explain` describes them.

mod counts;
mod explain;
mod groups;
mod names;
mod shrink;
mod sources;
mod state;
mod steps;
mod texts;
mod unknown;
mod visited;
mod walk;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::history::History;
use super::violation::Violation;
use crate::core::types::entry::Version;
use crate::core::types::limits::{SEARCH_STATES_MAX, SEARCH_STEPS_MAX};
use crate::core::types::value::Value;
use names::Names;
use state::State;
use walk::{Failure, Walk};

/// States that each call adds to the limit, so that length alone never exceeds it.
const STATES_PER_CALL: usize = 4;

/// Steps that each condition or change of a call adds to the limit.
const STEPS_PER_OPERATION: usize = 64;

/// The result of a search.
#[derive(Clone, Debug)]
pub enum SearchResult {
    /// Some order of the calls explains all results.
    Linearizable,
    /// No order of the calls explains all results.
    ///
    /// The listed calls have no valid order on their own, nor with any other calls of the history.
    Violated(Violation),
    /// The search reached a limit. The text names the limit and the key.
    Undecided(String),
}

/// Limits of a search, beyond a small allowance for each call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of states in memory. A state takes about 60 bytes.
    pub states_max: usize,
    /// Maximum number of steps for the whole history. A step is about one look at a key.
    pub steps_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { states_max: SEARCH_STATES_MAX, steps_max: SEARCH_STEPS_MAX }
    }
}

/// A history of a store that compares values and has no versions.
///
/// Each version in the calls stands for a value, so a put with a required version is a
/// compare-and-set. A key has the same version whenever it has the same value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueHistory {
    /// The calls, with versions from [`Self::version_of`].
    pub history: History,
    /// All values that the calls write, read or require, without duplicates.
    pub values: Vec<Arc<Value>>,
    /// Ids of the puts that append to the key's text instead of replacing it. An absent key is empty.
    pub appends: BTreeSet<u64>,
}

impl ValueHistory {
    /// Returns the version that stands for the value at this index of [`Self::values`].
    #[must_use]
    pub const fn version_of(index: usize) -> Version {
        Version::Numbered { epoch: 0, revision: index as u64 }
    }

    /// Returns the value that a version stands for, or None if there is no such value.
    #[must_use]
    pub fn value_of(&self, version: Version) -> Option<&Value> {
        let Version::Numbered { epoch: 0, revision } = version else { return None };
        self.values.get(usize::try_from(revision).ok()?).map(Arc::as_ref)
    }
}

/// Searches for a valid order of the calls, within the default limits.
#[must_use]
pub fn check(history: &History) -> SearchResult {
    check_within(history, Limits::default())
}

/// Searches for a valid order of the calls.
#[must_use]
pub fn check_within(history: &History, limits: Limits) -> SearchResult {
    search(history, None, limits, 1).into()
}

/// Searches for a valid order of calls that compare values.
#[must_use]
pub fn check_values(recorded: &ValueHistory, limits: Limits) -> SearchResult {
    search(&recorded.history, Some(recorded), limits, 1).into()
}

/// The groups of keys for which a search found no valid order.
#[derive(Default)]
pub(crate) struct Findings {
    /// One violation for each group that has any.
    pub violations: Vec<Violation>,
    /// For each other group at which the search reached a limit, the limit and the key.
    pub undecided: Vec<String>,
}

impl From<Findings> for SearchResult {
    fn from(findings: Findings) -> Self {
        let violated = findings.violations.into_iter().next().map(Self::Violated);
        let undecided = findings.undecided.into_iter().next().map(Self::Undecided);
        violated.or(undecided).unwrap_or(Self::Linearizable)
    }
}

/// Searches each group of keys, until it has found `violations_max` violations.
///
/// `recorded` is the same history, if it compares values.
pub(crate) fn search(
    history: &History,
    recorded: Option<&ValueHistory>,
    limits: Limits,
    violations_max: usize,
) -> Findings {
    let mut names = Names::new(history, recorded);
    let (actions, impossible) = steps::translate(history, &mut names);
    let mut findings = Findings::default();
    // The calls with an impossible result have no actions, so a search of their keys proves nothing.
    let mut violated_keys = BTreeSet::new();
    for violation in impossible {
        let keys = violation.keys().into_iter().map(|(keyspace, key)| names.key(keyspace, key));
        let keys: Vec<_> = keys.collect();
        if keys.is_empty() || keys.iter().any(|key| !violated_keys.contains(key)) {
            violated_keys.extend(keys);
            findings.violations.push(violation);
        }
    }

    let mut state = State::new(&names);
    let mut spare_steps = limits.steps_max;
    for group in groups::split(actions, names.key_count()) {
        if findings.violations.len() >= violations_max {
            break;
        }
        let mut steps = group.iter().flat_map(|action| &action.steps);
        if steps.any(|step| violated_keys.range(step.keys()).next().is_some()) {
            continue;
        }
        let operations: usize = group.iter().map(|action| action.steps.len()).sum();
        let allowed = Limits {
            states_max: limits.states_max.saturating_add(STATES_PER_CALL * group.len()),
            steps_max: spare_steps.saturating_add(STEPS_PER_OPERATION * operations),
        };
        state.begin_group();
        let outcome = Walk::new(&group, &mut state, allowed).run();
        spare_steps = spare_steps.min(allowed.steps_max.saturating_sub(state.steps_taken));

        // After a limit is reached, another group may still contain a violation.
        let limit = match outcome {
            Ok(()) => continue,
            Err(Failure::NoOrder(dead_end)) => {
                let violation = shrink::violation(&group, &names, &mut state, &dead_end, allowed);
                findings.violations.push(violation);
                continue;
            }
            Err(Failure::TooManyStates) => format!("{} states in memory", limits.states_max),
            Err(Failure::TooManySteps) => format!("{} steps", limits.steps_max),
        };
        findings.undecided.push(explain::limit_reached(&group, &names, &limit));
    }
    findings
}
