//! Former public names, kept so that older programs still compile.
//!
//! A type alias is defined here, and re-exported by the module in which programs expect it.

use std::collections::BTreeMap;

use plimsoll::crdt::StartOptions;

use crate::choices::{Choices, Schedule, Subject};
use crate::convergence::repair::{Repair, ReplicaPair};
use crate::convergence::swarm::Swarm;
use crate::coverage::table::Cell;
use crate::coverage::{Coverage, Situation};
use crate::faults::{Fault, FaultKind, Rates};
use crate::rng::Rng;
use crate::runner::RunOptions;
use crate::scenario::Scenario;
use crate::trace::{CrdtMessage, RaftMessage};
use crate::world::HostClock;

// Programs may import the variants of these enums, which a type alias does not allow.
pub use crate::coverage::Situation as Mark;
pub use crate::trace::EventKind as What;

// `promises` re-exports this trait.
pub use crate::world::Invariant;

/// Deprecated alias of [`RunOptions`].
#[deprecated(note = "renamed to `RunOptions`")]
pub type Manner = RunOptions;

/// Deprecated alias of [`RaftMessage`].
#[deprecated(note = "renamed to `RaftMessage`")]
pub type Said = RaftMessage;

/// Deprecated alias of [`CrdtMessage`].
#[deprecated(note = "renamed to `CrdtMessage`")]
pub type Saying = CrdtMessage;

impl Rng {
    /// Deprecated alias of [`Rng::for_purpose`].
    #[must_use]
    #[deprecated(note = "renamed to `for_purpose`")]
    pub const fn of(seed: u64, purpose: u64) -> Self {
        Self::for_purpose(seed, purpose)
    }
}

impl Fault {
    /// Deprecated alias of [`Fault::with_amount`].
    #[must_use]
    #[deprecated(note = "renamed to `with_amount`")]
    pub const fn by(self, amount: i64) -> Self {
        self.with_amount(amount)
    }
}

impl Rates {
    /// Deprecated alias of [`Rates::per_million`].
    #[must_use]
    #[deprecated(note = "renamed to `per_million`")]
    pub fn of(&self, kind: FaultKind) -> u32 {
        self.per_million(kind)
    }

    /// Deprecated alias of [`Rates::draw_subset`].
    #[must_use]
    #[deprecated(note = "renamed to `draw_subset`")]
    pub fn swarm(&self, rng: &mut Rng) -> Self {
        self.draw_subset(rng)
    }
}

impl Scenario {
    /// Deprecated alias of [`Scenario::is_crdt`].
    #[must_use]
    #[deprecated(note = "renamed to `is_crdt`")]
    pub fn is_of_crdt(&self) -> bool {
        self.is_crdt()
    }
}

impl RaftMessage {
    /// Deprecated alias of [`RaftMessage::fingerprint`].
    #[must_use]
    #[deprecated(note = "renamed to `fingerprint`")]
    pub const fn number(&self) -> u64 {
        self.fingerprint()
    }
}

impl CrdtMessage {
    /// Deprecated alias of [`CrdtMessage::fingerprint`].
    #[must_use]
    #[deprecated(note = "renamed to `fingerprint`")]
    pub const fn number(&self) -> u64 {
        self.fingerprint()
    }
}

impl Coverage {
    /// Deprecated alias of [`Coverage::count_fault`].
    #[deprecated(note = "renamed to `count_fault`")]
    pub fn fault(&mut self, kind: FaultKind) {
        self.count_fault(kind);
    }

    /// Deprecated alias of [`Coverage::count_situation`].
    #[deprecated(note = "renamed to `count_situation`")]
    pub fn mark(&mut self, situation: Situation) {
        self.count_situation(situation);
    }

    /// Deprecated alias of [`Coverage::count_operation`].
    #[deprecated(note = "renamed to `count_operation`")]
    pub fn cell(&mut self, operation: Cell) {
        self.count_operation(operation);
    }

    /// Deprecated alias of [`Coverage::fault_count`].
    #[must_use]
    #[deprecated(note = "renamed to `fault_count`")]
    pub fn of_fault(&self, kind: FaultKind) -> u64 {
        self.fault_count(kind)
    }

    /// Deprecated alias of [`Coverage::situation_count`].
    #[must_use]
    #[deprecated(note = "renamed to `situation_count`")]
    pub fn of_mark(&self, situation: Situation) -> u64 {
        self.situation_count(situation)
    }

    /// Deprecated alias of [`Coverage::find_all_gaps`].
    #[must_use]
    #[deprecated(note = "renamed to `find_all_gaps`")]
    pub fn zeros(&self) -> Vec<String> {
        self.find_all_gaps()
    }

    /// Deprecated alias of [`Coverage::find_gaps`].
    #[must_use]
    #[deprecated(note = "renamed to `find_gaps`")]
    pub fn zeros_among(
        &self,
        is_expected_fault: impl Fn(FaultKind) -> bool,
        is_expected_situation: impl Fn(Situation) -> bool,
        expects_operations: bool,
    ) -> Vec<String> {
        self.find_gaps(is_expected_fault, is_expected_situation, expects_operations)
    }

    /// Deprecated alias of [`Coverage::untested_pairs`].
    #[must_use]
    #[deprecated(note = "renamed to `untested_pairs`")]
    pub fn pairs_missing(&self, is_possible: impl Fn(FaultKind, Situation) -> bool) -> Vec<String> {
        self.untested_pairs(is_possible)
    }
}

impl Cell {
    /// Deprecated alias of [`Cell::why_impossible`].
    #[must_use]
    #[deprecated(note = "renamed to `why_impossible`")]
    pub fn excluded(self) -> Option<&'static str> {
        self.why_impossible()
    }
}

impl Subject {
    /// Deprecated alias of [`Subject::id`].
    #[must_use]
    #[deprecated(note = "renamed to `id`")]
    pub const fn number(self) -> u64 {
        self.id()
    }
}

impl Choices {
    /// Deprecated alias of [`Choices::random`].
    #[must_use]
    #[deprecated(note = "renamed to `random`")]
    pub const fn drawn(seed: u64, fault_seed: u64) -> Self {
        Self::random(seed, fault_seed)
    }

    /// Deprecated alias of [`Choices::replay`].
    #[must_use]
    #[deprecated(note = "renamed to `replay`")]
    pub fn recorded(schedule: &Schedule) -> Self {
        Self::replay(schedule)
    }

    /// Deprecated alias of [`Choices::rng_for`].
    #[must_use]
    #[deprecated(note = "renamed to `rng_for`")]
    pub const fn natural(&self, subject: Subject) -> Rng {
        self.rng_for(subject)
    }

    /// Deprecated alias of [`Choices::choose_fault`].
    #[deprecated(note = "renamed to `choose_fault`")]
    pub fn deviation(
        &mut self,
        subject: Subject,
        draw: impl FnOnce(&mut Rng) -> Option<Fault>,
    ) -> Option<Fault> {
        self.choose_fault(subject, draw)
    }

    /// Deprecated alias of [`Choices::faults`].
    #[must_use]
    #[deprecated(note = "renamed to `faults`")]
    pub const fn made(&self) -> &BTreeMap<Subject, Fault> {
        self.faults()
    }
}

impl HostClock {
    /// Deprecated alias of [`HostClock::accurate`].
    #[must_use]
    #[deprecated(note = "renamed to `accurate`")]
    pub const fn right() -> Self {
        Self::accurate()
    }

    /// Deprecated alias of [`HostClock::timer_expiry_us`].
    #[must_use]
    #[deprecated(note = "renamed to `timer_expiry_us`")]
    pub fn after(&self, true_us: u64, monotonic_us: u64) -> u64 {
        self.timer_expiry_us(true_us, monotonic_us)
    }

    /// Deprecated alias of [`HostClock::set_drift`].
    #[deprecated(note = "renamed to `set_drift`")]
    pub fn drift(&mut self, true_us: u64, ppm: i64) {
        self.set_drift(true_us, ppm);
    }
}

// The former names were those of enum variants.
#[allow(non_upper_case_globals)]
impl Situation {
    /// Deprecated alias of [`Situation::KeyHashesCompared`].
    #[deprecated(note = "renamed to `KeyHashesCompared`")]
    pub const WalkTaken: Self = Self::KeyHashesCompared;
    /// Deprecated alias of [`Situation::LargeValueFetched`].
    #[deprecated(note = "renamed to `LargeValueFetched`")]
    pub const LargeBrought: Self = Self::LargeValueFetched;
    /// Deprecated alias of [`Situation::StartedFromOldSnapshot`].
    #[deprecated(note = "renamed to `StartedFromOldSnapshot`")]
    pub const BegunOlder: Self = Self::StartedFromOldSnapshot;
    /// Deprecated alias of [`Situation::StartedFromFailedDisk`].
    #[deprecated(note = "renamed to `StartedFromFailedDisk`")]
    pub const BegunDoubtful: Self = Self::StartedFromFailedDisk;
    /// Deprecated alias of [`Situation::DurableReplicaStopped`].
    #[deprecated(note = "renamed to `DurableReplicaStopped`")]
    pub const ReplicaLetGo: Self = Self::DurableReplicaStopped;

    /// Deprecated alias of [`Situation::is_crdt`].
    #[must_use]
    #[deprecated(note = "renamed to `is_crdt`")]
    pub const fn is_of_crdt(self) -> bool {
        self.is_crdt()
    }
}

impl ReplicaPair {
    /// Deprecated alias of [`ReplicaPair::measure_repair_of_missed_writes`].
    #[deprecated(note = "renamed to `measure_repair_of_missed_writes`")]
    pub fn by_coverage(&mut self, differing: usize) -> Repair {
        self.measure_repair_of_missed_writes(differing)
    }

    /// Deprecated alias of [`ReplicaPair::measure_repair_after_restore`].
    #[deprecated(note = "renamed to `measure_repair_after_restore`")]
    pub fn by_trie(&mut self, differing: usize) -> Repair {
        self.measure_repair_after_restore(differing)
    }
}

impl Swarm {
    /// Deprecated alias of [`Swarm::from_single_nodes`].
    #[must_use]
    #[deprecated(note = "renamed to `from_single_nodes`")]
    pub fn put_together(nodes: u64, seed: u64) -> Self {
        Self::from_single_nodes(nodes, seed)
    }

    /// Deprecated alias of [`Swarm::set_members`].
    #[deprecated(note = "renamed to `set_members`")]
    pub fn relist(&mut self, members: impl IntoIterator<Item = u64>) {
        self.set_members(members);
    }

    /// Deprecated alias of [`Swarm::start_parameters`].
    #[must_use]
    #[deprecated(note = "renamed to `start_parameters`")]
    pub fn start_of(&self, id: u64, number: u64) -> StartOptions {
        self.start_parameters(id, number)
    }
}

/// Command line of `cargo madsim`, at the path where programs expect it.
#[cfg(madsim)]
pub mod production_cli {
    pub use crate::cli::production::main;
}

/// Old module paths, kept for compatibility. The root of the crate re-exports them.
pub mod modules {
    pub use crate::clients as client;
    pub use crate::promises as invariants;

    /// Old API of the CRDT simulator, kept for compatibility. Use [`World`](crate::world::World).
    pub mod crdt {
        #![allow(deprecated)]

        use crate::clients::Clients;
        use crate::promises::Violation;
        use crate::scenario::{Parts, Plan};
        use crate::trace::Filter;
        use crate::world::{FaultSource, World};

        /// Simulated cluster whose nodes run only CRDT replicas.
        #[deprecated(note = "use `world::World` with the plan of the scenario `crdt`")]
        pub struct CrdtWorld(World);

        impl CrdtWorld {
            /// Creates a cluster whose nodes are about to start for the first time.
            #[must_use]
            pub fn new(mut plan: Plan, fault_source: FaultSource, filter: Option<Filter>) -> Self {
                plan.set_parts(Parts::Replicas);
                let unused_workload = Box::new(Clients::new(&plan));
                let world = World::new(plan, fault_source, unused_workload, filter);
                Self(world.expect("a new cluster violates no invariant"))
            }

            /// Processes the next event. Returns false after the last one.
            ///
            /// # Errors
            /// Returns the invariant that the event violates.
            pub fn step(&mut self) -> Result<bool, Violation> {
                self.0.step()
            }
        }
    }
}
