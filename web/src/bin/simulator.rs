//! `simulator.wasm`: runs one seed of `cargo sim`. `js/simulator.js` is the other side.
#![no_main]

use plimsoll::error::Error;
use plimsoll_sim::runner::{self, Job, RunOptions};
use plimsoll_sim::scenario::Scenario;
use plimsoll_web::fields;

/// Lists the scenarios. The results are their names.
#[unsafe(no_mangle)]
pub extern "C" fn scenario_names() -> bool {
    fields::run_operation(|_, results| {
        for scenario in Scenario::all() {
            results.push(Some(scenario.name));
        }
        Ok(())
    })
}

/// Runs one seed. The arguments are the name of the scenario and the seed, both as text.
///
/// The results are the hash of the run, its steps, its simulated milliseconds, and the violation of
/// a promise if there is one.
#[unsafe(no_mangle)]
pub extern "C" fn simulate() -> bool {
    fields::report_panics();
    fields::run_operation(|arguments, results| {
        let name = arguments.optional_text().unwrap_or_default();
        let scenario = Scenario::named(&name).ok_or_else(|| unknown_scenario(&name))?;
        let seed = arguments.optional_text().unwrap_or_default();
        let seed = seed.parse().map_err(|_| {
            Error::invalid(format!("seed must be a whole number from 0 to 2^64 - 1, not {seed}"))
        })?;

        let report =
            runner::run(&Job::Seed { scenario, seed, nodes: None }, &RunOptions::default());
        results.push(Some(format!("{:016x}", report.hash)));
        results.push_number(report.steps.try_into().ok());
        results.push_number(report.simulated.as_millis().try_into().ok());
        results.push(report.result.err().map(|violation| violation.to_string()));
        Ok(())
    })
}

fn unknown_scenario(name: &str) -> Error {
    let names: Vec<_> = Scenario::all().iter().map(|scenario| scenario.name).collect();
    Error::invalid(format!("unknown scenario {name:?}; use one of {}", names.join(", ")))
}

getrandom::register_custom_getrandom!(fill_with_zeros);

/// Serves raft-rs, which draws a random election timeout. The node replaces that timeout by one
/// from the seed, so these numbers have no effect.
fn fill_with_zeros(bytes: &mut [u8]) -> Result<(), getrandom::Error> {
    bytes.fill(0);
    Ok(())
}
