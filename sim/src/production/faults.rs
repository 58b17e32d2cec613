//! Kinds of faults, and how often each occurs.
//!
//! Each run draws a random subset of the kinds, with its own rates, as `cargo sim` does.

use crate::faults::draw_rates;
use crate::rng::Rng;

macro_rules! fault_kinds {
    (
        $(
            $(#[doc = $doc:literal])+
            $name:ident = $text:literal, rate_per_million: $per_million:literal;
        )+
    ) => {
        /// Kind of fault that the simulator injects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum FaultKind {
            $($(#[doc = $doc])+ $name,)+
        }

        /// All kinds of faults, each with its usual rate: the probability, per million, that the
        /// fault begins in a time slot of 100 ms.
        const USUAL_RATES: &[(FaultKind, u32)] = &[$((FaultKind::$name, $per_million)),+];

        impl FaultKind {
            /// Returns the name of this kind of fault in reports, such as `kill-leader`.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

// The rate is the probability, per million, that the fault begins in a time slot of 100 ms.
fault_kinds! {
    /// The computer of a node loses power. Unsynced data survives fully, partly or not at all.
    Crash = "kill", rate_per_million: 12_000;
    /// The computer of the leader loses power.
    CrashLeader = "kill-leader", rate_per_million: 6_000;
    /// All computers lose power within 300 ms.
    CrashAll = "kill-all", rate_per_million: 1_500;
    /// A host loses power in the middle of a write to its Raft disk.
    CrashInRaftWrite = "kill-in-write", rate_per_million: 6_000;
    /// A process is killed, but its computer keeps running. All written data survives, synced or
    /// not.
    KillProcess = "end", rate_per_million: 6_000;
    /// A node shuts down cleanly and restarts. No data may be lost, even if the power fails right
    /// after the shutdown.
    CloseNode = "close", rate_per_million: 5_000;
    /// A sync of the Raft engine's disk fails. The node must stop.
    RaftSyncError = "sync-error", rate_per_million: 4_000;
    /// An fsync fails on the disk that stores the CRDT replicas. The node must stop.
    ReplicaSyncError = "replica-sync-error", rate_per_million: 4_000;
    /// A host loses power in the middle of a write to the disk of its CRDT replicas.
    CrashInReplicaWrite = "replica-kill-in-write", rate_per_million: 6_000;
    /// A host loses the data of its replicas, but keeps its Raft data.
    LostReplicas = "lost-replicas", rate_per_million: 4_000;
    /// The disks of a host are full for a while.
    FullDisk = "full-disk", rate_per_million: 4_000;
    /// A host loses its disks, and a new node with empty ones replaces the old node.
    LostDisk = "lost-disk", rate_per_million: 2_500;
    /// A host is down for so long that the leader may demote it from voter to learner.
    ///
    /// Occurs only in runs with automatic membership changes.
    LongOutage = "away", rate_per_million: 12_000;
    /// A host with empty disks joins the cluster.
    AddMember = "join", rate_per_million: 8_000;
    /// A member is removed for good. At least three members remain.
    RemoveMember = "remove", rate_per_million: 10_000;
    /// A host stops and restarts at another address.
    MoveHost = "move", rate_per_million: 8_000;
    /// A disk is slow for a while.
    SlowDisk = "slow-disk", rate_per_million: 8_000;
    /// A process pauses for a while, but time continues.
    Pause = "pause", rate_per_million: 8_000;
    /// Two groups of hosts and clients are disconnected in both directions for a while.
    Partition = "partition", rate_per_million: 8_000;
    /// One group of hosts and clients cannot send to the others for a while, but still receives.
    OneWayPartition = "one-way", rate_per_million: 6_000;
    /// For a while, the network blocks the incoming, the outgoing or all traffic of one host or
    /// client.
    BlockTraffic = "clog", rate_per_million: 8_000;
    /// All connections close between a host and one other host or client.
    CutConnections = "cut", rate_per_million: 12_000;
    /// A connection closes after a number of bytes, possibly within a frame.
    TruncateConnection = "tear", rate_per_million: 25_000;
    /// A wall clock jumps.
    ClockJump = "clock-step", rate_per_million: 8_000;
    /// A node is killed or shut down while its disk is slow, and restarts with its clock set back.
    ClockSetBack = "set-back", rate_per_million: 8_000;
    /// The leader transfers leadership to another node.
    TransferLeadership = "transfer", rate_per_million: 10_000;
}

impl FaultKind {
    /// Returns all kinds of faults that the simulator injects.
    pub fn all() -> impl Iterator<Item = Self> {
        USUAL_RATES.iter().map(|(kind, _)| *kind)
    }
}

/// Kinds of faults that are enabled in one simulation, each with its rate.
///
/// The rate is the probability, per million, that the fault begins in a time slot of 100 ms.
pub(super) struct FaultRates(Vec<(FaultKind, u32)>);

impl FaultRates {
    /// Chooses at random which kinds of faults a simulation injects, and how often.
    ///
    /// Each chosen kind gets 30 % to 200 % of its usual rate.
    pub fn draw(rng: &mut Rng) -> Self {
        Self(draw_rates(USUAL_RATES, rng))
    }

    /// Chooses at random the faults that begin in the next 100 ms of simulated time.
    pub fn draw_faults(&self, rng: &mut Rng) -> Vec<FaultKind> {
        let mut faults = Vec::new();
        for &(kind, rate_per_million) in &self.0 {
            if rng.chance(rate_per_million) {
                faults.push(kind);
            }
        }
        faults
    }
}
