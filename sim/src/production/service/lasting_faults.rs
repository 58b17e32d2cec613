//! Faults that break a node only in part, or that never end.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::Cluster;
use crate::production::proxy::{Link, OPERATOR};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process ends, and nobody starts it again.
    Ends,
    /// The process stands still. Its connections stay open.
    Freezes,
    /// The process stands still for seconds, again and again.
    PausesOften,
    /// No operation of the disks ever ends.
    DiskHangs,
    /// Each operation of the disks takes up to several seconds.
    DiskIsSlow,
    /// Some links of the node carry nothing.
    IsCutOff,
    /// Some links of the node lose the packets above a size, as with a wrong MTU.
    LosesLongPackets,
    /// Single connections of the node go silent for good, while the others work.
    ConnectionsStall,
}

impl Fault {
    const fn description(self) -> &'static str {
        match self {
            Self::Ends => "ends for good",
            Self::Freezes => "stands still for good",
            Self::PausesOften => "pauses again and again",
            Self::DiskHangs => "has disks that hang for good",
            Self::DiskIsSlow => "has slow disks for good",
            Self::IsCutOff => "loses all packets on some links for good",
            Self::LosesLongPackets => "loses long packets on some links for good",
            Self::ConnectionsStall => "loses single connections again and again",
        }
    }
}

/// Direction in which the links of a node are broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Outward,
    Inward,
    Both,
}

/// Extent of a fault of links.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// True if the fault separates the node from only one other node.
    pub has_one_peer: bool,
    /// True if it also breaks the links between the node and the clients.
    pub concerns_clients: bool,
}

/// The faults to choose from. Only faults of links use the direction.
pub const CASES: [(Fault, Direction); 10] = [
    (Fault::LosesLongPackets, Direction::Outward),
    (Fault::DiskHangs, Direction::Both),
    (Fault::ConnectionsStall, Direction::Both),
    (Fault::LosesLongPackets, Direction::Inward),
    (Fault::DiskIsSlow, Direction::Both),
    (Fault::IsCutOff, Direction::Outward),
    (Fault::LosesLongPackets, Direction::Both),
    (Fault::PausesOften, Direction::Both),
    (Fault::IsCutOff, Direction::Inward),
    (Fault::Freezes, Direction::Both),
];

/// Faults that other scenarios know well, and that only further victims get.
pub const PLAIN_CASES: [(Fault, Direction); 2] =
    [(Fault::Ends, Direction::Both), (Fault::IsCutOff, Direction::Both)];

/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(86_400);

/// A node with a lasting fault.
pub struct Victim {
    pub node: u8,
    pub fault: Fault,
    /// True if the fault separates the node from only one other node.
    pub has_one_peer: bool,
    /// Links that lose all packets, or the long ones.
    broken_links: BTreeSet<Link>,
}

impl Victim {
    /// Chooses the details of a node's fault, without beginning it.
    pub fn draw(
        cluster: &mut Cluster,
        node: u8,
        case: (Fault, Direction),
        Reach { has_one_peer, concerns_clients }: Reach,
    ) -> Self {
        let (fault, direction) = case;
        let mut victim = Self { node, fault, has_one_peer: false, broken_links: BTreeSet::new() };
        if !matches!(fault, Fault::IsCutOff | Fault::LosesLongPackets) {
            return victim;
        }

        // A broken interface concerns all peers, and a broken route only one.
        let mut peers = cluster.running();
        peers.retain(|peer| *peer != node);
        if has_one_peer {
            victim.has_one_peer = true;
            peers = vec![cluster.rng.pick(&peers)];
        }
        if concerns_clients {
            peers.push(OPERATOR);
        }
        let is_outward = direction != Direction::Inward;
        let is_inward = direction != Direction::Outward;
        for peer in peers {
            let outward = Link { from: node, to: peer };
            victim.broken_links.extend(is_outward.then_some(outward));
            victim.broken_links.extend(is_inward.then_some(outward.reversed()));
        }
        victim
    }

    pub async fn begin(&self, cluster: &mut Cluster) {
        let name = |end: u8| if end == OPERATOR { "clients".into() } else { format!("n{end}") };
        let names = self
            .broken_links
            .iter()
            .map(|link| format!("{} to {}", name(link.from), name(link.to)));
        let links = Vec::from_iter(names).join(", ");
        let description = self.fault.description();
        cluster.journal.note(None, &format!("fault: n{} {description}", self.node));
        match self.fault {
            Fault::Ends => cluster.stop(self.node, false).await,
            Fault::Freezes => cluster.set_paused(self.node, true),
            Fault::DiskHangs => cluster.set_disk_delay(self.node, FOR_EVER),
            Fault::DiskIsSlow => {
                let delay = Duration::from_millis(cluster.rng.between(500, 5_500));
                cluster.set_disk_delay(self.node, delay);
            }
            Fault::IsCutOff | Fault::LosesLongPackets => {
                let bytes = match self.fault {
                    Fault::IsCutOff => 0,
                    _ => cluster.rng.pick(&[1_000, 1_300]),
                };
                let text = format!("loses all packets above {bytes} bytes from {links}");
                cluster.journal.note(Some(self.node), &text);
                for link in &self.broken_links {
                    cluster.proxy.limit_packets(*link, bytes);
                }
            }
            Fault::PausesOften | Fault::ConnectionsStall => self.go_on(cluster),
        }
    }

    /// Lets a fault strike again that consists of many events. Called about once a second.
    pub fn go_on(&self, cluster: &mut Cluster) {
        if self.fault == Fault::PausesOften && cluster.rng.percent(50) {
            let runs = cluster.running().contains(&self.node);
            cluster.set_paused(self.node, runs);
        }
        if self.fault == Fault::ConnectionsStall && cluster.rng.percent(50) {
            let choice = cluster.rng.next();
            let Some(link) = cluster.proxy.silence_one_connection(self.node, choice) else {
                return;
            };
            let text = match link.from {
                OPERATOR => "one connection of a client goes silent".to_owned(),
                from => format!("one connection from n{from} to n{} goes silent", link.to),
            };
            cluster.journal.note(Some(self.node), &text);
        }
    }

    /// Returns true if the fault leaves the process and the disks of the node alone.
    pub const fn has_working_machine(&self) -> bool {
        matches!(self.fault, Fault::IsCutOff | Fault::LosesLongPackets | Fault::ConnectionsStall)
    }

    /// Returns true if the fault loses packets between two nodes, or between a node and the clients.
    pub fn separates(&self, one: u8, other: u8) -> bool {
        let link = Link { from: one, to: other };
        self.broken_links.contains(&link) || self.broken_links.contains(&link.reversed())
    }
}
