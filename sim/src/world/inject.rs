//! Injects faults into a simulated Raft cluster.
//!
//! In each time slot, at most one fault begins. A fault that does not apply is skipped and counted,
//! for example if the node is already down or if the last intact copy of the data would be lost. A
//! fault with a limited duration schedules its own end.

use plimsoll::raft::{AppliedCommand, RaftId};
use plimsoll::storage::{Disk, MemDisk, SECTOR_BYTES, Storage};

use super::random_faults::draw_slot;
use super::{Event, Host, Injection, SHORTEST_DELAY_US, SLOT_US, World};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind};
use crate::invariants::{ExpiryConditions, Violation, damage_was_opened};
use crate::rng::Rng;
use crate::trace::EventKind;

impl World {
    /// Begins a time slot, in which at most one fault begins.
    pub(super) fn begin_slot(&mut self) -> Result<(), Violation> {
        // The run is divided into short time slots. In each of them, at most one random fault
        // begins, such as a crash.
        if self.run.is_healed {
            return Ok(());
        }
        self.queue.push(self.run.now_us + SLOT_US, Event::Slot);
        self.run.slots += 1;

        // The bootstrap is short, so faults must be more frequent to occur in it.
        let factor = if self.is_bootstrapping() { BOOTSTRAP_FAULT_FACTOR } else { 1 };
        let (nodes, leader) = (self.hosts.len() as u64, self.leader());
        let subject = Subject::Slot { n: self.run.slots };
        let drawn =
            self.run.draw_fault(subject, |rates, rng| draw_slot(rates, factor, nodes, leader, rng));
        let Some(fault) = drawn else { return Ok(()) };

        // The schedule of the run, from which it can be replayed, contains only faults that had an
        // effect.
        match self.inject(fault)? {
            Injection::Done => {
                self.set_disturbed_until(self.run.now_us + fault.for_ms * 1_000);
                self.run.coverage.fault(fault.kind);
                let event = EventKind::Fault(fault);
                self.run.record_and_hash(None, event, fault.set ^ fault.for_ms);
            }
            Injection::Skipped => self.run.choices.skip(subject),
        }
        Ok(())
    }

    /// Injects a fault, unless it does not apply to the current state of the cluster.
    fn inject(&mut self, fault: Fault) -> Result<Injection, Violation> {
        // The meaning of two fields depends on the kind of fault. `set` contains links of the
        // network, or the seed that decides which unsynced data survives a crash. `amount` is the
        // size of the fault, for example the error of a clock.
        let Fault { kind, node, set, for_ms, amount } = fault;
        let duration_us = for_ms * 1_000;
        let until_us = self.run.now_us + duration_us;
        let index = usize::from(node);
        let Some(host) = self.hosts.get(index) else { return Ok(Injection::Skipped) };
        let (is_up, is_running) = (host.is_up(), host.is_running());
        let can_pause = is_running && !host.is_paused();
        match kind {
            _ if kind.has_links() => {
                self.network.begin_fault(fault);
                self.queue.push(until_us, Event::EndFault(fault));
            }
            FaultKind::Pause if can_pause => self.pause(node, duration_us),
            FaultKind::Crash if is_running => {
                self.crash(node, set, Some(duration_us))?;
                self.schedule_second_crash(fault);
            }
            FaultKind::Misdirection if is_up && self.can_lose_disk(node) => self.misdirect(fault),
            FaultKind::CrashAll => self.crash_all(set, duration_us)?,
            FaultKind::LostDisk if self.can_lose_disk(node) => self.lose_disk(node, duration_us)?,
            FaultKind::Corruption if is_up && self.can_lose_disk(node) => {
                return self.corrupt_log(node, set, duration_us);
            }
            FaultKind::DiskFull if is_running => {
                let host = &mut self.hosts[index];
                host.is_disk_full = true;
                let storage = host.storage.as_mut().expect("a node that runs has a storage");
                storage.disk_mut().set_capacity(Some(0));
                self.queue.push(until_us, Event::EndFault(fault));
            }
            FaultKind::SlowDisk => {
                self.hosts[index].disk_delay_us += amount.unsigned_abs();
                self.queue.push(until_us, Event::EndFault(fault));
            }
            FaultKind::ClockStep => self.step_clock(node, amount),
            FaultKind::ClockDrift => self.hosts[index].clock.drift(self.run.now_us, amount),
            FaultKind::Transfer => return Ok(self.request_transfer(node)),
            FaultKind::Add => return Ok(self.add_member()),
            FaultKind::Remove => return Ok(self.remove_member(node)),
            // The disks are lost immediately, or during the next election.
            FaultKind::LostMajority if amount > 0 => return self.begin_loss_in_election(fault),
            FaultKind::LostMajority => return self.lose_majority(node, set),
            // The fault does not apply to the current state of the node.
            _ => return Ok(Injection::Skipped),
        }
        Ok(Injection::Done)
    }

    /// Ends a fault.
    pub(super) fn end_fault(&mut self, fault: Fault) {
        // A fault with a limited duration ends, unless the repair at the end of the run has already
        // ended all faults.
        if self.run.is_healed {
            return;
        }
        self.run.record_end_of_fault(fault);
        match fault.kind {
            FaultKind::DiskFull => self.free_disk(fault.node),
            FaultKind::SlowDisk => {
                let host = &mut self.hosts[usize::from(fault.node)];
                host.disk_delay_us = host.disk_delay_us.saturating_sub(fault.amount.unsigned_abs());
            }
            // The fault has affected links, which deliver the messages that they have held.
            _ => {
                for packet in self.network.end_fault(fault) {
                    self.queue.push(self.run.now_us + SHORTEST_DELAY_US, Event::Deliver(packet));
                }
            }
        }
    }

    /// Gives a full disk free space again.
    pub(super) fn free_disk(&mut self, index: u8) {
        let host = &mut self.hosts[usize::from(index)];
        host.is_disk_full = false;
        if let Some(storage) = &mut host.storage {
            storage.disk_mut().set_capacity(None);
        }
    }

    /// Schedules a second crash soon after the restart, if the fault asks for one.
    fn schedule_second_crash(&mut self, fault: Fault) {
        // A node has crashed and will restart. In some cases, it crashes again soon after that. The
        // field `amount` is then the time between the restart and the second crash, in
        // microseconds. Otherwise, it is 0.
        let second_crash_after_us = u64::try_from(fault.amount).unwrap_or(0);
        if second_crash_after_us == 0 {
            return;
        }

        // The restart increases the generation, and the crash applies to the new process.
        let generation = self.hosts[usize::from(fault.node)].generation + 1;
        let restart_us = self.run.now_us + fault.for_ms * 1_000;
        let second = Fault { amount: 0, ..fault };
        let event = Event::Crash { host: fault.node, generation, fault: second };
        self.queue.push(restart_us + second_crash_after_us, event);
    }

    /// Makes the next write land at a wrong offset of its file.
    ///
    /// The running node does not notice. It crashes a little later, and must then refuse to start.
    fn misdirect(&mut self, fault: Fault) {
        // Real disks sometimes write data to a wrong place. Here, the next write of the node goes
        // to a random sector of its file.
        let host = &mut self.hosts[usize::from(fault.node)];
        let storage = host.storage.as_mut().expect("a node that runs has a storage");
        let sector = fault.amount.unsigned_abs();
        storage.disk_mut().misdirect_next_write(sector * SECTOR_BYTES as u64);
        host.has_misdirected_write = true;

        // The running node does not read its files again, so it cannot notice the damage. It
        // crashes a little later, because the next start must detect the damage.
        let crash = Event::Crash { host: fault.node, generation: host.generation, fault };
        self.queue.push(self.run.now_us + MISDIRECTED_RUNS_US, crash);

        // The simulated operator will have to replace the disk.
        self.operator.activate();
    }

    /// Crashes all nodes at once. They restart at different times.
    fn crash_all(&mut self, seed: u64, down_us: u64) -> Result<(), Violation> {
        for index in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
            let mut rng = Rng::of(seed, u64::from(index));
            let crash_seed = rng.next();
            let down_us = down_us + rng.below(RESTARTS_WITHIN_US);
            self.crash(index, crash_seed, Some(down_us))?;
        }
        Ok(())
    }

    /// Returns true if a node may lose its disk, because the other disks preserve all data.
    ///
    /// Only a voter qualifies, outside of a joint configuration. The disks of all other voters must
    /// be intact and form a majority. They must also have applied the current configuration: a
    /// voter that still uses the previous one might need this very node for its majority.
    fn can_lose_disk(&self, node: u8) -> bool {
        // A fault is about to destroy the disk of this node. Raft tolerates that only if the other
        // voters have all data.
        let membership = &self.checker.membership;
        let lost_id = self.hosts[usize::from(node)].id;
        let is_voter = membership.voters().any(|id| id == lost_id);
        if !is_voter || membership.is_joint() {
            return false;
        }

        for id in membership.voters().filter(|id| *id != lost_id) {
            let Some(host) = self.host_with_id(id) else { return false };
            let is_intact = !host.is_disk_damaged && !host.has_misdirected_write;
            // A voter with an older configuration might still need this node for its majority.
            let knows_configuration =
                host.node().is_some_and(|node| node.applied() >= membership.since());
            if !is_intact || !knows_configuration {
                return false;
            }
        }
        membership.is_quorum(|id| id != lost_id)
    }

    /// Replaces the disk of a node with an empty one. The node rejoins as a new member.
    fn lose_disk(&mut self, node: u8, down_us: u64) -> Result<(), Violation> {
        // The node restarts with an empty disk. Each disk has its own raft id, so the cluster sees
        // a new node, and the simulated operator has to replace the old member by the new one.
        self.stop_node(node)?;
        let host = &mut self.hosts[usize::from(node)];
        host.replace_disk();
        host.generation += 1;
        self.schedule_start(node, down_us);
        self.operator.activate();
        Ok(())
    }

    /// Damages a synced sector of the log and restarts the node.
    ///
    /// The node must refuse to start, and then receives an empty disk. The fault does not apply if
    /// the log is empty.
    fn corrupt_log(&mut self, node: u8, seed: u64, down_us: u64) -> Result<Injection, Violation> {
        // This fault changes a byte of the log on a node's disk. It needs a log with data.
        let storage = self.hosts[usize::from(node)].storage.as_mut();
        let disk = storage.expect("a node that runs has a storage").disk_mut();
        if written_sectors(disk).is_empty() {
            return Ok(Injection::Skipped);
        }

        // The node crashes first. This may undo writes that were not synced, and leave an empty log
        // without a sector to damage.
        self.stop_node(node)?;
        let host = &mut self.hosts[usize::from(node)];
        let mut disk = host.disk.take().expect("it has just ended");
        let damaged_sector = damage_log(&mut disk, seed);

        // The storage must detect the damage when it opens the disk.
        let options = self.run.plan.storage_options();
        if let Some(sector) = &damaged_sector
            && Storage::open(disk.clone(), options).is_ok()
        {
            return Err(damage_was_opened(node, sector));
        }

        // The node will refuse to start with a damaged disk, which the simulated operator replaces.
        host.is_disk_damaged = damaged_sector.is_some();
        host.disk = Some(disk);
        host.generation += 1;
        self.schedule_start(node, down_us);
        self.operator.activate();
        Ok(Injection::Done)
    }

    /// Moves the wall clock of a node by `step_ms` milliseconds.
    ///
    /// Fewer than half of the voters may have a wrong clock. If this clock must stay correct, it
    /// moves only as far as the normal error of a clock allows.
    fn step_clock(&mut self, node: u8, step_ms: i64) {
        // This fault sets the clock of a simulated node wrong. The cluster takes the time on which
        // a majority of clocks agrees, which works only while fewer than half of the clocks are
        // wrong. Count the wrong ones, including the one that moves now.
        let tolerance_ms = self.clock_tolerance_ms();
        let others = self.hosts.iter().filter(|host| host.index != node);
        let wrong_clocks = others.filter(|host| self.has_wrong_clock(host)).count() + 1;
        let voters = match self.checker.membership.voters().count() {
            // The cluster is not bootstrapped yet.
            0 => usize::try_from(self.run.plan.nodes).expect("a world has few nodes"),
            voters => voters,
        };

        // If there would be too many wrong clocks, this one must stay correct. It uses only half of
        // the tolerance, because it may also run fast or slow and then drift further away.
        let clock = &mut self.hosts[usize::from(node)].clock;
        let mut allowed_ms = step_ms;
        let are_too_many_wrong = 2 * wrong_clocks >= voters;
        if are_too_many_wrong {
            let error_ms = clock.error_ms(self.run.now_us);
            let new_error_ms = (error_ms + step_ms).clamp(-tolerance_ms / 2, tolerance_ms / 2);
            allowed_ms = new_error_ms - error_ms;
        }
        clock.step(allowed_ms);
    }

    /// Returns true if the error of a host's wall clock is too large for the clock to count as
    /// correct.
    fn has_wrong_clock(&self, host: &Host) -> bool {
        host.clock.error_ms(self.run.now_us).abs() > self.clock_tolerance_ms()
    }

    /// Returns the error up to which a wall clock counts as correct, in milliseconds.
    fn clock_tolerance_ms(&self) -> i64 {
        (self.run.plan.clock_bound_ms / 4).cast_signed()
    }

    /// Returns the conditions that determine how early or late a key may expire when this command
    /// is applied.
    pub(super) fn expiry_conditions(&mut self, applied: &AppliedCommand) -> ExpiryConditions {
        // The simulator checks that each key expires neither too early nor too late. This depends
        // on the clocks of the leaders, which may be wrong, so the check needs the largest possible
        // errors. If too many clocks have ever been wrong, there is no limit (None).
        self.update_clock_trust();
        let leader_clock_error_us = self.leader_clock_error_us();
        let anchor_error_us = self.clocks_are_trusted.then_some(leader_clock_error_us);

        // If the clocks did not agree when this leader was elected, the time in the log lags
        // behind, and keys expire late. The lag has no limit if the leader of the term is unknown.
        let (index, term) = (applied.index, applied.term);
        let lag_us = self.lags_us.get(&term).copied().unwrap_or(UNLIMITED_LAG_US);
        ExpiryConditions {
            now_us: self.run.now_us,
            proposed_us: self.checker.raft.proposed_us(index, term).unwrap_or(self.run.now_us),
            term,
            anchor_error_us,
            leaders_without_clock: self.leaders_without_clock,
            lag_us,
        }
    }

    /// Records if half of the voters have wrong clocks. From then on, a wrong time may be in use.
    fn update_clock_trust(&mut self) {
        // A new leader takes the time on which the clocks of a majority agree. This time can be
        // wrong once half of the clocks are wrong.
        let voters: Vec<RaftId> = self.checker.membership.voters().collect();
        let hosts = voters.iter().filter_map(|id| self.host_with_id(*id));
        let wrong_clocks = hosts.filter(|host| self.has_wrong_clock(host)).count();
        let is_majority_right = 2 * wrong_clocks < voters.len().max(1);
        self.clocks_are_trusted &= is_majority_right;
    }

    /// Returns by how much the time that a new leader uses can be wrong, in microseconds.
    ///
    /// A new leader does not trust its own clock. It takes the time on which the clocks of a
    /// majority agree. The result holds only while fewer than half of the clocks are wrong.
    fn leader_clock_error_us(&self) -> u64 {
        // A new leader takes the time on which the clocks of a majority agree. At least one of
        // these clocks is correct within the tolerance. The others differ from it by at most the
        // clock bound. The leader learns their time with the delay of a round trip.
        let tolerance_ms = self.clock_tolerance_ms().unsigned_abs();
        (self.run.plan.clock_bound_ms + tolerance_ms + ROUND_TRIP_MS) * 1_000
    }
}

/// Changes a random byte of the log on a disk. Returns a description of the damaged sector, or None
/// if the log contains no data.
fn damage_log(disk: &mut MemDisk, seed: u64) -> Option<String> {
    // This fault simulates a disk that returns wrong data. It has an effect only in a sector that
    // contains data.
    let sectors = written_sectors(disk);
    if sectors.is_empty() {
        return None;
    }
    let mut rng = Rng::new(seed);
    let chosen = usize::try_from(rng.below(sectors.len() as u64)).expect("a length");
    let (file, sector) = &sectors[chosen];
    let changed_bits = u8::try_from(rng.between(1, 255)).expect("a byte");
    disk.corrupt(file, *sector, changed_bits).then(|| format!("sector {sector} of the file {file}"))
}

/// Returns the written sectors of the log, each with its file and its number.
///
/// If one of these sectors is damaged, the storage must refuse to open. Sectors that contain only
/// zeros do not count, because they look the same as the missing part of an incomplete last write.
fn written_sectors(disk: &MemDisk) -> Vec<(String, usize)> {
    // A fault is about to damage one of these sectors. A new log file is full of zeros, so a sector
    // of zeros was never written.
    let mut written = Vec::new();
    for file in super::disk::log_files(disk) {
        let bytes = disk.read(&file).unwrap_or_default();
        for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
            let is_written = sector != [0; SECTOR_BYTES];
            if is_written {
                written.push((file.clone(), number));
            }
        }
    }
    written
}

/// Faults are this many times as likely while nodes start a new cluster, because that phase is
/// short.
const BOOTSTRAP_FAULT_FACTOR: u32 = 3;
/// Time between a misdirected write and the crash of its node, in microseconds.
const MISDIRECTED_RUNS_US: u64 = 1_500_000;
/// Upper limit for a round trip, including delayed messages, in milliseconds.
const ROUND_TRIP_MS: u64 = 1_000;
/// Time within which the nodes restart one after the other if all have crashed, in microseconds.
const RESTARTS_WITHIN_US: u64 = 500_000;
/// Value for a clock that may be behind the true time by any amount, in microseconds. A few of
/// these values can be added without an overflow.
///
/// Keys expire by a clock that only commands in the log advance. It may be behind for a long time.
const UNLIMITED_LAG_US: u64 = u64::MAX / 4;
