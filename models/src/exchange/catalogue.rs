//! The named models, with their bounds and their expected numbers of states.

use super::bounds::Bounds;
use crate::group::{NamedModel, SearchScope};

/// Default limits for model checking a state transfer between two replicas: at most two puts, one
/// delete and one restart from a snapshot.
const EXCHANGE_BOUNDS: Bounds =
    Bounds { puts: 2, deletes: 1, snapshot_restarts: 1, ..Bounds::NO_EVENTS };

/// Protocol models in which one replica copies the data of another, in many messages.
pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "exchange",
        about: "one replica requests the state of another in many messages, while both change",
        standard: SearchScope {
            bounds: Bounds { authors: 2, ..EXCHANGE_BOUNDS },
            unique_states: 580_216,
        },
        deep: SearchScope {
            bounds: Bounds { deletes: 2, snapshot_restarts: 0, ..EXCHANGE_BOUNDS },
            unique_states: 8_780_930,
        },
    },
    NamedModel {
        name: "exchange-anew",
        about: "the same; the server restarts empty",
        standard: SearchScope {
            bounds: Bounds { server_data_losses: 1, ..EXCHANGE_BOUNDS },
            unique_states: 960_920,
        },
        deep: SearchScope {
            bounds: Bounds { authors: 2, server_data_losses: 1, ..EXCHANGE_BOUNDS },
            unique_states: 3_430_200,
        },
    },
];
