//! The model `supervisor`: programs, `plimsoll lock` and `plimsoll node` share one data folder.
//!
//! Each process runs the engine's `Supervisor`.
//!
//! # Events
//! A process reads, writes, looks at the folder, carries out what it has decided, or crashes. Any
//! event may lie between a decision and its action. A node or its start fails. The folder is removed,
//! or an older release locks it without serving it. All timers run out.
//!
//! # Left out
//! - The data, and hence what a call returns.
//! - Changes of the folder during one look, and the moment between its lock and its socket.
//! - The roles `Reader` and `Host`, and clients of the port.

use std::fmt;
use std::str::FromStr;

use plimsoll::supervisor::{Action, Calls, Holder, Phase, Report, Role, Sight, Supervisor};
use stateright::{Model, Property};

use crate::engine_bug::EngineBug;
use crate::group::{
    Invariant, ModelGroup, MutantTest, NamedModel, SearchScope, event_between, format_bounds,
    parse_bounds, violation_line,
};
use crate::search::RunMode;
use crate::trace_format::step_line;

const PROCESSES_MAX: usize = 3;
/// Index that stands for the older release.
const OUTSIDER: usize = PROCESSES_MAX;
/// Number of turns that each process gets to settle, and the milliseconds between two of them.
const TURNS: usize = 8;
const TURN_MS: u64 = 500;

/// Processes by role, at most three in all, and limits for the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    keepers: u8,
    guests: u8,
    servers: u8,
    failures: u8,
    crashes: u8,
    removals: u8,
    outsiders: u8,
}

const BOUND_NAMES: &str = "keepers, guests, servers, failures, crashes, removals or outsiders";

impl Bounds {
    fn field_by_name(&mut self, name: &str) -> Option<&mut u8> {
        Some(match name {
            "keepers" => &mut self.keepers,
            "guests" => &mut self.guests,
            "servers" => &mut self.servers,
            "failures" => &mut self.failures,
            "crashes" => &mut self.crashes,
            "removals" => &mut self.removals,
            "outsiders" => &mut self.outsiders,
            _ => return None,
        })
    }
}

impl FromStr for Bounds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bounds = NONE;
        parse_bounds(text, BOUND_NAMES, &mut bounds, Self::field_by_name)?;
        Ok(Self { servers: bounds.servers.min(1), ..bounds })
    }
}

/// The text that `--bounds` accepts.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_bounds(f, BOUND_NAMES, *self, NONE, Self::field_by_name)
    }
}

const NONE: Bounds = Bounds {
    keepers: 1,
    guests: 0,
    servers: 0,
    failures: 0,
    crashes: 0,
    removals: 0,
    outsiders: 0,
};
const PROGRAMS: Bounds =
    Bounds { guests: 1, failures: 1, crashes: 1, removals: 1, outsiders: 1, ..NONE };
const WITH_SERVER: Bounds = Bounds { guests: 1, servers: 1, failures: 1, crashes: 1, ..NONE };

const SUPERVISOR: &str = "supervisor";
const SUPERVISOR_SERVER: &str = "supervisor-server";

const SAME_FOLDER: &str = "same-folder";
const RESTRAINED: &str = "restrained";
const SETTLES: &str = "settles";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Read(usize),
    Write(usize),
    Answer(usize),
    Look(usize),
    Act(usize),
    Fail(usize),
    Crash(usize),
    Remove,
    OutsiderLocks,
    OutsiderEnds,
    TimePasses,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Process {
    supervisor: Supervisor,
    calls: Calls,
    action: Option<Action>,
    report: Option<Report>,
    is_broken: bool,
    /// Whether the folder that the process has last seen in use is still there.
    is_known_in_place: Option<bool>,
    /// True from a failure until time passes.
    has_just_failed: bool,
    /// True if the process has written through a server, which has had the folder since.
    has_used_server: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    left: Bounds,
    processes: [Process; PROCESSES_MAX],
    holder: Option<usize>,
    has_data: bool,
    is_reserved: bool,
    violated: Option<&'static str>,
}

impl State {
    fn roles(&self) -> impl Iterator<Item = Role> + use<> {
        let Bounds { keepers, guests, servers, .. } = self.left;
        let counts = [(Role::Server, servers), (Role::Keeper, keepers), (Role::Guest, guests)];
        counts
            .into_iter()
            .flat_map(|(role, count)| std::iter::repeat_n(role, count.into()))
            .take(PROCESSES_MAX)
    }

    fn is_served(&self) -> bool {
        self.holder.is_some_and(|it| it != OUTSIDER && !self.processes[it].is_broken)
    }

    fn is_claimed(&self) -> bool {
        let Process { supervisor, calls, .. } = self.processes[0];
        supervisor.role().max(calls.waiting) == Some(Role::Server)
    }

    fn look(&mut self, index: usize) {
        let (is_claimed, is_reserved) = (self.is_claimed(), self.is_reserved);
        let holder = self.holder.map(|id| Holder {
            id: id as u64,
            serves: self.is_served(),
            stays: is_reserved,
        });
        let it = &mut self.processes[index];
        if holder.is_some() && self.has_data {
            it.is_known_in_place = Some(true);
        }
        let sight =
            Sight { holder, is_claimed, is_reserved, is_lost: it.is_known_in_place == Some(false) };
        let report = it.report.take().or(it.is_broken.then_some(Report::Broken));
        let was_client = it.supervisor.phase() == Phase::Client;
        it.action = it.supervisor.step(report, it.calls, sight);

        let role = it.supervisor.role();
        let must_wait = it.has_just_failed || (it.has_used_server && was_client);
        let is_needless = role <= Some(Role::Guest) && it.calls == Calls::default();
        if matches!(it.action, Some(Action::Start { .. }))
            && (is_needless || (role == Some(Role::Keeper) && must_wait))
        {
            self.violated = Some(RESTRAINED);
        }
        if report == Some(Report::Failed) {
            (it.has_just_failed, it.calls.waiting) = (true, None);
        }
        self.admit(index);
    }

    fn admit(&mut self, index: usize) {
        let it = &mut self.processes[index];
        if it.supervisor.rejects_calls() {
            it.calls.waiting = None;
        } else if matches!(it.supervisor.phase(), Phase::Client | Phase::Running)
            && let Some(role) = it.calls.waiting.take()
        {
            it.supervisor.admit(role);
            it.calls.are_running = true;
            it.has_used_server = self.is_reserved && self.holder.is_some();
        }
    }

    fn act(&mut self, index: usize) -> Option<()> {
        let is_server = self.roles().nth(index) == Some(Role::Server);
        let it = &mut self.processes[index];
        let is_lost = it.is_known_in_place == Some(false);
        let has_failed = match it.action.take()? {
            Action::Stop => {
                self.holder.take_if(|holder| *holder == index);
                std::mem::take(&mut it.is_broken)
            }
            Action::Start { is_last_try, .. } if self.holder.is_some() => is_last_try,
            Action::Start { needs_known_folder: true, .. } if is_lost => true,
            Action::Start { .. } => {
                if is_lost && it.supervisor.role().is_some() {
                    self.violated = Some(SAME_FOLDER);
                }
                (it.report, it.is_known_in_place) = (Some(Report::Started), Some(true));
                self.has_data = true;
                self.change_holder(Some(index), is_server);
                return Some(());
            }
        };
        it.report = Some(if has_failed { Report::Failed } else { Report::Left });
        Some(())
    }

    fn change_holder(&mut self, holder: Option<usize>, is_server: bool) {
        (self.holder, self.is_reserved) = (holder, is_server);
        self.processes.iter_mut().for_each(|it| it.has_used_server &= is_server);
    }

    fn advance(&mut self, elapsed_ms: u64) {
        for it in &mut self.processes {
            it.supervisor.advance(elapsed_ms);
            it.has_just_failed = false;
        }
    }

    /// Returns None if the event is not possible.
    fn apply(&mut self, event: Event) -> Option<()> {
        let spend = |left: &mut u8| left.checked_sub(1).map(|rest| *left = rest);
        match event {
            Event::Read(index)
                if self.is_served() && self.roles().nth(index) != Some(Role::Server) =>
            {
                self.processes[index].supervisor.join();
            }
            Event::Write(index) if self.processes[index].calls == Calls::default() => {
                self.processes[index].calls.waiting = self.roles().nth(index);
                self.admit(index);
            }
            Event::Answer(index) => self.processes[index].calls.are_running = false,
            Event::Look(index) if self.processes[index].action.is_none() => self.look(index),
            Event::Act(index) => {
                let is_start = self.processes[index].action != Some(Action::Stop);
                self.act(index)?;
                if is_start && self.processes[index].report == Some(Report::Failed) {
                    spend(&mut self.left.failures)?;
                }
            }
            Event::Fail(index) => {
                spend(&mut self.left.failures)?;
                let it = &mut self.processes[index];
                match it.action.take_if(|action| *action != Action::Stop) {
                    Some(_start) => it.report = Some(Report::Failed),
                    None => it.is_broken = (self.holder == Some(index)).then_some(true)?,
                }
            }
            Event::Crash(index) => {
                spend(&mut self.left.crashes)?;
                self.processes[index] = Process::default();
                self.holder.take_if(|holder| *holder == index);
            }
            Event::Remove if self.has_data => {
                spend(&mut self.left.removals)?;
                for (index, it) in self.processes.iter_mut().enumerate() {
                    it.is_known_in_place = it.is_known_in_place.and(Some(false));
                    it.is_broken |= self.holder == Some(index);
                }
                self.has_data = false;
                self.change_holder(None, false);
            }
            Event::OutsiderLocks if self.holder.is_none() => {
                spend(&mut self.left.outsiders)?;
                self.change_holder(Some(OUTSIDER), false);
            }
            Event::OutsiderEnds => _ = self.holder.take_if(|holder| *holder == OUTSIDER)?,
            Event::TimePasses => self.advance(u64::MAX),
            _ => return None,
        }
        Some(())
    }

    /// Gives all processes their turns, without faults. Returns whose write a node has answered.
    fn run_fairly(&mut self) -> [bool; PROCESSES_MAX] {
        let mut were_answered = [false; PROCESSES_MAX];
        for _ in 0..TURNS {
            for (index, role) in self.roles().enumerate() {
                // The service manager starts a server again that has ended.
                let phase = self.processes[index].supervisor.phase();
                if role == Role::Server
                    && (phase == Phase::Failed || (self.is_reserved && !self.is_claimed()))
                {
                    self.processes[index] = Process::default();
                    self.apply(Event::Write(index));
                }
                self.act(index);
                self.look(index);
                if self.is_served() {
                    were_answered[index] |=
                        std::mem::take(&mut self.processes[index].calls.are_running);
                }
            }
            self.advance(TURN_MS);
        }
        were_answered
    }

    /// Returns true if the right process gets the folder once the faults end, and then each one can write.
    fn settles(mut self) -> bool {
        self.apply(Event::OutsiderEnds);
        self.run_fairly();
        let role_of = |it: &Process| it.supervisor.role().filter(|_| !it.supervisor.is_lost());
        let roles = self.processes.iter().map(|it| role_of(it).max(it.calls.waiting));
        let expected = roles.max().flatten().filter(|role| *role > Role::Guest);
        let has_right_holder =
            self.holder.map(|it| role_of(&self.processes[it])) == expected.map(Some);
        has_right_holder
            && (0..self.roles().count()).all(|index| {
                let mut state = self;
                state.apply(Event::Write(index));
                state.run_fairly()[index] || state.processes[index].is_known_in_place == Some(false)
            })
    }
}

/// A model of the processes that share a data folder.
#[derive(Clone, Debug)]
pub struct SupervisorModel {
    bug: Option<EngineBug>,
    bounds: Bounds,
    run_mode: RunMode,
}

impl SupervisorModel {
    fn holds(&self, name: &str, state: &State) -> bool {
        EngineBug::activate(self.bug);
        let is_checked = self.bug.is_none_or(|bug| Self::mutant_test(bug).violates == name);
        let holds = || if name == SETTLES { state.settles() } else { state.violated != Some(name) };
        self.run_mode.hide_later_violations(!is_checked || holds())
    }
}

impl Model for SupervisorModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let (left, processes) = (self.bounds, Default::default());
        vec![State {
            left,
            processes,
            holder: None,
            has_data: false,
            is_reserved: false,
            violated: None,
        }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        use Event::{Act, Answer, Crash, Fail, Look, Read, Write};
        for index in 0..state.roles().count() {
            events.extend([Read, Write, Answer, Look, Act, Fail, Crash].map(|event| event(index)));
        }
        events.extend([
            Event::Remove,
            Event::OutsiderLocks,
            Event::OutsiderEnds,
            Event::TimePasses,
        ]);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        EngineBug::activate(self.bug);
        let mut next = *state;
        next.apply(event).and(Some(next)).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAME_FOLDER, |model: &Self, state| model.holds(SAME_FOLDER, state)),
            Property::always(RESTRAINED, |model: &Self, state| model.holds(RESTRAINED, state)),
            Property::always(SETTLES, |model: &Self, state| model.holds(SETTLES, state)),
            Property::sometimes(
                "a process whose node has failed is a client",
                |_, state: &State| {
                    state
                        .processes
                        .iter()
                        .any(|it| it.has_just_failed && it.supervisor.phase() == Phase::Client)
                },
            ),
        ]
    }
}

impl ModelGroup for SupervisorModel {
    type Bounds = Bounds;
    type Mutant = EngineBug;

    const MODELS: &'static [NamedModel<Bounds>] = &[
        NamedModel {
            name: SUPERVISOR,
            about: "a program and `plimsoll lock` share a folder that fails or is removed",
            standard: SearchScope { bounds: PROGRAMS, unique_states: 458_185 },
            deep: SearchScope {
                bounds: Bounds { keepers: 2, crashes: 0, outsiders: 0, ..PROGRAMS },
                unique_states: 3_674_160,
            },
        },
        NamedModel {
            name: SUPERVISOR_SERVER,
            about: "`plimsoll node` starts, fails and restarts beside them",
            standard: SearchScope {
                bounds: Bounds { guests: 0, ..WITH_SERVER },
                unique_states: 12_187,
            },
            deep: SearchScope { bounds: WITH_SERVER, unique_states: 1_442_098 },
        },
    ];

    const INVARIANTS: &'static [Invariant] = &[
        Invariant {
            name: SAME_FOLDER,
            meaning: "a process that has written starts no node in a folder that has replaced its own",
        },
        Invariant {
            name: RESTRAINED,
            meaning: "no process starts a node without need, during its backoff, or while its server restarts",
        },
        Invariant {
            name: SETTLES,
            meaning: "if no fault follows, a server or else a program gets the folder, and all can write",
        },
    ];

    const MUTANTS: &'static [MutantTest<EngineBug, Bounds>] = &[
        EngineBug("restart-trusts-its-last-look").violates(SAME_FOLDER, SUPERVISOR, PROGRAMS, 9),
        EngineBug("guest-forgets-its-folder").violates(SAME_FOLDER, SUPERVISOR, PROGRAMS, 9),
        EngineBug("reader-takes-over").violates(RESTRAINED, SUPERVISOR, PROGRAMS, 6),
        EngineBug("restart-has-no-backoff").violates(RESTRAINED, SUPERVISOR, PROGRAMS, 9),
        EngineBug("client-takes-over-from-a-server").violates(
            RESTRAINED,
            SUPERVISOR_SERVER,
            WITH_SERVER,
            7,
        ),
        EngineBug("failed-node-stays-down").violates(SETTLES, SUPERVISOR, PROGRAMS, 4),
        EngineBug("guest-keeps-the-folder").violates(SETTLES, SUPERVISOR, PROGRAMS, 1),
        EngineBug("claim-of-a-server-is-ignored").violates(
            SETTLES,
            SUPERVISOR_SERVER,
            WITH_SERVER,
            1,
        ),
    ];

    fn for_search(bug: Option<EngineBug>, bounds: Bounds) -> Self {
        Self { bug, bounds, run_mode: RunMode::new_search() }
    }

    fn for_browser(&self) -> Self {
        Self { run_mode: RunMode::Browser, ..self.clone() }
    }

    fn describe(&self, states: &[State], violated: &str) -> Vec<String> {
        let roles: Vec<_> = states[0]
            .roles()
            .enumerate()
            .map(|(it, role)| format!("p{it} is a {role:?}"))
            .collect();
        let mut lines = vec![step_line(0, &roles.join(", "))];
        for (number, [before, after]) in (1..).zip(states.array_windows()) {
            let text = match event_between(self, before, after) {
                Event::Read(it) => format!("p{it} reads, and becomes a client"),
                Event::Write(it) => format!("p{it} needs a node"),
                Event::Answer(it) => format!("the call of p{it} ends"),
                Event::Look(it) => format!(
                    "p{it} looks at the folder: {:?}",
                    after.processes[it].supervisor.phase()
                ),
                Event::Act(it) if after.holder == Some(it) => format!("p{it} starts the node"),
                Event::Act(it) if before.processes[it].action == Some(Action::Stop) => {
                    format!("p{it} stops its node")
                }
                Event::Act(it) => format!("p{it} does not get the folder"),
                Event::Fail(it) => format!("the disk fails for p{it}"),
                Event::Crash(it) => format!("p{it} crashes"),
                Event::Remove => "the folder is removed".to_owned(),
                Event::OutsiderLocks => "an older release locks the folder".to_owned(),
                Event::OutsiderEnds => "the older release ends".to_owned(),
                Event::TimePasses => "all timers run out".to_owned(),
            };
            lines.push(step_line(number, &text));
        }
        lines.push(violation_line(Self::INVARIANTS, violated));
        lines
    }
}
