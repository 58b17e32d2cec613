//! Final checks of the CRDT replicas, after all faults are repaired.
//!
//! The replicas converge once every stamp is within the accepted difference of every clock. This
//! could take minutes of idle time, so the run sets all clocks to a time at which it is true. All
//! deadlines have passed by then, too.

use std::collections::BTreeSet;
use std::time::Duration;

use plimsoll::crdt::{MemberId, Replica};
use plimsoll::gossip::ReplicaKind;
use plimsoll::limits::CLOCK_RESERVE_MS;
use plimsoll::node::CrdtHandle;
use plimsoll::protocol::CrdtStatus;

use super::Run;
use crate::crdt::SPACES;
use crate::invariants::{
    NO_ALARM, OPERATION_ENDS, SEEN_AFTER_HEALING, SERVES_AFTER_HEALING, Violation,
};
use crate::names::{MemberName, NodeName};
use crate::production::record::Relevance;
use crate::production::state::now;

/// Replicas and statistics of one node.
struct NodeReplicas {
    index: u8,
    /// Volatile and durable replica.
    replicas: [Replica; 2],
    figures: CrdtStatus,
}

impl Run {
    /// Waits until all replicas accept writes, then until they are equal and have deleted all
    /// tombstones.
    pub(super) async fn expect_equal_replicas(&mut self) -> Result<(), Violation> {
        // The nodes have CRDT replicas, which accept writes during a fault and exchange them later.
        // All faults are repaired now, so the replicas must become equal.
        self.set_clocks();
        self.expect_accepted_writes().await?;
        let deadline = now() + SETTLE_TIME;
        loop {
            self.run_slot().await?;
            match self.check_convergence().await {
                Ok(()) => break,
                Err(violation) if now() > deadline => return Err(violation),
                Err(_) => {}
            }
        }

        let mut state = self.shared.lock();
        state.event_log.add(None, Relevance::Major, format_args!("all replicas are equal"));
        state.replica_checker.count_merged();
        let open = state.replica_checker.counts.open;
        if open > 0 {
            let details = format!("{open} calls of replica clients have no outcome");
            return Err(OPERATION_ENDS.broken(details));
        }
        state.replica_checker.check_rejected_writes()
    }

    /// Sets all clocks to the same time, which is later than all timestamps and deadlines of the
    /// run.
    fn set_clocks(&self) {
        // A CRDT replica rejects writes whose timestamps are too far ahead of its clock. Simulated
        // faults have changed the clocks, so the writes of one host can be too far ahead for
        // another one, which would accept them only minutes later. To save this time, the simulator
        // sets all clocks to a time after every timestamp and every deadline of an entry.
        let mut state = self.shared.lock();
        let latest_instant = state.replica_checker.latest_instant();
        let latest_time = state.latest_wall_time().max(latest_instant);

        // The next timestamps of a restarted replica can be later still. To use none twice, it
        // begins after a limit that it saved before, up to `CLOCK_RESERVE_MS` ahead of its clock.
        let time = latest_time.after(CLOCK_RESERVE_MS);
        for host in &mut state.hosts {
            host.set_wall_time(time);
        }
        let text = format_args!("all clocks are set to {}", time.0);
        state.event_log.add(None, Relevance::Major, text);
    }

    /// Waits until both replicas of every member accept a write.
    async fn expect_accepted_writes(&mut self) -> Result<(), Violation> {
        // Each node has a volatile and a durable CRDT replica. All faults are repaired, so there is
        // no reason to reject a write.
        let deadline = now() + WRITE_TIME;
        for index in self.expected_members() {
            for space in SPACES {
                while !self.shared.try_replica_write(index, space).await {
                    self.run_slot().await?;
                    if now() > deadline {
                        let (space, name) = (space.as_str(), NodeName(index));
                        let details = format!("the {space} replica of {name} rejects writes");
                        return Err(SERVES_AFTER_HEALING.broken(details));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that the replicas of all members are equal and have the expected content.
    async fn check_convergence(&self) -> Result<(), Violation> {
        // Each node has a volatile and a durable CRDT replica. Ask all nodes for a copy of both.
        let mut nodes = Vec::new();
        for index in self.expected_members() {
            let handle = self.shared.lock().hosts[usize::from(index)].handle.clone();
            let node = match &handle {
                Some(handle) => NodeReplicas::read(index, handle.crdt()).await,
                None => None,
            };
            let Some(node) = node else {
                let details = format!("the replicas of {} do not respond", NodeName(index));
                return Err(SERVES_AFTER_HEALING.broken(details));
            };
            nodes.push(node);
        }

        // Compare them with each other, and with all writes that the simulator has recorded.
        let members: BTreeSet<_> = nodes.iter().map(NodeReplicas::member).collect();
        for node in &nodes {
            node.check_peers(&members)?;
            node.check_alarms()?;
        }
        let state = self.shared.lock();
        for (position, space) in SPACES.into_iter().enumerate() {
            let replicas = nodes.iter().map(|node| (node.index, &node.replicas[position]));
            let replicas: Vec<_> = replicas.collect();
            state.replica_checker.check_end(space, &replicas)?;
        }
        Ok(())
    }
}

impl NodeReplicas {
    /// Reads the replicas of a node. Returns None if the node does not serve them.
    async fn read(index: u8, crdt: &CrdtHandle) -> Option<Self> {
        let volatile = crdt.replica(ReplicaKind::Volatile).await.ok()?;
        let durable = crdt.replica(ReplicaKind::Durable).await.ok()?;
        Some(Self { index, replicas: [volatile, durable], figures: crdt.figures().await? })
    }

    /// Returns the id of the node as a CRDT member.
    fn member(&self) -> MemberId {
        self.replicas[0].author().member
    }

    /// Checks that the node sees all other members as alive.
    fn check_peers(&self, members: &BTreeSet<MemberId>) -> Result<(), Violation> {
        // The nodes detect failed nodes by gossip. All faults are repaired, so none may count as
        // failed.
        let is_alive = |member: MemberId| {
            self.figures.sights.iter().any(|sight| sight.is_up && sight.member == member)
        };
        for member in members {
            if *member != self.member() && !is_alive(*member) {
                let (name, other) = (NodeName(self.index), MemberName(member.0));
                let details = format!("{name} does not see {other} as alive");
                return Err(SEEN_AFTER_HEALING.broken(details));
            }
        }
        Ok(())
    }

    /// Checks that the node has detected no inconsistency by itself.
    fn check_alarms(&self) -> Result<(), Violation> {
        // A CRDT replica compares itself with the others, and counts contradictions. There must be
        // none.
        let has_alarm =
            |replica: &Replica| replica.status().faults + replica.status().divergences > 0;
        if self.figures.malformed == 0 && !self.replicas.iter().any(has_alarm) {
            return Ok(());
        }
        let [volatile, durable] = self.replicas.each_ref().map(|replica| {
            let status = replica.status();
            format!("{} faults and {} divergences", status.faults, status.divergences)
        });
        Err(NO_ALARM.broken(format!(
            "{} reports {} malformed messages, {volatile} in its volatile replica, and {durable} in its \
             durable one",
            NodeName(self.index),
            self.figures.malformed
        )))
    }
}

/// Time within which all nodes must accept writes. A node may refuse writes until the other nodes
/// have reported the new times of their clocks.
const WRITE_TIME: Duration = Duration::from_secs(20);
/// Time within which all writes must reach all replicas, and the tombstones must be deleted.
const SETTLE_TIME: Duration = Duration::from_secs(40);
