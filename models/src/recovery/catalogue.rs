//! The named models with their numbers of states, and the deliberate bugs that they refute.

use super::bounds::Bounds;
use super::properties::{DURABLE, GENUINE, OPENS};
use crate::catalogue::{NamedModel, SearchScope};
use crate::engine_bug::EngineBug;
use crate::group::MutantTest;

const RECOVERY: &str = "recovery";
const ERRORS: &str = "recovery-errors";
const FILES: &str = "recovery-files";
const DAMAGE: &str = "recovery-damage";

const ONE_CRASH: Bounds = Bounds { batches: 2, crashes: 1, power_losses: 1, ..Bounds::NONE };
const TWO_CRASHES: Bounds = Bounds { crashes: 2, power_losses: 2, ..ONE_CRASH };
const WITH_SNAPSHOT: Bounds = Bounds { snapshots: 1, ..ONE_CRASH };
const WITH_ERROR: Bounds = Bounds { errors: 1, ..TWO_CRASHES };
const WITH_FILES: Bounds = Bounds { spares: 1, identities: 1, ..ONE_CRASH };
const WITH_DAMAGE: Bounds = Bounds { damages: 1, ..ONE_CRASH };

pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: RECOVERY,
        about: "a node writes its log and snapshots; it crashes, and the power fails",
        standard: scope(Bounds { snapshots: 1, ..TWO_CRASHES }, 0),
        deep: scope(Bounds { batches: 3, snapshots: 1, ..TWO_CRASHES }, 0),
    },
    NamedModel {
        name: ERRORS,
        about: "the same; a disk operation fails",
        standard: scope(WITH_ERROR, 0),
        deep: scope(Bounds { snapshots: 1, ..WITH_ERROR }, 0),
    },
    NamedModel {
        name: FILES,
        about: "the same; the node saves its identity, and creates a spare segment",
        standard: scope(WITH_FILES, 0),
        deep: scope(Bounds { snapshots: 2, ..WITH_FILES }, 0),
    },
    NamedModel {
        name: DAMAGE,
        about: "the same; the disk damages a byte",
        standard: scope(WITH_DAMAGE, 0),
        deep: scope(Bounds { snapshots: 1, ..WITH_DAMAGE }, 0),
    },
];

pub const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("batch-number-is-reused").violates(OPENS, RECOVERY, TWO_CRASHES, 0),
    EngineBug("segment-is-deleted-too-early").violates(OPENS, RECOVERY, WITH_SNAPSHOT, 0),
    EngineBug("snapshot-is-not-atomic").violates(OPENS, RECOVERY, WITH_SNAPSHOT, 0),
    EngineBug("torn-tail-is-accepted").violates(OPENS, RECOVERY, TWO_CRASHES, 0),
    EngineBug("recovered-log-is-not-synced").violates(DURABLE, RECOVERY, TWO_CRASHES, 0),
    EngineBug("sync-is-skipped").violates(DURABLE, RECOVERY, ONE_CRASH, 0),
    EngineBug("valid-tail-is-dropped").violates(DURABLE, RECOVERY, ONE_CRASH, 0),
    EngineBug("recovered-batch-is-not-written-again").violates(DURABLE, ERRORS, WITH_ERROR, 0),
    EngineBug("sync-error-is-ignored").violates(DURABLE, ERRORS, WITH_ERROR, 0),
    EngineBug("damaged-batch-is-dropped-as-incomplete").violates(DURABLE, DAMAGE, WITH_DAMAGE, 0),
    EngineBug("interrupted-removal-of-a-batch-is-not-repeated")
        .violates(GENUINE, ERRORS, WITH_ERROR, 0),
    EngineBug("removal-of-an-incomplete-batch-is-not-synced").violates(
        GENUINE,
        ERRORS,
        Bounds { crashes: 3, ..WITH_ERROR },
        0,
    ),
];

const fn scope(bounds: Bounds, unique_states: usize) -> SearchScope<Bounds> {
    SearchScope { bounds, unique_states }
}
