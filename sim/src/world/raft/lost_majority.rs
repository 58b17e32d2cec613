//! Simulates the loss of a majority of disks, and the recovery from one surviving node.
//!
//! The *survivor* is the only node that keeps its disk. It becomes the only member of a new
//! cluster, and the other nodes join it with empty disks. The fault occurs only if the survivor has
//! all committed entries, because the recovery does not promise to restore entries that the
//! survivor lacks.
//!
//! The recovery also applies entries of the survivor's log that no node had applied. A client may
//! therefore find that a write with an unknown outcome has succeeded.
//!
//! One variant strikes during an election. The survivor may then have voted in term 6 while its log
//! ends in term 5. The recovery must keep term 6, or the survivor could vote twice in that term.

use std::fmt::Display;

use bytes::Bytes;
use plimsoll::check::history::LogPosition;
use plimsoll::clock::UnixMillis;
use plimsoll::kv::LogEntry;
use plimsoll::raft::{AppliedCommand, ClusterId, Identity, Recovery, force_new_cluster};
use plimsoll::storage::{MemDisk, SnapshotMeta, Storage, StorageError};

use super::{RaftPart, is_membership_change};
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::promises::{DurableState, LastCheck, Violation, start_violation, term_was_forgotten};
use crate::rng::Rng;
use crate::world::events::HostIndex;
use crate::world::host::Host;
use crate::world::run::Injection;

/// After a cluster is recovered, each node starts within this many microseconds.
const RESTART_DELAY_MAX_US: u64 = 1_000_000;

impl RaftPart<'_> {
    /// Destroys the disks of all nodes but one. `fault` says whether to wait for an election first.
    pub(super) fn inject_majority_loss(&mut self, fault: Fault) -> Result<Injection, Violation> {
        let seed = fault.crash_seed();
        if !fault.waits_for_election() {
            return self.destroy_disks_and_recover(fault.node, seed);
        }

        // Provoke an election by crashing the leader. The fault stays pending until the election
        // begins, and only one fault can be pending.
        let Some(leader) = self.hosts.leader() else { return Ok(Injection::Skipped) };
        if self.raft.pending_majority_loss.is_some() {
            return Ok(Injection::Skipped);
        }
        self.crash_and_restart(leader, seed, fault.duration_us())?;
        self.raft.pending_majority_loss = Some(fault);
        Ok(Injection::Done)
    }

    /// Destroys the disks of all nodes but one, if this fault is pending and an election has begun.
    pub(crate) fn inject_pending_majority_loss(&mut self) -> Result<(), Violation> {
        let Some(fault) = self.raft.pending_majority_loss else { return Ok(()) };

        let is_suitable_survivor =
            |host: &&Host| is_in_election(host) && self.can_recover_cluster_from(host);
        let Some(survivor) = self.hosts.iter().find(is_suitable_survivor) else { return Ok(()) };

        self.raft.pending_majority_loss = None;
        let injection = self.destroy_disks_and_recover(survivor.index, fault.crash_seed())?;

        if injection == Injection::Done {
            self.run.coverage.count_situation(Situation::RecoveredInNewerTerm);
        }
        Ok(())
    }

    /// Destroys the disks of all nodes but one, and recovers the cluster from the remaining disk.
    pub(crate) fn destroy_disks_and_recover(
        &mut self,
        preferred_survivor: HostIndex,
        seed: u64,
    ) -> Result<Injection, Violation> {
        let Some(survivor) = self.find_survivor(preferred_survivor) else {
            return Ok(Injection::Skipped);
        };

        // The recovery applies the rest of the survivor's log. Compute the results for our checks
        // while the survivor still runs.
        let recovered_commands = self.preview_unapplied_commands(survivor);
        let log_time = self.hosts[survivor].node().expect("the survivor runs").machine().log_time();
        self.stop_all_and_wipe_disks_except(survivor)?;

        // Make the survivor the only member of a new cluster. The cluster gets a random id, and a
        // random epoch that keeps its key versions distinct from those of the old cluster.
        let mut rng = Rng::new(seed);
        self.raft.id = ClusterId(rng.next());
        let epoch = rng.next();
        let first_snapshot = self.recover_cluster_on_disk(survivor, epoch)?;
        self.update_checks_after_recovery(
            first_snapshot.index,
            epoch,
            &recovered_commands,
            log_time,
        )?;

        // The recovered cluster has only one member. The simulated operator adds the others.
        self.raft.operator.start_managing_members();
        for index in self.hosts.indexes() {
            if self.hosts[index].raft.should_be_member {
                self.run.schedule_start(index, rng.between(1, RESTART_DELAY_MAX_US));
            }
        }
        self.run.coverage.count_situation(Situation::Recovered);
        Ok(Injection::Done)
    }

    /// Returns a node whose disk has all committed entries, or None. Tries `preferred` first.
    fn find_survivor(&self, preferred: HostIndex) -> Option<HostIndex> {
        // The chosen node will be the only one to keep its disk. We don't risk that while any disk
        // may be corrupt.
        if self.hosts.iter().any(|host| host.raft.damage.may_have_corrupt_data()) {
            return None;
        }

        let (before_preferred, from_preferred) = self.hosts.split_at(usize::from(preferred));
        let mut candidates = from_preferred.iter().chain(before_preferred);
        candidates.find(|host| self.can_recover_cluster_from(host)).map(Host::index)
    }

    /// Returns true if all committed entries can be recovered from the disk of `host` alone.
    fn can_recover_cluster_from(&self, host: &Host) -> bool {
        let Some(node) = host.node() else { return false };
        if !host.raft.should_be_member {
            return false;
        }

        let (commit_index, commit_term) = self.raft.checker.raft.last_committed();
        let is_anything_committed = commit_index > 0;
        let has_last_committed_entry =
            is_anything_committed && node.log().term_at(commit_index) == Some(commit_term);
        let is_synced = host.raft.durable.last_index >= commit_index;

        // Its disk must also be idle, because an unfinished write could still replace entries.
        let is_disk_idle = host.raft.disk_queue.waiting.is_empty()
            && host.raft.disk_queue.unsynced_batch.is_none();
        has_last_committed_entry && is_synced && is_disk_idle
    }

    /// Computes the results that the unapplied commands in a node's log would have.
    ///
    /// Leaves out the commands that another node has already applied.
    fn preview_unapplied_commands(&self, host: HostIndex) -> Vec<AppliedCommand> {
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
            let LogEntry { stamp, command } = decoded.expect("nodes write valid log entries");
            let outcome = machine_copy.apply(log_index, stamp, &command);
            commands.push(AppliedCommand {
                index: log_index,
                term: entry.term,
                log_time: machine_copy.log_time(),
                origin: None, // No request waits for the result.
                command,
                outcome,
            });
        }

        commands.retain(|command| self.raft.checker.machines.is_new(command));
        commands
    }

    /// Stops all nodes, and gives an empty disk to each node except `survivor`.
    fn stop_all_and_wipe_disks_except(&mut self, survivor: HostIndex) -> Result<(), Violation> {
        for index in self.hosts.indexes() {
            self.stop_node(index)?;

            // A node that was already down may have a scheduled restart.
            let host = &mut self.hosts[index];
            self.run.cancel_scheduled_events(host.index);

            // If we had decided to remove the node from the cluster, drop that decision. The
            // cluster is about to be replaced by a new one.
            host.raft.removal_decided_us = None;
            if index != survivor {
                self.replace_disk(index);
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
        let Recovery { snapshot: (snapshot_meta, _bytes), batch, .. } =
            self.rewrite_disk_for_new_cluster(survivor, new_epoch)?;

        // A node must never return to an earlier term, because it could vote twice in a term.
        let host = &mut self.hosts[survivor];
        let old_term = host.raft.durable.term;
        let new_term = batch.hard_state.map_or(0, |hard_state| hard_state.term);
        if new_term < old_term {
            return Err(term_was_forgotten(old_term, new_term));
        }

        // From now on, only the batch and the snapshot must survive a crash.
        let mut durable = DurableState::default();
        durable.record_batch(&batch);
        durable.record_snapshot(snapshot_meta);
        host.raft.durable = durable;

        // Later checks must not compare the node with its state in the old cluster.
        host.raft.last_check = LastCheck::default();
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
        let host = &mut self.hosts[survivor];
        let disk = host.raft.disk.take().expect("a stopped host has its disk");
        let (mut storage, old_state) =
            Storage::open(disk, self.run.plan.storage_options()).map_err(recovery_violation)?;
        let identity_bytes = old_state.identity.clone().expect("a member has an identity");
        let identity = Identity::decode(identity_bytes).map_err(recovery_violation)?;

        let new_state =
            force_new_cluster(&identity, host.member(), old_state, self.raft.id, new_epoch)
                .map_err(recovery_violation)?;
        save_recovery(&mut storage, &new_state).map_err(recovery_violation)?;
        host.raft.disk = Some(storage.into_disk());
        Ok(new_state)
    }

    /// Notifies the invariant checkers and the simulated clients that a new cluster has begun.
    fn update_checks_after_recovery(
        &mut self,
        snapshot_index: u64,
        epoch: u64,
        recovered_commands: &[AppliedCommand],
        survivor_log_time: UnixMillis,
    ) -> Result<(), Violation> {
        for command in recovered_commands {
            self.check_key_expiry(command)?;
        }

        // The new cluster's clock (log time) continues from the last applied command.
        let log_time = match recovered_commands.last() {
            Some(last_command) => last_command.log_time,
            // Before the first command, it is the time of the bootstrap.
            None => self.raft.checker.machines.log_time().max(survivor_log_time),
        };

        // Its log continues after the snapshot, which includes the recovered commands.
        self.raft.checker.raft.reset_after_recovery(snapshot_index);
        self.raft.checker.machines.reset_after_recovery(snapshot_index, log_time);
        self.raft.checker.membership.reset_after_recovery();

        let new_log_start = LogPosition { index: snapshot_index, log_time, epoch };
        self.call_workload(|workload, context| {
            workload.recover(recovered_commands, new_log_start, context)
        });
        Ok(())
    }
}

/// Returns true if a node is in an election: it knows of a new term, but has no entry from it yet.
fn is_in_election(host: &Host) -> bool {
    let Some(node) = host.node() else { return false };
    let last_entry_term = node.log().term_at(node.log().last_index());
    last_entry_term.is_some_and(|term| term < host.raft.durable.term)
}

/// Saves the snapshot, Raft state and identity with which a surviving node starts a new cluster.
fn save_recovery(storage: &mut Storage<MemDisk>, recovery: &Recovery) -> Result<(), StorageError> {
    let (meta, bytes) = &recovery.snapshot;
    storage.save_snapshot(*meta, bytes)?;
    storage.write(&recovery.batch)?;
    storage.sync()?;
    storage.save_identity(&recovery.identity.encode())
}

/// Converts an error into an invariant violation, because recovering a cluster must not fail.
fn recovery_violation(error: impl Display) -> Violation {
    start_violation(&format!("recovery: {error}"))
}
