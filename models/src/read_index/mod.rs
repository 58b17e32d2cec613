//! The model `read_index`: linearizable reads on three of the engine's own Raft nodes.
//!
//! # What is modelled
//! The cluster of the model [`crate::raft`], whose clients also read, at any node. A leader asks a
//! majority to confirm that it still leads (ReadIndex). A follower requests the read index
//! from its leader, and answers the read when it has applied the log up to that index.
//!
//! The dangerous case is a paused leader. It needs no event of its own: the search also tries the
//! orders in which a node takes no step for a long time. Meanwhile the others elect a new leader and
//! acknowledge a put, and then the old leader receives a read.
//!
//! # What is left out
//! Everything that [`crate::raft`] leaves out. In particular, time stands still, so a node repeats a
//! lost ReadIndex request only after a change of leader.
//!
//! # Bounds
//! The search starts with an elected leader. `reads` limits the number of reads; the other bounds are
//! those of [`crate::raft`].
//!
//! # Properties
//! All invariants of [`crate::raft`], and *fresh reads*: a read sees every put that a client had seen
//! before the read began, either in the response to the put or in another read. These situations must
//! occur:
//! - A follower answers a read after a put was acknowledged.
//! - A deposed leader receives a read after its successor has acknowledged a put.

use stateright::Property;

use crate::cluster::{Bounds, Check, Cluster, ClusterModel, State, Subject, invariants_of};
use crate::engine_bug::EngineBug;
use crate::group::{Invariant, MutantTest, NamedModel, SearchScope};
use crate::raft::Raft;

/// The model `read_index` and its variants.
pub type ReadIndexModel = ClusterModel<ReadIndex>;

/// Linearizable reads.
#[derive(Clone, Debug)]
pub struct ReadIndex;

const FRESH_READS: &str = "fresh reads";
const CHECKS: [Check; 1] = [Check::new(
    FRESH_READS,
    "no read returns an older state than a finished write or read",
    stale_read,
)];

const ONE_READ: Bounds = Bounds { puts: 1, reads: 1, ..Bounds::WITH_LEADER };
const PAUSED_LEADER: Bounds = Bounds { timeouts: 2, ..ONE_READ };

const MODELS: &[NamedModel<Bounds>] = &[
    NamedModel {
        name: "read_index",
        about: "a client reads at any node, while a new leader replaces a paused one",
        standard: SearchScope { bounds: PAUSED_LEADER, unique_states: 1_020_269 },
        deep: SearchScope {
            bounds: Bounds { timeouts: 1, crashes: 1, ..ONE_READ },
            unique_states: 1_144_449,
        },
    },
    NamedModel {
        name: "read_index-network",
        about: "the messages of a forwarded read are late",
        standard: SearchScope {
            bounds: Bounds { messages: 2, ..ONE_READ },
            unique_states: 134_290,
        },
        deep: SearchScope {
            bounds: Bounds { messages: 2, crashes: 1, ..ONE_READ },
            unique_states: 1_138_074,
        },
    },
    NamedModel {
        name: "read_index-restart",
        about: "two reads follow each other; with --deep, a node also crashes",
        standard: SearchScope { bounds: Bounds { reads: 2, ..ONE_READ }, unique_states: 58_197 },
        deep: SearchScope {
            bounds: Bounds { reads: 2, crashes: 1, ..ONE_READ },
            unique_states: 528_496,
        },
    },
];

#[rustfmt::skip]
const MUTANTS: &[MutantTest<EngineBug, Bounds>] = &[
    EngineBug("read-without-ReadIndex").violates(FRESH_READS, "read_index", ONE_READ, 4),
    EngineBug("read-is-answered-before-its-index-is-applied").violates(FRESH_READS, "read_index", ONE_READ, 8),
    EngineBug("read-at-an-old-commit-index").violates(FRESH_READS, "read_index", PAUSED_LEADER, 10),
    EngineBug("leader-trusts-its-lease").violates(FRESH_READS, "read_index", PAUSED_LEADER, 12),
];

impl Subject for ReadIndex {
    const MODELS: &'static [NamedModel<Bounds>] = MODELS;
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = MUTANTS;
    const INVARIANTS: &'static [Invariant] = &invariants_of(CHECKS);

    fn checks() -> Vec<Check> {
        [Raft::checks(), CHECKS.to_vec()].concat()
    }

    fn situations(bounds: &Bounds) -> Vec<Property<ReadIndexModel>> {
        let mut situations =
            vec![Property::sometimes("a follower answers a read after a put", has_forwarded_read)];
        if bounds.timeouts >= 2 {
            let name = "a deposed leader receives a read after its successor's put";
            situations.push(Property::sometimes(name, has_read_at_deposed_leader));
        }
        situations
    }
}

fn stale_read(cluster: &Cluster) -> Option<String> {
    cluster.history.reads.iter().find_map(|read| {
        let missed = &cluster.history.commit_at(read.missed_index?)?.entry;
        Some(format!("the read at n{} misses {missed}, which a client had seen", read.node))
    })
}

fn has_forwarded_read(_: &ReadIndexModel, state: &State) -> bool {
    let history = &state.cluster.history;
    let has_never_led = |node| history.leaders.iter().all(|(_, leader)| *leader != node);
    history.reads.iter().any(|read| read.began_after_a_put && has_never_led(read.node))
}

fn has_read_at_deposed_leader(_: &ReadIndexModel, state: &State) -> bool {
    let Cluster { members, history, .. } = &*state.cluster;
    let mut earlier_puts =
        history.waiting_reads.values().filter_map(|seen| history.commit_at(*seen));
    earlier_puts.any(|put| {
        let mut leaders = members.iter().filter(|member| member.is_leader());
        leaders.any(|leader| leader.status.term < put.entry.term && leader.status.waiting > 0)
    })
}
