//! The model `recovery`: the engine's storage under crashes, power losses and disk errors.
//!
//! One node runs the engine's `Storage` on the engine's `MemDisk`. The model compares the result of
//! each start with a plain copy of the data that the storage has acknowledged.
//!
//! # Events
//! A running node makes any call that Raft allows. It appends entries, overwrites uncommitted
//! ones, votes, commits, saves its identity or a snapshot, installs a snapshot from the leader,
//! compacts the log, or preallocates a *spare* segment. A segment is one file of the log. Segments
//! are so small here that the log soon needs a new one. These faults can happen:
//!
//! - The process *crashes* before any disk operation, also during a start. Unsynced data stays in
//!   the page cache, so the next process reads it, but a later power loss can still lose it.
//! - Any disk operation *fails*, and the node stops. A failed write changes half of its sectors.
//!   Later syncs skip the data of a failed sync, as on Linux.
//! - The *power fails* after the node has stopped. Any subset of the unsynced sectors, file lengths
//!   and file names survives. A power loss under a running node is a crash followed by this event.
//! - The disk *damages* one byte of any sector while the node is stopped.
//!
//! # Properties
//! Data counts as acknowledged once a call has saved it, or a start has returned it. A batch is
//! *torn* if only some of its sectors have reached the disk.
//!
//! | invariant | every start | the search must reach |
//! |---|---|---|
//! | `opens` | succeeds, or reports real damage | a crash during the repair of a torn batch |
//! | `durable` | returns all acknowledged data | a start that drops an interrupted call, and keeps earlier entries |
//! | `genuine` | adds at most the whole interrupted call | a start that returns an interrupted call |
//!
//! Many deliberate bugs violate several invariants. A search with a bug therefore checks only the
//! invariant that the bug's test names.
//!
//! # Bounds
//! [`Bounds`] limits the calls and the faults of each kind. The node makes calls only while the
//! bounds allow another crash or error, because only the start after it checks their result.
//!
//! # Left out
//! - Snapshots and spare segments that another thread writes during a call.
//! - A full disk, misdirected writes, lost files, and sectors that are written in part.
//! - A start after a failed sync of the folder, unless a power loss comes first. A real file system
//!   is read-only until the machine reboots.
//!
//! The tests in `tests/engine/storage_*.rs` cover background snapshots, full disks, misdirected
//! writes and lost files.

mod bounds;
mod calls;
mod catalogue;
mod process;
mod properties;
mod script;
mod state;
mod trace;

use stateright::{Model, Property};

use crate::engine_bug::EngineBug;
use crate::group::{Invariant, ModelGroup, MutantTest, NamedModel};
use crate::search::RunMode;
pub use bounds::Bounds;
pub use state::{Event, State};

/// A model of one node that runs Plimsoll's real storage on a simulated disk.
#[derive(Clone, Debug)]
pub struct RecoveryModel {
    bug: Option<EngineBug>,
    bounds: Bounds,
    /// The only invariant that the search checks, or None to check all.
    only_invariant: Option<&'static str>,
    run_mode: RunMode,
}

impl Model for RecoveryModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::with_empty_disk(self.bounds)]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        EngineBug::activate(self.bug);
        state.add_possible_events(events);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        EngineBug::activate(self.bug);
        state.after(event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::properties(self)
    }
}

impl ModelGroup for RecoveryModel {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = catalogue::MODELS;
    const INVARIANTS: &'static [Invariant] = properties::INVARIANTS;
    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = catalogue::MUTANTS;

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        let only_invariant = bug.map(|bug| Self::mutant_test(bug).violates);
        Self { bug, bounds, only_invariant, run_mode: RunMode::new_search() }
    }

    fn for_browser(&self) -> Self {
        Self { only_invariant: None, run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        trace::describe_counterexample(self, states, violated)
    }

    fn script(&self, states: &[State]) -> Option<String> {
        Some(script::write(self, states))
    }
}
