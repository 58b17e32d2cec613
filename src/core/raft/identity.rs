//! Identity of a data directory: its raft id, its incarnation and its cluster.
//!
//! A raft id is random and belongs to one data directory. It is created with the directory and
//! never reused. The incarnation grows by one at every start, and is durable before the node sends
//! its first message. A late response to a message from before a restart therefore never matches.
//!
//! During bootstrap, the identity also stores the node's [`BootstrapAgreement`].
//!
//! The first byte is the format version of the whole directory, so that an older release refuses a
//! directory that it cannot read. The fields are the same in all versions ([`crate::codec`]):
//!
//! ```text
//! version: byte   id: fixed   incarnation
//! cluster: byte, [id: fixed]             0 none, 1 the id follows
//! agreement: byte, [agreement]           0 none, 1 the agreement follows
//!
//! agreement: cluster: fixed   epoch: fixed   start of log time   members: count, each member
//! ```

use bytes::Bytes;

use super::state::{MEMBER_BYTES_MIN, first_snapshot_at, read_member, write_member};
use super::{ClusterId, Member, RaftId};
use crate::core::kv::{FIRST_FORMAT, NEWEST_FORMAT, OLDEST_PEER_FORMAT};
use crate::core::storage::SnapshotMeta;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::RAFT_FOUNDERS_MAX;

/// Identity of a data directory: which member uses it, and to which cluster it belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Raft id of the node that uses this directory.
    pub id: RaftId,
    /// Number of the node's current start. It grows by one each time the node starts.
    pub start: u64,
    /// Cluster of the node, or None before the node has started or joined one.
    pub cluster: Option<ClusterId>,
    /// This node's promise to form a specific new cluster with its peers, or None.
    ///
    /// The promise is stored so that the node cannot agree to a different cluster after a crash. It
    /// is removed once the cluster exists.
    pub bootstrap_agreement: Option<BootstrapAgreement>,
}

/// Agreement between nodes to form a new cluster, with its id and its founding members.
///
/// Each node saves the agreement to disk and keeps it while that cluster can still start, so it
/// cannot become a member of two new clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapAgreement {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Random number that every version of a key contains, so that the new cluster never issues the
    /// same version as another cluster.
    pub epoch: u64,
    /// Initial value of the new cluster's clock. It is the median of the founding members' wall
    /// clocks.
    pub at: UnixMillis,
    /// Founding members, sorted by id.
    pub founders: Vec<Member>,
}

impl Identity {
    /// Creates the identity of a brand-new node, which has no cluster yet. `id` must be random.
    #[must_use]
    pub const fn new(id: RaftId) -> Self {
        Self { id, start: 0, cluster: None, bootstrap_agreement: None }
    }

    /// Returns a copy of this identity that also stores the node's pledge (its agreement) to form a
    /// new cluster.
    pub(super) fn with_bootstrap_agreement(&self, agreement: BootstrapAgreement) -> Self {
        Self { bootstrap_agreement: Some(agreement), ..self.clone() }
    }

    /// Returns a copy of this identity in which the node belongs to `cluster`.
    ///
    /// The copy drops the node's pledge (its agreement) to form a cluster, which is no longer
    /// needed.
    pub(super) const fn as_member_of(&self, cluster: ClusterId) -> Self {
        Self { id: self.id, start: self.start, cluster: Some(cluster), bootstrap_agreement: None }
    }

    /// Encodes this node identity for storage on disk. The encoding is deterministic.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        writer.byte(OLDEST_PEER_FORMAT);
        writer.fixed(self.id.0);
        writer.unsigned(self.start);
        writer.optional_with(self.cluster, |writer, cluster| writer.fixed(cluster.0));
        writer.optional_with(self.bootstrap_agreement.as_ref(), |writer, agreement| {
            agreement.write(writer)
        });
        writer.finish()
    }

    /// Increments the counter of how often the node has started.
    #[cfg(feature = "node")]
    pub(crate) const fn increment_start_count(&mut self) {
        self.start += 1;
    }

    /// Decodes an identity from the bytes of [`Identity::encode`].
    ///
    /// # Errors
    /// If the bytes are not a valid identity of this format version.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        // The string in each read describes the expected item, for the error message.
        let mut reader = Reader::new(bytes);
        if !(FIRST_FORMAT..=NEWEST_FORMAT).contains(&reader.byte("a format version")?) {
            return Err(reader.expected("an identity of this format version"));
        }

        let id = RaftId::read(&mut reader)?;
        let start_count = reader.unsigned("a start number")?;
        let cluster = reader.optional_with("a cluster", |reader| reader.fixed("a cluster id"))?;

        // A node that is still forming a cluster also stores its pledge to be part of that cluster.
        let pledge = reader.optional_with("a bootstrap agreement", BootstrapAgreement::read)?;
        reader.finish("the end of the identity")?;
        Ok(Self {
            id,
            start: start_count,
            cluster: cluster.map(ClusterId),
            bootstrap_agreement: pledge,
        })
    }
}

impl BootstrapAgreement {
    /// Returns the snapshot from which all initial members of the new cluster start.
    pub(super) fn first_snapshot(&self, revision: u64) -> (SnapshotMeta, Bytes) {
        let Self { cluster, epoch, at: start_time, founders } = self;
        first_snapshot_at(revision, *cluster, *epoch, *start_time, founders)
    }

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
        // `fixed` reads a fixed-width integer, and `unsigned` reads a varint.
        let cluster = ClusterId(reader.fixed("a cluster id")?);
        let epoch = reader.fixed("an epoch")?;
        let start_time = UnixMillis(reader.unsigned("a start time")?);

        // Read the founders, the initial members of the cluster.
        let count = reader.count(MEMBER_BYTES_MIN, "the number of founders")?;
        if count > RAFT_FOUNDERS_MAX {
            return Err(reader.expected("the number of founders"));
        }
        let founders = (0..count).map(|_| read_member(reader)).collect::<Result<Vec<_>, _>>()?;

        // Nodes compare their lists of founders, so a list must be sorted and free of duplicates.
        if !founders.is_sorted_by(|one, next| one.id < next.id) {
            return Err(reader.expected("founders in order"));
        }
        Ok(Self { cluster, epoch, at: start_time, founders })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u64) -> Member {
        Member { id: RaftId(number), name: format!("n{number}"), address: "host:1".into() }
    }

    fn agreement_between(founders: Vec<Member>) -> BootstrapAgreement {
        let start_time = UnixMillis(300);
        BootstrapAgreement { cluster: ClusterId(5), epoch: 6, at: start_time, founders }
    }

    #[test]
    fn identities_round_trip() {
        let fresh = Identity::new(RaftId(7));
        let founders = vec![member(1), member(2), member(u64::MAX)];
        let bootstrapping = fresh.with_bootstrap_agreement(agreement_between(founders));
        // `start` counts how often the node has started.
        let in_cluster = Identity { start: 300, ..fresh.as_member_of(ClusterId(9)) };

        for identity in [fresh, in_cluster, bootstrapping] {
            let bytes = identity.encode();
            assert_eq!(Identity::decode(bytes.clone()), Ok(identity));

            // Truncated bytes are never a valid identity.
            for end in 0..bytes.len() {
                assert!(Identity::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn duplicate_founders_are_rejected() {
        let agreement = agreement_between(vec![member(2), member(2)]);
        let identity = Identity::new(RaftId(7)).with_bootstrap_agreement(agreement);
        assert!(Identity::decode(identity.encode()).is_err());
    }
}
