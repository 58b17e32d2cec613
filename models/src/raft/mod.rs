//! The model `raft`: elections and replication among three of the engine's own Raft nodes.
//!
//! # What is modelled
//! Each node is a `plimsoll::raft::Node`, including raft-rs, with a disk in memory. In each step,
//! one node receives a message or a put, ticks, times out, or crashes and restarts. If the step
//! starts a disk write, the write is synced at once, or synced later, or lost in a crash. The network
//! loses, delays, reorders and repeats messages. [`crate::cluster`] contains this machinery.
//!
//! # What is left out
//! - Time stands still. A node can time out at any moment, but no request reaches its deadline and
//!   no key expires. A node that follows a leader votes only after a timeout or restart of its own.
//! - A sync is atomic, and includes the writes that it causes. A node saves a snapshot only while its
//!   disk is idle. The model `recovery` checks crashes in between.
//! - Runs with more than three elections, leadership transfers, and reports of unreachable peers.
//! - Clients use no sessions, so a forwarded put can be applied twice. The model
//!   `conditional_write` checks the sessions.
//! - Liveness: the model shows that a leader can be elected. `crate::progress` shows that it is.
//!
//! # Bounds
//! The network holds only a few messages at once. One message suffices for a chain of requests and
//! responses. Each further one lets another message arrive arbitrarily late.
//! [`Bounds`] also limits the timeouts, puts and crashes. The number of states grows quickly with
//! each bound, so each variant of the model raises different bounds.
//!
//! # Properties
//! An invariant proves little if its hard case, or *situation*, never occurs. The search must
//! therefore also reach each situation that its bounds allow.
//!
//! | invariant | situation that must occur |
//! |---|---|
//! | one leader per term | a second leader is elected |
//! | equal logs | an entry conflicts with a committed one |
//! | leader completeness | a later leader inherits a committed put |
//! | equal states | two nodes have applied a put |
//! | acknowledged is committed | a put is acknowledged |
//! | correct timestamps | a leader without the correct time logs a put |
//! | no node stops | a leader loses an entry in a crash |
//! | allowed steps | all of the above |
//!
//! The last invariant connects the model with the simulator. `plimsoll::raft::steps` contains the
//! rules of Raft as an abstract model. This model checks every step of a small cluster against the
//! rules that need no past, and the simulators check the steps of their long runs against all.

pub(crate) mod invariants;
mod variants;

use stateright::Property;

use crate::cluster::{Bounds, Check, ClusterModel, Subject, invariants_of};
use crate::engine_bug::EngineBug;
use crate::group::{Invariant, MutantTest, NamedModel};

/// The model `raft` and its variants.
pub type RaftModel = ClusterModel<Raft>;

/// Elections and replication.
#[derive(Clone, Debug)]
pub struct Raft;

impl Subject for Raft {
    const MODELS: &'static [NamedModel<Bounds>] = variants::MODELS;
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = variants::MUTANTS;
    const INVARIANTS: &'static [Invariant] = &invariants_of(invariants::CHECKS);

    fn checks() -> Vec<Check> {
        invariants::CHECKS.to_vec()
    }

    fn situations(bounds: &Bounds) -> Vec<Property<RaftModel>> {
        invariants::situations(bounds)
    }
}
