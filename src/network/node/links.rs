//! Outgoing connections to other nodes, with one task and one bounded queue for each address.
//!
//! A link connects when there is something to send, and sends all waiting frames together. While
//! there is nothing to send, it sends keepalives. If a frame cannot be sent in time, the link drops
//! it and reports the member as unreachable; Raft and gossip repeat what matters. A slow member
//! therefore costs a limited amount of memory and delays nothing else.
//!
//! Connections between nodes are one-way: a node sends on connections that it opened and receives
//! on those that others opened. Two nodes never have to agree on which connection to keep.
//!
//! A node has two addresses that may differ. One is its address in the cluster's member list.
//! Its *announced* address is the one that it sent when it last connected to this node. The newer
//! one is used, so that a node which has moved or is not a member still gets responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, warn};

use super::driver_inbox::Input;
use super::events::NET;
use super::format::FormatPhase;
use super::frames::Frame;
use super::metrics::{ConnectionKind, Metrics};
use super::options::{NodeObserver, NodeOptions};
use super::owned_task::OwnedTask;
use crate::adapters::transport::{
    Connection, Greeting, Secret, TimeLimits, TransportError, connect_within,
};
use crate::core::raft::{ClusterId, Envelope, RaftId};
use crate::core::types::limits::{LINK_BYTES_MAX, crossed, exceeds, limit, reaches};

/// Time limit for one attempt to connect, including the handshake.
const LINK_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for opening the TCP connection, before the handshake.
///
/// The operating system resends a lost SYN packet ever more slowly (after 1 s, 3 s, 7 s). A fresh
/// attempt each second notices sooner that the network works again.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between two connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for sending a batch of frames. The connection is closed after it.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which this node sends keepalives on an otherwise idle connection to a peer.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which an unused link may be closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of frames that a link sends together.
const FLUSH_FRAMES_MAX: usize = 256;
/// A peer has reconnected quickly if it connects twice within this many connection timeouts.
///
/// A peer reconnects when it gets no responses, so our own connection to that peer may be dead.
const QUICK_RECONNECT_TIMEOUTS: u32 = 4;
/// Maximum number of peers whose announced addresses this node remembers.
const ANNOUNCEMENTS_MAX: usize = 256;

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
    links: BTreeMap<String, Link>,
    /// Address that each peer announced when it last connected to this node.
    announced_addresses: BTreeMap<RaftId, Announcement>,
}

/// Data for the handshake with another node: the cluster's secret, and this node's name and ids.
#[derive(Clone)]
struct Credentials {
    secret: Secret,
    greeting: Greeting,
    /// Decides whether the other node may run an older release.
    format_phase: watch::Receiver<FormatPhase>,
}

/// Address that a peer announced when it connected to this node.
struct Announcement {
    address: String,
    /// The member list's address for the peer when it connected. None if it was not a member.
    member_list_address_at_connect: Option<String>,
    received_at: Instant,
}

impl Announcement {
    const fn is_from_member(&self) -> bool {
        self.member_list_address_at_connect.is_some()
    }
}

/// Queue and state of the connection to one address. Dropping the link closes the connection.
struct Link {
    frames: mpsc::UnboundedSender<Frame>,
    status: Arc<LinkStatus>,
    created: Instant,
    last_used: Instant,
    _task: OwnedTask,
}

/// State that a [`Link`] shares with its [`LinkTask`].
#[derive(Default)]
struct LinkStatus {
    /// Size of the queued frames in bytes.
    queued_bytes: AtomicUsize,
    is_connected: AtomicBool,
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
}

impl Links {
    pub fn new(
        options: &NodeOptions,
        greeting: Greeting,
        raft_inbox: mpsc::WeakSender<Input>,
        metrics: Arc<Metrics>,
        format_phase: watch::Receiver<FormatPhase>,
    ) -> Self {
        // To connect to a peer, we need the cluster's secret and a greeting that introduces us.
        let secret = options.network.as_ref().map(|network| network.secret.clone());
        Self {
            credentials: secret.map(|secret| Credentials { secret, greeting, format_phase }),
            connection_timeout: options.connection_timeout(),
            raft_inbox,
            metrics,
            observer: options.observer().cloned(),
            links: BTreeMap::new(),
            announced_addresses: BTreeMap::new(),
        }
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

    /// Sends a Raft message to another node.
    ///
    /// The message goes to `member_list_address`, unless the receiver has announced a newer
    /// address.
    pub fn send(&mut self, member_list_address: Option<&str>, envelope: Envelope) {
        if let Some(address) = self.newest_address(envelope.to, member_list_address) {
            self.send_frame(&address, Frame::Message(envelope));
        }
    }

    /// Closes the connection to an address, so that the next message opens a new one. Returns false
    /// if there was no connection.
    pub fn disconnect(&mut self, address: &str) -> bool {
        self.close_link_older_than(address, Duration::ZERO)
    }

    /// Handles an incoming connection from a peer.
    pub fn handle_peer_connected(
        &mut self,
        id: RaftId,
        announced_address: String,
        member_list_address: Option<String>,
    ) {
        // A peer reconnects quickly when our responses do not reach it, so our link may be dead.
        let now = Instant::now();
        if self.has_connected_recently(id, now) {
            self.close_possibly_dead_link(&announced_address);
        }

        // We respond at the announced address until the peer's address in the member list changes.
        let announcement = Announcement {
            address: announced_address,
            member_list_address_at_connect: member_list_address,
            received_at: now,
        };
        self.record_announcement(id, announcement);
    }

    fn close_possibly_dead_link(&mut self, address: &str) {
        // The peer has waited a whole connection timeout for our responses. A link that we opened
        // more recently than that isn't to blame, so we close only an older one.
        self.close_link_older_than(address, self.connection_timeout);
    }

    fn has_connected_recently(&self, id: RaftId, now: Instant) -> bool {
        let Some(announcement) = self.announced_addresses.get(&id) else { return false };
        let age = now - announcement.received_at;
        crossed!(QUICK_RECONNECT_TIMEOUTS, age < QUICK_RECONNECT_TIMEOUTS * self.connection_timeout)
    }

    fn record_announcement(&mut self, id: RaftId, announcement: Announcement) {
        // A peer that accepts no connections announces an empty address, which is of no use to us.
        if announcement.address.is_empty() {
            return;
        }
        self.announced_addresses.insert(id, announcement);

        // Strangers must not displace members. Among members, the oldest have probably been removed.
        if exceeds!(self.announced_addresses.len(), ANNOUNCEMENTS_MAX) {
            let others = self.announced_addresses.iter().filter(|(other, _)| **other != id);
            let evicted = others.min_by_key(|(_, it)| (it.is_from_member(), it.received_at));
            if let Some((&evicted, _)) = evicted {
                self.announced_addresses.remove(&evicted);
            }
        }
    }

    /// Closes the connection to an address if it has existed for at least `age_min`. Returns true
    /// if it was closed.
    fn close_link_older_than(&mut self, address: &str, age_min: Duration) -> bool {
        let Some(link) = self.links.get(address) else { return false };
        let is_connected = link.status.is_connected.load(Ordering::Relaxed);
        let must_close = is_connected && link.created.elapsed() >= age_min;
        if must_close {
            self.links.remove(address);
        }
        must_close
    }

    /// Returns the most recent address of a peer, or None if no address is known.
    pub fn newest_address(&self, id: RaftId, member_list_address: Option<&str>) -> Option<String> {
        // We have two sources for a peer's address: the cluster's member list, and the announcement
        // that the peer sent when it last connected to us. Either may be missing.
        let Some(announcement) = self.announced_addresses.get(&id) else {
            return member_list_address.map(str::to_owned);
        };
        let Some(member_list_address) = member_list_address else {
            return Some(announcement.address.clone());
        };

        // The announcement was up to date when it arrived, so we prefer it. But if the address in
        // the member list has changed since then, the peer has moved and the member list is newer.
        let has_changed_since_announcement =
            announcement.member_list_address_at_connect.as_deref() != Some(member_list_address);
        if has_changed_since_announcement {
            Some(member_list_address.to_owned())
        } else {
            Some(announcement.address.clone())
        }
    }

    /// Adds a frame to the queue for an address. Drops the frame if the queue is full.
    pub fn send_frame(&mut self, address: &str, frame: Frame) {
        // A node that runs without a network has no credentials, and sends nothing.
        let Some(credentials) = &self.credentials else { return };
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
            let link = self.spawn_link(address, credentials);
            self.links.insert(address.to_owned(), link);
        }
        let link = self.links.get_mut(address).expect("the link was created above");
        link.last_used = now;

        // Drop the frame if the queue is full, so that a slow peer cannot use up our memory.
        let frame_bytes = frame.memory_bytes();
        let queued_bytes = &link.status.queued_bytes;
        if exceeds!(queued_bytes.load(Ordering::Relaxed) + frame_bytes, LINK_BYTES_MAX) {
            return report_lost(&self.raft_inbox, [&frame]);
        }
        queued_bytes.fetch_add(frame_bytes, Ordering::Relaxed);
        // Sending cannot fail, because the receiving task lives as long as the link.
        let _ = link.frames.send(frame);
    }

    /// Returns true if a simulator has cut the network between this node and an address.
    fn is_partition_simulated(&self, address: &str) -> bool {
        self.observer.as_ref().is_some_and(|observer| !observer.carries(address))
    }

    /// Starts the task that connects to an address and sends frames.
    fn spawn_link(&self, address: &str, credentials: &Credentials) -> Link {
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
        };
        let now = Instant::now();
        Link {
            frames: sender,
            status,
            created: now,
            last_used: now,
            _task: OwnedTask::spawn(task.run()),
        }
    }
}

impl LinkTask {
    /// Connects to the peer and sends the queued frames, until the queue is closed.
    async fn run(mut self) {
        let time_limits = self.time_limits();
        let mut has_last_attempt_failed = false;

        // Whenever we have no connection, we wait for a frame to send before we connect.
        while let Some(first_frame) = self.frames.recv().await {
            let started = Instant::now();
            let Credentials { secret, greeting, format_phase } = &self.credentials;
            let formats = format_phase.borrow().formats_of_peers();
            match connect_within(time_limits, formats, &self.address, secret, greeting).await {
                Ok(connection) => {
                    has_last_attempt_failed = false;
                    self.send_until_disconnected(connection, first_frame).await;
                }
                Err(why) => {
                    reaches!(started.elapsed(), DIAL_TIMEOUT);
                    reaches!(started.elapsed(), LINK_CONNECT_TIMEOUT);
                    let is_first_failure = !has_last_attempt_failed;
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

    const fn time_limits(&self) -> TimeLimits {
        TimeLimits {
            // Limit for trying all of the peer's IP addresses, including the handshake.
            attempt: LINK_CONNECT_TIMEOUT,
            // Limit for opening the TCP connection to one IP address.
            dial: DIAL_TIMEOUT,
            // Once connected, TCP gives up if sent data stays unacknowledged for this long.
            unacknowledged: Some(self.connection_timeout),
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
        self.subtract_from_queued_bytes(&first_frame);
        self.send_frames(connection, first_frame).await;
        self.status.is_connected.store(false, Ordering::Relaxed);

        let address = &self.address;
        debug!(target: NET, node = self.node_name(), address, "a connection to a member has ended");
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
        // A name whose address has changed may have led to another node. Resolve it again soon,
        // but not so soon that the peer takes it for a sign of a dead link.
        let lifetime = (QUICK_RECONNECT_TIMEOUTS + 1) * self.connection_timeout;
        let is_name = self.address.parse::<SocketAddr>().is_err();
        let end = (is_name && peer.address != self.address).then(|| Instant::now() + lifetime);
        let mut batch = vec![first_frame];
        loop {
            // Buffer the frames, so that they go out together.
            for frame in &batch {
                let bytes = frame.encode();
                match sender.push(&bytes) {
                    Ok(()) => self.metrics.sent(ConnectionKind::ToMember).add(bytes.len() as u64),
                    // The frame is too long, or the connection has failed and the flush will too.
                    Err(_) => report_lost(&self.raft_inbox, [frame]),
                }
            }

            // If the flush fails, we can't tell which frames have arrived, so all count as lost.
            let flushed = timeout(FLUSH_TIMEOUT, sender.flush()).await;
            let is_sent = matches!(flushed, Ok(Ok(())));
            if !is_sent {
                return report_lost(&self.raft_inbox, &batch);
            }

            if end.is_some_and(|end| end <= Instant::now()) {
                return;
            }

            // The peer responds on a connection of its own, so it can only close this one. Without
            // noticing that, the link would lose its first frames after a restart of the peer.
            let next_batch = tokio::select! {
                biased;
                _ = receiver.receive() => None,
                next_batch = self.next_batch() => next_batch,
            };
            let Some(next_batch) = next_batch else { return };
            batch = next_batch;
        }
    }

    /// Waits for the next frames to send. Returns a keepalive frame if none arrive in time.
    ///
    /// Returns None if the queue is closed.
    async fn next_batch(&mut self) -> Option<Vec<Frame>> {
        let mut batch = Vec::new();
        let receiving = self.frames.recv_many(&mut batch, limit!(FLUSH_FRAMES_MAX));
        let Ok(frame_count) = timeout(KEEPALIVE_INTERVAL, receiving).await else {
            return Some(vec![Frame::Keepalive]);
        };

        reaches!(frame_count, FLUSH_FRAMES_MAX);
        let is_queue_closed = frame_count == 0;
        if is_queue_closed {
            return None;
        }
        for frame in &batch {
            self.subtract_from_queued_bytes(frame);
        }
        Some(batch)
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
    use tokio::net::TcpListener;

    use super::*;
    use crate::adapters::transport::{Role, accept};

    #[tokio::test]
    async fn link_connects_again_if_its_peer_reads_nothing() {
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
        let (_phase, format_phase) = watch::channel(FormatPhase::Switched(2));
        let (sender, frames) = mpsc::unbounded_channel();
        let task = LinkTask {
            address,
            credentials: Credentials {
                secret: secret.clone(),
                greeting: greeting.clone(),
                format_phase,
            },
            frames,
            status: Arc::default(),
            // TCP must not give up first.
            connection_timeout: Duration::from_secs(600),
            raft_inbox: mpsc::channel(1).0.downgrade(),
            metrics: Arc::default(),
        };
        // One batch exceeds the buffers of the sockets, and another one waits behind it.
        let bytes = bytes::Bytes::from(vec![0; 64 << 10]);
        (0..3 * FLUSH_FRAMES_MAX)
            .for_each(|_| assert!(sender.send(Frame::Gossip(bytes.clone())).is_ok()));
        let (_task, start, patience) =
            (OwnedTask::spawn(task.run()), Instant::now(), 20 * FLUSH_TIMEOUT);

        let _unread =
            accept(listener.accept().await.unwrap().0, &secret, &greeting, patience).await.unwrap();
        timeout(patience, listener.accept()).await.expect("the link gives up").unwrap();
        assert!(start.elapsed() >= FLUSH_TIMEOUT);
    }
}
