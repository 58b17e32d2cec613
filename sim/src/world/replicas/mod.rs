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
//! [`ReplicaPart`] handles the events. `host::replicas` holds the state on one host. The submodules:
//! - `start` and `crash` start and end the replicas. `drive`, `messages` and `disk` carry
//!   out their inputs and outputs, and `members` changes the member list.
//! - `clients`, `reads` and `writes` carry the operations of
//!   [`crate::replica_workload`] to the nodes.
//! - `inject` applies the faults that `random_faults` draws. `shifting_partitions`, `rounds`,
//!   `scripted_faults` and `held_messages` produce orders of faults that are rare at random.
//! - `checks` and `clocks` check a node after each event, and `heal` at the end of the run.
//! - `situations` counts rare events for the coverage report.

mod checks;
mod clients;
mod clocks;
mod crash;
mod disk;
mod drive;
mod heal;
mod held_messages;
mod inject;
mod members;
mod messages;
mod random_faults;
mod reads;
mod rounds;
mod scripted_faults;
mod shifting_partitions;
mod situations;
mod start;
mod writes;

use std::collections::BTreeSet;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::MemberList;

use super::events::{Packet, ReplicaEvent, ReplicaProcessEvent};
use super::host::Hosts;
use super::host::replicas::PerReplica;
use super::network::Network;
use super::run::{Run, START_INTERVAL_US};
use crate::names::NodeName;
use crate::promises::{Violation, WriteLog};
use crate::scenario::Plan;
use clients::Clients;
use crash::ProcessCrash;
use held_messages::HeldMessages;
use members::MemberListDelays;
use scripted_faults::Script;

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
    /// Crash that the Raft part has not handled yet.
    pub crash: Option<ProcessCrash>,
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
            crash: None,
        }
    }

    /// Describes the newest member list for failure reports.
    pub fn describe_member_list(&self) -> String {
        let names: Vec<_> =
            self.member_hosts.iter().map(|index| NodeName(*index).to_string()).collect();
        format!("member list {}: {}", self.member_list.epoch, names.join(", "))
    }
}

/// Driver of the replicas: their state, and what they borrow from the world for one call.
pub(super) struct ReplicaPart<'a> {
    pub run: &'a mut Run,
    pub hosts: &'a mut Hosts,
    pub network: &'a mut Network<Packet>,
    pub replicas: &'a mut ReplicaCluster,
}

impl ReplicaPart<'_> {
    pub(crate) fn handle_replica_event(&mut self, event: ReplicaEvent) -> Result<(), Violation> {
        match event {
            ReplicaEvent::ClientBurst { client_index } => self.send_burst(client_index),
            ReplicaEvent::ReceiveRequest { host_index, operation, request } => {
                self.receive_replica_request(host_index, operation, request)?;
            }
            ReplicaEvent::ClientTimeout { operation_number } => self.time_out(operation_number)?,
            ReplicaEvent::ReceiveMemberList { host_index } => {
                self.receive_newest_member_list(host_index)
            }
            ReplicaEvent::StopRemovedMember { host_index } => self.stop_removed_member(host_index),
            ReplicaEvent::CorrectClock { host_index, by_ms } => {
                // Correct the clock only while faults are active. Afterwards, healing resets all clocks.
                if !self.run.have_faults_ended {
                    self.hosts[host_index].clock.step(by_ms);
                }
            }
            ReplicaEvent::ExpectMembersAlive => self.check_members_see_each_other()?,
            ReplicaEvent::ExpectWrites => self.check_recovery_and_schedule_end()?,
            ReplicaEvent::ExpectConvergence => self.check_replicas_converged()?,
        }
        Ok(())
    }

    pub(crate) fn handle_replica_process_event(
        &mut self,
        host_index: u8,
        event: ReplicaProcessEvent,
    ) -> Result<(), Violation> {
        match event {
            ReplicaProcessEvent::Tick { number } => self.tick_replicas(host_index, number),
            ReplicaProcessEvent::DiskWrite => self.write_to_disk(host_index),
            ReplicaProcessEvent::DiskSync => self.sync_disk(host_index),
            ReplicaProcessEvent::SaveSnapshot => self.save_replica_snapshot(host_index),
        }
    }

    /// Creates the first members of a cluster that runs only CRDTs, and schedules their starts.
    pub(super) fn schedule_first_replica_nodes(&mut self) {
        let node_count = u8::try_from(self.run.plan.nodes).expect("at most 255 nodes");
        let members = (0..node_count).map(|host_index| self.hosts[host_index].member_id());
        self.set_members(members.collect(), MemberListDelays::Random);

        // Stagger the starts, so that the nodes do not tick at the same moments.
        for host_index in 0..node_count {
            self.set_initial_clock_error(host_index);
            self.run.schedule_start(host_index, u64::from(host_index) * START_INTERVAL_US);
        }
    }

    /// Schedules the first operations of each client.
    pub(super) fn start_replica_clients(&mut self) {
        let client_count = u8::try_from(self.run.plan.clients).expect("at most 255 clients");
        for client_index in 0..client_count {
            let offset_us = u64::from(client_index) * CLIENT_START_INTERVAL_US;
            self.run.schedule_after(
                FIRST_CLIENT_START_US + offset_us,
                ReplicaEvent::ClientBurst { client_index },
            );
        }
    }
}
