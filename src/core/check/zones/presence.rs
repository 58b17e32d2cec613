//! Checks that a key disappears only after a delete or an expiry, and exists only after a write.
//!
//! A call with an unknown outcome can explain an absence or a presence at any time after its start.
//! It never contradicts another call.

use super::chains::{CallTimes, last_where};
use super::key_facts::{CallIndex, KeyFacts};
use crate::core::check::history::{Call, ShortVersion};
use crate::core::check::violation::Violation;

/// Checks that the recorded writes can explain each call that found the key absent or present.
pub(super) fn check(key: &KeyFacts<'_>) -> Result<(), Violation> {
    let creations = creation_windows(key);
    check_absences(key, &creations)?;
    check_presences(key, &creations)?;
    check_number_of_deletes(key)
}

/// The time window in which a put created a version. Windows are ordered by their start.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CreationWindow {
    /// Earliest time at which the version may have been created.
    earliest: u64,
    /// Time by which the version had certainly been created.
    latest: u64,
    /// Index into [`KeyFacts::versions`]. None for a put with an unknown outcome, which may have
    /// created a version that no call observed.
    version_index: Option<usize>,
    /// Time at which the put returned, or [`u64::MAX`] if this is not known.
    put_returned: u64,
    can_expire: bool,
}

/// Returns a creation window for each version of a key, and for each put with an unknown outcome.
fn creation_windows(key: &KeyFacts<'_>) -> Vec<CreationWindow> {
    let mut windows = Vec::with_capacity(key.versions.len() + key.unknown_outcome_puts.len());
    for (index, version) in key.versions.iter().enumerate() {
        let put = version.writer.map(|writer| key.call(writer));
        windows.push(CreationWindow {
            earliest: version.earliest_creation,
            // The version existed as soon as any call that wrote or observed it had returned.
            latest: CallTimes::for_version(key, version).first_return,
            version_index: Some(index),
            put_returned: put.map_or(u64::MAX, Call::latest_effect_time),
            can_expire: version.can_expire,
        });
    }

    // The store may execute a put with an unknown outcome at any time after its start.
    for put in &key.unknown_outcome_puts {
        windows.push(CreationWindow {
            earliest: key.call(put.call).called_at,
            latest: u64::MAX,
            version_index: None,
            put_returned: u64::MAX,
            can_expire: put.has_ttl,
        });
    }
    windows
}

/// Checks that a delete or an expiry can explain each call that found an earlier entry gone.
fn check_absences(key: &KeyFacts<'_>, creations: &[CreationWindow]) -> Result<(), Violation> {
    let observed = creations.iter().filter(|creation| creation.version_index.is_some());
    let newest_creation =
        RunningMax::new(observed.map(|creation| (creation.latest, creation)).collect());
    let latest_removal_end = RunningMax::new(possible_removals(key, creations));

    for index in &key.found_absent {
        // Find the newest version that had certainly been created before the call started.
        let call = key.call(*index);
        let Some(creation) = newest_creation.before(call.called_at) else { continue };

        // Some removal must have started before the call ended, and ended after the creation.
        let removal_end = latest_removal_end.up_to(call.latest_effect_time());
        let is_explained = removal_end.is_some_and(|end| end >= creation.earliest);
        if !is_explained {
            return Err(unexplained_absence_violation(key, *index, creation));
        }
    }
    Ok(())
}

/// Returns the start and end time of each call that can make the key disappear: a delete, or a put
/// with a time to live.
fn possible_removals(key: &KeyFacts<'_>, creations: &[CreationWindow]) -> Vec<(u64, u64)> {
    let mut starts_and_ends = Vec::new();
    for index in key.deletes_with_effect.iter().chain(&key.unknown_outcome_deletes) {
        let delete = key.call(*index);
        starts_and_ends.push((delete.called_at, delete.latest_effect_time()));
    }
    for put in creations {
        if put.can_expire {
            starts_and_ends.push((put.earliest, put.put_returned));
        }
    }
    starts_and_ends
}

/// Returns the violation for a call that found the key absent although nothing removed its version.
fn unexplained_absence_violation(
    key: &KeyFacts<'_>,
    index: CallIndex,
    creation: &CreationWindow,
) -> Violation {
    let call = key.call(index);
    let version_index = creation.version_index.expect("a call observed the version");
    let version = &key.versions[version_index];
    let created_by_time = creation.latest;
    let explanation = format!(
        "call {} of client {} started at {} and found {:?} absent, but the key had {} by \
         {created_by_time}, and no delete or expiry can have removed it since",
        call.id,
        call.client,
        call.called_at,
        key.key,
        ShortVersion(version.version),
    );

    // Show the call that wrote the version, and the one that proves that it existed.
    let first_returned_call = CallTimes::for_version(key, version).first_returned_call;
    let calls = version.writer.into_iter().chain(first_returned_call).chain([index]);
    Violation::new(explanation, calls.map(|index| key.call(index)))
}

/// Checks that some version can have existed during each call that found the key present.
fn check_presences(key: &KeyFacts<'_>, creations: &[CreationWindow]) -> Result<(), Violation> {
    if key.found_present.is_empty() {
        return Ok(());
    }

    // A version is certainly gone once a write that started after its creation has returned.
    let writes = SuccessfulWrites::new(key);
    let mut removals_by_creation_time = Vec::with_capacity(creations.len());
    for creation in creations {
        let removal = writes.first_removal_started_after(creation.latest);
        removals_by_creation_time.push((creation.earliest, removal));
    }
    let last_removal = RunningMax::new(removals_by_creation_time);

    for index in &key.found_present {
        // Of the versions created before the call ended, consider the one that was removed last.
        let call = key.call(*index);
        let (removed_by, reason) = match last_removal.up_to(call.latest_effect_time()) {
            None => (None, "no call had written it"),
            Some(removal) if removal.done_at < call.called_at => {
                (removal.write, "it had been deleted")
            }
            Some(_) => continue,
        };

        let explanation = format!(
            "call {} of client {} started at {} and found {:?} present, but {reason}",
            call.id, call.client, call.called_at, key.key,
        );
        let calls = removed_by.into_iter().chain([*index]);
        return Err(Violation::new(explanation, calls.map(|index| key.call(index))));
    }
    Ok(())
}

/// The time by which a version was certainly replaced or deleted, and the write that proves it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Removal {
    done_at: u64,
    write: Option<CallIndex>,
}

impl Removal {
    /// The version may still exist.
    const NEVER: Self = Self { done_at: u64::MAX, write: None };
}

/// The successful puts and deletes of a key. Each has removed the version that the key had before.
struct SuccessfulWrites {
    /// Start times in ascending order, each with the first return of a write that started no
    /// earlier.
    first_removal_by_start: Vec<(u64, Removal)>,
}

impl SuccessfulWrites {
    fn new(key: &KeyFacts<'_>) -> Self {
        let puts = key.versions.iter().filter_map(|version| version.writer);
        let mut removals = Vec::new();
        for index in puts.chain(key.deletes.iter().copied()) {
            let write = key.call(index);
            if let Some(done_at) = write.ended_at() {
                removals.push((write.called_at, Removal { done_at, write: Some(index) }));
            }
        }
        removals.sort_unstable();

        // Replace each removal with the minimum of itself and all that started later.
        let mut earliest = Removal::NEVER;
        for (_, removal) in removals.iter_mut().rev() {
            earliest = earliest.min(*removal);
            *removal = earliest;
        }
        Self { first_removal_by_start: removals }
    }

    /// Returns the first write to return among those that started after `time`.
    fn first_removal_started_after(&self, time: u64) -> Removal {
        let removals = &self.first_removal_by_start;
        let first_later = removals.partition_point(|(start, _)| *start <= time);
        removals.get(first_later).map_or(Removal::NEVER, |(_, removal)| *removal)
    }
}

/// Checks that there were at least as many puts as deletes that found the key present.
fn check_number_of_deletes(key: &KeyFacts<'_>) -> Result<(), Violation> {
    // A put creates one entry, which only one delete can remove. Collect the end of each delete
    // that removed an entry.
    let mut deletes: Vec<(u64, CallIndex)> = Vec::new();
    for index in &key.deletes_with_effect {
        if let Some(ended_at) = key.call(*index).ended_at() {
            deletes.push((ended_at, *index));
        }
    }
    deletes.sort_unstable();

    // Collect the start of each put, including those with an unknown outcome.
    let observed = key.versions.iter().map(|version| (version.earliest_creation, version.writer));
    let unconfirmed =
        key.unknown_outcome_puts.iter().map(|put| (key.call(put.call).called_at, None));
    let mut puts: Vec<(u64, Option<CallIndex>)> = observed.chain(unconfirmed).collect();
    puts.sort_unstable();

    // When a delete returns, at least as many puts must have started as deletes have returned.
    for (position, (end, index)) in deletes.iter().enumerate() {
        let delete_count = position + 1;
        let put_count = puts.partition_point(|(start, _)| start <= end);
        if put_count >= delete_count {
            continue;
        }

        let explanation = format!(
            "{delete_count} deletes had found {:?} by {end}, but at most {put_count} writes can \
             have created it",
            key.key
        );

        // Illustrate the counts with the last two deletes and the first put.
        let previous_delete = deletes[..position].last().map(|(_, index)| *index);
        let first_put = puts.first().and_then(|(_, writer)| *writer);
        let calls = previous_delete.into_iter().chain([*index]).chain(first_put);
        return Err(Violation::new(explanation, calls.map(|index| key.call(index))));
    }
    Ok(())
}

/// Timestamped values, prepared so that a binary search finds the largest value up to any time.
struct RunningMax<T> {
    /// Times in ascending order, each with the largest value up to this time.
    maxima: Vec<(u64, T)>,
}

impl<T: Copy + Ord> RunningMax<T> {
    fn new(mut values_by_time: Vec<(u64, T)>) -> Self {
        values_by_time.sort_unstable_by_key(|(time, _)| *time);
        let mut max_so_far: Option<T> = None;
        for (_, value) in &mut values_by_time {
            *value = max_so_far.map_or(*value, |max| max.max(*value));
            max_so_far = Some(*value);
        }
        Self { maxima: values_by_time }
    }

    /// Returns the largest value with a time before `limit`.
    fn before(&self, limit: u64) -> Option<T> {
        last_where(&self.maxima, |(time, _)| *time < limit).map(|(_, max)| *max)
    }

    /// Returns the largest value with a time up to and including `limit`.
    fn up_to(&self, limit: u64) -> Option<T> {
        last_where(&self.maxima, |(time, _)| *time <= limit).map(|(_, max)| *max)
    }
}
