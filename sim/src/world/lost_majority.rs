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

use super::{Host, HostIndex, Injection, NORMAL_ENTRY_TYPE, World};
use crate::coverage::Situation;
use crate::faults::Fault;
use crate::invariants::{DurableState, LastCheck, Violation, start_violation, term_was_forgotten};
use crate::rng::Rng;

/// Maximum delay before each node starts after the recovery of the cluster, in microseconds.
const RESTART_DELAY_MAX_US: u64 = 1_000_000;

impl World {
    /// Destroys the disks of all nodes but one, either now or during the next election.
    pub(super) fn inject_majority_loss(&mut self, fault: Fault) -> Result<Injection, Violation> {
        if !fault.waits_for_election() {
            return self.lose_majority_and_recover(fault.node, fault.crash_seed());
        }

        // Test that the recovery keeps a term which is not in the log yet: crash the leader now,
        // and destroy the disks during the next election. Only one such fault can wait at a time.
        let Some(leader) = self.hosts.leader() else { return Ok(Injection::Skipped) };
        if self.pending_majority_loss.is_some() {
            return Ok(Injection::Skipped);
        }
        self.crash_and_restart(leader, fault.crash_seed(), fault.duration_us())?;
        self.pending_majority_loss = Some(fault);
        Ok(Injection::Done)
    }

    /// Destroys the disks of all nodes but one, if such a fault is pending and an election is in progress.
    ///
    /// The surviving node has just entered a new term. The log of this node has no entry of the new term yet.
    /// A recovery that looks only at the log would return to the previous term, and the node could vote twice
    /// in the new one.
    pub(super) fn inject_pending_majority_loss(&mut self) -> Result<(), Violation> {
        let Some(fault) = self.pending_majority_loss else { return Ok(()) };

        // Keep waiting until the node that will keep its disk is in the middle of an election.
        let can_survive =
            |host: &&Host| is_in_election(host) && self.has_all_committed_entries(host);
        let Some(survivor) = self.hosts.iter().find(can_survive) else { return Ok(()) };

        self.pending_majority_loss = None;
        let injection = self.lose_majority_and_recover(survivor.index, fault.crash_seed())?;
        if injection == Injection::Done {
            self.run.coverage.count_situation(Situation::RecoveredInNewerTerm);
        }
        Ok(())
    }

    /// Destroys the disks of all nodes but one, and recovers the cluster from the remaining disk.
    fn lose_majority_and_recover(
        &mut self,
        preferred_survivor: HostIndex,
        seed: u64,
    ) -> Result<Injection, Violation> {
        let Some(survivor) = self.find_survivor(preferred_survivor) else {
            return Ok(Injection::Skipped);
        };

        // The recovery applies the rest of the survivor's log, and the checks need the results.
        let recovered_commands = self.preview_unapplied_commands(survivor);
        self.stop_all_and_wipe_disks_except(survivor)?;

        // The new cluster has a new id and epoch, so that old versions and sessions are invalid.
        let mut rng = Rng::new(seed);
        self.cluster = ClusterId(rng.next());
        let epoch = rng.next();
        let first_snapshot = self.recover_cluster_on_disk(survivor, epoch)?;
        self.update_checks_after_recovery(first_snapshot.index, epoch, &recovered_commands)?;

        // Start all nodes. The operator adds those with empty disks to the new cluster.
        self.operator.start_maintenance();
        for index in self.hosts.indexes() {
            if self.hosts[index].should_be_member {
                self.schedule_start(index, rng.between(1, RESTART_DELAY_MAX_US));
            }
        }
        self.run.coverage.count_situation(Situation::Recovered);
        Ok(Injection::Done)
    }

    /// Returns a node whose disk has all committed entries, or None. Tries `preferred` first.
    fn find_survivor(&self, preferred: HostIndex) -> Option<HostIndex> {
        // The simulator does not combine the loss of a majority with corrupt disks.
        if self.hosts.iter().any(|host| host.disk_faults.may_have_corrupted_data()) {
            return None;
        }
        let (before_preferred, from_preferred) = self.hosts.split_at(usize::from(preferred));
        let mut candidates = from_preferred.iter().chain(before_preferred);
        candidates.find(|host| self.has_all_committed_entries(host)).map(Host::index)
    }

    /// Returns true if a member has synced all committed log entries, and has no disk writes pending.
    fn has_all_committed_entries(&self, host: &Host) -> bool {
        let Some(node) = host.node() else { return false };
        let (commit_index, commit_term) = self.checker.raft.last_committed();
        let is_in_log = commit_index > 0 && node.log().term_at(commit_index) == Some(commit_term);
        let is_synced = host.durable.last_index >= commit_index;

        // Waiting disk operations could still replace entries.
        let is_disk_idle =
            host.disk_queue.waiting.is_empty() && host.disk_queue.unsynced_batch.is_none();
        host.should_be_member && is_in_log && is_synced && is_disk_idle
    }

    /// Returns the commands in a node's log that no node has applied yet, with their results.
    ///
    /// The recovery will apply these commands, and the checks need to know the results.
    fn preview_unapplied_commands(&self, host: HostIndex) -> Vec<AppliedCommand> {
        // Apply the rest of the log to a copy of the state machine, to learn the results.
        let node = self.hosts[host].node().expect("the node is running");
        let mut machine_copy = node.machine().clone();
        let mut new_commands = Vec::new();
        for index in node.applied() + 1..=node.log().last_index() {
            // Skip membership changes, and the empty entry with which a leader begins its term.
            let Some(entry) = node.log().entry(index) else { continue };
            if entry.entry_type as i32 != NORMAL_ENTRY_TYPE || entry.data.is_empty() {
                continue;
            }

            let decoded = LogEntry::decode(Bytes::copy_from_slice(&entry.data));
            let LogEntry { stamp, command } = decoded.expect("nodes write valid log entries");
            let outcome = machine_copy.apply(index, stamp, &command);
            let log_time = machine_copy.log_time();
            let term = entry.term;
            let origin = None; // No request waits for the result.
            let applied = AppliedCommand { index, term, log_time, origin, command, outcome };

            let is_first_to_apply = self.checker.machines.is_new(&applied);
            if is_first_to_apply {
                new_commands.push(applied);
            }
        }
        new_commands
    }

    /// Stops all nodes, and gives an empty disk to each node except `survivor`.
    fn stop_all_and_wipe_disks_except(&mut self, survivor: HostIndex) -> Result<(), Violation> {
        for index in self.hosts.indexes() {
            self.stop_node(index)?;

            // A node that was already down may have a scheduled restart.
            let host = &mut self.hosts[index];
            host.cancel_scheduled_events();

            // Forget pending removals, which concern the old cluster.
            host.removed_at_us = None;
            if index != survivor {
                host.replace_disk();
            }
        }
        Ok(())
    }

    /// Makes a stopped node the only member of a new cluster, like the command `plimsoll recover`.
    /// Returns the metadata of the snapshot with which the new cluster begins.
    fn recover_cluster_on_disk(
        &mut self,
        survivor: HostIndex,
        new_epoch: u64,
    ) -> Result<SnapshotMeta, Violation> {
        let host = &mut self.hosts[survivor];
        let disk = host.disk.take().expect("a stopped host has its disk");
        let (mut storage, recovered) =
            Storage::open(disk, self.run.plan.storage_options()).map_err(recovery_failed)?;

        let identity_bytes = recovered.identity.clone().expect("a member has an identity");
        let identity = Identity::decode(identity_bytes).map_err(recovery_failed)?;
        let recovery =
            force_new_cluster(&identity, host.member(), recovered, self.cluster, new_epoch)
                .map_err(recovery_failed)?;
        save_recovery(&mut storage, &recovery).map_err(recovery_failed)?;
        host.disk = Some(storage.into_disk());

        // A node must never return to an earlier term, because it could vote twice in a term.
        let term_and_vote = recovery.batch.hard_state;
        let term = term_and_vote.map_or(0, |saved| saved.term);
        if term < host.durable.term {
            return Err(term_was_forgotten(host.durable.term, term));
        }

        // Remember what is durable now, for the check after the next crash.
        let (snapshot_meta, _) = recovery.snapshot;
        host.durable = DurableState::default();
        host.durable.record_batch(&recovery.batch);
        host.durable.record_snapshot(snapshot_meta);
        host.last_check = LastCheck::default();
        Ok(snapshot_meta)
    }

    /// Checks the commands applied while recovering a cluster from one surviving node.
    ///
    /// Then switches the invariant checkers and the simulated clients to the new cluster.
    fn update_checks_after_recovery(
        &mut self,
        first_log_index: u64,
        epoch: u64,
        recovered_commands: &[AppliedCommand],
    ) -> Result<(), Violation> {
        // Check that the commands which the recovery has applied expire keys at the right time.
        for applied in recovered_commands {
            let conditions = self.expiry_conditions(applied);
            self.checker.expiry.check_applied(applied, conditions)?;
        }

        // The new cluster continues from the log time (the timestamp of the last command).
        let log_time = match recovered_commands.last() {
            Some(last_command) => last_command.log_time,
            None => self.checker.machines.log_time(),
        };

        // The new cluster has its own log and members, so these checks start again.
        self.checker.raft.reset_after_recovery(first_log_index);
        self.checker.machines.reset_after_recovery(first_log_index, log_time);
        self.checker.membership.reset_after_recovery();

        let start = LogPosition { index: first_log_index, log_time, epoch };
        self.call_workload(|workload, context| {
            workload.recover(recovered_commands, start, context)
        });
        Ok(())
    }
}

/// Returns true if a node is in an election: it has saved a newer term than that of its last log entry.
fn is_in_election(host: &Host) -> bool {
    // A node saves a new term during the election, before the winner appends an entry in that term.
    let Some(node) = host.node() else { return false };
    let last_entry_term = node.log().term_at(node.log().last_index());
    last_entry_term.is_some_and(|term| term < host.durable.term)
}

/// Writes the state of a recovered cluster to the disk of its first member.
fn save_recovery(storage: &mut Storage<MemDisk>, recovery: &Recovery) -> Result<(), StorageError> {
    let (meta, bytes) = &recovery.snapshot;
    storage.save_snapshot(*meta, bytes)?;
    storage.write(&recovery.batch)?;
    storage.sync()?;
    storage.save_identity(&recovery.identity.encode())
}

fn recovery_failed(error: impl Display) -> Violation {
    start_violation(&format!("recovery: {error}"))
}
