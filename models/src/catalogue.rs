//! All models, with their bounds and their expected number of states.

use crate::collection::bounds::{Bounds, OMIT_ALL_BUT_FULL_STATES, OMIT_RARE_MESSAGES};
use crate::{exchange, lww_map};

pub use crate::old_names::catalogue::*;

/// A protocol model for the model checker, which the user selects by name on the command line.
#[derive(Clone, Copy, Debug)]
pub struct NamedModel<B: 'static> {
    /// Name of the model on the command line.
    pub name: &'static str,
    /// One-line description, shown by `cargo models --list`.
    pub about: &'static str,
    /// Size of the model check that runs by default.
    pub standard: SearchScope<B>,
    /// Size of the larger model check that the option `--deep` selects.
    pub deep: SearchScope<B>,
}

/// The size of a model check: how many writes and faults may happen, and how many states result.
#[derive(Clone, Copy, Debug)]
pub struct SearchScope<B> {
    /// Limits for the number of writes and faults.
    pub bounds: B,
    /// Expected number of distinct states. A mismatch reveals an unintended change to the model.
    pub unique_states: usize,
}

/// Protocol models for tombstone garbage collection. The model checker uses them to verify that no
/// replica forgets a delete too early.
pub const TOMBSTONE_COLLECTION: &[NamedModel<Bounds>] = &[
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

/// Protocol models in which one replica copies the data of another, in many messages.
pub const EXCHANGE: &[NamedModel<exchange::bounds::Bounds>] = &[
    NamedModel {
        name: "exchange",
        about: "one replica requests the state of another in many messages, while both change",
        standard: SearchScope {
            bounds: exchange::bounds::Bounds { authors: 2, ..EXCHANGE_BOUNDS },
            unique_states: 580_216,
        },
        deep: SearchScope {
            bounds: exchange::bounds::Bounds {
                deletes: 2,
                snapshot_restarts: 0,
                ..EXCHANGE_BOUNDS
            },
            unique_states: 8_780_930,
        },
    },
    NamedModel {
        name: "exchange-anew",
        about: "the same; the server restarts empty",
        standard: SearchScope {
            bounds: exchange::bounds::Bounds { server_data_losses: 1, ..EXCHANGE_BOUNDS },
            unique_states: 960_920,
        },
        deep: SearchScope {
            bounds: exchange::bounds::Bounds {
                authors: 2,
                server_data_losses: 1,
                ..EXCHANGE_BOUNDS
            },
            unique_states: 3_430_200,
        },
    },
];

/// Models that check the engine's own implementation of the last-writer-wins map.
pub const LWW_MAP: &[NamedModel<lww_map::bounds::Bounds>] = &[
    NamedModel {
        name: "lww-map",
        about: "the engine's map on two replicas, which restart empty or from a snapshot",
        standard: SearchScope {
            bounds: lww_map::bounds::Bounds { snapshot_restarts: 1, ..LWW_MAP_BOUNDS },
            unique_states: 432_768,
        },
        deep: SearchScope {
            bounds: lww_map::bounds::Bounds { keys: 2, snapshot_restarts: 1, ..LWW_MAP_BOUNDS },
            unique_states: 3_724_416,
        },
    },
    NamedModel {
        name: "lww-map-three",
        about: "the same with three replicas, without snapshots",
        standard: SearchScope {
            bounds: lww_map::bounds::Bounds { replicas: 3, puts: 1, ..LWW_MAP_BOUNDS },
            unique_states: 55_152,
        },
        deep: SearchScope {
            bounds: lww_map::bounds::Bounds { replicas: 3, ..LWW_MAP_BOUNDS },
            unique_states: 853_200,
        },
    },
    NamedModel {
        name: "lww-map-faults",
        about: "like lww-map; two writes have the same stamp, which is a fault",
        standard: SearchScope {
            bounds: lww_map::bounds::Bounds {
                snapshot_restarts: 1,
                equal_stamps: 1,
                ..LWW_MAP_BOUNDS
            },
            unique_states: 194_048,
        },
        deep: SearchScope {
            bounds: lww_map::bounds::Bounds {
                deletes: 2,
                snapshot_restarts: 1,
                equal_stamps: 1,
                ..LWW_MAP_BOUNDS
            },
            unique_states: 3_509_760,
        },
    },
];

/// Default limits for model checking tombstone garbage collection: at most one put and one delete.
const TOMBSTONE_BOUNDS: Bounds = Bounds { puts: 1, deletes: 1, ..Bounds::NO_EVENTS };

/// Default limits for model checking a state transfer between two replicas: at most two puts, one
/// delete and one restart from a snapshot.
const EXCHANGE_BOUNDS: exchange::bounds::Bounds = exchange::bounds::Bounds {
    puts: 2,
    deletes: 1,
    snapshot_restarts: 1,
    ..exchange::bounds::Bounds::NO_EVENTS
};

/// Default workload for model checking the last-writer-wins map: exactly two puts, one expiring put
/// and one delete.
const LWW_MAP_BOUNDS: lww_map::bounds::Bounds = lww_map::bounds::Bounds {
    puts: 2,
    expiring_puts: 1,
    deletes: 1,
    ..lww_map::bounds::Bounds::NO_WRITES
};
