//! The options that `cargo sim` and `cargo madsim` share.

use std::num::NonZero;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use super::own_bug::{self, SimulatorKind};
use super::quote::shell_path;
use crate::names::parse_node;
use crate::runner::RunOptions;
use crate::trace::Filter;

/// Number of seeds to run if the command line sets no limit.
const DEFAULT_SEED_COUNT: u64 = 20;
const DEFAULT_RUN_TIME: Duration = Duration::from_mins(3);
const DEFAULT_SHRINK_TIME: Duration = Duration::from_secs(30);
/// Version of the program, with the commit of its sources if the build knew it.
pub(super) const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("PLIMSOLL_SIM_COMMIT"));

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Run only the simulation with this seed.
    #[arg(long, conflicts_with = "seeds")]
    pub seed: Option<u64>,
    /// Number of seeds to run. The default is 20, 200 with --bug, and 3,000 per bug with --mutants
    /// (cargo madsim: 100 with either).
    #[arg(long)]
    pub seeds: Option<u64>,
    /// First seed to run. Further runs count up from this seed.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Number of threads; by default one for each processor.
    #[arg(long)]
    jobs: Option<usize>,
    /// Keep running new seeds for this duration, such as 90s, 10m or 2h.
    #[arg(long = "for", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Report a run that takes longer than this as a failure, and stop. The default is 3m, and none
    /// with --trace.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Continue after a failure.
    #[arg(long)]
    pub keep_going: bool,
    /// Print all events.
    #[arg(long)]
    pub trace: bool,
    /// With --trace: first simulation step to print.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// With --trace: last simulation step to print.
    #[arg(long, default_value_t = u64::MAX)]
    to: u64,
    /// With --trace: print only events of this node, such as n1.
    #[arg(long, value_parser = parse_node)]
    node: Option<u8>,
    /// Check whether the simulator catches the bug in this file, such as sim/example.bug. Exits
    /// with 1 if it does, with 0 if it does not, and with 2 after an error.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["mutant", "mutants"])]
    pub bug: Option<PathBuf>,
    /// Enable the deliberate bug with this name, to check that the simulator finds it.
    #[arg(long, value_parser = |name: &str| Ok::<_, String>(name.replace('-', " ")))]
    pub mutant: Option<String>,
    /// Enable one deliberate bug after the other, and print how many seeds it takes to find each.
    #[arg(long, conflicts_with = "mutant")]
    pub mutants: bool,
    /// With --mutants: try only a part of the bugs, such as 2/3 for the second of three parts.
    #[arg(long, requires = "mutants", value_parser = parse_part)]
    pub part: Option<(usize, usize)>,
    /// Run each seed only once. By default, each seed runs twice to check determinism.
    #[arg(long)]
    once: bool,
    /// Print how often each fault and notable event, such as a change of leader, occurred. Fail if
    /// any of them never occurred, or if a kind of call of the programs never met a kind of fault.
    #[arg(long)]
    pub coverage: bool,
    /// Replay a schedule. Without madsim, also a script whose name ends with .script, or an address
    /// of the playground.
    #[arg(long, conflicts_with = "seed")]
    pub replay: Option<PathBuf>,
    /// Folder for the schedule and the page of each failed run. The default is in target/ in a clone,
    /// and plimsoll-failures elsewhere.
    #[arg(long = "schedules", value_name = "SCHEDULES")]
    pub schedule_folder: Option<PathBuf>,
    /// Write the page of the first failure to this file. With --seed or --replay, also draw a run
    /// that passes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["mutants", "keep_going"])]
    pub page: Option<PathBuf>,
    /// Shrink a failed run for at most this long. The default is 30s for a seed; a replay is shrunk
    /// only with this option.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    shrink: Option<Duration>,
    /// Report a failed run as it is.
    #[arg(long, conflicts_with = "shrink")]
    no_shrink: bool,
    /// Print results as JSON lines.
    #[arg(long)]
    pub json: bool,
    /// List scenarios and invariants. With --mutants, list the deliberate bugs.
    #[arg(long)]
    pub list: bool,
}

impl Options {
    /// Returns `--seed`, or else all seeds from `--start` on. The caller decides when to stop.
    pub fn all_seeds(&self) -> impl Iterator<Item = u64> + Send + use<> {
        self.seed.map_or(self.start..=u64::MAX, |seed| seed..=seed)
    }

    /// Returns the largest number of runs. With `--for`, only the time limits them.
    pub fn runs_max(&self, kind: SimulatorKind) -> u64 {
        match self.seeds {
            _ if self.duration.is_some() => u64::MAX,
            Some(count) => count,
            None if self.bug.is_some() => kind.seeds_for_own_bug(),
            None => DEFAULT_SEED_COUNT,
        }
    }

    /// Returns None if a failed run is not shrunk. The report after a trace describes the traced run.
    pub fn shrink_time(&self) -> Option<Duration> {
        let is_wanted = !self.no_shrink && !self.trace && self.replay.is_none();
        self.shrink.or(is_wanted.then_some(DEFAULT_SHRINK_TIME))
    }

    /// Returns the time for one run. The reader of a trace may take any time.
    pub fn run_time(&self) -> Duration {
        self.timeout.unwrap_or(if self.trace { Duration::MAX } else { DEFAULT_RUN_TIME })
    }

    /// Returns true if a run gets a page even if it passes.
    pub fn draws_any_run(&self) -> bool {
        self.page.is_some()
            && (self.seed.is_some() || self.replay.is_some() || self.seeds == Some(1))
    }

    pub fn run_options(&self) -> RunOptions {
        RunOptions {
            trace_filter: self.trace.then_some(Filter {
                from: self.from,
                to: self.to,
                node: self.node,
            }),
            mutant: self.mutant.clone(),
            is_repeated: !self.once && !self.trace,
        }
    }

    pub fn thread_count(&self) -> usize {
        // The traces of parallel runs would be interleaved.
        if self.trace {
            return 1;
        }
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        self.jobs.unwrap_or(processors).max(1)
    }

    /// Returns `--replay FILE`, as the user has given it.
    pub fn replay_argument(&self) -> String {
        format!("--replay {}", shell_path(self.replay.as_ref().expect("the run is a replay")))
    }

    /// Returns ` --mutant "name"`, ` --bug PATH` or nothing, for a command that repeats a run.
    pub fn bug_argument(&self) -> String {
        let mutant = self.mutant.as_ref().map(|name| format!(" --mutant {name:?}"));
        self.bug.as_deref().map(own_bug::argument).or(mutant).unwrap_or_default()
    }
}

fn parse_part(text: &str) -> Result<(usize, usize), String> {
    let numbers = text.split_once('/').and_then(|it| it.0.parse().ok().zip(it.1.parse().ok()));
    let numbers = numbers.filter(|(part, parts)| (1..=*parts).contains(part));
    numbers.ok_or_else(|| format!("{text:?} is not a part, such as 2/3"))
}

/// Parses a duration such as `90s`, `10m` or `2h`.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let error = || format!("{text:?} is not a duration, such as 90s, 10m or 2h");
    let unit_position = text.len().saturating_sub(1);
    let (number, unit) = text.split_at_checked(unit_position).ok_or_else(error)?;
    let unit_seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        _ => return Err(error()),
    };
    let number: u64 = number.parse().map_err(|_| error())?;
    Ok(Duration::from_secs(number.saturating_mul(unit_seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_count_from_one() {
        assert_eq!(
            ["3/3", "0/3", "4/3", "3"].map(|it| parse_part(it).ok()),
            [Some((3, 3)), None, None, None]
        );
    }

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(parse_duration("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("10m"), Ok(Duration::from_secs(600)));
        for bad in ["", "m", "10", "1d", "-1s"] {
            assert!(parse_duration(bad).is_err(), "{bad:?}");
        }
    }
}
