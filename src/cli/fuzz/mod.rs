//! `plimsoll fuzz`: tests the conditional writes of a store with [random programs](crate::fuzz).
//!
//! `setup` starts the servers and opens the store, and `report` prints the result. Every error has
//! the exit code 2, because 1 means that the store gave a wrong answer.

mod junit;
mod report;
mod setup;
mod target;

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, interval_at};

use super::Exit;
use super::args::FuzzArgs;
use super::output;
use super::signals::StopSignal;
use crate::error::Result;
use crate::fuzz::{Options, Run};
use junit::write_junit_error;
use report::Report;
use setup::Setup;
use target::failed_to_test;

const PROGRESS_INTERVAL_ON_TERMINAL: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL_IN_LOGS: Duration = Duration::from_secs(30);

pub async fn fuzz(args: FuzzArgs) -> Exit {
    // Write the file first, so that a run that is killed leaves no earlier result.
    if let Err(error) = write_junit_error(&args, "the run did not finish") {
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
        // If the file cannot be written now, the first error is the more useful one.
        _ = write_junit_error(&args, error.message());
        failed_to_test(&args, error.message())
    })
}

async fn run(args: &FuzzArgs, setup: &mut Setup) -> Result<Exit> {
    let seed = args.seed.unwrap_or_else(|| u64::from(fastrand::u32(..)));
    let options =
        Options { duration: args.duration, seed, mode: args.mode, program: args.program.clone() };
    let run = Run::new(Arc::clone(&setup.driver), options)?;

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
    if may_keys_remain && args.start_commands.is_empty() {
        output::warning(&format!(
            "keys that start with {} may remain in the store",
            run.key_prefix
        ));
    }
    let failure = match result {
        Ok(failure) => failure,
        Err(Exit::Failed(error)) => return Err(error),
        Err(stopped) => return Ok(stopped),
    };
    let operations = setup.driver.capabilities().operation_names();
    let fault_kinds = &setup.faults.kinds;
    let report = Report { args, seed, operations, fault_kinds, totals: &run.totals, failure };
    match (report.publish()?, first_signal) {
        (Exit::Done, Some(signal)) => Ok(Exit::Stopped(signal)),
        (exit, _) => Ok(exit),
    }
}

async fn print_progress(run: &Run) -> std::convert::Infallible {
    let is_terminal = std::io::stderr().is_terminal();
    let period =
        if is_terminal { PROGRESS_INTERVAL_ON_TERMINAL } else { PROGRESS_INTERVAL_IN_LOGS };
    let started = Instant::now();
    let mut ticks = interval_at(started + period, period);
    loop {
        ticks.tick().await;
        let seconds = started.elapsed().as_secs_f64();
        let programs = run.totals.programs.load(Ordering::Relaxed);
        let faults = run.totals.faults.load(Ordering::Relaxed);
        let rate = programs as f64 / seconds;
        let are_programs_over = run.totals.elapsed_us.load(Ordering::Relaxed) > 0;
        output::progress(&if are_programs_over {
            format!("{seconds:.0} s: finishing")
        } else {
            format!("{seconds:.0} s: {programs} programs, {rate:.0} per second, {faults} faults")
        });
    }
}
