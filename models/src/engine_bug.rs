//! Activates one of the engine's deliberate bugs, for the models that run the engine's own code.
//!
//! The bugs are in the repository's folder `bugs`. The engine contains them only if it is built with
//! `PLIMSOLL_BUGS=all`, which `cargo models` sets.

use std::cell::Cell;

use crate::group::MutantTest;

/// The value of [`MutantTest::weakens`] for all bugs of the engine.
const ENGINE: &str = "the engine";

thread_local! {
    static ACTIVE: Cell<Option<EngineBug>> = const { Cell::new(None) };
}

/// A deliberate bug of the engine, by the name of its file, such as `log-time-goes-back`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineBug(pub &'static str);

impl EngineBug {
    /// True if this build of the engine contains the deliberate bugs.
    pub const ARE_BUILT: bool = cfg!(deliberate_bugs);

    /// Makes `bug` the only active bug on this thread.
    ///
    /// The model checker has threads of its own, so a model calls this before each use of the engine.
    pub fn activate(bug: Option<Self>) {
        if ACTIVE.replace(bug) == bug {
            return;
        }
        #[cfg(deliberate_bugs)]
        plimsoll::mutant::set(bug.map(Self::name_in_engine).as_deref());
        #[cfg(not(deliberate_bugs))]
        panic!("the engine contains no bugs; build it with PLIMSOLL_BUGS=all");
    }

    /// Returns the engine's bug that a test activates, or None if the mutant changes a model's own code.
    pub fn of<M, B>(test: &MutantTest<M, B>) -> Option<Self> {
        (test.weakens == ENGINE).then_some(Self(test.name))
    }

    /// Returns the name that `cargo sim --mutant` accepts.
    #[must_use]
    pub fn name_in_engine(self) -> String {
        self.0.replace('-', " ")
    }

    /// Returns a test that expects this bug to violate `invariant` in `model`, after `events` events.
    pub const fn violates<B>(
        self,
        invariant: &'static str,
        model: &'static str,
        bounds: B,
        events: usize,
    ) -> MutantTest<Self, B> {
        let (name, weakens) = (self.0, ENGINE);
        MutantTest { mutant: self, name, model, weakens, bounds, events, violates: invariant }
    }
}
