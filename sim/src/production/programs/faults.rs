//! The effects of faults on programs and their computers.
//!
//! A fault excuses failed calls only where the manual does. For example, a sole node may change its
//! process at any time, and a paused process without the folder disturbs nobody else.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;

use super::computers::REMOTE;
use super::program::SECOND;
use super::state::{Kind, Shared};
use crate::production::event_log::EventKind;
use crate::production::faults::FaultKind;
use crate::production::meetings::StoreKind;
use crate::production::proxy::Link;
use crate::production::runtime::now;
use crate::production::schedule::Fault;
use crate::rng::Rng;

/// Longer than any run.
const FOR_GOOD: Duration = Duration::from_hours(24);

pub(super) struct Faults {
    shared: Arc<Shared>,
    /// End of each fault of a computer.
    ends: BTreeMap<(FaultKind, u8), Duration>,
}

impl Faults {
    pub fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), ends: BTreeMap::new() }
    }

    pub fn begin(&mut self, fault: Fault) {
        use FaultKind as F;
        let (Fault { kind, host: computer, .. }, mut rng) = (fault, Rng::new(fault.seed));
        let needs_cluster =
            matches!(kind, F::Partition | F::CutConnections | F::SilenceConnections | F::ClockJump);
        let seat = self.pick_seat(computer, rng.chance(600_000), &mut rng);
        if computer > REMOTE || ((needs_cluster || computer > 0) && !self.shared.is_cluster()) {
            return;
        }
        // The longest faults outlast the timeout of a call.
        let (shortest_ms, longest_ms) = rng.pick(&[(1, 300), (300, 5_000), (5_000, 9_000)]);
        let mut length = Duration::from_millis(rng.between(shortest_ms, longest_ms));
        if matches!(kind, F::KillProcess | F::CloseNode | F::Pause) {
            let Some(seat) = seat else { return };
            let time =
                if kind == F::CloseNode { String::new() } else { format!(" for {length:?}") };
            self.record(
                fault,
                length * u32::from(kind == F::Pause),
                &format!(" of program {seat}{time}"),
            );
            return match kind {
                F::KillProcess => self.kill(seat, length),
                F::Pause => self.pause(seat, length),
                _ => self.shared.lock().seat(seat).keeps_open = None,
            };
        }

        match kind {
            F::Sleep => length *= rng.pick(&[1, 1, 1_000]),
            F::HangDisk => length = Duration::from_millis(rng.between(6_000, 8_000)),
            F::RemoveLockFile | F::CutConnections | F::SilenceConnections => {
                length = Duration::ZERO
            }
            _ => {}
        }
        let host = match (kind, self.shared.computers.kernel().wrong_clock) {
            (F::SilenceConnections, _) => REMOTE,
            (F::ClockJump, Some((only, _))) => only,
            _ => computer,
        };
        let time = if length.is_zero() { String::new() } else { format!(" for {length:?}") };
        self.record(Fault { host, ..fault }, length * u32::from(kind != F::Sleep), &time);
        // A full store excuses only its own error.
        if kind != F::FullStore {
            self.hit(kind, host, length, &mut rng);
        }
    }

    fn hit(&mut self, kind: FaultKind, computer: u8, mut length: Duration, rng: &mut Rng) {
        use FaultKind as F;
        let computers = &self.shared.computers;
        let files = computers.files(computer);
        match kind {
            F::Crash => self.cut_power(computer, length),
            F::Sleep => computers.kernel().slept += std::mem::take(&mut length),
            F::FullDisk => files.lock().is_full = true,
            F::SlowDisk => _ = self.shared.lock().disk_delays.insert(computer, length / 30),
            // Only the operations that begin in the next second hang.
            F::HangDisk => {
                self.shared.excuse(length + SECOND, |_| true);
                self.shared
                    .lock()
                    .disk_delays
                    .insert(computer, std::mem::replace(&mut length, SECOND));
            }
            F::ClockJump => {
                computers.kernel().wrong_clock = Some((computer, Duration::from_hours(1)));
                self.shared.lock().ledger.had_wrong_clock = true;
            }
            F::RaftSyncError => files.lock().failing_syncs = rng.pick(&[1, 1, u64::MAX]),
            F::CrashInRaftWrite | F::DiskError => {
                for disk in files.lock().disks() {
                    if rng.chance(700_000) {
                        disk.stop_after(disk.operations() + rng.below(8));
                    }
                }
            }
            F::RemoveLockFile => {
                let folder = files.open(rng.pick(&["/data/_sys/raft", "/data/_sys/kvcrdt"]));
                _ = folder.and_then(|folder| folder.unlink_at("lock"));
            }
            F::CutConnections => computers.proxy.cut(links_of(computer)),
            F::SilenceConnections => computers.proxy.silence(REMOTE),
            _ => {}
        }
        self.shared.excuse(length, |_| true);
        self.ends.insert((kind, computer), now() + length);
        self.block_links();
    }

    /// Begins faults that never end, and that all other programs have to outlast.
    pub fn begin_lasting(&mut self, rng: &mut Rng) {
        let log = |computer, text: &str| {
            self.shared.lock().event_log.add(
                Some(computer),
                EventKind::Major,
                format_args!("fault: {text} for good"),
            );
        };
        if self.shared.is_cluster() {
            let computer = rng.pick(&[0, 1, 2]);
            log(computer, "partition");
            self.shared.excuse(Duration::ZERO, |_| true);
            self.shared.excuse(FOR_GOOD, |seat| seat.computer == computer);
            self.ends.insert((FaultKind::Partition, computer), FOR_GOOD);
            self.block_links();
        } else if let Some(seat) = self.pick_seat(0, false, rng).filter(|it| !self.is_needed(*it)) {
            log(0, &format!("pause program {seat}"));
            self.pause(seat, FOR_GOOD);
        }
    }

    /// Closes the worker that runs a sole node, while a reader is paused. Returns false without such a worker.
    pub fn close_beside_a_pause(&self) -> bool {
        let kind = |seat| self.shared.lock().seat(seat).kind;
        let holder = self
            .seats_of(0)
            .into_iter()
            .find(|it| self.has_folder(*it) && kind(*it) == Kind::Worker);
        let Some(holder) = holder.filter(|_| !self.shared.is_cluster()) else { return false };
        for seat in self.seats_of(0).into_iter().filter(|it| kind(*it) == Kind::Reader) {
            if self.shared.lock().seat(seat).paused_until.is_none() {
                let text = format_args!("fault: pause of program {seat} for 2s");
                self.shared.lock().event_log.add(Some(0), EventKind::Major, text);
                self.pause(seat, 2 * SECOND);
            }
        }
        self.shared.lock().seat(holder).keeps_open = None;
        true
    }

    /// Ends the faults whose time is over.
    pub fn end_due(&mut self) {
        for ((kind, computer), _) in
            Vec::from_iter(self.ends.extract_if(.., |_, end| *end <= now()))
        {
            let mut files = self.shared.computers.files(computer).lock();
            match kind {
                FaultKind::FullDisk => files.is_full = false,
                FaultKind::ClockJump => {
                    self.shared.computers.kernel().wrong_clock = Some((computer, Duration::ZERO))
                }
                FaultKind::SlowDisk | FaultKind::HangDisk => {
                    _ = self.shared.lock().disk_delays.remove(&computer)
                }
                FaultKind::Partition => self.block_links(),
                FaultKind::RaftSyncError => files.failing_syncs = 0,
                FaultKind::DiskError => files.disks().into_iter().for_each(|it| it.end_faults()),
                _ => {}
            }
            if kind == FaultKind::CrashInRaftWrite {
                drop(files);
                self.cut_power(computer, Duration::ZERO);
            }
        }
        for seat in &mut self.shared.lock().seats {
            if let Some((_, process)) =
                seat.paused_until.take_if(|end| *end <= now()).zip(seat.process)
            {
                Handle::current().resume(process);
            }
        }
    }

    /// Kills the programs of a computer, and removes its data folder.
    pub fn erase(&self, computer: u8, downtime: Duration) {
        self.seats_of(computer).into_iter().for_each(|seat| self.kill(seat, downtime));
        _ = self.shared.computers.files(computer).open("/").and_then(|it| it.unlink_at("data"));
        let state = &mut *self.shared.lock();
        state.event_log.add(Some(computer), EventKind::Major, format_args!("loses its folder"));
        for ((store, seat, _), writes) in &mut state.own_writes {
            if *store != StoreKind::Raft && state.seats[usize::from(*seat)].computer == computer {
                writes.iter_mut().for_each(|it| _ = it.has_happened.take_if(|it| *it));
            }
        }
    }

    fn cut_power(&self, computer: u8, downtime: Duration) {
        self.seats_of(computer).into_iter().for_each(|seat| self.kill(seat, downtime));
        self.shared.computers.kernel().ends.clear();
        let mut state = self.shared.lock();
        state.event_log.add(Some(computer), EventKind::Major, format_args!("loses power"));
        self.shared.computers.files(computer).lock().lose_power(state.rng.next());
    }

    fn kill(&self, seat: u8, downtime: Duration) {
        if self.shared.is_cluster() || self.shared.lock().seat(seat).kind == Kind::Server {
            self.shared.excuse(downtime, |_| true);
        }
        let mut state = self.shared.lock();
        state.last_crash = now();
        let seat = state.seat(seat);
        (seat.starts_at, seat.paused_until) = (now() + downtime, None);
        seat.process.take().map(|process| self.shared.computers.kill(process));
    }

    fn pause(&self, seat: u8, length: Duration) {
        let (is_needed, process) = (self.is_needed(seat), self.shared.lock().seat(seat).process);
        self.shared.excuse(length, |it| is_needed || it.process == process);
        self.shared.lock().seat(seat).paused_until = Some(now() + length);
        process.inspect(|process| Handle::current().pause(*process));
    }

    /// Returns true if other programs may depend on this one.
    fn is_needed(&self, seat: u8) -> bool {
        self.shared.is_cluster()
            || self.has_folder(seat)
            || self.shared.lock().seat(seat).kind == Kind::Server
    }

    pub fn has_folder(&self, seat: u8) -> bool {
        let seat = &self.shared.lock().seats[usize::from(seat)];
        seat.process
            .is_some_and(|it| self.shared.computers.files(seat.computer).lock().has_lock(it))
    }

    fn pick_seat(&self, computer: u8, prefers_holder: bool, rng: &mut Rng) -> Option<u8> {
        let seats = self.seats_of(computer);
        let holder = seats.iter().copied().find(|seat| prefers_holder && self.has_folder(*seat));
        holder.or(seats.get(rng.next() as usize % seats.len().max(1)).copied())
    }

    /// Returns the seats of the programs that run on a computer.
    fn seats_of(&self, computer: u8) -> Vec<u8> {
        let seats = &self.shared.lock().seats;
        (0..)
            .zip(seats)
            .filter(|(_, it)| it.computer == computer && it.process.is_some())
            .map(|it| it.0)
            .collect()
    }

    fn block_links(&self) {
        let isolated = self.ends.keys().filter(|(kind, _)| *kind == FaultKind::Partition);
        self.shared
            .computers
            .proxy
            .set_blocked_links(isolated.flat_map(|it| links_of(it.1)).collect());
    }

    fn record(&self, fault: Fault, length: Duration, details: &str) {
        self.announce(fault, details);
        let mut state = self.shared.lock();
        let end = state.fault_ends.entry(fault.kind).or_default();
        *end = (now() + length).max(*end);
    }

    /// Adds a fault to the schedule and the report. No call has met it yet.
    pub fn announce(&self, fault: Fault, details: &str) {
        let mut state = self.shared.lock();
        state.faults.push(fault);
        let text = format_args!("fault: {}{details}", fault.kind.as_str());
        state.event_log.add(Some(fault.host), EventKind::Major, text);
    }
}

pub(super) fn links_of(computer: u8) -> BTreeSet<Link> {
    (0..=REMOTE).map(|to| Link { from: computer, to }).flat_map(|it| [it, it.reversed()]).collect()
}
