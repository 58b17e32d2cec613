//! Runs a program with concurrent clients, and checks that their history is linearizable.
//!
//! At the end, one client reads every key, which reveals lost writes.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::{Client, Exchange, RequestBuilder, full_key};
use super::driver::{Capabilities, Driver, START_TIMEOUT, let_pass};
use super::linearize::linearize;
use super::program::{Program, Step};
use super::results::{Contradiction, Verdict};
use crate::core::check::history::Request;
use crate::core::check::search::SearchResult;
use crate::core::types::error::Result;

/// Runs a program. `clients` must be at least as many as the program has.
///
/// With `is_calm`, the final reads wait for the end of the current fault. They then also see a write
/// that the fault has delivered late, or has destroyed.
pub async fn run(
    driver: &Arc<dyn Driver>,
    store: &Capabilities,
    clients: &mut Vec<Client>,
    program: &Program,
    key_prefix: &str,
    is_calm: Option<watch::Receiver<bool>>,
) -> Result<Verdict> {
    let mut tasks = JoinSet::new();
    for (index, steps) in program.clients.iter().enumerate() {
        let client = clients.pop().expect("a lane has a client for each part of a program");
        let requests = RequestBuilder::new(key_prefix, index, store);
        tasks.spawn(run_steps(Arc::clone(driver), client, requests, steps.clone()));
    }
    let mut calls = Vec::new();
    for ended in tasks.join_all().await {
        let (client, own_calls) = ended?;
        clients.push(client);
        calls.extend(own_calls);
    }

    if let Some(mut is_calm) = is_calm {
        // An error means that the run has ended, and with it all faults.
        _ = is_calm.wait_for(|is_calm| *is_calm).await;
    }
    let reader = clients.last_mut().expect("a program has a client");
    let mut are_keys_readable = true;
    for key in program.written_keys() {
        match read_until_answered(reader, Request::Get(full_key(key_prefix, key))).await? {
            Some(read) => calls.push(read),
            None => {
                are_keys_readable = false;
                break;
            }
        }
    }
    Ok(judge(calls, are_keys_readable, store))
}

fn judge(mut calls: Vec<Exchange>, are_keys_readable: bool, store: &Capabilities) -> Verdict {
    calls.sort_by_key(|call| call.sent_us);

    // Any store is linearizable as long as it answers nothing.
    let writes = || calls.iter().filter(|call| call.request.is_write());
    let is_no_write_answered = writes().count() > 0 && !writes().any(Exchange::is_answered);
    match linearize(&calls, store.reports_deletes) {
        SearchResult::Linearizable if is_no_write_answered || !are_keys_readable => {
            Verdict::Undecided("the store did not answer a request".to_owned())
        }
        SearchResult::Linearizable => Verdict::Passed,
        SearchResult::Undecided(reason) => Verdict::Undecided(reason),
        SearchResult::Violated(violation) => {
            let shown = || violation.calls.iter().map(|call| call.id as usize - 1);
            let last_answer =
                |index: &usize| (calls[*index].is_answered(), calls[*index].answered_us);
            Verdict::Violated(Contradiction {
                sentence: format!("the calls are not linearizable: {}", violation.explanation),
                lines: shown().map(|index| Exchange::line(&calls, index)).collect(),
                wrong_call: shown().max_by_key(last_answer).unwrap_or(0),
                decisive_calls: shown().collect(),
                key_prefix: String::new(),
                calls,
                is_key_absent: false,
            })
        }
    }
}

async fn run_steps(
    driver: Arc<dyn Driver>,
    mut client: Client,
    mut requests: RequestBuilder,
    steps: Vec<Step>,
) -> Result<(Client, Vec<Exchange>)> {
    let ttl_ms = driver.capabilities().expiry.map_or(0, |expiry| expiry.ttl_ms);
    let mut calls = Vec::new();
    for step in &steps {
        match step {
            Step::Wait => let_pass(&*driver, ttl_ms).await,
            Step::WaitHalf => let_pass(&*driver, ttl_ms / 2).await,
            Step::ClockBack => driver.set_clock_back().await,
            // A store in this process may never block, so give the other clients a turn.
            _ => tokio::task::yield_now().await,
        }
        if let Some(request) = requests.request_for(step) {
            let call = client.call(request).await?;
            requests.remember_versions(&call.request, &call.result);
            calls.push(call);
        }
    }
    Ok((client, calls))
}

/// Repeats a read until the store has recovered from a fault. Returns None if it does not.
async fn read_until_answered(client: &mut Client, read: Request) -> Result<Option<Exchange>> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        let call = client.call(read.clone()).await?;
        if call.is_answered() {
            return Ok(Some(call));
        }
    }
    Ok(None)
}
