//! Finds the chains of a key, and checks their order and their times.
//!
//! A *chain* contains versions that replaced each other directly: each put required the version
//! before its own. A version that replaced no other one directly starts a chain of its own.
//!
//! If one call that used a chain returned before another one started, the key certainly had a
//! version of the chain between the two times. This period is the *zone* of the chain.

use super::key_facts::{CallIndex, KeyFacts, VersionFacts};
use crate::core::check::history::{Call, ShortVersion};
use crate::core::check::violation::Violation;

/// Consecutive versions of a key: a conditional put replaced each version with the next.
pub(super) struct VersionChain {
    /// Indexes into [`KeyFacts::versions`], oldest version first.
    pub versions: Vec<usize>,
    /// Time bounds of the calls that wrote, observed or deleted a version of the chain.
    pub times: CallTimes,
}

/// The earliest return time and the latest start time in a group of calls.
///
/// If the calls used the same version and `first_return < last_start`, the key certainly had this
/// version between the two times.
#[derive(Clone, Copy)]
pub(super) struct CallTimes {
    /// Earliest time at which one of the calls returned.
    pub first_return: u64,
    /// The call that returned first.
    pub first_returned_call: Option<CallIndex>,
    /// Latest time at which one of the calls started.
    pub last_start: u64,
    /// The call that started last.
    pub last_started_call: Option<CallIndex>,
}

impl CallTimes {
    const EMPTY: Self = Self {
        first_return: u64::MAX,
        first_returned_call: None,
        last_start: 0,
        last_started_call: None,
    };

    /// Returns the earliest return and the latest start among a version's writer and observers.
    pub fn for_version(key: &KeyFacts<'_>, version: &VersionFacts<'_>) -> Self {
        let mut times = Self::EMPTY;
        for index in version.writer.iter().chain(&version.observers) {
            times.add_call(*index, key.call(*index));
        }
        times
    }

    fn add_call(&mut self, index: CallIndex, call: &Call) {
        let ended_at = call.latest_effect_time();
        if self.first_returned_call.is_none() || ended_at < self.first_return {
            self.first_return = ended_at;
            self.first_returned_call = Some(index);
        }
        if self.last_started_call.is_none() || call.called_at > self.last_start {
            self.last_start = call.called_at;
            self.last_started_call = Some(index);
        }
    }

    /// Returns true if all calls overlap in time: no call returned before another call started.
    const fn all_calls_overlap(&self) -> bool {
        self.last_start <= self.first_return
    }
}

/// Groups the versions of a key into chains, in which conditional puts replaced each version with
/// the next.
///
/// # Errors
/// A contradiction between the order of the versions and the times of the calls.
pub(super) fn find_version_chains(key: &KeyFacts<'_>) -> Result<Vec<VersionChain>, Violation> {
    // A conditional put links the version that it replaced to the new version. Follow these links
    // from each version that has no predecessor.
    let mut chains = Vec::new();
    let mut versions_in_chains = 0;
    for (first, version) in key.versions.iter().enumerate() {
        if version.has_predecessor {
            continue;
        }
        let mut versions = vec![first];
        let mut next = version.successor;
        while let Some(version_index) = next {
            versions.push(version_index);
            next = key.versions[version_index].successor;
        }

        versions_in_chains += versions.len();
        let times = check_real_time_order(key, &versions)?;
        chains.push(VersionChain { versions, times });
    }

    // A cycle has no first version, so the loop above does not find it.
    if versions_in_chains < key.versions.len() {
        return Err(replacement_cycle_violation(key));
    }
    Ok(chains)
}

/// Checks that the calls that used consecutive versions of a key respect real-time order. Returns
/// the time bounds of these calls.
fn check_real_time_order(key: &KeyFacts<'_>, chain: &[usize]) -> Result<CallTimes, Violation> {
    // For each version, the writer comes first, then the observers, then the write that removed it.
    let mut earlier_calls = CallTimes::EMPTY;
    for version_index in chain {
        let version = &key.versions[*version_index];
        if let Some(writer) = version.writer {
            check_may_come_after(key, chain, &earlier_calls, writer)?;
            earlier_calls.add_call(writer, key.call(writer));
        }

        // Observers can be in any order, so compare each only with the calls before all observers.
        let before_observers = earlier_calls;
        for observer in &version.observers {
            check_may_come_after(key, chain, &before_observers, *observer)?;
            earlier_calls.add_call(*observer, key.call(*observer));
        }
        if version.writer.is_none() {
            check_observed_after_creation(key, version)?;
        }

        // Check a final delete. A replacing put is checked as the writer of the next version.
        if let Some(delete) = version.removed_by
            && version.successor.is_none()
        {
            check_may_come_after(key, chain, &earlier_calls, delete)?;
            earlier_calls.add_call(delete, key.call(delete));
        }
    }
    Ok(earlier_calls)
}

/// Checks that the times of a call allow it to take effect after all `earlier_calls`.
fn check_may_come_after(
    key: &KeyFacts<'_>,
    chain: &[usize],
    earlier_calls: &CallTimes,
    later_index: CallIndex,
) -> Result<(), Violation> {
    // Of the earlier calls, only the call that started last needs a comparison.
    let Some(earlier_index) = earlier_calls.last_started_call else { return Ok(()) };
    let earlier = key.call(earlier_index);
    let later = key.call(later_index);
    let Some(ended_at) = later.ended_at() else { return Ok(()) };
    if ended_at >= earlier.called_at {
        return Ok(());
    }

    let later_role = describe_role(key, chain, later_index);
    let earlier_role = describe_role(key, chain, earlier_index);
    let explanation = format!(
        "call {} of client {} {later_role} of {:?} and returned at {ended_at}, before call {} of \
         client {} started at {}, which {earlier_role}",
        later.id, later.client, key.key, earlier.id, earlier.client, earlier.called_at,
    );
    Err(Violation::new(explanation, [later, earlier]))
}

/// Checks that no observer of a version returned before the version's earliest creation time.
fn check_observed_after_creation(
    key: &KeyFacts<'_>,
    version: &VersionFacts<'_>,
) -> Result<(), Violation> {
    // A call cannot return a version before the store has created it.
    for observer in &version.observers {
        let call = key.call(*observer);
        if call.ended_at().is_some_and(|ended_at| ended_at < version.earliest_creation) {
            let explanation = format!(
                "call {} observed {} of {:?} before any call can have written it",
                call.id,
                ShortVersion(version.version),
                key.key
            );
            return Err(Violation::new(explanation, [call]));
        }
    }
    Ok(())
}

/// Describes what a call did to the given versions of a key, for example `replaced v1 with v2`.
fn describe_role(key: &KeyFacts<'_>, version_indexes: &[usize], call: CallIndex) -> String {
    let versions: Vec<_> = version_indexes.iter().map(|index| &key.versions[*index]).collect();
    let name = |version: &&VersionFacts<'_>| ShortVersion(version.version);
    let written = versions.iter().find(|version| version.writer == Some(call)).map(name);
    let removed = versions.iter().find(|version| version.removed_by == Some(call)).map(name);
    let observed = versions.iter().find(|version| version.observers.contains(&call)).map(name);

    // A conditional put has two roles: it writes one version and removes another.
    match (written, removed, observed) {
        (Some(written), Some(removed), _) => format!("replaced {removed} with {written}"),
        (Some(written), None, _) => format!("wrote {written}"),
        (None, Some(removed), _) => format!("deleted {removed}"),
        (None, None, Some(observed)) => format!("observed {observed}"),
        (None, None, None) => unreachable!("each call of a chain has a role"),
    }
}

/// Returns the violation for conditional puts that form a cycle, such as v1 to v2 and v2 to v1.
fn replacement_cycle_violation(key: &KeyFacts<'_>) -> Violation {
    let mut writers = Vec::new();
    for version in &key.versions {
        if version.has_predecessor && version.successor.is_some() {
            writers.extend(version.writer.map(|index| key.call(index)));
        }
    }
    Violation::new(format!("the versions of {:?} replaced each other in a cycle", key.key), writers)
}

/// Checks that the key was never in two states at once: two versions, or present and absent.
pub(super) fn check_no_overlap(
    key: &KeyFacts<'_>,
    chains: &[VersionChain],
) -> Result<(), Violation> {
    // If one call returned before another started, the key certainly had their chain of versions
    // between the two times (the zone). If all calls overlap, a single instant may be enough.
    let (momentary, mut with_zone): (Vec<&VersionChain>, Vec<&VersionChain>) =
        chains.iter().partition(|chain| chain.times.all_calls_overlap());

    // Zones must not overlap.
    with_zone.sort_by_key(|chain| (chain.times.first_return, chain.times.last_start));
    for [first, second] in with_zone.array_windows() {
        if second.times.first_return < first.times.last_start {
            return Err(overlap_violation(key, first, second));
        }
    }

    // Each momentary chain needs an instant outside all zones, while all its calls are running.
    for chain in momentary {
        let CallTimes { first_return, last_start, .. } = chain.times;
        if let Some(other) = chain_covering(&with_zone, last_start, first_return) {
            return Err(overlap_violation(key, other, chain));
        }
    }

    // The key cannot be absent within a zone.
    check_absent_calls(key, &with_zone, &key.found_absent, "found")?;
    check_absent_calls(key, &with_zone, &key.deletes, "left")
}

/// Returns the versions that the key certainly had during the whole time from `start` to `end`.
///
/// The periods of `sorted_chains` must be in ascending order, and must not overlap.
fn chain_covering<'a>(
    sorted_chains: &[&'a VersionChain],
    start: u64,
    end: u64,
) -> Option<&'a VersionChain> {
    let candidate = *last_where(sorted_chains, |chain| chain.times.first_return < start)?;
    if end < candidate.times.last_start { Some(candidate) } else { None }
}

/// Returns the last item that meets a condition. All items before it must meet the condition too.
pub(super) fn last_where<T>(sorted: &[T], condition: impl Fn(&T) -> bool) -> Option<&T> {
    let count = sorted.partition_point(condition);
    sorted[..count].last()
}

/// Checks that the key can have been absent at some instant during each of `calls`.
///
/// `verb` is `found` for calls that found the key absent, and `left` for deletes.
fn check_absent_calls(
    key: &KeyFacts<'_>,
    chains: &[&VersionChain],
    calls: &[CallIndex],
    verb: &str,
) -> Result<(), Violation> {
    for index in calls {
        // The call is wrong if the key certainly had a version from the call's start to its end.
        let call = key.call(*index);
        let Some(ended_at) = call.ended_at() else { continue };
        let Some(chain) = chain_covering(chains, call.called_at, ended_at) else { continue };

        let explanation = format!(
            "call {} of client {} {verb} {:?} absent between {} and {ended_at}, but the key had {}",
            call.id,
            call.client,
            key.key,
            call.called_at,
            describe_period(key, chain),
        );
        let calls = [call].into_iter().chain(bounding_calls(key, chain));
        return Err(Violation::new(explanation, calls));
    }
    Ok(())
}

/// Returns the violation for a key that had two different versions at the same time.
fn overlap_violation(key: &KeyFacts<'_>, first: &VersionChain, second: &VersionChain) -> Violation {
    let first_period = describe_period(key, first);
    let second_period = describe_period(key, second);
    let explanation = format!("{:?} had {first_period}, but also {second_period}", key.key);
    let calls = bounding_calls(key, first).chain(bounding_calls(key, second));
    Violation::new(explanation, calls)
}

/// Returns the two calls that bound the period of some versions: the first to return, and the last
/// to start.
fn bounding_calls<'a>(key: &KeyFacts<'a>, chain: &VersionChain) -> impl Iterator<Item = &'a Call> {
    let CallTimes { first_returned_call, last_started_call, .. } = chain.times;
    first_returned_call.into_iter().chain(last_started_call).map(|index| key.call(index))
}

/// Describes when the key had some versions, for example `v1 at some time between 20 and 30`.
fn describe_period(key: &KeyFacts<'_>, chain: &VersionChain) -> String {
    let version = |version_index: &usize| ShortVersion(key.versions[*version_index].version);
    let versions = match chain.versions.as_slice() {
        [] => unreachable!("a chain has at least one version"),
        [only] => version(only).to_string(),
        [first, .., last] => format!("the versions {} to {}", version(first), version(last)),
    };

    let CallTimes { first_return, last_start, .. } = chain.times;
    if chain.times.all_calls_overlap() {
        return format!("{versions} at some time between {last_start} and {first_return}");
    }
    let id = |index: Option<CallIndex>| index.map_or(0, |index| key.call(index).id);
    format!(
        "{versions} from {first_return} (call {} returned) to {last_start} (call {} started)",
        id(chain.times.first_returned_call),
        id(chain.times.last_started_call),
    )
}
