//! Checks each moment at which a node would tell `member remove` that it has all writes of a member.
//!
//! The operator deletes the member's folder after such a confirmation. So the confirming node must
//! have each write that the member has accepted since its start, and the member must accept no more.
//! The check leaves out later starts of the member, which a node behind a partition cannot know.

use std::collections::BTreeMap;

use plimsoll::crdt::{MemberId, Replica, WriteId, WriteIdSet};
use plimsoll::gossip::ReplicaKind;

use crate::names::NodeName;
use crate::promises::{CONFIRMED_WRITES_HAVE_ARRIVED, Violation};

/// One run of a node, from its start to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Life {
    pub member: MemberId,
    /// Number of the start, which grows with each restart of the member.
    pub start: u64,
}

#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// Newest life on each host.
    current_lives: BTreeMap<u8, Life>,
    records: BTreeMap<Life, Record>,
}

#[derive(Debug)]
struct Record {
    host: u8,
    accepted_writes: BTreeMap<ReplicaKind, WriteIdSet>,
    /// Host of the first node that has confirmed these writes.
    confirmed_by: Option<u8>,
}

impl Confirmations {
    pub fn record_start(&mut self, host: u8, life: Life) {
        self.current_lives.insert(host, life);
        let record = Record { host, accepted_writes: BTreeMap::new(), confirmed_by: None };
        self.records.insert(life, record);
    }

    /// Records a write that a node has accepted. Fails if another node has confirmed its writes.
    pub fn check_write(
        &mut self,
        host: u8,
        kind: ReplicaKind,
        write: WriteId,
    ) -> Result<(), Violation> {
        let life = self.current_lives[&host];
        let record = self.records.get_mut(&life).expect("each start is recorded");
        record.accepted_writes.entry(kind).or_default().insert(write);

        let Some(witness) = record.confirmed_by else { return Ok(()) };
        let details = format!(
            "{} accepts a write after {} has confirmed that it has all of them",
            NodeName(host),
            NodeName(witness)
        );
        Err(CONFIRMED_WRITES_HAVE_ARRIVED.broken(details))
    }

    /// Fails unless the replicas on the host `witness` have all writes of a life.
    pub fn check_confirmation(
        &mut self,
        witness: u8,
        life: Life,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) -> Result<(), Violation> {
        let record = self.records.get_mut(&life).expect("each start is recorded");
        record.confirmed_by.get_or_insert(witness);

        for (kind, accepted) in &record.accepted_writes {
            let missing = accepted.difference(replicas[kind].received_writes());
            if !missing.is_empty() {
                let details = format!(
                    "{} confirms that it has all writes of {}, but its {} replica lacks {} of them",
                    NodeName(witness),
                    NodeName(record.host),
                    kind.as_str(),
                    missing.len()
                );
                return Err(CONFIRMED_WRITES_HAVE_ARRIVED.broken(details));
            }
        }
        Ok(())
    }
}
