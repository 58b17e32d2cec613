//! The command line of `cargo models`.
//!
//! Each run of the model checker prints its counterexample, if any, and one line with its result to stdout.
//! The progress goes to stderr.

use std::io::{IsTerminal as _, Write as _, stdout};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::available_parallelism;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use crate::bug_file::rebuild;
use crate::check::{CheckOptions, SUITE, check_model, check_mutant};
use crate::collection::TombstoneModel;
use crate::conditional_write::{ConditionalWriteModel, IncrementModel};
use crate::engine_bug::EngineBug;
use crate::exchange::ExchangeModel;
use crate::group::{ModelGroup, MutantTest, NamedModel};
use crate::jobs::{Job, run_in_parallel};
use crate::lock::LockModel;
use crate::log_time::LogTimeModel;
use crate::lww_map::LwwMapModel;
use crate::membership::MembershipModel;
use crate::own_bug::Trial;
use crate::progress::ProgressModel;
use crate::raft::RaftModel;
use crate::read_index::ReadIndexModel;
use crate::recovery::RecoveryModel;
use crate::supervisor::SupervisorModel;

/// Largest number of checks that run at the same time. Each can need a few gigabytes with `--deep`.
const PARALLEL_JOBS_MAX: usize = 4;

const NO_ENGINE_BUGS: &str =
    "this build lacks the engine's deliberate bugs; build or install it with PLIMSOLL_BUGS=all";

const EXIT_CHECK_FAILED: u8 = 1;

const GROUPS: &[Group] = &[
    Group::of::<ConditionalWriteModel>(),
    Group::of::<IncrementModel>(),
    Group::of::<RaftModel>(),
    Group::of::<ReadIndexModel>(),
    Group::of::<MembershipModel>(),
    Group::of::<ProgressModel>(),
    Group::of::<RecoveryModel>(),
    Group::of::<LockModel>(),
    Group::of::<LogTimeModel>(),
    Group::of::<SupervisorModel>(),
    Group::of::<TombstoneModel>().with_own_rules(),
    Group::of::<ExchangeModel>().with_own_rules(),
    Group::of::<LwwMapModel>(),
];

/// The functions of the command line for one [`ModelGroup`].
struct Group {
    list: fn(&Args) -> Vec<String>,
    has_model: fn(&str) -> bool,
    jobs: fn(&Args, Option<&Trial>) -> Result<Vec<Job>, String>,
    explore: fn(&Args) -> Result<(), String>,
    /// False if the models have their own copy of the rules, which no bug of the engine affects.
    runs_engine: bool,
}

impl Group {
    const fn of<G: ModelGroup>() -> Self {
        Self {
            list: list::<G>,
            has_model: |name| G::MODELS.iter().any(|model| model.name == name),
            jobs: jobs::<G>,
            explore: explore::<G>,
            runs_engine: true,
        }
    }

    const fn with_own_rules(self) -> Self {
        Self { runs_engine: false, ..self }
    }
}

/// Arguments of `cargo models`.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "plimsoll-models",
    version,
    about = "Tries every possible order of events in small clusters, and checks every invariant",
    arg_required_else_help = true
)]
struct Args {
    /// Name of the model to check.
    #[arg(required_unless_present_any = ["all", "list", "bug"], conflicts_with = "all")]
    name: Option<String>,
    /// Check all models, and then verify that the checker finds each deliberate bug.
    #[arg(long)]
    all: bool,
    /// List the models. With a name or --all, also list invariants and mutants (deliberate bugs).
    #[arg(long)]
    list: bool,
    /// Use bounds with more states. The check then takes minutes.
    #[arg(long)]
    deep: bool,
    /// Use these limits instead of the model's own, for example puts=2,deletes=1. Most omitted ones are 0.
    #[arg(long, requires = "name", conflicts_with = "deep")]
    bounds: Option<String>,
    /// Inject this deliberate bug into the model, and expect the checker to find a violation.
    #[arg(long, requires = "name")]
    mutant: Option<String>,
    /// Check whether the model, or without a name any model, catches the bug in this file, such as
    /// sim/example.bug. Exits with 1 if it does, with 0 if it does not, and with 2 after an error.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["mutant", "list", "explore"])]
    bug: Option<PathBuf>,
    /// Write the page of a counterexample to this file, instead of the default folder.
    #[arg(long, requires = "name", value_name = "FILE")]
    page: Option<PathBuf>,
    /// Explore the states of the model in a web browser, instead of checking them.
    #[arg(long, requires = "name", conflicts_with = "deep")]
    explore: bool,
    /// Port for --explore, on 127.0.0.1. With 0, the system chooses a free port.
    #[arg(long, requires = "explore", default_value_t = 3000)]
    port: u16,
    /// Number of threads of the model checker. With more than one, counterexamples can be longer than
    /// necessary. Ignored with --mutant.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    threads: u8,
    /// Show the progress even if stderr is not a terminal.
    #[arg(long)]
    progress: bool,
}

/// Runs the model checker's command-line program, `cargo models`, with the arguments of this
/// process.
///
/// The exit code is 0 on success, 1 if a model check failed, and 2 if the arguments are invalid.
#[must_use]
pub fn main() -> ExitCode {
    let matches = Args::command().bin_name(SUITE.command()).get_matches();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match run(&args) {
        Ok(exit_code) => exit_code,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(rebuild::EXIT_CANNOT_START)
        }
    }
}

/// Runs the checks that the arguments select. A failed check does not stop the others.
fn run(args: &Args) -> Result<ExitCode, String> {
    let mut groups: Vec<_> = GROUPS.iter().collect();
    if let Some(name) = &args.name {
        groups.retain(|group| (group.has_model)(name));
        let unknown = || format!("unknown model {name:?}; --list shows all models");
        let group = groups.first().ok_or_else(unknown)?;
        if args.explore {
            return (group.explore)(args).map(|()| ExitCode::SUCCESS);
        }
    }
    if args.list {
        let mut lines: Vec<_> = groups.iter().flat_map(|group| (group.list)(args)).collect();
        if args.name.is_none() && !args.all {
            lines.push(format!("{} NAME --list shows its invariants and mutants", SUITE.command()));
        }
        // The reader may be `head`, which does not wait for the end.
        let _ = writeln!(stdout(), "{}", lines.join("\n"));
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(path) = &args.bug {
        return try_own_bug(args, &groups, path);
    }
    let mut jobs = Vec::new();
    for group in groups {
        jobs.extend((group.jobs)(args, None)?);
    }

    if args.all && !EngineBug::ARE_BUILT {
        eprintln!("skipping some mutants: {NO_ENGINE_BUGS}");
    }
    Ok(run_jobs(args, &jobs))
}

/// Searches the models until one catches the user's bug, and prints the verdict.
fn try_own_bug(args: &Args, groups: &[&Group], path: &Path) -> Result<ExitCode, String> {
    // Find all mistakes in the arguments before the build, which takes minutes.
    let trial = Trial::load(path)?;
    let mut jobs = Vec::new();
    for group in groups.iter().filter(|group| group.runs_engine) {
        jobs.extend((group.jobs)(args, Some(&trial))?);
    }
    if jobs.is_empty() {
        return Err("--bug changes the engine, but this model runs its own copy of the rules; \
                    name another model, or use cargo sim --bug"
            .to_owned());
    }

    if trial.bug.affects_program() {
        if let Some(exit_code) = trial.bug.rerun_unless_compiled()? {
            return Ok(exit_code);
        }
        run_jobs(args, &jobs);
    }
    let _ = writeln!(stdout(), "{}", trial.verdict());
    Ok(if trial.is_caught() { ExitCode::from(EXIT_CHECK_FAILED) } else { ExitCode::SUCCESS })
}

/// Runs the checks in parallel, and prints their reports.
fn run_jobs(args: &Args, jobs: &[Job]) -> ExitCode {
    let core_count = available_parallelism().map_or(1, NonZero::get);
    let parallel_jobs = (core_count / usize::from(args.threads)).clamp(1, PARALLEL_JOBS_MAX);
    let shows_progress = args.progress || std::io::stderr().is_terminal();
    let mut exit_code = ExitCode::SUCCESS;
    run_in_parallel(jobs, parallel_jobs, shows_progress, |report| {
        if report.lines.iter().try_for_each(|line| writeln!(stdout(), "{line}")).is_err() {
            // The program that reads the output has ended.
            std::process::exit(EXIT_CHECK_FAILED.into());
        }
        if let Some(command) = report.failed_command {
            eprintln!("again: {command}");
            exit_code = ExitCode::from(EXIT_CHECK_FAILED);
        }
    });
    exit_code
}

/// Returns the checks of a group that the arguments select: one, or all models and mutants.
///
/// An engine with the user's own bug lacks the deliberate bugs, so a trial checks no mutants.
fn jobs<G: ModelGroup>(args: &Args, trial: Option<&Trial>) -> Result<Vec<Job>, String> {
    let options = CheckOptions {
        is_deep: args.deep,
        bounds: args.bounds.as_deref().map(str::parse).transpose()?,
        bounds_argument: args.bounds.as_ref().map_or(String::new(), |it| format!(" --bounds {it}")),
        bug_argument: args.bug.as_deref().map(rebuild::argument),
        threads: args.threads.into(),
        page: args.page.clone(),
    };
    let model_job = |model| -> Job {
        let options = options.clone();
        match trial.cloned() {
            Some(trial) => Box::new(move |show| trial.check::<G>(model, &options, show)),
            None => Box::new(move |show| check_model::<G>(model, &options, show)),
        }
    };
    let mutant_job = |test| -> Job {
        let options = options.clone();
        Box::new(move |show| check_mutant::<G>(test, &options, show))
    };
    Ok(match (selected_model::<G>(args), selected_mutant::<G>(args)?) {
        (_, Some(test)) => vec![mutant_job(test)],
        (Some(model), None) => vec![model_job(model)],
        (None, None) => {
            let mutants = G::MUTANTS.iter().filter(|test| trial.is_none() && is_built::<G>(test));
            G::MODELS.iter().map(model_job).chain(mutants.map(mutant_job)).collect()
        }
    })
}

/// Serves the model checker's interactive explorer on this machine, until the process ends.
fn explore<G: ModelGroup>(args: &Args) -> Result<(), String> {
    let named_model = selected_model::<G>(args).expect("the group has the model");
    let mutant_test = selected_mutant::<G>(args)?;
    let custom_bounds = args.bounds.as_deref().map(str::parse).transpose()?;
    let bounds = bounds_to_explore::<G>(named_model, mutant_test, custom_bounds);
    let model = G::for_search(mutant_test.map(|test| test.mutant), bounds).for_browser();

    // The explorer would panic if its port is taken.
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let address = TcpListener::bind(address)
        .and_then(|listener| listener.local_addr())
        .map_err(|error| format!("--explore: cannot listen on {address}: {error}; set --port"))?;
    println!("http://{address}");
    let _ = model.checker().serve(address);
    Ok(())
}

fn bounds_to_explore<G: ModelGroup>(
    named_model: &NamedModel<G::Bounds>,
    mutant_test: Option<&TestOf<G>>,
    custom_bounds: Option<G::Bounds>,
) -> G::Bounds {
    let preset = mutant_test.map_or(named_model.standard.bounds, |test| test.bounds);
    custom_bounds.unwrap_or(preset)
}

/// Returns the lines of `--list` for one protocol. Only a name or `--all` adds more than its models.
fn list<G: ModelGroup>(args: &Args) -> Vec<String> {
    let mut lines =
        Vec::from_iter(G::MODELS.iter().map(|it| format!("  {:<28}{}", it.name, it.about)));
    if args.name.is_some() || args.all {
        lines.insert(0, "models".to_owned());
        lines.push("invariants".to_owned());
        lines.extend(G::INVARIANTS.iter().map(|it| format!("  {:<28}{}", it.name, it.meaning)));
        lines.push("mutants".to_owned());
        lines.extend(G::MUTANTS.iter().map(|MutantTest { name, model, weakens, .. }| {
            format!("  {:<57}model {model}, weakens {weakens}", name.replace('-', " "))
        }));
    }
    lines
}

fn selected_model<G: ModelGroup>(args: &Args) -> Option<&'static NamedModel<G::Bounds>> {
    G::MODELS.iter().find(|model| Some(model.name) == args.name.as_deref())
}

fn selected_mutant<G: ModelGroup>(args: &Args) -> Result<Option<&'static TestOf<G>>, String> {
    let Some(name) = &args.mutant else { return Ok(None) };
    let test = G::MUTANTS.iter().find(|test| test.name == name.replace(' ', "-"));
    let test =
        test.ok_or_else(|| format!("unknown mutant {name:?}; --all --list shows all mutants"))?;
    if Some(test.model) != args.name.as_deref() {
        return Err(format!("--mutant {name}: this mutant belongs to the model {}", test.model));
    }
    if !is_built::<G>(test) {
        return Err(format!("--mutant {name}: {NO_ENGINE_BUGS}"));
    }
    Ok(Some(test))
}

fn is_built<G: ModelGroup>(test: &TestOf<G>) -> bool {
    EngineBug::ARE_BUILT || EngineBug::of(test).is_none()
}

type TestOf<G> = MutantTest<<G as ModelGroup>::Mutant, <G as ModelGroup>::Bounds>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explorer_prefers_custom_bounds() {
        let model = &ExchangeModel::MODELS[0];
        let custom = "puts=1,authors=1".parse().unwrap();
        for mutant_test in [None, ExchangeModel::MUTANTS.first()] {
            assert_ne!(bounds_to_explore::<ExchangeModel>(model, mutant_test, None), custom);
            assert_eq!(
                bounds_to_explore::<ExchangeModel>(model, mutant_test, Some(custom)),
                custom
            );
        }
    }
}
