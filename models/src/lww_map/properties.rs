//! The invariants of the model, and the situations that the model checker must reach.
//!
//! A replica keeps all writes that it received, unless it loses its state, and its clock never goes back.
//! Therefore a value that was deleted, replaced or expired must never reappear (`buried`).

use plimsoll::crdt::LwwMap;
use stateright::Property;

use super::LwwMapModel;
use super::bounds::Bounds;
use super::history::{KEYS, WriteKind, Writes};
use super::operations::{self, has_value_in_memory, is_equal};
use super::state::{Replica, Snapshot, State};
use crate::group::Invariant;

/// The invariants, each with its name and a sentence that explains it.
pub const INVARIANTS: &[Invariant] = &[
    Invariant {
        name: NO_STALE_VALUE_IS_VISIBLE,
        meaning: "deleted, replaced and expired values do not reappear",
    },
    Invariant {
        name: NEWEST_VALUE_IS_VISIBLE,
        meaning: "a replica shows the newest value that it received, until its deadline",
    },
    Invariant {
        name: NEWEST_WRITE_WINS,
        meaning: "for each key, a replica holds the newest write that it received",
    },
    Invariant {
        name: SAME_WRITES_GIVE_SAME_MAP,
        meaning: "replicas that received the same writes are equal",
    },
    Invariant {
        name: MERGE_LAWS_HOLD,
        meaning: "merging is commutative, associative and idempotent",
    },
    Invariant { name: SNAPSHOTS_ROUND_TRIP, meaning: "a snapshot restores the same state" },
];

// Names of the invariants in the output.
const NO_STALE_VALUE_IS_VISIBLE: &str = "buried";
const NEWEST_VALUE_IS_VISIBLE: &str = "shown";
const NEWEST_WRITE_WINS: &str = "winner";
const SAME_WRITES_GIVE_SAME_MAP: &str = "equal";
const MERGE_LAWS_HOLD: &str = "join";
const SNAPSHOTS_ROUND_TRIP: &str = "restored";

// Names of the difficult cases that the model checker must reach.
const REPLICA_LACKS_DELETE: &str = "a replica shows what another one knows to be deleted";
const DIFFERENT_WRITES_WITH_SAME_TIME: &str = "two replicas hold different writes of one time";
const EXPIRED_ON_ONE_REPLICA: &str = "a value has expired for one of two replicas";
const FREED_ON_ONE_REPLICA: &str = "a value is freed by one of two replicas";
const OUTDATED_SNAPSHOT: &str = "a snapshot lacks what every replica has";
const EQUAL_STAMPS_MERGED: &str = "two writes with one stamp are merged";

/// Returns all properties for the model checker: the invariants, and the difficult cases that at
/// least one state must reach.
#[must_use]
pub fn properties(bounds: &Bounds) -> Vec<Property<LwwMapModel>> {
    let mut properties = invariants();
    properties.extend(reachability_checks(*bounds));
    properties
}

fn invariants() -> Vec<Property<LwwMapModel>> {
    // The model checker verifies these invariants in every reachable state.
    vec![
        Property::always(NO_STALE_VALUE_IS_VISIBLE, |model, state| {
            check_invariant(model, || for_all_replicas_and_keys(state, no_stale_value_is_visible))
        }),
        Property::always(NEWEST_VALUE_IS_VISIBLE, |model, state| {
            check_invariant(model, || for_all_replicas_and_keys(state, newest_value_is_visible))
        }),
        Property::always(NEWEST_WRITE_WINS, |model, state| {
            check_invariant(model, || {
                for_all_replicas_and_keys(state, stored_entry_is_newest_write)
            })
        }),
        Property::always(SAME_WRITES_GIVE_SAME_MAP, |model, state| {
            check_invariant(model, || same_writes_give_same_map(state))
        }),
        Property::always(MERGE_LAWS_HOLD, |model, state| {
            check_invariant(model, || merge_laws_hold(state))
        }),
        Property::always(SNAPSHOTS_ROUND_TRIP, |model, state| {
            check_invariant(model, || snapshots_round_trip(state))
        }),
    ]
}

/// Evaluates an invariant for the model checker, which sees only the first violation of a search.
fn check_invariant(model: &LwwMapModel, invariant: impl FnOnce() -> bool) -> bool {
    // In a mutation test, the deliberate bug must also affect the code that the invariant calls.
    let holds = model.map_impl.with_injected_bug_if_any(invariant);
    model.run_mode.hide_later_violations(holds)
}

/// Returns conditions that must each be true in at least one state of the model.
///
/// They show that the model checker really reaches the difficult cases, such as an outdated
/// snapshot.
fn reachability_checks(bounds: Bounds) -> Vec<Property<LwwMapModel>> {
    // Each of these difficult cases must occur in at least one state, or the model proves little.
    let mut checks = Vec::new();
    let mut must_reach = |name, condition: fn(&LwwMapModel, &State) -> bool| {
        checks.push(Property::sometimes(name, condition));
    };

    must_reach(REPLICA_LACKS_DELETE, |_, state| replica_lacks_delete(state));
    must_reach(DIFFERENT_WRITES_WITH_SAME_TIME, |_, state| {
        stores_different_writes_with_same_time(state)
    });
    if bounds.expiring_puts > 0 {
        // Clocks differ, so replicas expire a value, and later free it, at different moments.
        must_reach(EXPIRED_ON_ONE_REPLICA, |_, state| is_expired_on_only_one_replica(state));
        must_reach(FREED_ON_ONE_REPLICA, |_, state| is_freed_on_only_one_replica(state));
    }
    if bounds.allows_snapshots() {
        must_reach(OUTDATED_SNAPSHOT, |_, state| is_snapshot_outdated(state));
    }
    // The model can simulate a faulty node that gives two writes the same timestamp.
    if bounds.last_two_writes_share_timestamp() {
        must_reach(EQUAL_STAMPS_MERGED, |_, state| has_merged_equal_stamps(state));
    }
    checks
}

/// Returns true if `condition(state, replica, key)` holds for every replica and every key.
fn for_all_replicas_and_keys(
    state: &State,
    condition: fn(&State, &Replica, usize) -> bool,
) -> bool {
    state.replicas.iter().all(|replica| (0..KEYS.len()).all(|key| condition(state, replica, key)))
}

/// Checks that any value that the replica serves for the key is current: it comes from the newest
/// received write, and has not expired.
fn no_stale_value_is_visible(state: &State, replica: &Replica, key: usize) -> bool {
    let now = replica.now();
    let Some(visible_entry) = replica.map().get(&KEYS[key], now) else { return true };

    // The visible entry must be the newest received write, and must not have expired.
    let newest = state.history.newest(key, replica.received_writes());
    newest
        .is_some_and(|write| write.entry.stamp() == visible_entry.stamp() && write.is_visible(now))
}

/// Checks that the replica serves a value for the key whenever the newest write that it has
/// received is an unexpired put.
fn newest_value_is_visible(state: &State, replica: &Replica, key: usize) -> bool {
    let newest = state.history.newest(key, replica.received_writes());
    let must_be_visible = newest.is_some_and(|write| write.is_visible(replica.now()));
    !must_be_visible || has_visible_value(replica, key)
}

/// Returns true if the replica stores the newest write that it has received for the key. Also
/// returns true if it stores nothing for the key.
fn stored_entry_is_newest_write(state: &State, replica: &Replica, key: usize) -> bool {
    let Some(stored) = replica.map().entry(&KEYS[key]) else { return true };
    let newest = state.history.newest(key, replica.received_writes());

    // Compare the last-writer-wins registers, which hold the stamp, the deadline and a hash of the value.
    newest.is_some_and(|write| write.entry.register() == stored.register())
}

/// Returns true if all replicas that have received the same writes have equal maps.
fn same_writes_give_same_map(state: &State) -> bool {
    // Compare each map with all maps before it.
    let maps = replica_and_snapshot_maps(state);
    for (index, (map, received_writes)) in maps.iter().enumerate() {
        for (other_map, other_received_writes) in &maps[..index] {
            if received_writes == other_received_writes && !is_equal(map, other_map) {
                return false;
            }
        }
    }
    true
}

/// Returns true if merging is commutative, associative and idempotent for the maps in this state.
fn merge_laws_hold(state: &State) -> bool {
    // The model checker also visits this state with the same replicas in every other order. To
    // save time, we check just the sorted order, and let the other orders pass.
    let are_replicas_sorted = state.replicas.is_sorted_by_key(|replica| replica.received_writes());
    if !are_replicas_sorted {
        return true;
    }

    let all_maps = replica_and_snapshot_maps(state);
    let maps: Vec<_> = all_maps.into_iter().map(|(map, _received_writes)| map).collect();
    is_merge_idempotent_commutative_and_associative(&maps)
}

fn is_merge_idempotent_commutative_and_associative(maps: &[LwwMap]) -> bool {
    // To save time, check each pair and each triple of maps in only one order.
    for (a_index, a) in maps.iter().enumerate() {
        let is_idempotent = is_equal(&merged(a, a), a);
        if !is_idempotent {
            return false;
        }
        for (b_index, b) in maps[..a_index].iter().enumerate() {
            let a_and_b = merged(a, b);
            let is_commutative = is_equal(&a_and_b, &merged(b, a));
            let is_associative = maps[..b_index]
                .iter()
                .all(|c| is_equal(&merged(&a_and_b, c), &merged(a, &merged(b, c))));
            if !is_commutative || !is_associative {
                return false;
            }
        }
    }
    true
}

fn merged(left: &LwwMap, right: &LwwMap) -> LwwMap {
    let mut result = left.clone();
    operations::merge_map(&mut result, right);

    // Move to the later of the two clocks. The same values then expire in either order of the merge.
    operations::advance(&mut result, right.expiry_clock());
    result
}

/// Returns the map of each replica, plus the map in the snapshot if there is one. Each map is
/// paired with the writes that went into it.
fn replica_and_snapshot_maps(state: &State) -> Vec<(LwwMap, Writes)> {
    let mut maps = Vec::new();
    for replica in &state.replicas {
        maps.push((replica.map().clone(), replica.received_writes()));
    }

    // Decode the snapshot's map, as if the first replica were restarting from it.
    if let Some(snapshot) = &state.snapshot {
        let now = state.replicas[0].now();
        maps.push((state.restore_map(snapshot, now), snapshot.received_writes));
    }
    maps
}

/// Returns true if saving and restoring a snapshot leaves each replica unchanged.
fn snapshots_round_trip(state: &State) -> bool {
    state.replicas.iter().all(|replica| {
        let received_writes = replica.received_writes();
        let snapshot = Snapshot { entries: operations::save(replica.map()), received_writes };
        let restored_map = state.restore_map(&snapshot, replica.now());
        Replica::new(restored_map, received_writes) == **replica
    })
}

/// Returns true if one replica lags behind another and lacks a delete, so that it still serves the
/// deleted value.
fn replica_lacks_delete(state: &State) -> bool {
    for_any_replica_pair_and_key(state, |lagging, leading, key| {
        let has_all_writes = leading.received_writes().contains_all(lagging.received_writes());
        let newest = state.history.newest(key, leading.received_writes());
        let is_deleted = newest.is_some_and(|write| write.kind == WriteKind::Delete);
        has_all_writes && is_deleted && has_visible_value(lagging, key)
    })
}

/// Returns true if two replicas store different writes to one key whose timestamps have the same
/// time.
fn stores_different_writes_with_same_time(state: &State) -> bool {
    for_any_replica_pair_and_key(state, |left, right, key| {
        let Some(left_entry) = left.map().entry(&KEYS[key]) else { return false };
        let Some(right_entry) = right.map().entry(&KEYS[key]) else { return false };
        let are_different_writes = left_entry.register() != right_entry.register();
        are_different_writes && left_entry.stamp().time == right_entry.stamp().time
    })
}

/// Returns true if a value has expired on one replica, while a replica with the same writes but a
/// slower clock still serves it.
fn is_expired_on_only_one_replica(state: &State) -> bool {
    for_any_replica_pair_and_key(state, |slow, fast, key| {
        let have_same_writes = slow.received_writes() == fast.received_writes();
        have_same_writes && has_visible_value(slow, key) && !has_visible_value(fast, key)
    })
}

/// Returns true if one replica has freed an expired value, while a replica with the same writes but
/// a slower clock still has it in memory.
///
/// The model checker must reach this case, to test that the two maps still compare as equal.
fn is_freed_on_only_one_replica(state: &State) -> bool {
    for_any_replica_pair_and_key(state, |slow, fast, key| {
        slow.received_writes() == fast.received_writes()
            && has_value_in_memory(slow.map(), &KEYS[key])
            && !has_value_in_memory(fast.map(), &KEYS[key])
    })
}

/// Returns true if there is a non-empty snapshot, and every replica has all of its writes and more.
fn is_snapshot_outdated(state: &State) -> bool {
    let Some(snapshot) = &state.snapshot else { return false };

    // An empty snapshot does not count, because it has no old values that a restore could revive.
    let saved = snapshot.received_writes;
    if saved.is_empty() {
        return false;
    }
    state.replicas.iter().all(|replica| replica.received_writes().is_strict_superset_of(saved))
}

fn has_merged_equal_stamps(state: &State) -> bool {
    // The map counts a conflict when it merges two different writes with the same timestamp.
    state.replicas.iter().any(|replica| replica.map().conflict_count() > 0)
}

/// Returns true if clients of a replica can read a value of the key.
fn has_visible_value(replica: &Replica, key: usize) -> bool {
    replica.map().get(&KEYS[key], replica.now()).is_some()
}

/// Returns true if `condition` holds for at least one pair of replicas and one key. A replica also
/// pairs with itself.
fn for_any_replica_pair_and_key(
    state: &State,
    condition: impl Fn(&Replica, &Replica, usize) -> bool,
) -> bool {
    for left in &state.replicas {
        for right in &state.replicas {
            if (0..KEYS.len()).any(|key| condition(left, right, key)) {
                return true;
            }
        }
    }
    false
}
