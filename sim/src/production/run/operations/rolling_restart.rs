//! Checks what an operator relies on in a rolling restart: readiness, and the clean stop.
//!
//! Among the random faults, readiness can be judged only where a member is certainly within reach.
//! So some runs also end with restarts of a healthy cluster, which must lose no CRDT write.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::crdt::WriteIdSet;
use plimsoll::gossip::ReplicaKind;
use plimsoll::limits::{CRDT_STOP_MS_MAX, GOSSIP_PUSHED_BYTES_MAX};
use plimsoll::node::CrdtHandle;

use super::Run;
use crate::names::NodeName;
use crate::production::crash::DataLoss;
use crate::production::event_log::EventKind;
use crate::production::hosts::{Host, ProcessState};
use crate::production::runtime::now;
use crate::promises::{
    READY_AFTER_COPYING, READY_WITHOUT_A_SOURCE, STOP_PASSES_WRITES_ON, Violation,
};
use crate::replica_workload::REPLICA_KINDS;

const PATIENCE: Duration = Duration::from_secs(30);
/// Longest pause of the other members during a stop. The failure detector tolerates it.
const PAUSE_MS_MAX: u64 = 2_200;

impl Run {
    /// Checks that no node is ready with an empty replica, while a joined one is within reach.
    pub(in crate::production::run) fn check_readiness(&self) -> Result<(), Violation> {
        let members = self.expected_member_hosts();
        let state = self.shared.lock();
        let log = state.replica_checker.write_log(ReplicaKind::Volatile);
        for &host in &members {
            let Some(node) = &state.host(host).node_handle else { continue };
            let is_source = |other: &&u8| {
                log.could_join_through(host, **other)
                    && self.monitor.was_reachable_since_start_of(**other, host)
            };
            if let Some(source) = members.iter().find(is_source)
                && node.crdt().is_ready()
            {
                let (host, source) = (NodeName(host), NodeName(*source));
                let details = format!("{host} is ready, but has not copied the data of {source}");
                return Err(READY_AFTER_COPYING.broken(details));
            }
        }
        Ok(())
    }

    /// Waits for the nodes that were asked to stop.
    pub(in crate::production::run) async fn expect_stops_to_end(
        &mut self,
    ) -> Result<(), Violation> {
        let deadline = now() + Duration::from_millis(CRDT_STOP_MS_MAX) + PATIENCE;
        let is_stopping =
            |host: &Host| host.process_state == ProcessState::Up && host.close_sender.is_none();
        loop {
            let stopping = self
                .shared
                .lock()
                .hosts
                .iter()
                .find(|host| is_stopping(host))
                .map(|host| host.index);
            let Some(host) = stopping else { return Ok(()) };
            if now() > deadline {
                let violation = STOP_PASSES_WRITES_ON
                    .broken(format!("the stop of {} does not end", NodeName(host)));
                return Err(violation.last_event_at(host, "is asked to stop").last_event_of(host));
            }
            self.run_cluster_briefly().await?;
        }
    }

    pub(super) async fn expect_restarts_to_lose_nothing(&mut self) -> Result<(), Violation> {
        let members = self.expected_member_hosts();
        if members.len() < 2 {
            return Ok(());
        }
        for _ in 0..2 {
            let host = self.rng.pick(&members);
            // Two nodes that stop together must not rely on each other.
            let second = if members.len() > 2 { self.rng.pick(&members) } else { host };
            let (stopping, staying): (Vec<u8>, Vec<u8>) =
                members.iter().partition(|it| [host, second].contains(it));
            self.restart(&stopping, &staying).await?;
        }
        if members.len() > 2 && self.rng.chance(300_000) {
            // After a power failure, one member stays away.
            members.iter().for_each(|host| self.shared.crash_host(*host, DataLoss::AllUnsynced));
            members[1..].iter().for_each(|host| self.shared.start_node(*host));
            for host in &members[1..] {
                self.until_ready(*host).await?;
            }
        } else {
            // The last node stops with a write that nobody can take, and has to count it.
            members[1..]
                .iter()
                .for_each(|host| self.shared.crash_host(*host, DataLoss::AllUnsynced));
            sleep(Duration::from_secs(1)).await;
            self.shared.try_replica_write(members[0], ReplicaKind::Volatile).await;
            self.shared.lock().host_mut(members[0]).close_node();
            self.expect_stops_to_end().await?;
            self.run_cluster_briefly().await?;
        }
        Ok(())
    }

    async fn restart(&mut self, stopping: &[u8], staying: &[u8]) -> Result<(), Violation> {
        let (host, name) = (stopping[0], NodeName(stopping[0]));
        for other in staying {
            self.until_ready(*other).await?;
        }
        self.until_ready(host).await?;
        staying.iter().for_each(|other| self.shared.lock().pause(*other));
        let padding_bytes = self.rng.pick(&[0, GOSSIP_PUSHED_BYTES_MAX]);
        self.shared.try_padded_write(host, ReplicaKind::Volatile, padding_bytes).await;
        let written = self.writes_at(&[host], ReplicaKind::Volatile);
        for host in stopping {
            let mut state = self.shared.lock();
            state.event_log.add(Some(*host), EventKind::Major, format_args!("is asked to stop"));
            state.host_mut(*host).close_node();
        }
        sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX))).await;
        staying.iter().for_each(|other| self.shared.lock().resume(*other));
        self.expect_stops_to_end().await?;

        // The first node to stop may be back by now, and have taken the writes from the second.
        let running =
            Vec::from_iter(staying.iter().chain(stopping).copied().filter(|it| self.is_up(*it)));
        let lost = written.difference(&self.writes_at(&running, ReplicaKind::Volatile)).len();
        if lost > 0 {
            let details = format!("{name} has stopped, and the other members lack {lost} writes");
            return Err(STOP_PASSES_WRITES_ON.broken(details));
        }

        // The node misses a write to each replica. The member that has them may be the last to respond.
        for kind in REPLICA_KINDS {
            self.shared.try_padded_write(staying[0], kind, padding_bytes).await;
        }
        let was_down = !self.is_up(host);
        let copies = REPLICA_KINDS.map(|kind| (kind, self.writes_at(&staying[..1], kind)));
        self.shared.lock().pause(staying[0]);
        if was_down {
            self.shared.start_node(host);
        }
        sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX))).await;
        let is_ready = self.replicas_of(host).is_some_and(|replicas| replicas.is_ready());
        self.shared.lock().resume(staying[0]);
        if !is_ready {
            self.until_ready(host).await?;
        }
        for (kind, copy) in copies {
            if was_down && !copy.is_subset(&self.writes_at(&[host], kind)) {
                let details = format!("{name} is ready, but lacks {} writes", kind.as_str());
                return Err(READY_AFTER_COPYING.broken(details));
            }
        }
        self.until_ready(stopping[stopping.len() - 1]).await
    }

    async fn until_ready(&mut self, host: u8) -> Result<(), Violation> {
        let deadline = now() + PATIENCE;
        while !self.replicas_of(host).is_some_and(|replicas| replicas.is_ready()) {
            if now() > deadline {
                let details = format!("{} is not ready after {PATIENCE:?}", NodeName(host));
                return Err(READY_WITHOUT_A_SOURCE
                    .broken(details)
                    .last_event_at(host, "starts")
                    .last_event_of(host));
            }
            self.run_cluster_briefly().await?;
        }
        Ok(())
    }

    fn replicas_of(&self, host: u8) -> Option<CrdtHandle> {
        let node = self.shared.lock().host(host).node_handle.clone();
        node.filter(|_| self.is_up(host)).map(|node| node.crdt().clone())
    }

    /// Returns the writes that any of the hosts has.
    fn writes_at(&self, hosts: &[u8], kind: ReplicaKind) -> WriteIdSet {
        let (state, mut writes) = (self.shared.lock(), WriteIdSet::default());
        for host in hosts {
            writes.insert_all(state.replica_checker.write_log(kind).received_at(*host));
        }
        writes
    }
}
