//! A running program: its configuration, and the checks that apply to each of its calls.

use std::fmt::Arguments;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::clock::{Clock as _, UnixMillis};
use plimsoll::store::RawWallClock;
use plimsoll::{Config, Entry, ErrorKind, LoadOptions, Result};

use super::computers::{REMOTE, TRACE};
use super::ledger::PutId;
use super::state::{Kind, Shared};
use crate::production::event_log::EventKind;
use crate::production::meetings::StoreKind;
use crate::production::proxy::{
    client_listen_address, client_proxy_address, member_listen_address, member_proxy_address,
};
use crate::production::remote_clients::{has_reason, is_temporary};
use crate::production::runtime::now;
use crate::promises::{
    CALLS_END, DEADLINE_IS_REPORTED, PROGRAMS_ARE_SERVED, VALID_RESPONSE, Violation,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Seconds in which a call must end: it may wait for a holder of the folder, for a start and for a response.
const CALL_SECONDS_MAX: u32 = 20;
/// The same for a call of several steps, such as the timeout of an update and its last attempt.
const LOOP_SECONDS_MAX: u32 = 50;

#[derive(Clone)]
pub(super) struct Program {
    pub shared: Arc<Shared>,
    pub seat: u8,
    pub computer: u8,
    pub kind: Kind,
    pub closing: Arc<AtomicBool>,
}

impl Program {
    pub fn config(&self) -> Config {
        self.config_with("")
    }

    pub fn config_with(&self, more_entries: &str) -> Config {
        let threshold = self.shared.plan.snapshot_threshold;
        self.config_with_raft(&format!("snapshot_threshold: {threshold}"), more_entries)
    }

    pub fn config_with_raft(&self, raft: &str, more_entries: &str) -> Config {
        let computer = self.computer;
        let addresses =
            |address: fn(u8) -> std::net::SocketAddr| [0, 1, 2].map(|it| address(it).to_string());
        let raft = format!("data_dir: /data, {raft}");
        let (founders, known) =
            if self.shared.lock().founder == Some(computer) { (1, 0) } else { (3, 3) };
        let cluster = match computer {
            _ if !self.shared.is_cluster() => format!("raft: {{clock_bound: 1s, {raft}}}"),
            REMOTE => format!(
                "secret_file: /secret, raft: {{clock_bound: 1s, role: client}}, membership: {{join_addrs: {:?}}}",
                addresses(client_proxy_address)
            ),
            _ => format!(
                "secret_file: /secret, raft: {{clock_bound: 1s, bootstrap_expect: {founders}, {raft}}}, \
                 client: {{bind_addr: 0.0.0.0, bind_port: {}}}, \
                 membership: {{bind_addr: 0.0.0.0, bind_port: {}, advertise_addr: '{}', join_addrs: {:?}}}",
                client_listen_address(computer).port(),
                member_listen_address(computer).port(),
                member_proxy_address(computer, 0),
                &addresses(|it| member_proxy_address(it, 0))[..known]
            ),
        };
        let text = format!(
            "version: '1.0'
namespace: app
cluster: {{enabled: true, name: n{computer}, {cluster}}}
entries:
  - {{name: left, kind: store.kv.raft, namespace: left}}
  - {{name: right, kind: store.kv.raft, namespace: right}}
  - {{name: locks, kind: store.kv.raft, namespace: locks}}
  - {{name: own, kind: store.kv.raft, namespace: own}}
  - {{name: durable, kind: store.kv.crdt, namespace: durable, durable: true}}
  - {{name: volatile, kind: store.kv.crdt, namespace: volatile, durable: false}}
  - {{name: memory, kind: store.memory}}{more_entries}"
        );
        Config::parse(&text, "/", "app.yaml", LoadOptions::default())
            .expect("the configuration is valid")
    }

    /// Logs an event of this program, and returns its step.
    pub fn log(&self, kind: EventKind, text: Arguments<'_>) -> u64 {
        let event_log = &mut self.shared.lock().event_log;
        event_log.add(Some(self.computer), kind, format_args!("program {} {text}", self.seat));
        event_log.last_time().step
    }

    pub fn fail(&self, violation: Violation) {
        let details = format!("program {}: {}", self.seat, violation.details);
        let mut violation = Violation { details, ..violation };
        if [CALLS_END.name, PROGRAMS_ARE_SERVED.name].contains(&violation.name) {
            violation = violation.last_event_about(format_args!("program {}", self.seat));
        }
        self.shared.lock().check(Err(violation));
    }

    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        self.shared.lock().rng.pick(choices)
    }

    pub fn up_to(&self, longest_ms: u64) -> Duration {
        Duration::from_millis(self.shared.lock().rng.between(1, longest_ms))
    }

    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Returns true if no fault has had an effect on this program since that time.
    pub fn is_undisturbed_since(&self, start: Duration) -> bool {
        !self.is_closing() && self.shared.lock().seat(self.seat).excused_until <= start
    }

    /// Makes a call. It has to end, and may fail only by its condition or by a fault.
    pub async fn call<T>(&self, what: &str, call: impl Future<Output = Result<T>>) -> Result<T> {
        let start = now();
        let result = self.in_time(what, call).await;
        result.inspect_err(|error| self.check_error(what, start, error))
    }

    pub async fn in_time<T>(&self, what: &str, call: impl Future<Output = T>) -> T {
        self.within(CALL_SECONDS_MAX, what, call).await
    }

    /// Awaits a call of several steps, and logs those that the engine reports.
    pub async fn in_steps<T>(&self, what: &str, call: impl Future<Output = T>) -> T {
        let (program, name) = (self.clone(), what.to_owned());
        let log =
            move |step: &str| _ = program.log(EventKind::Normal, format_args!("in {name} {step}"));
        let call = TRACE.scope(Box::new(log), call);
        self.within(LOOP_SECONDS_MAX, what, call).await
    }

    /// Records the faults that a call has met since its start.
    pub fn meet(
        &self,
        store: StoreKind,
        method: &'static str,
        option: &'static str,
        start: Duration,
    ) {
        let state = &mut *self.shared.lock();
        let faults = state.fault_ends.iter().filter(|(_, end)| start < **end + SECOND);
        state.meetings.extend(faults.map(|(fault, _)| (store, method, option, *fault)));
    }

    /// Returns the time of day, as a correct clock of this computer would show it.
    pub fn time_of_day(&self) -> UnixMillis {
        let error = self.shared.computers.clock_error(self.computer);
        UnixMillis(RawWallClock.now().0 - error.as_millis() as u64)
    }

    async fn within<T>(&self, limit: u32, what: &str, call: impl Future<Output = T>) -> T {
        let check = |seconds| {
            if seconds == limit {
                self.fail(CALLS_END.broken(format!("{what} has not returned after {seconds} s")));
            }
        };
        each_second(call, check).await
    }

    pub fn check_error(&self, what: &str, start: Duration, error: &plimsoll::Error) {
        use ErrorKind::{AlreadyExists, Canceled, Conflict, Internal, NotFound};
        self.shared.lock().has_write_in_doubt |=
            error.outcome() == Some(plimsoll::Outcome::Unknown);
        let is_rejection = matches!(error.kind(), AlreadyExists | Conflict | NotFound);
        if is_rejection || ["session_expired", "forgotten"].iter().any(|it| has_reason(error, it)) {
            return;
        }
        let step = self.log(EventKind::Normal, format_args!("gets an error for {what}: {error}"));
        if has_reason(error, "full") && self.shared.lock().was_full_since(start) {
            return;
        }
        let details = format!("{what} fails in step {step}: {error}");
        let is_of_disk = error.kind() == Internal && error.message().contains("the disk");
        if !(is_temporary(error) || is_of_disk || (error.kind() == Canceled && self.is_closing())) {
            self.fail(VALID_RESPONSE.broken(details));
        } else if self.is_undisturbed_since(start) {
            self.fail(PROGRAMS_ARE_SERVED.broken(details));
        }
    }

    /// Checks that `expires_at` is the time of day at which the entry's time to live ends.
    pub fn check_deadline(&self, what: &str, entry: &Entry) {
        let now_ms = self.shared.computers.true_ms();
        let expected = self.shared.lock().ledger.deadline_ms(PutId::of(&entry.value), now_ms);
        let reported =
            entry.expires_at.map(|at| (at.0 + now_ms).saturating_sub(self.time_of_day().0));
        let is_right = match (expected, reported) {
            (Some([earliest, latest]), Some(at)) => (earliest..=latest).contains(&at),
            _ => expected.is_none() && reported.is_none(),
        };
        if !is_right {
            let details = format!(
                "{what} reports the deadline {reported:?} ms for {}, outside {expected:?}",
                entry.key
            );
            self.fail(DEADLINE_IS_REPORTED.broken(details));
        }
    }
}

/// Calls `check` with the count of seconds while a future runs. A pause of the process counts as one.
pub(super) async fn each_second<T>(
    future: impl Future<Output = T>,
    mut check: impl FnMut(u32),
) -> T {
    let (mut future, mut seconds) = (std::pin::pin!(future), 0);
    loop {
        tokio::select! {
            biased;
            result = &mut future => return result,
            () = sleep(SECOND) => seconds += 1,
        }
        check(seconds);
    }
}
