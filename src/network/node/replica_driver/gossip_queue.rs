//! Queue of received gossip messages, with a limited size in bytes.
//!
//! If the queue is full, further messages are dropped, so that no connection has to wait. Gossip
//! sends important information again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::core::types::limits::{CRDT_INBOX_BYTES_MAX, exceeds};

/// Memory that a queued message needs in addition to its data, in bytes.
const OVERHEAD_BYTES: usize = 256;

/// Sending end of the queue that carries incoming gossip messages to the CRDT replicas.
///
/// Each connection from another node has a clone.
#[derive(Clone, Debug)]
pub(in crate::network::node) struct GossipSender {
    sender: mpsc::UnboundedSender<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
    /// Number of messages that were dropped because the queue was full.
    dropped: Arc<AtomicU64>,
}

/// Takes received gossip messages from their queue.
#[derive(Debug)]
pub(super) struct GossipReceiver {
    receiver: mpsc::UnboundedReceiver<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
    dropped: Arc<AtomicU64>,
}

/// Creates an empty queue for received gossip messages, and returns its two ends.
pub(super) fn channel() -> (GossipSender, GossipReceiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let queued_bytes = Arc::new(AtomicUsize::new(0));
    let dropped = Arc::new(AtomicU64::new(0));
    let receiver = GossipReceiver {
        receiver,
        queued_bytes: Arc::clone(&queued_bytes),
        dropped: Arc::clone(&dropped),
    };
    (GossipSender { sender, queued_bytes, dropped }, receiver)
}

impl GossipSender {
    /// Adds a message to the queue, or drops it if the queue is full.
    pub fn send(&self, message: Bytes) {
        let size = queued_size(&message);
        if exceeds!(self.queued_bytes.load(Ordering::Relaxed) + size, CRDT_INBOX_BYTES_MAX) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.queued_bytes.fetch_add(size, Ordering::Relaxed);
        // The node may be stopping.
        _ = self.sender.send(message);
    }
}

impl GossipReceiver {
    /// Waits for the next message. Never returns if all senders are gone.
    pub async fn receive(&mut self) -> Bytes {
        let Some(message) = self.receiver.recv().await else { return std::future::pending().await };
        self.queued_bytes.fetch_sub(queued_size(&message), Ordering::Relaxed);
        message
    }

    /// Returns the next message, or None if the queue is empty.
    pub fn try_receive(&mut self) -> Option<Bytes> {
        let message = self.receiver.try_recv().ok()?;
        self.queued_bytes.fetch_sub(queued_size(&message), Ordering::Relaxed);
        Some(message)
    }

    #[cfg(simulated)]
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed) as u64
    }

    /// Returns the number of dropped messages.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// Returns the memory that a message occupies in the queue, in bytes.
fn queued_size(message: &Bytes) -> usize {
    OVERHEAD_BYTES + message.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_messages_until_one_is_received() {
        let (sender, mut receiver) = channel();
        // With its overhead, each message fills more than half of the queue, so the second is
        // dropped.
        let large = Bytes::from(vec![0; CRDT_INBOX_BYTES_MAX / 2]);
        sender.send(large.clone());
        sender.send(large.clone());
        assert_eq!(receiver.dropped(), 1);

        assert_eq!(receiver.try_receive().as_ref(), Some(&large));
        assert_eq!(receiver.try_receive(), None);
        sender.send(large);
        assert_eq!(receiver.dropped(), 1);
    }
}
