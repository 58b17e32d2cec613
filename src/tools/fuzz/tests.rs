//! Tests programs and their judges on a memory store, with and without deliberate bugs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use fastrand::Rng;

use super::driver::{Capabilities, Connection, answer_from_value};
use super::drivers::PlimsollDriver;
use super::faults::{Fault, Injector, Proxy};
use super::{Driver, Failure, Mode, Options, Program, Promise, Promises, Run, generate};
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::error::Result;

/// Fuzzes a memory store on this thread, on which a deliberate bug may be active.
fn fuzz_memory_store(mode: Mode, duration: Duration) -> (Arc<Run>, Option<Failure>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        let driver = Arc::new(PlimsollDriver::in_memory().unwrap());
        let (duration, selected) = (Some(duration), Some(Promises::of(&[Promise::Programs])));
        let options =
            Options { duration, seed: 1, mode: Some(mode), selected, ..Options::default() };
        let run = Run::new(driver, options, &Injector::default()).unwrap();
        let failure = run.execute(&mut Injector::default()).await.unwrap().failures.pop();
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
fn concurrent_clients_reveal_a_mutant_whose_transactions_are_not_atomic() {
    crate::mutant::set(Some("failed transaction keeps earlier writes"));
    let (_, failure) = fuzz_memory_store(Mode::Many, Duration::from_secs(60));
    assert!(failure.is_some());
}

/// A slow, empty store. Its first read of the key `a` returns a value that no client wrote.
#[derive(Clone, Default)]
struct StoreWithOneWrongAnswer {
    has_read_a: Arc<AtomicBool>,
}

#[async_trait]
impl Driver for StoreWithOneWrongAnswer {
    fn capabilities(&self) -> Capabilities {
        Capabilities { parallel_programs: 1, ..Capabilities::CONDITIONS_ONLY }
    }

    async fn connect(&self, _client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Connection for StoreWithOneWrongAnswer {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let reads_a = matches!(request, Request::Get(key) if key.as_str().ends_with("-a"));
        let is_wrong = reads_a && !self.has_read_a.swap(true, Ordering::Relaxed);
        answer_from_value(request, is_wrong.then_some(7))
    }
}

#[tokio::test(start_paused = true)]
async fn shrinking_stops_after_30_seconds() {
    // The program has 60 simpler variants. Each of them passes, and takes about 1.2 s.
    let program: Program = ("get b;".repeat(59) + "get a").parse().unwrap();
    for kinds in [vec![], vec![Fault::Delay]] {
        // The store does not use the proxy, so the proxy never connects to its address.
        let proxies = vec![Proxy::start("127.0.0.1:0", None).await.unwrap()];
        let mut faults = Injector { kinds, proxies, ..Injector::default() };
        let options = Options { program: Some(program.clone()), ..Options::default() };
        let run = Run::new(Arc::new(StoreWithOneWrongAnswer::default()), options, &faults).unwrap();

        let failure = run.execute(&mut faults).await.unwrap().failures.pop().unwrap();
        assert_eq!((&failure.program, &failure.faults), (&program, &faults.kinds));
        let shrink_us = run.totals.elapsed_us.load(Ordering::Relaxed) - failure.found_after_us;
        // The last program starts before the limit, and runs to its end.
        assert!((30_000_000..31_300_000).contains(&shrink_us), "{shrink_us} µs");
    }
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

#[test]
fn every_promise_has_an_example_program() {
    assert!(Promise::all().all(|promise| promise.example().parse::<Program>().is_ok()));
}
