//! Outgoing connections to other nodes.
//!
//! The link to an address has two *lanes*, each with a task, a bounded queue and a connection. The
//! bulk lane carries data, in order. Heartbeats and answers use the quick lane, so that they never
//! wait behind a long message.
//!
//! A lane connects when there is something to send, and sends all waiting frames together. While
//! there is nothing to send, it sends keepalives. If its `receipts` stop, it drops its connection and
//! reports the member as unreachable; Raft and gossip repeat what matters. A slow member therefore
//! costs a limited amount of memory and delays nothing else.
//!
//! Connections between nodes are one-way: a node sends on connections that it opened and receives
//! on those that others opened. Two nodes never have to agree on which connection to keep.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::addresses::PeerAddresses;
use super::driver_inbox::Input;
use super::events::NET;
use super::frames::Frame;
use super::long_messages::{BlockedMember, Examination};
use super::metrics::{ConnectionKind, Metrics};
use super::options::{NodeObserver, NodeOptions};
use super::owned_task::OwnedTask;
use super::receipts::{RECEIPT_DELAY, SLOW_RECEIPT, SlowLinks, Traffic};
use crate::adapters::transport::{
    Connection, FrameSender, Greeting, Names, Secret, TimeLimits, TransportError, connect_within,
};
use crate::core::raft::{ClusterId, Envelope, RaftId};
use crate::core::types::invariant::Alarm;
use crate::core::types::limits::{LINK_BYTES_MAX, crossed, exceeds, limit, reaches};

/// Time limit for one attempt to connect, including the handshake. It grows with the election timeout.
const LINK_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for opening the TCP connection, before the handshake.
///
/// The operating system resends a lost SYN packet ever more slowly (after 1 s, 3 s, 7 s). A fresh
/// attempt each second notices sooner that the network works again.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between two connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for a receipt while other traffic with the peer is slow.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which this node sends keepalives on an otherwise idle connection to a peer.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which an unused link may be closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of frames that a link sends together.
const FLUSH_FRAMES_MAX: usize = 256;
/// Time after which a name that has led to a node with another address is resolved again.
const OTHER_ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for which a node that stops waits until its last frames have left.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_millis(250);

/// All outgoing connections of a node, by address.
pub(super) struct Links {
    /// Credentials for connecting to other nodes. None on a standalone node, which sends nothing.
    credentials: Option<Credentials>,
    /// Time without an acknowledgement after which a connection counts as dead.
    connection_timeout: Duration,
    /// Channel for reporting undelivered messages to the task that runs Raft.
    pub raft_inbox: mpsc::WeakSender<Input>,
    metrics: Arc<Metrics>,
    observer: Option<Arc<dyn NodeObserver>>,
    pub names: Names,
    pub slow_links: SlowLinks,
    traffic: Traffic,
    /// Configured addresses, each of which may stand for several nodes.
    seeds: Vec<String>,
    links: BTreeMap<String, Link>,
    pub addresses: PeerAddresses,
    alarm: Alarm,
}

/// Data for the handshake with another node: the cluster's secret, and this node's name and ids.
#[derive(Clone)]
struct Credentials {
    secret: Secret,
    greeting: Greeting,
}

/// The connections to one address. Dropping the link closes them.
struct Link {
    quick: Lane,
    bulk: Lane,
    last_used: Instant,
}

struct Lane {
    frames: mpsc::UnboundedSender<Frame>,
    status: Arc<LinkStatus>,
    _task: OwnedTask,
}

/// State that a [`Lane`] shares with its [`LinkTask`].
#[derive(Default)]
struct LinkStatus {
    /// Size of the queued frames in bytes.
    queued_bytes: AtomicUsize,
    is_connected: AtomicBool,
    blocked: BlockedMember,
    /// Starts an examination of the path. Only Raft's bulk lane makes them.
    is_path_in_doubt: Notify,
}

/// Task that connects to one address and sends the queued frames.
struct LinkTask {
    address: String,
    credentials: Credentials,
    frames: mpsc::UnboundedReceiver<Frame>,
    status: Arc<LinkStatus>,
    connection_timeout: Duration,
    raft_inbox: mpsc::WeakSender<Input>,
    metrics: Arc<Metrics>,
    names: Names,
    slow_links: SlowLinks,
    traffic: Traffic,
    is_bulk: bool,
}

impl Links {
    /// Returns the size of the frames that wait in all lanes, in bytes.
    #[cfg(simulated)]
    pub fn queued_bytes(&self) -> u64 {
        let lanes = self.links.values().flat_map(|link| [&link.quick, &link.bulk]);
        lanes.map(|lane| lane.status.queued_bytes.load(Ordering::Relaxed) as u64).sum()
    }

    pub fn new(
        options: &NodeOptions,
        greeting: Greeting,
        raft_inbox: mpsc::WeakSender<Input>,
        metrics: Arc<Metrics>,
        slow_links: SlowLinks,
        alarm: Alarm,
    ) -> Self {
        // To connect to a peer, we need the cluster's secret and a greeting that introduces us.
        let secret = options.network.as_ref().map(|network| network.secret.clone());
        Self {
            credentials: secret.map(|secret| Credentials { secret, greeting }),
            connection_timeout: options.connection_timeout(),
            raft_inbox,
            metrics,
            observer: options.observer.clone(),
            names: Names::default(),
            slow_links,
            traffic: Traffic::Raft,
            seeds: options.network.iter().flat_map(|network| network.join.clone()).collect(),
            links: BTreeMap::new(),
            addresses: PeerAddresses::new(options.connection_timeout()),
            alarm,
        }
    }

    /// Makes these the links of gossip. They keep the names resolved for an election in Raft.
    pub fn for_gossip(self, of_raft: &Self) -> Self {
        Self { traffic: Traffic::OutgoingGossip, names: of_raft.names.clone(), ..self }
    }

    /// Sets the cluster id that this node sends in the handshake of each new connection.
    ///
    /// If the id is new, all open connections are closed, because their handshakes used the old id.
    pub fn set_cluster(&mut self, cluster: Option<ClusterId>) {
        let Some(Credentials { greeting, .. }) = &mut self.credentials else { return };
        if greeting.cluster != cluster {
            greeting.cluster = cluster;
            self.links.clear();
        }
    }

    /// Returns the members that get this node's short messages, but not its long ones.
    pub fn blocked_members(&self) -> BTreeSet<RaftId> {
        self.links.values().filter_map(|link| link.bulk.status.blocked.get()).collect()
    }

    /// Starts to find out whether long messages reach the member at an address.
    pub fn examine_path(&self, address: &str) {
        if let Some(link) = self.links.get(address) {
            link.bulk.status.is_path_in_doubt.notify_one();
        }
    }

    /// Sends a Raft message to another node.
    ///
    /// The message goes to `member_list_address`, unless the receiver has announced a newer
    /// address.
    pub fn send(&mut self, member_list_address: Option<&str>, envelope: Envelope) {
        if let Some(address) = self.addresses.newest(envelope.to, member_list_address) {
            self.send_frame(&address, Frame::Message(envelope));
        }
    }

    /// Sends a frame to an address, or to each of its nodes if it is a configured name with several.
    pub fn send_to_all_at(&mut self, address: &str, frame: Frame) {
        if !self.seeds.iter().any(|seed| seed == address) {
            return self.send_frame(address, frame);
        }
        for address in self.names.nodes_at(address) {
            self.send_frame(&address, frame.clone());
        }
    }

    /// Opens the quick lane to an address before there is something to send, and keeps it open.
    pub fn keep_connected(&mut self, address: &str) {
        if let Some(link) = self.links.get_mut(address) {
            link.last_used = Instant::now();
            let status = &link.quick.status;
            let is_connecting = status.queued_bytes.load(Ordering::Relaxed) > 0;
            if is_connecting || status.is_connected.load(Ordering::Relaxed) {
                return;
            }
        }
        self.send_frame(address, Frame::Keepalive);
    }

    /// Adds a frame to the queue for an address. Drops the frame if the queue is full.
    pub fn send_frame(&mut self, address: &str, frame: Frame) {
        let is_bulk = matches!(&frame, Frame::Message(envelope) if envelope.is_bulk());
        self.send_in_lane(address, frame, is_bulk);
    }

    pub fn send_in_lane(&mut self, address: &str, frame: Frame, is_bulk: bool) {
        // A node that runs without a network has no credentials, and sends nothing.
        let Some(credentials) = &self.credentials else { return };
        // Another task may have broken an invariant, and this one has not ended yet.
        if self.alarm.broken().is_some() {
            return;
        }
        let accepts_no_connections = address.is_empty();
        let is_this_node = address == credentials.greeting.address;
        if accepts_no_connections || is_this_node {
            return;
        }
        if self.is_partition_simulated(address) {
            return report_lost(&self.raft_inbox, [&frame]);
        }

        // Create the link on first use, and take the opportunity to close idle links.
        let now = Instant::now();
        if !self.links.contains_key(address) {
            self.links.retain(|_, link| !reaches!(now - link.last_used, IDLE_TIMEOUT));
            let [quick, bulk] = [false, true].map(|it| self.spawn_lane(address, credentials, it));
            self.links.insert(address.to_owned(), Link { quick, bulk, last_used: now });
        }
        let link = self.links.get_mut(address).expect("the link was created above");
        link.last_used = now;

        let Link { quick, bulk, .. } = &self.links[address];
        self.enqueue(if is_bulk { bulk } else { quick }, frame);
        // A handshake takes three round trips, after which the first data would seem lost.
        if quick.status.is_connected.load(Ordering::Relaxed)
            && !bulk.status.is_connected.load(Ordering::Relaxed)
            && bulk.status.queued_bytes.load(Ordering::Relaxed) == 0
        {
            self.enqueue(bulk, Frame::Keepalive);
        }
    }

    /// Waits a moment until the open connections have taken the short frames from their queues.
    pub async fn wait_until_sent(&mut self) {
        let deadline = Instant::now() + LAST_FRAMES_TIMEOUT;
        let is_sending = |link: &Link| {
            let status = &link.quick.status;
            status.is_connected.load(Ordering::Relaxed)
                && status.queued_bytes.load(Ordering::Relaxed) > 0
        };
        while self.links.values().any(is_sending) && Instant::now() < deadline {
            sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
    }

    fn enqueue(&self, lane: &Lane, frame: Frame) {
        // Drop the frame if the queue is full, so that a slow peer cannot use up our memory.
        let frame_bytes = frame.memory_bytes();
        let queued_bytes = &lane.status.queued_bytes;
        if exceeds!(queued_bytes.load(Ordering::Relaxed) + frame_bytes, LINK_BYTES_MAX) {
            return report_lost(&self.raft_inbox, [&frame]);
        }
        queued_bytes.fetch_add(frame_bytes, Ordering::Relaxed);
        // Sending cannot fail, because the receiving task lives as long as the link.
        let _ = lane.frames.send(frame);
    }

    /// Returns true if a simulator has cut the network between this node and an address.
    fn is_partition_simulated(&self, address: &str) -> bool {
        self.observer.as_ref().is_some_and(|observer| !observer.carries(address))
    }

    /// Starts the task that connects to an address and sends frames.
    fn spawn_lane(&self, address: &str, credentials: &Credentials, is_bulk: bool) -> Lane {
        let (sender, frames) = mpsc::unbounded_channel();
        let status = Arc::new(LinkStatus::default());
        let task = LinkTask {
            address: address.to_owned(),
            credentials: credentials.clone(),
            frames,
            status: Arc::clone(&status),
            connection_timeout: self.connection_timeout,
            raft_inbox: self.raft_inbox.clone(),
            metrics: Arc::clone(&self.metrics),
            names: self.names.clone(),
            slow_links: self.slow_links.clone(),
            traffic: self.traffic,
            is_bulk,
        };
        Lane { frames: sender, status, _task: OwnedTask::spawn(task.run()) }
    }
}

impl LinkTask {
    /// Connects to the peer and sends the queued frames, until the queue is closed.
    async fn run(mut self) {
        let time_limits = self.time_limits();
        let mut has_last_attempt_failed = false;
        let carries_entries = self.is_bulk && self.traffic == Traffic::Raft;
        let _examiner = carries_entries.then(|| self.spawn_examiner());

        // Whenever we have no connection, we wait for a frame to send before we connect.
        while let Some(first_frame) = self.frames.recv().await {
            let started = Instant::now();
            let Credentials { secret, greeting } = &self.credentials;
            match connect_within(time_limits, &self.names, &self.address, secret, greeting).await {
                Ok(connection) => {
                    has_last_attempt_failed = false;
                    self.send_until_disconnected(connection, first_frame).await;
                }
                Err(why) => {
                    reaches!(started.elapsed(), DIAL_TIMEOUT);
                    reaches!(started.elapsed(), LINK_CONNECT_TIMEOUT);
                    let is_first_failure = !has_last_attempt_failed && !self.is_bulk;
                    self.report_connect_failure(&why, is_first_failure);
                    has_last_attempt_failed = true;

                    // Drop all frames until the next attempt. Raft and gossip resend lost messages.
                    self.drop_frame(first_frame);
                    sleep_until(started + CONNECT_INTERVAL).await;
                    while let Ok(frame) = self.frames.try_recv() {
                        self.drop_frame(frame);
                    }
                }
            }
        }
    }

    fn time_limits(&self) -> TimeLimits {
        TimeLimits {
            // Limit for trying all of the peer's IP addresses, including the handshake.
            attempt: LINK_CONNECT_TIMEOUT.max(self.connection_timeout * 3 / 2),
            // Limit for opening the TCP connection to one IP address.
            dial: DIAL_TIMEOUT.max(self.connection_timeout / 2),
        }
    }

    /// Sends queued frames to a peer until the connection to that peer ends.
    async fn send_until_disconnected(&mut self, connection: Connection, first_frame: Frame) {
        // Log that this node has connected. The metrics count the connection until we return.
        let address = &self.address;
        let peer = &connection.peer.name;
        debug!(target: NET, node = self.node_name(), address, peer, "has connected to a member");
        let _gauge_guard = self.metrics.track_open_connection(ConnectionKind::ToMember);

        self.status.is_connected.store(true, Ordering::Relaxed);
        let member = connection.peer.id.filter(|_| self.is_bulk && self.traffic == Traffic::Raft);
        self.send_frames(connection, first_frame).await;
        self.status.is_connected.store(false, Ordering::Relaxed);
        // Nobody knows which of the last frames have arrived.
        if let Some((member, inbox)) = member.zip(self.raft_inbox.upgrade()) {
            _ = inbox.try_send(Input::Unreachable(member));
            self.status.is_path_in_doubt.notify_one();
        }

        let address = &self.address;
        debug!(target: NET, node = self.node_name(), address, "a connection to a member has ended");
    }

    /// Starts the task that finds out whether long messages get lost, whenever that is in doubt.
    fn spawn_examiner(&self) -> OwnedTask {
        let examination = Examination {
            node: self.node_name().to_owned(),
            patience: self.connection_timeout + RECEIPT_DELAY,
            slow_links: self.slow_links.clone(),
            blocked: self.status.blocked.clone(),
        };
        let limits = self.time_limits();
        let credentials = self.credentials.clone();
        let names = self.names.clone();
        let address = self.address.clone();
        let status = Arc::clone(&self.status);
        OwnedTask::spawn(async move {
            let Credentials { secret, greeting } = &credentials;
            let connect =
                || async { connect_within(limits, &names, &address, secret, greeting).await.ok() };
            loop {
                status.is_path_in_doubt.notified().await;
                examination.run(connect).await;
            }
        })
    }

    /// Counts and logs a failed connection attempt.
    ///
    /// Only the first failure is a warning, so that a member that stays down does not fill the log.
    fn report_connect_failure(&self, why: &TransportError, is_first: bool) {
        self.metrics.connects_failed.add(1);
        let node = self.node_name();
        let address = &self.address;
        if is_first {
            warn!(target: NET, node, address, %why, "cannot connect to a member");
        } else {
            debug!(target: NET, node, address, %why, "still cannot connect to a member");
        }
    }

    /// Sends frames until the connection fails or the link is dropped.
    async fn send_frames(&mut self, connection: Connection, first_frame: Frame) {
        let Connection { mut sender, mut receiver, peer } = connection;
        let connected_at = Instant::now();
        let patience = self.connection_timeout + RECEIPT_DELAY;
        // A name whose address has changed may have led to another node.
        let is_doubtful =
            self.address.parse::<SocketAddr>().is_err() && peer.address != self.address;

        let mut batch = vec![first_frame];
        let mut awaits_receipt_since = None;
        let mut timer = pin!(sleep_until(connected_at));
        loop {
            self.buffer(batch.drain(..), &mut sender);
            if sender.buffered() > 0 && awaits_receipt_since.is_none() {
                awaits_receipt_since = Some(Instant::now());
                timer.as_mut().reset(Instant::now() + patience);
            }
            let is_flushed = sender.buffered() == 0;
            let is_confirmed = tokio::select! {
                biased;
                receipt = receiver.receive() => {
                    let Ok(Some(receipt)) = receipt else { return };
                    if receipt == SLOW_RECEIPT {
                        self.slow_links.record(peer.id, self.traffic);
                    }
                    true
                }
                () = &mut timer => match awaits_receipt_since {
                    None => sender.push(&Frame::Keepalive.encode()).is_ok(),
                    Some(since) if since.elapsed() < CROWDED_TIMEOUT && self.slow_links.is_crowded(peer.id) => {
                        timer.as_mut().reset(Instant::now() + RECEIPT_DELAY);
                        false
                    }
                    Some(_) => return self.report_silence(&peer),
                },
                flushed = sender.flush(), if !is_flushed => {
                    if flushed.is_err() || is_doubtful && connected_at.elapsed() > OTHER_ADDRESS_TIMEOUT {
                        return;
                    }
                    false
                }
                count = self.frames.recv_many(&mut batch, limit!(FLUSH_FRAMES_MAX)), if is_flushed => {
                    reaches!(count, FLUSH_FRAMES_MAX);
                    if count == 0 {
                        return;
                    }
                    false
                }
            };
            if is_confirmed {
                awaits_receipt_since = None;
                timer.as_mut().reset(Instant::now() + KEEPALIVE_INTERVAL);
            }
        }
    }

    /// Moves frames to the buffer of the connection, so that they go out together.
    fn buffer(&self, frames: impl Iterator<Item = Frame>, sender: &mut FrameSender) {
        for frame in frames {
            self.subtract_from_queued_bytes(&frame);
            let bytes = frame.encode();
            match sender.push(&bytes) {
                Ok(()) => self.metrics.sent(ConnectionKind::ToMember).add(bytes.len() as u64),
                Err(_too_long) => report_lost(&self.raft_inbox, [&frame]),
            }
        }
    }

    fn report_silence(&self, peer: &Greeting) {
        crossed!(RECEIPT_DELAY, true);
        if let Some(id) = peer.id.filter(|_| !self.is_bulk && self.traffic == Traffic::Raft) {
            let node = self.node_name();
            info!(target: NET, node, %id, "reconnects to a member that does not respond");
        }
    }

    fn drop_frame(&self, frame: Frame) {
        self.subtract_from_queued_bytes(&frame);
        report_lost(&self.raft_inbox, [&frame]);
    }

    fn subtract_from_queued_bytes(&self, frame: &Frame) {
        self.status.queued_bytes.fetch_sub(frame.memory_bytes(), Ordering::Relaxed);
    }

    fn node_name(&self) -> &str {
        &self.credentials.greeting.name
    }
}

/// Notifies the Raft task that the recipients of these undelivered messages are unreachable.
fn report_lost<'a>(
    raft_inbox: &mpsc::WeakSender<Input>,
    frames: impl IntoIterator<Item = &'a Frame>,
) {
    // If the node has shut down, there is no Raft task to notify.
    let Some(raft_inbox) = raft_inbox.upgrade() else { return };
    let mut last_reported = None;
    for frame in frames {
        let Frame::Message(Envelope { to, .. }) = frame else { continue };
        // Consecutive messages to the same member need only one report.
        if last_reported != Some(*to) {
            last_reported = Some(*to);
            // A full inbox drops the report. Raft then notices the missing responses by itself.
            let _ = raft_inbox.try_send(Input::Unreachable(*to));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::adapters::transport::{Role, accept};
    use crate::core::storage::{MemDisk, Storage, StorageOptions};
    use crate::core::types::clock::{ManualClock, UnixMillis};

    #[tokio::test]
    async fn no_frame_is_queued_after_a_broken_invariant() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let secret = Secret::parse(&"0123456789abcdef".repeat(4)).unwrap();
        let greeting = Greeting {
            role: Role::Peer,
            cluster: None,
            id: None,
            name: "n".into(),
            address: String::new(),
        };
        let alarm = Alarm::default();
        let mut links = Links::new(
            &NodeOptions::alone("n".to_owned(), Arc::new(ManualClock::new(UnixMillis(0)))),
            greeting.clone(),
            mpsc::channel(1).0.downgrade(),
            Arc::default(),
            SlowLinks::default(),
            alarm.clone(),
        );
        links.credentials = Some(Credentials { secret, greeting });

        // The test never yields, so the frames stay in their queue.
        let mut queued_bytes_after_sending = || {
            links.send_frame(&peer, Frame::Gossip("x".into()));
            links.links[&peer].quick.status.queued_bytes.load(Ordering::Relaxed)
        };
        let before = queued_bytes_after_sending();
        assert!(before > 0);
        let (mut storage, _) = Storage::open(MemDisk::new(), StorageOptions::default()).unwrap();
        let compact_without_snapshot = AssertUnwindSafe(|| alarm.watch(|| storage.compact(1)));
        catch_unwind(compact_without_snapshot).unwrap_err();
        assert_eq!(queued_bytes_after_sending(), before);
    }

    #[tokio::test]
    async fn link_connects_again_if_its_peer_reads_nothing() {
        const TIMEOUT: Duration = Duration::from_secs(2);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let secret = Secret::parse(&"0123456789abcdef".repeat(4)).unwrap();
        let greeting = Greeting {
            role: Role::Peer,
            cluster: None,
            id: None,
            name: "n".into(),
            address: address.clone(),
        };
        let (sender, frames) = mpsc::unbounded_channel();
        let task = LinkTask {
            address,
            credentials: Credentials { secret: secret.clone(), greeting: greeting.clone() },
            frames,
            status: Arc::default(),
            connection_timeout: TIMEOUT,
            names: Names::default(),
            slow_links: SlowLinks::default(),
            traffic: Traffic::Raft,
            is_bulk: true,
            raft_inbox: mpsc::channel(1).0.downgrade(),
            metrics: Arc::default(),
        };
        // One batch exceeds the buffers of the sockets, and another one waits behind it.
        let bytes = bytes::Bytes::from(vec![0; 64 << 10]);
        (0..3 * FLUSH_FRAMES_MAX)
            .for_each(|_| assert!(sender.send(Frame::Gossip(bytes.clone())).is_ok()));
        let (_task, start, patience) = (OwnedTask::spawn(task.run()), Instant::now(), 20 * TIMEOUT);

        let _unread =
            accept(listener.accept().await.unwrap().0, &secret, &greeting, patience).await.unwrap();
        timeout(patience, listener.accept()).await.expect("the link gives up").unwrap();
        assert!(start.elapsed() >= TIMEOUT);
    }
}
