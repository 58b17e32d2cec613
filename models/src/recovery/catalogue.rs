//! The named models with their numbers of states, and the deliberate bugs that they refute.

use super::bounds::Bounds;
use super::properties::{DURABLE, GENUINE, OPENS};
use crate::engine_bug::EngineBug;
use crate::group::{MutantTest, NamedModel, SearchScope};

const RECOVERY: &str = "recovery";
const ERRORS: &str = "recovery-errors";
const FILES: &str = "recovery-files";
const DAMAGE: &str = "recovery-damage";

const ONE_CRASH: Bounds = Bounds { batches: 2, crashes: 1, power_losses: 1, ..Bounds::NONE };
const TWO_CRASHES: Bounds = Bounds { crashes: 2, power_losses: 2, ..ONE_CRASH };
const WITH_SNAPSHOT: Bounds = Bounds { snapshots: 1, ..ONE_CRASH };
const WITH_ERROR: Bounds = Bounds { errors: 1, ..ONE_CRASH };
const WITH_DAMAGE: Bounds = Bounds { damages: 1, ..ONE_CRASH };
const WITH_FILES: Bounds = Bounds { spares: 1, identities: 1, sectors: 2, ..WITH_SNAPSHOT };

/// Bounds for a disk error while a start repairs a torn batch.
///
/// They include an identity, because without one a start replaces an empty log instead of repairing it.
const FAILED_REPAIR: Bounds = Bounds { errors: 1, identities: 1, sectors: 2, ..TWO_CRASHES };
const THREE_CRASHES: Bounds = Bounds { crashes: 3, ..FAILED_REPAIR };

pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: RECOVERY,
        about: "a node writes its log and snapshots; it crashes, and the power fails",
        standard: scope(Bounds { snapshots: 2, ..TWO_CRASHES }, 151_641),
        deep: scope(Bounds { batches: 3, snapshots: 2, ..TWO_CRASHES }, 2_217_591),
    },
    NamedModel {
        name: ERRORS,
        about: "the same; a disk operation fails",
        standard: scope(FAILED_REPAIR, 42_585),
        deep: scope(THREE_CRASHES, 105_635),
    },
    NamedModel {
        name: FILES,
        about: "the same; the node also saves its identity and a spare segment",
        standard: scope(Bounds { crashes: 0, errors: 1, ..WITH_FILES }, 23_737),
        deep: scope(Bounds { errors: 1, ..WITH_FILES }, 314_993),
    },
    NamedModel {
        name: DAMAGE,
        about: "the same; the disk damages a byte",
        standard: scope(Bounds { snapshots: 1, ..WITH_DAMAGE }, 61_521),
        deep: scope(Bounds { batches: 3, snapshots: 1, ..WITH_DAMAGE }, 845_015),
    },
];

pub const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("batch-number-is-reused").violates(OPENS, RECOVERY, TWO_CRASHES, 5),
    EngineBug("segment-is-deleted-too-early").violates(OPENS, RECOVERY, WITH_SNAPSHOT, 6),
    EngineBug("snapshot-is-not-atomic").violates(OPENS, RECOVERY, WITH_SNAPSHOT, 3),
    EngineBug("torn-tail-is-accepted").violates(OPENS, RECOVERY, TWO_CRASHES, 6),
    EngineBug("recovered-log-is-not-synced").violates(DURABLE, RECOVERY, TWO_CRASHES, 6),
    EngineBug("sync-is-skipped").violates(DURABLE, RECOVERY, ONE_CRASH, 5),
    EngineBug("valid-tail-is-dropped").violates(DURABLE, RECOVERY, ONE_CRASH, 4),
    EngineBug("recovered-batch-is-not-written-again").violates(DURABLE, ERRORS, WITH_ERROR, 6),
    EngineBug("sync-error-is-ignored").violates(DURABLE, ERRORS, WITH_ERROR, 5),
    EngineBug("damaged-batch-is-dropped-as-incomplete").violates(DURABLE, DAMAGE, WITH_DAMAGE, 5),
    EngineBug("interrupted-removal-of-a-batch-is-not-repeated").violates(
        GENUINE,
        ERRORS,
        FAILED_REPAIR,
        9,
    ),
    EngineBug("removal-of-an-incomplete-batch-is-not-synced").violates(
        GENUINE,
        ERRORS,
        THREE_CRASHES,
        10,
    ),
];

const fn scope(bounds: Bounds, unique_states: usize) -> SearchScope<Bounds> {
    SearchScope { bounds, unique_states }
}
