//! Framework for tests with deliberate bugs (*mutants*).
//!
//! The caller passes a function that runs checks. The checks must find every bug in a list, and
//! must pass without a bug.
#![allow(dead_code, reason = "each test program uses a part")]

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, PoisonError};

use plimsoll::mutant;

/// Source file and message of a panic.
#[derive(Debug)]
pub struct Panic {
    pub file: String,
    pub message: String,
}

impl Panic {
    /// Returns true if an assertion of the engine failed, not one of the tests.
    pub fn is_in_engine(&self) -> bool {
        // The engine with mutants is compiled from a copy.
        self.file.contains("/out/src/")
    }
}

/// Asserts that the checks find every mutant and pass without one. Prints what found each.
///
/// `first_failure` runs the checks and returns a description of the first failure, or None.
pub fn all_are_caught(mutants: &[&str], first_failure: impl Fn() -> Option<String>) {
    let (mut survivors, mut without) = (Vec::new(), None);
    quietly(|| {
        println!("mutant                                                   caught by");
        for name in mutants {
            match with(Some(name), &first_failure) {
                Some(how) => println!("{name:<55}  {how}"),
                None => survivors.push(name),
            }
        }
        without = with(None, &first_failure);
    });
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
    assert_eq!(without, None, "caught though there is no mutant");
}

/// Runs a function with a mutant enabled, or without one.
pub fn with<T>(name: Option<&str>, run: impl FnOnce() -> T) -> T {
    mutant::set(name);
    let result = run();
    mutant::set(None);
    result
}

/// Runs a function in which panics are expected, without printing them. Only one such function runs
/// at a time.
///
/// Panics of other tests are printed as always.
pub fn quietly(run: impl FnOnce()) {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let this_thread = std::thread::current().id();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if std::thread::current().id() != this_thread {
            return print(info);
        }
        let file = info.location().map_or(String::new(), |place| place.file().to_owned());
        let message = info.payload_as_str().unwrap_or_default().to_owned();
        LAST.set(Some(Panic { file, message }));
    }));
    run();
    drop(std::panic::take_hook());
}

/// Runs a function and returns its result or its panic. Works only within [`quietly`].
pub fn caught<T>(run: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|_| LAST.take().expect("the hook has seen it"))
}

static ALONE: Mutex<()> = Mutex::new(());

thread_local! {
    static LAST: RefCell<Option<Panic>> = const { RefCell::new(None) };
}
