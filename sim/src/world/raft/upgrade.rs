//! Rolling upgrade from format version 1 or 2 to the newest, in the scenario `upgrade`.
//!
//! Each host begins with the older release, and a start may upgrade it. The simulator reports no
//! newer format to an older node, so that node never proposes the switch. It could still read what
//! the real older release cannot, so `promises::raft::known_format` checks all that it receives.
//!
//! A client of an upgraded node gives its strings a shape, and some puts a deadline. After the switch,
//! a real cluster refuses older nodes; here, the remaining hosts are upgraded at that moment.

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Ttl;
use plimsoll::kv::{Action, Increment, NEWEST_FORMAT, Write};
use plimsoll::raft::{AppliedCommand, Envelope, Node, RaftId, Request};
use plimsoll::value::{Encoded, Shape};

use super::RaftPart;
use crate::promises::{Violation, check_readable_by_older_node, check_switched};
use crate::rng::Rng;
use crate::world::events::HostIndex;

/// Probability that a start upgrades its host, in parts per million.
const UPGRADES_PER_MILLION: u32 = 500_000;

impl RaftPart<'_> {
    /// Decides whether a node that has just started runs the newer release, and tells the node.
    pub(super) fn maybe_upgrade(&mut self, index: HostIndex, seed: u64) {
        let is_drawn = self.run.plan.is_upgrade() && Rng::new(seed).chance(UPGRADES_PER_MILLION);
        if is_drawn || self.hosts[index].raft.is_upgraded {
            self.upgrade(index);
        } else if let (2, Some(node)) = (self.older_format(), &mut self.hosts[index].raft.node) {
            node.handle_known_format(node.id(), 2);
        }
    }

    fn upgrade(&mut self, index: HostIndex) {
        let member = &mut self.hosts[index].raft;
        member.is_upgraded = true;
        if let Some(node) = &mut member.node {
            node.handle_known_format(node.id(), NEWEST_FORMAT);
        }
    }

    fn older_format(&self) -> u8 {
        1 + u8::from(
            self.run.plan.is_upgrade() && self.run.plan.fault_free_seed().is_multiple_of(3),
        )
    }

    fn known_format(&self, id: RaftId) -> u8 {
        let is_upgraded = self.hosts[crate::world::host_of(id)].raft.is_upgraded;
        if is_upgraded { NEWEST_FORMAT } else { self.older_format() }
    }

    /// Does the work of the handshake before a node receives a message.
    pub(super) fn exchange_formats(
        &mut self,
        receiver: HostIndex,
        envelope: &Envelope,
    ) -> Result<(), Violation> {
        if !self.run.plan.is_upgrade() {
            return Ok(());
        }
        let (sender, own) = (self.known_format(envelope.from), self.known_format(envelope.to));
        if let Some(node) = self.hosts[receiver].raft.node.as_mut().filter(|_| own > 1) {
            node.handle_known_format(envelope.from, sender.min(own));
        }
        if own < NEWEST_FORMAT {
            check_readable_by_older_node(envelope, own)?;
        }
        Ok(())
    }

    /// Gives the strings of a write a shape, if the node that receives it runs the newer release.
    pub(super) fn add_shapes(&mut self, index: HostIndex, request: &mut Request) {
        let (Request::Write(command), true) = (request, self.run.plan.is_upgrade()) else { return };
        let host = &self.hosts[index];
        // A client does this before it sends an increment to an older node.
        if !host.raft.is_upgraded
            && command.action.increment().is_some()
            && let Action::Write { write: Write::Put { condition, .. }, .. } = &mut command.action
        {
            *condition = Increment::DECLINED;
        }
        let writes = match &mut command.action {
            Action::Write { write, .. } if host.raft.is_upgraded => std::slice::from_mut(write),
            Action::Transact { writes, .. } if host.raft.is_upgraded => writes,
            _ => &mut [],
        };
        for write in writes {
            if let Write::Put { value, .. } = write
                && let Ok(shaped) = Encoded::with_shape(&value.decode(), &Shape::Bytes)
            {
                *value = shaped;
            }
            // A deadline in the past also gives 1 ms, so the history holds with and without it.
            if let Write::Put { ttl: Some(ttl), .. } = write
                && ttl.as_ms() == 1
            {
                *ttl = Ttl::until(UnixMillis(1), UnixMillis(1));
            }
        }
        self.raft.checker.shapes.record_request(host.node(), command);
    }

    /// Checks the format of a command that the first node has applied.
    pub(super) fn check_format(
        &mut self,
        index: HostIndex,
        applied: &AppliedCommand,
    ) -> Result<(), Violation> {
        if !self.run.plan.is_upgrade() {
            return Ok(());
        }
        let node = self.hosts[index].node().expect("only a running node applies commands");
        let oldest = node.members().keys().map(|id| (self.known_format(*id), *id)).min();
        if self.raft.checker.shapes.check_applied(node, applied, oldest)?
            > Some(self.older_format())
        {
            self.hosts.indexes().for_each(|index| self.upgrade(index));
        }
        Ok(())
    }

    /// Checks at the end of a run that the cluster has switched if it could.
    pub(super) fn check_upgrade_has_ended(&self, leader: &Node) -> Result<(), Violation> {
        let has_older_member = leader.members().keys().any(|id| self.known_format(*id) == 1);
        if has_older_member { Ok(()) } else { check_switched(leader) }
    }
}
