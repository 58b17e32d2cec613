//! Finds out whether long messages reach a member.
//!
//! A wrong MTU loses the full packets only. Handshakes and heartbeats still work, and each long
//! message silently ends its connection. A connection also ends for many other reasons. So after
//! such an end, or when Raft asks, the node *examines* the path: it opens one more connection, and sends a long message
//! without content. If no receipt comes back, the member counts as *blocked* until a later
//! examination succeeds. The connection is separate, so that short messages are not held up.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::events::NET;
use super::frames::Frame;
use super::receipts::SlowLinks;
use crate::adapters::transport::{Connection, Greeting};
use crate::core::raft::RaftId;

/// Number of keepalives in the long message. Each takes 5 bytes, so they exceed even a jumbo frame.
const KEEPALIVES: usize = 2_000;
/// Time between two examinations of a blocked member.
const PAUSE: Duration = Duration::from_secs(1);

/// The member at the end of a link, while it is blocked. The link and its examination share this.
#[derive(Clone, Default)]
pub(super) struct BlockedMember(Arc<Mutex<Option<RaftId>>>);

impl BlockedMember {
    pub fn get(&self) -> Option<RaftId> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace(&self, member: Option<RaftId>) -> Option<RaftId> {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), member)
    }
}

pub(super) struct Examination {
    /// Name of this node.
    pub node: String,
    /// Time in which a receipt must arrive.
    pub patience: Duration,
    pub slow_links: SlowLinks,
    pub blocked: BlockedMember,
}

impl Examination {
    /// Examines the path that `connect` takes, until long messages pass or nothing does.
    pub async fn run<F: Future<Output = Option<Connection>>>(&self, connect: impl Fn() -> F) {
        // A member that accepts no connection is down or cut off, which Raft notices by itself.
        while let Some(connection) = connect().await {
            let Greeting { id, name, .. } = connection.peer.clone();
            let node = &self.node;
            if !self.loses_long_message(connection).await {
                if self.blocked.replace(None).is_some() {
                    info!(target: NET, node, name, "long messages reach a member again");
                }
                return;
            }
            if self.blocked.replace(id).is_none() {
                let fix = "check the MTU of the network between the two nodes";
                warn!(target: NET, node, name, fix, "only short messages reach a member");
            }
            sleep(PAUSE).await;
        }
        self.blocked.replace(None);
    }

    /// Returns true if a long message gets no receipt, and nothing else explains that.
    async fn loses_long_message(&self, connection: Connection) -> bool {
        let Connection { mut sender, mut receiver, peer } = connection;

        // Frames that are sent together form one encrypted record, which arrives whole or not at all.
        let keepalive = Frame::Keepalive.encode();
        for _ in 0..KEEPALIVES {
            sender.push(&keepalive).expect("a keepalive is short");
        }
        let exchange = async {
            sender.flush().await.ok()?;
            receiver.receive().await.ok()?
        };

        // The system may give the connection up before the time is over. If the member has stopped
        // instead, the next attempt to connect shows that.
        let has_receipt = matches!(timeout(self.patience, exchange).await, Ok(Some(_)));
        !has_receipt && !self.slow_links.is_crowded(peer.id)
    }
}
