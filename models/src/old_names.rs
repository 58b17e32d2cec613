//! Former names of public items.

use std::sync::Arc;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::WriteIdSet;

use crate::collection::types::{EpochSet, Incarnation, MemberSet, Replica, Stamp, WriteSet};
use crate::lww_map::history::Writes;
use crate::{collection, exchange, lww_map};

pub mod catalogue {
    use crate::catalogue::{NamedModel, TOMBSTONE_COLLECTION};
    use crate::collection::bounds::Bounds;

    /// Former name of [`TOMBSTONE_COLLECTION`].
    #[deprecated(note = "renamed to `TOMBSTONE_COLLECTION`")]
    pub const COLLECTION: &[NamedModel<Bounds>] = TOMBSTONE_COLLECTION;
}

pub mod collection_effects {
    use crate::collection::effects::state_after_event;
    use crate::collection::events::Event;
    use crate::collection::state::State;
    use crate::collection::weakened_rules::Rules;

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, rules: Rules, event: Event) -> State {
        state_after_event(state, rules, event)
    }
}

pub mod collection_types {
    pub use crate::collection::types::WriteSet as Coverage;
}

pub mod exchange_events {
    use crate::exchange::events::{Event, state_after_event};
    use crate::exchange::state::State;
    use crate::exchange::weakened_rules::Rules;

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, rules: Rules, event: Event) -> State {
        state_after_event(state, rules, event)
    }
}

pub mod exchange_rule {
    pub use crate::exchange::rule::Requester as Asker;
}

pub mod lww_map_events {
    use crate::lww_map::events::{Event, state_after_event};
    use crate::lww_map::operations::MapImplementation;
    use crate::lww_map::state::State;

    /// Returns the state of all replicas after an event. Deprecated alias of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, map_impl: MapImplementation, event: Event) -> State {
        state_after_event(state, map_impl, event)
    }
}

pub mod lww_map_operations {
    use crate::lww_map::operations::CLOCK_SKEW_MAX_MS;

    /// Former name of [`CLOCK_SKEW_MAX_MS`].
    #[deprecated(note = "renamed to `CLOCK_SKEW_MAX_MS`")]
    pub const BOUND_MS: u64 = CLOCK_SKEW_MAX_MS;
}

impl collection::bounds::Bounds {
    /// Model checker limits that allow no writes and no faults. Deprecated alias of
    /// [`Self::NO_EVENTS`].
    #[deprecated(note = "renamed to `NO_EVENTS`")]
    pub const NONE: Self = Self::NO_EVENTS;
}

impl exchange::bounds::Bounds {
    /// Model checker limits that allow no writes and no restarts. Deprecated alias of
    /// [`Self::NO_EVENTS`].
    #[deprecated(note = "renamed to `NO_EVENTS`")]
    pub const NONE: Self = Self::NO_EVENTS;
}

impl lww_map::bounds::Bounds {
    /// Former name of [`Self::NO_WRITES`].
    #[deprecated(note = "renamed to `NO_WRITES`")]
    pub const NONE: Self = Self::NO_WRITES;
}

impl WriteSet {
    /// Former name of [`Self::single`].
    #[deprecated(note = "renamed to `single`")]
    #[must_use]
    pub fn of(stamp: Stamp) -> Self {
        Self::single(stamp)
    }

    /// Former name of [`Self::contains`].
    #[deprecated(note = "renamed to `contains`")]
    #[must_use]
    pub fn covers(self, stamp: Stamp) -> bool {
        self.contains(stamp)
    }

    /// Former name of [`Self::is_subset_of`].
    #[deprecated(note = "renamed to `is_subset_of`")]
    #[must_use]
    pub fn is_within(self, other: Self) -> bool {
        self.is_subset_of(other)
    }
}

impl MemberSet {
    /// Former name of [`Self::with_first_members`].
    #[deprecated(note = "renamed to `with_first_members`")]
    #[must_use]
    pub fn first(count: u8) -> Self {
        Self::with_first_members(count)
    }
}

impl EpochSet {
    /// Creates a set with one version number of the member list. Deprecated alias of
    /// [`Self::single`].
    #[deprecated(note = "renamed to `single`")]
    #[must_use]
    pub fn of(epoch: u8) -> Self {
        Self::single(epoch)
    }
}

impl collection::state::State {
    /// Returns this state with its members renumbered in a standard order. Deprecated alias of
    /// [`Self::canonical`].
    #[deprecated(note = "renamed to `canonical`")]
    #[must_use]
    pub fn representative(&self) -> Self {
        self.canonical()
    }
}

impl collection::weakened_rules::Rules {
    /// Lets `server` record how many times a joining member has lost its data. Deprecated alias of
    /// [`Self::record_requester_data_losses`].
    #[deprecated(note = "renamed to `record_requester_data_losses`")]
    pub fn record_joiner(self, server: &mut Replica, joiner: usize, incarnation: Incarnation) {
        self.record_requester_data_losses(server, joiner, incarnation);
    }
}

impl exchange::state::History {
    /// Returns `write` and all older writes to the same key. Deprecated alias of
    /// [`Self::write_and_overwritten_writes`].
    #[deprecated(note = "renamed to `write_and_overwritten_writes`")]
    #[must_use]
    pub fn up_to(&self, write: Stamp) -> WriteSet {
        self.write_and_overwritten_writes(write)
    }
}

impl lww_map::history::Write {
    /// Returns true if this write is a put that has not expired at `now`. Deprecated alias of
    /// [`Self::is_visible`].
    #[deprecated(note = "renamed to `is_visible`")]
    #[must_use]
    pub fn is_shown(&self, now: UnixMillis) -> bool {
        self.is_visible(now)
    }
}

impl lww_map::state::State {
    /// Returns the ids of the given writes. Deprecated alias of [`Self::write_ids`].
    #[deprecated(note = "renamed to `write_ids`")]
    #[must_use]
    pub fn coverage(&self, writes: Writes) -> WriteIdSet {
        self.write_ids(writes)
    }
}

impl lww_map::state::ReplicaCache {
    /// Lets equal replicas share one allocation. Deprecated alias of [`Self::intern`].
    #[deprecated(note = "renamed to `intern`")]
    pub fn share(&self, replicas: &mut [Arc<lww_map::state::Replica>]) {
        self.intern(replicas);
    }
}
