//! Simulates a cluster of CRDT nodes in one thread.
//!
//! Each simulated node runs the shipped `gossip::Node` with its two CRDT replicas: a *volatile* one
//! in memory and a *durable* one on disk. The network, the clocks, the disks and the faults come
//! from [`crate::world`], which simulates Raft clusters. No Raft runs here: the simulator itself
//! decides who is a member, and each node receives the newest list of members after a delay of its
//! own. The invariants are in [`crate::invariants`].
//!
//! Terms:
//! - A *host* is a simulated computer with its node, its clock and its disk.
//! - The *generation* of a host is a counter that grows when its process starts or ends. An event
//!   of an earlier generation is ignored.
//! - A *crash seed* decides which unsynced data survives a crash.
//! - A replica has *joined* once it has fetched the data of the other members. Only then does it
//!   serve clients.
//!
//! The submodules:
//! - `host` contains the state of a host, `drive` the inputs and outputs of its node, and `disk`
//!   its disk operations.
//! - `start` and `crash` start and end nodes, and `clocks` checks how replicas use their clocks.
//! - `situations` counts rare situations, so that reports can show what was not tested.
//! - `members` changes the list of members.
//! - `inject` injects random faults. `shifting_partitions`, `scripted_faults` and `held_messages`
//!   produce orders of faults that are rare at random.
//! - `clients`, `requests` and `reads` contain the clients and their operations.
//! - `heal` repairs all faults and makes the final checks.

mod clients;
mod clocks;
mod crash;
mod disk;
mod drive;
mod heal;
mod held_messages;
mod host;
mod inject;
mod members;
mod packet;
mod reads;
pub(crate) mod requests;
mod scripted_faults;
mod shifting_partitions;
mod situations;
mod start;

use std::collections::BTreeSet;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::MemberList;
use plimsoll::gossip::ReplicaKind;

use crate::faults::Fault;
use crate::invariants::{Violation, WriteLog};
use crate::names::NodeName;
use crate::scenario::Plan;
use crate::trace::{Filter, Payload};
use crate::world::{FaultSource, Network, Queue, Run, SLOT_US, Simulated, Summary};
use clients::{Clients, Operation};
use held_messages::HeldMessages;
use host::Host;
use members::ListDelays;
use packet::Packet;
use scripted_faults::ScriptedFaults;

/// Simulated cluster of CRDT nodes with its clients, network and faults.
pub struct CrdtWorld {
    run: Run,
    queue: Queue<Event>,
    hosts: Vec<Host>,
    network: Network<Packet>,
    held_messages: HeldMessages,
    scripted_faults: ScriptedFaults,
    /// Newest list of members. Some nodes may still use an older one.
    member_list: MemberList,
    /// Indexes of the nodes on the newest list of members.
    listed_nodes: BTreeSet<u8>,
    clients: Clients,
    /// Recorded writes of the volatile and the durable replicas.
    write_logs: [WriteLog; 2],
    /// Latest time that any wall clock has shown.
    latest_wall: UnixMillis,
    /// Latest time that any node may use as the timestamp of a write.
    ///
    /// Each node saves a limit for its timestamps on disk, and later raises it. This is the latest
    /// of all these limits, even if a node has failed to save it.
    latest_reservation: UnixMillis,
    /// True if a fault or the final repair has changed any clock.
    ///
    /// A corrected clock counts too, because replicas use earlier reports of it for a while.
    has_changed_clocks: bool,
}

/// Scheduled event.
///
/// The field `generation` is a counter of the host, which grows when the host's process starts or
/// ends. An event with an older value belongs to a process that no longer exists, and is ignored.
#[derive(Debug)]
enum Event {
    /// The timer of a node ticks. Only the tick that was scheduled last is valid, by its `number`.
    Tick { host: u8, generation: u32, number: u64 },
    /// A message arrives at its receiver.
    Deliver(Packet),
    /// A node writes the waiting data to its disk.
    DiskWrite { host: u8, generation: u32 },
    /// A node syncs the records that it has written.
    DiskSync { host: u8, generation: u32 },
    /// A node saves a snapshot of its durable replica.
    SaveSnapshot { host: u8, generation: u32 },
    /// The operation of a client arrives at a node.
    ReceiveOperation { host: u8, operation: Box<Operation> },
    /// A client stops waiting for the response to an operation.
    GiveUp { operation: u64 },
    /// A client starts its next operations.
    Wake { client: u8 },
    /// The process of a node starts.
    Start { host: u8, generation: u32 },
    /// The pause of a node ends.
    Resume { host: u8, generation: u32 },
    /// The process of a node ends, or its computer loses power.
    Crash { host: u8, generation: u32, fault: Fault },
    /// A node receives the newest list of members.
    ReceiveMemberList { host: u8 },
    /// The process of a removed member ends for good.
    StopRemoved { host: u8 },
    /// A time slot begins, in which at most one fault can begin.
    Slot,
    /// A fault with a limited duration ends.
    EndFault(Fault),
    /// A wall clock that has jumped is corrected by `by_ms` milliseconds.
    CorrectClock { host: u8, by_ms: i64 },
    /// All faults end, and no new ones begin.
    Heal,
    /// All members must accept writes by now.
    ExpectServing,
    /// The run ends after a comparison of all members.
    End,
}

impl Event {
    /// Returns the host and the generation of the process that the event concerns, or None if the
    /// event does not depend on a process.
    const fn process(&self) -> Option<(u8, u32)> {
        // The process of a simulated node may end before a scheduled event is due. The event is
        // then ignored, because it contains the *generation* of the process: a counter that grows
        // whenever the process of this host starts or ends.
        match self {
            Self::Tick { host, generation, .. }
            | Self::DiskWrite { host, generation }
            | Self::DiskSync { host, generation }
            | Self::SaveSnapshot { host, generation }
            | Self::Start { host, generation }
            | Self::Resume { host, generation }
            | Self::Crash { host, generation, .. } => Some((*host, *generation)),
            // All other events are valid even if a process has ended.
            _ => None,
        }
    }
}

impl CrdtWorld {
    /// Creates a cluster whose nodes are about to start for the first time.
    ///
    /// `printed` selects the events that are printed as they occur.
    #[must_use]
    pub fn new(plan: Plan, fault_source: FaultSource, printed: Option<Filter>) -> Self {
        // Some hosts are spare: they have no node until a fault adds a member.
        let hosts = u8::try_from(plan.nodes + plan.spares).expect("a world has few nodes");
        let write_log = || WriteLog::new(usize::from(hosts), plan.clock_bound_ms);

        let mut world = Self {
            hosts: (0..hosts).map(Host::new).collect(),
            network: Network::new(),
            held_messages: HeldMessages::default(),
            scripted_faults: ScriptedFaults::default(),
            queue: Queue::default(),
            member_list: MemberList::default(),
            listed_nodes: BTreeSet::new(),
            clients: Clients::new(&plan),
            write_logs: [write_log(), write_log()],
            run: Run::new(plan, fault_source, printed),
            latest_wall: UnixMillis(0),
            latest_reservation: UnixMillis(0),
            has_changed_clocks: false,
        };
        world.schedule_first_events();
        world
    }

    /// Creates the first list of members, and schedules the start of the nodes, the clients and the
    /// faults.
    fn schedule_first_events(&mut self) {
        // A simulated run is a queue of events, each with its time in microseconds. The first
        // events schedule all others.
        //
        // The first hosts are members of the cluster from the start. Faults may add members on the
        // others later. Each node receives the list of members after a random delay.
        let member_count = usize::try_from(self.run.plan.nodes).expect("a world has few nodes");
        let members = self.hosts[..member_count].iter().map(Host::member).collect();
        let random_delays = ListDelays::default();
        self.set_members(members, random_delays);

        // Different start times prevent the nodes from ticking at the same moments.
        for index in 0..u8::try_from(member_count).expect("few") {
            self.set_initial_clock_error(index);
            let start_us = u64::from(index) * BETWEEN_STARTS_US;
            self.queue.push(start_us, Event::Start { host: index, generation: 0 });
        }

        // A client that wakes up sends some operations, and schedules the next time to wake up.
        for client in 0..u8::try_from(self.run.plan.clients).expect("few clients") {
            let wake_us = FIRST_BURST_US + u64::from(client) * BETWEEN_CLIENTS_US;
            self.queue.push(wake_us, Event::Wake { client });
        }

        // Time is divided into slots, and at most one fault begins in each. In the end, all faults
        // are repaired, and the cluster must recover.
        self.queue.push(SLOT_US, Event::Slot);
        self.queue.push(self.run.plan.duration_ms * 1_000, Event::Heal);
    }

    /// Processes the next event. Returns false after the last one.
    ///
    /// # Errors
    /// Returns the invariant that the event violates.
    pub fn step(&mut self) -> Result<bool, Violation> {
        // Simulated time jumps to the next scheduled event, such as the arrival of a message. The
        // run ends with the final checks, even if the queue contains more events.
        let Some(event) = self.run.next_event(&mut self.queue) else { return Ok(false) };
        self.handle(event)?;
        Ok(!self.run.is_over)
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        // This event of the simulated run is due. The process for which it was scheduled may have
        // ended in the meantime, for example in a crash.
        if let Some((host, generation)) = event.process()
            && !self.is_current(host, generation)
        {
            return Ok(());
        }
        match event {
            Event::Tick { host, number, .. } => self.tick(host, number),
            Event::Deliver(packet) => self.deliver(packet),
            Event::DiskWrite { host, .. } => self.disk_write(host),
            Event::DiskSync { host, .. } => self.disk_sync(host),
            Event::SaveSnapshot { host, .. } => self.save_snapshot(host),
            Event::ReceiveOperation { host, operation } => self.receive_operation(host, operation),
            Event::GiveUp { operation } => self.give_up(operation),
            Event::Start { host, .. } => self.start(host),
            Event::Resume { host, .. } => self.resume(host),
            Event::ReceiveMemberList { host } => self.receive_member_list(host),
            Event::Slot => self.begin_slot(),
            Event::Heal => self.heal(),
            Event::ExpectServing => self.expect_serving(),
            Event::End => self.end(),
            // None of the remaining events can violate an invariant.
            Event::Wake { client } => {
                self.run_burst(client);
                Ok(())
            }
            Event::Crash { host, fault, .. } => {
                if !self.run.is_healed {
                    self.run.coverage.fault(fault.kind);
                    self.crash(host, fault.set, Some(fault.for_ms * 1_000));
                }
                Ok(())
            }
            Event::StopRemoved { host } => {
                self.stop_removed(host);
                Ok(())
            }
            Event::EndFault(fault) => {
                self.end_fault(fault);
                Ok(())
            }
            Event::CorrectClock { host, by_ms } => {
                self.correct_clock(host, by_ms);
                Ok(())
            }
        }
    }

    /// Returns true if no process of the host has started or ended since this generation began.
    fn is_current(&self, host: u8, generation: u32) -> bool {
        self.hosts[usize::from(host)].generation == generation
    }

    /// Returns the recorded writes of the volatile or of the durable replicas.
    fn write_log(&mut self, space: ReplicaKind) -> &mut WriteLog {
        &mut self.write_logs[space_index(space)]
    }
}

impl Simulated for CrdtWorld {
    fn state(&self) -> &Run {
        &self.run
    }

    fn step(&mut self) -> Result<bool, Violation> {
        Self::step(self)
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        Ok(self.clients.summary())
    }

    fn overview(&self) -> String {
        let names: Vec<_> =
            self.listed_nodes.iter().map(|node| NodeName(*node).to_string()).collect();
        let mut text = format!("member list {}: {}", self.member_list.epoch, names.join(", "));
        for host in &self.hosts {
            text += &format!("\n{}", host.text(self.run.now_us));
        }
        text
    }

    fn describe(&self, payload: Payload) -> Option<String> {
        self.clients.describe_payload(payload)
    }
}

/// Kinds of replicas. Each node has one of each.
pub(crate) const SPACES: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];

/// Returns the index of a kind of replica in [`SPACES`], and in arrays with one element for each.
pub(crate) const fn space_index(space: ReplicaKind) -> usize {
    match space {
        ReplicaKind::Volatile => 0,
        ReplicaKind::Durable => 1,
    }
}

/// Time between the first starts of two successive nodes, in microseconds.
const BETWEEN_STARTS_US: u64 = 7_919;
/// Time of the first client's first operations, in microseconds.
const FIRST_BURST_US: u64 = 1_500_000;
/// Time between the first operations of two successive clients, in microseconds.
const BETWEEN_CLIENTS_US: u64 = 37_000;
