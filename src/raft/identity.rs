//! Identity of a data directory: its raft id, its start number and its cluster.
//!
//! A raft id is random and belongs to one data directory. It is created with the directory and
//! never reused. The start number grows by one at every start, and is durable before the node sends
//! its first message. A late response to a message from before a restart therefore never matches.
//!
//! A *pledge* is a node's durable agreement to start one particular cluster; see [`BootstrapAgreement`].
//!
//! Format version 1 (primitives of [`crate::codec`]):
//!
//! ```text
//! version: byte   id: fixed   start
//! cluster: byte, [id: fixed]             0 none, 1 the id follows
//! pledge: byte, [pledge]                 0 none, 1 the pledge follows
//!
//! pledge: cluster: fixed   epoch: fixed   start of log time   members: count, each member
//! ```

use bytes::Bytes;

use super::state::{MEMBER_BYTES_MIN, read_member, write_member};
use super::{ClusterId, Member, RaftId};
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::RAFT_FOUNDERS_MAX;

/// Identity of a data directory: which member uses it, and to which cluster it belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Raft id of the node that uses this directory.
    pub id: RaftId,
    /// Number of times that a node was started on this directory.
    pub start: u64,
    /// Cluster of the node, or None before the node has started or joined one.
    pub cluster: Option<ClusterId>,
    /// Agreement of the node to start a new cluster, or None. Removed once that cluster exists.
    pub pledge: Option<BootstrapAgreement>,
}

/// Durable agreement of a node to start a new cluster with exactly these members.
///
/// A node never agrees to a second list, so it cannot become a member of two new clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapAgreement {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Epoch of the new cluster's state machine.
    pub epoch: u64,
    /// Earliest timestamp of a command in the new cluster: the median clock of its founding
    /// members.
    pub at: UnixMillis,
    /// Founding members, sorted by id.
    pub founders: Vec<Member>,
}

impl Identity {
    /// Returns the identity for a node that starts on an empty data directory. `id` must be random.
    #[must_use]
    pub const fn new(id: RaftId) -> Self {
        Self { id, start: 0, cluster: None, pledge: None }
    }

    /// Encodes the identity. Equal identities have equal bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        writer.byte(FORMAT_VERSION);
        writer.fixed(self.id.0);
        writer.unsigned(self.start);
        writer.optional_with(self.cluster, |writer, cluster| writer.fixed(cluster.0));
        writer.optional_with(self.pledge.as_ref(), |writer, pledge| pledge.write(writer));
        writer.finish()
    }

    /// Decodes an identity from the bytes of [`Identity::encode`].
    ///
    /// # Errors
    /// If the bytes are not a valid identity of this format version.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.byte("a format version")? != FORMAT_VERSION {
            return Err(reader.expected("an identity of this format version"));
        }
        let id = RaftId::read(&mut reader)?;
        // The node counts its starts, to ignore responses to messages from before a restart.
        let start = reader.unsigned("a start number")?;
        let cluster = reader.optional_with("a cluster", |reader| reader.fixed("a cluster id"))?;
        // A pledge is the agreement of a node without a cluster to start a certain new one.
        let pledge = reader.optional_with("a pledge", BootstrapAgreement::read)?;
        reader.finish("the end of the identity")?;
        Ok(Self { id, start, cluster: cluster.map(ClusterId), pledge })
    }
}

impl BootstrapAgreement {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.fixed(self.cluster.0);
        writer.fixed(self.epoch);
        writer.unsigned(self.at.0);
        writer.count(self.founders.len());
        for founder in &self.founders {
            write_member(writer, founder);
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        // A pledge is the agreement of a node to start a new cluster together with others: with
        // this id, this epoch of its data, this time of its first command, and these members.
        let cluster = ClusterId(reader.fixed("a cluster id")?);
        let epoch = reader.fixed("an epoch")?;
        let at = UnixMillis(reader.unsigned("an instant")?);

        let count = reader.count(MEMBER_BYTES_MIN, "the number of founders")?;
        if count > RAFT_FOUNDERS_MAX {
            return Err(reader.expected("the number of founders"));
        }
        let mut founders = Vec::with_capacity(count);
        for _ in 0..count {
            founders.push(read_member(reader)?);
        }
        // Nodes compare pledges, so equal lists must have the same order. No id may occur twice.
        if !founders.is_sorted_by(|one, next| one.id < next.id) {
            return Err(reader.expected("founders in order"));
        }
        Ok(Self { cluster, epoch, at, founders })
    }
}

const FORMAT_VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u64) -> Member {
        Member { id: RaftId(number), name: format!("n{number}"), address: "host:1".into() }
    }

    #[test]
    fn identities_round_trip() {
        // The agreement of a node to start a new cluster with the members 1, 2 and `u64::MAX`.
        let pledge = BootstrapAgreement {
            cluster: ClusterId(5),
            epoch: 6,
            at: UnixMillis(300),
            founders: vec![member(1), member(2), member(u64::MAX)],
        };
        for identity in [
            Identity::new(RaftId(7)),
            Identity { start: 300, cluster: Some(ClusterId(9)), ..Identity::new(RaftId(7)) },
            Identity { pledge: Some(pledge), ..Identity::new(RaftId(7)) },
        ] {
            let bytes = identity.encode();
            assert_eq!(Identity::decode(bytes.clone()), Ok(identity));

            // Truncated bytes are never a valid identity.
            for end in 0..bytes.len() {
                assert!(Identity::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn founders_out_of_order_are_rejected() {
        let (at, founders) = (UnixMillis(300), vec![member(2), member(2)]);
        let pledge = BootstrapAgreement { cluster: ClusterId(5), epoch: 6, at, founders };
        let identity = Identity { pledge: Some(pledge), ..Identity::new(RaftId(7)) };
        assert!(Identity::decode(identity.encode()).is_err());
    }
}
