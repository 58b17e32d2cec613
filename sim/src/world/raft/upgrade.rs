//! Rolling upgrade from format version 1 to 2, in the scenario `upgrade`.
//!
//! Each host begins with the older release, and a start may upgrade it. The simulator reports no
//! formats to an older node, so that node never proposes the switch. It could still read what the
//! real older release cannot, so `promises::raft::known_format` checks all that it receives.
//!
//! A client of an upgraded node gives its strings a shape. After the switch, a real cluster refuses
//! older nodes; here, the remaining hosts are upgraded at that moment.

use plimsoll::kv::{Action, NEWEST_FORMAT, Write};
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
        }
    }

    fn upgrade(&mut self, index: HostIndex) {
        let member = &mut self.hosts[index].raft;
        member.is_upgraded = true;
        if let Some(node) = &mut member.node {
            node.handle_known_format(node.id(), NEWEST_FORMAT);
        }
    }

    fn is_upgraded(&self, id: RaftId) -> bool {
        self.hosts[crate::world::host_of(id)].raft.is_upgraded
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
        let format = if self.is_upgraded(envelope.from) { NEWEST_FORMAT } else { 1 };
        let member = &mut self.hosts[receiver].raft;
        match &mut member.node {
            Some(node) if member.is_upgraded => node.handle_known_format(envelope.from, format),
            _ => check_readable_by_older_node(envelope)?,
        }
        Ok(())
    }

    /// Gives the strings of a write a shape, if the node that receives it runs the newer release.
    pub(super) fn add_shapes(&mut self, index: HostIndex, request: &mut Request) {
        let (Request::Write(command), true) = (request, self.run.plan.is_upgrade()) else { return };
        let host = &self.hosts[index];
        self.raft.checker.shapes.record_request(host.node(), command);
        let writes = match &mut command.action {
            Action::Write { write, .. } if host.raft.is_upgraded => std::slice::from_mut(write),
            Action::Transact { writes, .. } if host.raft.is_upgraded => writes,
            _ => return,
        };
        for write in writes {
            if let Write::Put { value, .. } = write
                && let Ok(shaped) = Encoded::with_shape(&value.decode(), &Shape::Bytes)
            {
                *value = shaped;
            }
        }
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
        let older = node.members().keys().copied().find(|id| !self.is_upgraded(*id));
        if self.raft.checker.shapes.check_applied(node, applied, older)? {
            self.hosts.indexes().for_each(|index| self.upgrade(index));
        }
        Ok(())
    }

    /// Checks at the end of a run that the cluster has switched if it could.
    pub(super) fn check_upgrade_has_ended(&self, leader: &Node) -> Result<(), Violation> {
        let has_older_member = leader.members().keys().any(|id| !self.is_upgraded(*id));
        if has_older_member { Ok(()) } else { check_switched(leader) }
    }
}
