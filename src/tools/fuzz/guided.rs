//! Entry for a coverage-guided fuzzer: the target `conditional_write` in the folder `fuzz`.

use std::sync::Arc;

use super::client::Client;
use super::driver::Driver as _;
use super::drivers::PlimsollDriver;
use super::results::Verdict;
use super::{generate, one_client};

const KEY_PREFIX: &str = "fuzz-";

/// Turns any bytes into a program with one client, and runs it on a new memory store.
///
/// # Errors
/// Describes the program and its first answer that differs from the specification.
pub async fn check_fuzzer_input(mut input: &[u8]) -> Result<(), String> {
    let driver = Arc::new(PlimsollDriver::in_memory().map_err(|error| error.to_string())?);
    let store = driver.capabilities();
    let program = generate::program(&mut input, &store, 1);
    let mut client = Client::new(driver.clone(), Arc::default(), 1);

    let steps = &program.clients[0];
    let problem = match one_client::run(&*driver, &store, &mut client, steps, KEY_PREFIX).await {
        Ok(Verdict::Passed) => return Ok(()),
        Ok(Verdict::Violated(found)) => found.without_key_prefix(KEY_PREFIX).sentence,
        // A correct memory store answers every request.
        Ok(Verdict::Undecided(reason)) => reason,
        Err(error) => error.to_string(),
    };
    Err(format!("{problem}\nrepeat: plimsoll fuzz app:cache --program '{program}'"))
}
