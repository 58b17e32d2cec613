//! The named models, with their bounds and their expected numbers of states.

use super::bounds::{Bounds, OMIT_ALL_BUT_FULL_STATES, OMIT_RARE_MESSAGES};
use crate::group::{NamedModel, SearchScope};

/// Default limits for model checking tombstone garbage collection: at most one put and one delete.
const TOMBSTONE_BOUNDS: Bounds = Bounds { puts: 1, deletes: 1, ..Bounds::NO_EVENTS };

/// Protocol models for tombstone garbage collection. The model checker uses them to verify that no
/// replica forgets a delete too early.
pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "collection",
        about: "three members drop the tombstones of a key; one restarts empty, one pauses",
        standard: SearchScope {
            bounds: Bounds { durable_restarts: 1, empty_restarts: 1, ..TOMBSTONE_BOUNDS },
            unique_states: 444_772,
        },
        deep: SearchScope {
            bounds: Bounds {
                puts: 2,
                durable_restarts: 1,
                empty_restarts: 1,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 7_935_273,
        },
    },
    NamedModel {
        name: "snapshot",
        about: "the same; one returns to an older snapshot",
        standard: SearchScope {
            bounds: Bounds { snapshot_restarts: 1, ..TOMBSTONE_BOUNDS },
            unique_states: 432_877,
        },
        deep: SearchScope {
            bounds: Bounds { snapshot_restarts: 1, durable_restarts: 1, ..TOMBSTONE_BOUNDS },
            unique_states: 1_031_352,
        },
    },
    NamedModel {
        name: "rollback",
        about: "the same; one restarts empty, and one returns to a snapshot",
        standard: SearchScope {
            bounds: Bounds {
                empty_restarts: 1,
                snapshot_restarts: 1,
                message_omission_level: OMIT_ALL_BUT_FULL_STATES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 739_136,
        },
        deep: SearchScope {
            bounds: Bounds {
                empty_restarts: 1,
                snapshot_restarts: 1,
                durable_restarts: 1,
                message_omission_level: OMIT_ALL_BUT_FULL_STATES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 2_339_053,
        },
    },
    NamedModel {
        name: "restarts",
        about: "the same; two restart empty",
        standard: SearchScope {
            bounds: Bounds {
                empty_restarts: 2,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 313_336,
        },
        deep: SearchScope {
            bounds: Bounds { empty_restarts: 2, ..TOMBSTONE_BOUNDS },
            unique_states: 1_162_409,
        },
    },
    NamedModel {
        name: "late",
        about: "the same; one restarts empty, and one message stays delayed",
        standard: SearchScope {
            bounds: Bounds {
                empty_restarts: 1,
                delayed_messages: 1,
                message_omission_level: OMIT_ALL_BUT_FULL_STATES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 1_471_723,
        },
        deep: SearchScope {
            bounds: Bounds {
                empty_restarts: 1,
                delayed_messages: 1,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 3_059_185,
        },
    },
    NamedModel {
        name: "first-start",
        about: "the same; all start for the first time, and one restarts empty",
        standard: SearchScope {
            bounds: Bounds {
                starts_as_new_cluster: 1,
                empty_restarts: 1,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 109_563,
        },
        deep: SearchScope {
            bounds: Bounds { starts_as_new_cluster: 1, empty_restarts: 2, ..TOMBSTONE_BOUNDS },
            unique_states: 2_026_300,
        },
    },
    NamedModel {
        name: "expiry",
        about: "the same; a value expires, and clocks differ",
        standard: SearchScope {
            bounds: Bounds {
                expiring_puts: 1,
                deletes: 0,
                empty_restarts: 1,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 344_117,
        },
        deep: SearchScope {
            bounds: Bounds { expiring_puts: 1, deletes: 0, empty_restarts: 1, ..TOMBSTONE_BOUNDS },
            unique_states: 1_198_549,
        },
    },
    NamedModel {
        name: "all-restart",
        about: "the same; all restart empty, one after the other",
        standard: SearchScope {
            bounds: Bounds {
                empty_restarts: 3,
                message_omission_level: OMIT_ALL_BUT_FULL_STATES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 754_066,
        },
        deep: SearchScope {
            bounds: Bounds {
                empty_restarts: 3,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 1_320_321,
        },
    },
    NamedModel {
        name: "removal",
        about: "the same; one is removed, and one restarts empty",
        standard: SearchScope {
            bounds: Bounds {
                removals: 1,
                empty_restarts: 1,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 543_583,
        },
        deep: SearchScope {
            bounds: Bounds { removals: 1, empty_restarts: 1, ..TOMBSTONE_BOUNDS },
            unique_states: 1_473_587,
        },
    },
    NamedModel {
        name: "addition",
        about: "the same with two members; one is added, and one restarts empty",
        standard: SearchScope {
            bounds: Bounds {
                members: 2,
                additions: 1,
                empty_restarts: 1,
                message_omission_level: OMIT_RARE_MESSAGES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 532_445,
        },
        deep: SearchScope {
            bounds: Bounds {
                members: 2,
                additions: 1,
                removals: 1,
                empty_restarts: 1,
                message_omission_level: OMIT_ALL_BUT_FULL_STATES,
                ..TOMBSTONE_BOUNDS
            },
            unique_states: 3_479_700,
        },
    },
];
