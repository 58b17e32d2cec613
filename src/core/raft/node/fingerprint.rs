//! Hashes the state of a node, so that a model checker can recognize a state that it has visited.
//!
//! Two nodes with the same options and the same hash react equally to the same input, with two
//! exceptions. The hash omits the timers, so the nodes may need different numbers of ticks to time
//! out. It also ignores the order and the repetition of messages that wait for the disk.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use protobuf::Message as _;
use raft::eraftpb::Entry;
use raft::{Progress, Raft};

use super::Node;
use crate::core::raft::log::Log;

impl Node {
    /// Feeds the state of the node to a hasher. The caller must have polled all output.
    #[doc(hidden)]
    pub fn hash_state(&self, hasher: &mut impl Hasher) {
        // All fields are named, so that a new field cannot be forgotten.
        let Self {
            id,
            incarnation,
            cluster,
            options,
            stop_reason,
            raw_node,
            random_state: _,
            election_state: _,
            leaderless_ticks: _,
            leadership,
            // It consists of timers, and of what only the connections of a real node report.
            giving_way: _,
            unsent_bytes: _,
            clocks,
            clock_found_wrong_ms,
            machine,
            applied_index,
            members,
            members_changed_at,
            is_removed,
            known_formats,
            // Only a real node has limits, and without them the quota has no effect.
            quota: _,
            // Only the CRDT replicas of a real node object to a removal.
            removals: _,
            writes,
            last_loss_ms: _,
            reads,
            membership_change_request,
            snapshots,
            recovered_snapshot: _,
            snapshot_sender,
            snapshot_receiver,
            catch_ups,
            deferred_work,
            // It decides nothing, and only repeats what the node has written.
            self_check: _,
            unsent_messages: _,
            disk_writes: _,
            responses: _,
            state_changes: _,
            unreported_commands: _,
        } = self;
        (id, incarnation, cluster, stop_reason, clock_found_wrong_ms).hash(hasher);
        (machine.digest(), applied_index, members_changed_at, is_removed).hash(hasher);
        members.keys().for_each(|member| member.hash(hasher));
        (membership_change_request, known_formats).hash(hasher);
        format!("{leadership:?}{clocks:?}{writes:?}{reads:?}").hash(hasher);
        format!("{snapshots:?}{snapshot_sender:?}{snapshot_receiver:?}{catch_ups:?}").hash(hasher);
        deferred_work.iter().for_each(|work| work.hash_content(hasher));

        // A node rejects vote requests until its leader has been silent for an election timeout.
        let raft = &raw_node.raft;
        (raft.election_elapsed >= options.election_ticks).hash(hasher);
        hash_consensus(raft, hasher);
        hash_log(raft, hasher);
    }
}

fn hash_consensus(raft: &Raft<Log>, hasher: &mut impl Hasher) {
    (raft.term, raft.vote, raft.state as u8, raft.leader_id).hash(hasher);
    (raft.lead_transferee, raft.pending_conf_index, raft.pending_request_snapshot).hash(hasher);
    sorted(raft.prs().votes()).hash(hasher);
    sorted(raft.prs().iter().map(|(id, progress)| (id, replication_state(progress)))).hash(hasher);
    for batch_id in &raft.read_only.read_index_queue {
        let read = &raft.read_only.pending_read_index[batch_id];
        (batch_id, read.req.from, read.index, sorted(&read.acks)).hash(hasher);
    }

    // These wait in raft-rs only while the queue of disk writes is full.
    sorted(raft.msgs.iter().map(|message| message.write_to_bytes().ok())).hash(hasher);
    sorted(raft.read_states.iter().map(|read| (&read.request_ctx, read.index))).hash(hasher);
}

fn replication_state(progress: &Progress) -> impl Hash + Ord {
    let Progress { matched, next_idx, state, paused, pending_snapshot, recent_active, .. } =
        *progress;
    (matched, next_idx, state as u8, paused, pending_snapshot, recent_active, progress.ins.full())
}

fn hash_log(raft: &Raft<Log>, hasher: &mut impl Hasher) {
    let raft_log = &raft.raft_log;
    (raft_log.committed, raft_log.persisted, raft_log.applied).hash(hasher);
    raft_log.unstable.entries.iter().for_each(|entry| hash_entry(entry, hasher));

    let log = &raft_log.store;
    (log.first_index(), log.term_at(log.first_index() - 1), log.newest_stamp()).hash(hasher);
    (log.hard_state(), log.follower_needs_snapshot(), log.sendable_snapshot_id()).hash(hasher);
    let entries = (log.first_index()..=log.last_index()).filter_map(|index| log.entry(index));
    entries.for_each(|entry| hash_entry(entry, hasher));

    let members = log.configuration();
    (&members.voters, &members.voters_outgoing).hash(hasher);
    (&members.learners, &members.learners_next).hash(hasher);
}

fn hash_entry(entry: &Entry, hasher: &mut impl Hasher) {
    (entry.index, entry.term, entry.entry_type as u8, &entry.context, &entry.data).hash(hasher);
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    items.into_iter().collect()
}
