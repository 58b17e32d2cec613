//! Arguments of the commands that make, run and manage a cluster.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::builder::{EnumValueParser, TypedValueParser as _};
use clap::{Args, Subcommand, ValueEnum, ValueHint};
use tracing_subscriber::filter::{LevelFilter, Targets};

use super::values::{Trimmed, parse_addresses, parse_path};
use super::{ClusterArgs, LocationArgs};
use crate::core::types::limits::{RAFT_FOUNDERS_MAX, RESTORED_TOKEN_MAX};
use crate::stores::config::split_list;

/// Arguments of `plimsoll init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Number of nodes, from 1 to 16
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = Trimmed(clap::value_parser!(u16).range(1..=INIT_NODES_MAX)))]
    pub nodes: u16,
    /// Machines of a closed cluster with TLS and a token: names or IP addresses, each with its first
    /// port if that is not --base-port
    #[arg(long, value_name = "HOST[:PORT],...", conflicts_with = "nodes", value_parser = parse_addresses)]
    pub hosts: Vec<String>,
    /// Address on which the nodes of --hosts listen, such as :: for names with IPv6 addresses
    /// [default: the host's IP address, or 0.0.0.0 for a name]
    #[arg(long, value_name = "IP", requires = "hosts")]
    pub bind_addr: Option<IpAddr>,
    /// First of the four ports of a node. On this machine, each further node starts 10 higher
    #[arg(long, value_name = "PORT", default_value_t = 7946, value_parser = Trimmed(clap::value_parser!(u16).range(1..)))]
    pub base_port: u16,
    /// New or empty folder for the files
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub folder: PathBuf,
}

impl InitArgs {
    pub fn each_host(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().flat_map(|list| split_list(list))
    }
}

/// Arguments of `plimsoll status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub nodes: NodesArgs,
}

/// The node of a configuration, or the nodes of a cluster.
#[derive(Debug, Args)]
pub struct NodesArgs {
    /// The configuration. Without it and without --cluster, the data is in .plimsoll/
    #[arg(long, help_heading = super::LOCATION, env = "PLIMSOLL_CONFIG", value_name = "PATH", allow_hyphen_values = true, value_hint = ValueHint::AnyPath, value_parser = parse_path())]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub folder: super::FolderArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Arguments of `plimsoll member`.
#[derive(Debug, Args)]
pub struct MemberArgs {
    #[command(subcommand)]
    pub command: MemberCommand,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Subcommands of `plimsoll member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members
    List,
    /// Add a member that does not vote; nodes that are started with join_addrs add themselves
    Add {
        /// Id of the new member, 16 hex digits
        id: String,
        /// Name of the new member
        name: String,
        /// Address at which other members reach the new one, HOST:PORT
        address: String,
    },
    /// Turn a non-voting member that has caught up into a voter
    Promote {
        /// Name or id of the member
        member: String,
    },
    /// Turn a voter into a non-voting member, until the leader needs a voter again
    Demote {
        /// Name or id of the member
        member: String,
    },
    /// Remove a member permanently, unless durable CRDT writes may exist only on that member
    Remove {
        /// Name or id of the member
        member: String,
        /// Remove the member even if that loses durable CRDT writes
        #[arg(long)]
        accept_loss: bool,
    },
    /// Hand leadership to a voter, and wait until it leads
    TransferLeader {
        /// Name or id of the member
        member: String,
    },
}

/// Arguments of `plimsoll backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The new backup file, readable only by its owner; `-` is standard output. An existing file is
    /// replaced, but a pipe or a device is written to
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Leave out this SQL store, or with `kv` the file of KV; can be repeated
    #[arg(long, value_name = "STORE")]
    pub without: Vec<String>,
    #[command(flatten)]
    pub nodes: NodesArgs,
}

/// Arguments of `plimsoll restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup; `-` reads it from standard input
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Do not restore this SQL store, or with `kv` the file of KV; can be repeated
    #[arg(long, value_name = "STORE")]
    pub without: Vec<String>,
    /// The configuration of the first node of the new cluster. Its data folder and tables must be empty.
    /// Without it, the data goes to .plimsoll/
    #[arg(long, help_heading = super::LOCATION, env = "PLIMSOLL_CONFIG", value_name = "PATH", allow_hyphen_values = true, value_hint = ValueHint::AnyPath, value_parser = parse_path())]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub folder: super::FolderArgs,
    #[command(flatten)]
    pub tokens: TokenArgs,
}

/// Arguments of `plimsoll check-data`.
#[derive(Debug, Args)]
pub struct CheckDataArgs {
    /// The data folder, as in raft.data_dir [default: that of the configuration, or .plimsoll]
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with = "data_folder")]
    pub folder: Option<PathBuf>,
    #[command(flatten)]
    pub option: super::FolderArgs,
    /// The configuration of the node, in place of DIR
    #[arg(long, help_heading = super::LOCATION, env = "PLIMSOLL_CONFIG", value_name = "PATH", allow_hyphen_values = true, value_hint = ValueHint::AnyPath, value_parser = parse_path())]
    pub config: Option<PathBuf>,
    /// Save what is intact into this new data folder
    #[arg(long, value_name = "NEW", value_hint = ValueHint::DirPath, value_parser = parse_path())]
    pub save_to: Option<PathBuf>,
    /// Also save the entries of a damaged Raft snapshot, although a few of them may be wrong
    #[arg(long, requires = "save_to")]
    pub unverified: bool,
    #[command(flatten)]
    pub tokens: TokenArgs,
}

/// Option of the commands that create a cluster from the data of an old one.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Make all new fencing tokens greater than N. They are always greater than the clock in
    /// microseconds, which is enough unless the clock is or was wrong
    #[arg(long, value_name = "N", value_parser = Trimmed(clap::value_parser!(u64).range(..=RESTORED_TOKEN_MAX)))]
    pub tokens_above: Option<u64>,
}

/// Arguments of `plimsoll repair-clock`.
#[derive(Debug, Args)]
pub struct RepairClockArgs {
    /// The configuration of the stopped node. Without it, the data is in .plimsoll/
    #[arg(long, help_heading = super::LOCATION, env = "PLIMSOLL_CONFIG", value_name = "PATH", allow_hyphen_values = true, value_hint = ValueHint::AnyPath, value_parser = parse_path())]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub folder: super::FolderArgs,
}

/// Arguments of `plimsoll recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The data folder of the remaining member, as in raft.data_dir
    #[arg(long = "folder", value_name = "DIR", allow_hyphen_values = true, value_hint = ValueHint::DirPath)]
    pub data_dir: PathBuf,
    /// Confirm that a majority of the members is lost permanently
    #[arg(long)]
    pub force_new_cluster: bool,
    #[command(flatten)]
    pub tokens: TokenArgs,
}

/// Arguments of `plimsoll bench`.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// The operation that each client repeats
    #[arg(value_enum)]
    pub operation: BenchOperation,
    /// The store
    #[arg(long, value_name = "STORE", default_value = "app:deployments")]
    pub store: String,
    /// Number of clients. Each runs one operation at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = Trimmed(clap::value_parser!(u64).range(1..=10_000)))]
    pub clients: u64,
    /// Duration in seconds
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = Trimmed(clap::value_parser!(u64).range(1..=3_600)))]
    pub seconds: u64,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = Trimmed(clap::value_parser!(u64).range(1..=100_000_000)))]
    pub keys: u64,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = Trimmed(clap::value_parser!(u32).range(0..=1_000_000).map(|bytes| bytes as usize)))]
    pub value_bytes: usize,
    /// Print a line of JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub location: LocationArgs,
}

/// Operation that `plimsoll bench` measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchOperation {
    /// Write keys at random
    Put,
    /// Write keys on condition that their version is unchanged
    Cas,
    /// Read keys at random
    Get,
    /// Read pages of 100 keys
    List,
}

/// Arguments of `plimsoll node`.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The configuration, with a section `cluster`
    #[arg(long, help_heading = super::LOCATION, env = "PLIMSOLL_CONFIG", value_name = "PATH", allow_hyphen_values = true, value_hint = ValueHint::AnyPath, value_parser = parse_path(), required_unless_present = "data_folder")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub folder: super::FolderArgs,

    #[command(flatten)]
    pub log: LogArgs,
}

/// Options for the log on standard error.
#[derive(Debug, Args)]
pub struct LogArgs {
    /// Which events are logged: off, error, warn, info, debug, trace, or levels by target such as
    /// info,plimsoll::net=debug
    #[arg(long, env = "PLIMSOLL_LOG", value_name = "LEVEL", default_value = "info", value_parser = parse_log)]
    pub log: Targets,
    /// Format of the log: text, or one JSON object per line
    #[arg(long, env = "PLIMSOLL_LOG_FORMAT", value_name = "FORMAT", ignore_case = true, default_value = "text", value_parser = Trimmed(EnumValueParser::<LogFormat>::new()))]
    pub log_format: LogFormat,
}

/// Format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One line of text per event.
    Text,
    /// One JSON object per line.
    Json,
}

/// Parses the filter of the log: a level, or levels for single targets.
fn parse_log(argument: &str) -> Result<Targets, String> {
    let parts: Vec<_> = split_list(argument).map(replace_warning_by_warn).collect();
    // Require a bare word to be a level. `Targets` would take a mistyped level for a target's name.
    let is_valid = |part: &String| part.contains('=') || part.parse::<LevelFilter>().is_ok();
    let are_valid = !parts.is_empty() && parts.iter().all(is_valid);
    if are_valid && let Ok(targets) = parts.join(",").parse::<Targets>() {
        return Ok(targets);
    }
    let usage = "write off, error, warn, info, debug or trace, or levels by target such as \
                 info,plimsoll::net=debug";
    Err(usage.to_owned())
}

/// Rewrites the log level `warning`, a common spelling in other programs, to `warn`.
fn replace_warning_by_warn(part: &str) -> String {
    let level = part.rsplit('=').next().unwrap_or(part);
    let end = if level.eq_ignore_ascii_case("warning") { "ing".len() } else { 0 };
    part[..part.len() - end].to_owned()
}

/// Maximum of `plimsoll init --nodes`. All created nodes bootstrap the cluster together.
const INIT_NODES_MAX: i64 = RAFT_FOUNDERS_MAX as i64;

pub(super) const REPAIR_CLOCK_COSTS: &str = "\
Run it only if the clock is right now; otherwise entries expire early once it is.

A node that is alone keeps all entries. Watches and client sessions end, and entries of CRDT
stores get new versions.

A member of a larger cluster repeats its writes from the future on another member, where they
replace later ones. At its next start it copies the CRDT stores from the others.";

pub(super) const INIT_EXAMPLES: &str = "\
Examples:
  plimsoll init --nodes 3 cluster
  sh cluster/start.sh
  plimsoll init --hosts db1,db2,db3 cluster

The folder has a configuration for each node, the secret that they share, and
a script that starts them. With --hosts, it has certificates, a token and a
systemd unit instead of the script.";

pub(super) const CHECK_DATA_EXAMPLES: &str = "\
Examples:
  plimsoll check-data
  plimsoll check-data .plimsoll --save-to saved

The command reads the Raft and CRDT stores, and never changes their folder.

Exit codes: 0 intact or saved, 1 damaged, 2 wrong usage, 3 unreadable or in use";
