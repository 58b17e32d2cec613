//! Reduces a group of calls without a valid order to a few calls that contradict each other.
//!
//! Leaving out calls at will would prove nothing: without its write, every read is wrong. So a
//! selection consists of *claims*, and each claim about a result brings all [sources](super::sources)
//! of this result with it. Sources count only with their changes, and need no sources of their own.
//!
//! 1. Select ever more claims around the dead end of the search, until they have no valid order.
//! 2. Drop each claim without which there is still no valid order.
//! 3. Add the writes that show why there are no other sources.
//!
//! **Invariant:** the listed calls have no valid order, neither alone nor together with any other
//! calls of the history. If the work exceeds its limit, the list is only longer.

use std::collections::BTreeSet;

use super::names::Names;
use super::sources::Sources;
use super::state::State;
use super::steps::Action;
use super::walk::{DeadEnd, Failure, Walk};
use super::{Limits, explain};
use crate::core::check::violation::Violation;

/// Steps that one trial may take, beyond twice those of the search that failed.
const TRIAL_STEPS: usize = 200_000;

/// Number of the longest trials that all work together may take.
const LONGEST_TRIALS: usize = 16;

/// A fact that the history records about the action with this index.
#[derive(Clone, Copy)]
enum Claim {
    /// The action made its changes.
    Changes(usize),
    /// The action made its changes only if its conditions held.
    Conditions(usize),
}

/// The actions of a trial, as indexes into the group.
struct Selection {
    listed: BTreeSet<usize>,
    /// The listed actions whose conditions count.
    checked: BTreeSet<usize>,
}

struct Shrinker<'s> {
    group: &'s [Action<'s>],
    sources: Sources<'s>,
    state: &'s mut State,
    trial_limits: Limits,
    spare_steps: usize,
}

/// Returns the violation of a group whose search has just failed in `state`, within `limits`.
pub(super) fn violation(
    group: &[Action],
    names: &Names,
    state: &mut State,
    dead_end: &DeadEnd,
    limits: Limits,
) -> Violation {
    let operations: usize = group.iter().map(|action| action.steps.len()).sum();
    let steps_max = TRIAL_STEPS + 2 * (state.steps_taken + operations);
    let mut shrinker = Shrinker {
        group,
        sources: Sources::new(group, names),
        state,
        trial_limits: Limits { steps_max, ..limits },
        spare_steps: LONGEST_TRIALS * steps_max,
    };
    let shrunk = shrinker.grow(dead_end.action).and_then(|claims| {
        let claims = shrinker.drop_claims(claims);
        shrinker.spare_steps = LONGEST_TRIALS * steps_max;
        let mut selection = shrinker.select(&claims)?;
        for &action in &selection.checked {
            let steps_taken = shrinker.sources.add_evidence(action, &mut selection.listed);
            shrinker.spend(steps_taken)?;
        }
        shrinker.find_dead_end(&selection)
    });
    match shrunk {
        Some((actions, dead_end)) => explain::violation(&actions, names, &dead_end),
        None => explain::violation(group, names, dead_end),
    }
}

impl<'s> Shrinker<'s> {
    /// Returns claims without a valid order, the nearest to the action `stuck` first.
    fn grow(&mut self, stuck: usize) -> Option<Vec<Claim>> {
        let end = self.group[stuck].call.latest_effect_time();
        let started = self.group.partition_point(|action| action.call.called_at <= end);
        let mut nearest: Vec<usize> = (0..self.group.len()).collect();
        // The cause usually precedes the dead end.
        nearest.sort_by_key(|&index| match started.checked_sub(index + 1) {
            _ if index == stuck => 0,
            Some(distance) => 1 + distance,
            None => 8 * (1 + index - started),
        });
        let mut claims = Vec::new();
        for index in nearest {
            let action = &self.group[index];
            if !action.is_read_only() && !action.is_unknown() {
                claims.push(Claim::Changes(index));
            }
            if !action.steps[0].is_change() {
                claims.push(Claim::Conditions(index));
            }
        }

        let mut count = 1;
        while !self.is_contradiction(&claims[..count.min(claims.len())]) {
            if count >= claims.len() {
                return None;
            }
            count *= 2;
        }
        claims.truncate(count);
        Some(claims)
    }

    /// Drops ever shorter runs of claims, the farthest first.
    fn drop_claims(&mut self, mut claims: Vec<Claim>) -> Vec<Claim> {
        let mut length = claims.len();
        while length > 1 {
            length = length.div_ceil(2);
            let mut end = claims.len();
            while end > 0 && self.spare_steps > 0 {
                let start = end.saturating_sub(length);
                let rest = [&claims[..start], &claims[end..]].concat();
                if self.is_contradiction(&rest) {
                    claims = rest;
                }
                end = start;
            }
        }
        claims
    }

    fn is_contradiction(&mut self, claims: &[Claim]) -> bool {
        self.select(claims).and_then(|selection| self.find_dead_end(&selection)).is_some()
    }

    /// Returns the actions of the claims with their sources, or None at the limit.
    fn select(&mut self, claims: &[Claim]) -> Option<Selection> {
        self.spend(claims.len())?;
        let (mut listed, mut checked) = (BTreeSet::new(), BTreeSet::new());
        for &claim in claims {
            let (Claim::Changes(action) | Claim::Conditions(action)) = claim;
            listed.insert(action);
            if matches!(claim, Claim::Conditions(_)) {
                checked.insert(action);
            }
        }
        // An unknown write matters only until the last result that it could explain.
        let known = checked.iter().map(|it| &self.group[*it]).filter(|it| !it.is_unknown());
        let until = known.map(|action| action.call.latest_effect_time()).max().unwrap_or(0);
        for &action in &checked {
            let steps_taken = self.sources.add_sources(action, until, &mut listed);
            self.spend(steps_taken)?;
        }
        Some(Selection { listed, checked })
    }

    /// Searches the selected actions. Returns None if they have a valid order, or at a limit.
    fn find_dead_end(&mut self, selection: &Selection) -> Option<(Vec<Action<'s>>, Box<DeadEnd>)> {
        let group = self.group;
        let copy = |index: &usize| {
            let Action { call, steps, needs_one_step } = &group[*index];
            let is_checked = selection.checked.contains(index);
            let steps = steps.iter().copied().filter(|step| is_checked || step.is_change());
            Action { call, steps: steps.collect(), needs_one_step: *needs_one_step }
        };
        let actions: Vec<_> = selection.listed.iter().map(copy).collect();
        self.state.begin_group();
        let outcome = Walk::new(&actions, self.state, self.trial_limits).run();
        self.state.undo(0);
        self.spend(self.state.steps_taken + actions.len());
        match outcome {
            Err(Failure::NoOrder(dead_end)) => Some((actions, dead_end)),
            Ok(()) | Err(Failure::TooManyStates | Failure::TooManySteps) => None,
        }
    }

    /// Counts steps against the limit. Returns None if it is reached.
    fn spend(&mut self, steps: usize) -> Option<()> {
        self.spare_steps = self.spare_steps.saturating_sub(steps);
        (self.spare_steps > 0).then_some(())
    }
}
