//! `plimsoll repair-clock`: takes the timestamps from the future out of the data of a stopped node.
//!
//! A node can't do this by itself. Data that is ahead of the clock looks the same if the clock is
//! behind now, and a repair would then make entries expire early once the clock is right.
//!
//! A node that is alone rewrites its data. A member of a larger cluster must not, because the others
//! know the ids of its writes. It repeats them on another member, and starts as after a lost disk.

use std::path::Path;

use futures_util::{TryStreamExt as _, stream};

use super::restore::{open_disk, raft_folder, replica_folder};
use super::{TIMEOUT, cluster_of};
use crate::adapters::storage_fs::is_unused;
use crate::adapters::transport::Secret;
use crate::core::crdt::{self, Entry, Replica};
use crate::core::gossip::ReplicaKind::Durable;
use crate::core::kv::QualifiedKey;
use crate::core::storage::SharedDisk as _;
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::entry::{Key, Ttl};
use crate::core::types::error::{Cause, Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::network::client::{Client, ClientOptions};
use crate::network::node::{
    NewCluster, RandomNumbers, SavedMachine, read_machine, read_replica, rebuild_replica,
};
use crate::network::protocol::Phase;
use crate::stores::config::ClusterOptions;
use crate::stores::store::RawWallClock;
use crate::tools::cli::args::RepairClockArgs;
use crate::tools::cli::output::say;
use crate::tools::cli::{Exit, load_config};

const CONCURRENT_WRITES: usize = 64;

/// Durable replica of a node that has used timestamps from the future.
struct FutureReplica {
    replica: Replica,
    now: UnixMillis,
    /// Latest timestamp that a correct clock can have produced.
    plausible: UnixMillis,
    /// Timestamp of the last write.
    latest: UnixMillis,
}

/// Runs `plimsoll repair-clock`.
pub async fn repair_clock(args: RepairClockArgs) -> Result<Exit> {
    let config = load_config(&args.folder, args.config.as_deref())?;
    let cluster = cluster_of(&config)?;
    let data_dir = &cluster.raft.data_dir;
    if is_unused(&raft_folder(data_dir)) {
        return Err(Error::invalid(format!(
            "{} is not a data folder; name the node's configuration with --config",
            data_dir.display()
        )));
    }
    // The lock of this folder keeps the node from starting meanwhile.
    let disk =
        open_disk(&raft_folder(data_dir)).map_err(|error| error.context("stop the node first"))?;
    let (now, replicas) = (RawWallClock.now(), replica_folder(data_dir));
    let future = FutureReplica::read(&replicas, cluster, now)?;
    let is_ahead = |log_time| now.after(cluster.raft.clock_bound.as_millis() as u64) < log_time;

    let mut is_repaired = future.is_some();
    if let SavedMachine::Whole(machine) = read_machine(disk.beside())? {
        let log_time = machine.log_time();
        // The repair needs this memory for its own state machine.
        drop(machine);
        let RandomNumbers { cluster: cluster_id, epoch, .. } = RandomNumbers::from_system();
        let mut new = NewCluster::from_member(disk, cluster_id, epoch)?;
        if let Some(future) = future {
            let entries = future.replica.map().iter();
            let entries =
                entries.filter_map(|it| Some((it.key(), it.value()?, future.deadline(it))));
            rebuild_replica(open_disk(&replicas)?, &new.recovery.identity, entries, now)?;
            say!("CRDT stores: all entries have new versions");
        }
        if is_ahead(log_time) {
            new.recovery.change_machine(|machine| machine.set_time_back(now));
            new.save()?;
            say!("Raft stores: the time is set back by {} s", (log_time.0 - now.0) / 1_000);
            is_repaired = true;
        }
    } else {
        let client = connect_to_healthy_member(cluster, is_ahead).await?;
        if let Some(future) = future {
            let count = future.repeat_writes(&client).await?;
            let aside = data_dir.join(format!("kvcrdt-before-repair-{}", now.0));
            let cannot_move =
                |error| Error::unavailable(format!("{}: {error}", replicas.display()));
            std::fs::rename(&replicas, &aside).map_err(cannot_move)?;
            say!("CRDT stores: writes repeated on another member: {count}");
            say!("start the node; once it has copied the stores, remove {}", aside.display());
        }
    }
    if !is_repaired {
        say!("nothing in {} is ahead of the clock", data_dir.display());
    }
    Ok(Exit::Done)
}

/// Connects to another member. Fails unless its data is free of timestamps from the future.
async fn connect_to_healthy_member(
    cluster: &ClusterOptions,
    is_ahead: impl Fn(UnixMillis) -> bool,
) -> Result<Client> {
    let recover = "stop all nodes, and on one run plimsoll recover and then this command";
    let addresses: Vec<_> = cluster.membership.join_addrs.iter().map(ToString::to_string).collect();
    let Some(file) = cluster.secret_file.as_ref().filter(|_| !addresses.is_empty()) else {
        return Err(Error::invalid(format!(
            "the node has had other members; name one in membership.join_addrs, or {recover}"
        )));
    };
    let secret = Secret::from_file(file).map_err(|error| Error::invalid(error.to_string()))?;
    let client = Client::new(ClientOptions { addresses, secret, name: "plimsoll".to_owned() });
    client.resolve_names().await;
    let all_ahead = Error::invalid(format!(
        "the other members are ahead of this clock too; if it is right, {recover}"
    ));

    let status = client.status(TIMEOUT).await;
    let status = status
        .map_err(|error| error.context(format!("another member must run, or else {recover}")))?;
    if matches!(status.phase, Phase::Member(member) if is_ahead(UnixMillis(member.log_time_ms.max(member.wall_ms))))
    {
        return Err(all_ahead);
    }
    // Only a write shows that the member has joined, and has merged no timestamp from the future.
    let probe = QualifiedKey::new(&Keyspace::new("plimsoll-repair-clock")?, &Key::new("probe")?);
    match client.replica_delete(Durable, probe, TIMEOUT).await {
        Err(error) if error.cause() == Some(Cause::Clock) => Err(all_ahead),
        written => written.map(|_| client),
    }
}

impl FutureReplica {
    /// Returns None if the node can write with the timestamps that it has saved.
    fn read(folder: &Path, cluster: &ClusterOptions, now: UnixMillis) -> Result<Option<Self>> {
        let clock_bound_ms = cluster.crdt.clock_bound.as_millis() as u64;
        let plausible = now.after(clock_bound_ms / 2);
        let options = crdt::Options { clock_bound_ms, ..crdt::Options::default() };
        let replica = read_replica(open_disk(folder)?, options)?;
        Ok(replica.filter(|it| it.timestamp_upper_bound() > plausible).map(|replica| {
            let latest = replica.map().iter().map(|it| it.stamp().time.wall).fold(now, Ord::max);
            Self { replica, now, plausible, latest }
        }))
    }

    fn is_from_future(&self, entry: &Entry) -> bool {
        entry.stamp().time.wall > self.plausible
    }

    /// Returns the corrected deadline of an entry, as if the last write had been made just now.
    fn deadline(&self, entry: &Entry) -> Option<UnixMillis> {
        let step_ms = if self.is_from_future(entry) { self.latest.0 - self.now.0 } else { 0 };
        entry.deadline().map(|deadline| UnixMillis(deadline.0.saturating_sub(step_ms)))
    }

    /// Repeats the writes that the other members have refused to merge, and returns their number.
    async fn repeat_writes(&self, client: &Client) -> Result<usize> {
        let writes: Vec<_> =
            self.replica.map().iter().filter(|it| self.is_from_future(it)).collect();
        let repeat = async |entry: &&Entry| {
            let ttl_ms = self.deadline(entry).map(|it| it.0.saturating_sub(self.now.0));
            match entry.value().filter(|_| ttl_ms != Some(0)) {
                Some(value) => {
                    let ttl = Ttl::from_ms(ttl_ms.unwrap_or(0))?;
                    client.replica_put(Durable, entry.key(), value, ttl, TIMEOUT).await.map(drop)
                }
                None => client.replica_delete(Durable, entry.key(), TIMEOUT).await.map(drop),
            }
        };
        stream::iter(writes.iter().map(Ok))
            .try_for_each_concurrent(CONCURRENT_WRITES, &repeat)
            .await?;
        Ok(writes.len())
    }
}
