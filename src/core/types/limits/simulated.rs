//! Lets a simulator lower the limits of the engine, and counts how often each one is crossed.
//!
//! A short run never opens 10,000 sessions, so it would never run the code behind that limit. The
//! settings belong to the calling thread, because a simulated cluster has one thread. Other threads
//! keep the real limits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number for each limit, by the name of its constant. A duration is in milliseconds.
pub type ByLimit = BTreeMap<&'static str, u64>;

#[derive(Default)]
struct Simulation {
    lowered: ByLimit,
    crossings: ByLimit,
}

thread_local! {
    static SIMULATION: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// Replaces the given limits on this thread, and starts to count the crossings of all limits.
pub fn start(lowered: ByLimit) {
    SIMULATION.set(Some(Simulation { lowered, ..Simulation::default() }));
}

/// Restores the real limits on this thread, and returns how often each was crossed.
pub fn finish() -> ByLimit {
    SIMULATION.take().unwrap_or_default().crossings
}

/// Returns true between [`start`] and [`finish`] on this thread.
pub(crate) fn is_running() -> bool {
    SIMULATION.with_borrow(Option::is_some)
}

/// Returns the value that a limit has on this thread.
pub fn value<T: Limit>(name: &str, real: T) -> T {
    let lowered = SIMULATION.with_borrow(|it| it.as_ref()?.lowered.get(name).copied());
    lowered.map_or(real, T::from_number)
}

pub(crate) fn count(name: &'static str) {
    SIMULATION.with_borrow_mut(|simulation| {
        if let Some(simulation) = simulation {
            *simulation.crossings.entry(name).or_default() += 1;
        }
    });
}

/// Type of a limit.
pub trait Limit {
    /// Converts a number of [`ByLimit`].
    fn from_number(number: u64) -> Self;
}

impl Limit for u64 {
    fn from_number(number: u64) -> Self {
        number
    }
}

impl Limit for u32 {
    fn from_number(number: u64) -> Self {
        number.try_into().expect("a lowered limit is small")
    }
}

impl Limit for usize {
    fn from_number(number: u64) -> Self {
        number.try_into().expect("a lowered limit is small")
    }
}

impl Limit for Duration {
    fn from_number(number: u64) -> Self {
        Self::from_millis(number)
    }
}
