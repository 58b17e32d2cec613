//! Formatting that the printed traces of all models share.

/// Formats one line of a trace: the number of the step, followed by its description.
pub fn step_line(step: usize, description: &str) -> String {
    format!("{step:>4}  {}", description.trim_end())
}

/// Formats names as a set, such as `{a b}`.
pub fn format_set(names: impl Iterator<Item = String>) -> String {
    let names: Vec<_> = names.collect();
    format!("{{{}}}", names.join(" "))
}

/// Step number of the first line of a trace, which describes the initial state.
pub const INITIAL_STEP: usize = 0;

/// Letter that marks a put in a printed counterexample: `X1` is the first write, and a put.
pub const PUT_LETTER: char = 'X';

/// Letter that marks an expiring put in a printed counterexample, as in `L1` (L for lease).
pub const EXPIRING_PUT_LETTER: char = 'L';

/// Letter that marks a delete in a printed counterexample, as in `T2` (T for tombstone).
pub const DELETE_LETTER: char = 'T';
