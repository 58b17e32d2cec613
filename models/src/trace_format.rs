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

/// First letter in the printed name of a put.
pub const PUT_LETTER: char = 'X';

/// First letter in the printed name of a put that expires (L for lease).
pub const EXPIRING_PUT_LETTER: char = 'L';

/// First letter in the printed name of a delete (T for tombstone).
pub const DELETE_LETTER: char = 'T';
