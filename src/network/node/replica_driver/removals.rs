//! Connects the leader's removals of members to gossip, which decides whether they would lose writes.
//!
//! Both directions repeat themselves, so a message that finds its queue full is dropped.

use std::collections::BTreeMap;

use tokio::sync::{mpsc, watch};

use crate::core::crdt::MemberId;
use crate::core::gossip::{Node, Verdict};
use crate::core::raft::RaftId;
use crate::core::types::clock::Now;

/// Number of requests that can wait for the next report of the replica driver.
const QUEUE_LENGTH: usize = 256;
/// Age from which a verdict no longer counts, in milliseconds. The member may have started again.
const VERDICT_COUNTS_MS: u64 = 1_000;

/// The end of the Raft driver and of the clients.
#[derive(Clone)]
pub(in crate::network::node) struct RemovalHandle {
    requests: mpsc::Sender<Request>,
    verdicts: watch::Receiver<Verdicts>,
}

/// The end of the replica driver.
pub(super) struct RemovalQueue {
    requests: mpsc::Receiver<Request>,
    verdicts: watch::Sender<Verdicts>,
}

enum Request {
    Inquire { member: MemberId, asks_to_pause: bool },
    AcceptLoss(MemberId),
}

#[derive(Default)]
struct Verdicts {
    /// Monotonic time of the verdicts, in milliseconds.
    at_ms: u64,
    by_member: BTreeMap<MemberId, Verdict>,
}

pub(super) fn channel() -> (RemovalHandle, RemovalQueue) {
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    let verdicts = watch::Sender::default();
    let handle = RemovalHandle { requests: sender, verdicts: verdicts.subscribe() };
    (handle, RemovalQueue { requests: receiver, verdicts })
}

impl RemovalHandle {
    pub fn verdict(&self, member: RaftId, now: Now) -> Verdict {
        let verdicts = self.verdicts.borrow();
        match verdicts.by_member.get(&MemberId(member.0)) {
            Some(verdict) if now.monotonic_ms < verdicts.at_ms + VERDICT_COUNTS_MS => *verdict,
            _ => Verdict::Open,
        }
    }

    /// See [`Node::inquire`].
    pub fn inquire(&self, member: RaftId, asks_to_pause: bool) {
        _ = self.requests.try_send(Request::Inquire { member: MemberId(member.0), asks_to_pause });
    }

    /// See [`Node::accept_loss`].
    pub fn accept_loss(&self, member: RaftId) {
        _ = self.requests.try_send(Request::AcceptLoss(MemberId(member.0)));
    }
}

impl RemovalQueue {
    /// Passes the waiting requests to gossip, and publishes its verdict on each member.
    pub fn serve<'a>(
        &mut self,
        node: &mut Node,
        members: impl IntoIterator<Item = &'a MemberId>,
        is_store_configured: bool,
        now: Now,
    ) {
        for _ in 0..QUEUE_LENGTH {
            match self.requests.try_recv() {
                Ok(Request::Inquire { member, asks_to_pause }) => {
                    node.inquire(member, asks_to_pause, now);
                }
                Ok(Request::AcceptLoss(member)) => node.accept_loss(member, now),
                Err(_) => break,
            }
        }
        let judge = |id: &MemberId| (*id, node.judge_removal(*id, is_store_configured, now));
        let by_member = members.into_iter().map(judge).collect();
        self.verdicts.send_replace(Verdicts { at_ms: now.monotonic_ms, by_member });
    }
}
