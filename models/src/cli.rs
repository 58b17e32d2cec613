//! The command line of `cargo models`.
//!
//! Each run of the model checker prints its counterexample, if any, and one line with its result to stdout.
//! The progress goes to stderr.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::Parser;

use crate::catalogue::NamedModel;
use crate::collection::TombstoneModel;
use crate::exchange::ExchangeModel;
use crate::group::{ModelGroup, MutantTest};
use crate::lww_map::LwwMapModel;
use crate::search::{SearchOptions, SearchResult, Violation, search};

/// Address of the web server for `--explore`. Only this machine can reach it.
const EXPLORER_ADDRESS: &str = "127.0.0.1:3000";

// Last word of the result line for a deliberate bug.
const BUG_DETECTED: &str = "refuted";
const BUG_UNDETECTED: &str = "survived";

const EXIT_CHECK_FAILED: u8 = 1;
const EXIT_INVALID_ARGUMENTS: u8 = 2;

const GROUPS: &[Group] = &[
    Group::of::<TombstoneModel>(),
    Group::of::<ExchangeModel>(),
    Group::of::<LwwMapModel>(),
    Group::of::<crate::recovery::RecoveryModel>(),
];

struct Group {
    print_list: fn(),
    check_all_models: fn(&Args) -> Vec<Verdict>,
    check_all_mutants: fn(&Args) -> Vec<Verdict>,
    run_model_if_known: fn(&Args, &str) -> Option<Result<Verdict, String>>,
}

impl Group {
    const fn of<G: ModelGroup>() -> Self {
        Self {
            print_list: print_list::<G>,
            check_all_models: check_all_models::<G>,
            check_all_mutants: check_all_mutants::<G>,
            run_model_if_known: |args, name| Some(run_model::<G>(args, find_model::<G>(name)?)),
        }
    }
}

/// Arguments of `cargo models`.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "cargo models",
    about = "Tries every possible order of events in small clusters, and checks every invariant",
    arg_required_else_help = true
)]
struct Args {
    /// Name of the model to check.
    #[arg(required_unless_present_any = ["all", "list"], conflicts_with_all = ["all", "list"])]
    name: Option<String>,
    /// Check all models, and then verify that the checker finds each deliberate bug.
    #[arg(long, conflicts_with = "list")]
    all: bool,
    /// List the models, their invariants and their mutants (deliberate bugs).
    #[arg(long)]
    list: bool,
    /// Allow more writes and faults in each model. The check then takes minutes.
    #[arg(long)]
    deep: bool,
    /// Override the maximum number of events of each kind, for example puts=2,deletes=1.
    #[arg(long, requires = "name", conflicts_with = "deep")]
    bounds: Option<String>,
    /// Inject this deliberate bug into the model, and expect the checker to find a violation.
    #[arg(long, requires = "name")]
    mutant: Option<String>,
    /// Explore the states of the model in a web browser, instead of checking them.
    #[arg(long, requires = "name", conflicts_with = "deep")]
    explore: bool,
    /// Number of threads of the model checker. With more than one, counterexamples can be longer than
    /// necessary. Ignored with --mutant.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    threads: u8,
    /// Show the progress even if stderr is not a terminal.
    #[arg(long)]
    progress: bool,
}

impl Args {
    fn search_options(&self) -> SearchOptions {
        let shows_progress = self.progress || std::io::stderr().is_terminal();
        SearchOptions { threads: self.threads.into(), shows_progress }
    }
}

/// Whether a run of the model checker had the expected result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Passed,
    Failed,
}

/// Runs the model checker's command-line program, `cargo models`, with the arguments of this
/// process.
///
/// The exit code is 0 on success, 1 if a model check failed, and 2 if the arguments are invalid.
#[must_use]
pub fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        GROUPS.iter().for_each(|group| (group.print_list)());
        return ExitCode::SUCCESS;
    }

    let result = match &args.name {
        Some(name) => run_model_by_name(&args, name),
        None => Ok(check_everything(&args)),
    };
    match result {
        Ok(Verdict::Passed) => ExitCode::SUCCESS,
        Ok(Verdict::Failed) => ExitCode::from(EXIT_CHECK_FAILED),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_INVALID_ARGUMENTS)
        }
    }
}

/// Checks all models and all deliberate bugs. A failed check does not stop the remaining checks.
fn check_everything(args: &Args) -> Verdict {
    let models = GROUPS.iter().flat_map(|group| (group.check_all_models)(args));
    let mutants = GROUPS.iter().flat_map(|group| (group.check_all_mutants)(args));
    let verdicts: Vec<_> = models.chain(mutants).collect();
    if verdicts.contains(&Verdict::Failed) { Verdict::Failed } else { Verdict::Passed }
}

fn check_all_models<G: ModelGroup>(args: &Args) -> Vec<Verdict> {
    let custom_bounds = None;
    G::MODELS.iter().map(|model| check_model::<G>(args, model, custom_bounds)).collect()
}

fn check_all_mutants<G: ModelGroup>(args: &Args) -> Vec<Verdict> {
    let custom_bounds = None;
    let tests = G::MODELS.iter().flat_map(mutant_tests::<G>);
    tests.map(|test| check_mutant::<G>(args, test, custom_bounds)).collect()
}

fn run_model_by_name(args: &Args, name: &str) -> Result<Verdict, String> {
    let result = GROUPS.iter().find_map(|group| (group.run_model_if_known)(args, name));
    result.unwrap_or_else(|| Err(format!("unknown model {name:?}; --list shows all models")))
}

/// Runs the model checker on one protocol model. With `--explore`, serves the model's states to a
/// web browser instead.
///
/// Fails if a command-line argument is invalid.
fn run_model<G: ModelGroup>(
    args: &Args,
    model: &'static NamedModel<G::Bounds>,
) -> Result<Verdict, String> {
    // The user can override the model's size limits, and inject a deliberate bug (a mutant).
    let custom_bounds = args.bounds.as_deref().map(str::parse).transpose()?;
    let mutant_test = match &args.mutant {
        Some(name) => Some(find_mutant_test::<G>(model, name)?),
        None => None,
    };

    // Exploring the states by hand runs no check, so there is nothing to fail.
    if args.explore {
        serve_states_to_browser::<G>(model, mutant_test, custom_bounds);
        return Ok(Verdict::Passed);
    }
    match mutant_test {
        Some(test) => Ok(check_mutant::<G>(args, test, custom_bounds)),
        None => Ok(check_model::<G>(args, model, custom_bounds)),
    }
}

/// Checks that all invariants of a model hold, and that the model has the expected number of states.
fn check_model<G: ModelGroup>(
    args: &Args,
    named_model: &NamedModel<G::Bounds>,
    custom_bounds: Option<G::Bounds>,
) -> Verdict {
    // Each model has preset size limits, which the user can override.
    let preset = if args.deep { named_model.deep } else { named_model.standard };
    let no_bug = None;
    let model = G::for_search(no_bug, custom_bounds.unwrap_or(preset.bounds));
    let result = search(model.clone(), args.search_options());

    // The number of states is known only for the preset limits.
    let expected_states = custom_bounds.is_none().then_some(preset.unique_states);
    let verdict = report_failures(&model, &result, expected_states);

    let name = named_model.name;
    let statistics = format_statistics(&result);
    match verdict {
        Verdict::Passed => println!("{name} {statistics} holds"),
        Verdict::Failed => {
            println!("{name} {statistics} violated");
            print_rerun_command(args, name, if args.deep { " --deep" } else { "" });
        }
    }
    verdict
}

/// Prints all failures of a model check, and returns whether the check has passed.
fn report_failures<G: ModelGroup>(
    model: &G,
    result: &SearchResult<G::State>,
    expected_states: Option<usize>,
) -> Verdict {
    let mut verdict = Verdict::Passed;
    if let Some(violation) = &result.violation {
        print_counterexample(model, violation);
        verdict = Verdict::Failed;
    } else if let Some(expected_states) = expected_states
        && result.unique_states != expected_states
    {
        // A different number of states reveals a change to the model.
        println!("{} states were reached instead of {expected_states}", result.unique_states);
        verdict = Verdict::Failed;
    }

    // Each model lists difficult cases that it must reach, or its invariants would prove little.
    for situation in &result.unreached_situations {
        println!("it never happened that {situation}");
        verdict = Verdict::Failed;
    }
    verdict
}

/// Injects a deliberate bug into a model, and checks that the model checker finds the expected violation.
fn check_mutant<G: ModelGroup>(
    args: &Args,
    test: &MutantTest<G::Mutant, G::Bounds>,
    custom_bounds: Option<G::Bounds>,
) -> Verdict {
    // Inject a deliberate bug (a mutant). Use one thread, to get the shortest counterexample.
    let buggy_model = G::for_search(Some(test.mutant), custom_bounds.unwrap_or(test.bounds));
    let options = SearchOptions { threads: 1, ..args.search_options() };
    let result = search(buggy_model.clone(), options);
    let summary = format!("{} mutant={} {}", test.model, test.name, format_statistics(&result));
    let mutant_option = format!(" --mutant {}", test.name);

    let Some(violation) = &result.violation else {
        println!("{summary} {BUG_UNDETECTED}");
        print_rerun_command(args, test.model, &mutant_option);
        return Verdict::Failed;
    };
    print_counterexample(&buggy_model, violation);

    // The bug was detected. To pass, the counterexample must also be the expected one, which is
    // known only for the default bounds.
    let verdict = match custom_bounds {
        Some(_) => Verdict::Passed,
        None => compare_with_expected(test, violation.invariant, result.depth),
    };
    println!("{summary} {BUG_DETECTED}");
    if verdict == Verdict::Failed {
        print_rerun_command(args, test.model, &mutant_option);
    }
    verdict
}

fn print_rerun_command(args: &Args, model_name: &str, options: &str) {
    // Show the user how to run only the failed check again.
    let bounds = args.bounds.as_ref().map_or(String::new(), |bounds| format!(" --bounds {bounds}"));
    eprintln!("again: cargo models {model_name}{options}{bounds}");
}

/// Checks that a counterexample violates the expected invariant and has the expected length.
fn compare_with_expected<M, B>(test: &MutantTest<M, B>, invariant: &str, steps: usize) -> Verdict {
    if invariant == test.violates && steps == test.events {
        return Verdict::Passed;
    }
    println!("{invariant} broke in {steps} steps instead of {} in {}", test.violates, test.events);
    Verdict::Failed
}

/// Runs the model checker's interactive web explorer on this machine, until the process ends.
fn serve_states_to_browser<G: ModelGroup>(
    named_model: &NamedModel<G::Bounds>,
    mutant_test: Option<&MutantTest<G::Mutant, G::Bounds>>,
    custom_bounds: Option<G::Bounds>,
) {
    let mutant = mutant_test.map(|test| test.mutant);
    let bounds = bounds_to_explore::<G>(named_model, mutant_test, custom_bounds);
    let model = G::for_search(mutant, bounds).for_browser();
    println!("http://{EXPLORER_ADDRESS}");
    let _ = model.checker().serve(EXPLORER_ADDRESS);
}

fn bounds_to_explore<G: ModelGroup>(
    named_model: &NamedModel<G::Bounds>,
    mutant_test: Option<&MutantTest<G::Mutant, G::Bounds>>,
    custom_bounds: Option<G::Bounds>,
) -> G::Bounds {
    let preset = mutant_test.map_or(named_model.standard.bounds, |test| test.bounds);
    custom_bounds.unwrap_or(preset)
}

/// Prints the models, invariants and mutants (deliberate bugs) of one protocol, for `cargo models --list`.
fn print_list<G: ModelGroup>() {
    println!("models");
    for model in G::MODELS {
        println!("  {:<28}{}", model.name, model.about);
    }
    println!("invariants");
    for invariant in G::INVARIANTS {
        println!("  {:<28}{}", invariant.name, invariant.meaning);
    }
    println!("mutants");
    for test in G::MODELS.iter().flat_map(mutant_tests::<G>) {
        // A mutant is a deliberate bug that weakens one rule of the protocol.
        println!("  {:<57}model {}, weakens {}", test.name, test.model, test.weakens);
    }
}

fn find_model<G: ModelGroup>(name: &str) -> Option<&'static NamedModel<G::Bounds>> {
    G::MODELS.iter().find(|model| model.name == name)
}

fn find_mutant_test<G: ModelGroup>(
    model: &'static NamedModel<G::Bounds>,
    name: &str,
) -> Result<&'static MutantTest<G::Mutant, G::Bounds>, String> {
    let test = mutant_tests::<G>(model).find(|test| test.name == name);
    test.ok_or_else(|| format!("unknown mutant {name:?}; --list shows all mutants"))
}

/// Returns the mutation tests of a model. Each injects a deliberate bug that the checker must find.
fn mutant_tests<G: ModelGroup>(
    model: &'static NamedModel<G::Bounds>,
) -> impl Iterator<Item = &'static MutantTest<G::Mutant, G::Bounds>> {
    G::MUTANTS.iter().filter(move |test| test.model == model.name)
}

fn format_statistics<S>(result: &SearchResult<S>) -> String {
    let SearchResult { unique_states, depth, duration, .. } = result;
    format!("unique={unique_states} depth={depth} time={:.1}s", duration.as_secs_f64())
}

fn print_counterexample<G: ModelGroup>(model: &G, violation: &Violation<G::State>) {
    for line in model.describe(&violation.states, violation.invariant) {
        println!("{line}");
    }
}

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
