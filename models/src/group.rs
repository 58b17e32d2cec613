//! The interface between the command line and the models. A *group* contains the models of one protocol.

use std::fmt::{self, Debug};
use std::hash::Hash;
use std::str::FromStr;

use stateright::Model;

/// A protocol model that the model checker can run.
///
/// Each implementation provides a group of named variants, which allow different numbers of writes
/// and faults.
pub trait ModelGroup: Clone + Send + Sync + 'static
where
    Self: Model<
            State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
            Action: Clone + Debug + PartialEq + Send + Sync,
        >,
{
    /// Limits for the number of writes and faults, which keep the state space finite.
    type Bounds: Copy + FromStr<Err = String> + Sync + 'static;
    /// A deliberate bug that a test can inject into the protocol.
    type Mutant: Copy + PartialEq + Sync + 'static;

    /// All models of the protocol.
    const MODELS: &'static [NamedModel<Self::Bounds>];
    /// The conditions that must hold in every reachable state.
    const INVARIANTS: &'static [Invariant];
    /// The mutation tests. Each injects one deliberate bug, and names the invariant that the bug
    /// must violate.
    const MUTANTS: &'static [MutantTest<Self::Mutant, Self::Bounds>];

    /// Creates a model for the model checker, with a deliberate bug if `mutant` is given.
    fn for_search(mutant: Option<Self::Mutant>, bounds: Self::Bounds) -> Self;

    /// Returns a copy of this model for interactive exploration in a web browser.
    ///
    /// The copy reports every violation, not only the first one.
    fn for_browser(&self) -> Self;

    /// Formats a counterexample for printing: one line for each event, then the violated invariant.
    fn describe(&self, states: &[Self::State], violated: &str) -> Vec<String>;

    /// Returns a counterexample as a script for `cargo sim --replay`, or None if the simulator
    /// cannot run the events of this model.
    fn script(&self, _states: &[Self::State]) -> Option<String> {
        None
    }

    /// Returns what each numbered line of [`Self::describe`] changes, as node, name and value, unless
    /// the lines say that themselves.
    #[doc(hidden)]
    fn changes(&self, _states: &[Self::State]) -> Vec<Vec<(String, String, String)>> {
        Vec::new()
    }

    /// Returns the test for a deliberate bug.
    #[must_use]
    fn mutant_test(mutant: Self::Mutant) -> &'static MutantTest<Self::Mutant, Self::Bounds> {
        let test = Self::MUTANTS.iter().find(|test| test.mutant == mutant);
        test.expect("every deliberate bug has a test")
    }
}

/// A protocol model for the model checker, which the user selects by name on the command line.
#[derive(Clone, Copy, Debug)]
pub struct NamedModel<B: 'static> {
    /// Name of the model on the command line.
    pub name: &'static str,
    /// One-line description, shown by `cargo models --list`.
    pub about: &'static str,
    /// Size of the model check that runs by default.
    pub standard: SearchScope<B>,
    /// Size of the larger model check that the option `--deep` selects.
    pub deep: SearchScope<B>,
}

/// The size of a model check: how many writes and faults may happen, and how many states result.
#[derive(Clone, Copy, Debug)]
pub struct SearchScope<B> {
    /// Limits for the number of writes and faults.
    pub bounds: B,
    /// Expected number of distinct states. A mismatch reveals an unintended change to the model.
    pub unique_states: usize,
}

/// A condition that must hold in every state of a model.
#[derive(Clone, Copy, Debug)]
pub struct Invariant {
    /// Name of the invariant in the output of `cargo models`.
    pub name: &'static str,
    /// A sentence that explains the invariant to the user.
    pub meaning: &'static str,
}

/// A test that injects a deliberate bug into a model, and expects an invariant to be violated.
#[derive(Clone, Copy, Debug)]
pub struct MutantTest<M, B> {
    /// The deliberate bug.
    pub mutant: M,
    /// Name that selects this bug on the command line, with the option `--mutant`.
    pub name: &'static str,
    /// Name of the model into which this test injects its bug.
    pub model: &'static str,
    /// The rule or guarantee that the deliberate bug breaks, as `cargo models --list` prints it.
    ///
    /// For example, "rule 3" refers to a numbered rule in `docs/design/crdt.md`.
    pub weakens: &'static str,
    /// Limits for the number of writes and faults, just large enough to expose the bug.
    pub bounds: B,
    /// Expected number of events in the shortest counterexample.
    pub events: usize,
    /// Name of the invariant that the deliberate bug violates.
    pub violates: &'static str,
}

/// Returns the event that leads from the state `before` to the state `after`.
pub fn event_between<G: ModelGroup>(model: &G, before: &G::State, after: &G::State) -> G::Action {
    // A counterexample contains only states, so try each possible event.
    let mut events = Vec::new();
    model.actions(before, &mut events);
    events
        .into_iter()
        .find(|event| model.next_state(before, event.clone()).as_ref() == Some(after))
        .expect("each state of a trace follows from the one before")
}

/// Formats the last line of a counterexample: the name and the meaning of the violated invariant.
#[must_use]
pub fn violation_line(invariants: &[Invariant], violated: &str) -> String {
    let invariant = invariants.iter().find(|invariant| invariant.name == violated);
    let meaning = invariant.map_or("", |invariant| invariant.meaning);
    format!("      not {violated}: {meaning}")
}

/// Parses the model checker's limits from text such as `puts=1,deletes=1`, and stores them in
/// `bounds`.
///
/// `field_by_name` returns the field for a name. `valid_names` lists all names for the error
/// message.
///
/// # Errors
/// Fails if an assignment is malformed, has an unknown name, or sets a limit above 5.
pub fn parse_bounds<B>(
    text: &str,
    valid_names: &str,
    bounds: &mut B,
    field_by_name: FieldLookup<B>,
) -> Result<(), String> {
    // The text looks like `puts=1,deletes=2`. Each assignment sets one field of `bounds`.
    for assignment in text.split(',') {
        let error = || {
            format!("{assignment:?}: use NAME=0 to NAME={BOUND_MAX}, where NAME is {valid_names}")
        };
        let (name, value) = assignment.split_once('=').ok_or_else(error)?;
        let value: u8 = value.parse().map_err(|_| error())?;
        let field = field_by_name(bounds, name).ok_or_else(error)?;
        if value > BOUND_MAX {
            return Err(error());
        }
        *field = value;
    }
    Ok(())
}

/// Writes limits as the text that [`parse_bounds`] reads, starting from `defaults`.
///
/// Omits a limit only if it is 0 and its default is 0, so that a reader needs no list of defaults.
pub(crate) fn format_bounds<B>(
    f: &mut fmt::Formatter<'_>,
    valid_names: &str,
    mut bounds: B,
    mut defaults: B,
    field_by_name: FieldLookup<B>,
) -> fmt::Result {
    let mut assignments = Vec::new();
    for name in valid_names.split(", ").flat_map(|names| names.split(" or ")) {
        let value = *field_by_name(&mut bounds, name).expect("the name is valid");
        let default = *field_by_name(&mut defaults, name).expect("the name is valid");
        if value > 0 || default > 0 {
            assignments.push(format!("{name}={value}"));
        }
    }
    f.write_str(&assignments.join(","))
}

/// A function that returns the field of the limits `B` that has the given command-line name.
type FieldLookup<B> = for<'a> fn(&'a mut B, &str) -> Option<&'a mut u8>;

/// Largest value that the user may give to a limit of the model checker, as in `--bounds puts=5`.
const BOUND_MAX: u8 = 5;
