//! Chooses the address at which a node reaches a peer.
//!
//! A peer has two addresses that may differ. One is in the cluster's member list. Its *announced*
//! address is the one that it sent when it last connected to this node. The newer one is used, so
//! that a peer which has moved or is not a member still gets responses.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::Instant;

use crate::core::raft::{Member, RaftId};
use crate::core::types::limits::exceeds;

/// Number of announcements above which a node forgets those of peers that are neither members nor connected.
const ANNOUNCEMENTS_MAX: usize = 256;

pub(super) struct PeerAddresses {
    announcements: BTreeMap<RaftId, Announcement>,
    /// Silence after which a peer may have left its announced address.
    timeout: Duration,
}

struct Announcement {
    address: String,
    /// The member list's address for the peer when it connected. None if it was not a member.
    listed_at_connect: Option<String>,
    heard_at: Instant,
    /// The peer's connections to this node. Each is alive while its task runs.
    connections: Vec<Weak<()>>,
}

impl PeerAddresses {
    pub const fn new(timeout: Duration) -> Self {
        Self { announcements: BTreeMap::new(), timeout }
    }

    pub fn handle_connected(
        &mut self,
        id: RaftId,
        address: String,
        connection: Weak<()>,
        members: &BTreeMap<RaftId, Member>,
    ) {
        // A peer that accepts no connections announces an empty address.
        if address.is_empty() {
            return;
        }
        let listed_at_connect = members.get(&id).map(|member| member.address.clone());
        let earlier = self.announcements.remove(&id);
        let mut connections = earlier.map(|earlier| earlier.connections).unwrap_or_default();
        connections.retain(is_open);
        connections.push(connection);
        let heard_at = Instant::now();
        self.announcements
            .insert(id, Announcement { address, listed_at_connect, heard_at, connections });

        // A peer announces its address only when it connects, and may keep its connection for good. A node
        // with a new disk has no member list, so even its leader is a stranger to it.
        while exceeds!(self.announcements.len(), ANNOUNCEMENTS_MAX) {
            let departed_strangers = self.announcements.iter().filter(|(peer, announcement)| {
                !members.contains_key(peer) && !announcement.connections.iter().any(is_open)
            });
            let longest_silent = departed_strangers.min_by_key(|(_, stranger)| stranger.heard_at);
            // The limit on connections bounds the others.
            let Some((&evicted, _)) = longest_silent else { return };
            self.announcements.remove(&evicted);
        }
    }

    pub fn handle_message(&mut self, from: RaftId) {
        if let Some(announcement) = self.announcements.get_mut(&from) {
            announcement.heard_at = Instant::now();
        }
    }

    /// Returns the most recent address of a peer. `listed` is its address in the member list.
    pub fn newest(&self, id: RaftId, listed: Option<&str>) -> Option<String> {
        // A change of the list does not prove a move: a node that catches up applies old changes.
        let announced = self.announcements.get(&id).filter(|it| {
            listed.is_none()
                || listed == it.listed_at_connect.as_deref()
                || it.heard_at.elapsed() < self.timeout
        });
        announced.map(|it| &*it.address).or(listed).map(str::to_owned)
    }
}

fn is_open(connection: &Weak<()>) -> bool {
    connection.strong_count() > 0
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);
    const LEADER: RaftId = RaftId(1);

    fn leader_at(address: &str) -> BTreeMap<RaftId, Member> {
        [(LEADER, Member { id: LEADER, name: "n1".into(), address: address.into() })].into()
    }

    #[tokio::test(start_paused = true)]
    async fn changed_member_list_wins_only_while_the_peer_is_silent() {
        let mut addresses = PeerAddresses::new(TIMEOUT);
        addresses.handle_connected(LEADER, "third".into(), Weak::new(), &leader_at("first"));
        tokio::time::advance(TIMEOUT).await;
        assert_eq!(addresses.newest(LEADER, Some("first")).unwrap(), "third");
        assert_eq!(addresses.newest(LEADER, Some("second")).unwrap(), "second");
        addresses.handle_message(LEADER);
        assert_eq!(addresses.newest(LEADER, Some("second")).unwrap(), "third");
    }

    #[tokio::test(start_paused = true)]
    async fn strangers_do_not_displace_a_peer_that_has_become_a_member() {
        let mut addresses = PeerAddresses::new(TIMEOUT);
        addresses.handle_connected(LEADER, "new".into(), Weak::new(), &BTreeMap::new());
        for id in (2..).take(2 * ANNOUNCEMENTS_MAX) {
            addresses.handle_connected(RaftId(id), "other".into(), Weak::new(), &leader_at("old"));
        }
        assert_eq!(addresses.newest(LEADER, Some("old")).unwrap(), "new");
        assert_eq!(addresses.announcements.len(), ANNOUNCEMENTS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn node_without_a_member_list_keeps_an_address_while_its_peer_is_connected() {
        let mut addresses = PeerAddresses::new(TIMEOUT);
        let no_members = BTreeMap::new();
        let open = Arc::new(());
        addresses.handle_connected(LEADER, "first".into(), Arc::downgrade(&open), &no_members);
        // The leader's second connection has ended already.
        addresses.handle_connected(LEADER, "first".into(), Weak::new(), &no_members);
        tokio::time::advance(TIMEOUT).await;
        for id in (2..).take(2 * ANNOUNCEMENTS_MAX) {
            addresses.handle_connected(RaftId(id), "other".into(), Weak::new(), &no_members);
        }
        assert_eq!(addresses.newest(LEADER, None).unwrap(), "first");

        drop(open);
        addresses.handle_connected(RaftId(9_999), "other".into(), Weak::new(), &no_members);
        assert_eq!(addresses.newest(LEADER, None), None);
    }
}
