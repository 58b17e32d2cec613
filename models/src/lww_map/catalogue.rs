//! The named models, with their bounds and their expected numbers of states.

use super::bounds::Bounds;
use crate::group::{NamedModel, SearchScope};

/// Default workload for model checking the last-writer-wins map: exactly two puts, one expiring put
/// and one delete.
const LWW_MAP_BOUNDS: Bounds =
    Bounds { puts: 2, expiring_puts: 1, deletes: 1, ..Bounds::NO_WRITES };

/// Models that check the engine's own implementation of the last-writer-wins map.
pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "lww-map",
        about: "the engine's map on two replicas, which restart empty or from a snapshot",
        standard: SearchScope {
            bounds: Bounds { snapshot_restarts: 1, ..LWW_MAP_BOUNDS },
            unique_states: 432_768,
        },
        deep: SearchScope {
            bounds: Bounds { keys: 2, snapshot_restarts: 1, ..LWW_MAP_BOUNDS },
            unique_states: 3_724_416,
        },
    },
    NamedModel {
        name: "lww-map-three",
        about: "the same with three replicas, without snapshots",
        standard: SearchScope {
            bounds: Bounds { replicas: 3, puts: 1, ..LWW_MAP_BOUNDS },
            unique_states: 55_152,
        },
        deep: SearchScope {
            bounds: Bounds { replicas: 3, ..LWW_MAP_BOUNDS },
            unique_states: 853_200,
        },
    },
    NamedModel {
        name: "lww-map-faults",
        about: "like lww-map; two writes have the same stamp, which is a fault",
        standard: SearchScope {
            bounds: Bounds { snapshot_restarts: 1, equal_stamps: 1, ..LWW_MAP_BOUNDS },
            unique_states: 194_048,
        },
        deep: SearchScope {
            bounds: Bounds { deletes: 2, snapshot_restarts: 1, equal_stamps: 1, ..LWW_MAP_BOUNDS },
            unique_states: 3_509_760,
        },
    },
];
