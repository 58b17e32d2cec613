//! Compares the deliveries of watches with the revisions that the commands of a history created.
//!
//! A *revision* contains the changes of one command. A *delivery* is a revision as a watch returned
//! it to a client.
//!
//! A watch must deliver each revision that contains an event for its keys: complete, in order,
//! once, and not before the revision existed. A watch may be late or end early.

use std::collections::BTreeMap;

use super::history::{Delivery, History, ShortVersion, Step};
use super::spec::Revision;
use super::violation::Violation;
use crate::core::types::entry::{Event, Version};

/// The changes that one command made during the replay of a history.
pub(super) struct CreatedRevision {
    pub epoch: u64,
    pub revision: Revision,
    /// The call or maintenance work that made the changes.
    pub step: Step,
    /// Earliest possible time of the changes: the latest start of any call replayed until then.
    pub earliest_creation: u64,
}

/// Checks that watches delivered the changes that the store made. `revisions` contains these
/// changes, oldest first.
pub(super) fn check(history: &History, revisions: &[CreatedRevision]) -> Result<(), Violation> {
    let mut index_by_revision = BTreeMap::new();
    for (index, created) in revisions.iter().enumerate() {
        index_by_revision.insert((created.epoch, created.revision.number), index);
    }

    let mut last_delivered_by_watch: BTreeMap<u64, Version> = BTreeMap::new();
    for delivery in &history.deliveries {
        // A watch may deliver only revisions that the store has created.
        let index = match delivery.change.revision {
            Version::Numbered { epoch, revision } => index_by_revision.get(&(epoch, revision)),
            Version::Unversioned | Version::Stamped { .. } => None,
        };
        let Some(&index) = index else {
            return Err(violation(history, delivery, "no command created this revision", None));
        };
        let delivered = &revisions[index];
        check_delivery(history, delivery, delivered, &revisions[..index])?;

        // A watch must continue after the revision that it delivered last.
        let previous = last_delivered_by_watch.insert(delivery.watch, delivery.change.revision);
        if let Some(previous) = previous
            && delivery.after != Some(previous)
        {
            let problem = format!("its previous delivery was {}", ShortVersion(previous));
            return Err(violation(history, delivery, &problem, Some(delivered)));
        }
    }
    Ok(())
}

/// Checks that a watch delivered the right events, not too early, and without skipping any.
fn check_delivery(
    history: &History,
    delivery: &Delivery,
    delivered: &CreatedRevision,
    earlier_revisions: &[CreatedRevision],
) -> Result<(), Violation> {
    let fail = |problem: &str| Err(violation(history, delivery, problem, Some(delivered)));

    // The delivery must contain all events of the revision that the watch selects, and no others.
    let expected = matching_events(delivery, &delivered.revision);
    if !expected.iter().copied().eq(&delivery.change.events) {
        return fail(&format!("expected the events [{}]", describe_events(expected)));
    }
    if delivered.earliest_creation > delivery.delivered_at {
        return fail("this revision did not exist yet");
    }

    // Without a start version, the first delivery of a watch cannot have skipped anything.
    let Some(previous) = delivery.after else { return Ok(()) };
    let Version::Numbered { epoch, revision: previous_number } = previous else {
        return fail("the previous version has no revision number");
    };
    if epoch != delivered.epoch || previous_number >= delivered.revision.number {
        return fail("the previous revision is not an earlier one of the same epoch");
    }

    // The watch may only skip revisions without events for its keys.
    let skipped = earlier_revisions
        .iter()
        .rev()
        .take_while(|created| created.epoch == epoch && created.revision.number > previous_number);
    for created in skipped {
        if !matching_events(delivery, &created.revision).is_empty() {
            let problem = format!("it missed revision {}", created.revision.number);
            return Err(violation(history, delivery, &problem, Some(created)));
        }
    }
    Ok(())
}

/// Returns the events of a revision that match the watched keyspace and key prefix.
fn matching_events<'a>(delivery: &Delivery, revision: &'a Revision) -> Vec<&'a Event> {
    let mut matching = Vec::new();
    for (keyspace, event) in &revision.events {
        let has_prefix = event.key.as_str().as_bytes().starts_with(&delivery.prefix);
        if *keyspace == delivery.keyspace && has_prefix {
            matching.push(event);
        }
    }
    matching
}

/// Returns the violation for a wrong watch result, including the call that made the change.
fn violation(
    history: &History,
    delivery: &Delivery,
    problem: &str,
    created: Option<&CreatedRevision>,
) -> Violation {
    let Delivery { watch, client, node, keyspace, prefix, after, delivered_at, change } = delivery;
    let prefix = prefix.escape_ascii();
    let revision = ShortVersion(change.revision);
    let after = after.map_or(String::new(), |after| format!(" after {}", ShortVersion(after)));
    let events = describe_events(&change.events);
    let explanation = format!(
        "watch {watch} of client {client} at node {node} on prefix \"{prefix}\" of {keyspace} \
         delivered {revision}{after} at {delivered_at} with [{events}], but {problem}"
    );

    let writer = created.and_then(|created| history.call_for(created.step));
    Violation::new(explanation, writer)
}

/// Returns a list of events for an explanation, for example `put "a" = 7 at v3, delete "b"`.
fn describe_events<'a>(events: impl IntoIterator<Item = &'a Event>) -> String {
    let mut descriptions = Vec::new();
    for event in events {
        let mut description = format!("{} {:?}", event.kind.as_str(), event.key);
        if let Some(entry) = &event.entry {
            description += &format!(" = {:?} at {}", entry.value, ShortVersion(entry.version));
        }
        descriptions.push(description);
    }
    descriptions.join(", ")
}
