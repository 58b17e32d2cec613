//! The command line: parses the arguments, runs one command and prints the result.
//!
//! A command finds its stores through a configuration (`--config`) or in a cluster to which it connects
//! directly (`--cluster`).
//!
//! Results go to standard output, all other messages to standard error. The exit code is one of these:
//!
//! - 0: success.
//! - 1: the key is absent, a condition failed or a script failed.
//! - 2: the usage or the configuration is wrong.
//! - 3: the store is unavailable.
//! - 4: standard output could not be written.
//!
//! `plimsoll lock` also passes on the exit code of its command.

mod admin;
mod args;
mod bench;
mod check_history;
mod delete;
mod demo;
mod external;
#[cfg(target_os = "linux")]
mod first_process;
mod fuzz;
mod inherited;
mod init;
mod input;
mod kv;
mod lock;
mod log;
mod node;
mod open_store;
mod output;
mod repl;
mod run;
mod signals;
mod stdout;
mod stores;
mod transfer;
mod verbs;

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use clap::CommandFactory as _;

use crate::adapters::sql::SqliteNamespaces;
use crate::core::kv_api::Namespaces;
use crate::core::types::error::{Error, ErrorKind};
use crate::core::types::value::Value;
use crate::stores::config::{Config, LoadOptions, LuatProject};
use crate::stores::engine::Plimsoll;
use crate::stores::store::RawWallClock;
use args::{CheckConfigArgs, Cli, ClusterArgs, Command, ConfigArgs, FolderArgs, is_set};
use signals::StopSignal;

#[cfg(unix)]
#[doc(hidden)]
pub use inherited::capture as capture_inherited;
#[doc(hidden)]
pub use {admin::salvage_fuzzer_input, transfer::import_fuzzer_input};

/// Runs the command line of this process.
#[must_use]
pub fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    if let Some(code) = first_process::supervise() {
        return ExitCode::from(code);
    }
    // `sim` and `models` are separate programs, which parse their arguments themselves.
    if let Some(exit) = external::run_if_requested(std::env::args_os()) {
        return exit.report();
    }
    #[cfg(unix)]
    if let Some(exit) = lock::supervisor::run_if_requested(std::env::args_os()) {
        return exit.report();
    }
    if crate::tools::fuzz::drivers::sqlite::serve_if_requested(std::env::args_os()).is_some() {
        return ExitCode::SUCCESS;
    }
    let mut command = match Cli::parse_process() {
        Ok(arguments) => arguments.command,
        Err(wrong_usage) if wrong_usage.use_stderr() => wrong_usage.exit(),
        Err(help) => {
            stdout::write_styled(&help.render().ansi().to_string());
            return Exit::Done.report();
        }
    };
    if let Command::Explore(args) = &command {
        return run::explore(args).unwrap_or_else(Exit::from).report();
    }
    // Only a process without further threads can enter a user namespace.
    if let Command::Fuzz(args) = &mut command
        && let Err(exit) = fuzz::enter_network(args)
    {
        return exit.report();
    }
    // On two cores, a node loses more by moving requests between threads than a second thread
    // gains. Its disks have threads of their own.
    let is_small_node = matches!(command, Command::Node(_))
        && std::thread::available_parallelism().is_ok_and(|cores| cores.get() <= 2)
        && std::env::var_os("TOKIO_WORKER_THREADS").is_none();
    let mut builder = if is_small_node {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let error = Error::unavailable(format!("no runtime could be started: {error}"));
            return Exit::from(error).report();
        }
    };
    let exit = runtime.block_on(async {
        signals::ignore_file_size_signal();
        let stops_on_closed_pipe = command.stops_on_closed_pipe();
        tokio::select! {
            exit = execute(command) => exit,
            () = stdout::pipe_closed(), if stops_on_closed_pipe => Exit::Done,
        }
    });
    // The command may have abandoned a blocking call that still runs. The process does not wait for it.
    runtime.shutdown_background();
    exit.report()
}

/// Result of a command, which determines the exit code.
enum Exit {
    /// The command succeeded.
    Done,
    /// The command has printed a negative answer, such as `false`, or the user has declined to
    /// confirm. The exit code is 1.
    Negative,
    /// The command failed with an error that is not printed yet.
    Failed(Error),
    /// The command failed with an error of this kind, and has already reported it.
    Reported(ErrorKind),
    /// The command was stopped by this signal, and has cleaned up.
    Stopped(StopSignal),
    /// The command ends with this exit code, and has printed all that it has to.
    Code(u8),
    /// A script failed with this message, which includes the stack.
    ScriptFailed(String),
    /// Standard output could not be written.
    OutputFailed(io::Error),
}

impl From<Error> for Exit {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Exit {
    /// Prints the error, if there is one, and returns the exit code.
    fn report(self) -> ExitCode {
        let exit = match (self, stdout::finish()) {
            (Self::Done, Err(error)) => Self::OutputFailed(error),
            // If the reader has ended early, a negative result keeps its exit code.
            (Self::Negative, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
                Self::OutputFailed(error)
            }
            (exit, _) => exit,
        };
        match exit {
            Self::Done => ExitCode::SUCCESS,
            Self::Negative => ExitCode::from(1),
            Self::Failed(error) => {
                output::error(&error);
                ExitCode::from(exit_code(error.kind()))
            }
            Self::Reported(kind) => ExitCode::from(exit_code(kind)),
            Self::Stopped(signal) => ExitCode::from(signal.exit_code()),
            Self::Code(code) => ExitCode::from(code),
            Self::ScriptFailed(message) => {
                output::script_error(&message);
                ExitCode::from(1)
            }
            // A reader such as `head` may end early. This is not an error.
            Self::OutputFailed(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                ExitCode::SUCCESS
            }
            Self::OutputFailed(error) => {
                output::output_error(&error);
                ExitCode::from(4)
            }
        }
    }
}

const fn exit_code(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::Conflict => 1,
        ErrorKind::Invalid | ErrorKind::PermissionDenied => 2,
        ErrorKind::Unavailable
        | ErrorKind::Internal
        | ErrorKind::Canceled
        | ErrorKind::Timeout
        | ErrorKind::RateLimited
        | ErrorKind::Unknown => 3,
    }
}

async fn execute(command: Command) -> Exit {
    let result = match command {
        Command::Run(args) => return run::run(args).await,
        Command::Repl(args) => return repl::repl(args).await,
        Command::Demo(args) => return demo::demo(args).await,
        Command::Explore(_) => unreachable!("it needs no runtime"),
        Command::Fuzz(args) => return fuzz::fuzz(args).await,
        Command::Status(args) => admin::status(args).await,
        Command::Member(args) => admin::member(args).await,
        Command::Backup(args) => admin::backup(args).await,
        Command::Restore(args) => admin::restore(&args).await,
        Command::CheckData(args) => admin::check_data(&args),
        Command::Recover(args) => admin::recover(&args),
        Command::RepairClock(args) => admin::repair_clock(args).await,
        Command::Bench(args) => bench::bench(args).await,
        Command::Node(args) => node::node(args).await,
        Command::Init(args) => init::init(&args),
        Command::CheckConfig(args) => check_config(&args),
        Command::CheckHistory(args) => check_history::check_history(&args),
        Command::Sim(args) => return external::run("sim", &args.arguments),
        Command::Models(args) => return external::run("models", &args.arguments),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "plimsoll", &mut script);
            stdout::write(&script);
            Ok(Exit::Done)
        }
        Command::Get(args) => verbs::get(args).await,
        Command::Entry(args) => verbs::entry(args).await,
        Command::Set(args) => verbs::set(args).await,
        Command::Put(args) => verbs::put(args).await,
        Command::Has(args) => verbs::has(args).await,
        Command::Delete(args) => verbs::delete(args).await,
        Command::List(args) => verbs::list(args).await,
        Command::Watch(args) => verbs::watch(args).await,
        Command::Lock(args) => lock::lock(args).await,
        Command::Copy(args) => transfer::copy(args).await,
        Command::Export(args) => transfer::export(args).await,
        Command::Import(args) => transfer::import(args).await,
        Command::Info(args) => verbs::info(args).await,
        Command::Stores(args) => stores::stores(args).await,
    };
    result.unwrap_or_else(Exit::from)
}

fn check_config(args: &CheckConfigArgs) -> Result<Exit, Error> {
    let options =
        LoadOptions { skip_foreign_kinds: args.skip_foreign_kinds, ..LoadOptions::default() };
    let config = Config::load(&args.path, options)?;
    output::print_config(&config);
    Ok(Exit::Done)
}

/// Opens the storage behind the Lua `KV` API.
///
/// This is the store that the configuration names for `KV`, or else the SQLite file of the current
/// project.
fn namespaces(engine: &Plimsoll) -> Result<Namespaces, Error> {
    if let Some(namespaces) = engine.namespaces() {
        return Ok(namespaces);
    }
    let file = SqliteNamespaces::open(LuatProject::find(".")?.kv_file());
    Ok(Namespaces::new(file, Arc::new(RawWallClock)))
}

/// Opens the engine with the configuration that the arguments name, or with the built-in one.
async fn open(args: &ConfigArgs) -> Result<Plimsoll, Error> {
    let config = load_config(&args.folder, args.config.as_deref())?;
    Ok(Plimsoll::open(config).await?.as_actor(args.actor.to_actor()))
}

/// Returns the configuration of `--folder`, that of `--config`, or the built-in one.
fn load_config(folder: &FolderArgs, path: Option<&Path>) -> Result<Config, Error> {
    match (&folder.data_folder, path) {
        (Some(_), Some(_)) => {
            Err(Error::invalid("--folder and --config exclude each other; leave one out"))
        }
        (Some(folder), None) => Config::for_folder(folder),
        (None, Some(path)) if folder.skip_foreign_kinds => Config::load_shared(path),
        (None, Some(path)) => Config::load(path, LoadOptions::default()),
        (None, None) => {
            // A command that honors the variable does not get here.
            if is_set("PLIMSOLL_CLUSTER") {
                output::warning(
                    "PLIMSOLL_CLUSTER has no effect here, so this command uses the data of the current folder; \
                     name a configuration with --config (that of a client has cluster.raft.role: client)",
                );
            }
            if Path::new("plimsoll.yaml").is_file() {
                output::warning(
                    "plimsoll.yaml is ignored, so this command uses the built-in stores in .plimsoll; add \
                     --config plimsoll.yaml, or set PLIMSOLL_CONFIG",
                );
            }
            Ok(Config::builtin("."))
        }
    }
}

/// Returns the error for a key that is absent.
fn absent(key: &[u8]) -> Error {
    Error::not_found(format!("the key {:?} is absent", Value::from(key)))
}

/// Returns the path of the secret file for a direct connection to a cluster.
fn secret_file(args: &ClusterArgs) -> Result<&Path, Error> {
    args.secret_file.as_deref().ok_or_else(|| {
        Error::invalid(
            "the secret of the cluster is missing: add --secret-file FILE, or set PLIMSOLL_SECRET_FILE",
        )
    })
}
