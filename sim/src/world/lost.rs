//! Simulates the loss of a majority of disks, and the recovery from one surviving node.
//!
//! The survivor becomes the only member of a new cluster, and the other nodes join it with empty
//! disks. The fault occurs only if the survivor has all committed entries, because the recovery
//! does not promise to restore entries that the survivor lacks.
//!
//! The recovery also applies entries of the survivor's log that no node had applied. A client may
//! therefore find that a write with an unknown outcome has succeeded.

use bytes::Bytes;
use plimsoll::check::history::LogPosition;
use plimsoll::clock::UnixMillis;
use plimsoll::kv::LogEntry;
use plimsoll::raft::{AppliedCommand, ClusterId, Identity, Recovery, force_new_cluster};
use plimsoll::storage::{MemDisk, Storage, StorageError};

use super::{COMMAND_ENTRY, Event, Host, Injection, World};
use crate::coverage::Mark;
use crate::faults::Fault;
use crate::invariants::{DurableState, LastCheck, Violation, does_not_open, term_was_forgotten};
use crate::rng::Rng;

impl World {
    /// Makes all nodes but one lose their disks, and recovers the cluster from the survivor.
    ///
    /// The fault does not apply if no node can be the survivor, because none has all committed
    /// entries. The search begins with `first`.
    pub(super) fn lose_majority(&mut self, first: u8, seed: u64) -> Result<Injection, Violation> {
        // A Raft cluster that has lost most of its disks cannot continue. An operator then turns
        // one surviving node into a new cluster, and the others join it with empty disks.
        let Some(survivor) = self.find_survivor(first) else { return Ok(Injection::Skipped) };

        // The survivor's log may end with commands that no node has applied yet. The recovery
        // applies them, and the checks need their results.
        let new_commands = self.apply_remaining_log(survivor);
        self.lose_all_disks_except(survivor)?;

        // The new cluster has a new id and a new epoch, so that old versions and client sessions
        // are recognized as outdated.
        let mut rng = Rng::new(seed);
        self.cluster = ClusterId(rng.next());
        let epoch = rng.next();
        let index = self.recover_disk(survivor, epoch)?;

        // Later checks of the new cluster begin at this log index.
        let log_time = self.restart_checks(index, &new_commands)?;
        let label = LogPosition { index, log_time, epoch };
        self.call_workload(|workload, context| workload.recover(&new_commands, label, context));

        // All nodes start again, and the simulated operator adds the others to the new cluster.
        self.operator.activate();
        for host in self.hosts.iter().filter(|host| host.should_be_member) {
            let start = Event::Start { host: host.index, generation: host.generation };
            self.queue.push(self.run.now_us + rng.between(1, DOWN_US), start);
        }
        self.run.coverage.mark(Mark::Recovered);
        Ok(Injection::Done)
    }

    /// Returns a node from which the cluster can be recovered without a loss of committed entries,
    /// or None. The search begins with `first`.
    fn find_survivor(&self, first: u8) -> Option<u8> {
        // All other nodes are about to lose their disks. The simulator does not combine this fault
        // with damaged disks.
        let has_damaged_disk = |host: &Host| host.is_disk_damaged || host.has_misdirected_write;
        if self.hosts.iter().any(has_damaged_disk) {
            return None;
        }
        let candidates = self.hosts.iter().cycle().skip(usize::from(first)).take(self.hosts.len());
        candidates.map(Host::index).find(|index| self.has_committed_entries(*index))
    }

    /// Prepares the checks for a recovered cluster, which begins at a log index. Returns the time
    /// that the clock of its state machine shows.
    ///
    /// `new_commands` are those that only the recovery has applied.
    fn restart_checks(
        &mut self,
        index: u64,
        new_commands: &[AppliedCommand],
    ) -> Result<UnixMillis, Violation> {
        // These commands come from the log of the survivor. They may remove expired entries.
        for applied in new_commands {
            let conditions = self.expiry_conditions(applied);
            self.checker.expiry.check_applied(applied, conditions)?;
        }
        let known_log_time = self.checker.machines.log_time();
        let log_time = new_commands.last().map_or(known_log_time, |last| last.log_time);

        // The recovered cluster has its own log and members, so these checks start again.
        self.checker.raft.restart(index);
        self.checker.machines.restart(index, log_time);
        self.checker.membership.clear();
        Ok(log_time)
    }

    /// Ends all nodes, and gives an empty disk to each one except the survivor.
    fn lose_all_disks_except(&mut self, survivor: u8) -> Result<(), Violation> {
        // The simulated cluster loses all disks but one. The survivor ends too, because the
        // recovery needs its disk while no process uses it.
        for index in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
            self.stop_node(index)?;

            // A node that was already down may have a scheduled restart. Events of an earlier
            // generation are ignored, so this cancels the restart.
            let host = &mut self.hosts[usize::from(index)];
            host.generation += 1;
            host.removed_us = None;
            if index != survivor {
                host.replace_disk();
            }
        }
        Ok(())
    }

    /// Crashes the leader, so that a majority can lose its disks during the next election.
    ///
    /// The fault does not apply if there is no leader, or if another such fault has begun.
    pub(super) fn begin_loss_in_election(&mut self, fault: Fault) -> Result<Injection, Violation> {
        // This fault destroys the disks of all nodes but one in the middle of an election. Only one
        // such fault can wait for an election at a time.
        let Some(leader) = self.leader() else { return Ok(Injection::Skipped) };
        if self.loss_in_election.is_some() {
            return Ok(Injection::Skipped);
        }

        // The crash of the leader causes the election. The field `set` is the seed that decides
        // which unsynced data survives the crash.
        let crash_seed = fault.set;
        self.crash(leader, crash_seed, Some(fault.for_ms * 1_000))?;

        // After each of the next steps, the simulator checks whether the right moment has come.
        self.loss_in_election = Some(fault);
        Ok(Injection::Done)
    }

    /// Makes a majority lose its disks, as soon as a survivor knows a newer term than that of its
    /// last log entry.
    ///
    /// The recovered cluster must continue with that term, which its log does not contain.
    pub(super) fn lose_majority_in_newer_term(&mut self, fault: Fault) -> Result<(), Violation> {
        // This fault destroys most disks of the cluster, and waits for a critical moment in an
        // election: a node has saved the new term, but its log has no entry of that term yet. If
        // the recovery looked only at the log, the node would return to the previous term and could
        // vote in the new one again.
        let is_in_newer_term = |host: &&Host| {
            let Some(node) = host.node() else { return false };
            let last_term = node.log().term_at(node.log().last_index());
            last_term.is_some_and(|last_term| last_term < host.durable.term)
        };
        let mut candidates = self.hosts.iter().filter(is_in_newer_term).map(Host::index);
        let Some(survivor) = candidates.find(|index| self.has_committed_entries(*index)) else {
            return Ok(());
        };

        // The fault happens now, so it no longer waits.
        self.loss_in_election = None;
        if self.lose_majority(survivor, fault.set)? == Injection::Done {
            self.run.coverage.mark(Mark::RecoveredInNewerTerm);
        }
        Ok(())
    }

    /// Returns true if a node's disk contains all entries that any node has committed.
    fn has_committed_entries(&self, index: u8) -> bool {
        // If most disks are lost, the cluster can be recovered from a node whose own disk has all
        // committed entries.
        let host = &self.hosts[usize::from(index)];
        let Some(node) = host.node() else { return false };
        let (committed, term) = self.checker.raft.last_committed();
        let has_last_entry = node.log().term_at(committed) == Some(term);
        let is_on_disk = host.durable.last_index >= committed;

        // Waiting disk operations could still replace entries.
        let is_disk_idle = host.disk_queue.waiting.is_empty() && host.disk_queue.unsynced.is_none();
        host.should_be_member && committed > 0 && has_last_entry && is_on_disk && is_disk_idle
    }

    /// Applies the remaining log entries of a node to a copy of its state machine.
    ///
    /// Returns the results of all commands that no node has applied before.
    fn apply_remaining_log(&self, index: u8) -> Vec<AppliedCommand> {
        // All other nodes are about to lose their disks, and this one will be turned into a new
        // cluster. Its log may end with commands that it has not applied yet, and the recovery will
        // apply them. To learn their results, the simulator applies them to a copy first.
        let node = self.hosts[usize::from(index)].node().expect("it runs");
        let mut machine = node.machine().clone();
        let mut new_commands = Vec::new();
        for log_index in node.applied() + 1..=node.log().last_index() {
            let Some(entry) = node.log().entry(log_index) else { continue };
            // Other entries change the membership, or are empty and mark a new leader.
            let is_command = entry.entry_type as i32 == COMMAND_ENTRY && !entry.data.is_empty();
            if !is_command {
                continue;
            }

            // Another node may already have applied the same command. Its result is then known.
            let (index, term) = (entry.index, entry.term);
            let decoded = LogEntry::decode(Bytes::copy_from_slice(&entry.data));
            let LogEntry { stamp, command } = decoded.expect("a node wrote it");
            let outcome = machine.apply(index, stamp, &command);
            let log_time = machine.log_time();
            let applied = AppliedCommand { index, term, log_time, origin: None, command, outcome };
            if self.checker.machines.is_new(&applied) {
                new_commands.push(applied);
            }
        }
        new_commands
    }

    /// Turns the disk of the survivor into that of a new cluster. Returns the log index at which
    /// the cluster begins.
    fn recover_disk(&mut self, survivor: u8, epoch: u64) -> Result<u64, Violation> {
        // All other nodes of the simulated cluster have lost their data. The survivor keeps its log
        // and state, but becomes the only member of a new cluster.
        let violation = |why: &dyn std::fmt::Display| does_not_open(&format!("recovery: {why}"));
        let options = self.run.plan.storage_options();
        let host = &mut self.hosts[usize::from(survivor)];
        let disk = host.disk.take().expect("it has just ended");
        let (mut storage, recovered) =
            Storage::open(disk, options).map_err(|why| violation(&why))?;

        // The engine creates the new state, as in the command `plimsoll recover`.
        let identity = recovered.identity.clone().expect("it has run");
        let identity = Identity::decode(identity).map_err(|why| violation(&why))?;
        let recovery = force_new_cluster(&identity, host.member(), recovered, self.cluster, epoch)
            .map_err(|why| violation(&why))?;
        save_recovery(&mut storage, &recovery).map_err(|why| violation(&why))?;
        host.disk = Some(storage.into_disk());

        // A node must never return to an earlier term, because it could vote twice in it.
        let (snapshot, _) = &recovery.snapshot;
        let term = recovery.batch.hard_state.map_or(0, |hard_state| hard_state.term);
        if term < host.durable.term {
            return Err(term_was_forgotten(host.durable.term, term));
        }

        // The checks compare later crashes with what the disk contains now: a log and a snapshot.
        host.durable = DurableState::default();
        host.durable.record_batch(&recovery.batch);
        host.durable.record_snapshot(*snapshot);
        host.last_check = LastCheck::default();
        Ok(snapshot.index)
    }
}

/// Writes the state of a recovered cluster to the disk of its first member.
fn save_recovery(storage: &mut Storage<MemDisk>, recovery: &Recovery) -> Result<(), StorageError> {
    let (meta, bytes) = &recovery.snapshot;
    storage.save_snapshot(*meta, bytes)?;
    storage.write(&recovery.batch)?;
    storage.sync()?;
    storage.save_identity(&recovery.identity.encode())
}

/// Maximum time until the nodes start again, in microseconds.
const DOWN_US: u64 = 1_000_000;
