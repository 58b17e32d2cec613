//! Hands the requests of clients to the replicas of a node, and checks the rejections.

use plimsoll::crdt::ReplicaRejection;

use super::ReplicaEvent;
use crate::clients::replicas::requests::{Operation, ReplicaRequest};
use crate::coverage::Situation;
use crate::names::NodeName;
use crate::promises::{REJECTION_IS_JUSTIFIED, Violation};
use crate::trace::EventKind;
use crate::world::World;

impl World {
    /// Executes a client request that has arrived at a simulated node.
    pub(super) fn receive_replica_request(
        &mut self,
        host_index: u8,
        operation: Operation,
        request: Box<ReplicaRequest>,
    ) -> Result<(), Violation> {
        // The request fails if the node is down, and waits if the node is paused.
        let host = &mut self.hosts[host_index];
        if !host.runs_replicas() {
            self.handle_failed_connection(operation);
            return Ok(());
        }
        if host.is_paused() {
            host.postpone(ReplicaEvent::ReceiveRequest { host_index, operation, request }.into());
            return Ok(());
        }
        self.trace_replica_request(host_index, operation);

        // The request also fails if a disk error has stopped the replica.
        if self.hosts[host_index].replica(operation.replica_kind).is_none() {
            self.replicas.clients.finish(operation.number);
            return Ok(());
        }

        match *request {
            ReplicaRequest::Write { key, change } => {
                self.write(host_index, operation, &key, change)?;
            }
            ReplicaRequest::Get { key } => self.get_and_check(host_index, operation, &key)?,
            ReplicaRequest::List => self.list_and_check(host_index, operation)?,
        }
        Ok(())
    }

    /// Ends an operation that a replica has rejected, and checks that the rejection is justified.
    pub(super) fn handle_rejection(
        &mut self,
        host_index: u8,
        operation: Operation,
        rejection: ReplicaRejection,
    ) -> Result<(), Violation> {
        self.trace_rejection(host_index, operation);
        self.replicas.clients.finish(operation.number);

        // Most rejections are legitimate, and we only count them for the coverage report.
        let situation = match rejection {
            ReplicaRejection::Removed => Situation::RefusedRemoved,
            ReplicaRejection::NotJoined => Situation::RefusedNotJoined,
            // The replica has reached its limit on the number of tombstones.
            ReplicaRejection::Tombstones => Situation::RefusedByTombstones,
            // The replica could not timestamp a write. Check that its clock gave it a reason.
            ReplicaRejection::Clock(reason) => {
                self.check_clock_rejection(host_index, operation.replica_kind, reason)?;
                Situation::RefusedByClock
            }
            // The replica believes that a second process is running with the same member id. The
            // simulator never starts such a process, so this rejection is a bug.
            ReplicaRejection::Superseded(newer_incarnation) => {
                return Err(REJECTION_IS_JUSTIFIED.broken(format!(
                    "{} rejects a write because its member seems to run elsewhere with incarnation {}",
                    NodeName(host_index),
                    newer_incarnation.0
                )));
            }
        };
        self.run.coverage.count_situation(situation);
        Ok(())
    }
}

impl Operation {
    /// Returns a trace event that records the success of this operation.
    pub const fn success_event(self) -> EventKind {
        EventKind::Answer { request: self.number, how: "done" }
    }

    /// Returns a trace event that records the rejection of this operation.
    pub const fn rejection_event(self) -> EventKind {
        // The trace shows the outcome "none" for an operation that had no effect.
        EventKind::Answer { request: self.number, how: "none" }
    }
}
