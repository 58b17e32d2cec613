//! `plimsoll fuzz`: tests the conditional writes of a store with [workloads and random programs](crate::fuzz).
//!
//! `setup` starts the servers and opens the store, and `report` prints the result. Every error has
//! the exit code 2, because 1 means that the store gave a wrong answer.

mod junit;
mod markdown;
mod page;
mod report;
mod servers;
mod setup;

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, interval_at};

use super::Exit;
use super::args::FuzzArgs;
use super::output;
use super::signals::StopSignal;
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::drivers::without_secrets;
use crate::tools::fuzz::faults::Network;
use crate::tools::fuzz::{Options, Promise, Promises, Run};
use junit::write_junit_error;
use markdown::{about_error, about_run, write_markdown};
use page::write_page;
use report::Report;
use setup::Setup;

const PROGRESS_INTERVAL_ON_TERMINAL: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL_IN_LOGS: Duration = Duration::from_secs(30);

/// Moves this process into a new network, if `--servers` asks for one.
pub(super) fn enter_network(args: &mut FuzzArgs) -> Result<(), Exit> {
    let Some(count) = args.servers else { return Ok(()) };
    let network = Network::enter(count.into()).map_err(|error| {
        let message = format!("--servers: {error}");
        _ = write_error_files(args, &message);
        failed_to_test(args, &message)
    })?;
    args.network = Some(Arc::new(network));
    Ok(())
}

pub async fn fuzz(args: FuzzArgs) -> Exit {
    // Write the files first, so that a run that is killed leaves no earlier result.
    if let Err(error) = write_error_files(&args, "the run did not finish") {
        return Exit::Failed(error);
    }
    let opened = tokio::select! {
        opened = Setup::open(&args) => opened,
        // Dropping the unfinished setup kills the servers that it has started.
        signal = StopSignal::received() => return Exit::Stopped(signal),
    };
    let result = match opened {
        Ok(mut setup) => {
            let result = run(&args, &mut setup).await;
            setup.close().await;
            result
        }
        Err(error) => Err(error),
    };
    result.unwrap_or_else(|error| {
        // If a file cannot be written now, the first error is the more useful one.
        _ = write_error_files(&args, error.message());
        failed_to_test(&args, error.message())
    })
}

fn write_error_files(args: &FuzzArgs, message: &str) -> Result<()> {
    write_junit_error(args, message)?;
    write_page(args, None)?;
    write_markdown(args, || about_error(message))
}

/// Returns the exit with code 2, for a store that could not be tested.
fn failed_to_test(args: &FuzzArgs, problem: &str) -> Exit {
    Exit::Failed(Error::invalid(format!("{}: {problem}", without_secrets(&args.target))))
}

async fn run(args: &FuzzArgs, setup: &mut Setup) -> Result<Exit> {
    let seed = args.seed.unwrap_or_else(|| u64::from(fastrand::u32(..)));
    let options = Options {
        duration: args.duration,
        seed,
        mode: args.mode,
        program: args.program.clone(),
        selected: (!args.promises.is_empty()).then(|| Promises::of(&args.promises)),
        not_promised: Promises::of(&args.not_promised),
    };
    let run = Run::new(Arc::clone(&setup.driver), options, &setup.faults)?;

    // The first signal lets the run remove its keys and report. A second one ends it at once.
    let mut first_signal = None;
    let second_signal = async {
        first_signal = Some(StopSignal::received().await);
        run.interrupt();
        StopSignal::received_again().await
    };
    let result = tokio::select! {
        result = run.execute(&mut setup.faults) => result.map_err(Exit::Failed),
        signal = second_signal => Err(Exit::Stopped(signal)),
        never = print_progress(&run) => match never {},
    };

    let may_keys_remain = result.is_err() || run.totals.has_leftover_keys.load(Ordering::Relaxed);
    if may_keys_remain && !setup.has_own_data() {
        output::warning(&format!(
            "keys that start with {} may remain in the store",
            run.key_prefix
        ));
    }
    let evidence = match result {
        Ok(evidence) => evidence,
        Err(Exit::Failed(error)) => return Err(error),
        Err(stopped) => return Ok(stopped),
    };
    if let Some(error) = &evidence.error {
        output::warning(&format!("the run has ended early: {error}"));
        print_server_logs(&evidence.server_logs);
    }
    let report = Report {
        args,
        seed,
        server: setup.server.as_deref(),
        operations: setup.driver.capabilities().operation_names(),
        fault_kinds: &setup.faults.kinds,
        totals: &run.totals,
        findings: Promise::all().map(|promise| evidence.finding(promise)).collect(),
        evidence,
        is_interrupted: first_signal.is_some(),
    };
    let exit = report.publish()?;
    write_markdown(args, || about_run(&report))?;
    write_page(args, Some(&report))?;
    match (exit, first_signal) {
        (Exit::Done, Some(signal)) => Ok(Exit::Stopped(signal)),
        (exit, _) => Ok(exit),
    }
}

fn print_server_logs(logs: &[String]) {
    for (number, log) in (1..).zip(logs).filter(|(_, log)| !log.is_empty()) {
        output::progress(&format!("end of the output of server {number}:\n{log}"));
    }
}

async fn print_progress(run: &Run) -> std::convert::Infallible {
    let is_terminal = std::io::stderr().is_terminal();
    let period =
        if is_terminal { PROGRESS_INTERVAL_ON_TERMINAL } else { PROGRESS_INTERVAL_IN_LOGS };
    let started = Instant::now();
    let mut ticks = interval_at(started + period, period);
    let mut steps = run.totals.progress.subscribe();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = steps.changed() => {
                output::progress(&format!("{:.0} s: {}", started.elapsed().as_secs_f64(), *steps.borrow()));
                ticks.reset();
                continue;
            }
        }
        let seconds = started.elapsed().as_secs_f64();
        let programs = run.totals.programs.load(Ordering::Relaxed);
        let faults = run.totals.faults.load(Ordering::Relaxed);
        let calls = run.totals.calls.load(Ordering::Relaxed);
        let are_programs_over = run.totals.elapsed_us.load(Ordering::Relaxed) > 0;
        output::progress(&if are_programs_over {
            format!("{seconds:.0} s: finishing")
        } else {
            format!("{seconds:.0} s: {calls} calls, {programs} programs, {faults} faults")
        });
    }
}
