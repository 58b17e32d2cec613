//! Holds back the appends with which a leader only announces its commit index.
//!
//! These *commit notices* and their answers are half of the messages of a write. The next append
//! carries the commit index too, so a notice waits a moment for it, and is then dropped. To Raft,
//! that is a network which delays or loses a message.
//!
//! A follower that forwards writes cannot answer its clients without the notice. Until the next
//! tick, it gets each notice at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::core::raft::{Body, Envelope, RaftId};

/// Longest wait of a commit notice. A watch on a follower sees a change that much later.
const NOTICE_DELAY: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct CommitNotices {
    held: BTreeMap<RaftId, (Instant, Envelope)>,
    /// Followers that have forwarded a write since the last tick.
    pub forwarders: BTreeSet<RaftId>,
}

impl CommitNotices {
    pub fn handle_received(&mut self, envelope: &Envelope) {
        if matches!(envelope.body, Body::Forward { .. }) {
            self.forwarders.insert(envelope.from);
        }
    }

    /// Takes a message of the node, and returns the messages to send now, in order.
    pub fn pass(&mut self, envelope: Envelope) -> [Option<Envelope>; 2] {
        let (due, earlier) = self.held.remove(&envelope.to).unzip();
        match envelope.appended_entries() {
            Some(0) if !self.forwarders.contains(&envelope.to) => {
                let due = due.unwrap_or_else(|| Instant::now() + NOTICE_DELAY);
                self.held.insert(envelope.to, (due, envelope));
                [None, None]
            }
            Some(_) => [None, Some(envelope)],
            None => [earlier, Some(envelope)],
        }
    }

    pub fn pop(&mut self) -> Option<Envelope> {
        self.held.pop_first().map(|(_, (_, envelope))| envelope)
    }

    /// Waits until a notice is due, and returns it. Returns None at once if none is held.
    pub async fn next_due(&mut self) -> Option<Envelope> {
        let (due, to) = self.held.iter().map(|(to, (due, _))| (*due, *to)).min()?;
        sleep_until(due).await;
        self.held.remove(&to).map(|(_, envelope)| envelope)
    }
}
