//! The invariants of the model, and the situations that the model checker must reach.
//!
//! `covered` and `buried` are checked in the state itself. For the other invariants, the model continues
//! from the state without further writes and faults, until exchanges between all members change nothing
//! ([`Recovery`]). This shows in every state whether the cluster can still recover.
//!
//! A model in which no member ever drops a tombstone would pass without proving anything. The checker must
//! therefore also reach each of several situations at least once.

use std::cell::RefCell;

use stateright::Property;

use super::TombstoneModel;
use super::bounds::Bounds;
use super::effects::{adopt_member_list, drop_tombstone, exchange};
use super::mutants::Rules;
use super::rule;
use super::state::{INITIAL_EPOCH, State};
use super::types::{Incarnation, Replica, Stamp};
use crate::group::Invariant;

// Names of the invariants in the output.
const NEWEST_WRITE_IS_STORED: &str = "covered";
const NO_DELETED_VALUE_RETURNS: &str = "buried";
const ALL_MEMBERS_JOIN: &str = "joins";
const REPLICAS_CONVERGE: &str = "converges";
const NEWEST_WRITE_SURVIVES: &str = "kept";
const ALL_TOMBSTONES_ARE_DROPPED: &str = "collected";

// Names of the required situations in the output.
const TOMBSTONE_DROPPED: &str = "a tombstone is collected";
const VALUE_AFTER_TOMBSTONE_DROP: &str = "a tombstone is collected, and a value is there again";
const RESTARTED_MEMBER_DROPS_TOMBSTONE: &str = "a new incarnation is the first to collect";
const DROP_AFTER_MEMBERSHIP_CHANGE: &str = "what was deleted in a later epoch is collected";
const REMOVED_MEMBER_COULD_REVIVE: &str =
    "who collected may hear from a removed member, and must not";
const ADDED_MEMBER_DROPS_TOMBSTONE: &str = "an added member is the first to collect";
const EXPIRED_VALUE_DROPPED: &str = "an expired entry is collected";

/// Maximum number of rounds to wait for the replicas to converge. In one round, each replica copies
/// the state of every other replica.
///
/// Correct replicas need at most three rounds, so the limit has a wide margin.
const RECOVERY_ROUNDS_MAX: usize = 12;

/// The invariants, each with its name and a sentence that explains it.
pub const INVARIANTS: &[Invariant] = &[
    Invariant {
        name: NEWEST_WRITE_IS_STORED,
        meaning: "a joined member has the newest write that it covers, or has dropped it as a \
            tombstone",
    },
    Invariant {
        name: NO_DELETED_VALUE_RETURNS,
        meaning: "after all members knew of a delete, or one dropped it, no older value appears",
    },
    Invariant { name: ALL_MEMBERS_JOIN, meaning: "every member can join once failures end" },
    Invariant {
        name: REPLICAS_CONVERGE,
        meaning: "after all exchanges, all members hold and cover the same",
    },
    Invariant {
        name: NEWEST_WRITE_SURVIVES,
        meaning: "the newest write that any member kept survives",
    },
    Invariant { name: ALL_TOMBSTONES_ARE_DROPPED, meaning: "in the end, no tombstone remains" },
];

/// Returns the properties that the model checker verifies: invariants that must hold in every
/// state, and conditions that must hold in at least one.
#[must_use]
pub fn properties(bounds: &Bounds) -> Vec<Property<TombstoneModel>> {
    let mut properties = invariants();
    properties.extend(reachability_checks(bounds));
    properties
}

fn invariants() -> Vec<Property<TombstoneModel>> {
    // Each closure returns true if its invariant holds. Once a search has found a violation,
    // `hide_later_violations` always returns true, so only the shortest counterexample is reported.
    vec![
        // These invariants hold in every state.
        Property::always(NEWEST_WRITE_IS_STORED, |model: &TombstoneModel, state| {
            model.run_mode.hide_later_violations(is_newest_write_stored(state))
        }),
        Property::always(NO_DELETED_VALUE_RETURNS, |model: &TombstoneModel, state| {
            model.run_mode.hide_later_violations(!is_deleted_value_served(state))
        }),
        // These invariants hold once the cluster has recovered, after writes and faults stop.
        Property::always(ALL_MEMBERS_JOIN, |model: &TombstoneModel, state| {
            let recovery = cached_recovery(model.rules, state);
            model.run_mode.hide_later_violations(recovery.have_all_joined)
        }),
        Property::always(REPLICAS_CONVERGE, |model: &TombstoneModel, state| {
            let recovery = cached_recovery(model.rules, state);
            model.run_mode.hide_later_violations(recovery.are_all_equal)
        }),
        Property::always(NEWEST_WRITE_SURVIVES, |model: &TombstoneModel, state| {
            let recovery = cached_recovery(model.rules, state);
            model.run_mode.hide_later_violations(recovery.is_newest_write_kept)
        }),
        Property::always(ALL_TOMBSTONES_ARE_DROPPED, |model: &TombstoneModel, state| {
            let recovery = cached_recovery(model.rules, state);
            model.run_mode.hide_later_violations(recovery.are_tombstones_dropped)
        }),
    ]
}

/// Returns conditions that must each be true in at least one state of the model.
///
/// They show that the model checker really reaches the difficult cases, such as a dropped
/// tombstone.
fn reachability_checks(bounds: &Bounds) -> Vec<Property<TombstoneModel>> {
    // A model that never drops a tombstone would pass all invariants without proving anything.
    // `Property::sometimes` requires that at least one state meets the condition.
    let mut checks = vec![
        Property::sometimes(TOMBSTONE_DROPPED, |_, state| is_any_tombstone_dropped(state)),
        Property::sometimes(VALUE_AFTER_TOMBSTONE_DROP, |_, state| has_value_after_drop(state)),
    ];

    // Require each further condition only if `bounds` allows the events that lead to it.
    if bounds.allows_data_loss() {
        checks.push(Property::sometimes(RESTARTED_MEMBER_DROPS_TOMBSTONE, |_, state| {
            is_restarted_member_first_to_drop_tombstone(state)
        }));
    }
    if bounds.allows_membership_changes() {
        checks.push(Property::sometimes(DROP_AFTER_MEMBERSHIP_CHANGE, |_, state| {
            is_tombstone_dropped_after_membership_change(state)
        }));
    }
    if bounds.removals > 0 {
        checks.push(Property::sometimes(REMOVED_MEMBER_COULD_REVIVE, |_, state| {
            could_removed_member_revive_value(state)
        }));
    }
    if bounds.additions > 0 {
        checks.push(Property::sometimes(ADDED_MEMBER_DROPS_TOMBSTONE, |_, state| {
            is_added_member_first_to_drop_tombstone(state)
        }));
    }
    if bounds.expiring_puts > 0 {
        checks.push(Property::sometimes(EXPIRED_VALUE_DROPPED, |_, state| {
            is_expired_value_dropped(state)
        }));
    }
    checks
}

/// Returns true if each member stores the newest write that it has received, or has dropped that
/// write as a tombstone.
///
/// Members that are still joining the cluster are exempt.
fn is_newest_write_stored(state: &State) -> bool {
    // Skip members that have not joined yet, because they are still catching up.
    let mut joined_replicas = state.replicas.iter().filter(|replica| replica.has_joined);
    joined_replicas.all(|replica| {
        let newest_received = replica.received_writes.newest();
        let is_tombstone = newest_received.is_some_and(|write| state.is_tombstone(write));
        let has_dropped_tombstone = is_tombstone && replica.entry.is_none();
        replica.entry == newest_received || has_dropped_tombstone
    })
}

/// Returns true if a deleted value has come back: a member serves the value, although the delete
/// was already fully replicated.
fn is_deleted_value_served(state: &State) -> bool {
    state.current_replicas().any(|replica| {
        let serves_value = replica.has_joined && stored_value(state, replica).is_some();
        let is_older_than_delete = replica.entry < state.fully_replicated_delete;
        serves_value && is_older_than_delete
    })
}

/// The outcome of a simulated recovery, in which all writes and faults stop, and the members copy
/// each other's state until nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// True if all members have joined the cluster and serve clients.
    pub have_all_joined: bool,
    /// True if the replicas have converged: they agree on the key's content, and have received the
    /// same writes.
    pub are_all_equal: bool,
    /// True if the newest write has determined the key's final value.
    ///
    /// Writes that all members had lost before the recovery do not count.
    pub is_newest_write_kept: bool,
    /// True if all members have dropped their tombstones.
    pub are_tombstones_dropped: bool,
}

/// A cache entry for [`simulate_recovery`]: the rules and the state of a call, and its result.
struct CachedRecovery {
    rules: Rules,
    state: State,
    recovery: Recovery,
}

/// Calls [`simulate_recovery`], or returns the cached result of the previous call with the same arguments.
fn cached_recovery(rules: Rules, state: &State) -> Recovery {
    // Several invariants check the same state in a row, so caching the last call is enough.
    thread_local! {
        static CACHE: RefCell<Option<CachedRecovery>> = const { RefCell::new(None) };
    }
    CACHE.with_borrow_mut(|cache| {
        if let Some(cached) = cache
            && cached.rules == rules
            && cached.state == *state
        {
            return cached.recovery;
        }

        // A mutation test injects a deliberate bug into `rules`. Enable that bug, if there is one.
        let recovery = rules.with_injected_bug_if_any(|| simulate_recovery(state));
        *cache = Some(CachedRecovery { rules, state: state.clone(), recovery });
        recovery
    })
}

/// Tests whether the cluster can recover from the state `start` once all writes and faults stop.
fn simulate_recovery(start: &State) -> Recovery {
    // Let the members copy each other's state, without any new writes or faults.
    let mut cluster = start.clone();
    adopt_latest_member_list(&mut cluster);
    let is_stable = exchange_until_stable(&mut cluster);

    // Check the outcome. The model has a single key, so each replica stores at most one entry.
    let first = cluster.current_replicas().next().expect("a cluster has at least one member");
    let are_all_equal = cluster.current_replicas().all(|replica| {
        replica.entry == first.entry && replica.received_writes == first.received_writes
    });
    let has_tombstone = cluster
        .current_replicas()
        .filter_map(|replica| replica.entry)
        .any(|entry| cluster.is_tombstone(entry));
    Recovery {
        have_all_joined: cluster.current_replicas().all(|replica| replica.has_joined),
        are_all_equal: is_stable && are_all_equal,
        is_newest_write_kept: stored_value(&cluster, first) == expected_final_value(start),
        are_tombstones_dropped: !has_tombstone,
    }
}

/// Lets the members copy each other's state and drop tombstones until a round changes nothing.
/// Returns false if the replicas still change in the last allowed round.
fn exchange_until_stable(state: &mut State) -> bool {
    for _ in 0..RECOVERY_ROUNDS_MAX {
        let replicas_before = state.replicas;
        exchange_between_all_members(state);
        drop_all_droppable_tombstones(state);
        if state.replicas == replicas_before {
            return true;
        }
    }
    false
}

/// Switches all members to the latest member list, so that they accept each other's messages.
fn adopt_latest_member_list(state: &mut State) {
    let latest_list = state.latest_list();
    for member in latest_list.members.iter() {
        if state.replicas[member].list != latest_list {
            adopt_member_list(state, member, latest_list);
        }
    }
}

/// Lets each member copy the full state of each of its peers.
fn exchange_between_all_members(state: &mut State) {
    // Treat the members as a ring. Each distance around the ring gives every member a different peer.
    let members: Vec<_> = state.latest_list().members.iter().collect();
    for distance in 1..members.len() {
        for (position, from) in members.iter().enumerate() {
            let to = members[(position + distance) % members.len()];
            exchange(state, *from, to);
        }
    }
}

fn drop_all_droppable_tombstones(state: &mut State) {
    for member in state.latest_list().members.iter() {
        let replica = &state.replicas[member];
        let Some(entry) = replica.entry else { continue };
        if rule::may_drop_tombstone(replica, member, state.key_state(member, entry)) {
            drop_tombstone(state, member);
        }
    }
}

/// Returns the put that all replicas should end up storing, or None if the key should end up
/// absent.
fn expected_final_value(state: &State) -> Option<Stamp> {
    // The newest client write wins, among the writes that at least one member has received.
    let (winner, _) = state
        .stamped_writes()
        .filter(|(_, write)| write.kind.is_by_client())
        .filter(|(stamp, _)| state.is_known_to_any_member(*stamp))
        .max_by_key(|(stamp, _)| *stamp)?;

    // If a delete wins, no value remains.
    if state.is_tombstone(winner) { None } else { Some(winner) }
}

/// Returns the put that the replica stores, or None if it stores a tombstone or nothing.
fn stored_value(state: &State, replica: &Replica) -> Option<Stamp> {
    replica.entry.filter(|entry| !state.is_tombstone(*entry))
}

/// Returns the newest write that a member has received, if that write is a tombstone that the
/// member has dropped.
fn dropped_tombstone(state: &State, member: usize) -> Option<Stamp> {
    // A joined member stores its newest write, unless that write was a tombstone and has been dropped.
    let replica = &state.replicas[member];
    if replica.has_joined && replica.entry.is_none() {
        return replica.received_writes.newest();
    }
    None
}

/// Returns the tombstones that the members have garbage-collected, at most one for each member.
fn dropped_tombstones(state: &State) -> impl Iterator<Item = Stamp> {
    state.all_members().iter().filter_map(|member| dropped_tombstone(state, member))
}

fn is_any_tombstone_dropped(state: &State) -> bool {
    dropped_tombstones(state).next().is_some()
}

/// Returns true if one member stores a value for a key whose tombstone another member has
/// garbage-collected.
///
/// This is the risky case for garbage collection, so the model checker must reach it.
fn has_value_after_drop(state: &State) -> bool {
    let has_value = state.current_replicas().any(|replica| stored_value(state, replica).is_some());
    has_value && is_any_tombstone_dropped(state)
}

fn is_expired_value_dropped(state: &State) -> bool {
    dropped_tombstones(state).any(|stamp| state.is_expiring_put(stamp))
}

/// Returns true if a member has dropped a tombstone that was written after a membership change.
fn is_tombstone_dropped_after_membership_change(state: &State) -> bool {
    dropped_tombstones(state).any(|stamp| !state.write(stamp).epochs.contains(INITIAL_EPOCH))
}

/// Returns true if a member has restarted with data loss, and has then garbage-collected a
/// tombstone before any of its peers.
fn is_restarted_member_first_to_drop_tombstone(state: &State) -> bool {
    state.all_members().iter().any(|member| {
        let has_lost_data = state.current_incarnation(member) > Incarnation::default();
        has_lost_data && is_first_to_drop(state, member)
    })
}

/// Returns true if a newly added member has garbage-collected a tombstone before any of its peers.
fn is_added_member_first_to_drop_tombstone(state: &State) -> bool {
    let initial_members = state.list_of(INITIAL_EPOCH).members;
    let mut added_members =
        state.all_members().iter().filter(|member| !initial_members.contains(*member));
    added_members.any(|member| is_first_to_drop(state, member))
}

/// Returns true if the member has garbage-collected a tombstone that all its peers still store.
fn is_first_to_drop(state: &State, member: usize) -> bool {
    let Some(tombstone) = dropped_tombstone(state, member) else { return false };
    let mut peers = state.all_members().iter().filter(|peer| *peer != member);
    peers.all(|peer| state.replicas[peer].entry == Some(tombstone))
}

/// Returns true if a put from a removed member would revive a deleted key on a current member that
/// accepted it.
fn could_removed_member_revive_value(state: &State) -> bool {
    let members = state.latest_list().members;
    state.stamped_writes().any(|(stamp, write)| {
        let is_author_removed = !members.contains(write.author());
        let is_put = !state.is_tombstone(stamp);
        is_author_removed
            && is_put
            && members.iter().any(|member| would_put_revive_deleted_key(state, member, stamp))
    })
}

fn would_put_revive_deleted_key(state: &State, member: usize, put: Stamp) -> bool {
    // A member ignores a put that it has received before.
    if state.replicas[member].has_received(put) {
        return false;
    }
    // Only the tombstone would reject a put that is older than the delete.
    dropped_tombstone(state, member).is_some_and(|tombstone| put < tombstone)
}
