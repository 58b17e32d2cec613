//! Injects faults into a cluster of CRDT nodes.
//!
//! CRDT replicas need no majority, so there are no limits: all disks may be lost at once, all
//! clocks may be wrong, and partitions may last long. The invariants take into account which writes
//! can survive.

use plimsoll::gossip::ReplicaKind;

use super::members::ListDelays;
use super::shifting_partitions::PartitionFaults;
use super::{CrdtWorld, Event};
use crate::choices::Subject;
use crate::faults::{Fault, FaultKind, Rates};
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::trace::EventKind;
use crate::world::{SLOT_US, draw_message, draw_slot};

impl CrdtWorld {
    /// Begins a time slot, in which at most one fault begins.
    pub(super) fn begin_slot(&mut self) -> Result<(), Violation> {
        // Simulated time is divided into short slots, and at most one fault begins in each, such as
        // a crash or a partition. After the repair at the end of the run, there are no more faults.
        if self.run.is_healed {
            return Ok(());
        }
        self.queue.push(self.run.now_us + SLOT_US, Event::Slot);
        self.run.slots += 1;

        // In some runs, the partitions shift: every few seconds, other nodes can reach each other.
        // These runs also contain scripts, which are prepared sequences of faults. In all other
        // runs, the faults are only random.
        let slot_number = self.run.slots;
        let subject = Subject::Slot { n: slot_number };
        let host_count = self.hosts.len() as u64;
        let chosen = if self.run.plan.shift_ms > 0 {
            self.draw_script_if_due();
            let faults = PartitionFaults {
                plan: &self.run.plan,
                rates: &self.run.rates,
                scripted_faults: &self.scripted_faults,
                listed_nodes: &self.listed_nodes,
                host_count,
            };
            self.run.choices.choose_fault(subject, |rng| faults.draw(slot_number, rng))
        } else {
            self.run.draw_fault(subject, |rates, rng| {
                // Some faults prefer the leader of a Raft cluster, but CRDT nodes have none.
                let (rate_factor, leader) = (1, None);
                let fault = draw_slot(rates, rate_factor, host_count, leader, rng)?;
                Some(prolong_fault(fault, rng))
            })
        };
        let Some(fault) = chosen else { return Ok(()) };

        // The schedule is the record from which the run can be replayed. It contains only faults
        // that had an effect.
        if self.inject(fault)? {
            self.run.coverage.fault(fault.kind);
            self.run.record_and_hash(None, EventKind::Fault(fault), fault.set ^ fault.for_ms);
        } else {
            self.run.choices.skip(subject);
        }
        Ok(())
    }

    /// Injects a fault. Returns false if it does not apply.
    fn inject(&mut self, fault: Fault) -> Result<bool, Violation> {
        // A simulated fault begins. The meaning of two fields depends on its kind: `set` contains
        // links, nodes, or the seed for the data that survives a crash, and `amount` is a delay in
        // microseconds, an error of a clock, or a flag.
        let Fault { kind, node, set, for_ms, amount } = fault;
        let duration_us = for_ms * 1_000;
        let until_us = self.run.now_us + duration_us;
        let index = usize::from(node);
        let Some(host) = self.hosts.get(index) else { return Ok(false) };
        let is_up = host.node.is_some();
        match kind {
            _ if kind.has_links() => {
                self.network.begin_fault(fault);
                self.queue.push(until_us, Event::EndFault(fault));
            }
            FaultKind::Straggle => {
                let holds_copies = amount > 0;
                self.held_messages.begin(node, until_us, holds_copies);
            }
            FaultKind::Pause if is_up && !host.is_paused() => self.pause(node, duration_us),
            FaultKind::Crash if is_up => {
                self.crash(node, set, Some(duration_us));
                self.schedule_second_crash(fault);
            }
            FaultKind::CrashAll => self.crash_all(set, duration_us),
            FaultKind::LostDisk if is_up => self.lose_disk(node, set, duration_us),
            FaultKind::SetBack if is_up && host.old_snapshot.is_some() => {
                self.hosts[index].should_restore_snapshot = true;
                self.crash(node, set, Some(duration_us));
            }
            FaultKind::DiskFull if is_up && host.storage.is_some() => {
                let host = &mut self.hosts[index];
                host.is_disk_full = true;
                let storage = host.storage.as_mut().expect("it was just there");
                storage.disk_mut().set_capacity(Some(0));
                self.queue.push(until_us, Event::EndFault(fault));
            }
            FaultKind::SlowDisk => {
                self.hosts[index].disk_delay_us += amount.unsigned_abs();
                self.queue.push(until_us, Event::EndFault(fault));
            }
            FaultKind::ClockStep => self.step_clock(fault),
            FaultKind::ClockDrift => {
                self.hosts[index].clock.drift(self.run.now_us, amount);
                self.has_changed_clocks = true;
            }
            FaultKind::Add => return Ok(self.add_member(node)),
            FaultKind::Remove => {
                let delays = ListDelays { informed_nodes: set, late_ms: for_ms };
                return Ok(self.remove_member(node, delays));
            }
            // The fault does not apply to the current state of the node.
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Ends a fault.
    pub(super) fn end_fault(&mut self, fault: Fault) {
        // Some simulated faults last for a while, such as a partition or a full disk. This one ends
        // now, unless the repair at the end of the run has already ended all faults.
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
                    self.queue.push(self.run.now_us + 1, Event::Deliver(packet));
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
        // Some bugs appear only if a node crashes again soon after its restart. The amount of a
        // simulated crash is the time between the restart and a second crash, in microseconds. It
        // is 0 if there is only one crash.
        if fault.amount <= 0 {
            return;
        }
        let restart_us = self.run.now_us + fault.for_ms * 1_000;
        let second_crash_us = restart_us + fault.amount.unsigned_abs();

        // The restart increases the generation, and the crash applies to the new process.
        let generation = self.hosts[usize::from(fault.node)].generation + 1;
        let second_fault = Fault { amount: 0, ..fault };
        let event = Event::Crash { host: fault.node, generation, fault: second_fault };
        self.queue.push(second_crash_us, event);
    }

    /// Crashes all nodes at once. They restart at different times.
    fn crash_all(&mut self, seed: u64, down_us: u64) {
        for index in 0..u8::try_from(self.hosts.len()).expect("few nodes") {
            // The crash seed decides which unsynced data of the node survives.
            let mut rng = Rng::of(seed, u64::from(index));
            let crash_seed = rng.next();
            let restart_delay_us = down_us + rng.below(RESTART_DIFFERENCE_US);
            self.crash(index, crash_seed, Some(restart_delay_us));
        }
    }

    /// Restarts a node with an empty disk, as the same member or as a new one.
    ///
    /// The lowest bit of the seed decides whether the member is new. With the next bit, a later
    /// fault can restore the lost data.
    fn lose_disk(&mut self, index: u8, seed: u64, down_us: u64) {
        // The disk of a simulated node is lost. Two bits of the random seed are decisions: whether
        // a new member replaces the old one, and whether a later fault can restore the lost data.
        let is_replacement_drawn = seed & 1 == 1;
        let has_backup = seed & 2 == 2;
        let host = &mut self.hosts[usize::from(index)];
        if has_backup && let Some(replica) = host.replica(ReplicaKind::Durable) {
            let (_, snapshot) = replica.snapshot();
            host.old_snapshot = Some(snapshot);
        }
        self.crash(index, seed, None);
        self.record_lost_state(ReplicaKind::Durable, index);

        // The checks require that the timestamps of a member's writes always grow. Without its
        // disk, the member may use earlier ones again.
        let old_member = self.hosts[usize::from(index)].member();
        for write_log in &mut self.write_logs {
            write_log.forget_last_stamp(old_member);
        }

        // Only a node on the list of members can be replaced. A new member has a new id.
        let is_replaced = is_replacement_drawn && self.listed_nodes.contains(&index);
        let host = &mut self.hosts[usize::from(index)];
        if is_replaced {
            host.replace_member();
            let new_member = host.member();
            self.replace_in_list(old_member, new_member);
        } else {
            host.replace_disk();
        }
        self.schedule_start(index, down_us);
    }

    /// Moves a wall clock. If the fault has a duration, the clock is corrected afterwards.
    fn step_clock(&mut self, fault: Fault) {
        let Fault { node, for_ms, amount, .. } = fault;
        self.hosts[usize::from(node)].clock.step(amount);
        self.has_changed_clocks = true;
        if for_ms > 0 {
            let at_us = self.run.now_us + for_ms * 1_000;
            self.queue.push(at_us, Event::CorrectClock { host: node, by_ms: -amount });
        }
    }

    /// Undoes the jump of a wall clock.
    pub(super) fn correct_clock(&mut self, index: u8, by_ms: i64) {
        // The final repair has already set all clocks.
        if !self.run.is_healed {
            self.hosts[usize::from(index)].clock.step(by_ms);
        }
    }

    /// Gives a wall clock a small random error at the beginning of the run.
    pub(super) fn set_initial_clock_error(&mut self, index: u8) {
        let subject = Subject::Start { node: index, n: 0 };
        let error_max_ms = self.run.plan.clock_bound_ms / CLOCK_BOUND_PART;
        let drawn_ms = self.run.rng_for(subject).between(0, 2 * error_max_ms);
        let error_ms = drawn_ms.cast_signed() - error_max_ms.cast_signed();
        self.hosts[usize::from(index)].clock.step(error_ms);
    }
}

/// Makes some partitions and pauses last longer, and changes some clock jumps with
/// [`enlarge_clock_step`].
fn prolong_fault(fault: Fault, rng: &mut Rng) -> Fault {
    // The simulator disturbs a cluster with random faults. CRDT replicas work without a majority of
    // the nodes, so they must tolerate especially long partitions and pauses.
    match fault.kind {
        FaultKind::Partition
        | FaultKind::OneWay
        | FaultKind::Bridge
        | FaultKind::Clog
        | FaultKind::Pause
            if rng.chance(PROLONGED_PER_MILLION) =>
        {
            let factor = rng.between(PROLONGATION_MIN, PROLONGATION_MAX);
            fault.lasting(fault.for_ms * factor)
        }
        FaultKind::ClockStep => enlarge_clock_step(fault, rng),
        _ => fault,
    }
}

/// Enlarges some clock jumps to up to half a day, and lets most jumps end after a few seconds.
pub(super) fn enlarge_clock_step(fault: Fault, rng: &mut Rng) -> Fault {
    // The amount is the error of the clock in milliseconds, and the duration the time in
    // milliseconds after which the clock is corrected.
    let factor = rng.pick(&CLOCK_STEP_FACTORS);
    let fault = fault.by(fault.amount * factor);
    if rng.chance(CORRECTED_STEPS_PER_MILLION) {
        fault.lasting(rng.between(CORRECTED_AFTER_MS_MIN, CORRECTED_AFTER_MS_MAX))
    } else {
        fault
    }
}

/// Draws a fault for one message, or None.
///
/// A few messages are delayed for very long, by up to `delay_max_us` microseconds. A fault with a
/// duration also crashes the sender, which restarts before the message arrives.
pub(super) fn draw_message_fault(rates: &Rates, delay_max_us: u64, rng: &mut Rng) -> Option<Fault> {
    // The simulator loses, duplicates or delays some of the messages between nodes. The factor 1
    // keeps the usual rates of these faults.
    let rate_factor = 1;
    let mut fault = draw_message(rates, rate_factor, rng)?;

    // Some messages arrive so late that the receiver has long forgotten their context. The amount
    // of the fault is the delay in microseconds.
    let has_long_delay = fault.kind != FaultKind::Drop && rng.chance(LONG_DELAYS_PER_MILLION);
    let delay_factor = rng.pick(&LONG_DELAY_FACTORS);
    if has_long_delay {
        fault.amount = (fault.amount * delay_factor).min(delay_max_us.cast_signed());
    }

    // In rare cases, the sender also crashes right after it has sent the message. A delayed message
    // uses only the amount of its fault. The other two fields are free to describe the crash: the
    // seed that decides which unsynced data survives, and the time until the restart. Later,
    // `sender_crash` reads them.
    if fault.kind == FaultKind::Reorder && rng.chance(SENDER_CRASHES_PER_MILLION) {
        let crash_seed = rng.next();
        let down_ms = rng.pick(&SENDER_DOWN_MS);
        fault.set = crash_seed;
        fault.for_ms = down_ms;
    }
    Some(fault)
}

/// Returns the crash of the sender that belongs to a fault of a message, or None.
///
/// In rare cases, a node crashes right after it has sent a delayed message. The fault of the
/// message then also contains the parameters of the crash.
pub(super) fn sender_crash(message_fault: Fault) -> Option<Fault> {
    // Faults of messages have no duration. If there is one, it is the time until the sender
    // restarts.
    let has_crash = message_fault.for_ms > 0;
    has_crash.then_some(Fault { kind: FaultKind::Crash, ..message_fault })
}

/// The initial error of a clock is at most the clock bound divided by this number. The clock bound
/// is the difference between two clocks that the cluster tolerates.
const CLOCK_BOUND_PART: u64 = 16;
/// Greatest time between the restarts of two nodes after a crash of all nodes, in microseconds.
const RESTART_DIFFERENCE_US: u64 = 500_000;
/// Probability that a partition or a pause lasts longer than usual, per million.
const PROLONGED_PER_MILLION: u32 = 300_000;
/// Smallest factor by which a partition or a pause lasts longer than usual.
const PROLONGATION_MIN: u64 = 3;
/// Greatest factor by which a partition or a pause lasts longer than usual.
const PROLONGATION_MAX: u64 = 10;
/// Factors for the size of a clock's jump. The simulator picks one at random, so that one in three
/// jumps is larger than usual.
const CLOCK_STEP_FACTORS: [i64; 3] = [1, 1, 12];
/// Probability that a clock that has jumped is corrected later, per million.
const CORRECTED_STEPS_PER_MILLION: u32 = 800_000;
/// Shortest time until a clock that has jumped is corrected, in milliseconds.
const CORRECTED_AFTER_MS_MIN: u64 = 200;
/// Longest time until a clock that has jumped is corrected, in milliseconds.
const CORRECTED_AFTER_MS_MAX: u64 = 8_000;
/// Probability that a delayed or duplicated message arrives especially late, per million.
const LONG_DELAYS_PER_MILLION: u32 = 100_000;
/// Possible factors for the delay of a message that arrives especially late.
const LONG_DELAY_FACTORS: [i64; 3] = [20, 60, 600];
/// Probability that the sender of a delayed message crashes after sending it, per million.
const SENDER_CRASHES_PER_MILLION: u32 = 20_000;
/// Possible times until a node restarts that has crashed right after sending a message, in
/// milliseconds.
const SENDER_DOWN_MS: [u64; 3] = [10, 20, 50];
