//! Checks that no member leaves the cluster with durable CRDT writes, unless the operator accepts that.
//!
//! A member that has lost its disks in a crash must wait for the operator, even if the others happen
//! to have all of its writes: no node can know that. A member that the operator removes while it
//! runs must have passed on each write that it has acknowledged.
//!
//! The check leaves out what the manual does not promise: a member that has started again after a
//! farewell, and one whose removal outlasts its pause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::Client;
use plimsoll::crdt::{MemberId, Replica, WriteIdSet};
use plimsoll::protocol::Phase;
use plimsoll::raft::RaftId;

use super::runtime::now;
use crate::names::NodeName;
use crate::promises::{REMOVAL_KEEPS_DURABLE_WRITES, Violation};

/// Time for which a member refuses durable writes after the leader has asked it to.
const PAUSE: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Removals {
    members: BTreeMap<MemberId, Record>,
}

#[derive(Debug, Default)]
struct Record {
    /// The durable writes that another member must have at its removal.
    owed: WriteIdSet,
    /// All durable writes that the member has ever had.
    received: WriteIdSet,
    has_lost_disks: bool,
    /// Time of the operator's first request to remove the member.
    requested_at: Option<Duration>,
    /// True if the promise does not cover the member.
    is_exempt: bool,
}

impl Removals {
    pub fn observe(&mut self, durable: &Replica) {
        let record = self.members.entry(durable.author().member).or_default();
        record.received.insert_all(durable.received_writes());
        if record.requested_at.is_none_or(|requested_at| now() < requested_at + PAUSE) {
            record.owed = durable.received_writes().clone();
        }
    }

    /// Records the start of a node. It forgets its pause, and may have lost its replica.
    pub fn record_start(&mut self, member: MemberId) {
        let record = self.members.entry(member).or_default();
        record.is_exempt |= record.requested_at.is_some();
    }

    pub fn record_request(&mut self, member: MemberId) {
        self.members.entry(member).or_default().requested_at = Some(now());
    }

    pub fn record_lost_disks(&mut self, member: MemberId) {
        self.members.entry(member).or_default().has_lost_disks = true;
    }

    /// Records that a member has said farewell, or that the operator has accepted the loss.
    pub fn exempt(&mut self, member: MemberId) {
        self.members.entry(member).or_default().is_exempt = true;
    }

    /// Checks the members that a new list of the members lacks.
    pub fn check_list(
        &mut self,
        old: &BTreeSet<MemberId>,
        new: &BTreeSet<MemberId>,
        hosts: &BTreeMap<MemberId, u8>,
    ) -> Result<(), Violation> {
        for member in old.difference(new) {
            let Some(record) = self.members.get(member) else { continue };
            if record.is_exempt {
                continue;
            }
            let name = NodeName(hosts[member]);
            if record.has_lost_disks {
                let details = format!("an empty node has replaced {name}, and nobody was asked");
                return Err(REMOVAL_KEEPS_DURABLE_WRITES.broken(details));
            }
            let others = self.members.iter().filter(|(other, _)| *other != member);
            let missing = others
                .fold(record.owed.clone(), |rest, (_, other)| rest.difference(&other.received));
            if !missing.is_empty() {
                let details =
                    format!("{name} is removed with the only copy of {} writes", missing.len());
                return Err(REMOVAL_KEEPS_DURABLE_WRITES.broken(details));
            }
        }
        Ok(())
    }
}

/// Accepts the loss of a member's writes again and again, until a new node has taken its place.
pub(super) async fn accept_loss_until_replaced(operator: Client, member: RaftId) {
    loop {
        _ = operator.accept_loss(member, CALL_TIMEOUT).await;
        sleep(CALL_TIMEOUT).await;
        if let Ok(status) = operator.status(CALL_TIMEOUT).await
            && let Phase::Member(status) = status.phase
            && status.members.len() > 1
            && !status.members.contains_key(&member)
        {
            return;
        }
    }
}
