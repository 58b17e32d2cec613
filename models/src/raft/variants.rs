//! The variants of the model `raft`, and the deliberate bugs that they find.

use super::invariants::{
    ACKNOWLEDGED_IS_COMMITTED, CORRECT_TIMESTAMPS, EQUAL_LOGS, EQUAL_STATES, LEADER_COMPLETENESS,
    NO_NODE_STOPS, ONE_LEADER,
};
use crate::cluster::{ALLOWED_STEPS, Bounds};
use crate::engine_bug::EngineBug;
use crate::group::{MutantTest, NamedModel, SearchScope};

pub const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "raft",
        about: "a second leader takes over, while a client writes and a node crashes",
        standard: SearchScope {
            bounds: Bounds { timeouts: 1, puts: 1, crashes: 1, ..Bounds::WITH_LEADER },
            unique_states: 55_778,
        },
        deep: SearchScope {
            bounds: Bounds { timeouts: 2, puts: 1, crashes: 1, ..Bounds::WITH_LEADER },
            unique_states: 1_192_204,
        },
    },
    NamedModel {
        name: "raft-election",
        about: "two candidates compete for the first terms, and a node crashes",
        standard: SearchScope { bounds: TWO_CANDIDATES, unique_states: 533_698 },
        deep: SearchScope {
            bounds: Bounds { timeouts: 3, ..Bounds::NO_EVENTS },
            unique_states: 954_493,
        },
    },
    NamedModel {
        name: "raft-network",
        about: "several messages are late at once",
        standard: SearchScope {
            bounds: Bounds { messages: 3, timeouts: 1, puts: 1, ..Bounds::WITH_LEADER },
            unique_states: 243_194,
        },
        deep: SearchScope {
            bounds: Bounds { messages: 2, timeouts: 2, puts: 1, ..Bounds::WITH_LEADER },
            unique_states: 3_966_507,
        },
    },
    NamedModel {
        name: "raft-forward",
        about: "a follower forwards a put, and a node crashes",
        standard: SearchScope { bounds: Bounds { puts: 1, ..FORWARDING }, unique_states: 12_631 },
        deep: SearchScope {
            bounds: Bounds { puts: 1, timeouts: 1, ..FORWARDING },
            unique_states: 330_051,
        },
    },
    NamedModel {
        name: "raft-disk",
        about: "syncs are slow, nodes take snapshots, and one crashes",
        standard: SearchScope {
            bounds: Bounds {
                puts: 1,
                slow_syncs: 1,
                snapshots: 1,
                crashes: 1,
                ..Bounds::WITH_LEADER
            },
            unique_states: 46_306,
        },
        deep: SearchScope {
            bounds: Bounds { puts: 2, slow_syncs: 2, crashes: 1, ..Bounds::WITH_LEADER },
            unique_states: 758_186,
        },
    },
    NamedModel {
        name: "raft-clock",
        about: "one wall clock is an hour ahead",
        standard: SearchScope { bounds: WRONG_CLOCK, unique_states: 1_154_339 },
        deep: SearchScope {
            bounds: Bounds { crashes: 1, ..WRONG_CLOCK },
            unique_states: 10_365_522,
        },
    },
];

const ELECTION: Bounds = Bounds { timeouts: 1, ..Bounds::NO_EVENTS };
const SNAPSHOTS: Bounds = Bounds { snapshots: 1, crashes: 1, ..Bounds::WITH_LEADER };
const TWO_CANDIDATES: Bounds = Bounds { timeouts: 2, crashes: 1, ..Bounds::NO_EVENTS };
const SECOND_LEADER: Bounds = Bounds { timeouts: 2, puts: 1, ..Bounds::WITH_LEADER };
const RESTART: Bounds = Bounds { puts: 2, crashes: 1, ..Bounds::WITH_LEADER };
const WRONG_CLOCK: Bounds = Bounds { timeouts: 1, puts: 1, wrong_clocks: 1, ..Bounds::NO_EVENTS };
const FORWARDING: Bounds = Bounds { forwards: 1, ..RESTART };

#[rustfmt::skip]
pub const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("vote-sent-before-it-is-durable").violates(ONE_LEADER, "raft", TWO_CANDIDATES, 10),
    EngineBug("restart-forgets-the-vote").violates(ONE_LEADER, "raft", TWO_CANDIDATES, 10),
    EngineBug("heartbeat-commits-unconfirmed-entries").violates(EQUAL_LOGS, "raft", SECOND_LEADER, 11),
    EngineBug("vote-ignores-the-log-of-the-candidate").violates(EQUAL_LOGS, "raft", SECOND_LEADER, 11),
    EngineBug("entries-are-not-written-to-disk").violates(LEADER_COMPLETENESS, "raft", TWO_CANDIDATES, 13),
    EngineBug("candidate-reports-the-new-term-as-that-of-its-log").violates(LEADER_COMPLETENESS, "raft", SECOND_LEADER, 9),
    EngineBug("expiry-by-the-local-clock").violates(EQUAL_STATES, "raft", WRONG_CLOCK, 10),
    EngineBug("restart-skips-committed-entries").violates(EQUAL_STATES, "raft", RESTART, 5),
    EngineBug("response-from-before-a-restart-is-accepted").violates(ACKNOWLEDGED_IS_COMMITTED, "raft", FORWARDING, 7),
    EngineBug("put-is-acknowledged-when-it-is-appended").violates(ACKNOWLEDGED_IS_COMMITTED, "raft", RESTART, 1),
    EngineBug("new-leader-trusts-its-own-clock").violates(CORRECT_TIMESTAMPS, "raft", WRONG_CLOCK, 6),
    EngineBug("leader-forgets-the-last-log-time").violates(CORRECT_TIMESTAMPS, "raft", WRONG_CLOCK, 6),
    EngineBug("stamps-follow-the-wall-clock").violates(CORRECT_TIMESTAMPS, "raft", WRONG_CLOCK, 6),
    EngineBug("restart-ignores-the-saved-entries").violates(NO_NODE_STOPS, "raft", RESTART, 2),
    EngineBug("restart-keeps-a-commit-index-before-the-snapshot").violates(NO_NODE_STOPS, "raft", SNAPSHOTS, 1),
    EngineBug("entries-are-acknowledged-before-they-are-durable").violates(ALLOWED_STEPS, "raft", ELECTION, 6),
];
