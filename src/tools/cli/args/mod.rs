//! The command line as types: every command, argument and option, with its help.

mod cluster;
mod environment;
mod fuzz;
mod help;
mod scripts;
mod stores;
mod usage;
mod values;
mod words;

use std::env::consts;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueHint};
use clap_complete::Shell;

use crate::adapters::json;
use crate::core::policy::Actor;
use crate::core::types::error::Error;
use crate::core::types::quote::{shell_argument, shell_path, shell_word, visible};
use crate::core::types::value::Value;
use crate::stores::config::split_list;
pub use cluster::{
    BackupArgs, BenchArgs, BenchOperation, CheckDataArgs, InitArgs, LogArgs, LogFormat, MemberArgs,
    MemberCommand, NodeArgs, NodesArgs, RecoverArgs, RepairClockArgs, RestoreArgs, StatusArgs,
    TokenArgs,
};
use cluster::{CHECK_DATA_EXAMPLES, INIT_EXAMPLES, REPAIR_CLOCK_COSTS};
pub use environment::is_set;
use fuzz::FUZZ_EXAMPLES;
pub use fuzz::{FaultList, FuzzArgs};
use scripts::{EXPLORE_EXAMPLES, REPL_EXAMPLES, RUN_EXAMPLES};
pub use scripts::{ExploreArgs, ReplArgs, RunArgs};
use stores::{
    COPY_EXAMPLES, DELETE_EXAMPLES, DELETE_USAGE, EXPORT_EXAMPLES, LIST_EXAMPLES, LOCK_EXAMPLES,
};
pub use stores::{
    CopyArgs, DeleteArgs, EntryArgs, ExportArgs, GetArgs, ImportArgs, InfoArgs, KeyArgs, ListArgs,
    LockArgs, PositionArgs, PutArgs, SetArgs, StoresArgs, ValueArgs, WatchArgs,
};
pub use values::Target;
use values::{parse_addresses, parse_path};

const LOCATION: &str = "Where the stores are";
const PERMISSIONS: &str = "Permissions";

/// The parsed command line of `plimsoll`.
#[derive(Debug, Parser)]
#[command(name = "plimsoll", version = version(), about, after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Parses the arguments of this process.
    ///
    /// # Errors
    /// The usage is wrong, or the user has asked for the help or the version.
    /// [`clap::Error::use_stderr`] distinguishes wrong usage from the other two.
    pub fn parse_process() -> Result<Self, clap::Error> {
        Self::parse_words(std::env::args_os().collect())
    }

    fn parse_words(words: Vec<OsString>) -> Result<Self, clap::Error> {
        let definition = environment::without_empty_variables(help::with_groups(Self::command()));
        let words = words::in_clap_order(&definition, words)?;
        let parsed = match Self::parse_with(&definition, &words) {
            // Allow values such as `-5` only on a retry, or a mistyped option would become the value.
            Err(error) if usage::may_be_caused_by_dashed_value(&error) => {
                Self::parse_with(&stores::with_dashes_in_values(definition.clone()), &words)
            }
            parsed => parsed,
        };
        parsed.map_err(|error| usage::explain(error, &definition, &words))
    }

    /// Parses the arguments with a clap definition. Ignores overridden environment variables.
    fn parse_with(definition: &clap::Command, words: &[OsString]) -> Result<Self, clap::Error> {
        let mut command = definition.clone();
        let mut matches = command.try_get_matches_from_mut(words)?;
        // If an explicit option overrides an environment variable, parse again without the variable.
        if let Some(options) = environment::overridden_options(&matches) {
            command = environment::without_variables(definition.clone(), options);
            matches = command.try_get_matches_from_mut(words)?;
        }
        Self::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
    }
}

/// Returns the version and the platform for bug reports, with the commit if the build knows it.
fn version() -> String {
    let commit = option_env!("PLIMSOLL_COMMIT").map(|commit| format!("commit {commit}, "));
    let (commit, arch, os) = (commit.unwrap_or_default(), consts::ARCH, consts::OS);
    let profile = if cfg!(debug_assertions) { ", debug build" } else { "" };
    format!("{} ({commit}{os} {arch}{profile})", env!("CARGO_PKG_VERSION"))
}

/// Commands of `plimsoll`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a Lua script with the stores of a configuration
    #[command(after_help = RUN_EXAMPLES)]
    Run(RunArgs),
    /// Run Lua interactively with the stores of a configuration
    #[command(after_help = REPL_EXAMPLES)]
    Repl(ReplArgs),
    /// Show what the stores do, and how a cluster of three nodes survives failures
    Demo(DemoArgs),
    /// Print the value of a key
    Get(GetArgs),
    /// Print an entry: key, value, version, expiry
    Entry(EntryArgs),
    /// Write a value
    Set(SetArgs),
    /// Write a value under a condition, and print the new entry
    Put(PutArgs),
    /// Check whether a key exists
    Has(KeyArgs),
    /// Delete a key, or all keys with a prefix
    #[command(after_help = DELETE_EXAMPLES, override_usage = DELETE_USAGE)]
    Delete(DeleteArgs),
    /// List entries in key order
    #[command(after_help = LIST_EXAMPLES)]
    List(ListArgs),
    /// Print every change of a store as it happens
    Watch(WatchArgs),
    /// Run a command while holding a lock
    #[command(after_help = LOCK_EXAMPLES)]
    Lock(LockArgs),
    /// Copy the entries of a store or a namespace to another
    #[command(after_help = COPY_EXAMPLES)]
    Copy(CopyArgs),
    /// Print all entries of a store as JSON lines
    #[command(after_help = EXPORT_EXAMPLES)]
    Export(ExportArgs),
    /// Write the entries of an export to a store
    #[command(after_help = EXPORT_EXAMPLES)]
    Import(ImportArgs),
    /// Print the kind of a store and what it supports
    Info(InfoArgs),
    /// List the stores, with their kinds and numbers of entries
    Stores(StoresArgs),
    /// Show the state of the local node, or of each node of a cluster
    Status(StatusArgs),
    /// List or change the members of a cluster
    Member(MemberArgs),
    /// Save all durable stores to a file
    Backup(BackupArgs),
    /// Create the data folder and fill the SQL stores from a backup
    Restore(RestoreArgs),
    /// Check a data folder for damage, and save what is intact into a new one
    #[command(after_help = CHECK_DATA_EXAMPLES)]
    CheckData(CheckDataArgs),
    /// Create a new cluster from one member after a majority was lost permanently
    Recover(RecoverArgs),
    /// Repair the data of a stopped node that once ran with its clock ahead
    #[command(after_help = REPAIR_CLOCK_COSTS)]
    RepairClock(RepairClockArgs),
    /// Run a load test on a store, and print throughput and latencies
    Bench(BenchArgs),
    /// Run a node of a cluster until it is stopped
    Node(NodeArgs),
    /// Create the files of a cluster, for this machine or for several
    #[command(after_help = INIT_EXAMPLES)]
    Init(InitArgs),
    /// Check a configuration without opening anything
    CheckConfig(CheckConfigArgs),
    /// Check whether a recorded history of calls is linearizable
    #[command(after_help = CHECK_HISTORY_CODES)]
    CheckHistory(CheckHistoryArgs),
    /// Test the promises of any store, also under power failures and partitions
    #[command(after_help = FUZZ_EXAMPLES)]
    Fuzz(FuzzArgs),
    /// Test your own Lua code under each order of its store calls, and with faults
    #[command(after_help = EXPLORE_EXAMPLES)]
    Explore(ExploreArgs),
    /// Simulate whole clusters with faults; runs the program plimsoll-sim
    Sim(ExternalArgs),
    /// Search the models of the protocols for errors; runs the program plimsoll-models
    Models(ExternalArgs),
    /// Print a completion script for a shell
    Completions {
        /// The shell.
        shell: Shell,
    },
}

impl Command {
    /// Returns true if the command can simply be aborted when its output pipe closes.
    ///
    /// Other commands must end in an orderly way: `watch` closes its store, and a write completes.
    pub const fn stops_on_closed_pipe(&self) -> bool {
        matches!(
            self,
            Self::Demo(_)
                | Self::Get(_)
                | Self::Entry(_)
                | Self::List(_)
                | Self::Export(_)
                | Self::Info(_)
                | Self::Status(_)
        )
    }
}

/// Configuration that defines the stores.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// A YAML file, or a folder of _index.yaml files. Without it, the stores are app:cache (in
    /// memory), app:records (SQLite), app:deployments (Raft) and app:sessions (CRDT). The last
    /// three have their files in .plimsoll/. The variable PLIMSOLL_CONFIG sets it too
    #[arg(long, help_heading = LOCATION, env = "PLIMSOLL_CONFIG", value_name = "PATH", allow_hyphen_values = true, value_hint = ValueHint::AnyPath, value_parser = parse_path())]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub folder: FolderArgs,

    #[command(flatten)]
    pub actor: ActorArgs,
}

/// The options that accompany `--config` in every command. `--folder` takes its place.
#[derive(Debug, Args)]
pub struct FolderArgs {
    /// A data folder without a configuration, as a program opens it with open_folder. Each name, such as jobs, is a
    /// Raft store
    #[arg(long = "folder", help_heading = LOCATION, value_name = "DIR", value_hint = ValueHint::DirPath, value_parser = parse_path())]
    pub data_folder: Option<PathBuf>,

    /// Leave out the entries of other programs in the configuration. An unknown kind that starts with
    /// security.policy, or resembles a kind of Plimsoll, stays an error
    #[arg(long, help_heading = LOCATION)]
    pub skip_foreign_kinds: bool,
}

impl FolderArgs {
    pub fn check_without_cluster(&self) -> Result<(), Error> {
        let error =
            |_| Err(Error::invalid("--folder and --cluster exclude each other; leave one out"));
        self.data_folder.as_ref().map_or(Ok(()), error)
    }
}

/// Location of a store: a configuration, or a cluster to which the command connects directly.
#[derive(Debug, Args)]
pub struct LocationArgs {
    #[command(flatten)]
    pub config: ConfigArgs,

    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl LocationArgs {
    /// Formats these options for a command that a message suggests. Each option starts with a
    /// space.
    pub fn command_line(&self) -> String {
        self.config.command_line(&self.cluster)
    }
}

impl ConfigArgs {
    pub fn command_line(&self, cluster: &ClusterArgs) -> String {
        let mut words = String::new();
        let mut push = |name: &str, value: String| words += &format!(" {name} {value}");
        if let Some(config) = &self.config {
            push("--config", shell_path(config));
        }
        if let Some(folder) = &self.folder.data_folder {
            push("--folder", shell_path(folder));
        }
        let addresses = cluster.addresses();
        if !addresses.is_empty() {
            push("--cluster", shell_argument(addresses.join(",").as_bytes()));
            if let Some(file) = &cluster.secret_file {
                push("--secret-file", shell_path(file));
            }
        }
        let actor = &self.actor;
        if let Some(name) = &actor.name {
            push("--actor", shell_argument(name.as_bytes()));
        }
        for group in &actor.groups {
            push("--actor-group", shell_argument(group.as_bytes()));
        }
        for (name, value) in &actor.meta {
            let value = json::to_text("value", value).expect("it was read from JSON");
            push("--actor-meta", shell_word(format!("{name}={value}").as_bytes()));
        }
        if self.folder.skip_foreign_kinds {
            words += " --skip-foreign-kinds";
        }
        words
    }
}

/// Cluster to which the command connects directly, without a configuration. The options may stand
/// before and after a subcommand.
#[derive(Clone, Debug, Args)]
// Without `skip`, clap's error messages could present the two options as alternatives.
#[group(skip)]
pub struct ClusterArgs {
    /// Client addresses of the nodes of a cluster, HOST:PORT, separated by commas. A store has
    /// its id in the configuration of the nodes, or NAMESPACE (Raft), crdt:NAMESPACE or
    /// crdt-durable:NAMESPACE. The variable PLIMSOLL_CLUSTER sets it too
    #[arg(long = "cluster", help_heading = LOCATION, global = true, env = "PLIMSOLL_CLUSTER", value_name = "ADDRS", value_parser = parse_addresses)]
    address_lists: Vec<String>,

    /// The file with the cluster's secret. The variable PLIMSOLL_SECRET_FILE sets it too
    #[arg(long, help_heading = LOCATION, global = true, env = "PLIMSOLL_SECRET_FILE", value_name = "FILE", allow_hyphen_values = true, value_hint = ValueHint::FilePath, value_parser = parse_path())]
    pub secret_file: Option<PathBuf>,
}

impl ClusterArgs {
    pub const fn new(addresses: Vec<String>, secret_file: Option<PathBuf>) -> Self {
        Self { address_lists: addresses, secret_file }
    }

    /// Returns the addresses from every occurrence of `--cluster`.
    pub fn addresses(&self) -> Vec<String> {
        self.address_lists.iter().flat_map(|list| split_list(list)).map(str::to_owned).collect()
    }
}

/// The user on whose behalf the command runs. Access policies check this user's permissions.
#[derive(Debug, Args)]
pub struct ActorArgs {
    /// If the configuration has policies: the user whose rights they check. Without this option,
    /// only policies for everyone grant access
    #[arg(long = "actor", help_heading = PERMISSIONS, value_name = "NAME", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,

    /// A group of this user; may be given several times
    #[arg(
        long = "actor-group",
        help_heading = PERMISSIONS,
        value_name = "GROUP",
        allow_hyphen_values = true,
        requires = "name"
    )]
    pub groups: Vec<String>,

    /// Value of actor.meta.KEY in conditions: JSON, or else a string; may be given several times
    #[arg(long = "actor-meta", help_heading = PERMISSIONS, value_name = "KEY=VALUE", allow_hyphen_values = true, requires = "name", value_parser = parse_meta)]
    pub meta: Vec<(String, Value)>,
}

impl ActorArgs {
    /// Returns the actor that the arguments describe.
    pub fn to_actor(&self) -> Actor {
        let actor = Actor::new(self.name.as_deref().unwrap_or_default());
        let actor = self.groups.iter().fold(actor, |actor, group| actor.with_group(group));
        self.meta.iter().fold(actor, |actor, (name, value)| actor.with_meta(name, value.clone()))
    }
}

/// Parses an argument of the form `KEY=VALUE`.
fn parse_meta(argument: &str) -> Result<(String, Value), String> {
    match argument.split_once('=') {
        Some((name, text)) if !name.is_empty() => {
            let value = match json::parse(text.as_bytes()) {
                Ok(value) => {
                    // Reject numbers that parsing would round, because access policies compare
                    // them.
                    json::check_numbers(text)
                        .map_err(|error| visible(error.message().as_bytes()))?;
                    value.ok_or("null is not a value; leave the argument out")?
                }
                // Strings need no quotes: `role=editor` is allowed.
                Err(_) => text.into(),
            };
            Ok((name.to_owned(), value))
        }
        _ => Err("write KEY=VALUE, such as role=editor".to_owned()),
    }
}

/// Arguments of an external command, which gets all of them unchanged.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub struct ExternalArgs {
    /// Arguments of the program
    #[arg(value_name = "ARGUMENTS", trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<OsString>,
}

/// Format of values and results.
#[derive(Debug, Args)]
pub struct FormatArgs {
    /// Read values as JSON, and print JSON
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `plimsoll check-config`.
#[derive(Debug, Args)]
pub struct CheckConfigArgs {
    /// A YAML file, or a folder of _index.yaml files
    #[arg(value_hint = ValueHint::AnyPath)]
    pub path: PathBuf,
    /// Skip all entries of unknown kinds, and list them
    #[arg(long)]
    pub skip_foreign_kinds: bool,
}

/// Arguments of `plimsoll demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Save the recorded history to this file, for `plimsoll check-history`
    #[arg(long, value_name = "FILE", allow_hyphen_values = true, value_hint = ValueHint::FilePath)]
    pub history: Option<PathBuf>,
}

/// Arguments of `plimsoll check-history`.
#[derive(Debug, Args)]
pub struct CheckHistoryArgs {
    /// The history, in the format of Plimsoll, Jepsen or Porcupine; `-` reads it from standard input
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// The value with which every register of a Jepsen history starts, in EDN or JSON [default: nil]
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    pub initial: Option<String>,
    /// Also write each violation to this file, as an HTML page that draws its calls
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = parse_path())]
    pub page: Option<PathBuf>,
    /// Print the verdict as JSON
    #[arg(long)]
    pub json: bool,
}

const CHECK_HISTORY_CODES: &str = "\
Exit codes: 0 linearizable, 1 not linearizable (prints a counterexample for each key), 2 unreadable,
not a history of registers, nothing to check, or undecided because the search reached a limit";

const EXAMPLES: &str = "\
Examples:
  plimsoll demo
  plimsoll set app:records user:123 Alice --ttl 3600
  plimsoll get app:records user:123
  plimsoll put app:records config '{\"debug\": true}' --json
  plimsoll list app:records --prefix user: --json
  plimsoll put kv:sessions abc data --ttl 3600 --metadata '{\"user\": 1}'
  plimsoll run script.lua one two
  plimsoll lock app:deployments nightly-job -- ./job.sh
  plimsoll init cluster && sh cluster/start.sh
  plimsoll stores --cluster localhost:7947 --secret-file cluster/secret
  plimsoll fuzz redis://localhost:6379
  plimsoll explore test.lua

Exit codes: 0 done, 1 absent or condition failed (or a script failed), 2 wrong usage,
3 store unavailable, 4 output could not be written";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        super::Cli::command().debug_assert();
    }

    #[test]
    fn cluster_options_are_accepted_before_and_after_the_subcommand() {
        let options = ["--cluster", "a:1,b:2", "--secret-file", "secret"];
        for position in 1..=3 {
            let mut words = vec!["plimsoll", "member", "list"];
            words.splice(position..position, options);
            let words = words.into_iter().map(OsString::from).collect();
            let Command::Member(args) = Cli::parse_words(words).unwrap().command else {
                panic!("another command")
            };
            assert_eq!(args.cluster.addresses(), ["a:1", "b:2"]);
            assert_eq!(args.cluster.secret_file, Some("secret".into()));
        }
    }

    #[test]
    fn option_values_may_contain_extra_blanks_and_commas() {
        let parse = |options: &[&str]| {
            Cli::try_parse_from([&["plimsoll", "node", "--config", "node.yaml"], options].concat())
        };
        let log_args = |options: &[&str]| match parse(options).unwrap().command {
            Command::Node(node) => node.log,
            other => panic!("expected the node command, got {other:?}"),
        };
        // The `\r` is what a file with Windows line ends leaves in a value.
        let messy = log_args(&["--log", " info , plimsoll::net=debug,", "--log-format", "JSON\r"]);
        let clean = log_args(&["--log=info,plimsoll::net=debug"]);
        assert_eq!(messy.log, clean.log);
        assert_eq!(messy.log_format, LogFormat::Json);
        assert!(parse(&["--log", "WARNING,a=warning"]).is_ok());
        assert!(parse(&["--log", ","]).is_err());
    }
}
