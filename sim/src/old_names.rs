//! Former names of methods and constants, for programs that still use them.

use std::collections::BTreeMap;

use plimsoll::crdt::StartOptions;

use crate::choices::{Choices, Subject};
use crate::convergence::repair::{Repair, ReplicaPair};
use crate::convergence::swarm::Swarm;
use crate::coverage::Mark;
use crate::faults::Fault;
use crate::rng::Rng;

impl Choices {
    /// Former name of [`Choices::rng_for`].
    #[must_use]
    #[deprecated(note = "renamed to `rng_for`")]
    pub const fn natural(&self, subject: Subject) -> Rng {
        self.rng_for(subject)
    }

    /// Former name of [`Choices::choose_fault`].
    #[deprecated(note = "renamed to `choose_fault`")]
    pub fn deviation(
        &mut self,
        subject: Subject,
        draw: impl FnOnce(&mut Rng) -> Option<Fault>,
    ) -> Option<Fault> {
        self.choose_fault(subject, draw)
    }

    /// Former name of [`Choices::faults`].
    #[must_use]
    #[deprecated(note = "renamed to `faults`")]
    pub const fn made(&self) -> &BTreeMap<Subject, Fault> {
        self.faults()
    }
}

// The former names were those of enum variants.
#[allow(non_upper_case_globals)]
impl Mark {
    /// Former name of [`Mark::KeyHashesCompared`].
    #[deprecated(note = "renamed to `KeyHashesCompared`")]
    pub const WalkTaken: Self = Self::KeyHashesCompared;
    /// Former name of [`Mark::LargeValueFetched`].
    #[deprecated(note = "renamed to `LargeValueFetched`")]
    pub const LargeBrought: Self = Self::LargeValueFetched;
    /// Former name of [`Mark::StartedFromOldSnapshot`].
    #[deprecated(note = "renamed to `StartedFromOldSnapshot`")]
    pub const BegunOlder: Self = Self::StartedFromOldSnapshot;
    /// Former name of [`Mark::StartedFromFailedDisk`].
    #[deprecated(note = "renamed to `StartedFromFailedDisk`")]
    pub const BegunDoubtful: Self = Self::StartedFromFailedDisk;
    /// Former name of [`Mark::DurableReplicaStopped`].
    #[deprecated(note = "renamed to `DurableReplicaStopped`")]
    pub const ReplicaLetGo: Self = Self::DurableReplicaStopped;
}

impl ReplicaPair {
    /// Former name of [`ReplicaPair::measure_repair_of_missed_writes`].
    #[deprecated(note = "renamed to `measure_repair_of_missed_writes`")]
    pub fn by_coverage(&mut self, differing: usize) -> Repair {
        self.measure_repair_of_missed_writes(differing)
    }

    /// Former name of [`ReplicaPair::measure_repair_after_restore`].
    #[deprecated(note = "renamed to `measure_repair_after_restore`")]
    pub fn by_trie(&mut self, differing: usize) -> Repair {
        self.measure_repair_after_restore(differing)
    }
}

impl Swarm {
    /// Former name of [`Swarm::from_single_nodes`].
    #[must_use]
    #[deprecated(note = "renamed to `from_single_nodes`")]
    pub fn put_together(nodes: u64, seed: u64) -> Self {
        Self::from_single_nodes(nodes, seed)
    }

    /// Former name of [`Swarm::set_members`].
    #[deprecated(note = "renamed to `set_members`")]
    pub fn relist(&mut self, members: impl IntoIterator<Item = u64>) {
        self.set_members(members);
    }

    /// Former name of [`Swarm::start_parameters`].
    #[must_use]
    #[deprecated(note = "renamed to `start_parameters`")]
    pub fn start_of(&self, id: u64, number: u64) -> StartOptions {
        self.start_parameters(id, number)
    }
}
