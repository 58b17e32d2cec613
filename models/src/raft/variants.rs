//! The variants of the model `raft`, and the deliberate bugs that they find.

use super::invariants::{
    ACKNOWLEDGED_IS_COMMITTED, CORRECT_TIMESTAMPS, EQUAL_LOGS, EQUAL_STATES, LEADER_COMPLETENESS,
    NO_NODE_STOPS, ONE_LEADER,
};
use crate::catalogue::{NamedModel, SearchScope};
use crate::cluster::Bounds;
use crate::engine_bug::EngineBug;
use crate::group::MutantTest;

pub const MODELS: &[NamedModel<Bounds>] = &[NamedModel {
    name: "raft",
    about: "three nodes elect leaders and replicate a put; one crashes",
    standard: SearchScope { bounds: Bounds::NO_EVENTS, unique_states: 0 },
    deep: SearchScope { bounds: Bounds::NO_EVENTS, unique_states: 0 },
}];

const TWO_CANDIDATES: Bounds = Bounds { timeouts: 2, crashes: 1, ..Bounds::NO_EVENTS };
const SECOND_LEADER: Bounds = Bounds { timeouts: 2, puts: 1, ..Bounds::WITH_LEADER };
const RESTART: Bounds = Bounds { puts: 2, crashes: 1, ..Bounds::WITH_LEADER };
const WRONG_CLOCK: Bounds = Bounds { timeouts: 1, puts: 1, wrong_clocks: 1, ..Bounds::NO_EVENTS };

pub const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("vote-sent-before-it-is-durable").violates(ONE_LEADER, "raft", TWO_CANDIDATES, 0),
    EngineBug("restart-forgets-the-vote").violates(ONE_LEADER, "raft", TWO_CANDIDATES, 0),
    EngineBug("heartbeat-commits-unconfirmed-entries").violates(
        EQUAL_LOGS,
        "raft",
        SECOND_LEADER,
        0,
    ),
    EngineBug("vote-ignores-the-log-of-the-candidate").violates(
        EQUAL_LOGS,
        "raft",
        SECOND_LEADER,
        0,
    ),
    EngineBug("entries-are-not-written-to-disk").violates(
        LEADER_COMPLETENESS,
        "raft",
        TWO_CANDIDATES,
        0,
    ),
    EngineBug("expiry-by-the-local-clock").violates(EQUAL_STATES, "raft", WRONG_CLOCK, 0),
    EngineBug("restart-skips-committed-entries").violates(EQUAL_STATES, "raft", RESTART, 0),
    EngineBug("response-from-before-a-restart-is-accepted").violates(
        ACKNOWLEDGED_IS_COMMITTED,
        "raft",
        Bounds { forwards: 1, ..RESTART },
        0,
    ),
    EngineBug("new-leader-trusts-its-own-clock").violates(
        CORRECT_TIMESTAMPS,
        "raft",
        WRONG_CLOCK,
        0,
    ),
    EngineBug("leader-forgets-the-last-log-time").violates(
        CORRECT_TIMESTAMPS,
        "raft",
        WRONG_CLOCK,
        0,
    ),
    EngineBug("stamps-follow-the-wall-clock").violates(CORRECT_TIMESTAMPS, "raft", WRONG_CLOCK, 0),
    EngineBug("entries-join-a-waiting-message").violates(
        NO_NODE_STOPS,
        "raft",
        Bounds { puts: 2, messages: 2, ..Bounds::WITH_LEADER },
        0,
    ),
];
