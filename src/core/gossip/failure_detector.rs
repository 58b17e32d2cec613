//! Detects which nodes are running, with the protocol SWIM from the crate `foca` (Das, Gupta,
//! Motivala: "SWIM: Scalable weakly-consistent infection-style process group membership protocol",
//! 2002).
//!
//! Each node regularly pings another one. If that node does not answer, other nodes try as well.
//! Then it is suspected, and considered down unless it objects in time. Pings also carry news about
//! other nodes. A running node that learns that it is considered down returns with a new identity
//! (see [`Peer::renewal`]).
//!
//! The result never decides who is a member of the cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foca::{Config, Foca, NoCustomBroadcast, Notification, PeriodicParams, Runtime, Timer};

use super::peer::{Peer, PeerCodec};
use super::random::Random;
use crate::core::crdt::MemberId;
use crate::core::types::limits::{GOSSIP_PACKET_BYTES_MAX, GOSSIP_PEERS_MAX, crossed};

/// Interval in milliseconds at which this node pings another one.
const PING_INTERVAL_MS: u64 = 1_000;

/// Time in milliseconds after which a suspected node is declared down, unless it shows that it is
/// alive.
const SUSPICION_TIMEOUT_MS: u64 = 4_000;

/// Time after which a node that is down is forgotten.
const FORGET_AFTER: Duration = Duration::from_hours(24);

/// Interval in milliseconds at which this node contacts one address to discover other nodes.
const DISCOVERY_INTERVAL_MS: u64 = 10_000;

/// Interval in milliseconds at which an isolated node retries its configured contact addresses.
///
/// A node is isolated while it knows of no other running node.
const ISOLATED_DISCOVERY_INTERVAL_MS: u64 = 500;

/// Last known state of another node: its id, address and metadata, and whether it is running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    /// The node, with the address and metadata that it last published.
    pub peer: Peer,
    /// True if the node is considered running.
    pub is_up: bool,
    /// Time of the last change of `is_up`, on the local monotonic clock in milliseconds.
    pub since_ms: u64,
}

/// Finds out which nodes are running, with the protocol SWIM.
pub(super) struct FailureDetector {
    swim_protocol: Foca<Peer, PeerCodec, Random, NoCustomBroadcast>,
    runtime: SwimRuntime,
    random: Random,
    /// Addresses that this node contacts to discover other nodes.
    contact_addresses: Vec<Arc<str>>,
    discovery_due_ms: u64,
    invalid_packet_count: u64,
}

/// Collects the output of the failure detection library `foca`: timers, packets and node states.
#[derive(Default)]
struct SwimRuntime {
    now_ms: u64,
    /// Pending timers, keyed by deadline in milliseconds and a unique timer id.
    timers: BTreeMap<(u64, u64), Timer<Peer>>,
    last_timer_id: u64,
    /// Packets to send.
    packets: VecDeque<(Peer, Bytes)>,
    /// Last known state of each other node.
    peers: BTreeMap<MemberId, KnownPeer>,
}

impl FailureDetector {
    pub fn new(me: Peer, random_seed: u64) -> Self {
        // The `foca` crate implements SWIM, a protocol that detects failed nodes.
        let mut random = Random::new(random_seed);
        let codec = PeerCodec { own_id: me.id };
        Self {
            swim_protocol: Foca::new(me, swim_config(), random.fork(), codec),
            runtime: SwimRuntime::default(),
            random,
            contact_addresses: Vec::new(),
            discovery_due_ms: 0,
            invalid_packet_count: 0,
        }
    }

    /// Returns this node as other nodes know it.
    pub fn me(&self) -> &Peer {
        self.swim_protocol.identity()
    }

    /// Sets the addresses at which this node looks for other nodes.
    ///
    /// It contacts them regularly, and more often while it knows no running node.
    pub fn set_seeds(&mut self, seeds: impl IntoIterator<Item = Arc<str>>) {
        let own_address = &self.swim_protocol.identity().address;
        self.contact_addresses =
            seeds.into_iter().filter(|seed| seed != own_address && !seed.is_empty()).collect();
    }

    /// Handles a packet from another node.
    pub fn handle(&mut self, packet: &[u8], now_ms: u64) {
        self.runtime.now_ms = now_ms;
        if self.swim_protocol.handle_data(packet, &mut self.runtime).is_err() {
            self.invalid_packet_count += 1;
        }

        // The packet may say that we were declared down. SWIM, our failure detection protocol,
        // then rejoins the cluster and pauses its pings.
        self.resume_pings_if_paused();
    }

    fn resume_pings_if_paused(&mut self) {
        // Any update of the member list makes SWIM resume its pings, so we apply an empty update.
        // If the pings aren't paused, the empty update does no harm.
        let no_updates = std::iter::empty();
        let should_broadcast = false;
        self.swim_protocol
            .apply_many(no_updates, should_broadcast, &mut self.runtime)
            .expect("an empty update cannot fail");
    }

    /// Runs all timers that are due.
    pub fn tick(&mut self, now_ms: u64) {
        // The SWIM protocol detects failed nodes by pinging them. It sets timers for its steps,
        // such as sending the next ping or giving up on a response. Run the timers that are due.
        self.runtime.now_ms = now_ms;
        while let Some(timer) = self.runtime.pop_due_timer() {
            // When SWIM removes a peer that has long been down, we forget our record of it too.
            if let Timer::RemoveDown(peer) = &timer {
                self.runtime.forget(peer);
            }
            // An error only means that one ping was not completed in time. SWIM carries on with
            // the next ping regardless, so we ignore the error.
            _ = self.swim_protocol.handle_timer(timer, &mut self.runtime);
        }

        if now_ms >= self.discovery_due_ms {
            self.discover_nodes();
        }
    }

    /// Returns the next packet to send, and its receiver.
    pub fn poll_transmit(&mut self) -> Option<(Peer, Bytes)> {
        self.runtime.packets.pop_front()
    }

    /// Returns the time at which to call [`FailureDetector::tick`] next, on the
    /// monotonic clock in milliseconds.
    pub fn due_ms(&self) -> u64 {
        match self.runtime.timers.first_key_value() {
            Some(((timer_due_ms, _), _)) => self.discovery_due_ms.min(*timer_due_ms),
            None => self.discovery_due_ms,
        }
    }

    /// Returns the last known state of the other nodes that this node remembers, sorted by id.
    pub fn peers(&self) -> impl Iterator<Item = &KnownPeer> {
        self.runtime.peers.values()
    }

    /// Returns the last known state of a node, or None if this node has not heard of it.
    pub fn known_peer(&self, id: MemberId) -> Option<&KnownPeer> {
        self.runtime.peers.get(&id)
    }

    /// Returns the nodes that are considered down.
    pub fn down_nodes(&self) -> BTreeSet<MemberId> {
        self.peers().filter(|node| !node.is_up).map(|node| node.peer.id).collect()
    }

    pub const fn invalid_packet_count(&self) -> u64 {
        self.invalid_packet_count
    }

    /// Asks one random contact address for its list of nodes, or all if no node is known to be up.
    fn discover_nodes(&mut self) {
        // We normally contact one random address. If we're isolated, we contact all addresses, and
        // repeat that at a shorter interval.
        let is_isolated = !self.peers().any(|node| node.is_up);
        let contact_count = if is_isolated { self.contact_addresses.len() } else { 1 };
        let interval_ms =
            if is_isolated { ISOLATED_DISCOVERY_INTERVAL_MS } else { DISCOVERY_INTERVAL_MS };
        self.discovery_due_ms = self.runtime.now_ms + interval_ms;

        // We announce ourselves, and each contact responds with the nodes that it knows.
        self.random.shuffle(&mut self.contact_addresses);
        for address in self.contact_addresses.iter().take(contact_count) {
            let contact = Peer::from_address(address);
            self.swim_protocol
                .announce(contact, &mut self.runtime)
                .expect("an announcement fits into a packet");
        }
    }
}

impl SwimRuntime {
    /// Removes and returns the earliest timer if it is due.
    fn pop_due_timer(&mut self) -> Option<Timer<Peer>> {
        let earliest = self.timers.first_entry()?;
        let (deadline_ms, _timer_id) = *earliest.key();
        if deadline_ms <= self.now_ms { Some(earliest.remove()) } else { None }
    }

    /// Forgets a node that has been down for a long time, unless it has restarted since.
    fn forget(&mut self, peer: &Peer) {
        let is_down = |node: &KnownPeer| !node.is_up && node.peer == *peer;
        if self.peers.get(&peer.id).is_some_and(is_down) {
            self.peers.remove(&peer.id);
        }
    }

    /// Records that another node was found to be running or down.
    fn record_liveness(&mut self, peer: &Peer, is_up: bool) {
        // The number of remembered nodes is limited, so further ones are ignored.
        if self.peers.len() >= GOSSIP_PEERS_MAX && !self.peers.contains_key(&peer.id) {
            return;
        }

        crossed!(SUSPICION_TIMEOUT_MS, !is_up);
        let node = KnownPeer { peer: peer.clone(), is_up, since_ms: self.now_ms };
        self.peers.insert(peer.id, node);
    }
}

impl Runtime<Peer> for SwimRuntime {
    fn notify(&mut self, notification: Notification<'_, Peer>) {
        match notification {
            Notification::MemberUp(peer) => self.record_liveness(peer, true),
            Notification::MemberDown(peer) => self.record_liveness(peer, false),
            // A peer has restarted or rejoined. It keeps its id, but its other details may change.
            Notification::Rename(_old, updated) => {
                if let Some(known) = self.peers.get_mut(&updated.id) {
                    known.peer = updated.clone();
                }
            }
            _ => {}
        }
    }

    fn send_to(&mut self, to: Peer, packet: &[u8]) {
        self.packets.push_back((to, Bytes::copy_from_slice(packet)));
    }

    fn submit_after(&mut self, timer: Timer<Peer>, delay: Duration) {
        let delay_ms = u64::try_from(delay.as_millis()).expect("timers are short");
        self.last_timer_id += 1;
        self.timers.insert((self.now_ms + delay_ms, self.last_timer_id), timer);
    }
}

/// Returns the settings of SWIM, the protocol that detects failed nodes by pinging them.
///
/// `docs/design/gossip.md` describes the protocol.
fn swim_config() -> Config {
    let non_zero = |count| NonZeroUsize::new(count).expect("the count is not 0");
    Config {
        // A node regularly probes (pings) another one. If no response comes within the round-trip
        // time (rtt), it asks a few other nodes to probe indirectly on its behalf.
        probe_period: Duration::from_millis(PING_INTERVAL_MS),
        probe_rtt: Duration::from_millis(PING_INTERVAL_MS / 3),
        num_indirect_probes: non_zero(3),

        // A node that still doesn't respond is first suspected, then declared down, and finally
        // forgotten. If a node is running although declared down, we notify it so it can rejoin.
        suspect_to_down_after: Duration::from_millis(SUSPICION_TIMEOUT_MS),
        remove_down_after: Some(FORGET_AFTER),
        notify_down_members: true,

        // A node regularly announces itself to a running node, and gets a list of nodes in return.
        periodic_announce: Some(PeriodicParams {
            frequency: Duration::from_secs(20),
            num_members: non_zero(1),
        }),
        // It also announces itself to nodes that it considers down. That is how the two sides of
        // a network partition find each other again.
        periodic_announce_to_down_members: Some(PeriodicParams {
            frequency: Duration::from_secs(5),
            num_members: non_zero(2),
        }),

        // News such as "node 3 is down" travels with the probes, and in extra gossip packets to
        // spread faster. A node transmits each piece of news a limited number of times.
        periodic_gossip: Some(PeriodicParams {
            frequency: Duration::from_millis(500),
            num_members: non_zero(2),
        }),
        max_transmissions: NonZeroU8::new(10).expect("not 0"),
        max_packet_size: non_zero(GOSSIP_PACKET_BYTES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKET_DELAY_MS: u64 = 10;

    /// Failure detectors on a simulated network, which can be split into two sides.
    struct Cluster {
        /// Running nodes by id.
        nodes: BTreeMap<u64, FailureDetector>,
        /// Sender, receiver and content of the packets in transit.
        in_transit: VecDeque<(u64, u64, Bytes)>,
        now_ms: u64,
        /// Ids of the nodes that a partition separates from the rest.
        partitioned: Vec<u64>,
    }

    fn address(id: u64) -> String {
        format!("host:{id}")
    }

    /// Creates the failure detector of a test node, which finds the cluster by contacting node 1.
    fn new_node(id: u64, start_number: u64) -> FailureDetector {
        let me = Peer::new(MemberId(id), start_number, &address(id), Bytes::new());
        let mut node = FailureDetector::new(me, id);
        node.set_seeds([address(1).as_str().into()]);
        node
    }

    impl Cluster {
        fn new(node_count: u64) -> Self {
            let start_number = 1;
            let nodes = (1..=node_count).map(|id| (id, new_node(id, start_number))).collect();
            Self { nodes, in_transit: VecDeque::new(), now_ms: 1_000, partitioned: Vec::new() }
        }

        fn run_for_ms(&mut self, duration_ms: u64) {
            for _ in 0..duration_ms / PACKET_DELAY_MS {
                self.now_ms += PACKET_DELAY_MS;
                self.deliver_packets();
                self.tick_nodes();
            }
        }

        fn deliver_packets(&mut self) {
            for (from, to, packet) in std::mem::take(&mut self.in_transit) {
                let crosses_partition =
                    self.partitioned.contains(&from) != self.partitioned.contains(&to);
                if !crosses_partition && let Some(node) = self.nodes.get_mut(&to) {
                    node.handle(&packet, self.now_ms);
                }
            }
        }

        fn tick_nodes(&mut self) {
            for (id, node) in &mut self.nodes {
                if node.due_ms() <= self.now_ms {
                    node.tick(self.now_ms);
                }
                while let Some((receiver, packet)) = node.poll_transmit() {
                    let receiver_id =
                        receiver.address.strip_prefix("host:").expect("an address is host:<id>");
                    let receiver_id = receiver_id.parse().expect("an id is a number");
                    self.in_transit.push_back((*id, receiver_id, packet));
                }
            }
        }

        fn identity_of(&self, id: u64) -> Peer {
            self.nodes[&id].me().clone()
        }

        fn crash(&mut self, id: u64) {
            self.nodes.remove(&id);
        }

        /// Returns the ids of the nodes that the observing node considers up.
        fn live_nodes_seen_by(&self, observer_id: u64) -> Vec<u64> {
            let live_nodes = self.nodes[&observer_id].peers().filter(|node| node.is_up);
            live_nodes.map(|node| node.peer.id.0).collect()
        }
    }

    #[test]
    fn news_of_too_many_peers_stays_within_the_limits() {
        let mut node = new_node(1, 1);
        let peer = |id| Peer::new(MemberId(id), 1, &address(id), vec![0; 1_000].into());
        let news = (2..GOSSIP_PEERS_MAX as u64 + 10).map(|id| foca::Member::alive(peer(id)));
        node.swim_protocol.apply_many(news, true, &mut node.runtime).unwrap();
        assert_eq!(node.peers().count(), GOSSIP_PEERS_MAX);

        node.tick(PING_INTERVAL_MS);
        let largest =
            std::iter::from_fn(|| node.poll_transmit()).map(|it| it.1.len()).max().unwrap();
        assert!(
            (GOSSIP_PACKET_BYTES_MAX / 2..=GOSSIP_PACKET_BYTES_MAX).contains(&largest),
            "{largest}"
        );
    }

    #[test]
    fn node_that_is_down_for_a_day_is_forgotten() {
        let mut cluster = Cluster::new(3);
        cluster.run_for_ms(5_000);
        cluster.crash(3);
        cluster.run_for_ms(20_000);
        assert!(cluster.nodes[&1].known_peer(MemberId(3)).is_some());
        cluster.now_ms += FORGET_AFTER.as_millis() as u64;
        cluster.run_for_ms(1_000);
        assert!(cluster.nodes[&1].known_peer(MemberId(3)).is_none());
    }

    #[test]
    fn nodes_with_one_common_address_find_each_other_and_detect_a_failure() {
        // At first, the nodes know only the address of node 1.
        let mut cluster = Cluster::new(5);
        cluster.run_for_ms(5_000);
        for id in 1..=5 {
            let others: Vec<_> = (1..=5).filter(|other| *other != id).collect();
            assert_eq!(cluster.live_nodes_seen_by(id), others, "{id}");
        }

        // Node 5 crashes. Within 20 seconds, node 2 considers it down.
        cluster.crash(5);
        let crashed_ms = cluster.now_ms;
        cluster.run_for_ms(20_000);
        assert_eq!(cluster.live_nodes_seen_by(2), [1, 3, 4]);
        let observer = &cluster.nodes[&2];
        assert_eq!(observer.down_nodes(), BTreeSet::from([MemberId(5)]));
        let crashed_node = observer.known_peer(MemberId(5)).expect("node 5 was running before");
        assert!(!crashed_node.is_up);
        assert!(crashed_ms < crashed_node.since_ms && crashed_node.since_ms < cluster.now_ms);

        // Node 5 starts for the second time, and node 2 considers it up again.
        let second_start = 2;
        cluster.nodes.insert(5, new_node(5, second_start));
        cluster.run_for_ms(5_000);
        assert_eq!(cluster.live_nodes_seen_by(2), [1, 3, 4, 5]);
        let observer = &cluster.nodes[&2];
        assert!(observer.down_nodes().is_empty());
        let restarted_node = observer.known_peer(MemberId(5)).expect("node 5 is running");
        assert_eq!(restarted_node.peer.start, second_start);
    }

    #[test]
    fn both_sides_of_a_partition_find_each_other_again() {
        let mut cluster = Cluster::new(5);
        cluster.run_for_ms(5_000);

        // After a minute of partition, each side considers the other side down.
        cluster.partitioned = vec![4, 5];
        cluster.run_for_ms(60_000);
        assert_eq!(cluster.live_nodes_seen_by(1), [2, 3]);
        assert_eq!(cluster.live_nodes_seen_by(5), [4]);

        // The partition heals.
        cluster.partitioned.clear();
        cluster.run_for_ms(30_000);
        for id in 1..=5 {
            assert_eq!(cluster.live_nodes_seen_by(id).len(), 4, "{id}");
        }
    }

    /// Returns a packet that notifies the receiver that it was declared down.
    fn declared_down_packet(sender: &Peer, receiver: &Peer) -> Vec<u8> {
        // `TurnUndead` is the `foca` crate's name for the message "you were declared down".
        let message = foca::Message::TurnUndead;
        let header = foca::Header {
            src: sender.clone(),
            src_incarnation: 0,
            dst: receiver.clone(),
            message,
        };
        let mut codec = PeerCodec { own_id: sender.id };
        let mut packet = Vec::new();
        foca::Codec::encode_header(&mut codec, &header, &mut packet).expect("a Vec is never full");
        packet
    }

    #[test]
    fn node_with_a_new_identity_detects_failures_of_known_nodes() {
        let mut cluster = Cluster::new(3);
        cluster.run_for_ms(5_000);
        assert_eq!(cluster.live_nodes_seen_by(1), [2, 3]);

        // Node 2 wrongly declares node 1 down, and sends it a packet with that news.
        let old_identity = cluster.identity_of(1);
        let packet = declared_down_packet(&cluster.identity_of(2), &old_identity);

        // Nodes 2 and 3 crash while the packet is in transit. Node 1 will receive no other packet.
        cluster.crash(2);
        cluster.crash(3);

        // Node 1 receives the packet. To rejoin the cluster, it renews its identity.
        let node_1 = cluster.nodes.get_mut(&1).expect("node 1 is running");
        node_1.handle(&packet, cluster.now_ms);
        let new_identity = cluster.identity_of(1);
        assert!(new_identity.renewal > old_identity.renewal, "the node has a new identity");

        // The failure detection library stops pinging when a node renews its identity. Node 1 must
        // restart the pings by itself, or it would never detect the two crashes.
        cluster.run_for_ms(30_000);
        assert!(cluster.live_nodes_seen_by(1).is_empty());
    }

    #[test]
    fn invalid_packets_change_nothing_and_are_counted() {
        let now_ms = 5;
        let mut node = new_node(1, 1);
        for packet in [&b""[..], b"x", &[0; 100]] {
            node.handle(packet, now_ms);
        }
        assert_eq!(node.invalid_packet_count(), 3);
        assert_eq!(node.peers().count(), 0);
        assert!(node.poll_transmit().is_none());
    }
}
