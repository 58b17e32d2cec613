//! Arguments of `plimsoll fuzz`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum as _, ValueHint};

use super::LocationArgs;
use super::values::parse_path;
use crate::config::parse_duration;
use crate::fuzz::faults::Fault;
use crate::fuzz::{Mode, Program};

/// Longest run: a year.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Arguments of `plimsoll fuzz`.
#[derive(Debug, Args)]
pub struct FuzzArgs {
    /// A store such as app:cache, redis://HOST:PORT, etcd://HOST:PORT,
    /// postgres://USER@HOST:PORT/DATABASE, sqlite:PATH, or exec:COMMAND for a driver of your own
    pub target: String,
    /// Time to run, such as 90s or 10m
    #[arg(long = "for", value_name = "DURATION", default_value = "10s", value_parser = parse_run_time)]
    pub duration: Duration,
    /// Run only this kind of programs; by default, both kinds run
    #[arg(long, value_enum)]
    pub mode: Option<Mode>,
    /// Start a server with this shell command, in which {dir} is an empty folder. The server may be
    /// killed and paused. May be given several times
    #[arg(long = "start", value_name = "COMMAND")]
    pub start_commands: Vec<String>,
    /// Faults, separated by commas: delay, cut, drop-answer, late-request, overload, eviction, kill,
    /// pause; or none. By default, all that are possible
    #[arg(long, value_name = "LIST", value_parser = parse_faults)]
    pub faults: Option<FaultList>,
    /// Run only this program, again and again, such as 'put a if-absent; get a | delete a'
    #[arg(long, value_name = "STEPS")]
    pub program: Option<Program>,
    /// Seed of the random programs; by default, a random one
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Print the result as a line of JSON
    #[arg(long)]
    pub json: bool,
    /// Also write the result to this file, as JUnit XML
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = parse_path())]
    pub junit: Option<PathBuf>,
    #[command(flatten)]
    pub location: LocationArgs,
}

/// The value of `--faults`.
#[derive(Clone, Debug)]
pub struct FaultList(pub Vec<Fault>);

fn parse_faults(text: &str) -> Result<FaultList, String> {
    if text.trim() == "none" {
        return Ok(FaultList(Vec::new()));
    }
    let faults = text.split(',').map(|name| Fault::from_str(name.trim(), true));
    let hint = |_| {
        "write none, or some of delay,cut,drop-answer,late-request,overload,eviction,kill,pause"
            .to_owned()
    };
    faults.collect::<Result<_, _>>().map(FaultList).map_err(hint)
}

fn parse_run_time(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text.trim()).map_err(|error| error.message().to_owned())?;
    if duration.is_zero() || duration > DURATION_MAX {
        return Err("write a time above zero and up to a year, such as 60s".to_owned());
    }
    Ok(duration)
}

pub(super) const FUZZ_EXAMPLES: &str = "\
Examples:
  plimsoll fuzz app:cache
  plimsoll fuzz redis://127.0.0.1:6379 --for 60s
  plimsoll fuzz etcd:// --start 'etcd --data-dir {dir}'
  plimsoll fuzz exec:./my-driver

Exit codes: 0 no failure, 1 the store gave a wrong answer, 2 the store could not be tested";
