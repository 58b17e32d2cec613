//! The names that public items had in commit `9e7ecb7`.

use std::sync::Arc;

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{Entry, LwwMap, WriteIdSet};

use crate::collection::types::{EpochSet, Incarnation, MemberSet, Replica, Stamp, WriteSet};
use crate::exchange::rule::{Map, Reply, Request};
use crate::lww_map::history::{History, Writes};
use crate::lww_map::mutants::MapImplementation;
use crate::lww_map::operations;
use crate::{collection, exchange, lww_map};

/// Former name of the module [`group`](crate::group).
pub mod kind {
    pub use crate::group::{ModelGroup as Kind, parse_bounds as read_bounds};
}

pub mod catalogue {
    use crate::catalogue::{NamedModel, TOMBSTONE_COLLECTION};
    use crate::collection::bounds::Bounds;

    pub use crate::catalogue::{NamedModel as Entry, SearchScope as Scope};

    /// Former name of [`TOMBSTONE_COLLECTION`].
    #[deprecated(note = "renamed to `TOMBSTONE_COLLECTION`")]
    pub const COLLECTION: &[NamedModel<Bounds>] = TOMBSTONE_COLLECTION;
}

pub mod collection_modules {
    pub use crate::collection::{TombstoneModel as Collection, effects as actions};
}

pub mod collection_effects {
    use crate::collection::effects::state_after_event;
    use crate::collection::mutants::Rules;
    use crate::collection::state::State;

    pub use crate::collection::events::Event as Action;

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, rules: Rules, action: Action) -> State {
        rules.with_injected_bug_if_any(|| state_after_event(state, action))
    }
}

pub mod exchange_modules {
    pub use crate::exchange::{ExchangeModel as Exchanges, events as actions};
}

pub mod exchange_events {
    use crate::exchange::events::state_after_event;
    use crate::exchange::mutants::Rules;
    use crate::exchange::state::State;

    pub use crate::exchange::events::Event as Action;

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, rules: Rules, action: Action) -> State {
        rules.with_injected_bug_if_any(|| state_after_event(state, action))
    }
}

pub mod exchange_rule {
    pub use crate::exchange::mutants::Rules as Rule;
    pub use crate::exchange::rule::{
        Request as Question, Requester as Asker, ServerStatus as Image,
    };
}

pub mod lww_map_modules {
    pub use crate::lww_map::{LwwMapModel as LwwMaps, events as actions, operations as rule};
}

pub mod lww_map_events {
    use crate::lww_map::events::state_after_event;
    use crate::lww_map::mutants::MapImplementation;
    use crate::lww_map::state::State;

    pub use crate::lww_map::events::{Event as Action, add_possible_events as enabled};

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, map_impl: MapImplementation, action: Action) -> State {
        map_impl.with_injected_bug_if_any(|| state_after_event(state, action))
    }
}

pub mod lww_map_history {
    pub use crate::lww_map::history::WriteKind as Kind;
}

pub mod lww_map_operations {
    use crate::lww_map::operations::CLOCK_SKEW_MAX_MS;

    pub use crate::lww_map::mutants::MapImplementation as Rule;

    /// Former name of [`CLOCK_SKEW_MAX_MS`].
    #[deprecated(note = "renamed to `CLOCK_SKEW_MAX_MS`")]
    pub const BOUND_MS: u64 = CLOCK_SKEW_MAX_MS;
}

pub mod lww_map_state {
    pub use crate::lww_map::state::{CLOCK_TIMES as INSTANTS, ReplicaCache as Known};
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
    /// Former name of [`Self::with_empty_maps`].
    #[deprecated(note = "renamed to `with_empty_maps`")]
    #[must_use]
    pub fn new(
        history: History,
        rule: MapImplementation,
        bounds: &lww_map::bounds::Bounds,
    ) -> Self {
        rule.with_injected_bug_if_any(|| Self::with_empty_maps(history, bounds))
    }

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

impl collection::mutants::Rules {
    /// Former place of [`collection::rule::merge_entry`].
    #[deprecated(note = "moved to `rule::merge_entry`")]
    pub fn merge_entry(self, replica: &mut Replica, write: Stamp) {
        self.with_injected_bug_if_any(|| collection::rule::merge_entry(replica, write));
    }

    /// Former name of [`collection::rule::record_requester_data_losses`].
    #[deprecated(note = "renamed to `rule::record_requester_data_losses`")]
    pub fn record_joiner(self, server: &mut Replica, joiner: usize, count: Incarnation) {
        self.with_injected_bug_if_any(|| {
            collection::rule::record_requester_data_losses(server, joiner, count)
        });
    }
}

impl exchange::mutants::Rules {
    /// Former place of [`exchange::rule::reply`].
    #[deprecated(note = "moved to `rule::reply`")]
    #[must_use]
    pub fn reply(self, server_map: &Map, request: Request) -> Reply {
        self.with_injected_bug_if_any(|| exchange::rule::reply(server_map, request))
    }
}

impl MapImplementation {
    /// Former place of [`operations::merge`].
    #[deprecated(note = "moved to `operations::merge`")]
    pub fn merge(self, map: &mut LwwMap, entry: &Entry) {
        self.with_injected_bug_if_any(|| operations::merge(map, entry));
    }

    /// Former place of [`operations::merge_map`].
    #[deprecated(note = "moved to `operations::merge_map`")]
    pub fn merge_map(self, map: &mut LwwMap, other: &LwwMap) {
        self.with_injected_bug_if_any(|| operations::merge_map(map, other));
    }

    /// Former place of [`operations::advance`].
    #[deprecated(note = "moved to `operations::advance`")]
    pub fn advance(self, map: &mut LwwMap, now: UnixMillis) {
        self.with_injected_bug_if_any(|| operations::advance(map, now));
    }

    /// Former place of [`operations::save`].
    #[deprecated(note = "moved to `operations::save`")]
    #[must_use]
    pub fn save(self, map: &LwwMap) -> Bytes {
        self.with_injected_bug_if_any(|| operations::save(map))
    }

    /// Former place of [`operations::restore`].
    #[deprecated(note = "moved to `operations::restore`")]
    #[must_use]
    pub fn restore(self, encoded: &Bytes, received: &WriteIdSet, now: UnixMillis) -> LwwMap {
        self.with_injected_bug_if_any(|| operations::restore(encoded, received, now))
    }

    /// Former place of [`operations::is_equal`].
    #[deprecated(note = "moved to `operations::is_equal`")]
    #[must_use]
    pub fn is_equal(self, left: &LwwMap, right: &LwwMap) -> bool {
        self.with_injected_bug_if_any(|| operations::is_equal(left, right))
    }
}
