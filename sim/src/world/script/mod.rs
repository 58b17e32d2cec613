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
//! | `n1 receives append 2 from n0` | n1 receives the second distinct `append` that n0 has sent to it; the line can repeat |
//! | `n0 puts 7`, `n0 puts 7 ttl 500` | a client writes one fixed key, without a session or a deadline |
//! | `n0 reads` | a client reads that key |
//! | `n0 gets main/a` | a client reads any key |
//! | `n0 lists main limit 1 after a` | a client reads a page of a keyspace; `after a` is optional |
//! | `n0 watches main` | a client watches a keyspace until n0 stops |
//! | `n0 advances log time` | a client sends the command that removes expired entries, even if no entry has expired |
//! | `n0 opens a session for c1` | c1 asks for a session; the store rejects its writes until it has one |
//! | `n0 opens 9998 sessions` | other clients open sessions, and n0 syncs after each |
//! | `n0 receives write 2 of c1, oldest 1: STEPS` | the write with sequence number 2 arrives, perhaps again or late; c1 no longer retries writes before 1 |
//! | `n0 changes promote n3, remove n2` | a client changes the membership; also `add` and `demote` |
//! | `n0 syncs` | the disk of n0 completes all writes, also those that n0 requests meanwhile |
//! | `n0 saves a snapshot` | n0 saves the snapshot that it has taken, and compacts its log |
//! | `n0 saves a snapshot for a follower` | the same, in a script whose nodes take no snapshot after each entry |
//! | `n0 has priority 1` | n0 has this election priority in the whole script; the default is 0 |
//! | `n0 crashes` | n0 loses power and all unsynced writes, and restarts |
//! | `n0 recovers` | the only node starts a new cluster from its disk, with a new epoch |
//! | `n0 clock -5000` | the wall clock of n0 is 5000 ms behind the true time from now on |
//! | `time passes 300` | all clocks advance by 300 ms, without ticks |
//! | `faults end for n0, n2` | these nodes run by themselves, without the others and without earlier messages, and must serve within ten election timeouts |
//!
//! `STEPS` is a step such as `put main/a 7 ttl 500 if absent`, `delete main/a if version 1-2` or
//! `check main/b if absent`. Several steps joined by `and` are a transaction. The step
//! `increment main/a 1 ttl 500 keeping the deadline` stands alone. `version 1-2` is
//! revision 2 of the first epoch. The client takes the first response to a write, except for lines
//! that end in `response lost`.
//!
//! A real cluster never produces the following events. They test the state machine's own defenses.
//!
//! | line | event |
//! |---|---|
//! | `n0 backdates requests by 1` | from now on, the leader n0 stamps its clients' commands 1 ms too early, but not before its election |
//! | `n0 loads damaged snapshots` | n0 tries to load its state with one wrong byte, for each of the first 1,024 bytes |
//! | `…: make room and STEPS` | the write first removes expired entries, as in a full memory store; a history cannot express this, so the run skips the check of the history |
//!
//! Messages are distinct if their bodies differ. If a node has sent the same body twice, the first copy
//! arrives, with the sender's wall clock of that moment. The nodes have the default [`Options`], except
//! that a leader sends heartbeats at each tick. If a script contains `saves a snapshot`, the nodes take
//! a snapshot after each entry, and only that line saves it.
//!
//! Except in `faults end`, nothing happens by itself: there are no timers or random faults. The world
//! checks its invariants after each event, and the clients' history at the end. A script ends early at a
//! message that was never sent. In traces and reports, the step of an event is its line number.
//!
//! # Storage scripts
//! After the first line `storage with segments of 2560 bytes`, n0 has an empty disk and no Raft
//! node. The script calls the storage itself, and the world checks the data of each start.
//!
//! | line | event |
//! |---|---|
//! | `n0 starts` | a new process opens the storage |
//! | `n0 writes term 1 vote 0 commit 0` | n0 writes and syncs a batch |
//! | `…, entries 1 to 2 with 400 times 7` | the batch also has entries of its term, each with 400 bytes of value 7 |
//! | `…, reset` | the batch also resets the log to the snapshot at its commit index |
//! | `n0 saves snapshot 3 of term 2` | n0 saves a snapshot; a reset must follow unless the log has this entry |
//! | `n0 compacts up to 3`, `n0 makes a spare`, `n0 saves identity 1` | the other calls |
//! | `…, killed before operation 2` | the process ends before the third disk operation of a start or call |
//! | `…, error in operation 2` | that disk operation fails; the process ends if the call fails |
//! | `n0 is killed` | the process ends, and unsynced changes stay in the page cache |
//! | `n0 loses power and changes 0, 2` | the first and third unsynced change are lost; `n0 loses power` keeps all |
//! | `n0 damages byte 544 of FILE` | the process ends, and the disk flips a bit |
//!
//! A storage script ends early at a call that a correct node could not make, such as a write that
//! leaves a gap in the log.

mod format;
mod healing;
mod requests;
mod storage;

pub use format::Script;
pub(crate) use requests::{Operation, SessionWrite};

use std::num::ParseIntError;
use std::str::FromStr;

use plimsoll::raft::{Envelope, Options, RequestId};

use super::World;
use super::events::{Event, HostIndex, Packet, ProcessEvent, RaftEvent, RaftProcessEvent};
use super::raft::ScriptedStorage;
use super::run::{Injection, WHOLE_CLUSTER};
use super::workload::Summary;
use crate::faults::{Fault, FaultKind, Rates};
use crate::names::{NodeName, host_of};
use crate::packet::RaftPacket;
use crate::promises::{Violation, check_damaged_snapshots};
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
        let plan = scenario.plan(0, Some(u64::from(self.voters)));
        Plan {
            segment_bytes: self.segment_bytes.unwrap_or(plan.segment_bytes),
            spares: u64::from(self.nodes - self.voters),
            tick_ms: options.tick_ms,
            heartbeat_ticks: 1,
            election_ticks: options.election_ticks as u64,
            clock_bound_ms: options.clock_bound_ms,
            snapshot_threshold: if self.saves_snapshots() { 1 } else { options.snapshot_threshold },
            chunk_bytes: options.chunk_bytes as u64,
            snapshot_kept_bytes: options.snapshot_kept_bytes,
            ..plan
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

/// Runs a script in place of the simulator's event loop, so that only the script's events happen.
#[derive(Default)]
pub(crate) struct Player {
    /// All messages that the nodes have sent, in the order of sending on each link.
    sent: Vec<Envelope>,
    /// Disk operations that wait for the line `syncs`, each with its node.
    disk_operations: Vec<(HostIndex, Event)>,
    /// True if the script has lines that save snapshots. The line `syncs` then saves none.
    has_snapshot_lines: bool,
    /// The requests so far that change the membership.
    membership_changes: Vec<RequestId>,
    storage: ScriptedStorage,
    /// Message that explains why the script has ended early, or None.
    pub early_end: Option<String>,
}

impl Player {
    /// Runs a script in a new world, and checks the clients' history.
    pub fn play(&mut self, script: &Script, world: &mut World) -> Result<Summary, Violation> {
        // Some lines affect the whole run.
        for (_, line) in &script.lines {
            match *line {
                Line::SavesSnapshot(_) | Line::SavesSnapshotForFollower(_) => {
                    self.has_snapshot_lines = true;
                }
                Line::HasPriority(node, priority) => {
                    world.hosts[node].raft.scripted_priority = Some(priority);
                }
                _ => {}
            }
        }
        if script.segment_bytes.is_some() {
            self.storage = ScriptedStorage::new(&mut world.raft_part());
        } else {
            world.hosts.indexes().try_for_each(|node| world.raft_part().start_raft(node))?;
        }
        self.take_scheduled_events(world)?;

        for (number, line) in &script.lines {
            // Each line takes a microsecond, but never starts a new millisecond, so that the nodes'
            // clocks stand still.
            world.run.now_us += u64::from(world.run.now_us % 1_000 < 999);
            world.run.steps = u64::from(*number);
            self.play_line(*number, line, world)?;
            (world.after_event)(world);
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
            // The timer wakes `ScriptedClient`, which looks the request up by its line number.
            Line::Requests(node, Operation::OpenIdleSessions(count)) => {
                for _ in 0..count {
                    self.handle(RaftEvent::WorkloadTimer { token: number }.into(), world)?;
                    self.sync(node, world)?;
                }
            }
            Line::Requests(_, ref operation) => {
                self.handle(RaftEvent::WorkloadTimer { token: number }.into(), world)?;
                if matches!(operation, Operation::Change(_)) {
                    self.membership_changes.push(RequestId(world.run.request_count));
                }
            }
            Line::Syncs(node) => self.sync(node, world)?,
            Line::SavesSnapshot(node) | Line::SavesSnapshotForFollower(node) => {
                self.handle_at(node, RaftProcessEvent::SaveSnapshot, world)?
            }
            Line::HasPriority(..) => {}
            Line::FaultsEnd(ref healthy) => self.run_without_faults(healthy, world)?,
            Line::Crashes(node) => {
                world.run.coverage.count_fault(FaultKind::Crash);
                world.raft_part().stop_node(node)?;
                world.raft_part().start_raft(node)?;
                self.take_scheduled_events(world)?;
            }
            Line::Recovers(node) => {
                world.run.record_unhashed_text(node, "starts a new cluster from its disk");
                if world.raft_part().destroy_disks_and_recover(node, number.into())?
                    == Injection::Skipped
                {
                    self.end_early(number, "the node has not committed and synced its log");
                }
                world.raft_part().start_raft(node)?;
                self.take_scheduled_events(world)?;
            }
            Line::Clock(node, error_ms) => {
                let old_error_ms = world.hosts[node].clock.error_ms(world.run.now_us);
                let jump_ms = i64::from(error_ms) - old_error_ms;
                let fault = Fault::new(FaultKind::ClockStep).at(node).with_clock_jump_ms(jump_ms);
                world.run.coverage.count_fault(fault.kind);
                world.run.trace_injected_fault(fault);
                world.raft_part().jump_clock_without_limit(node, jump_ms);
            }
            Line::Backdates(node, ms) => {
                world.run.record_unhashed_text(node, "fault: backdates its requests");
                world.hosts[node].raft.backdating_ms = ms;
            }
            Line::LoadsDamagedSnapshots(node) => {
                world.run.record_unhashed_text(node, "fault: loads damaged snapshots");
                let running = world.hosts[node].node().expect("a script's nodes always run");
                check_damaged_snapshots(node, running.machine())?;
            }
            Line::TimePasses(ms) => {
                world.run.now_us += u64::from(ms) * 1_000;
                world.run.record(WHOLE_CLUSTER, EventKind::Word("time passes"));
            }
            Line::Storage(ref event) if self.storage.is_possible(event, &world.raft_part()) => {
                self.storage.play(event, &mut world.raft_part())?;
            }
            Line::Storage(_) => self.end_early(number, "n0 cannot make this call now"),
        }
        Ok(())
    }

    fn end_early(&mut self, line_number: u32, reason: &str) {
        self.early_end = Some(format!("The script ends at line {line_number}, because {reason}."));
    }

    fn sync(&mut self, node: HostIndex, world: &mut World) -> Result<(), Violation> {
        while let Some(next) = self.disk_operations.iter().position(|(at, _)| *at == node) {
            let (_, operation) = self.disk_operations.remove(next);
            self.handle(operation, world)?;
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
            self.end_early(line_number, &format!("{from} has not sent {kind} {number} to {to}"));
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
        self.handle(Event::Process(world.run.current_process(node), event.into()), world)
    }

    fn handle(&mut self, event: Event, world: &mut World) -> Result<(), Violation> {
        world.handle_event(event)?;
        world.raft_part().schedule_client_actions();
        self.take_scheduled_events(world)
    }

    /// Empties the queue of the world. Keeps messages and disk operations for later lines, passes
    /// requests to their nodes, and drops all timers.
    fn take_scheduled_events(&mut self, world: &mut World) -> Result<(), Violation> {
        while let Some((_, event)) = world.run.queue.pop() {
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

fn parse_number<T: FromStr<Err = ParseIntError>>(word: &str) -> Result<T, String> {
    word.parse().map_err(|error| format!("invalid number {word:?}: {error}"))
}
