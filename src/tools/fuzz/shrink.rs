//! Shortens a failed program: removes one part at a time, as long as it violates the same promise.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::blame::blame;
use super::lane::Lane;
use super::program::{Action, Program, Step, Write};
use super::results::{Failure, Verdict};

/// Time after which shrinking starts no further program.
pub const SHRINK_TIME: Duration = Duration::from_secs(30);
/// Number of runs after which a concurrent program counts as correct. A race may need luck.
const CONCURRENT_ATTEMPTS: usize = 40;
/// Limits of the runs that show how often the shortest program fails.
const REPEATS: u32 = 20;
const REPEAT_TIME: Duration = Duration::from_secs(1);

/// Returns the shortest failure that it finds until the deadline, without faults.
pub async fn shrink(
    lane: &mut Lane,
    mut failure: Failure,
    deadline: Instant,
    is_interrupted: &AtomicBool,
) -> Failure {
    let has_time = || Instant::now() < deadline && !is_interrupted.load(Ordering::Relaxed);
    let mut candidates = simpler_programs(&failure.program);
    if !failure.faults.is_empty() {
        // The same program without faults is simpler too.
        candidates.push(failure.program.clone());
    }
    while let Some(candidate) = candidates.pop() {
        let attempts = if candidate.has_one_client() { 1 } else { CONCURRENT_ATTEMPTS };
        for _ in (0..attempts).take_while(|_| has_time()) {
            // An error must not hide the failure that is already known.
            let Ok(verdict) = lane.run(&candidate, false).await else { return failure };
            if let Verdict::Violated(contradiction) = verdict {
                let blamed = blame(&contradiction, &[]);
                if blamed == blame(&failure.contradiction, &[]) {
                    // Without its faults, a failure may show a promise that they have hidden.
                    let promise =
                        if lane.store.promises.has(blamed) { blamed } else { failure.promise };
                    candidates = simpler_programs(&candidate);
                    let (faults, events) = (Vec::new(), Vec::new());
                    failure = Failure {
                        promise,
                        program: candidate,
                        contradiction,
                        faults,
                        events,
                        ..failure
                    };
                }
                break;
            }
        }
    }
    failure
}

/// Runs a program that fails without faults again, and says how often it fails.
pub async fn frequency(lane: &mut Lane, failure: &Failure, deadline: Instant) -> Option<String> {
    let deadline = deadline.min(Instant::now() + REPEAT_TIME);
    let (mut runs, mut failures) = (0, 0);
    while runs < REPEATS && Instant::now() < deadline {
        let verdict = lane.run(&failure.program, false).await.ok()?;
        runs += 1;
        failures += u32::from(matches!(verdict, Verdict::Violated(_)));
    }
    (runs > 0).then(|| format!("a program, and {failures} of {runs} further runs of it"))
}

/// Simplifies a program in a random number of places. Returns None if no simpler program exists.
pub fn random_simpler_program(rng: &mut Rng, program: &Program) -> Option<Program> {
    let mut simpler = rng.choice(simpler_programs(program))?;
    for _ in 0..rng.usize(..2 * program.step_count()) {
        simpler = rng.choice(simpler_programs(&simpler)).unwrap_or(simpler);
    }
    Some(simpler)
}

/// Returns true if no simpler program exists.
pub fn is_minimal(program: &Program) -> bool {
    simpler_programs(program).is_empty()
}

/// Returns the programs that are simpler in one place, with the largest gains last.
fn simpler_programs(program: &Program) -> Vec<Program> {
    let mut simpler = Vec::new();
    for (client, steps) in program.clients.iter().enumerate() {
        for (position, step) in steps.iter().enumerate() {
            for simpler_step in simpler_steps(step) {
                let mut copy = program.clone();
                copy.clients[client][position] = simpler_step;
                simpler.push(copy);
            }
        }
    }
    for (client, steps) in program.clients.iter().enumerate() {
        for position in (0..steps.len()).filter(|_| steps.len() > 1) {
            let mut copy = program.clone();
            copy.clients[client].remove(position);
            simpler.push(copy);
        }
    }
    for client in (0..program.clients.len()).filter(|_| !program.has_one_client()) {
        let mut copy = program.clone();
        copy.clients.remove(client);
        simpler.push(copy);
    }
    simpler.retain(Program::has_request);
    simpler
}

fn simpler_steps(step: &Step) -> Vec<Step> {
    match step {
        Step::Write(write) => simpler_writes(*write).map(Step::Write).collect(),
        Step::Transact(writes) => simpler_transactions(writes),
        Step::WaitHalf => vec![Step::Wait],
        Step::Get(_) | Step::List { .. } | Step::Retry | Step::Wait | Step::ClockBack => Vec::new(),
    }
}

fn simpler_transactions(writes: &[Write]) -> Vec<Step> {
    let mut simpler = Vec::new();
    for (position, write) in writes.iter().enumerate() {
        for simpler_write in simpler_writes(*write) {
            let mut copy = writes.to_vec();
            copy[position] = simpler_write;
            simpler.push(Step::Transact(copy));
        }
        if writes.len() > 1 {
            simpler.push(Step::Transact([&writes[..position], &writes[position + 1..]].concat()));
        }
        if write.action != Action::Check {
            simpler.push(Step::Write(*write));
        }
    }
    simpler
}

/// Returns the write without its condition, and the write without its TTL.
fn simpler_writes(write: Write) -> impl Iterator<Item = Write> {
    let action_without_ttl = if write.action.is_put() { Action::Put } else { write.action };
    let variants =
        [Write { condition: None, ..write }, Write { action: action_without_ttl, ..write }];
    variants.into_iter().filter(move |variant| *variant != write && variant.is_valid())
}
