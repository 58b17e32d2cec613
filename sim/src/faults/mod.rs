//! Kinds of faults, their parameters, and how often each kind occurs.
//!
//! A fault has a text form, such as `pause node=2 for_ms=900`, so that a recorded schedule can be
//! read, shortened and replayed. [`crate::world`] injects the faults. It also decides at that
//! moment whether a fault may occur: for example, single disk faults always leave a majority of
//! intact disks.

pub(crate) mod links;
mod parameters;
pub(crate) mod random;
mod special;

use std::fmt;
use std::str::FromStr;

use crate::names::{NodeName, parse_node};
use crate::rng::Rng;
pub(crate) use special::Special;

/// Probability that a simulation enables a given kind of fault, in parts per million.
const KIND_ENABLED_PER_MILLION: u32 = 650_000;
/// Lowest fault rate that a simulation picks at random, as a percentage of the usual rate.
const RATE_PERCENT_MIN: u64 = 30;
/// Highest fault rate that a simulation picks at random, as a percentage of the usual rate.
const RATE_PERCENT_MAX: u64 = 200;
/// A probability of 100 %, in parts per million.
const CERTAIN_PER_MILLION: u32 = 1_000_000;

macro_rules! fault_kinds {
    ($($(#[doc = $doc:literal])+ $name:ident = $text:literal,)+) => {
        /// Kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $($(#[doc = $doc])+ $name,)+
        }

        impl FaultKind {
            /// All kinds of faults.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns the name of this kind in schedules and reports, such as `crash-all`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

// Each line defines a variant and its name in schedules and reports.
fault_kinds! {
    /// A message is lost.
    Drop = "drop",
    /// A message arrives twice.
    Duplicate = "duplicate",
    /// A message arrives late, after those that were sent after it.
    Reorder = "reorder",
    /// Two groups of nodes cannot reach each other.
    Partition = "partition",
    /// Messages from one group of nodes to another are lost; the other direction works.
    OneWay = "one-way",
    /// Two groups of nodes can reach each other only through one node.
    Bridge = "bridge",
    /// A link holds its messages for a while, and then delivers all of them at once.
    Clog = "clog",
    /// A link is slow for a while.
    SlowLink = "slow-link",
    /// One node's gossip messages, or copies of them, arrive after their receivers have restarted.
    Straggle = "straggle",
    /// A node stops for a while; its clocks continue.
    Pause = "pause",
    /// A node crashes; all, some or none of its unsynced data is lost.
    Crash = "crash",
    /// All nodes crash at once.
    CrashAll = "crash-all",
    /// A node loses its disk and restarts with an empty one.
    LostDisk = "lost-disk",
    /// A durable CRDT replica restarts from an older snapshot, and knows that its data is outdated.
    SetBack = "set-back",
    /// The next sync fails. With an `amount` of n, the nth disk operation from now fails instead.
    SyncError = "sync-error",
    /// A disk is full for a while.
    DiskFull = "disk-full",
    /// A disk is slow for a while.
    SlowDisk = "slow-disk",
    /// A node crashes during a file operation.
    CrashInWrite = "crash-in-write",
    /// The disk corrupts Raft data that is already synced. The node must then refuse to start.
    Corruption = "corruption",
    /// The disk puts a write at the wrong offset of a file.
    ///
    /// At its next start, the node must detect the damage and refuse to run.
    Misdirection = "misdirection",
    /// A wall clock jumps.
    ClockStep = "clock-step",
    /// The clocks of a node run fast or slow.
    ClockDrift = "clock-drift",
    /// A node joins the cluster.
    Add = "add",
    /// A node leaves the cluster for good.
    Remove = "remove",
    /// The leader transfers leadership to another node.
    Transfer = "transfer",
    /// A majority of the nodes lose their disks. An operator then starts a new cluster from the
    /// data of one surviving node.
    LostMajority = "lost-majority",
}

impl FaultKind {
    /// Returns true if the fault takes a node as a parameter, as in `pause node=n2`.
    const fn has_node_parameter(self) -> bool {
        let hits_message = matches!(self, Self::Drop | Self::Duplicate | Self::Reorder);
        let hits_all_nodes = matches!(self, Self::CrashAll);
        // A disk operation already belongs to one node.
        let hits_disk_operation = matches!(self, Self::SyncError | Self::CrashInWrite);
        !(hits_message || hits_all_nodes || hits_disk_operation || self.has_links())
    }

    /// Returns true if the fault affects network links, as a partition does.
    pub(crate) const fn has_links(self) -> bool {
        matches!(self, Self::Partition | Self::OneWay | Self::Bridge | Self::Clog | Self::SlowLink)
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let kind = Self::ALL.iter().find(|kind| kind.as_str() == text);
        kind.copied().ok_or_else(|| format!("unknown kind of fault {text:?}"))
    }
}

/// One fault with its parameters. A parameter that the kind does not use is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Kind of fault.
    pub kind: FaultKind,
    /// Index of the simulated node that the fault affects.
    pub node: u8,
    /// Parameter whose meaning depends on the kind of fault:
    /// - For a network fault, it is the set of affected links, with one bit for each link.
    /// - For the removal of a member, it is the set of nodes that learn of the removal at once.
    /// - For a crash, it is the random seed that decides which unsynced data survives.
    pub set: u64,
    /// Duration of the fault in milliseconds.
    pub for_ms: u64,
    /// Size of the fault, in a unit that depends on its kind: for example milliseconds for a clock
    /// step, microseconds for a delay, and parts per million for a clock drift.
    pub amount: i64,
}

impl Fault {
    /// Creates a fault of the given kind. All other fields, such as the duration, are 0.
    #[must_use]
    pub const fn new(kind: FaultKind) -> Self {
        Self { kind, node: 0, set: 0, for_ms: 0, amount: 0 }
    }

    /// Sets the node that the fault affects.
    #[must_use]
    pub const fn at(mut self, node: u8) -> Self {
        self.node = node;
        self
    }

    /// Sets the network links or nodes that the fault affects. `set` has one bit for each.
    #[must_use]
    pub const fn on(mut self, set: u64) -> Self {
        self.set = set;
        self
    }

    /// Sets the duration of the fault in milliseconds.
    #[must_use]
    pub const fn lasting(mut self, for_ms: u64) -> Self {
        self.for_ms = for_ms;
        self
    }

    /// Sets the size of the fault, for example the milliseconds by which a clock jumps.
    #[must_use]
    pub const fn with_amount(mut self, amount: i64) -> Self {
        self.amount = amount;
        self
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Write the kind of fault and its nonzero parameters, as in `pause node=n2 for_ms=900`.
        let Self { kind, node, set, for_ms, amount } = *self;
        let special = Special::of(*self);
        f.write_str(special.map_or(kind.as_str(), Special::as_str))?;

        // Node 0 is a real node, so write even a 0 if this kind of fault targets a node.
        if node != 0 || (kind.has_node_parameter() && special != Some(Special::Sleep)) {
            write!(f, " node={}", NodeName(node))?;
        }
        // Hex suits a bitmask, such as the set of links that a partition cuts.
        if set != 0 && special.is_none() {
            write!(f, " set={set:x}")?;
        }
        if for_ms != 0 {
            write!(f, " for_ms={for_ms}")?;
        }
        if amount != 0 {
            write!(f, " amount={amount}")?;
        }
        Ok(())
    }
}

impl FromStr for Fault {
    type Err = String;

    /// Parses a kind of fault and its parameters, such as `pause node=n2 for_ms=900`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        let kind = words.next().ok_or("the kind of fault is missing")?;
        let mut fault = match Special::ALL.into_iter().find(|it| it.as_str() == kind) {
            Some(special) => special.fault(),
            None => Self::new(kind.parse()?),
        };

        // The remaining words are parameters, such as `node=n2` or `for_ms=900`.
        for parameter in words {
            let Some((name, value)) = parameter.split_once('=') else {
                return Err(format!("expected name=value, found {parameter:?}"));
            };
            let not_a_number = |_| format!("the value in {parameter:?} is not a number");
            match name {
                "node" => fault.node = parse_node(value)?,
                // The bit set of the affected links or nodes is written in hex.
                "set" => fault.set = u64::from_str_radix(value, 16).map_err(not_a_number)?,
                "for_ms" => fault.for_ms = value.parse().map_err(not_a_number)?,
                "amount" => fault.amount = value.parse().map_err(not_a_number)?,
                _ => return Err(format!("unknown fault parameter {name:?}")),
            }
        }
        Ok(fault)
    }
}

/// Rate at which each kind of fault occurs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Probability of each kind of fault, in parts per million.
    ///
    /// The probability applies to each message, disk operation or time slot, depending on the kind.
    per_million: Vec<(FaultKind, u32)>,
    pub(crate) aim: Aim,
}

/// Way in which a scenario makes its faults harder than usual.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Aim {
    #[default]
    None,
    /// Some faults last longer than any timeout of the engine.
    LongOutages,
    /// Disks fail while the log changes its segment, and again soon after the recovery.
    SegmentChanges,
    /// Computers sleep, and wrong clocks are set right one by one.
    Sleeps,
    /// Again and again, only a bare majority is repaired.
    BareMajorities,
    /// Deposed leaders receive old messages again.
    Echoes,
    /// A node's own snapshot takes so long that one from the leader overtakes it.
    SlowSaves,
}

impl Rates {
    /// Returns fault rates that are all 0, so that no fault ever occurs.
    #[must_use]
    pub const fn none() -> Self {
        Self { per_million: Vec::new(), aim: Aim::None }
    }

    /// Sets the probability of a kind of fault, in parts per million.
    #[must_use]
    pub fn with(mut self, kind: FaultKind, per_million: u32) -> Self {
        self.per_million.retain(|(other, _)| *other != kind);
        self.per_million.push((kind, per_million));
        self
    }

    /// Returns the probability of a kind of fault, in parts per million: 10,000 means 1 %.
    #[must_use]
    pub fn per_million(&self, kind: FaultKind) -> u32 {
        self.per_million.iter().find(|(other, _)| *other == kind).map_or(0, |(_, rate)| *rate)
    }

    /// Returns the kinds of faults whose rate is greater than 0.
    pub fn kinds(&self) -> impl Iterator<Item = FaultKind> {
        self.per_million.iter().filter(|(_, rate)| *rate > 0).map(|(kind, _)| *kind)
    }

    /// Picks random fault rates for one simulation.
    ///
    /// Only some kinds of faults stay enabled. Each gets 30 % to 200 % of its usual rate.
    ///
    /// Some bugs appear only while many other faults are absent (Groce and others: "Swarm testing",
    /// 2012).
    #[must_use]
    pub fn draw_subset(&self, rng: &mut Rng) -> Self {
        Self { per_million: draw_rates(&self.per_million, rng), aim: self.aim }
    }
}

/// Picks the fault rates for one simulation.
///
/// A random subset of the fault kinds is enabled, each at 30 % to 200 % of its usual rate.
pub(crate) fn draw_rates<K: Copy>(usual_rates: &[(K, u32)], rng: &mut Rng) -> Vec<(K, u32)> {
    // Each run enables only a random subset of the kinds of faults, and varies their rates. Some
    // bugs appear only while other faults are absent.
    let mut rates = Vec::new();
    for &(kind, usual_rate) in usual_rates {
        let rate = scale_rate_randomly(usual_rate, rng);
        let is_enabled = rng.chance(KIND_ENABLED_PER_MILLION);
        if is_enabled {
            rates.push((kind, rate));
        }
    }

    // A run without faults would test little, so if we enabled no kind, we use the usual rates.
    if rates.is_empty() { usual_rates.to_vec() } else { rates }
}

/// Multiplies a probability, given in parts per million, by a random factor.
fn scale_rate_randomly(rate: u32, rng: &mut Rng) -> u32 {
    let factor_percent = rng.between(RATE_PERCENT_MIN, RATE_PERCENT_MAX);
    let scaled_rate = u64::from(rate) * factor_percent / 100;

    // A rate that overflows is far above 100 %, so the fault is certain.
    u32::try_from(scaled_rate).unwrap_or(CERTAIN_PER_MILLION)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn fault_round_trips_through_text() {
        for kind in FaultKind::ALL {
            let with_parameters =
                Fault { kind: *kind, node: 2, set: 0x1f, for_ms: 900, amount: -40 };
            assert_eq!(with_parameters.to_string().parse(), Ok(with_parameters));
            let without_parameters = Fault::new(*kind);
            assert_eq!(without_parameters.to_string().parse(), Ok(without_parameters));
        }
        for text in
            ["sleep for_ms=9000 amount=2", "set-clock-right node=n0", "bare-majority node=n1"]
        {
            assert_eq!(text.parse::<Fault>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_fault_is_rejected() {
        for bad in ["", "rain", "drop node", "drop node=x", "drop colour=1"] {
            assert!(bad.parse::<Fault>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn run_draws_a_nonempty_subset_of_faults() {
        let per_million = 100;
        let rates =
            Rates::none().with(FaultKind::Crash, per_million).with(FaultKind::Drop, per_million);
        let mut rng = Rng::new(1);
        let mut subset_sizes = BTreeSet::new();
        for _ in 0..50 {
            subset_sizes.insert(rates.draw_subset(&mut rng).kinds().count());
        }
        assert_eq!(subset_sizes, [1, 2].into());
    }
}
