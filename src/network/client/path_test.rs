//! Tests whether long packets reach a node, before the client entrusts a long CRDT write to them.
//!
//! With a wrong MTU, the handshake works and a long request gets lost. The client must not repeat a
//! CRDT write, so that write would fail. Each new client, such as the next command, would start at
//! the same node and fail too. So the first long write of a connection waits for a test:
//! 1. The client sends many keepalives, followed by a read that the node answers by itself.
//! 2. Any answer shows that the keepalives have arrived, and the write follows.
//! 3. Without an answer, the client takes the unsent write to the next node.

use std::time::Duration;

use tokio::time::Instant;

use super::attempts::probe_key;
use crate::adapters::transport::{FrameSender, TransportError};
use crate::core::gossip::ReplicaKind;
use crate::network::protocol::{ClientFrame, ClientRequest, ReplicaRequest};

/// Size from which a request may need a full packet, in bytes.
const LONG_REQUEST_BYTES: usize = 800;
/// Number of keepalives in the test. Each takes 5 bytes, so they exceed even a jumbo frame.
const KEEPALIVES: usize = 2_000;
/// Time that the node has to answer, in addition to the delay of the network.
///
/// A shorter time would drive clients away from a busy node, and the next node may lack their writes.
const PATIENCE: Duration = Duration::from_secs(2);

/// State of the test on one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PathTest {
    #[default]
    NotStarted,
    Running {
        /// Id of the read that follows the keepalives.
        id: u64,
        fails_at: Instant,
    },
    Passed,
}

impl PathTest {
    /// Returns true if a request of this size has to wait for a test that has not begun.
    pub fn must_precede(self, request: &ClientRequest, bytes: usize) -> bool {
        self == Self::NotStarted && !request.is_repeatable() && bytes >= LONG_REQUEST_BYTES
    }

    /// Queues the test. `handshake` is the time that it took to connect.
    pub fn start(
        sender: &mut FrameSender,
        id: u64,
        handshake: Duration,
    ) -> Result<Self, TransportError> {
        let keepalive = ClientFrame::Alive.encode();
        for _ in 0..KEEPALIVES {
            sender.push(&keepalive)?;
        }
        let request =
            ClientRequest::Replica(ReplicaKind::Volatile, ReplicaRequest::Has(probe_key()));
        // A node that can't serve the read yet must say so before the test fails.
        let timeout_ms = PATIENCE.as_millis() as u64 / 2;
        sender.push(&ClientFrame::Request { id, timeout_ms, request }.encode())?;
        Ok(Self::Running { id, fails_at: Instant::now() + PATIENCE + handshake })
    }

    /// Returns the time at which the test fails, or None unless it is running.
    pub const fn fails_at(self) -> Option<Instant> {
        match self {
            Self::Running { fails_at, .. } => Some(fails_at),
            Self::NotStarted | Self::Passed => None,
        }
    }

    pub fn handle_response(&mut self, response_id: u64) {
        if matches!(*self, Self::Running { id, .. } if id == response_id) {
            *self = Self::Passed;
        }
    }

    /// Gives the node more time, because a long request or response is still on its way.
    pub fn handle_slow_progress(&mut self) {
        if let Self::Running { fails_at, .. } = self {
            *fails_at = (*fails_at).max(Instant::now() + PATIENCE);
        }
    }
}
