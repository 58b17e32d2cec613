//! Repeats a node's last messages when it returns from a pause, before it hears anything new.
//!
//! Random duplicates come one by one, and long before an election ends. An *echo* repeats a whole
//! conversation to a leader that has been deposed meanwhile, and must not take it for support.

use super::World;
use super::events::{Event, Packet};
use super::run::Injection;
use crate::faults::links::links_between;
use crate::faults::{Fault, FaultKind};

/// Time before the pause whose messages are repeated, in microseconds.
const RECORDING_US: u64 = 500_000;
/// Time after the pause for which the node stays cut off, in milliseconds.
const ALONE_MS: u64 = 100;

pub(super) struct Echo {
    fault: Fault,
    since_us: u64,
    packets: Vec<Packet>,
}

impl Echo {
    pub fn record(&mut self, packet: &Packet) {
        if packet.receiver() == self.fault.node {
            self.packets.push(packet.clone());
        }
    }
}

impl World {
    pub(super) fn begin_echo(&mut self, fault: Fault) -> Injection {
        if self.echo.is_some() || self.hosts.count() == 1 {
            return Injection::Skipped;
        }
        self.echo = Some(Echo { fault, since_us: self.run.now_us, packets: Vec::new() });
        Injection::Done
    }

    /// Takes the node away once its messages are recorded.
    pub(super) fn continue_echo(&mut self) {
        let recorded = self.echo.take_if(|it| it.since_us + RECORDING_US <= self.run.now_us);
        let Some(Echo { fault, packets, .. }) = recorded else { return };
        if !self.hosts[fault.node].is_running() || self.hosts[fault.node].is_paused() {
            return;
        }
        let (node, all) = (1 << fault.node, (1 << self.hosts.count()) - 1);
        let links = links_between(node, all & !node) | links_between(all & !node, node);
        let partition =
            Fault::new(FaultKind::Partition).with_links(links).lasting(fault.for_ms + ALONE_MS);
        self.network.begin_fault(partition);
        self.schedule_end_of(partition);
        self.raft.stability.allow_reads_to_fail_during(partition, self.run.now_us);
        self.pause(fault.node, fault.duration_us(), 0);
        for (after_us, packet) in (fault.duration_us() + 1..).zip(packets) {
            self.run.schedule_after(after_us, Event::Deliver(packet));
        }
    }
}
