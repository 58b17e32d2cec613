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
//! - A rejection may omit the current version, or the number of the failed operation.
//!
//! The search does not check labels, expiry times, upkeep or watch deliveries.
//!
//! `names` numbers the keys, values and versions, and `steps` translates each call into conditions
//! and changes. `groups` separates the calls that share no keys. `walk` orders each group, with the
//! model of the store in `state` and the cache in `visited`. `texts` computes appends, and
//! `explain` describes a failure.

mod explain;
mod groups;
mod names;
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
use crate::entry::Version;
use crate::limits::{SEARCH_STATES_MAX, SEARCH_STEPS_MAX};
use crate::value::Value;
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
    search(history, Names::new(history, None), limits)
}

/// Searches for a valid order of calls that compare values.
#[must_use]
pub fn check_values(recorded: &ValueHistory, limits: Limits) -> SearchResult {
    search(&recorded.history, Names::new(&recorded.history, Some(recorded)), limits)
}

fn search<'a>(history: &'a History, mut names: Names<'a>, limits: Limits) -> SearchResult {
    let actions = match steps::translate(history, &mut names) {
        Ok(actions) => actions,
        Err(violation) => return SearchResult::Violated(violation),
    };

    let mut state = State::new(&names);
    let mut spare_steps = limits.steps_max;
    let mut result = SearchResult::Linearizable;
    for group in groups::split(actions, names.key_count()) {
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
                return SearchResult::Violated(explain::violation(&group, &names, &dead_end));
            }
            Err(Failure::TooManyStates) => format!("{} states in memory", limits.states_max),
            Err(Failure::TooManySteps) => format!("{} steps", limits.steps_max),
        };
        if matches!(result, SearchResult::Linearizable) {
            result = SearchResult::Undecided(explain::limit_reached(&group, &names, &limit));
        }
    }
    result
}
