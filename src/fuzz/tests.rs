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
fn every_mutant_of_conditional_writes_is_caught() {
    const BUGS: [&str; 8] = [
        "absent condition sees an expired entry",
        "condition compares revisions only",
        "delete finds an expired entry",
        "expired rows count towards the page limit",
        "expiry index keeps the old deadline",
        "failed transaction keeps earlier writes",
        "overwriting keeps the old deadline",
        "page starts at the cursor",
    ];
    let failure_with = |bug, mode| {
        crate::mutant::set(Some(bug));
        let (_, failure) = fuzz_memory_store(mode, Duration::from_secs(10));
        crate::mutant::set(None);
        failure.unwrap_or_else(|| panic!("not caught: {bug}"))
    };
    for bug in BUGS {
        let Failure { program, sentence, .. } = failure_with(bug, Mode::One);
        println!("{bug}: {program}: {sentence}");
        assert!(program.step_count() <= 6, "{bug}: {program}");
    }
    failure_with("failed transaction keeps earlier writes", Mode::Many);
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
