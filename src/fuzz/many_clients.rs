//! Runs a program with concurrent clients, and checks that their history is linearizable.
//!
//! At the end, one client reads every key, which reveals lost writes. The checker has no clock: it
//! accepts that an entry with a TTL expires at any time after its write.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::client::{Client, RequestBuilder, full_key, is_answered};
use super::driver::{Driver, START_TIMEOUT};
use super::program::{Program, Step};
use super::results::Verdict;
use crate::check::history::{Call, History, Request};
use crate::check::search::{self, Limits, SearchResult};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// A program that needs more is undecided, so that it cannot hold up the run.
const SEARCH_LIMITS: Limits = Limits { states_max: 500_000, steps_max: 10_000_000 };

/// Runs a program. `clients` must be at least as many as the program has.
///
/// With `is_calm`, the final reads wait for the end of the current fault. They then also see a write
/// that the fault has delivered late, or has destroyed.
pub async fn run(
    driver: &Arc<dyn Driver>,
    clients: &mut Vec<Client>,
    program: &Program,
    key_prefix: &str,
    is_calm: Option<watch::Receiver<bool>>,
) -> Result<Verdict> {
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for (index, steps) in program.clients.iter().enumerate() {
        let client = clients.pop().expect("a lane has a client for each part of a program");
        let recorder = Recorder { client, index, started, calls: Vec::new() };
        tasks.spawn(recorder.run_steps(Arc::clone(driver), steps.clone(), key_prefix.to_owned()));
    }
    let mut recorders: Vec<_> = tasks.join_all().await.into_iter().collect::<Result<_>>()?;

    if let Some(mut is_calm) = is_calm {
        // An error means that the run has ended, and with it all faults.
        _ = is_calm.wait_for(|is_calm| *is_calm).await;
    }
    let mut are_keys_readable = true;
    for key in program.written_keys() {
        let read = Request::Get(full_key(key_prefix, key));
        are_keys_readable = are_keys_readable && recorders[0].repeat_until_answered(read).await?;
    }

    let mut calls = Vec::new();
    for recorder in recorders {
        calls.extend(recorder.calls);
        clients.push(recorder.client);
    }
    Ok(judge(calls, are_keys_readable))
}

fn judge(mut calls: Vec<Call>, are_keys_readable: bool) -> Verdict {
    calls.sort_by_key(|call| call.called_at);
    for (id, call) in (1..).zip(&mut calls) {
        call.id = id;
    }

    // Any store is linearizable as long as it answers nothing.
    let writes = || calls.iter().filter(|call| call.request.is_write());
    let is_no_write_answered =
        writes().count() > 0 && !writes().any(|call| is_answered(&call.outcome));
    let history = History { calls, ..History::default() };
    match search::check_within(&history, SEARCH_LIMITS) {
        SearchResult::Linearizable if is_no_write_answered || !are_keys_readable => {
            Verdict::Undecided("the store did not answer a request".to_owned())
        }
        SearchResult::Linearizable => Verdict::Passed,
        SearchResult::Undecided(reason) => Verdict::Undecided(reason),
        SearchResult::Violated(violation) => Verdict::Violated {
            sentence: format!("the calls are not linearizable: {}", violation.explanation),
            calls: violation.calls.iter().map(call_line).collect(),
        },
    }
}

fn call_line(call: &Call) -> String {
    let Call { id, client, called_at, request, outcome, .. } = call;
    let returned_at = call.returned_at.unwrap_or(*called_at);
    format!("call {id}, client {client}, {called_at} to {returned_at} µs: {request} -> {outcome}")
}

/// A client that records its calls.
struct Recorder {
    client: Client,
    /// Index of the client in its program.
    index: usize,
    /// Start of the program. Calls have their times in microseconds since then.
    started: Instant,
    calls: Vec<Call>,
}

impl Recorder {
    async fn run_steps(
        mut self,
        driver: Arc<dyn Driver>,
        steps: Vec<Step>,
        key_prefix: String,
    ) -> Result<Self> {
        let ttl_ms = driver.capabilities().expiry.map_or(0, |expiry| expiry.ttl_ms);
        let mut requests = RequestBuilder::new(&key_prefix, self.index, ttl_ms);
        for step in &steps {
            match step {
                Step::Wait => let_pass(&*driver, ttl_ms).await,
                Step::WaitHalf => let_pass(&*driver, ttl_ms / 2).await,
                Step::ClockBack => driver.set_clock_back().await,
                // A store in this process may never block, so give the other clients a turn.
                _ => tokio::task::yield_now().await,
            }
            if let Some(request) = requests.request_for(step) {
                let call = self.call(request).await?;
                requests.remember_versions(&call.request, &call.outcome);
            }
        }
        Ok(self)
    }

    /// Repeats a read until the store has recovered from a fault. Returns false if it does not.
    async fn repeat_until_answered(&mut self, read: Request) -> Result<bool> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_answered(&self.call(read.clone()).await?.outcome) {
            self.calls.pop();
            if Instant::now() >= deadline {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn call(&mut self, request: Request) -> Result<&Call> {
        let called_at = self.now_us();
        let outcome = self.client.call(&request).await?;
        self.calls.push(Call {
            id: 0,
            client: self.index as u32 + 1,
            node: 0,
            keyspace: Keyspace::new("fuzz")?,
            request,
            command: None,
            called_at,
            returned_at: Some(self.now_us()),
            outcome,
            label: None,
        });
        Ok(self.calls.last().expect("a call was just added"))
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}

async fn let_pass(driver: &dyn Driver, milliseconds: u64) {
    if driver.capabilities().expiry.is_some_and(|expiry| expiry.has_simulated_clock) {
        driver.advance_clock(milliseconds);
    } else {
        sleep(Duration::from_millis(milliseconds)).await;
    }
}
