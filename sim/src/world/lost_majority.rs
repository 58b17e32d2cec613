//! Simulates the loss of a majority of disks, and the recovery from one surviving node.
//!
//! The *survivor* is the only node that keeps its disk. It becomes the only member of a new
//! cluster, and the other nodes join it with empty disks. The fault occurs only if the survivor has
//! all committed entries, because the recovery does not promise to restore entries that the
//! survivor lacks.
//!
//! The recovery also applies entries of the survivor's log that no node had applied. A client may
//! therefore find that a write with an unknown outcome has succeeded.

use std::fmt::Display;

use bytes::Bytes;
use plimsoll::check::history::LogPosition;
use plimsoll::kv::LogEntry;
use plimsoll::raft::{AppliedCommand, ClusterId, Identity, Recovery, force_new_cluster};
use plimsoll::storage::{MemDisk, SnapshotMeta, Storage, StorageError};

use super::{Host, HostIndex, Injection, World, is_membership_change};
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::invariants::{DurableState, LastCheck, Violation, start_violation, term_was_forgotten};
use crate::rng::Rng;

/// After a cluster is recovered, each node starts within this many microseconds.
const RESTART_DELAY_MAX_US: u64 = 1_000_000;

impl World {
    /// Destroys the disks of all nodes but one. `fault` says whether to wait for an election first.
    pub(super) fn inject_majority_loss(&mut self, fault: Fault) -> Result<Injection, Violation> {
        // This fault destroys the disks of all nodes but one, and then recovers the cluster from
        // the surviving disk. It has two variants, and the simple one strikes at once.
        let strikes_during_election = fault.waits_for_election();
        if !strikes_during_election {
            return self.destroy_disks_and_recover(fault.node, fault.crash_seed());
        }

        // The other variant strikes during an election. It needs a leader to bring down, and only
        // one such fault can be pending at a time.
        let Some(leader) = self.hosts.leader() else { return Ok(Injection::Skipped) };
        if self.pending_majority_loss.is_some() {
            return Ok(Injection::Skipped);
        }

        // For now, we only crash the leader to provoke the election. Once that is under way,
        // `inject_pending_majority_loss` destroys the disks.
        self.crash_and_restart(leader, fault.crash_seed(), fault.duration_us())?;
        self.pending_majority_loss = Some(fault);
        Ok(Injection::Done)
    }

    /// Destroys the disks of all nodes but one, if this fault is pending and an election has begun.
    pub(super) fn inject_pending_majority_loss(&mut self) -> Result<(), Violation> {
        // This fault destroys all disks but one, and recovers the cluster from the surviving node.
        // It waits for an election to test a tricky case: the survivor may have voted in term 6
        // while its log still ends in term 5. The recovery must keep term 6, or the survivor could
        // vote twice in that term.
        let Some(fault) = self.pending_majority_loss else { return Ok(()) };

        // Keep waiting until some node is in an election and has all data that the recovery needs.
        let is_suitable_survivor =
            |host: &&Host| is_in_election(host) && self.can_recover_cluster_from(host);
        let Some(survivor) = self.hosts.iter().find(is_suitable_survivor) else { return Ok(()) };

        // Strike now, and count this case for the coverage report. The fault is skipped if any disk
        // may be corrupt, because we don't combine the two faults.
        self.pending_majority_loss = None;
        let injection = self.destroy_disks_and_recover(survivor.index, fault.crash_seed())?;
        if injection != Injection::Skipped {
            self.run.coverage.count_situation(Situation::RecoveredInNewerTerm);
        }
        Ok(())
    }

    /// Destroys the disks of all nodes but one, and recovers the cluster from the remaining disk.
    fn destroy_disks_and_recover(
        &mut self,
        preferred_survivor: HostIndex,
        seed: u64,
    ) -> Result<Injection, Violation> {
        // Only one node, the survivor, keeps its disk. It must have all committed entries.
        let Some(survivor) = self.find_survivor(preferred_survivor) else {
            return Ok(Injection::Skipped);
        };

        // The recovery will also apply the commands that are still waiting in the survivor's log.
        // It doesn't return their results, which our checks need, so we compute the results here.
        let recovered_commands = self.preview_unapplied_commands(survivor);
        self.stop_all_and_wipe_disks_except(survivor)?;

        // Make the survivor the only member of a new cluster. A new cluster id sets it apart from
        // the old cluster. A new epoch, which is part of each key's version, keeps versions unique.
        let mut rng = Rng::new(seed);
        self.cluster = ClusterId(rng.next());
        let epoch = rng.next();
        let first_snapshot = self.recover_cluster_on_disk(survivor, epoch)?;
        self.update_checks_after_recovery(first_snapshot.index, epoch, &recovered_commands)?;

        self.restart_nodes_after_recovery(&mut rng);
        self.run.coverage.count_situation(Situation::Recovered);
        Ok(Injection::Done)
    }

    fn restart_nodes_after_recovery(&mut self, rng: &mut Rng) {
        // The recovered cluster has only one member. The simulated operator will add the other
        // nodes during its maintenance.
        self.operator.enable_maintenance();
        for host_index in self.hosts.indexes() {
            if self.hosts[host_index].should_be_member {
                self.schedule_start(host_index, rng.between(1, RESTART_DELAY_MAX_US));
            }
        }
    }

    /// Returns a node whose disk has all committed entries, or None. Tries `preferred` first.
    fn find_survivor(&self, preferred: HostIndex) -> Option<HostIndex> {
        // The chosen node will be the only one to keep its disk. We don't risk that while any disk
        // may be corrupt.
        if self.hosts.iter().any(|host| host.disk_faults.may_have_corrupted_data()) {
            return None;
        }
        let (before_preferred, from_preferred) = self.hosts.split_at(usize::from(preferred));
        let mut candidates = from_preferred.iter().chain(before_preferred);
        candidates.find(|host| self.can_recover_cluster_from(host)).map(Host::index)
    }

    /// Returns true if all committed entries can be recovered from the disk of `host` alone.
    fn can_recover_cluster_from(&self, host: &Host) -> bool {
        // We only recover from a running node that is meant to stay in the cluster.
        let Some(node) = host.node() else { return false };
        if !host.should_be_member {
            return false;
        }

        // The node must have synced the cluster's last committed entry. By Raft's log matching
        // property, it then has all earlier entries too.
        let (commit_index, commit_term) = self.checker.raft.last_committed();
        let is_in_log = commit_index > 0 && node.log().term_at(commit_index) == Some(commit_term);
        let is_synced = host.durable.last_index >= commit_index;

        // Its disk must also be idle, because an unfinished write could still replace entries.
        let is_disk_idle =
            host.disk_queue.waiting.is_empty() && host.disk_queue.unsynced_batch.is_none();
        is_in_log && is_synced && is_disk_idle
    }

    /// Computes the results that the unapplied commands in a node's log would have.
    ///
    /// Leaves out the commands that another node has already applied.
    fn preview_unapplied_commands(&self, host: HostIndex) -> Vec<AppliedCommand> {
        // We want the results of the commands in this node's log that no node has applied yet. We
        // apply the log to a copy of the state machine, so that the node stays unchanged.
        let node = self.hosts[host].node().expect("the node is running");
        let mut machine_copy = node.machine().clone();
        let mut commands = Vec::new();
        for log_index in node.applied() + 1..=node.log().last_index() {
            let Some(entry) = node.log().entry(log_index) else { continue };

            // Skip membership changes, and the empty entry with which a leader begins its term.
            if is_membership_change(entry.entry_type as i32) || entry.data.is_empty() {
                continue;
            }

            let decoded = LogEntry::decode(Bytes::copy_from_slice(&entry.data));
            let LogEntry { stamp: timestamp, command } =
                decoded.expect("nodes write valid log entries");
            let outcome = machine_copy.apply(log_index, timestamp, &command);
            commands.push(AppliedCommand {
                index: log_index,
                term: entry.term,
                log_time: machine_copy.log_time(), // The state machine's clock after the command.
                origin: None,                      // No request waits for the result.
                command,
                outcome,
            });
        }

        // Other nodes may be ahead of this node. Drop the commands that they have already applied.
        commands.retain(|command| self.checker.machines.is_new(command));
        commands
    }

    /// Stops all nodes, and gives an empty disk to each node except `survivor`.
    fn stop_all_and_wipe_disks_except(&mut self, survivor: HostIndex) -> Result<(), Violation> {
        for host_index in self.hosts.indexes() {
            self.stop_node(host_index)?;

            // A node that was already down may have a scheduled restart.
            let host = &mut self.hosts[host_index];
            host.cancel_scheduled_events();

            // If we had decided to remove the node from the cluster, drop that decision. The
            // cluster is about to be replaced by a new one.
            host.removal_decided_us = None;
            if host_index != survivor {
                host.replace_disk();
            }
        }
        Ok(())
    }

    /// Creates a new cluster from the disk of the only surviving node. Returns its first snapshot.
    fn recover_cluster_on_disk(
        &mut self,
        survivor: HostIndex,
        new_epoch: u64,
    ) -> Result<SnapshotMeta, Violation> {
        // All nodes except `survivor` have lost their disks, so it becomes the only member of a new
        // cluster. We write a snapshot with all its data, and a batch with its Raft term and vote.
        // The new epoch keeps the new cluster's key versions distinct from the old ones.
        let recovery = self.rewrite_disk_for_new_cluster(survivor, new_epoch)?;
        let (snapshot_meta, _snapshot_bytes) = recovery.snapshot;
        let batch = recovery.batch;

        // A node must never return to an earlier term, because it could vote twice in a term.
        let host = &mut self.hosts[survivor];
        let old_term = host.durable.term;
        let new_term = batch.hard_state.map_or(0, |hard_state| hard_state.term);
        if new_term < old_term {
            return Err(term_was_forgotten(old_term, new_term));
        }

        // The simulator tracks which state must survive a crash of the node. From now on, that is
        // only the batch and the snapshot.
        let mut durable = DurableState::default();
        durable.record_batch(&batch);
        durable.record_snapshot(snapshot_meta);
        host.durable = durable;

        // Later checks must not compare the node with its state in the old cluster.
        host.last_check = LastCheck::default();
        Ok(snapshot_meta)
    }

    /// Rewrites a stopped node's disk so that the node is the only member of a new cluster.
    ///
    /// The command `plimsoll recover` does the same in production. Returns the written state.
    fn rewrite_disk_for_new_cluster(
        &mut self,
        survivor: HostIndex,
        new_epoch: u64,
    ) -> Result<Recovery, Violation> {
        // Read the stopped node's state in the old cluster from its disk.
        let host = &mut self.hosts[survivor];
        let disk = host.disk.take().expect("a stopped host has its disk");
        let (mut storage, old_state) =
            Storage::open(disk, self.run.plan.storage_options()).map_err(to_violation)?;
        let identity_bytes = old_state.identity.clone().expect("a member has an identity");
        let identity = Identity::decode(identity_bytes).map_err(to_violation)?;

        // Turn it into the state of a new cluster with this node as its only member, and save that.
        let new_state =
            force_new_cluster(&identity, host.member(), old_state, self.cluster, new_epoch)
                .map_err(to_violation)?;
        save_recovery(&mut storage, &new_state).map_err(to_violation)?;
        host.disk = Some(storage.into_disk());
        Ok(new_state)
    }

    /// Tells the invariant checkers and the simulated clients that a new cluster has begun.
    fn update_checks_after_recovery(
        &mut self,
        first_log_index: u64,
        epoch: u64,
        recovered_commands: &[AppliedCommand],
    ) -> Result<(), Violation> {
        // A recovery builds a new cluster from one node, and applies the remaining commands in that
        // node's log. Commands can expire keys, so we check that each expiry was on time.
        for command in recovered_commands {
            self.check_key_expiry(command)?;
        }

        // Each command has a timestamp, its log time. The new cluster continues from the last one.
        let log_time = match recovered_commands.last() {
            Some(last_command) => last_command.log_time,
            None => self.checker.machines.log_time(),
        };

        // The new cluster has its own log and members, so we reset the checkers of the Raft log, of
        // the state machines and of the membership.
        self.checker.raft.reset_after_recovery(first_log_index);
        self.checker.machines.reset_after_recovery(first_log_index, log_time);
        self.checker.membership.reset_after_recovery();

        // Tell the workload (the simulated clients) about the commands, and where the new log
        // starts. The epoch is a random number that distinguishes the new cluster from the old one.
        let start = LogPosition { index: first_log_index, log_time, epoch };
        self.call_workload(|workload, context| {
            workload.recover(recovered_commands, start, context)
        });
        Ok(())
    }
}

/// Returns true if a node is in an election: it knows of a new term, but has no entry from it yet.
fn is_in_election(host: &Host) -> bool {
    // A node saves a new term during the election, before the winner appends an entry in that term.
    let Some(node) = host.node() else { return false };
    let last_entry_term = node.log().term_at(node.log().last_index());
    last_entry_term.is_some_and(|term| term < host.durable.term)
}

/// Saves a recovery: the snapshot, Raft state and identity with which a node starts a new cluster.
fn save_recovery(storage: &mut Storage<MemDisk>, recovery: &Recovery) -> Result<(), StorageError> {
    let (meta, bytes) = &recovery.snapshot;
    storage.save_snapshot(*meta, bytes)?;
    storage.write(&recovery.batch)?;
    storage.sync()?;
    storage.save_identity(&recovery.identity.encode())
}

/// Converts an error into an invariant violation, because recovering a cluster must not fail.
fn to_violation(error: impl Display) -> Violation {
    start_violation(&format!("recovery: {error}"))
}
