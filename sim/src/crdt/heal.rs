//! End of a run: repairs all faults and checks that the cluster recovers.
//!
//! The repair ends partitions, pauses and disk faults, and starts stopped nodes. All replicas must
//! then converge. They can do so only once no timestamp is ahead of any clock by more than the
//! clock bound. Waiting for that could take hours of virtual time in which nothing else happens.
//! The simulator therefore sets all clocks to a time after every timestamp and every deadline.

use plimsoll::crdt::{Replica, ReplicaRejection};
use plimsoll::gossip::{Node, ReplicaKind};

use super::clients::Call;
use super::requests::value;
use super::{CrdtWorld, Event, SPACES, space_index};
use crate::invariants::{
    NO_ALARM, OPERATION_ENDS, SEEN_AFTER_HEALING, SERVES_AFTER_HEALING, Violation,
};
use crate::names::{MemberName, NodeName};
use crate::trace::EventKind;
use crate::world::{HashedEvent, WALL_START_MS};

impl CrdtWorld {
    /// Repairs all faults.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        // At the end of a simulated run, no new faults occur, and the cluster must recover from all
        // earlier ones. The messages that faults have held back arrive now.
        self.run.is_healed = true;
        let event = EventKind::Word("all faults are repaired");
        self.run.record_and_hash(None, event, HashedEvent::Repair as u64);
        let held_messages = self.held_messages.heal();
        for packet in self.network.heal().into_iter().chain(held_messages) {
            self.queue.push(self.run.now_us + 1, Event::Deliver(packet));
        }
        self.set_clocks();

        // All members must run with working disks and the newest list of members.
        for index in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
            self.free_disk(index);
            self.hosts[usize::from(index)].disk_delay_us = 0;
            self.resume(index)?;
            // A node whose disk has failed must restart to get its durable replica back.
            if self.hosts[usize::from(index)].disk_queue.has_failed {
                self.crash(index, REPAIR_CRASH_SEED, None);
            }
            if !self.listed_nodes.contains(&index) {
                self.stop_removed(index);
                continue;
            }
            if self.hosts[usize::from(index)].node.is_none() {
                self.schedule_start(index, 1);
            }
            let receive_list = Event::ReceiveMemberList { host: index };
            self.queue.push(self.run.now_us + LIST_ARRIVES_US, receive_list);
        }
        self.queue.push(self.run.now_us + SERVING_US, Event::ExpectServing);
        Ok(())
    }

    /// Sets all clocks to the same time, which is not earlier than any timestamp or deadline.
    fn set_clocks(&mut self) {
        // At the end of a simulated run, all replicas must become equal. But they reject writes
        // with a timestamp far in the future, and wrong clocks may have produced some that are
        // hours ahead. Instead of waiting for that time, set all clocks to it.
        let correct_ms = WALL_START_MS + self.run.now_us / 1_000;
        let mut latest_ms = correct_ms;
        for write_log in &self.write_logs {
            latest_ms = latest_ms.max(write_log.latest_instant().0);
        }
        // Each node has saved a time limit on its disk, and may use timestamps up to it.
        latest_ms = latest_ms.max(self.latest_reservation.0);

        self.has_changed_clocks = true;
        for host in &mut self.hosts {
            // From now on, the clock runs neither fast nor slow.
            let drift_ppm = 0;
            host.clock.drift(self.run.now_us, drift_ppm);
            let shown_ms = host.now(self.run.now_us).wall.0;
            let correction_ms = latest_ms.cast_signed() - shown_ms.cast_signed();
            host.clock.step(correction_ms);
        }
        let event = EventKind::Word("all clocks are set to the same time");
        self.run.record_and_hash(None, event, latest_ms);
    }

    /// Checks that every member accepts reads and writes and sees all others as alive.
    pub(super) fn expect_serving(&mut self) -> Result<(), Violation> {
        // Some time ago, the simulator has repaired all faults. By now, every member must run and
        // know that all others are alive.
        for index in &self.listed_nodes {
            let Some(node) = &self.hosts[usize::from(*index)].node else {
                return Err(SERVES_AFTER_HEALING.broken(self.host_text(*index)));
            };
            self.check_sees_members(*index, node)?;
            // A replica serves clients only after it has fetched the data of the other members.
            for space in SPACES {
                if !node.replica(space).is_some_and(Replica::has_joined) {
                    return Err(SERVES_AFTER_HEALING.broken(self.host_text(*index)));
                }
            }
        }
        self.check_writes()?;

        // The last writes must reach all replicas before the end, even if two clocks are wrong by
        // the clock bound in opposite directions.
        let clock_error_us = 2 * self.run.plan.clock_bound_ms * 1_000;
        self.queue.push(self.run.now_us + clock_error_us + SETTLE_US, Event::End);
        Ok(())
    }

    /// Checks that a node sees all other members as alive.
    fn check_sees_members(&self, index: u8, node: &Node) -> Result<(), Violation> {
        // All faults of the simulated run are repaired, so the node's failure detector must now
        // report that all other members are alive.
        for other in self.listed_nodes.iter().filter(|other| **other != index) {
            let member = self.hosts[usize::from(*other)].member();
            let mut alive = node.peers().filter(|sight| sight.is_up);
            if !alive.any(|sight| sight.peer.id == member) {
                let (name, other_name) = (NodeName(index), MemberName(member.0));
                let details = format!("{name} does not see {other_name} as alive");
                return Err(SEEN_AFTER_HEALING.broken(details));
            }
        }
        Ok(())
    }

    /// Checks that every replica of every member accepts a write.
    fn check_writes(&mut self) -> Result<(), Violation> {
        // All faults of the simulated run are repaired, so each member must accept writes again. It
        // has two replicas, a volatile and a durable one.
        for index in self.listed_nodes.clone() {
            for space in SPACES {
                if self.replica(index, space).is_none() {
                    let details = format!("{} has no {} replica", NodeName(index), space.as_str());
                    return Err(SERVES_AFTER_HEALING.broken(details));
                }
                let key = self.clients.keys[space_index(space)][0].clone();
                let number = self.clients.begin_operation(index, self.run.now_us);
                let call = Call { number, client: 0, space };
                let padding_bytes = 0;
                let unique_value = value(number, padding_bytes);
                let refusal = self.write(index, call, &key, Some(unique_value), None)?;

                // A tombstone marks a deleted key. In some runs, a replica may have only one, and
                // rejects writes while it has reached this limit.
                let may_be_full = self.run.plan.tombstones_max == 1;
                match refusal {
                    None => {}
                    Some(ReplicaRejection::Tombstones) if may_be_full => {}
                    Some(refusal) => {
                        return Err(SERVES_AFTER_HEALING.broken(format!(
                            "the {} replica of {} rejects a write: {refusal:?}",
                            space.as_str(),
                            NodeName(index)
                        )));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that the replicas of all members contain the same entries, and that all operations
    /// have ended.
    pub(super) fn end(&mut self) -> Result<(), Violation> {
        // This is the end of a simulated run. All faults were repaired long ago, so each operation
        // of a client must have succeeded or failed.
        self.run.is_over = true;
        let pending = self.clients.pending();
        if pending > 0 {
            let operations = self.clients.describe_pending();
            let details = format!("{pending} operations have no outcome{operations}");
            return Err(OPERATION_ENDS.broken(details));
        }

        // All members must have the same data, both in their volatile and in their durable
        // replicas.
        for space in SPACES {
            let mut replicas = Vec::new();
            for index in &self.listed_nodes {
                let Some(replica) = self.replica(*index, space) else {
                    return Err(SERVES_AFTER_HEALING.broken("a replica is missing"));
                };
                replicas.push((*index, replica));
            }
            self.write_logs[space_index(space)].check_end(&replicas)?;
        }

        // The hash of the run shows whether a repetition has the same result. All durable replicas
        // are equal, so the hash of one of them is enough.
        let first_member = self.listed_nodes.first();
        let replica = first_member.and_then(|index| self.replica(*index, ReplicaKind::Durable));
        let digest = replica.map_or(0, |replica| (replica.map().trie().root() >> 64) as u64);
        self.run.record_and_hash(None, EventKind::Word("end of the run"), digest);
        self.check_malformed()
    }

    /// Checks that no node has received a malformed message.
    fn check_malformed(&self) -> Result<(), Violation> {
        for node in self.hosts.iter().filter_map(|host| host.node.as_ref()) {
            let (name, count) = (MemberName(node.me().id.0), node.malformed());
            if count > 0 {
                return Err(NO_ALARM.broken(format!("{name} received {count} malformed messages")));
            }
        }
        Ok(())
    }

    /// Describes a node for reports.
    fn host_text(&self, index: u8) -> String {
        self.hosts[usize::from(index)].text(self.run.now_us)
    }
}

/// Seed that decides which unsynced data survives when the repair restarts a node.
const REPAIR_CRASH_SEED: u64 = 0;
/// Time from the repair until all nodes receive the newest list of members, in microseconds.
const LIST_ARRIVES_US: u64 = 500_000;
/// Time from the repair until every node must accept writes and see all others, in microseconds.
const SERVING_US: u64 = 40_000_000;
/// Time in which all writes must reach all replicas and all tombstones must be dropped, in
/// microseconds.
const SETTLE_US: u64 = 20_000_000;
