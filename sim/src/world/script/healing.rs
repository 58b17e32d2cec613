//! The line `faults end for …`: some nodes run without faults, and must serve again.
//!
//! The nodes tick in turn. After each tick, their new messages to each other arrive in order, and
//! their disks finish all work. The model `progress` ends its counterexamples in this way.

use plimsoll::raft::Node;

use super::Player;
use crate::names::host_of;
use crate::packet::RaftPacket;
use crate::promises::{
    MAJORITY_SERVES, Violation, check_matches_leader, check_operations_resolved,
};
use crate::trace::EventKind;
use crate::world::World;
use crate::world::events::{Event, HostIndex, Packet, RaftProcessEvent};
use crate::world::run::WHOLE_CLUSTER;

/// Time in which the healthy nodes must serve again.
const ELECTION_TIMEOUTS_MAX: u64 = 10;
/// Number of messages that arrive after one tick. Later ones wait for the next tick, so that time
/// passes even if two nodes answer each other forever.
const DELIVERIES_PER_TICK: usize = 32;

impl Player {
    /// Runs the healthy nodes until they serve, and fails if their time runs out.
    pub(super) fn run_without_faults(
        &mut self,
        healthy: &[HostIndex],
        world: &mut World,
    ) -> Result<(), Violation> {
        world.run.record(WHOLE_CLUSTER, EventKind::Word("the faults end"));

        // The messages so far are lost, unless a line of the script has delivered them.
        let mut next_message = self.sent.len();
        for _ in 0..ELECTION_TIMEOUTS_MAX * world.run.plan.election_ticks {
            world.run.now_us += world.run.plan.tick_ms * 1_000;
            for &node in healthy {
                self.handle_at(node, RaftProcessEvent::Tick, world)?;
                self.finish_disk_work(node, world)?;
                for _ in 0..DELIVERIES_PER_TICK {
                    let Some(envelope) = self.sent.get(next_message).cloned() else { break };
                    next_message += 1;
                    let receiver = host_of(envelope.to);
                    if healthy.contains(&receiver) {
                        let packet = Packet::Raft(RaftPacket::Member(Box::new(envelope)));
                        self.handle(Event::Deliver(packet), world)?;
                        self.finish_disk_work(receiver, world)?;
                    }
                }
            }
            if self.check_nodes_serve(healthy, world).is_ok() {
                return Ok(());
            }
        }
        self.check_nodes_serve(healthy, world)
    }

    fn finish_disk_work(&mut self, node: HostIndex, world: &mut World) -> Result<(), Violation> {
        self.sync(node, world)?;
        while world.hosts[node].raft.disk_queue.snapshot_job.is_some() {
            self.handle_at(node, RaftProcessEvent::SaveSnapshot, world)?;
            self.sync(node, world)?;
        }
        Ok(())
    }

    /// Checks that a leader has committed its log, no request waits, and the members have caught up.
    fn check_nodes_serve(&self, healthy: &[HostIndex], world: &World) -> Result<(), Violation> {
        let hosts = || healthy.iter().map(|node| &world.hosts[*node]);
        let leaders = hosts().filter(|host| host.is_leader()).filter_map(|host| host.node());
        let has_committed_its_log = |leader: &&Node| leader.commit() == leader.log().last_index();
        let Some(leader) = leaders.max_by_key(|node| node.term()).filter(has_committed_its_log)
        else {
            let mut details = "no healthy node is a leader that has committed its log".to_owned();
            for host in hosts() {
                details += &format!("\n{}", host.describe(world.run.now_us));
            }
            return Err(MAJORITY_SERVES.broken(details).last_election());
        };

        // No node sends a membership change twice, so a lost one waits until its deadline.
        let requests = hosts().flat_map(|host| host.raft.open_requests.values());
        let waiting = requests.filter(|request| !self.membership_changes.contains(&request.id));
        let waiting: Vec<_> = waiting.map(|request| format!("request {}", request.id.0)).collect();
        check_operations_resolved(waiting.len(), &waiting)?;

        for node in hosts().filter_map(|host| host.node()) {
            if leader.members().contains_key(&node.id()) {
                check_matches_leader(node, host_of(leader.id()), leader)?;
            }
        }
        Ok(())
    }
}
