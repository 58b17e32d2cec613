//! Simulates a cluster of CRDT nodes in one thread.
//!
//! Each simulated node runs the real `gossip::Node` with its two CRDT replicas: a *volatile* one in
//! memory and a *durable* one on disk. The network, the clocks, the disks and the faults come from
//! [`crate::world`], which simulates Raft clusters. No Raft runs here: the simulator itself decides
//! the membership. The invariants are in [`crate::invariants`].
//!
//! A run is a queue of events, and simulated time jumps from one event to the next. Clients send
//! operations while faults occur. At the end, the simulator *heals* the cluster: all faults end,
//! and the replicas must converge. Each random choice depends only on the seed of the run and on
//! the id of the affected event (a `Subject`), so that a replay repeats the choice.
//!
//! Terms:
//! - A *host* is a simulated computer with its node, its clock and its disk.
//! - A *crash seed* decides whether a crash is a power failure, and which unsynced data survives.
//! - A replica has *joined* once it has fetched the data of the other members. Only then does it
//!   serve clients.
//! - An *exchange* is a series of requests and answers in which one replica fetches missing writes
//!   from another. A *push* sends new writes without a request.
//! - An *incarnation* is a number of a replica that grows when the replica starts without all of
//!   its data.
//! - A node saves a *timestamp limit* on disk, and stamps its writes only with earlier times.
//!   After a restart, it continues above the limit, and so never uses a timestamp twice.
//!
//! The submodules:
//! - `events` dispatches the events, and `host` and `metadata` contain the state of a host.
//! - `start` and `crash` start and end nodes. `drive`, `messages`, `packet` and `disk` carry out
//!   their inputs and outputs, and `members` changes the member list.
//! - `clients`, `requests`, `reads` and `writes` contain the clients and their operations.
//! - `inject` applies the faults that `random_faults` draws. `shifting_partitions`, `rounds`,
//!   `scripted_faults` and `held_messages` produce orders of faults that are rare at random.
//! - `checks` and `clocks` check a node after each event, and `situations` counts rare situations.
//! - `tracing` records the events for failure reports and for the determinism check.
//! - `heal` ends all faults and makes the final checks.

mod checks;
mod clients;
mod clocks;
mod crash;
mod disk;
mod drive;
mod events;
mod heal;
mod held_messages;
mod host;
mod inject;
mod members;
mod messages;
mod metadata;
mod node_set;
mod packet;
mod random_faults;
mod reads;
pub(crate) mod requests;
mod rounds;
mod scripted_faults;
mod shifting_partitions;
mod situations;
mod start;
mod tracing;
mod writes;

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::MemberList;
use plimsoll::gossip::ReplicaKind;

use crate::invariants::{Violation, WriteLog};
use crate::names::NodeName;
use crate::scenario::Plan;
use crate::trace::{Filter, Payload};
use crate::world::{FaultSource, Network, Queue, Run, Simulated, Summary};
use clients::Clients;
use events::Event;
use held_messages::HeldMessages;
use host::Hosts;
use members::MemberListDelays;
use packet::Packet;
use scripted_faults::Script;

/// The two replicas of each node: one in memory and one on disk.
pub(crate) const REPLICA_KINDS: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];

/// The nodes start one after another, this many microseconds apart.
const NODE_START_INTERVAL_US: u64 = 7_919;
/// Time at which the first client sends its first operations, in microseconds.
const FIRST_CLIENT_START_US: u64 = 1_500_000;
/// The clients start one after another, this many microseconds apart.
const CLIENT_START_INTERVAL_US: u64 = 37_000;

/// Simulated cluster of CRDT nodes with its clients, network and faults.
pub struct CrdtWorld {
    run: Run,
    queue: Queue<Event>,
    hosts: Hosts,
    network: Network<Packet>,
    held_messages: HeldMessages,
    /// Predefined sequence of faults that is in progress, or None if all faults are random.
    fault_script: Option<Script>,
    /// Newest member list. Some nodes may still use an older one.
    member_list: MemberList,
    /// Indexes of the hosts (simulated computers) whose nodes are on the newest member list.
    member_hosts: BTreeSet<u8>,
    clients: Clients,
    /// Logs of all client writes. Each log also checks that the replicas' data matches its writes.
    write_checkers: PerReplica<WriteLog>,
    /// Latest time that any wall clock has shown.
    highest_clock_reading: UnixMillis,
    /// Highest timestamp limit that any node has asked to save.
    ///
    /// A node gives its writes only timestamps below the limit that it has saved on disk.
    highest_timestamp_limit: UnixMillis,
    /// True once the simulator has changed the time or the speed of any clock.
    ///
    /// Correcting the clock does not reset this flag, because other nodes remember the wrong time.
    has_changed_clocks: bool,
}

impl CrdtWorld {
    /// Creates a cluster whose nodes are about to start for the first time.
    ///
    /// `print_filter` selects the events that are printed as they occur.
    #[must_use]
    pub fn new(plan: Plan, fault_source: FaultSource, print_filter: Option<Filter>) -> Self {
        // Spare hosts let new members join later in the run.
        let host_count = u8::try_from(plan.nodes + plan.spares).expect("at most 255 hosts");

        // A write log checks the replicas' data against the writes that it has recorded.
        let new_checker = || WriteLog::new(usize::from(host_count), plan.clock_bound_ms);

        let mut world = Self {
            queue: Queue::default(),
            hosts: Hosts::new(host_count),
            network: Network::new(),
            held_messages: HeldMessages::default(),
            fault_script: None,
            member_list: MemberList::default(),
            member_hosts: BTreeSet::new(),
            clients: Clients::new(&plan),
            write_checkers: PerReplica { volatile: new_checker(), durable: new_checker() },
            run: Run::new(plan, fault_source, print_filter),
            highest_clock_reading: UnixMillis(0),
            highest_timestamp_limit: UnixMillis(0),
            has_changed_clocks: false,
        };

        world.schedule_first_members();
        world.schedule_clients();
        world.schedule_faults();
        world
    }

    /// Creates the cluster's initial members, and schedules the start of each.
    fn schedule_first_members(&mut self) {
        let Plan { nodes: node_count, .. } = self.run.plan;
        let member_count = u8::try_from(node_count).expect("at most 255 nodes");
        let members = (0..member_count).map(|host_index| self.hosts[host_index].member_id());
        // Each node receives the list of members after a random delay.
        self.set_members(members.collect(), MemberListDelays::Random);

        // Stagger the starts, so that the nodes do not tick at the same moments.
        for host_index in 0..member_count {
            self.set_initial_clock_error(host_index);
            self.schedule_start(host_index, u64::from(host_index) * NODE_START_INTERVAL_US);
        }
    }

    /// Schedules the first operations of each client.
    fn schedule_clients(&mut self) {
        let client_count = u8::try_from(self.run.plan.clients).expect("at most 255 clients");
        for client_index in 0..client_count {
            let offset_us = u64::from(client_index) * CLIENT_START_INTERVAL_US;
            self.schedule(FIRST_CLIENT_START_US + offset_us, Event::ClientBurst { client_index });
        }
    }

    fn schedule_faults(&mut self) {
        // A fault may begin in each short time slot, until the simulator heals the cluster.
        self.schedule_next_fault_slot();
        self.schedule(self.faults_end_us(), Event::Heal);
    }

    /// Returns the time at which all faults end, in microseconds.
    const fn faults_end_us(&self) -> u64 {
        self.run.plan.duration_ms * 1_000
    }

    /// Returns true in the last phase of the run, in which the cluster recovers without faults.
    const fn have_faults_ended(&self) -> bool {
        self.run.is_healed
    }

    /// Processes the next event. Returns false after the last one.
    ///
    /// # Errors
    /// Returns the invariant that the event violates.
    pub fn step(&mut self) -> Result<bool, Violation> {
        let Some(event) = self.run.next_event(&mut self.queue) else { return Ok(false) };
        self.handle(event)?;
        Ok(!self.run.is_over)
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
            self.member_hosts.iter().map(|host_index| NodeName(*host_index).to_string()).collect();
        let mut text = format!("member list {}: {}", self.member_list.epoch, names.join(", "));
        for host in self.hosts.iter() {
            text += &format!("\n{}", host.describe(self.run.now_us));
        }
        text
    }

    fn describe(&self, payload: Payload) -> Option<String> {
        self.clients.describe_payload(payload)
    }
}

/// One value for the volatile replica and one for the durable replica.
#[derive(Clone, Debug, Default)]
struct PerReplica<T> {
    volatile: T,
    durable: T,
}

impl<T> Index<ReplicaKind> for PerReplica<T> {
    type Output = T;

    fn index(&self, kind: ReplicaKind) -> &T {
        match kind {
            ReplicaKind::Volatile => &self.volatile,
            ReplicaKind::Durable => &self.durable,
        }
    }
}

impl<T> IndexMut<ReplicaKind> for PerReplica<T> {
    fn index_mut(&mut self, kind: ReplicaKind) -> &mut T {
        match kind {
            ReplicaKind::Volatile => &mut self.volatile,
            ReplicaKind::Durable => &mut self.durable,
        }
    }
}

/// Returns the position of `kind` in [`REPLICA_KINDS`].
pub(crate) const fn replica_kind_index(kind: ReplicaKind) -> usize {
    match kind {
        ReplicaKind::Volatile => 0,
        ReplicaKind::Durable => 1,
    }
}
