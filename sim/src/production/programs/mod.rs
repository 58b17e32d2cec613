//! The scenario `programs`: processes call `Plimsoll::open`, and then only the public `StoreHandle`.
//!
//! Several share one data folder, alone or as a node of a cluster of three. Each module imports only
//! those that come after it in this list:
//! - `scenes` play before and after the history, and `faults` hit the programs during it.
//! - `lifetime` starts and ends a program. Its tasks are `quota`, `own_keys`, `counters`, `calls`, `scans`, `watches`
//!   and `locks`.
//! - `program` has the checks of each call.
//! - `state` is what all share, and the `ledger` what the nodes have applied.
//! - `computers` and their `files` replace the operating system.

mod calls;
mod computers;
mod counters;
mod faults;
mod files;
mod ledger;
mod lifetime;
mod locks;
mod own_keys;
mod program;
mod quota;
mod scans;
mod scenes;
mod state;
mod watches;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::time::{sleep, timeout};
use plimsoll::client::Client;
use tokio::sync::mpsc::unbounded_channel;

use super::event_log::{EventKind, EventLog};
use super::faults::{FaultKind, FaultRates};
use super::proxy::{
    OPERATOR, PROXY_IP, client_listen_address, client_proxy_address, member_listen_address,
    member_proxy_address,
};
use super::remote_clients::client_options;
use super::removals::accept_loss_until_replaced;
use super::report::{Report, simulate};
use super::runtime::{now, spawn_in};
use super::schedule::{Fault, Schedule};
use crate::faults::Rates;
use crate::limits;
use crate::panics;
use crate::promises::{LINEARIZABLE, PROGRAMS_ARE_SERVED, Violation};
use crate::report::text::Replacements;
use crate::rng::Rng;
use crate::scenario::{Plan, Scenario};
use crate::world::{Summary, Workload as _};
use computers::REMOTE;
use faults::Faults;
use program::{Program, SECOND};
use state::{Kind, Shared};

const SEED_SALT: u64 = 0x7072_6f67;
const TIME_SLOT: Duration = Duration::from_millis(100);
/// Time after the recovery for which the programs go on, and no call may fail.
const CALM_TIME: Duration = Duration::from_secs(14);
/// Number of times that a sole node changes its process beside a paused program, after the other faults.
const TAKEOVERS: u32 = 4;
/// Number of slots for which a guest or a reader may keep the folder without a break.
const VISIT_SLOTS_MAX: u32 = 30;

struct Run {
    shared: Arc<Shared>,
    faults: Faults,
    /// Number of slots for which each seat has had the folder.
    visits: Vec<u32>,
}

/// Runs one seed or schedule. Like each run, it needs a new thread.
pub(super) fn run(schedule: &Schedule, event_log: EventLog) -> Report {
    let (seed, plan) = (schedule.seed, draw_plan(schedule));
    let mut shared = None;
    let (result, finish) = simulate(seed, &plan, limits::PROGRAMS, async {
        let shared = shared.insert(Shared::new(plan.clone(), seed ^ SEED_SALT, event_log));
        let visits = vec![0; shared.plan.clients as usize];
        Run { faults: Faults::new(shared), shared: Arc::clone(shared), visits }
            .simulate(schedule)
            .await
    });
    let shared = shared.expect("the setup does not panic");
    let computer = panics::last_panicked_process().and_then(|it| shared.computers.computer_of(it));
    let result = result.unwrap_or_else(|panic| Err(panics::violation(&*panic, computer)));

    let state = &mut *shared.lock();
    let result = result.and_then(|summary| state.steps.finish().map(|()| summary));
    let (end, violation) = (state.event_log.last_time(), result.as_ref().err());
    let is_of_history = violation.is_some_and(|it| it.name == LINEARIZABLE.name);
    let page = state.event_log.recording.take().map(|recording| {
        let calls = is_of_history.then(|| state.clients.contradiction()).flatten();
        recording.into_page(
            violation,
            Some(end).filter(|_| !is_of_history),
            calls,
            &Replacements::default(),
        )
    });
    let (duration_ms, faults) = (Some(plan.duration_ms), Some(state.faults.clone()));
    let mut report = Report {
        schedule: Schedule { duration_ms, faults, ..schedule.clone() },
        page,
        meetings: std::mem::take(&mut state.meetings),
        steps: end.step,
        hash: state.event_log.hash(),
        simulated_time: Duration::from_micros(end.at_us),
        ..Report::of(result)
    };
    state.faults.iter().for_each(|it| *report.fault_counts.entry(it.kind).or_default() += 1);
    state.free_large_buffers(&plan);
    finish(report)
}

fn draw_plan(schedule: &Schedule) -> Plan {
    let mut plan = Scenario::custom("programs", "", Rates::none()).plan(schedule.seed, None);
    let mut rng = Rng::for_purpose(schedule.seed, SEED_SALT);
    (plan.nodes, plan.watches) = (rng.pick(&[1, 1, 3]), 0);
    (plan.ttl_percent, plan.ttl_ms_max) = (rng.pick(&[10, 50]), rng.pick(&[500, 8_000]));
    (plan.snapshot_threshold, plan.segment_bytes) = (rng.pick(&[16, 128]), 16 * 1_024);
    plan.duration_ms = schedule.duration_ms.unwrap_or(plan.duration_ms);
    plan
}

impl Run {
    async fn simulate(mut self, schedule: &Schedule) -> Result<Summary, Violation> {
        let [mut rng, mut fault_rng] =
            [1, 2].map(|it| Rng::for_purpose(schedule.seed, SEED_SALT + it));
        let is_cluster = self.shared.is_cluster();
        if is_cluster {
            self.start_proxy();
            self.shared.excuse(Duration::ZERO, |_| true);
        } else if rng.chance(400_000) {
            self.play(Program::step_the_clock).await?;
        }

        let rates = FaultRates::draw_for_programs(&mut fault_rng);
        for slot in 1..=self.shared.plan.duration_ms / 100 {
            self.run_slot().await?;
            let hosts = if is_cluster { &[0, 0, 0, 1, 2, REMOTE][..] } else { &[0] };
            let kinds = rates.draw_faults(&mut fault_rng).into_iter();
            let drawn = kinds.map(|kind| Fault {
                slot,
                kind,
                host: fault_rng.pick(hosts),
                seed: fault_rng.next(),
            });
            let drawn = drawn.collect();
            let due =
                schedule.faults.as_ref().unwrap_or(&drawn).iter().filter(|it| it.slot == slot);
            for &fault in due {
                match fault.kind {
                    FaultKind::EmptyFounder => self.return_empty(fault).await?,
                    _ => self.faults.begin(fault),
                }
            }
        }
        self.recover().await?;
        self.faults.begin_lasting(&mut rng);
        self.run_for(self.shared.recovery_time() + CALM_TIME).await?;
        for _ in 0..TAKEOVERS {
            if self.faults.close_beside_a_pause() {
                self.run_for(3 * SECOND).await?;
            }
        }

        self.end_all_programs().await;
        if !is_cluster {
            self.play(Program::list_and_watch).await?;
            self.play(Program::share_a_lock).await?;
            self.play(Program::inherit_a_lock).await?;
            self.play(Program::take_things_away).await?;
            if rng.chance(250_000) {
                self.play(Program::fill_the_disk).await?;
            }
        } else if rng.chance(700_000) && !self.shared.lock().ledger.had_wrong_clock {
            self.play(Program::write_on_both_sides).await?;
        }
        let mut state = self.shared.lock();
        state.event_log.add(None, EventKind::Major, format_args!("end of the run"));
        state.ledger.check_up_to(u64::MAX)?;
        let hint = "this check knows no deadlines: if an entry has expired, the call that still finds it is the wrong one";
        state.clients.finish().map_err(|violation| violation.with_details(hint))
    }

    /// Lets a member return as an empty founder, and then replaces it.
    ///
    /// No other fault begins meanwhile, because a founder that nobody contacts is allowed to serve.
    async fn return_empty(&mut self, fault: Fault) -> Result<(), Violation> {
        if !self.shared.is_cluster() || fault.host >= REMOTE {
            return Ok(());
        }
        let mut rng = Rng::new(fault.seed);
        let [downtime, length] =
            [(1, 3_000), (6_000, 9_000)].map(|it| Duration::from_millis(rng.between(it.0, it.1)));
        // The schedule needs this fault also if the run fails while it waits.
        self.faults.announce(fault, &format!(" for {length:?}, once the other faults are over"));
        self.shared.lock().expects_founder = true;
        self.recover().await?;
        self.shared.lock().expects_founder = false;
        self.shared.lock().fault_ends.insert(fault.kind, now() + length);
        self.shared.lock().founder = Some(fault.host);
        self.faults.erase(fault.host, downtime);
        self.run_for(length).await?;
        self.shared.lock().founder = None;
        self.faults.erase(fault.host, Duration::ZERO);

        // The cluster has a durable store, so the new node waits for the operator.
        if let Some(&lost) = self.shared.lock().members.get(&fault.host) {
            let operator = Client::new(client_options(OPERATOR, REMOTE));
            let process = self.shared.computers.create_process(REMOTE);
            spawn_in(process, accept_loss_until_replaced(operator, lost));
        }
        Ok(())
    }

    /// Waits until a cluster exists and has its members back, so that it can spare one.
    async fn recover(&mut self) -> Result<(), Violation> {
        while self.shared.lock().seats.iter().any(|seat| now() < seat.excused_until) {
            self.run_slot().await?;
        }
        Ok(())
    }

    async fn run_for(&mut self, length: Duration) -> Result<(), Violation> {
        let end = now() + length;
        while now() < end {
            self.run_slot().await?;
        }
        Ok(())
    }

    fn start_proxy(&self) {
        let process = Handle::current().create_node().ip(PROXY_IP).build().id();
        for it in 0..REMOTE {
            let members = (member_proxy_address(it, 0), member_listen_address(it));
            for (from, to) in [members, (client_proxy_address(it), client_listen_address(it))] {
                spawn_in(
                    process,
                    self.shared.computers.proxy.clone().accept_connections(it, from, to),
                );
            }
        }
    }

    async fn run_slot(&mut self) -> Result<(), Violation> {
        self.faults.end_due();
        for (index, slots) in (0..).zip(&mut self.visits) {
            let has_folder = self.faults.has_folder(index) && !self.shared.is_cluster();
            let mut state = self.shared.lock();
            let seat = state.seat(index);
            let is_visitor = matches!(seat.kind, Kind::Guest | Kind::Reader | Kind::Watcher);
            *slots =
                if has_folder && is_visitor && seat.excused_until < now() { *slots + 1 } else { 0 };
            if *slots > VISIT_SLOTS_MAX {
                let details = format!(
                    "program {index}, a {:?}, keeps the folder, and would block all others if it were paused",
                    seat.kind
                );
                return Err(PROGRAMS_ARE_SERVED
                    .broken(details)
                    .last_event_about(format_args!("program {index}")));
            }
            if seat.process.is_none() && seat.starts_at <= now() {
                drop(state);
                Program::start(&self.shared, index);
            }
        }
        // Faults must not fall in step with the timers of the programs.
        let jitter_us = self.shared.lock().rng.below(20_000);
        sleep(TIME_SLOT * 9 / 10 + Duration::from_micros(jitter_us)).await;
        let mut state = self.shared.lock();
        if state.fault_ends.get(&FaultKind::HangDisk).is_some_and(|end| now() < *end + SECOND) {
            state.ledger.hung_ms = Some(self.shared.computers.true_ms());
        }
        state.check_holders();
        state.check_ballast(quota::QUOTA_BYTES);
        let known = state.ledger.last_revision();
        state.violation.take().map_or_else(|| state.ledger.check_up_to(known), Err)
    }

    /// Runs a scene on each computer with a node, while no other program runs.
    async fn play<F>(&self, scene: fn(Program) -> F) -> Result<(), Violation>
    where
        F: Future<Output = plimsoll::Result<()>> + Send + 'static,
    {
        let (sender, mut results) = unbounded_channel();
        let mut playing = BTreeSet::from_iter(0..self.shared.plan.nodes as u8);
        for &computer in &playing {
            let seat = self.shared.lock().seats.iter().position(|it| it.computer == computer);
            let (program, process) = Program::new(&self.shared, seat.unwrap_or_default() as u8);
            let sender = sender.clone();
            spawn_in(process, async move { _ = sender.send((computer, scene(program).await)) });
        }
        while let Some(&first) = playing.first() {
            let result = timeout(60 * SECOND, results.recv()).await.ok().flatten();
            self.shared.lock().violation.take().map_or(Ok(()), Err)?;
            let (computer, problem) = match result {
                Some((computer, Ok(()))) => {
                    playing.remove(&computer);
                    continue;
                }
                Some((computer, Err(error))) => (computer, format!("fails: {error}")),
                None => (first, "does not return".to_owned()),
            };
            let details = format!("a call on n{computer} {problem}");
            return Err(PROGRAMS_ARE_SERVED.broken(details).last_event_of(computer));
        }
        self.end_all_programs().await;
        Ok(())
    }

    async fn end_all_programs(&self) {
        let processes =
            Vec::from_iter(self.shared.lock().seats.iter_mut().filter_map(|it| it.process.take()));
        processes.into_iter().for_each(|it| _ = self.shared.computers.kill(it));
        self.shared.lock().event_log.add(
            None,
            EventKind::Major,
            format_args!("all programs are killed"),
        );
        sleep(SECOND).await;
    }
}
