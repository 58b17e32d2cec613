//! Deliberate bugs that tests activate, to prove that a check detects them.
//!
//! Only builds with `PLIMSOLL_BUGS=all` or `PLIMSOLL_BUG=FILE` contain this module.
//! `bugs/README.md` describes the bugs.

use std::cell::Cell;

/// Environment variable that names a bug for all threads that do not call [`set`].
pub const VARIABLE: &str = "PLIMSOLL_MUTANT";

#[derive(Clone, Copy)]
enum Selection {
    NoBug,
    Bug(&'static str),
    /// The thread has neither called [`set`] nor read [`VARIABLE`] yet.
    Undecided,
}

thread_local! {
    static SELECTION: Cell<Selection> = const { Cell::new(Selection::Undecided) };
}

/// Activates a bug on this thread, or none.
///
/// # Panics
/// Panics if there is no bug with this name.
pub fn set(name: Option<&str>) {
    let find = |name| LISTS.iter().copied().flatten().copied().find(|known| *known == name);
    let bug = name.map(|name| find(name).unwrap_or_else(|| panic!("no deliberate bug {name:?}")));
    SELECTION.set(bug.map_or(Selection::NoBug, Selection::Bug));
}

/// Returns true if there is a bug with this name.
#[must_use]
pub fn exists(name: &str) -> bool {
    LISTS.iter().any(|list| list.contains(&name))
}

/// Returns true if the bug is active on this thread.
#[must_use]
pub fn is_active(name: &str) -> bool {
    match SELECTION.get() {
        Selection::NoBug => false,
        Selection::Bug(active) => active == name,
        Selection::Undecided => set_from_environment().is_some_and(|active| active == name),
    }
}

/// Returns true if a bug is active that the node's own assertions must leave to another checker.
pub(crate) fn tests_another_checker() -> bool {
    if matches!(SELECTION.get(), Selection::Undecided) {
        set_from_environment();
    }
    match SELECTION.get() {
        Selection::Bug(active) => !INVARIANTS.contains(&active),
        // The simulators and models try the user's bug in a release build. In the engine's tests,
        // the assertions stay on, because some tests are about them.
        Selection::NoBug | Selection::Undecided => HAS_OWN_BUG && !cfg!(debug_assertions),
    }
}

/// Activates the bug that [`VARIABLE`] names, or none. Returns its name.
#[cold]
fn set_from_environment() -> Option<String> {
    let name = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty());
    set(name.as_deref());
    name
}
