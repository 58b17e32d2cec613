//! Counts the faults, situations and operations that occurred in a set of runs.
//!
//! A simulator cannot find bugs in situations that it never produces. It therefore counts every fault,
//! every [`Situation`] and every combination of operation and outcome ([`Cell`]).
//! A count of zero after many seeds is an error of the simulator.

pub mod table;

use plimsoll::limits::simulated::ByLimit;

use crate::faults::FaultKind;
use crate::limits::{self, RAFT, REPLICAS, never_crossed};
use table::{CELLS, Cell};

macro_rules! situations {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal,)+) => {
        /// Noteworthy situation that simulated runs should reach, such as a change of leader.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Situation {
            $(#[doc = $text] #[doc = ""] $(#[doc = $doc])* $name,)+
        }

        impl Situation {
            /// All variants, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns a description for reports, such as `a second leader is elected`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

situations! {
    SecondLeader = "a second leader is elected",
    ShortLeader = "a leader is replaced within an election timeout",
    PausedLeaderReturns = "a paused leader continues after another node has become leader",
    LogCut = "a node replaces the end of its log with the entries of a new leader",
    SnapshotTaken = "a snapshot is taken",
    SnapshotInstalled = "a snapshot is installed",
    StartedFromBoth = "a node starts from a snapshot and the log entries after it",
    CrashInFounding = "a node stops before it belongs to a cluster",
    /// A node records on disk that it will start a cluster, and restarts before the cluster exists.
    PledgedStart = "a node restarts after its pledge to start a cluster",
    MemberTellsFounder = "a node that waits to start a cluster learns of an existing one",
    JoinsInstead = "a node that waits to start a cluster joins an existing one",
    /// Nodes have agreed to start different clusters, so an operator must wipe their disks.
    FoundersSplit = "nodes have pledged to start different clusters",
    UnsyncedLost = "an unsynced batch is lost in a crash",
    UnsyncedSurvived = "an unsynced batch survives a crash",
    /// A process dies and leaves unsynced writes behind.
    ///
    /// The machine keeps its power, so the restarted process still finds these writes.
    UnsyncedLeft = "a process stops before a sync, without a power failure",
    CrashInSnapshot = "a node crashes while it saves a snapshot",
    StorageStopped = "a failed disk stops a node",
    StartRefusedFull = "a node cannot start because its disk is full",
    DamageRefused = "a node refuses to start on a damaged log",
    /// A client repeats a command, and gets the stored result instead of a second execution.
    RepeatAnswered = "a repeated command gets the stored result",
    /// A client retries a command with an unknown outcome. The first attempt had been applied.
    ResolvedApplied = "an unknown outcome is resolved: the first attempt was applied",
    /// A client retries a command with an unknown outcome. Only the retry is applied.
    ResolvedNow = "an unknown outcome is resolved: only the repetition is applied",
    /// A client learns that its command had no effect, and retries with the same sequence number.
    SentAgain = "a command without effect is sent again with its sequence number",
    Forwarded = "a request is forwarded to the leader",
    /// A leader rejects a request that another node has forwarded to it.
    Declined = "a forwarded request is rejected",
    FollowerRead = "a follower answers a read",
    ConnectionBroken = "a client loses the connection to its node",
    ClientGaveUp = "a client gives up because its node does not respond",
    SessionExpired = "a client session has expired",
    /// The leader changes between the write of an entry and the expiry of that entry.
    ExpiredUnderOther = "an entry expires under another leader than the one that wrote it",
    ExpiredInWrite = "a write finds an expired entry that has not been removed yet",
    ClockUnresolved = "a leader is elected although no majority of the clocks agrees",
    LeaderClockOff = "a leader's clock is wrong by more than the clock bound",
    /// A watch continues at another node, from its last revision.
    WatchResumed = "a watch continues on another node",
    WatchCompacted = "a watch cannot continue, because the changes that it missed are gone",
    /// A Raft membership change enters its joint phase. In this phase, each decision needs a
    /// majority of the old voters and a majority of the new voters.
    Joint = "a joint configuration takes effect",
    CrashInJoint = "a node crashes while a joint configuration is in effect",
    ChangeInPartition = "the membership changes during a partition",
    Promoted = "a learner becomes a voter",
    RemovedTold = "a removed node learns from a member that it was removed",
    ChangeRefused = "a membership change is rejected",
    Recovered = "after the loss of a majority, one node continues as a new cluster",
    RecoveredInNewerTerm = "a recovered node knows a newer term than that of its last log entry",
    /// A new CRDT replica copies the data of one peer that serves clients, and then serves too.
    JoinedThroughOne = "a replica joins after copying the data of a joined replica",
    /// A new CRDT replica finds no peer that serves clients, so it copies the data of all peers.
    JoinedWithEveryone = "a replica joins after copying the data of all others",
    /// A CRDT replica garbage-collects a tombstone, the marker of a deleted key.
    ///
    /// This is safe because all other replicas know of the delete.
    Collected = "a replica drops a tombstone",
    CollectedAfterRestart = "a replica drops a tombstone after a restart",
    /// A CRDT replica drops an entry that a peer has deleted and already garbage-collected.
    DroppedInExchange = "a replica drops an entry because another one has dropped its tombstone",
    FutureRefused = "a write with a timestamp too far in the future is rejected",
    RefusedByClock = "a write is rejected because a clock may be wrong",
    RefusedByTombstones = "a write is rejected because there are too many tombstones",
    RefusedNotJoined = "a request is rejected because the replica has not joined",
    RefusedRemoved = "a request is rejected because the member was removed",
    ExchangeBegunAnew = "a replica that copies missing data starts again from the beginning",
    KeyHashesCompared = "two replicas compare their hash tries to find different entries",
    /// A CRDT replica fetches a large value from a peer. Peers send only small values unasked.
    LargeValueFetched = "a replica requests a value that is too large to be pushed",
    ReplicaResumed = "a durable replica continues after a restart without data loss",
    StartedFromOldSnapshot = "a durable replica restarts from an older snapshot",
    StartedFromFailedDisk = "a durable replica restarts from the data on a disk that had failed",
    /// A disk fails, so a CRDT node stops its disk-backed replica.
    ///
    /// Each node also has an in-memory replica, which keeps running.
    DurableReplicaStopped = "a node stops its durable replica after a disk failure",
    /// A node crashes before a write is durable, so its client does not learn the outcome.
    WriteLost = "a node crashes during a write to a replica",
    ListTaken = "a replica receives a newer list of members",
    OtherList = "a replica receives a message from a member with another list of members",
    CollectedInNewList = "a replica drops a tombstone after the list of members has changed",
    SeenAgain = "a node that was considered failed is alive",
    ExpiredRead = "a read returns no value because the value has expired",
}

impl Situation {
    /// Returns true if this event can occur only on CRDT replicas, and false if it needs Raft.
    #[must_use]
    pub const fn is_crdt(self) -> bool {
        // The CRDT variants are declared last.
        const FIRST_CRDT_VARIANT: Situation = Situation::JoinedThroughOne;
        self as usize >= FIRST_CRDT_VARIANT as usize
    }
}

/// Counts what one or several simulations have tested.
///
/// It counts faults, client operations, and noteworthy situations such as a change of leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    faults: Vec<u64>,
    situations: Vec<u64>,
    operations: Vec<u64>,
    /// Number of runs for each combination of a fault and an event, such as a crash and a snapshot.
    pairs: Vec<u64>,
    /// Number of times that each limit of the engine was crossed.
    pub(crate) crossed_limits: ByLimit,
}

impl Default for Coverage {
    fn default() -> Self {
        Self {
            faults: vec![0; FaultKind::ALL.len()],
            situations: vec![0; Situation::ALL.len()],
            operations: vec![0; CELLS],
            crossed_limits: ByLimit::new(),
            pairs: vec![0; FaultKind::ALL.len() * Situation::ALL.len()],
        }
    }
}

impl Coverage {
    /// Counts one injected fault of the given kind.
    pub fn count_fault(&mut self, kind: FaultKind) {
        self.faults[kind as usize] += 1;
    }

    /// Records that a simulation has reached a noteworthy situation, such as a change of leader.
    pub fn count_situation(&mut self, situation: Situation) {
        self.situations[situation as usize] += 1;
    }

    /// Counts one finished client operation by its kind and outcome, such as a successful `put`.
    pub fn count_operation(&mut self, operation: Cell) {
        self.operations[operation.counter_index()] += 1;
    }

    /// Returns the total number of faults.
    #[must_use]
    pub fn faults_fired(&self) -> u64 {
        self.faults.iter().sum()
    }

    /// Returns the number of faults of one kind.
    #[must_use]
    pub fn fault_count(&self, kind: FaultKind) -> u64 {
        self.faults[kind as usize]
    }

    /// Returns how often a situation, such as a change of leader, occurred.
    #[must_use]
    pub fn situation_count(&self, situation: Situation) -> u64 {
        self.situations[situation as usize]
    }

    fn operation_count(&self, operation: Cell) -> u64 {
        self.operations[operation.counter_index()]
    }

    /// Adds the counters of one simulation run to these totals.
    pub fn add(&mut self, run: &Self) {
        add_counts(&mut self.faults, &run.faults);
        add_counts(&mut self.situations, &run.situations);
        add_counts(&mut self.operations, &run.operations);
        limits::add(&mut self.crossed_limits, &run.crossed_limits);

        // Count each pair of a fault (such as a crash) and a situation (such as a change of leader)
        // that occurred in this run.
        for &fault in FaultKind::ALL {
            for &situation in Situation::ALL {
                let has_both = run.fault_count(fault) > 0 && run.situation_count(situation) > 0;
                self.pairs[pair_index(fault, situation)] += u64::from(has_both);
            }
        }
    }

    /// Lists everything that never occurred in the simulations.
    ///
    /// The list covers kinds of faults, limits, client operations, and situations such as a leader change.
    #[must_use]
    pub fn find_all_gaps(&self) -> Vec<String> {
        let expects_operations = true;
        let limits = never_crossed(&[RAFT, REPLICAS].concat(), &self.crossed_limits);
        [self.find_gaps(|_fault| true, |_situation| true, expects_operations), limits].concat()
    }

    /// Lists what the simulations were expected to test, but never did.
    ///
    /// The arguments select what is expected: which kinds of faults, which situations (such as a
    /// change of leader), and whether client operations are expected.
    #[must_use]
    pub fn find_gaps(
        &self,
        is_expected_fault: impl Fn(FaultKind) -> bool,
        is_expected_situation: impl Fn(Situation) -> bool,
        expects_operations: bool,
    ) -> Vec<String> {
        // A gap is a fault, situation (such as a leader change) or operation that never occurred.
        let mut gaps = self.missing_faults(is_expected_fault);
        gaps.extend(self.missing_situations(is_expected_situation));
        if expects_operations {
            gaps.extend(self.missing_operations());
        }
        gaps
    }

    /// Describes each expected kind of fault that never occurred.
    pub(crate) fn missing_faults(&self, is_expected: impl Fn(FaultKind) -> bool) -> Vec<String> {
        FaultKind::ALL
            .iter()
            .filter(|&&kind| is_expected(kind) && self.fault_count(kind) == 0)
            .map(|kind| format!("fault {}", kind.as_str()))
            .collect()
    }

    /// Lists the situations, such as a change of leader, that no simulation has reached.
    ///
    /// The list contains only situations for which `is_expected` returns true.
    pub(crate) fn missing_situations(
        &self,
        is_expected: impl Fn(Situation) -> bool,
    ) -> Vec<String> {
        // The output calls a situation a "mark", as in "mark: a second leader is elected".
        Situation::ALL
            .iter()
            .filter(|&&situation| is_expected(situation) && self.situation_count(situation) == 0)
            .map(|situation| format!("mark: {}", situation.as_str()))
            .collect()
    }

    /// Lists the possible outcomes of operations that never occurred, such as a conflicting `put`.
    pub(crate) fn missing_operations(&self) -> Vec<String> {
        Cell::all()
            .filter(|operation| operation.why_impossible().is_none())
            .filter(|operation| self.operation_count(*operation) == 0)
            .map(|operation| format!("operation {operation}"))
            .collect()
    }

    /// Lists the combinations that no simulation has tested, such as a full disk plus a snapshot.
    ///
    /// Each combination is a fault and a [`Situation`]. Some bugs need both in the same simulation.
    /// `is_possible` selects the combinations that can occur.
    #[must_use]
    pub fn untested_pairs(
        &self,
        is_possible: impl Fn(FaultKind, Situation) -> bool,
    ) -> Vec<String> {
        // Find each fault (a full disk) and situation (a snapshot) that never met in one run.
        let mut untested = Vec::new();
        for &fault in FaultKind::ALL {
            for &situation in Situation::ALL {
                let runs_with_both = self.pairs[pair_index(fault, situation)];
                if is_possible(fault, situation) && runs_with_both == 0 {
                    untested.push(format!("{} with: {}", fault.as_str(), situation.as_str()));
                }
            }
        }
        untested
    }

    /// Returns a text table of what the simulations have tested, and how often.
    #[must_use]
    pub fn report(&self) -> String {
        // List how often each fault, situation (such as a change of leader) and operation occurred.
        let mut text = String::from("faults\n");
        for &fault in FaultKind::ALL {
            text += &format!("  {:>9}  {}\n", self.fault_count(fault), fault.as_str());
        }

        text += "situations\n";
        for &situation in Situation::ALL {
            text += &format!("  {:>9}  {}\n", self.situation_count(situation), situation.as_str());
        }

        text += "limits\n";
        for (name, count) in &self.crossed_limits {
            text += &format!("  {count:>9}  {name}\n");
        }

        // Each cell is one kind of operation with one outcome, such as a `put` that has a conflict.
        text += "operations\n";
        for operation in Cell::all() {
            let count = self.operation_count(operation);
            text += &match operation.why_impossible() {
                None => format!("  {count:>9}  {operation}\n"),
                // This outcome is impossible, so we show the reason instead of a count of 0.
                Some(reason) if count == 0 => format!("          -  {operation}: {reason}\n"),
                // This outcome should be impossible, yet it occurred. Show the contradiction.
                Some(reason) => format!("  {count:>9}  {operation}, although: {reason}\n"),
            };
        }
        text
    }
}

fn add_counts(sums: &mut [u64], counts: &[u64]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum += count;
    }
}

/// Returns the index of a (fault, situation) pair in the flattened matrix [`Coverage::pairs`].
const fn pair_index(kind: FaultKind, situation: Situation) -> usize {
    kind as usize * Situation::ALL.len() + situation as usize
}
