//! The variants of the model `progress`, and the deliberate bugs that they find.

use super::PROGRESS;
use super::bounds::Bounds;
use crate::engine_bug::EngineBug;
use crate::group::{MutantTest, NamedModel, SearchScope};

const WITH_LEADER: Bounds = Bounds { leader: 1, ..Bounds::NO_EVENTS };
const SECOND_LEADER: Bounds =
    Bounds { timeouts: 1, puts: 1, crashes: 1, priorities: 1, ..WITH_LEADER };
const TWO_CANDIDATES: Bounds = Bounds { timeouts: 2, priorities: 1, ..Bounds::NO_EVENTS };
const REQUESTS: Bounds = Bounds { puts: 1, forwards: 1, reads: 1, crashes: 1, ..WITH_LEADER };
const SLOW_DISK: Bounds =
    Bounds { puts: 1, crashes: 1, slow_syncs: 1, snapshots: 1, ..WITH_LEADER };
const TWO_JOINS: Bounds = Bounds { joins: 2, promotions: 1, crashes: 1, ..WITH_LEADER };
const ONE_JOIN: Bounds = Bounds { joins: 1, promotions: 1, puts: 1, crashes: 1, ..WITH_LEADER };

pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "progress",
        about: "the faults end at any moment, while a node of lower priority takes over",
        standard: SearchScope { bounds: SECOND_LEADER, unique_states: 42_852 },
        deep: SearchScope {
            bounds: Bounds { forwards: 1, ..SECOND_LEADER },
            unique_states: 239_075,
        },
    },
    NamedModel {
        name: "progress-election",
        about: "the faults end while two candidates compete for the first terms",
        standard: SearchScope { bounds: TWO_CANDIDATES, unique_states: 53_187 },
        deep: SearchScope {
            bounds: Bounds { crashes: 1, ..TWO_CANDIDATES },
            unique_states: 419_428,
        },
    },
    NamedModel {
        name: "progress-requests",
        about: "the faults end while a put and a read wait at any node",
        standard: SearchScope { bounds: REQUESTS, unique_states: 251_176 },
        deep: SearchScope {
            bounds: Bounds { timeouts: 1, crashes: 0, ..REQUESTS },
            unique_states: 318_149,
        },
    },
    NamedModel {
        name: "progress-disk",
        about: "the faults end while syncs are slow and nodes take snapshots",
        standard: SearchScope { bounds: SLOW_DISK, unique_states: 46_306 },
        deep: SearchScope { bounds: Bounds { forwards: 1, ..SLOW_DISK }, unique_states: 1_158_813 },
    },
    NamedModel {
        name: "join",
        about: "two nodes with empty disks join a sole voter, and one is promoted",
        standard: SearchScope { bounds: TWO_JOINS, unique_states: 302_815 },
        deep: SearchScope {
            bounds: Bounds { promotions: 2, ..TWO_JOINS },
            unique_states: 1_743_229,
        },
    },
    NamedModel {
        name: "join-write",
        about: "a node joins two voters and is promoted, while a client writes",
        standard: SearchScope { bounds: ONE_JOIN, unique_states: 203_163 },
        deep: SearchScope { bounds: Bounds { timeouts: 1, ..ONE_JOIN }, unique_states: 1_953_925 },
    },
];

#[rustfmt::skip]
pub const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("priority-blocks-the-election").violates(PROGRESS, "progress", SECOND_LEADER, 8),
    EngineBug("write-is-sent-only-once").violates(PROGRESS, "progress-requests", REQUESTS, 1),
    EngineBug("dropped-read-is-not-issued-again").violates(PROGRESS, "progress-requests", REQUESTS, 1),
    EngineBug("new-member-gets-a-snapshot-that-lacks-it").violates(PROGRESS, "join", TWO_JOINS, 5),
];
