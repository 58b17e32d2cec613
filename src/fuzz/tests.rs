//! Tests programs and their judges on a memory store, with and without deliberate bugs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;

use super::drivers::PlimsollDriver;
use super::faults::Injector;
use super::{Driver as _, Failure, Mode, Options, Program, Run, generate};

/// Fuzzes a memory store on this thread, on which a deliberate bug may be active.
fn fuzz_memory_store(mode: Mode, duration: Duration) -> (Arc<Run>, Option<Failure>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        let driver = Arc::new(PlimsollDriver::in_memory().unwrap());
        let options = Options { duration, seed: 1, mode: Some(mode), program: None };
        let run = Run::new(driver, options).unwrap();
        let failure = run.execute(&mut Injector::default()).await.unwrap();
        (run, failure)
    })
}

#[test]
fn correct_store_passes_in_both_modes() {
    for mode in [Mode::One, Mode::Many] {
        let (run, failure) = fuzz_memory_store(mode, Duration::from_millis(500));
        assert!(failure.is_none(), "{failure:?}");
        assert!(run.totals.programs.load(Ordering::Relaxed) > 0);
        assert_eq!(run.totals.undecided.load(Ordering::Relaxed), 0);
    }
}

#[cfg(deliberate_bugs)]
#[test]
fn concurrent_clients_reveal_a_transaction_that_is_not_atomic() {
    crate::mutant::set(Some("failed transaction keeps earlier writes"));
    let (_, failure) = fuzz_memory_store(Mode::Many, Duration::from_secs(60));
    assert!(failure.is_some());
}

#[test]
fn random_program_is_parsed_from_its_text() {
    let store = PlimsollDriver::in_memory().unwrap().capabilities();
    let mut rng = Rng::with_seed(1);
    for client_count in (1..=4).cycle().take(500) {
        let program = generate::program(&mut rng, &store, client_count);
        assert_eq!(program.to_string().parse(), Ok(program));
    }
}

#[test]
fn invalid_program_is_rejected_with_the_cause() {
    let too_long = "get a;".repeat(101);
    for (text, cause) in [
        ("", "0 steps"),
        ("get a ||", "0 steps"),
        (&too_long, "101 steps"),
        ("get a|get a|get a|get a|get a", "5 clients"),
        ("get z", "\"get z\" is not a step"),
        ("check a if-absent", "not a step"),
        ("delete a if-absent", "not a step"),
        ("transact put a, delete a", "not a step"),
        ("transact", "not a step"),
        ("list 0", "not a step"),
    ] {
        let error = text.parse::<Program>().unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}
