//! Runs a *script*, such as a counterexample of `cargo models`: a list of all events of a run.
//!
//! A script starts with a line such as `nodes 4 voters 3`. The first snapshot lists n0 to n2 as
//! voters; n3 has an empty disk and waits to be added. Each further line is one event, and `#`
//! starts a comment.
//!
//! | line | event |
//! |---|---|
//! | `n0 times out` | n0 ticks until it campaigns or steps down, for three election timeouts at most |
//! | `n0 ticks` | n0 ticks once; a leader sends heartbeats at each tick |
//! | `n1 receives append 2 from n0` | the second different `append` that n0 has sent to n1 arrives, perhaps again |
//! | `n0 puts 7`, `n0 puts 7 ttl 500` | a client writes the only key, without a session or a deadline |
//! | `n0 reads` | a client reads that key |
//! | `n0 changes promote n3, remove n2` | a client changes the membership; also `add` and `demote` |
//! | `n0 syncs` | the disk of n0 completes all writes, also those that n0 requests meanwhile |
//! | `n0 saves a snapshot` | n0 saves the snapshot that it has taken, and compacts its log |
//! | `n0 crashes` | n0 loses power and all unsynced writes, and restarts |
//! | `n0 clock -5000` | the wall clock of n0 is 5000 ms behind the true time from now on |
//! | `time passes 300` | all clocks advance by 300 ms, without ticks |
//!
//! Messages differ if their bodies differ. Of equal messages, the first one arrives, with the wall
//! clock that its sender had then. The nodes have the default [`Options`], except for the
//! heartbeats. If a script contains `saves a snapshot`, the nodes take a snapshot after each entry,
//! and only that line saves it.
//!
//! Nothing happens by itself: there are no timers, random faults or healing. The world checks its
//! invariants after each event, and the clients' history at the end. A script ends early at a
//! message that was never sent. In traces and reports, the step of an event is its line number.

mod format;

use plimsoll::raft::{Envelope, Options};

pub(crate) use format::Operation;
pub use format::Script;

use super::raft::{RaftEvent, RaftPacket, RaftProcessEvent};
use super::{Event, HostIndex, Packet, ProcessEvent, Summary, WHOLE_CLUSTER, World, host_of};
use crate::faults::{Fault, FaultKind, Rates};
use crate::names::NodeName;
use crate::promises::Violation;
use crate::scenario::{Plan, Scenario};
use crate::trace::EventKind;
use format::{Line, MessageName};

/// Maximum number of election timeouts for which the line `times out` ticks.
const ELECTION_TIMEOUTS_MAX: u64 = 3;

impl Script {
    /// Returns the settings of the world in which the script runs.
    pub(crate) fn plan(&self) -> Plan {
        let scenario = Scenario::custom("script", "a script lists all events", Rates::none());
        let options = Options::default();
        Plan {
            spares: u64::from(self.nodes - self.voters),
            tick_ms: options.tick_ms,
            heartbeat_ticks: 1,
            election_ticks: options.election_ticks as u64,
            clock_bound_ms: options.clock_bound_ms,
            snapshot_threshold: if self.saves_snapshots() { 1 } else { options.snapshot_threshold },
            chunk_bytes: options.chunk_bytes as u64,
            snapshot_kept_bytes: options.snapshot_kept_bytes,
            ..scenario.plan(0, Some(u64::from(self.voters)))
        }
    }

    fn saves_snapshots(&self) -> bool {
        self.lines.iter().any(|(_, line)| matches!(line, Line::SavesSnapshot(_)))
    }

    /// Returns the line number, the node and the operation of each client request.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (u32, (u8, Operation))> {
        self.lines.iter().filter_map(|(number, line)| match line {
            Line::Requests(node, operation) => Some((*number, (*node, operation.clone()))),
            _ => None,
        })
    }
}

/// Replaces the event loop of a world: it passes on only the events that a script names.
#[derive(Default)]
pub(crate) struct Player {
    /// All messages that the nodes have sent, in the order of sending on each link.
    sent: Vec<Envelope>,
    /// Disk operations that wait for the line `syncs`, each with its node.
    disk_operations: Vec<(HostIndex, Event)>,
    /// True if `syncs` leaves the snapshots to the line `saves a snapshot`.
    has_snapshot_lines: bool,
    /// Sentence about the unsent message at which the script has ended early, or None.
    pub early_end: Option<String>,
}

impl Player {
    /// Runs a script in a new world, and checks the clients' history.
    pub fn play(&mut self, script: &Script, world: &mut World) -> Result<Summary, Violation> {
        self.has_snapshot_lines = script.saves_snapshots();
        for node in world.hosts.indexes() {
            world.start_raft(node)?;
        }
        self.take_scheduled_events(world)?;

        for (number, line) in &script.lines {
            // Each line takes a microsecond, unless the nodes' clocks would show the difference.
            world.run.now_us += u64::from(world.run.now_us % 1_000 < 999);
            world.run.steps = u64::from(*number);
            self.play_line(*number, line, world)?;
            if self.early_end.is_some() {
                break;
            }
        }
        world.run.finish_part();
        world.finish()
    }

    fn play_line(&mut self, number: u32, line: &Line, world: &mut World) -> Result<(), Violation> {
        match *line {
            Line::TimesOut(node) => self.tick_until_timeout(node, world)?,
            Line::Ticks(node) => self.handle_at(node, RaftProcessEvent::Tick, world)?,
            Line::Receives(node, ref name) => self.deliver(number, node, name, world)?,
            // The workload knows the request of each line.
            Line::Requests(..) => {
                self.handle(RaftEvent::WorkloadTimer { token: number }.into(), world)?;
            }
            Line::Syncs(node) => {
                while let Some(next) = self.disk_operations.iter().position(|(at, _)| *at == node) {
                    let (_, operation) = self.disk_operations.remove(next);
                    self.handle(operation, world)?;
                }
            }
            Line::SavesSnapshot(node) => {
                self.handle_at(node, RaftProcessEvent::SaveSnapshot, world)?
            }
            Line::Crashes(node) => {
                world.run.coverage.count_fault(FaultKind::Crash);
                world.stop_node(node)?;
                world.start_raft(node)?;
                self.take_scheduled_events(world)?;
            }
            Line::Clock(node, error_ms) => {
                let old_error_ms = world.hosts[node].clock.error_ms(world.run.now_us);
                let jump_ms = i64::from(error_ms) - old_error_ms;
                let fault = Fault::new(FaultKind::ClockStep).at(node).with_clock_jump_ms(jump_ms);
                world.run.coverage.count_fault(fault.kind);
                world.trace_injected_fault(fault);
                world.jump_clock_without_limit(node, jump_ms);
            }
            Line::TimePasses(ms) => {
                world.run.now_us += u64::from(ms) * 1_000;
                world.run.record(WHOLE_CLUSTER, EventKind::Word("time passes"));
            }
        }
        Ok(())
    }

    /// Ticks a node until it sends pre-votes, becomes the leader as the only voter, or steps down.
    fn tick_until_timeout(&mut self, node: HostIndex, world: &mut World) -> Result<(), Violation> {
        let was_leader = world.hosts[node].is_leader();
        let sent_before = self.sent.len();
        for _ in 0..ELECTION_TIMEOUTS_MAX * world.run.plan.election_ticks {
            self.handle_at(node, RaftProcessEvent::Tick, world)?;
            let has_sent =
                self.sent[sent_before..].iter().any(|sent| sent.body.kind() == "pre-vote");
            if has_sent || world.hosts[node].is_leader() != was_leader {
                break;
            }
        }
        Ok(())
    }

    /// Delivers a message to a node, or ends the script if the message was never sent.
    fn deliver(
        &mut self,
        line_number: u32,
        to: HostIndex,
        &MessageName { ref kind, number, from }: &MessageName,
        world: &mut World,
    ) -> Result<(), Violation> {
        let mut different: Vec<&Envelope> = Vec::new();
        for sent in &self.sent {
            let is_named = (host_of(sent.from), host_of(sent.to)) == (from, to)
                && sent.body.kind() == kind.as_str();
            if is_named && different.iter().all(|earlier| earlier.body != sent.body) {
                different.push(sent);
            }
        }
        let Some(&envelope) = different.get(number - 1) else {
            let (from, to) = (NodeName(from), NodeName(to));
            self.early_end = Some(format!(
                "The script ends at line {line_number}, because {from} has not sent {kind} \
                 {number} to {to}."
            ));
            return Ok(());
        };
        let packet = Packet::Raft(RaftPacket::Member(Box::new(envelope.clone())));
        self.handle(Event::Deliver(packet), world)
    }

    fn handle_at(
        &mut self,
        node: HostIndex,
        event: RaftProcessEvent,
        world: &mut World,
    ) -> Result<(), Violation> {
        self.handle(Event::Process(world.hosts[node].current_process(), event.into()), world)
    }

    fn handle(&mut self, event: Event, world: &mut World) -> Result<(), Violation> {
        world.handle_event(event)?;
        world.schedule_client_actions();
        self.take_scheduled_events(world)
    }

    /// Empties the queue of the world. Keeps messages and disk operations for later lines, passes
    /// requests to their nodes, and drops all timers.
    fn take_scheduled_events(&mut self, world: &mut World) -> Result<(), Violation> {
        while let Some((_, event)) = world.queue.pop() {
            match event {
                Event::Deliver(Packet::Raft(RaftPacket::Member(sent))) => self.sent.push(*sent),
                Event::Process(_, ProcessEvent::Raft(RaftProcessEvent::SaveSnapshot))
                    if self.has_snapshot_lines => {}
                Event::Process(process, ref operation) if operation.is_disk_operation() => {
                    self.disk_operations.push((process.host, event));
                }
                Event::Raft(RaftEvent::ReceiveRequest { .. }) => world.handle_event(event)?,
                _ => {}
            }
        }
        Ok(())
    }
}
