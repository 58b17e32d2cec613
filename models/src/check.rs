//! Runs the model checker on one model or mutant, and compares the result with the expected one.

use std::fs;
use std::path::PathBuf;

use plimsoll::explain::{Suite, to_html};
use stateright::Expectation;

use crate::engine_bug::EngineBug;
use crate::group::{ModelGroup, MutantTest, NamedModel};
use crate::page;
use crate::search::{Progress, SearchResult, Violation, search_with_progress};

pub const SUITE: Suite = Suite("models");

/// The options of the command line that affect a check.
#[derive(Clone)]
pub struct CheckOptions<B> {
    pub is_deep: bool,
    /// The user's bounds, or None for those of the model or mutant.
    pub bounds: Option<B>,
    /// The same as an argument of the command line, or empty.
    pub bounds_argument: String,
    /// The argument ` --bug FILE` if the engine contains the user's own bug.
    pub bug_argument: Option<String>,
    pub threads: usize,
    pub page: Option<PathBuf>,
}

impl<B> CheckOptions<B> {
    fn command(&self, arguments: &str) -> String {
        let bug = self.bug_argument.as_deref().unwrap_or_default();
        format!("{} {arguments}{}{bug}", SUITE.command(), self.bounds_argument)
    }
}

/// The output of a check.
#[derive(Default)]
pub struct Report {
    /// The counterexample or other problems, and then the result.
    pub lines: Vec<String>,
    /// None if the check has passed. Otherwise, the command that repeats it.
    pub failed_command: Option<String>,
    pub violated_invariant: Option<&'static str>,
}

/// Receives a line that describes the progress of a check.
pub type ShowProgress<'a> = &'a dyn Fn(String);

/// Checks that all invariants of a model hold, and that the model has the expected number of states.
pub fn check_model<G: ModelGroup>(
    named_model: &NamedModel<G::Bounds>,
    options: &CheckOptions<G::Bounds>,
    show_progress: ShowProgress<'_>,
) -> Report {
    let name = named_model.name;
    let arguments = format!("{name}{}", if options.is_deep { " --deep" } else { "" });
    let preset = if options.is_deep { named_model.deep } else { named_model.standard };
    let is_as_recorded = options.bounds.is_none() && options.bug_argument.is_none();
    let expected_states = is_as_recorded.then_some(preset.unique_states);
    let model = G::for_search(None, options.bounds.unwrap_or(preset.bounds));
    let result = search_with_progress(model.clone(), options.threads, |progress: Progress| {
        show_progress(format!("{name}: {}", progress.describe(expected_states)));
    });

    let mut lines = Vec::new();
    if let Some(violation) = &result.violation {
        lines = model.describe(&violation.states, violation.invariant);
        lines.extend(save(&model, violation, (name, &arguments), None, options));
    } else if let Some(expected) = expected_states.filter(|count| *count != result.unique_states) {
        // A different number of states reveals a change to the model, or to the engine.
        lines.push(format!("{} states were reached instead of {expected}", result.unique_states));
    }

    // Each model lists difficult cases that it must reach, or its invariants would prove little.
    lines.extend(
        result.unreached_situations.iter().map(|it| format!("it never happened that {it}")),
    );

    let mut verdict = if lines.is_empty() { "holds" } else { "violated" };
    if options.bug_argument.is_some() && result.violation.is_none() && !lines.is_empty() {
        // The bug keeps the model from its hard cases, which is no violation of an invariant.
        verdict = "untested";
    }
    if lines.is_empty() && result.unique_states == 1 {
        lines.push("no event is possible within these bounds; raise them".to_owned());
        verdict = "untested";
    }
    let has_failed = !lines.is_empty();
    let has_hard_case =
        model.properties().iter().any(|it| it.expectation == Expectation::Sometimes);
    if !has_failed && !has_hard_case && options.bounds.is_some() {
        lines.push(
            "these bounds allow none of the hard cases, so the search proves little".to_owned(),
        );
    }
    lines.push(format!("{name} {} {verdict}", format_statistics(&result)));
    Report {
        lines,
        failed_command: has_failed.then(|| options.command(&arguments)),
        violated_invariant: result.violation.map(|violation| violation.invariant),
    }
}

/// Injects a deliberate bug into a model, and checks that the model checker finds the expected violation.
pub fn check_mutant<G: ModelGroup>(
    test: &MutantTest<G::Mutant, G::Bounds>,
    options: &CheckOptions<G::Bounds>,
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
        return Report {
            lines,
            failed_command: Some(options.command(&arguments)),
            violated_invariant: None,
        };
    };

    let mut lines = model.describe(&violation.states, violation.invariant);
    lines.extend(save(&model, violation, (test.name, &arguments), EngineBug::of(test), options));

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
    Report {
        lines,
        failed_command: is_unexpected.then(|| options.command(&arguments)),
        violated_invariant: Some(invariant),
    }
}

/// Saves the page of a counterexample, and its script for the simulator if the model has scripts.
/// Returns the lines that name the files. `arguments` repeat the check.
fn save<G: ModelGroup>(
    model: &G,
    violation: &Violation<G::State>,
    (name, arguments): (&str, &str),
    bug: Option<EngineBug>,
    options: &CheckOptions<G::Bounds>,
) -> Vec<String> {
    let write = |path: PathBuf, text: &str, line: &dyn Fn(String) -> String| match path
        .parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(&path, text))
    {
        Ok(()) => line(path.display().to_string()),
        Err(error) => format!("cannot save the counterexample in {}: {error}", path.display()),
    };
    let page =
        page::draw(model, violation, &format!("model {arguments}"), options.command(arguments));
    let mut lines = Vec::new();
    if !page.schedule.is_empty() {
        let mutant = bug.map(|bug| format!(" --mutant \"{}\"", bug.name_in_engine()));
        let bug = mutant.or_else(|| options.bug_argument.clone()).unwrap_or_default();
        let replay = |path| format!("replay: {} --replay {path}{bug}", Suite("sim").command());
        lines.push(write(SUITE.folder().join(format!("{name}.script")), &page.schedule, &replay));
    }
    let path = options.page.clone().unwrap_or_else(|| SUITE.folder().join(format!("{name}.html")));
    lines.push(write(path, &to_html(&[page]), &|path| format!("page: {path}")));
    lines
}

fn format_statistics<S>(result: &SearchResult<S>) -> String {
    let SearchResult { unique_states, depth, duration, .. } = result;
    format!("unique={unique_states} depth={depth} time={:.1}s", duration.as_secs_f64())
}
