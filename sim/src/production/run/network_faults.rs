//! Injects the faults of the network: partitions, blocked hosts and broken connections.
//!
//! The proxy blocks and closes the connections between two endpoints. The simulated network itself
//! blocks the traffic of a whole process.

use std::collections::BTreeSet;

use madsim::net::NetSim;
use madsim::task::NodeId as ProcessId;

use super::{FaultKind, Run, ScheduledEvent};
use crate::production::proxy::{Endpoint, Link, endpoint_name};

/// Shortest and longest duration of a network partition, in milliseconds.
const PARTITION_MS: (u64, u64) = (200, 6_000);
/// Shortest and longest duration of a blackout, in milliseconds.
const BLACKOUT_MS: (u64, u64) = (21_000, 26_000);
/// Shortest and longest time for which long packets get lost, in milliseconds.
const LONG_PACKETS_MS: (u64, u64) = (2_000, 12_000);
/// Chance that a network partition closes the affected connections, in parts per million.
/// Otherwise, the connections stay open and their data is delayed.
const CLOSING_PARTITION_CHANCE: u32 = 500_000;
/// Shortest and longest time for which the traffic of a host or client is blocked, in milliseconds.
const BLOCKED_TRAFFIC_MS: (u64, u64) = (200, 3_000);
/// Upper bound for the random number of bytes that a connection still carries before an injected
/// fault closes it.
const TRUNCATE_AFTER_BYTES_MAX: u64 = 600;
/// Probability of 50 %, in parts per million.
const EVEN_CHANCE: u32 = 500_000;

impl Run {
    /// Disconnects two groups of hosts and clients for a while, in both directions or in one.
    pub(super) fn begin_partition(&mut self, kind: FaultKind) {
        let (group, others) = self.split_endpoints_randomly();
        if group.is_empty() || others.is_empty() {
            return;
        }
        let duration_ms = self.random_duration_ms(PARTITION_MS);
        let closes_connections = self.rng.chance(CLOSING_PARTITION_CHANCE);
        let details = describe_partition(kind, &group, duration_ms, closes_connections);
        self.shared.lock().record_fault(kind, None, &details);

        // A one-way partition affects only the links that lead out of the group.
        let mut links = links_between(&group, &others);
        if kind != FaultKind::OneWayPartition {
            links.extend(links_between(&others, &group));
        }
        if closes_connections {
            self.proxy.cut(links.clone());
        }

        self.block_links(links, duration_ms);
    }

    /// Cuts one host or client off, and leaves its connections open until they time out.
    pub(super) fn begin_blackout(&mut self) {
        let (endpoint, _) = self.random_endpoint();
        let others: Vec<_> = self.endpoints().into_iter().map(|(other, _)| other).collect();
        let duration_ms = self.random_duration_ms(BLACKOUT_MS);
        let details = format!("of {} for {duration_ms} ms", endpoint_name(endpoint));
        self.record_fault(FaultKind::Blackout, endpoint, &details);
        let links = &links_between(&[endpoint], &others) | &links_between(&others, &[endpoint]);
        self.block_links(links, duration_ms);
    }

    /// Holds back all that the hosts send to the remote clients, and then cuts these connections.
    pub(super) fn lose_responses(&mut self, duration_ms: u64) {
        let clients: Vec<_> = self.shared.lock().remote_clients.iter().map(|it| it.0).collect();
        let links = links_between(&self.host_indexes().collect::<Vec<_>>(), &clients);
        self.schedule(duration_ms - 100, ScheduledEvent::CutPartition(self.partition_count));
        self.block_links(links, duration_ms);
    }

    fn block_links(&mut self, links: BTreeSet<Link>, duration_ms: u64) {
        // Partitions can overlap, so each gets its own id.
        let partition_id = self.partition_count;
        self.partition_count += 1;
        self.blocked_links.insert(partition_id, links);
        self.update_blocked_links();
        self.schedule(duration_ms, ScheduledEvent::EndPartition(partition_id));
    }

    /// Splits all hosts and remote clients into two groups, either of which may be empty.
    fn split_endpoints_randomly(&mut self) -> (Vec<Endpoint>, Vec<Endpoint>) {
        // An endpoint is a small number, so one random u64 holds a coin flip for each endpoint. For
        // example, endpoint 3 goes into the first group if bit 3 is set.
        let random_bits = self.rng.next();
        let endpoints = self.endpoints().into_iter().map(|(endpoint, _process)| endpoint);
        endpoints.partition(|endpoint| random_bits & (1 << endpoint) != 0)
    }

    pub(super) fn end_partition(&mut self, partition_id: u64) {
        self.blocked_links.remove(&partition_id);
        self.update_blocked_links();
    }

    /// Makes the proxy block exactly the links that the current partitions disconnect.
    fn update_blocked_links(&self) {
        self.proxy.set_blocked_links(self.blocked_links.values().flatten().copied().collect());
    }

    /// Blocks the incoming, the outgoing or all traffic of a random host or client for a while.
    pub(super) fn block_traffic(&mut self) {
        let direction = self.rng.pick(&["incoming", "outgoing", "all"]);
        let duration_ms = self.random_duration_ms(BLOCKED_TRAFFIC_MS);
        let (endpoint, process) = self.random_endpoint();

        let name = endpoint_name(endpoint);
        let details = format!("{direction} traffic of {name} for {duration_ms} ms");
        self.shared.lock().record_fault(FaultKind::BlockTraffic, Some(endpoint), &details);

        // The simulated network calls a process a "node", and blocking its traffic "clogging".
        match direction {
            "incoming" => NetSim::current().clog_node_in(process),
            "outgoing" => NetSim::current().clog_node_out(process),
            _ => NetSim::current().clog_node(process),
        }
        self.schedule(duration_ms, ScheduledEvent::UnblockTraffic(process));
    }

    /// Breaks connections between a host and a random peer.
    ///
    /// Depending on `kind`, all their connections close now, or one closes after some more bytes.
    pub(super) fn break_connections(&mut self, kind: FaultKind, host: Endpoint) {
        // Pick a random peer and a random direction. A host has no connection to itself.
        let (peer, _peer_process) = self.random_endpoint();
        if peer == host {
            return;
        }
        let byte_limit = self.rng.below(TRUNCATE_AFTER_BYTES_MAX); // Only a truncation uses this.
        let outgoing = Link { from: host, to: peer };
        let link = if self.rng.chance(EVEN_CHANCE) { outgoing } else { outgoing.reversed() };
        let (from, to) = (endpoint_name(link.from), endpoint_name(link.to));

        if kind == FaultKind::CutConnections {
            // A cut closes all connections between the two right now, in both directions.
            self.record_fault(kind, host, &format!("the connections between {from} and {to}"));
            self.proxy.cut([link, link.reversed()].into());
        } else {
            // A truncation lets some more bytes pass, and then closes one connection mid-stream.
            debug_assert_eq!(kind, FaultKind::TruncateConnection);
            let details = format!("a connection from {from} to {to} after {byte_limit} bytes");
            self.record_fault(kind, host, &details);
            self.proxy.truncate_after(link, byte_limit.try_into().expect("the limit is small"));
        }
    }

    /// Makes the links between a host and all other hosts lose long packets, in one or both directions.
    pub(super) fn lose_long_packets(&mut self, host: Endpoint) {
        // A leader gives way only if its entries get lost, so it is the more interesting target.
        let leader = self.shared.lock().leader;
        let host = leader.filter(|_| self.rng.percent(50)).unwrap_or(host);
        let direction = self.rng.pick(&["incoming", "outgoing", "all"]);
        // The values of this scenario are small, and so are the limits. A handshake still passes.
        let bytes = self.rng.pick(&[150, 200, 400]);
        let duration_ms = self.random_duration_ms(LONG_PACKETS_MS);
        let details = format!("{direction} packets above {bytes} bytes for {duration_ms} ms");
        self.record_fault(FaultKind::LoseLongPackets, host, &details);

        for other in self.host_indexes() {
            let outgoing = Link { from: host, to: other };
            if direction != "incoming" {
                self.proxy.limit_packets(outgoing, bytes);
            }
            if direction != "outgoing" {
                self.proxy.limit_packets(outgoing.reversed(), bytes);
            }
        }
        self.schedule(duration_ms, ScheduledEvent::PassLongPackets);
    }

    /// Silences one connection of a host for good. Whoever has opened it must open another one.
    pub(super) fn stall_connection(&mut self, host: Endpoint) {
        let Some(link) = self.proxy.silence_one_connection(host, self.rng.next()) else { return };
        let details = format!(
            "of a connection from {} to {}",
            endpoint_name(link.from),
            endpoint_name(link.to)
        );
        self.record_fault(FaultKind::StallConnection, host, &details);
    }

    /// Returns true while a partition lasts, or some traffic of a host or client is blocked.
    pub(super) fn has_network_fault(&self) -> bool {
        let has_partition = !self.blocked_links.is_empty();

        // Traffic stays blocked until the scheduled event that unblocks it.
        let mut events = self.scheduled_events.values();
        let has_blocked_traffic = events.any(|event| {
            matches!(event, ScheduledEvent::UnblockTraffic(_) | ScheduledEvent::PassLongPackets)
        });
        has_partition || has_blocked_traffic
    }

    /// Lists all hosts and remote clients, each as its endpoint (network id) and its process id.
    fn endpoints(&self) -> Vec<(Endpoint, ProcessId)> {
        let state = self.shared.lock();
        let hosts = state.hosts.iter().map(|host| (host.index, host.process));
        hosts.chain(state.remote_clients.iter().copied()).collect()
    }

    /// Picks a random host or remote client. Returns its endpoint (network id) and its process id.
    fn random_endpoint(&mut self) -> (Endpoint, ProcessId) {
        let endpoints = self.endpoints();
        self.rng.pick(&endpoints)
    }
}

pub(super) fn unblock_traffic(process: ProcessId) {
    // madsim, the simulated runtime, calls a process a "node" and blocked traffic "clogged".
    NetSim::current().unclog_node(process);
}

/// Returns a text for the log, such as "of n0, n2 from the others for 900 ms; connections close".
fn describe_partition(
    kind: FaultKind,
    group: &[Endpoint],
    duration_ms: u64,
    closes_connections: bool,
) -> String {
    let names: Vec<String> = group.iter().copied().map(endpoint_name).collect();
    let direction = if kind == FaultKind::OneWayPartition { "to" } else { "from" };
    let effect = if closes_connections { "connections close" } else { "connections stay open" };
    format!("of {} {direction} the others for {duration_ms} ms; {effect}", names.join(", "))
}

/// Returns the links from each of the senders to each of the receivers.
fn links_between(senders: &[Endpoint], receivers: &[Endpoint]) -> BTreeSet<Link> {
    let mut links = BTreeSet::new();
    for &from in senders {
        links.extend(receivers.iter().map(|&to| Link { from, to }));
    }
    links
}
