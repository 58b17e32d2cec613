//! What the programs, the nodes and the faults of a run share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use madsim::task::NodeId as ProcessId;
use plimsoll::crdt::MemberId;
use plimsoll::kv::Write;
use plimsoll::node::NodeObserver;
use plimsoll::raft::steps::Event;
use plimsoll::raft::{Body, ClusterId, Envelope, RaftId, StateChange};
use plimsoll::{Lock, Value};
use tokio::sync::oneshot;

use super::computers::{Computers, REMOTE};
use super::ledger::{Ledger, PutId};
use crate::choices::Choices;
use crate::clients::Clients;
use crate::production::event_log::{EventKind, EventLog};
use crate::production::faults::FaultKind;
use crate::production::meetings::{Meetings, StoreKind};
use crate::production::runtime::now;
use crate::production::schedule::Fault;
use crate::promises::{AppliedCommands, HolderId, LockChecker, StepChecker, Violation};
use crate::rng::Rng;
use crate::scenario::Plan;

/// What a program does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Makes all calls, until a fault ends it.
    Worker,
    /// Makes all calls for a moment, again and again.
    Command,
    /// Reads and watches.
    Reader,
    /// Only watches, so no call reveals that its connection is dead.
    Watcher,
    /// Takes locks in the role of `plimsoll lock`.
    Guest,
    /// Runs the node in the role of `plimsoll node`.
    Server,
}

/// A program that starts again after each end. Its index is the client in the history.
pub(super) struct Seat {
    pub computer: u8,
    pub kind: Kind,
    pub process: Option<ProcessId>,
    /// Dropping it asks the program to close its engine.
    pub keeps_open: Option<oneshot::Sender<()>>,
    pub starts_at: Duration,
    pub paused_until: Option<Duration>,
    /// A call that begins before this time may fail.
    pub excused_until: Duration,
}

/// A write to a key that only one seat writes.
pub(super) struct OwnWrite {
    pub request: u64,
    /// None stands for a delete.
    pub value: Option<Value>,
    /// Id of the value in the ledger. Each read looks up many writes, so it is computed only once.
    pub put: Option<PutId>,
    /// None while the outcome is unknown.
    pub has_happened: Option<bool>,
    /// Number of the node that served the folder when the write began.
    pub node: Option<u64>,
}

pub(super) struct Shared {
    pub computers: Arc<Computers>,
    pub plan: Plan,
    state: Mutex<State>,
}

pub(super) struct State {
    pub seats: Vec<Seat>,
    pub event_log: EventLog,
    pub violation: Option<Violation>,
    pub faults: Vec<Fault>,
    pub rng: Rng,
    pub choices: Choices,
    pub clients: Clients,
    pub ledger: Ledger,
    applied: AppliedCommands,
    pub steps: StepChecker,
    /// The members that have answered the leader of each term.
    followers: BTreeMap<u64, BTreeSet<RaftId>>,
    /// True time at which all members had answered, by term.
    met_all_ms: BTreeMap<u64, u64>,
    /// The guard of each lock, and the value of its entry.
    pub holders: BTreeMap<HolderId, (Weak<Lock>, Option<Value>)>,
    pub locks: LockChecker,
    /// The writes by store, seat and number of the key.
    pub own_writes: BTreeMap<(StoreKind, u8, usize), Vec<OwnWrite>>,
    /// End of the last fault of each kind.
    pub fault_ends: BTreeMap<FaultKind, Duration>,
    pub meetings: Meetings,
    /// Last time at which the store had ballast.
    pub last_ballast: Option<Duration>,
    /// The computer that is configured to found a cluster of its own.
    pub founder: Option<u8>,
    /// Id of the member that each computer has last run, which is never such a founder.
    pub members: BTreeMap<u8, RaftId>,
    /// True while such a founder waits for the end of the other faults.
    pub expects_founder: bool,
    /// Last time at which a process has ended without closing its engine.
    pub last_crash: Duration,
    /// True if a write has ended with an unknown outcome since the last change that a node has applied.
    pub has_write_in_doubt: bool,
    /// Extra time of each operation of a disk, by computer.
    pub disk_delays: BTreeMap<u8, Duration>,
    pub has_evicted_session: bool,
    last_number: u64,
}

impl Shared {
    pub fn new(mut plan: Plan, seed: u64, event_log: EventLog) -> Arc<Self> {
        let mut rng = Rng::new(seed);
        let seats = draw_seats(plan.nodes > 1, &mut rng);
        plan.clients = seats.len() as u64;
        let state = Mutex::new(State {
            seats,
            event_log,
            steps: StepChecker::default(),
            violation: None,
            faults: Vec::new(),
            rng,
            choices: Choices::random(seed, seed),
            clients: Clients::without_log_positions(&plan),
            ledger: Ledger::default(),
            applied: AppliedCommands::default(),
            followers: BTreeMap::new(),
            met_all_ms: BTreeMap::new(),
            holders: BTreeMap::new(),
            locks: LockChecker::default(),
            own_writes: BTreeMap::new(),
            fault_ends: BTreeMap::new(),
            meetings: Meetings::new(),
            last_ballast: None,
            founder: None,
            members: BTreeMap::new(),
            expects_founder: false,
            last_crash: Duration::ZERO,
            has_write_in_doubt: false,
            disk_delays: BTreeMap::new(),
            has_evicted_session: false,
            last_number: 0,
        });
        let computers = Arc::new(Computers::new().expect("a new disk has no faults"));
        plimsoll::system::install(computers.clone());
        let shared = Arc::new(Self { computers, plan, state });
        let weak = Arc::downgrade(&shared);
        _ = shared.computers.prepare_node.set(Box::new(move |computer, options| {
            let shared = weak.upgrade().expect("the run goes on");
            options.storage = shared.plan.storage_options();
            options.crdt_snapshot_bytes_min = 4_096;
            // The ledger knows only the first cluster, so any answer of a second one is found wrong.
            if shared.lock().founder != Some(computer) {
                options.observer = Some(Arc::new(Observer { shared, computer }));
            }
        }));
        shared
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub const fn is_cluster(&self) -> bool {
        self.plan.nodes > 1
    }

    /// Returns the time after the end of a fault for which calls may still fail.
    pub const fn recovery_time(&self) -> Duration {
        Duration::from_secs(if self.is_cluster() { 15 } else { 5 })
    }

    /// Lets the calls of these seats fail during a fault that begins now.
    pub fn excuse(&self, length: Duration, is_hit: impl Fn(&Seat) -> bool) {
        for seat in self.lock().seats.iter_mut().filter(|seat| is_hit(seat)) {
            seat.excused_until = seat.excused_until.max(now() + length + self.recovery_time());
        }
    }
}

impl State {
    pub fn seat(&mut self, index: u8) -> &mut Seat {
        &mut self.seats[usize::from(index)]
    }

    /// Returns a new number for a request, a holder or a value.
    pub const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Returns true if the store may have rejected new data since that time.
    pub fn was_full_since(&self, start: Duration) -> bool {
        let last = self.last_ballast.max(self.fault_ends.get(&FaultKind::FullStore).copied());
        last.is_some_and(|it| start < it + Duration::from_secs(1))
    }

    /// The runtime may leak tasks that refer to this state.
    pub fn free_large_buffers(&mut self, plan: &Plan) {
        (self.ledger, self.applied, self.own_writes) = Default::default();
        self.clients = Clients::new(plan);
        self.steps = StepChecker::default();
    }

    /// Keeps the first violation, which ends the run.
    pub fn check(&mut self, result: Result<(), Violation>) {
        self.violation = self.violation.take().or(result.err());
    }
}

fn draw_seats(is_cluster: bool, rng: &mut Rng) -> Vec<Seat> {
    use Kind::{Command, Guest, Reader, Server, Watcher, Worker};
    let mut programs = Vec::new();
    if is_cluster {
        programs.extend([(0, Worker), (0, rng.pick(&[Worker, Reader, Guest]))]);
        programs.extend([0, 1, 2].map(|computer| (computer, rng.pick(&[Worker, Watcher, Server]))));
        programs.extend([(REMOTE, Worker), (REMOTE, Watcher)]);
    } else {
        // Without a worker, the folder often has no node, and readers use its files.
        let writer = rng.pick(&[Worker, Command]);
        let kinds = [writer, rng.pick(&[writer, Command]), Reader, rng.pick(&[Watcher, Guest])];
        programs.extend(
            kinds
                .into_iter()
                .chain([rng.pick(&[writer, Watcher, Guest, Server])])
                .map(|kind| (0, kind)),
        );
    }
    let seat = |(computer, kind)| Seat {
        computer,
        kind,
        process: None,
        keeps_open: None,
        starts_at: Duration::from_millis(rng.pick(&[0, 0, 300, 2_000])),
        paused_until: None,
        excused_until: Duration::ZERO,
    };
    programs.into_iter().map(seat).collect()
}

struct Observer {
    shared: Arc<Shared>,
    computer: u8,
}

impl NodeObserver for Observer {
    fn raft_events(&self, cluster: ClusterId, events: &[Event]) {
        let state = &mut *self.shared.lock();
        state.steps.check_events(cluster, events, state.event_log.last_time(), |id| id.to_string());
    }

    fn replicas_starting(&self, member: MemberId, _start: u64) {
        self.shared.lock().members.insert(self.computer, RaftId(member.0));
    }

    fn progress(&self, change: &StateChange) {
        let StateChange::Applied(applied) = change else { return };
        let (state, index) = (&mut *self.shared.lock(), applied.index);
        state.has_evicted_session |= applied.outcome.reply.is_session_rejection();
        state.ledger.log_time = state.ledger.log_time.max(Some(applied.log_time));
        let is_new = !state.applied.contains(index);
        let result = state.applied.record_and_check(self.computer, applied);
        state.check(result);
        if let Some(change) = applied.outcome.change.as_ref().filter(|_| is_new) {
            state.has_write_in_doubt = false;
            let text = format_args!("applies index {index} as revision {}", change.revision);
            state.event_log.add(Some(self.computer), EventKind::Applied(index), text);
            let is_dated = |it: &Write| matches!(it, Write::Put { ttl: Some(ttl), .. } if ttl.deadline().is_some());
            if !self.shared.is_cluster() || applied.command.action.writes().iter().any(is_dated) {
                state.ledger.exact_from.get_or_insert(change.revision);
            }
            let met_all_ms = state.met_all_ms.get(&applied.term).copied();
            let result =
                state.ledger.add(index, change, met_all_ms, self.shared.computers.true_ms());
            state.check(result);
        }
    }

    fn received(&self, envelope: &Envelope) {
        let mut state = self.shared.lock();
        state.event_log.observe_message(self.computer, envelope);
        if let (Body::Raft(message), "heartbeat-response") = (&envelope.body, envelope.body.kind())
        {
            let followers = state.followers.entry(message.term).or_default();
            if followers.insert(envelope.from)
                && followers.len() + 1 == self.shared.plan.nodes as usize
            {
                state.met_all_ms.insert(message.term, self.shared.computers.true_ms());
            }
        }
    }

    fn disk_wait(&self) -> Duration {
        let (plan, mut state) = (&self.shared.plan, self.shared.lock());
        let delay = state.disk_delays.get(&self.computer).copied().unwrap_or_default();
        delay + Duration::from_micros(state.rng.between(plan.disk_us_min, plan.disk_us_max))
    }
}
