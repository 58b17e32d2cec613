//! Runs the model checker on one model or mutant, and compares the result with the expected one.

use std::path::Path;

use crate::engine_bug::EngineBug;
use crate::group::{ModelGroup, MutantTest, NamedModel};
use crate::search::{Progress, SearchResult, Violation, search_with_progress};

/// Folder for the scripts of counterexamples.
const SCRIPT_FOLDER: &str = "target/models";

/// The options of the command line that affect a check.
#[derive(Clone, Copy)]
pub struct CheckOptions<B> {
    pub is_deep: bool,
    /// The user's bounds, or None for those of the model or mutant.
    pub bounds: Option<B>,
    pub threads: usize,
}

/// The output of a check.
pub struct Report {
    /// The counterexample or other problems, and then the result.
    pub lines: Vec<String>,
    /// None if the check has passed. Otherwise, the arguments that repeat it, without `--bounds`.
    pub failed_arguments: Option<String>,
}

/// Receives a line that describes the progress of a check.
pub type ShowProgress<'a> = &'a dyn Fn(String);

/// Checks that all invariants of a model hold, and that the model has the expected number of states.
pub fn check_model<G: ModelGroup>(
    named_model: &NamedModel<G::Bounds>,
    options: CheckOptions<G::Bounds>,
    show_progress: ShowProgress<'_>,
) -> Report {
    let name = named_model.name;
    let preset = if options.is_deep { named_model.deep } else { named_model.standard };
    let expected_states = options.bounds.is_none().then_some(preset.unique_states);
    let model = G::for_search(None, options.bounds.unwrap_or(preset.bounds));
    let result = search_with_progress(model.clone(), options.threads, |progress: Progress| {
        show_progress(format!("{name}: {}", progress.describe(expected_states)));
    });

    let mut lines = Vec::new();
    if let Some(violation) = &result.violation {
        lines = model.describe(&violation.states, violation.invariant);
        lines.extend(save_script(&model, violation, name, None));
    } else if let Some(expected) = expected_states.filter(|count| *count != result.unique_states) {
        // A different number of states reveals a change to the model, or to the engine.
        lines.push(format!("{} states were reached instead of {expected}", result.unique_states));
    }

    // Each model lists difficult cases that it must reach, or its invariants would prove little.
    lines.extend(
        result.unreached_situations.iter().map(|it| format!("it never happened that {it}")),
    );

    let has_failed = !lines.is_empty();
    let verdict = if has_failed { "violated" } else { "holds" };
    lines.push(format!("{name} {} {verdict}", format_statistics(&result)));
    let deep_option = if options.is_deep { " --deep" } else { "" };
    Report { lines, failed_arguments: has_failed.then(|| format!("{name}{deep_option}")) }
}

/// Injects a deliberate bug into a model, and checks that the model checker finds the expected violation.
pub fn check_mutant<G: ModelGroup>(
    test: &MutantTest<G::Mutant, G::Bounds>,
    options: CheckOptions<G::Bounds>,
    show_progress: ShowProgress<'_>,
) -> Report {
    let title = format!("{} mutant={}", test.model, test.name);
    let arguments = format!("{} --mutant {}", test.model, test.name);

    // Use one thread, to get the shortest counterexample.
    let model = G::for_search(Some(test.mutant), options.bounds.unwrap_or(test.bounds));
    let result = search_with_progress(model.clone(), 1, |progress: Progress| {
        show_progress(format!("{}: {}", test.name, progress.describe(None)));
    });
    let summary = format!("{title} {}", format_statistics(&result));
    let Some(violation) = &result.violation else {
        let lines = vec![format!("{summary} survived")];
        return Report { lines, failed_arguments: Some(arguments) };
    };

    let mut lines = model.describe(&violation.states, violation.invariant);
    lines.extend(save_script(&model, violation, test.name, EngineBug::of(test)));

    // The expected counterexample is known only for the default bounds.
    let (invariant, steps) = (violation.invariant, result.depth);
    let is_unexpected =
        options.bounds.is_none() && (invariant, steps) != (test.violates, test.events);
    if is_unexpected {
        let (expected_invariant, expected_steps) = (test.violates, test.events);
        lines.push(format!(
            "{invariant} broke in {steps} steps instead of {expected_invariant} in {expected_steps}"
        ));
    }
    lines.push(format!("{summary} refuted"));
    Report { lines, failed_arguments: is_unexpected.then_some(arguments) }
}

/// Saves a counterexample for the simulator, and returns the line that explains how to replay it.
/// Returns None if the model has no scripts.
fn save_script<G: ModelGroup>(
    model: &G,
    violation: &Violation<G::State>,
    name: &str,
    bug: Option<EngineBug>,
) -> Option<String> {
    let script = model.script(&violation.states)?;
    let path = Path::new(SCRIPT_FOLDER).join(format!("{name}.script"));
    let saved = std::fs::create_dir_all(SCRIPT_FOLDER).and_then(|()| std::fs::write(&path, script));
    let bug_option = bug.map(|bug| format!(" --mutant \"{}\"", bug.name_in_engine()));
    Some(match saved {
        Ok(()) => {
            format!(
                "replay: cargo sim --replay {}{}",
                path.display(),
                bug_option.unwrap_or_default()
            )
        }
        Err(error) => format!("cannot save the counterexample in {}: {error}", path.display()),
    })
}

fn format_statistics<S>(result: &SearchResult<S>) -> String {
    let SearchResult { unique_states, depth, duration, .. } = result;
    format!("unique={unique_states} depth={depth} time={:.1}s", duration.as_secs_f64())
}
