//! Former names of public items.

use std::sync::Arc;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::WriteIdSet;

use crate::collection::types::{EpochSet, MemberSet, Stamp, WriteSet};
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
    use crate::collection::mutants::Rules;
    use crate::collection::state::State;

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, rules: Rules, event: Event) -> State {
        rules.with_bug(|| state_after_event(state, event))
    }
}

pub mod collection_modules {
    /// Former place of [`Rules`](crate::collection::mutants::Rules).
    pub mod weakened_rules {
        pub use crate::collection::mutants::Rules;
    }
}

pub mod collection_types {
    pub use crate::collection::types::WriteSet as Coverage;
}

pub mod exchange_events {
    use crate::exchange::events::{Event, state_after_event};
    use crate::exchange::mutants::Rules;
    use crate::exchange::state::State;

    /// Former name of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, rules: Rules, event: Event) -> State {
        rules.with_bug(|| state_after_event(state, event))
    }
}

pub mod exchange_modules {
    /// Former place of [`Rules`](crate::exchange::mutants::Rules).
    pub mod weakened_rules {
        pub use crate::exchange::mutants::Rules;
    }
}

pub mod exchange_rule {
    pub use crate::exchange::rule::Requester as Asker;
}

pub mod lww_map_events {
    use crate::lww_map::events::{Event, state_after_event};
    use crate::lww_map::mutants::MapImplementation;
    use crate::lww_map::state::State;

    /// Returns the state of all replicas after an event. Deprecated alias of [`state_after_event`].
    #[deprecated(note = "renamed to `state_after_event`")]
    #[must_use]
    pub fn after(state: &State, map_impl: MapImplementation, event: Event) -> State {
        map_impl.with_bug(|| state_after_event(state, event))
    }
}

pub mod lww_map_operations {
    use crate::lww_map::operations::CLOCK_SKEW_MAX_MS;

    pub use crate::lww_map::mutants::MapImplementation;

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

mod collection_rules {
    use crate::collection::mutants::{Mutant, Rules};
    use crate::collection::rule;
    use crate::collection::types::{
        EpochSet, Incarnation, KeyState, MemberList, Payload, Replica, Request, SenderState, Stamp,
        WriteSet,
    };

    impl Rules {
        /// Calls [`rule::set_member_list`] with the selected bug.
        #[deprecated(note = "call `rule::set_member_list`, inside `with_bug` for a bug")]
        pub fn set_member_list(self, replica: &mut Replica, own_index: usize, list: MemberList) {
            self.with_bug(|| rule::set_member_list(replica, own_index, list));
        }

        /// Calls [`rule::answers_request`] with the selected bug.
        #[deprecated(note = "call `rule::answers_request`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn answers_request(self, server: &Replica, requester: usize, epoch: u8) -> bool {
            self.with_bug(|| rule::answers_request(server, requester, epoch))
        }

        /// Calls [`rule::accepts_message`] with the selected bug.
        #[deprecated(note = "call `rule::accepts_message`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn accepts_message(
            self,
            receiver: &Replica,
            sender: usize,
            incarnation: Incarnation,
            payload: Payload,
        ) -> bool {
            self.with_bug(|| rule::accepts_message(receiver, sender, incarnation, payload))
        }

        /// Calls [`rule::record_data_loss_count`] with the selected bug.
        #[deprecated(note = "call `rule::record_data_loss_count`, inside `with_bug` for a bug")]
        pub fn record_data_loss_count(
            self,
            replica: &mut Replica,
            peer: usize,
            count: Incarnation,
        ) {
            self.with_bug(|| rule::record_data_loss_count(replica, peer, count));
        }

        /// Calls [`rule::merge_data_loss_counts`] with the selected bug.
        #[deprecated(note = "call `rule::merge_data_loss_counts`, inside `with_bug` for a bug")]
        pub fn merge_data_loss_counts(
            self,
            replica: &mut Replica,
            own_index: usize,
            sender: &SenderState,
        ) {
            self.with_bug(|| rule::merge_data_loss_counts(replica, own_index, sender));
        }

        /// Calls [`rule::merge_entry`] with the selected bug.
        #[deprecated(note = "call `rule::merge_entry`, inside `with_bug` for a bug")]
        pub fn merge_entry(self, replica: &mut Replica, write: Stamp) {
            self.with_bug(|| rule::merge_entry(replica, write));
        }

        /// Calls [`rule::merge_state`] with the selected bug.
        #[deprecated(note = "call `rule::merge_state`, inside `with_bug` for a bug")]
        pub fn merge_state(self, replica: &mut Replica, entry: Option<Stamp>, received: WriteSet) {
            self.with_bug(|| rule::merge_state(replica, entry, received));
        }

        /// Calls [`rule::merge_partial_state`] with the selected bug.
        #[deprecated(note = "call `rule::merge_partial_state`, inside `with_bug` for a bug")]
        pub fn merge_partial_state(
            self,
            replica: &mut Replica,
            own_index: usize,
            sender: &SenderState,
        ) {
            self.with_bug(|| rule::merge_partial_state(replica, own_index, sender));
        }

        /// Calls [`rule::record_requester_data_losses`] with the selected bug.
        #[deprecated(
            note = "call `rule::record_requester_data_losses`, inside `with_bug` for a bug"
        )]
        pub fn record_requester_data_losses(
            self,
            server: &mut Replica,
            requester: usize,
            count: Incarnation,
        ) {
            self.with_bug(|| rule::record_requester_data_losses(server, requester, count));
        }

        /// Calls [`rule::receive_sync`] with the selected bug.
        #[deprecated(note = "call `rule::receive_sync`, inside `with_bug` for a bug")]
        pub fn receive_sync(
            self,
            replica: &mut Replica,
            own_index: usize,
            sender: &SenderState,
            request: Option<Request>,
        ) {
            self.with_bug(|| rule::receive_sync(replica, own_index, sender, request));
        }

        /// Calls [`rule::may_join`] with the selected bug.
        #[deprecated(note = "call `rule::may_join`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn may_join(self, replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
            self.with_bug(|| rule::may_join(replica, own_index, sender))
        }

        /// Calls [`rule::record_reported_writes`] with the selected bug.
        #[deprecated(note = "call `rule::record_reported_writes`, inside `with_bug` for a bug")]
        pub fn record_reported_writes(self, replica: &mut Replica, sender: &SenderState) {
            self.with_bug(|| rule::record_reported_writes(replica, sender));
        }

        /// Calls [`rule::may_drop_tombstone`] with the selected bug.
        #[deprecated(note = "call `rule::may_drop_tombstone`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn may_drop_tombstone(
            self,
            replica: &Replica,
            own_index: usize,
            key_state: KeyState,
        ) -> bool {
            self.with_bug(|| rule::may_drop_tombstone(replica, own_index, key_state))
        }

        /// Calls [`rule::restart_with_data_loss`] with the selected bug.
        #[deprecated(note = "call `rule::restart_with_data_loss`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn restart_with_data_loss(
            self,
            before: &Replica,
            snapshot: &Replica,
            own_index: usize,
            list: MemberList,
        ) -> Replica {
            self.with_bug(|| rule::restart_with_data_loss(before, snapshot, own_index, list))
        }

        /// Calls [`rule::record_requester_data_losses`] with the selected bug.
        #[deprecated(note = "renamed to `rule::record_requester_data_losses`")]
        pub fn record_joiner(self, server: &mut Replica, joiner: usize, count: Incarnation) {
            self.with_bug(|| rule::record_requester_data_losses(server, joiner, count));
        }

        /// Calls [`rule::accepts_sender`] with the selected bug.
        #[deprecated(note = "call `rule::accepts_sender`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn accepts_sender(
            self,
            receiver: &Replica,
            sender: usize,
            epochs: EpochSet,
            payload: Payload,
        ) -> bool {
            // The rule has no argument for the payload, so these three bugs change its caller.
            let ignores_epoch = matches!(
                (self.mutant, payload),
                (Some(Mutant::OtherEpochPushes), Payload::Push)
                    | (Some(Mutant::OtherEpochSyncs), Payload::Sync)
                    | (Some(Mutant::OtherEpochDigests), Payload::Digest)
            );
            let epochs = if ignores_epoch { EpochSet::single(receiver.list.epoch) } else { epochs };
            self.with_bug(|| rule::accepts_sender(receiver, sender, epochs))
        }

        /// Returns the epoch that a server puts into its answer.
        #[deprecated(note = "a correct server uses its own epoch")]
        #[must_use]
        pub fn answer_epoch(self, server: &Replica, requester: usize, request_epoch: u8) -> u8 {
            let echoes_epoch = self.mutant == Some(Mutant::RemovedRequestersAnswered)
                && !server.list.members.contains(requester);
            if echoes_epoch { request_epoch } else { server.list.epoch }
        }

        /// Returns true if the given bug is selected.
        #[deprecated(note = "compare the field `mutant`")]
        #[must_use]
        pub fn has_injected_bug(self, mutant: Mutant) -> bool {
            self.mutant == Some(mutant)
        }
    }
}

mod exchange_rules {
    use crate::collection::types::{Stamp, WriteSet};
    use crate::exchange::mutants::{Mutant, Rules};
    use crate::exchange::rule::{
        self, Answer, Exchange, Map, Reply, Request, Requester, ServerStatus,
    };

    impl Rules {
        /// Calls [`rule::receive_push`] with the selected bug.
        #[deprecated(note = "call `rule::receive_push`, inside `with_bug` for a bug")]
        pub fn receive_push(
            self,
            requester: &mut Requester,
            key: usize,
            write: Stamp,
            overwritten: WriteSet,
        ) {
            self.with_bug(|| rule::receive_push(requester, key, write, overwritten));
        }

        /// Calls [`rule::reply`] with the selected bug.
        #[deprecated(note = "call `rule::reply`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn reply(self, server_map: &Map, request: Request) -> Reply {
            self.with_bug(|| rule::reply(server_map, request))
        }

        /// Calls [`rule::receive_answer`] with the selected bug.
        #[deprecated(note = "call `rule::receive_answer`, inside `with_bug` for a bug")]
        pub fn receive_answer(self, requester: &mut Requester, answer: &Answer) {
            self.with_bug(|| rule::receive_answer(requester, answer));
        }

        /// Calls [`rule::must_compare_keys`] with the selected bug.
        #[deprecated(note = "call `rule::must_compare_keys`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn must_compare_keys(self, requester: &Requester, exchange: &Exchange) -> bool {
            self.with_bug(|| rule::must_compare_keys(requester, exchange))
        }

        /// Calls [`rule::must_fetch_new_writes`] with the selected bug.
        #[deprecated(note = "call `rule::must_fetch_new_writes`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn must_fetch_new_writes(
            self,
            at_start: &ServerStatus,
            current: &ServerStatus,
        ) -> bool {
            self.with_bug(|| rule::must_fetch_new_writes(at_start, current))
        }

        /// Calls [`rule::must_restart`] with the selected bug.
        #[deprecated(note = "call `rule::must_restart`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn must_restart(
            self,
            requester: &Requester,
            at_start: &ServerStatus,
            current: &ServerStatus,
        ) -> bool {
            self.with_bug(|| rule::must_restart(requester, at_start, current))
        }

        /// Calls [`rule::complete_exchange`] with the selected bug.
        #[deprecated(note = "call `rule::complete_exchange`, inside `with_bug` for a bug")]
        pub fn complete_exchange(self, requester: &mut Requester, exchange: &Exchange) {
            self.with_bug(|| rule::complete_exchange(requester, exchange));
        }

        /// Calls [`rule::mark_if_deleted`] with the selected bug.
        #[deprecated(note = "call `rule::mark_if_deleted`, inside `with_bug` for a bug")]
        pub fn mark_if_deleted(
            self,
            requester: &mut Requester,
            exchange: &mut Exchange,
            key: usize,
            is_missing: bool,
        ) {
            self.with_bug(|| rule::mark_if_deleted(requester, exchange, key, is_missing));
            // The rule cannot change the requester, so this bug changes its caller.
            if self.mutant == Some(Mutant::DroppedBeforeEnd)
                && exchange.deleted_on_server[key].is_some()
            {
                requester.map.entries[key] = None;
            }
        }

        /// Returns true if a replica accepts late answers to requests that it has abandoned.
        #[deprecated(note = "compare the field `mutant`")]
        #[must_use]
        pub fn accepts_stale_answers(self) -> bool {
            self.mutant == Some(Mutant::StaleAnswersAccepted)
        }
    }
}

mod map_implementation {
    use bytes::Bytes;
    use plimsoll::clock::UnixMillis;
    use plimsoll::crdt::{Entry, LwwMap, WriteIdSet};

    use crate::lww_map::bounds::Bounds;
    use crate::lww_map::history::History;
    use crate::lww_map::mutants::MapImplementation;
    use crate::lww_map::operations;
    use crate::lww_map::state::{Snapshot, State};

    impl MapImplementation {
        /// Calls [`operations::new_map`] with the selected bug.
        #[deprecated(note = "call `operations::new_map`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn new_map(self, now: UnixMillis) -> LwwMap {
            self.with_bug(|| operations::new_map(now))
        }

        /// Calls [`operations::merge`] with the selected bug.
        #[deprecated(note = "call `operations::merge`, inside `with_bug` for a bug")]
        pub fn merge(self, map: &mut LwwMap, entry: &Entry) {
            self.with_bug(|| operations::merge(map, entry));
        }

        /// Calls [`operations::merge_map`] with the selected bug.
        #[deprecated(note = "call `operations::merge_map`, inside `with_bug` for a bug")]
        pub fn merge_map(self, map: &mut LwwMap, other: &LwwMap) {
            self.with_bug(|| operations::merge_map(map, other));
        }

        /// Calls [`operations::advance`] with the selected bug.
        #[deprecated(note = "call `operations::advance`, inside `with_bug` for a bug")]
        pub fn advance(self, map: &mut LwwMap, now: UnixMillis) {
            self.with_bug(|| operations::advance(map, now));
        }

        /// Calls [`operations::save`] with the selected bug.
        #[deprecated(note = "call `operations::save`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn save(self, map: &LwwMap) -> Bytes {
            self.with_bug(|| operations::save(map))
        }

        /// Calls [`operations::restore`] with the selected bug.
        #[deprecated(note = "call `operations::restore`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn restore(self, encoded: &Bytes, received: &WriteIdSet, now: UnixMillis) -> LwwMap {
            self.with_bug(|| operations::restore(encoded, received, now))
        }

        /// Calls [`operations::is_equal`] with the selected bug.
        #[deprecated(note = "call `operations::is_equal`, inside `with_bug` for a bug")]
        #[must_use]
        pub fn is_equal(self, left: &LwwMap, right: &LwwMap) -> bool {
            self.with_bug(|| operations::is_equal(left, right))
        }
    }

    impl State {
        /// Calls [`Self::with_empty_maps`] with the selected bug.
        #[deprecated(note = "renamed to `with_empty_maps`")]
        #[must_use]
        pub fn new(history: History, map_impl: MapImplementation, bounds: &Bounds) -> Self {
            map_impl.with_bug(|| Self::with_empty_maps(history, bounds))
        }

        /// Calls [`Self::restore_map`] with the selected bug.
        #[deprecated(note = "renamed to `restore_map`")]
        #[must_use]
        pub fn restore(
            &self,
            map_impl: MapImplementation,
            snapshot: &Snapshot,
            now: UnixMillis,
        ) -> LwwMap {
            map_impl.with_bug(|| self.restore_map(snapshot, now))
        }
    }
}
