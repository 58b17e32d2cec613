//! Kinds of faults, and how often each occurs.
//!
//! Each run draws a random subset of the kinds, with its own rates, as `cargo sim` does.

use crate::faults::draw_rates;
use crate::rng::Rng;

macro_rules! fault_kinds {
    (
        $(
            $(#[doc = $doc:literal])+
            $name:ident, report_name: $text:literal, chance_ppm_per_100_ms: $per_million:literal;
        )+
    ) => {
        /// Kind of fault that the simulator injects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum FaultKind {
            $($(#[doc = $doc])+ $name,)+
        }

        /// Usual rate of each kind of fault. A rate is the probability, in parts per million, that
        /// the fault begins within a given 100 ms of simulated time.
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

// Each fault has the chance, in parts per million (ppm), that it begins in a time slot of 100 ms.
fault_kinds! {
    /// A node's machine loses power. Unsynced data survives fully, partly or not at all.
    Crash, report_name: "kill", chance_ppm_per_100_ms: 12_000;
    /// The machine of the Raft leader loses power.
    CrashLeader, report_name: "kill-leader", chance_ppm_per_100_ms: 6_000;
    /// All machines lose power, within 300 ms of each other.
    CrashAll, report_name: "kill-all", chance_ppm_per_100_ms: 1_500;
    /// A machine loses power in the middle of a write to the disk that stores its Raft log.
    CrashInRaftWrite, report_name: "kill-in-write", chance_ppm_per_100_ms: 6_000;
    /// A node's process is killed, but its machine keeps running. All written data survives, synced
    /// or not.
    KillProcess, report_name: "end", chance_ppm_per_100_ms: 6_000;
    /// A node shuts down cleanly and restarts. No data may be lost, even if the power fails right
    /// after the shutdown.
    CloseNode, report_name: "close", chance_ppm_per_100_ms: 5_000;
    /// All nodes shut down cleanly while writes wait for their disks, so clients find no node.
    CloseAll, report_name: "close-all", chance_ppm_per_100_ms: 2_000;
    /// An fsync fails on the disk that stores the Raft log. The node must stop.
    RaftSyncError, report_name: "sync-error", chance_ppm_per_100_ms: 4_000;
    /// An fsync fails on the disk that stores the CRDT replicas. The node must stop.
    ReplicaSyncError, report_name: "replica-sync-error", chance_ppm_per_100_ms: 4_000;
    /// A host loses power in the middle of a write to the disk of its CRDT replicas.
    CrashInReplicaWrite, report_name: "replica-kill-in-write", chance_ppm_per_100_ms: 6_000;
    /// A machine loses the disk that stores its CRDT replicas, but keeps the disk with its Raft
    /// log.
    LostReplicas, report_name: "lost-replicas", chance_ppm_per_100_ms: 4_000;
    /// The disks of a host are full for a while.
    FullDisk, report_name: "full-disk", chance_ppm_per_100_ms: 4_000;
    /// A host loses both disks. It restarts with empty ones, and joins the cluster as a new node.
    LostDisk, report_name: "lost-disk", chance_ppm_per_100_ms: 2_500;
    /// A host crashes, and its disk fails while the node recovers or soon afterwards.
    CrashInRecovery, report_name: "kill-in-recovery", chance_ppm_per_100_ms: 5_000;
    /// An operation of a disk takes longer than a node may be without progress.
    HangDisk, report_name: "hang", chance_ppm_per_100_ms: 2_000;
    /// A host or client is cut off for longer than any timeout of its connections.
    Blackout, report_name: "blackout", chance_ppm_per_100_ms: 1_200;
    /// Requests reach the nodes, but no response reaches a client until it has left its node.
    LoseResponses, report_name: "lose-responses", chance_ppm_per_100_ms: 2_500;
    /// The cluster evicts the sessions of clients that wait for the responses to their writes.
    EndSessions, report_name: "end-sessions", chance_ppm_per_100_ms: 15_000;
    /// A node receives more requests, watches, backups and connections than it may accept.
    Flood, report_name: "flood", chance_ppm_per_100_ms: 3_000;
    /// A node is down for so long that the leader may demote it from voter to learner.
    ///
    /// Occurs only in runs with automatic membership changes.
    LongOutage, report_name: "away", chance_ppm_per_100_ms: 12_000;
    /// A new node, which has no data yet, joins the cluster.
    AddMember, report_name: "join", chance_ppm_per_100_ms: 8_000;
    /// A member is removed from the cluster for good. Skipped if fewer than three members would
    /// remain.
    RemoveMember, report_name: "remove", chance_ppm_per_100_ms: 10_000;
    /// A host crashes and restarts at another network address.
    MoveHost, report_name: "move", chance_ppm_per_100_ms: 8_000;
    /// A disk is slow for a while.
    SlowDisk, report_name: "slow-disk", chance_ppm_per_100_ms: 8_000;
    /// A process pauses for a while, but time continues.
    Pause, report_name: "pause", chance_ppm_per_100_ms: 8_000;
    /// The network splits in two for a while, and no messages cross the split.
    Partition, report_name: "partition", chance_ppm_per_100_ms: 8_000;
    /// The network splits in two for a while, and messages cross the split in only one direction.
    OneWayPartition, report_name: "one-way", chance_ppm_per_100_ms: 6_000;
    /// For a while, the network blocks the incoming, the outgoing or all traffic of one host or
    /// client.
    BlockTraffic, report_name: "clog", chance_ppm_per_100_ms: 8_000;
    /// The simulator closes all connections between a node and one of its peers or clients.
    CutConnections, report_name: "cut", chance_ppm_per_100_ms: 12_000;
    /// The simulator closes a connection after a random number of bytes, possibly in mid-message.
    TruncateConnection, report_name: "tear", chance_ppm_per_100_ms: 25_000;
    /// The wall clock of one machine jumps forward or backward.
    ClockJump, report_name: "clock-step", chance_ppm_per_100_ms: 8_000;
    /// A node restarts with its wall clock set back, to test that it never reuses a timestamp.
    ClockSetBack, report_name: "set-back", chance_ppm_per_100_ms: 8_000;
    /// The leader transfers leadership to another node.
    TransferLeadership, report_name: "transfer", chance_ppm_per_100_ms: 10_000;
    /// For a while, the links of a host lose the packets above a size, as with a wrong MTU.
    LoseLongPackets, report_name: "long-packets", chance_ppm_per_100_ms: 4_000;
    /// One connection of a host never carries anything again, while its other connections work.
    StallConnection, report_name: "stall", chance_ppm_per_100_ms: 12_000;
    /// All computers sleep: their timers stand still, and their clocks go on.
    Sleep, report_name: "sleep", chance_ppm_per_100_ms: 0;
    /// Each change of a disk fails for a while.
    DiskError, report_name: "disk-error", chance_ppm_per_100_ms: 0;
    /// Someone removes the lock file of a data folder.
    RemoveLockFile, report_name: "remove-lock", chance_ppm_per_100_ms: 0;
    /// The open connections of the remote programs never carry anything again, but stay open.
    SilenceConnections, report_name: "silence", chance_ppm_per_100_ms: 0;
    /// Programs fill the quota of the Raft stores, and delete that data after a while.
    FullStore, report_name: "full-store", chance_ppm_per_100_ms: 0;
    /// A node returns as a founder, with an empty folder and no `join_addrs`. Later it is replaced.
    EmptyFounder, report_name: "empty-founder", chance_ppm_per_100_ms: 0;
}

/// The rates of the scenario `programs`. It alone has the faults whose rate above is 0.
const PROGRAM_RATES: &[(FaultKind, u32)] = &[
    (FaultKind::KillProcess, 12_000),
    (FaultKind::CloseNode, 12_000),
    (FaultKind::Pause, 6_000),
    (FaultKind::Sleep, 3_000),
    (FaultKind::Crash, 2_000),
    (FaultKind::CrashInRaftWrite, 2_000),
    (FaultKind::RaftSyncError, 2_000),
    (FaultKind::DiskError, 2_000),
    (FaultKind::FullDisk, 3_000),
    (FaultKind::SlowDisk, 3_000),
    (FaultKind::RemoveLockFile, 1_500),
    (FaultKind::Partition, 5_000),
    (FaultKind::CutConnections, 5_000),
    (FaultKind::SilenceConnections, 3_000),
    (FaultKind::HangDisk, 1_500),
    (FaultKind::ClockJump, 1_500),
    (FaultKind::FullStore, 3_000),
    (FaultKind::EmptyFounder, 1_500),
];

fn usual_rates(scenario: Scenario) -> Vec<(FaultKind, u32)> {
    let rates = match scenario {
        Scenario::Nodes => USUAL_RATES,
        Scenario::Programs => PROGRAM_RATES,
        // The seed alone decides what happens in these.
        Scenario::Links | Scenario::Rollouts => return Vec::new(),
    };
    rates.iter().copied().filter(|(_, rate)| *rate > 0).collect()
}

impl FaultKind {
    /// Returns all kinds of faults that the simulator injects.
    pub fn all() -> impl Iterator<Item = Self> {
        USUAL_RATES.iter().map(|(kind, _)| *kind)
    }

    /// Returns the kinds of one of the two scenarios.
    pub fn of_scenario(scenario: Scenario) -> impl Iterator<Item = Self> {
        usual_rates(scenario).into_iter().map(|(kind, _)| kind)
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
        Self(draw_rates(&usual_rates(Scenario::Nodes), rng))
    }

    pub fn draw_for_programs(rng: &mut Rng) -> Self {
        Self(draw_rates(PROGRAM_RATES, rng))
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scenario {
    /// Bare nodes with their clients, under random faults
    #[default]
    Nodes,
    /// Programs that embed the engine, under random faults
    Programs,
    /// A cluster on a slow network
    Links,
    /// A cluster whose nodes an orchestrator restarts and replaces
    Rollouts,
}

impl Scenario {
    pub const ALL: [Self; 4] = [Self::Nodes, Self::Programs, Self::Links, Self::Rollouts];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Programs => "programs",
            Self::Links => "links",
            Self::Rollouts => "rollouts",
        }
    }

    pub const fn has_random_faults(self) -> bool {
        matches!(self, Self::Nodes | Self::Programs)
    }
}
