//! Fault rates of the built-in scenarios.

use crate::faults::FaultKind;

use FaultKind as F;

/// Probability of a fault for each message, disk operation or time slot, in parts per million.
type RatePerMillion = u32;

/// Faults of the network: lost, late and repeated messages, and broken links.
pub(super) const NETWORK: &[(FaultKind, RatePerMillion)] = &[
    (F::Drop, 20_000),
    (F::Duplicate, 20_000),
    (F::Reorder, 20_000),
    (F::Partition, 10_000),
    (F::OneWay, 8_000),
    (F::Bridge, 6_000),
    (F::Clog, 8_000),
    (F::SlowLink, 8_000),
];

/// Faults of the scenario `elections`: leaders pause, crash, are cut off or transfer leadership.
pub(super) const ELECTIONS: &[(FaultKind, RatePerMillion)] = &[
    (F::Pause, 15_000),
    (F::Transfer, 20_000),
    (F::Crash, 8_000),
    (F::Drop, 20_000),
    (F::Reorder, 10_000),
    (F::Partition, 8_000),
];

/// Faults of the scenario `crash-recovery`: nodes crash, alone or all at once.
pub(super) const CRASHES: &[(FaultKind, RatePerMillion)] = &[
    (F::Crash, 20_000),
    (F::CrashAll, 2_000),
    (F::CrashInWrite, 1_500),
    (F::Pause, 8_000),
    (F::Drop, 5_000),
];

/// Faults of the scenario `clocks`: clocks jump and drift, and leaders change.
pub(super) const CLOCKS: &[(FaultKind, RatePerMillion)] = &[
    (F::ClockStep, 30_000),
    (F::ClockDrift, 15_000),
    (F::Pause, 8_000),
    (F::Transfer, 10_000),
    (F::Crash, 6_000),
    (F::Drop, 10_000),
];

/// Faults of the scenario `sleep`, beside its own: leaders change, and any clock may jump.
pub(super) const SLEEP: &[(FaultKind, RatePerMillion)] = &[
    (F::Transfer, 15_000),
    (F::Crash, 10_000),
    (F::CrashAll, 4_000),
    (F::ClockStep, 4_000),
    (F::Drop, 10_000),
];

/// Faults of the scenario `bare-majority`, beside its own. They leave the nodes with different logs.
pub(super) const BARE_MAJORITY: &[(FaultKind, RatePerMillion)] = &[
    (F::Partition, 25_000),
    (F::OneWay, 15_000),
    (F::Crash, 20_000),
    (F::Pause, 8_000),
    (F::Transfer, 8_000),
    (F::ClockStep, 4_000),
];

/// Faults of the scenario `disks`: disks fail, fill up, and damage their data.
pub(super) const DISKS: &[(FaultKind, RatePerMillion)] = &[
    (F::SyncError, 800),
    (F::DiskFull, 5_000),
    (F::SlowDisk, 10_000),
    (F::CrashInWrite, 1_500),
    (F::Crash, 10_000),
    (F::CrashAll, 1_500),
    (F::Corruption, 2_500),
    (F::Misdirection, 1_500),
];

/// Faults of the scenario `membership`: nodes join and leave, and lose their disks.
pub(super) const MEMBERSHIP: &[(FaultKind, RatePerMillion)] = &[
    (F::Add, 20_000),
    (F::Remove, 20_000),
    (F::LostDisk, 5_000),
    (F::Transfer, 8_000),
    (F::Crash, 8_000),
    (F::Partition, 6_000),
    (F::Drop, 10_000),
];

/// Faults of the scenario `upgrade`. Nodes crash, while leaders and members change.
pub(super) const UPGRADE: &[(FaultKind, RatePerMillion)] = &[
    (F::Crash, 50_000),
    (F::CrashInWrite, 1_500),
    (F::Add, 8_000),
    (F::Remove, 8_000),
    (F::Transfer, 15_000),
    (F::Pause, 8_000),
    (F::Partition, 6_000),
    (F::Drop, 10_000),
    (F::Duplicate, 10_000),
    (F::Reorder, 10_000),
];

/// Faults of the scenario `laggards`, in which a follower misses many log entries.
pub(super) const LAGGARDS: &[(FaultKind, RatePerMillion)] = &[
    (F::Pause, 12_000),
    (F::Crash, 10_000),
    (F::Partition, 12_000),
    (F::Drop, 20_000),
    (F::Duplicate, 20_000),
    (F::Reorder, 20_000),
    (F::LostDisk, 3_000),
    (F::SlowLink, 8_000),
    (F::SlowDisk, 5_000),
];

/// Faults of the scenario `outages`, some of which last up to 25 seconds.
pub(super) const OUTAGES: &[(FaultKind, RatePerMillion)] = &[
    (F::Pause, 8_000),
    (F::Crash, 6_000),
    (F::Partition, 10_000),
    (F::OneWay, 4_000),
    (F::SlowDisk, 3_000),
    (F::DiskFull, 1_500),
    (F::Drop, 30_000),
];

/// Faults of the scenario `power-failures`. Its segments are so small that many writes change them.
pub(super) const POWER_FAILURES: &[(FaultKind, RatePerMillion)] =
    &[(F::CrashInWrite, 4_000), (F::SyncError, 800), (F::Crash, 10_000), (F::DiskFull, 2_000)];

/// Faults of the scenario `ttl`: leaders change and clocks jump while entries expire.
pub(super) const TTL: &[(FaultKind, RatePerMillion)] = &[
    (F::Transfer, 25_000),
    (F::Crash, 12_000),
    (F::Pause, 12_000),
    (F::Partition, 8_000),
    (F::ClockStep, 10_000),
    (F::ClockDrift, 8_000),
];

/// Faults of the scenario `locks`: nodes pause and are cut off, and leaders with other clocks follow.
pub(super) const LOCKS: &[(FaultKind, RatePerMillion)] = &[
    (F::Pause, 12_000),
    (F::Partition, 15_000),
    (F::OneWay, 5_000),
    (F::Drop, 20_000),
    (F::Reorder, 20_000),
    (F::Crash, 8_000),
    (F::Transfer, 15_000),
    (F::ClockStep, 10_000),
    (F::ClockDrift, 1_000),
];

/// Faults of the scenario `restarts`: nodes crash again soon after each start.
pub(super) const RESTARTS: &[(FaultKind, RatePerMillion)] = &[
    (F::Crash, 90_000),
    (F::Drop, 80_000),
    (F::Duplicate, 150_000),
    (F::Reorder, 100_000),
    (F::CrashInWrite, 3_000),
];

/// Fault rates of the scenario `calm`, in which faults are rare.
pub(super) const CALM: &[(FaultKind, RatePerMillion)] =
    &[(F::Drop, 700), (F::Reorder, 400), (F::Transfer, 4_000), (F::SlowDisk, 4_000)];

/// Faults of the scenario `races`, in which clients compete to write the same keys.
///
/// Crashes and lost messages make the clients repeat their writes.
pub(super) const RACES: &[(FaultKind, RatePerMillion)] = &[
    (F::Crash, 10_000),
    (F::Pause, 10_000),
    (F::Drop, 40_000),
    (F::Duplicate, 40_000),
    (F::Reorder, 40_000),
    (F::Partition, 8_000),
    (F::Transfer, 10_000),
];

/// Faults of the scenario `lost-majority`: a majority of the nodes loses its disks.
pub(super) const LOST_MAJORITY: &[(FaultKind, RatePerMillion)] =
    &[(F::LostMajority, 2_000), (F::Crash, 8_000), (F::Drop, 10_000), (F::Partition, 6_000)];

/// Faults of the scenario `founding`, in which a cluster starts for the first time.
pub(super) const FOUNDING: &[(FaultKind, RatePerMillion)] = &[
    (F::Drop, 20_000),
    (F::Duplicate, 10_000),
    (F::Reorder, 10_000),
    (F::Crash, 20_000),
    (F::CrashAll, 2_000),
    (F::CrashInWrite, 2_000),
    (F::SyncError, 1_000),
    (F::DiskFull, 3_000),
    (F::SlowDisk, 5_000),
    (F::Pause, 10_000),
    (F::Partition, 15_000),
    (F::OneWay, 8_000),
    (F::Bridge, 15_000),
    (F::Clog, 5_000),
    (F::ClockStep, 8_000),
    (F::LostMajority, 500),
];

/// Faults of the scenario `crdt`: the network, nodes, disks and clocks fail, and members change.
pub(super) const CRDT: &[(FaultKind, RatePerMillion)] = &[
    (F::Drop, 20_000),
    (F::Duplicate, 20_000),
    (F::Reorder, 20_000),
    (F::Partition, 10_000),
    (F::OneWay, 6_000),
    (F::Bridge, 6_000),
    (F::Clog, 8_000),
    (F::SlowLink, 8_000),
    (F::Pause, 8_000),
    (F::Crash, 20_000),
    (F::CrashAll, 800),
    (F::CrashInWrite, 1_000),
    (F::LostDisk, 6_000),
    (F::SetBack, 10_000),
    (F::Straggle, 10_000),
    (F::SyncError, 500),
    (F::DiskFull, 2_000),
    (F::SlowDisk, 4_000),
    (F::ClockStep, 4_000),
    (F::ClockDrift, 4_000),
    (F::Add, 5_000),
    (F::Remove, 5_000),
];

/// Faults of nodes, disks and clocks, and changes of members and leaders.
///
/// The scenarios `everything` and `whole-node` combine these with the network faults.
pub(super) const NON_NETWORK: &[(FaultKind, RatePerMillion)] = &[
    (F::Pause, 6_000),
    (F::Crash, 8_000),
    (F::CrashAll, 800),
    (F::LostDisk, 2_000),
    (F::SyncError, 300),
    (F::DiskFull, 2_000),
    (F::SlowDisk, 4_000),
    (F::CrashInWrite, 500),
    (F::Corruption, 1_000),
    (F::Misdirection, 500),
    (F::ClockStep, 8_000),
    (F::ClockDrift, 6_000),
    (F::Add, 3_000),
    (F::Remove, 3_000),
    (F::Transfer, 6_000),
    (F::LostMajority, 600),
];

/// Faults for CRDT replicas only: a restart from an old backup, and messages that arrive very late.
pub(super) const REPLICAS_ONLY: &[(FaultKind, RatePerMillion)] =
    &[(F::SetBack, 5_000), (F::Straggle, 10_000)];
