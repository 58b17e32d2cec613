//! `plimsoll restore` and `plimsoll recover`: create a new cluster from a backup, or from one remaining
//! member.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::cluster_of;
use super::restore_tables::Plan;
use crate::adapters::storage_fs::{FsDisk, has_snapshot, is_locked, is_unused};
use crate::core::raft::Member;
use crate::core::storage::StorageError;
use crate::core::types::clock::Clock as _;
use crate::core::types::error::{Error, Result};
use crate::network::node::{
    NewCluster, RandomNumbers, ReplicaEntry, WholeBackup, read_whole_backup, rebuild_replica,
    storage_error,
};
use crate::stores::config::RaftRole;
use crate::stores::store::RawWallClock;
use crate::tools::cli::args::{RecoverArgs, RestoreArgs, TokenArgs};
use crate::tools::cli::input::read_file;
use crate::tools::cli::output::{progress, say};
use crate::tools::cli::{Exit, load_config};

/// Runs `plimsoll restore`: fills the SQL stores, and creates the data directory of a node.
///
/// Everything is checked before the first write. The data directory comes last, so that no node starts
/// beside tables that are still empty.
pub async fn restore(args: &RestoreArgs) -> Result<Exit> {
    let config = load_config(&args.folder, args.config.as_deref())?;
    if config.cluster().is_some_and(|cluster| cluster.raft.role == RaftRole::Client) {
        return Err(Error::invalid("the configuration is that of a client; name that of a node"));
    }
    let WholeBackup { tables, entries, snapshot } = read_whole_backup(&read(&args.file)?)?;
    if snapshot.is_empty() {
        Plan::new(args, &config, tables).await?.write().await?;
        return Ok(Exit::Done);
    }
    let cluster = cluster_of(&config)?;
    let data_dir = &cluster.raft.data_dir;
    check_unused(data_dir)?;
    let plan = Plan::new(args, &config, tables).await?;
    let address = cluster.membership.advertised().map(|it| it.to_string()).unwrap_or_default();
    let new =
        UnsavedCluster::new(data_dir, (cluster.name.clone(), address), snapshot, &args.tokens)?;
    plan.write().await?;
    new.save(entries)
}

/// Creates the data directory of a new cluster's only member, from the data of its Raft and CRDT stores.
pub(super) fn create_cluster(
    data_dir: &Path,
    name_and_address: (String, String),
    (snapshot, entries): (Bytes, Vec<ReplicaEntry>),
    tokens: &TokenArgs,
) -> Result<Exit> {
    check_unused(data_dir)?;
    UnsavedCluster::new(data_dir, name_and_address, snapshot, tokens)?.save(entries)
}

fn check_unused(data_dir: &Path) -> Result<()> {
    let folder = raft_folder(data_dir);
    // A folder in use is reported by its lock.
    if !is_locked(&folder) && (has_snapshot(&folder) || !is_unused(&replica_folder(data_dir))) {
        return Err(Error::invalid(format!(
            "{}: the data folder is not empty; restore into a new one, or stop its programs and \
             move {} away",
            data_dir.display(),
            data_dir.join("_sys").display()
        )));
    }
    Ok(())
}

/// New cluster that holds the lock of its data directory, and has not written to it yet.
struct UnsavedCluster<'a> {
    data_dir: &'a Path,
    cluster: NewCluster<FsDisk>,
    last_token: u64,
}

impl<'a> UnsavedCluster<'a> {
    fn new(
        data_dir: &'a Path,
        (name, address): (String, String),
        snapshot: Bytes,
        tokens: &TokenArgs,
    ) -> Result<Self> {
        // With random ids, no old member and no client mistakes the new cluster for the old one.
        let RandomNumbers { id: member_id, cluster: cluster_id, epoch, .. } =
            RandomNumbers::from_system();
        let member = Member { id: member_id, name, address };
        let disk = open_disk(&raft_folder(data_dir))?;
        let mut cluster = NewCluster::from_backup(disk, member, snapshot, cluster_id, epoch)
            .map_err(|error| error.context(data_dir.display()))?;
        let last_token = cluster.raise_tokens(tokens.tokens_above)?;
        Ok(Self { data_dir, cluster, last_token })
    }

    fn save(self, entries: Vec<ReplicaEntry>) -> Result<Exit> {
        // The replica comes first, so that an interrupted restore leaves no cluster that starts without it.
        if !entries.is_empty() {
            rebuild_replica(
                open_disk(&replica_folder(self.data_dir))?,
                &self.cluster.recovery.identity,
                entries,
                RawWallClock.now(),
            )?;
        }
        save(self.cluster, &raft_folder(self.data_dir), self.last_token)
    }
}

fn save(new: NewCluster<FsDisk>, folder: &Path, last_token: u64) -> Result<Exit> {
    let member = new.save()?;
    say!("{}: {} is the only member of a new cluster", folder.display(), member.name);
    progress(&format!("its fencing tokens are greater than {last_token}"));
    if !member.address.is_empty() {
        progress("start this node first; the others join it with empty data folders");
    }
    Ok(Exit::Done)
}

/// Reads a complete backup, from standard input if the path is `-`.
fn read(file: &Path) -> Result<Bytes> {
    if file.as_os_str() == "-" && io::stdin().is_terminal() {
        return Err(Error::invalid(
            "standard input is a terminal; name a backup, or read from a pipe, such as gzip -dc \
             FILE | plimsoll restore -",
        ));
    }
    let named = |error| Error::invalid(format!("{}: {error}", file.display()));
    read_file(file).map(Bytes::from).map_err(named)
}

/// Runs `plimsoll recover`: makes one member the only member of a new cluster.
pub fn recover(args: &RecoverArgs) -> Result<Exit> {
    if !args.force_new_cluster {
        return Err(Error::invalid(
            "recovery loses every write that the other members acknowledged and this one never \
             received; if a majority of the members is lost for good, add --force-new-cluster",
        ));
    }
    let folder = raft_folder(&args.data_dir);
    if !folder.is_dir() {
        return Err(Error::invalid(format!("{} is not a data folder", args.data_dir.display())));
    }
    // The data stays. With new random ids, no other member mistakes the new cluster for the old one.
    let RandomNumbers { cluster: cluster_id, epoch, .. } = RandomNumbers::from_system();
    let mut new = NewCluster::from_member(open_disk(&folder)?, cluster_id, epoch)?;
    let last_token = new.raise_tokens(args.tokens.tokens_above)?;
    save(new, &folder, last_token)
}

pub(super) fn replica_folder(data_dir: &Path) -> PathBuf {
    data_dir.join("_sys").join("kvcrdt")
}

pub(super) fn raft_folder(data_dir: &Path) -> PathBuf {
    data_dir.join("_sys").join("raft")
}

pub(super) fn open_disk(folder: &Path) -> Result<FsDisk> {
    FsDisk::open(folder).map_err(|error| storage_error(&StorageError::Disk(error)))
}
