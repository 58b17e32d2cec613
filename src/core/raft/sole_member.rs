//! Decides whether the only member of a cluster may serve.
//!
//! A sole member is its own majority, so Raft does not stop one that exists by mistake: a founder
//! that was replaced with an empty folder, a copied folder, or a backup that was restored on every node.
//! Clients can't tell it from the real cluster, because both have the same secret.
//!
//! 1. After its start, the member *looks* for other clusters, and calls wait. It asks the nodes that
//!    it is configured to join. If there are none and it has no data, it waits to be contacted.
//! 2. Once it has met another cluster, it *refuses* calls. Silence does not end this, because a
//!    partition is silent too. Only a restart or a second member does.
//! 3. Beside a cluster of several members it admits no second member, or both clusters would serve.
//! 4. A restore or recovery replaces a cluster on purpose, so the former members do not count.

use std::collections::BTreeSet;

use super::lineage::RESTORED_REVISION;

/// Longest time for which a member looks. A leader dials a lost member at least once a second.
pub(crate) const LOOK_MS: u64 = 2_000;

/// What a node does with calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Service {
    #[default]
    Serves,
    Looks,
    Refuses,
}

/// Another cluster, as one of its nodes reports it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OtherCluster {
    pub revision: u64,
    pub member_count: usize,
    /// True if one of its members has the name or the address of this node.
    pub lists_this_node: bool,
}

/// What a node has learned of other clusters since it became the only member of its own.
#[derive(Debug, Default)]
pub(crate) struct SoleMember {
    look_ms_left: u64,
    unasked: BTreeSet<String>,
    has_rival: bool,
    is_outnumbered: bool,
}

impl SoleMember {
    /// Returns the state of a node that starts as the only member, and accepts other nodes.
    pub fn at_start(revision: u64, join_addresses: &[String], own_address: &str) -> Self {
        let unasked: BTreeSet<_> =
            join_addresses.iter().filter(|it| *it != own_address).cloned().collect();
        // A founder that has refused from its start is still empty after a restart.
        let looks = !unasked.is_empty() || (join_addresses.is_empty() && revision == 0);
        Self { look_ms_left: if looks { LOOK_MS } else { 0 }, unasked, ..Self::default() }
    }

    pub const fn handle_tick(&mut self, elapsed_ms: u64) {
        self.look_ms_left = self.look_ms_left.saturating_sub(elapsed_ms);
    }

    /// Records that a question to an address has ended, with or without an answer.
    pub fn handle_asked(&mut self, address: &str) {
        if self.unasked.remove(address) && self.unasked.is_empty() {
            self.look_ms_left = 0;
        }
    }

    /// Records a node of another cluster. `other` is None if the node has only connected.
    pub fn handle_meeting(&mut self, own_revision: u64, other: Option<OtherCluster>) {
        // Another restore of the same data has never had this node as a member.
        let is_former = |other: OtherCluster| {
            other.revision < RESTORED_REVISION
                || (other.lists_this_node && other.revision <= own_revision)
        };
        if own_revision < RESTORED_REVISION || !other.is_none_or(is_former) {
            self.has_rival = true;
            self.is_outnumbered |= other.is_some_and(|other| other.member_count > 1);
        }
    }

    pub const fn service(&self) -> Service {
        match self {
            Self { has_rival: true, .. } => Service::Refuses,
            Self { look_ms_left: 1.., .. } => Service::Looks,
            _ => Service::Serves,
        }
    }

    pub const fn admits_members(&self) -> bool {
        self.look_ms_left == 0 && !self.is_outnumbered
    }
}

#[cfg(test)]
mod tests {
    use super::Service::{Looks, Refuses, Serves};
    use super::*;

    #[test]
    fn only_an_empty_founder_waits_to_be_contacted() {
        assert_eq!(SoleMember::at_start(1, &[], "a").service(), Serves);
        assert_eq!(SoleMember::at_start(0, &["a".into()], "a").service(), Serves);

        let mut founder = SoleMember::at_start(0, &[], "a");
        founder.handle_asked("b");
        founder.handle_tick(LOOK_MS - 1);
        assert_eq!((founder.service(), founder.admits_members()), (Looks, false));
        founder.handle_tick(1);
        assert_eq!((founder.service(), founder.admits_members()), (Serves, true));
    }

    #[test]
    fn member_serves_after_it_has_asked_each_join_address() {
        let mut member = SoleMember::at_start(7, &["a", "b", "c"].map(String::from), "a");
        for (address, service) in [("b", Looks), ("b", Looks), ("c", Serves)] {
            member.handle_asked(address);
            assert_eq!(member.service(), service);
        }
    }

    #[test]
    fn member_refuses_for_good_unless_it_replaces_the_other_cluster() {
        const NOW: u64 = 1_800_000_000_000_000;
        let other = |revision, member_count, lists_this_node| {
            Some(OtherCluster { revision, member_count, lists_this_node })
        };
        for (case, own_revision, other, expected) in [
            ("founder, contacted", 0, None, (Refuses, true)),
            ("replaced founder", 0, other(5, 3, true), (Refuses, false)),
            ("replaced founder with writes", 9, other(5, 3, true), (Refuses, false)),
            ("two founders", 9, other(5, 1, false), (Refuses, true)),
            ("restored, contacted", NOW, None, (Serves, true)),
            ("former members", NOW, other(5, 3, true), (Serves, true)),
            ("restored on a new host", NOW, other(5, 3, false), (Serves, true)),
            ("former members, once restored", NOW, other(NOW - 1, 3, true), (Serves, true)),
            ("replaced by a later restore", NOW, other(NOW + 1, 3, true), (Refuses, false)),
            ("restored twice", NOW, other(NOW - 1, 1, false), (Refuses, true)),
            ("the other restore has grown", NOW, other(NOW - 1, 2, false), (Refuses, false)),
        ] {
            let mut member = SoleMember::default();
            member.handle_meeting(own_revision, other);
            member.handle_tick(u64::MAX);
            member.handle_meeting(own_revision, None);
            assert_eq!((member.service(), member.admits_members()), expected, "{case}");
        }
    }
}
