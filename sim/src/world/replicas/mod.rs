//! The CRDT replicas of a simulated cluster: the engine's shipped `gossip::Node`s and clients.
//!
//! Each node has two replicas: a *volatile* one in memory and a *durable* one on disk.
//!
//! Terms:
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
//! - `host` and `metadata` contain the state on one host, and `events` dispatches the events.
//! - `start` and `crash` start and end the replicas. `drive`, `messages`, `packet` and `disk` carry
//!   out their inputs and outputs, and `members` changes the member list.
//! - `clients`, `requests`, `reads` and `writes` carry the operations of
//!   [`crate::clients::replicas`] to the nodes.
//! - `inject` applies the faults that `random_faults` draws. `shifting_partitions`, `rounds`,
//!   `scripted_faults` and `held_messages` produce orders of faults that are rare at random.
//! - `checks` and `clocks` check a node after each event, and `heal` at the end of the run.
//! - `trace_events` and `situations` record events for the trace and the coverage report.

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
mod requests;
mod rounds;
mod scripted_faults;
mod shifting_partitions;
mod situations;
mod start;
mod trace_events;
mod writes;

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::MemberList;
use plimsoll::gossip::ReplicaKind;

pub(super) use events::{ReplicaEvent, ReplicaProcessEvent};
pub(super) use host::Replicas;
pub(super) use packet::GossipPacket;

use super::{START_INTERVAL_US, World};
use crate::names::NodeName;
use crate::promises::WriteLog;
use crate::scenario::Plan;
use clients::Clients;
use held_messages::HeldMessages;
use members::MemberListDelays;
use scripted_faults::Script;

/// The two replicas of each node: one in memory and one on disk.
pub(crate) const REPLICA_KINDS: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];

/// Time at which the first client sends its first operations, in microseconds.
const FIRST_CLIENT_START_US: u64 = 1_500_000;
/// The clients start one after another, this many microseconds apart.
const CLIENT_START_INTERVAL_US: u64 = 37_000;

/// Cluster-wide state of the simulated CRDT replicas: members, clients and expected data.
pub(super) struct ReplicaCluster {
    pub held_messages: HeldMessages,
    /// Predefined sequence of faults that is in progress, or None if all faults are random.
    fault_script: Option<Script>,
    /// Newest member list. Some nodes may still use an older one.
    member_list: MemberList,
    /// Indexes of the hosts (simulated computers) whose nodes are on the newest member list.
    pub member_hosts: BTreeSet<u8>,
    pub clients: Clients,
    /// Checkers that record every client write, and compare each replica's data with these writes.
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
    pub has_changed_clocks: bool,
}

impl ReplicaCluster {
    pub fn new(plan: &Plan, host_count: u8) -> Self {
        let new_checker = || WriteLog::new(usize::from(host_count), plan.clock_bound_ms);
        Self {
            held_messages: HeldMessages::default(),
            fault_script: None,
            member_list: MemberList::default(),
            member_hosts: BTreeSet::new(),
            clients: Clients::new(plan),
            write_checkers: PerReplica { volatile: new_checker(), durable: new_checker() },
            highest_clock_reading: UnixMillis(0),
            highest_timestamp_limit: UnixMillis(0),
            has_changed_clocks: false,
        }
    }

    /// Describes the newest member list for failure reports.
    pub fn describe_member_list(&self) -> String {
        let names: Vec<_> =
            self.member_hosts.iter().map(|index| NodeName(*index).to_string()).collect();
        format!("member list {}: {}", self.member_list.epoch, names.join(", "))
    }
}

impl World {
    /// Creates the first members of a cluster that runs only CRDTs, and schedules their starts.
    pub(super) fn schedule_first_replica_nodes(&mut self) {
        let node_count = u8::try_from(self.run.plan.nodes).expect("at most 255 nodes");
        let members = (0..node_count).map(|host_index| self.hosts[host_index].member_id());
        self.set_members(members.collect(), MemberListDelays::Random);

        // Stagger the starts, so that the nodes do not tick at the same moments.
        for host_index in 0..node_count {
            self.set_initial_clock_error(host_index);
            self.schedule_start(host_index, u64::from(host_index) * START_INTERVAL_US);
        }
    }

    /// Schedules the first operations of each client.
    pub(super) fn start_replica_clients(&mut self) {
        let client_count = u8::try_from(self.run.plan.clients).expect("at most 255 clients");
        for client_index in 0..client_count {
            let offset_us = u64::from(client_index) * CLIENT_START_INTERVAL_US;
            self.schedule_after(
                FIRST_CLIENT_START_US + offset_us,
                ReplicaEvent::ClientBurst { client_index },
            );
        }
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
