//! Deliberate bugs that tests activate, to prove that a check detects them.
//!
//! Only builds with `PLIMSOLL_BUGS=all` or `PLIMSOLL_BUG=FILE` contain this module.
//! `bugs/README.md` describes the bugs.

use std::cell::Cell;

thread_local! {
    static ACTIVE: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Activates a bug on this thread, or none.
///
/// # Panics
/// Panics if there is no bug with this name.
pub fn set(name: Option<&str>) {
    let find = |name| LISTS.iter().copied().flatten().copied().find(|known| *known == name);
    ACTIVE.set(name.map(|name| find(name).unwrap_or_else(|| panic!("no deliberate bug {name:?}"))));
}

/// Returns true if the bug is active on this thread.
#[must_use]
pub fn is_active(name: &str) -> bool {
    ACTIVE.get() == Some(name)
}
