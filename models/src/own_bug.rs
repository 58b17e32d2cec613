//! `--bug FILE`: checks whether a model catches a bug that the user has written.
//!
//! The program builds itself again with the bug, as `cargo sim --bug` does, and the new build
//! searches the models. Only a violated invariant or a panic counts as a catch. Almost any change
//! of the engine alters the number of states, so that number proves nothing here.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use crate::bug_file::rebuild::{OwnBug, Program, argument};
use crate::check::{CheckOptions, Report, SUITE, ShowProgress, check_model};
use crate::group::{ModelGroup, NamedModel};

const PROGRAM: Program = Program {
    suite: SUITE,
    package: "plimsoll-models",
    main_file: "models/src/main.rs",
    cargo_config: None,
};

/// The search for the user's bug. Its copies share their result.
#[derive(Clone, Debug)]
pub struct Trial {
    pub bug: Arc<OwnBug>,
    /// What the bug has done to the first model that caught it.
    catch: Arc<OnceLock<String>>,
}

impl Trial {
    /// Reads the bug file, and checks that its changes apply to the sources.
    pub fn load(path: &Path) -> Result<Self, String> {
        Ok(Self { bug: Arc::new(OwnBug::load(PROGRAM, path)?), catch: Arc::default() })
    }

    /// Searches a model, unless another model has caught the bug.
    pub fn check<G: ModelGroup>(
        &self,
        model: &NamedModel<G::Bounds>,
        options: &CheckOptions<G::Bounds>,
        show_progress: ShowProgress<'_>,
    ) -> Report {
        if self.is_caught() {
            return Report::default();
        }
        // Only the models of Raft treat a panic of the engine as a state.
        let check = AssertUnwindSafe(|| check_model::<G>(model, options, show_progress));
        let Ok(report) = catch_unwind(check) else {
            self.catch.get_or_init(|| format!("causes a panic in the model {}", model.name));
            return Report::default();
        };
        if let Some(invariant) = report.violated_invariant {
            let name = model.name;
            self.catch.get_or_init(|| {
                format!("violates the invariant {invariant:?} in the model {name}")
            });
        }
        report
    }

    pub fn is_caught(&self) -> bool {
        self.catch.get().is_some()
    }

    /// Reports whether a model has caught the bug and, if not, which command to try next.
    pub fn verdict(&self) -> String {
        let path = self.bug.path.display();
        if let Some(catch) = self.catch.get() {
            return format!("Caught: {path} {catch}.");
        }

        let reason = self.bug.describe_uncompiled_files();
        let summary = if !self.bug.affects_program() {
            format!("{reason}, so no model can find {path}")
        } else if self.bug.uncompiled_files.is_empty() {
            format!("{path} violates no invariant within these bounds")
        } else {
            format!(
                "{path} violates no invariant within these bounds. Part of the bug has no effect: {reason}"
            )
        };
        format!("Not caught: {summary}.\ntry the simulator: cargo sim{}", argument(&self.bug.path))
    }
}

#[cfg(test)]
mod tests {
    use stateright::{Model, Property};

    use super::*;
    use crate::cluster::Bounds;
    use crate::group::{Invariant, MutantTest, SearchScope};

    /// Counts up to `timeouts`. The number 3 violates its invariant, and a bound of 5 makes it panic.
    #[derive(Clone)]
    struct Counter(u8);

    impl Model for Counter {
        type State = u8;
        type Action = ();

        fn init_states(&self) -> Vec<u8> {
            vec![0]
        }

        fn actions(&self, count: &u8, events: &mut Vec<()>) {
            events.extend((*count < self.0).then_some(()));
        }

        fn next_state(&self, count: &u8, (): ()) -> Option<u8> {
            assert!(self.0 < 5, "the engine panics");
            Some(count + 1)
        }

        fn properties(&self) -> Vec<Property<Self>> {
            vec![
                Property::always("small", |_, count| *count < 3),
                Property::sometimes("it counts twice", |_, count| *count == 2),
            ]
        }
    }

    impl ModelGroup for Counter {
        type Bounds = Bounds;
        type Mutant = ();

        const MODELS: &'static [NamedModel<Bounds>] = &[];
        const INVARIANTS: &'static [Invariant] = &[];
        const MUTANTS: &'static [MutantTest<(), Bounds>] = &[];

        fn for_search(_: Option<()>, bounds: Bounds) -> Self {
            Self(bounds.timeouts)
        }

        fn for_browser(&self) -> Self {
            self.clone()
        }

        fn describe(&self, _: &[u8], violated: &str) -> Vec<String> {
            vec![violated.to_owned()]
        }
    }

    fn verdict_of_counter(timeouts: u8) -> String {
        let folder = tempfile::tempdir().unwrap();
        let bounds = Bounds { timeouts, ..Bounds::NO_EVENTS };
        let scope = SearchScope { bounds, unique_states: 1_000 };
        let model = NamedModel { name: "counter", about: "", standard: scope, deep: scope };
        let options = CheckOptions {
            is_deep: false,
            bounds: None,
            bounds_argument: String::new(),
            bug_argument: Some(String::new()),
            threads: 1,
            page: Some(folder.path().join("page.html")),
        };
        let trial = Trial::load(Path::new("../sim/example.bug")).unwrap();
        trial.check::<Counter>(&model, &options, &|_| {});
        trial.verdict()
    }

    #[test]
    fn violation_or_panic_catches_the_bug() {
        let start = "Caught: ../sim/example.bug";
        let violation = format!("{start} violates the invariant \"small\" in the model counter.");
        assert_eq!(verdict_of_counter(3), violation);
        assert_eq!(verdict_of_counter(5), format!("{start} causes a panic in the model counter."));
    }

    #[test]
    fn other_number_of_states_or_missed_situation_does_not_catch_the_bug() {
        for timeouts in [2, 1] {
            let verdict = verdict_of_counter(timeouts);
            assert!(verdict.starts_with("Not caught: ../sim/example.bug violates no"), "{verdict}");
        }
    }
}
