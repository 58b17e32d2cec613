//! Tells a slow connection between two nodes from a dead one.
//!
//! A firewall or a pulled cable drops packets without an error, and the operating system keeps such
//! a connection for many minutes. A missing answer proves nothing, because a long message may still
//! be on its way. So the receiving node sends a *receipt* back on the same connection, soon after any
//! bytes have arrived. Its one byte says whether they arrive slowly.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::core::raft::RaftId;

pub(super) const RECEIPT: &[u8] = &[0];
pub(super) const SLOW_RECEIPT: &[u8] = &[1];
/// Longest time between the arrival of a frame and its receipt.
pub(super) const RECEIPT_DELAY: Duration = Duration::from_millis(500);
/// Time for which a sign of slow traffic counts. TCP pauses that long after a few lost packets.
const SLOW_FOR: Duration = Duration::from_millis(1_500);
/// Time after which a sign of slow traffic is forgotten.
const CROWDED_FOR: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Traffic {
    Raft,
    IncomingGossip,
    OutgoingGossip,
}

/// When each kind of traffic with each peer was last slow. All connections of a node share it.
#[derive(Clone, Default)]
pub(super) struct SlowLinks(Arc<Mutex<BTreeMap<(RaftId, Traffic), Instant>>>);

impl SlowLinks {
    pub fn record(&self, peer: Option<RaftId>, traffic: Traffic) {
        self.recent().extend(peer.map(|peer| ((peer, traffic), Instant::now())));
    }

    /// Returns the peers with which this traffic is slow right now.
    pub fn peers(&self, traffic: Traffic) -> Vec<RaftId> {
        let signs = self.recent();
        let current = signs.iter().filter(|(key, at)| key.1 == traffic && at.elapsed() < SLOW_FOR);
        current.map(|((peer, _), _)| *peer).collect()
    }

    /// Returns true if any traffic with a peer was slow lately, so that its receipts may be late.
    pub fn is_crowded(&self, peer: Option<RaftId>) -> bool {
        self.recent().keys().any(|(id, _)| Some(*id) == peer)
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<(RaftId, Traffic), Instant>> {
        let mut signs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        signs.retain(|_, at| at.elapsed() < CROWDED_FOR);
        signs
    }
}
