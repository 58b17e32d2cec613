//! Invariants that a running node asserts, and the alarm that tells its driver of a broken one.
//!
//! A broken invariant is a bug of the engine. The assertion panics, so the code that has found the
//! bug takes no further step. Before that, it sets the [`Alarm`] of its node, which stops the other
//! tasks and keeps the process from starting the node again. Any other panic sets no alarm.
//!
//! That stop is expensive, so there are two rules for a new invariant:
//! 1. No input may break it. Reject bad input of a client, a peer or a disk where it arrives.
//! 2. If applying an entry could break it, assert it only if [`is_under_test`]. Every node applies
//!    that entry, and does so again at each start.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::error::{Cause, Error};

/// Property that holds unless the engine has a bug.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Invariant {
    /// Statement of the property, by which errors and the manual name it.
    pub name: &'static str,
    /// What would go wrong without the property.
    pub reason: &'static str,
}

/// Panics unless the condition of an [`Invariant`] holds. The other arguments format what was found.
macro_rules! assert_invariant {
    ($invariant:expr, $holds:expr, $($found:tt)+) => {{
        let holds: bool = $holds;
        if !holds {
            $invariant.fail(format_args!($($found)+));
        }
    }};
}
pub(crate) use assert_invariant;

impl Invariant {
    /// Sets the alarm that watches this thread, if there is one, and panics.
    #[cold]
    #[track_caller]
    pub(crate) fn fail(&'static self, found: fmt::Arguments<'_>) -> ! {
        // The alarm comes first: the panic drops channels, and their receivers then ask it why.
        WATCHING.with_borrow(|alarm| {
            if let Some(Alarm(first)) = alarm {
                first.get_or_init(|| BrokenInvariant { invariant: self, found: found.to_string() });
            }
        });
        // The payload is text, because hooks and test harnesses print nothing else. The name has no
        // quotes, because a simulator's report would shorten it like a long value.
        panic!("broken invariant: {} ({found}); {}", self.name, self.reason);
    }
}

/// Invariant that a node has found broken.
#[derive(Debug)]
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a driver has an alarm"))]
pub(crate) struct BrokenInvariant {
    pub invariant: &'static Invariant,
    /// The values that contradict the invariant.
    found: String,
}

#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a driver has an alarm"))]
impl BrokenInvariant {
    /// Returns the error of a call on the node. Another node or process may still serve that call.
    pub fn to_error(&self) -> Error {
        Error::unavailable(format!("the node has stopped: {self}"))
            .with_cause(Cause::BrokenInvariant)
    }
}

impl fmt::Display for BrokenInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "it has broken the invariant \"{}\" ({}); report this bug of Plimsoll, and restart the \
             program",
            self.invariant.name, self.found
        )
    }
}

/// Record of the first invariant that any task of one node has broken. Clones share the record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarm(Arc<OnceLock<BrokenInvariant>>);

thread_local! {
    /// Alarm of the node whose code this thread is running.
    static WATCHING: RefCell<Option<Alarm>> = const { RefCell::new(None) };
}

#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a driver has an alarm"))]
impl Alarm {
    /// Runs `work`. If that breaks an invariant, the alarm is set before the panic begins.
    pub fn watch<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Ends the watch also after a panic, because the thread may run another node next.
        struct Restore(Option<Alarm>);

        impl Drop for Restore {
            fn drop(&mut self) {
                WATCHING.set(self.0.take());
            }
        }

        let _restore = Restore(WATCHING.replace(Some(self.clone())));
        work()
    }

    pub fn broken(&self) -> Option<&BrokenInvariant> {
        self.0.get()
    }

    /// Returns true if another clone exists, through which the alarm can still be set.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// Returns false while a deliberate bug tests another checker, such as a simulator or a model.
///
/// That checker has to see the bad step, so the node must not stop before it. Assertions that guard
/// a data structure don't ask, because the code behind them cannot go on.
pub(crate) fn checks_itself() -> bool {
    #[cfg(deliberate_bugs)]
    if crate::mutant::tests_another_checker() {
        return false;
    }
    true
}

/// Returns true in a build with debug assertions, and in a run of a simulator.
pub(crate) fn is_under_test() -> bool {
    // The feature alone says nothing: cargo also sets it for a program that is built beside a simulator.
    #[cfg(feature = "simulation")]
    if super::limits::simulated::is_running() {
        return true;
    }
    cfg!(debug_assertions)
}

/// Runs `work`, and returns the invariant that it breaks, if any. Other panics pass.
#[cfg(test)]
pub(crate) fn broken_by(work: impl FnOnce()) -> Option<&'static Invariant> {
    use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

    let alarm = Alarm::default();
    let panic = catch_unwind(AssertUnwindSafe(|| alarm.watch(work))).err()?;
    match alarm.broken() {
        Some(broken) => Some(broken.invariant),
        None => resume_unwind(panic),
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    const FIRST: Invariant = Invariant { name: "first", reason: "why" };
    const SECOND: Invariant = Invariant { name: "second", reason: "why" };

    #[test]
    fn alarm_keeps_the_first_invariant_that_its_own_work_breaks() {
        let alarm = Alarm::default();
        catch_unwind(|| alarm.watch(|| panic!("broken invariant: first"))).unwrap_err();
        catch_unwind(|| assert_invariant!(SECOND, false, "of another node")).unwrap_err();
        assert!(alarm.broken().is_none());

        let panic = catch_unwind(|| alarm.watch(|| assert_invariant!(FIRST, false, "{}", 7)));
        let message = panic.unwrap_err().downcast::<String>().unwrap();
        assert_eq!(*message, "broken invariant: first (7); why");
        catch_unwind(|| alarm.watch(|| assert_invariant!(SECOND, false, "later"))).unwrap_err();

        let error = alarm.broken().unwrap().to_error();
        assert_eq!(error.cause(), Some(Cause::BrokenInvariant));
        assert!(error.message().contains("the invariant \"first\" (7)"), "{error}");
    }
}
