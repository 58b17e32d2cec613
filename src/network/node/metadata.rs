//! Metadata that each node publishes about itself, and the status of the other nodes from gossip.
//!
//! The leader uses both to choose membership changes.
//!
//! ```text
//! node metadata:      eligible: byte, priority: signed, failure domain: 0, or 1 and text
//! published metadata: name: text, node metadata,
//!     CRDT namespaces: count, each: fixed (src/network/node/namespace_settings.rs)
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::namespace_settings::{PackedSetting, published_settings};
use super::options::NodeOptions;
use crate::core::raft::RaftId;
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{GOSSIP_ADDRESS_BYTES_MAX, GOSSIP_METADATA_BYTES_MAX};
use crate::network::protocol::{Decoded, read_flag};

/// Settings of one node that determine its suitability as a voter. The leader uses them to choose
/// the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeMetadata {
    /// True if the node may become a voter.
    pub is_eligible: bool,
    /// Nodes with a higher priority become voters first.
    pub priority: i64,
    /// Name of a part of the infrastructure, such as a data center. Nodes in the same failure
    /// domain are likely to fail together.
    pub failure_domain: Option<String>,
}

/// Metadata that a node publishes through gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PublishedMetadata {
    pub name: String,
    pub node: NodeMetadata,
    /// The node's CRDT namespaces, each packed into one number: a hash of the namespace's name, and
    /// a bit that is set if the namespace is configured to be stored on disk.
    pub namespaces: Vec<PackedSetting>,
}

/// Status of all other nodes, as gossip on this node reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GossipView {
    /// Time at which this node started to gossip, on the monotonic clock.
    pub since_ms: u64,
    pub nodes: BTreeMap<RaftId, GossipPeer>,
}

/// Status of another node, as gossip last saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GossipPeer {
    pub address: Arc<str>,
    /// False if the node does not respond to gossip.
    pub is_up: bool,
    /// Time at which the node last came up or went down, on the monotonic clock.
    pub since_ms: u64,
    /// Metadata that the node has published. None if it cannot be decoded, for example because the
    /// node runs another software version.
    pub metadata: Option<PublishedMetadata>,
}

impl GossipView {
    /// Returns the addresses of the nodes that are up.
    pub fn live_addresses(&self) -> impl Iterator<Item = String> {
        self.nodes.values().filter(|node| node.is_up).map(|node| node.address.to_string())
    }

    /// Returns the metadata of each node that has published any.
    pub fn node_metadata(&self) -> impl Iterator<Item = (RaftId, &NodeMetadata)> {
        self.nodes.iter().filter_map(|(id, peer)| {
            let published = peer.metadata.as_ref()?;
            Some((*id, &published.node))
        })
    }
}

impl NodeMetadata {
    /// Returns the metadata of a node with these options.
    pub fn from_options(options: &NodeOptions) -> Self {
        Self {
            is_eligible: options.is_eligible,
            priority: options.raft.priority,
            failure_domain: options.failure_domain.clone(),
        }
    }

    pub fn write(&self, writer: &mut Writer) {
        writer.byte(u8::from(self.is_eligible));
        writer.signed(self.priority);
        writer.byte(u8::from(self.failure_domain.is_some()));
        if let Some(domain) = &self.failure_domain {
            writer.bytes(domain.as_bytes());
        }
    }

    pub fn read(reader: &mut Reader) -> Decoded<Self> {
        let is_eligible = read_flag(reader)?;
        let priority = reader.signed("a priority")?;
        let has_failure_domain = read_flag(reader)?;
        let failure_domain =
            if has_failure_domain { Some(reader.text("a failure domain")?) } else { None };
        Ok(Self { is_eligible, priority, failure_domain })
    }
}

impl PublishedMetadata {
    /// Returns the metadata that a node with these options publishes.
    ///
    /// # Errors
    /// `INVALID` if the metadata or the address is too long for a gossip message.
    pub fn from_options(options: &NodeOptions) -> Result<Self> {
        let metadata = Self {
            name: options.name.clone(),
            node: NodeMetadata::from_options(options),
            namespaces: published_settings(&options.namespaces),
        };

        // The metadata must fit into a gossip message. The namespace list is capped, so only the
        // two names can be too long. The error points to the setting for the node's name.
        let length = metadata.encode().len();
        if length > GOSSIP_METADATA_BYTES_MAX {
            let message = format!(
                "the names of the node and of its failure domain are too long: {length} bytes of \
                 metadata, at most {GOSSIP_METADATA_BYTES_MAX} are possible"
            );
            return Err(Error::invalid(message).with_detail("field", "cluster.name"));
        }
        if options.address().len() > GOSSIP_ADDRESS_BYTES_MAX {
            let message =
                format!("the advertised address is longer than {GOSSIP_ADDRESS_BYTES_MAX} bytes");
            return Err(Error::invalid(message).with_detail("limit", GOSSIP_ADDRESS_BYTES_MAX));
        }
        Ok(metadata)
    }

    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        writer.bytes(self.name.as_bytes());
        self.node.write(&mut writer);
        writer.count(self.namespaces.len());
        for namespace in &self.namespaces {
            writer.fixed(*namespace);
        }
        writer.finish()
    }

    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        let mut reader = Reader::new(bytes);
        let name = reader.text("a name")?;
        let node = NodeMetadata::read(&mut reader)?;

        // `count` uses the item size to check that the list fits into the remaining bytes.
        let count = reader.count(size_of::<PackedSetting>(), "the number of namespaces")?;
        let mut namespaces = Vec::new();
        for _ in 0..count {
            let namespace: PackedSetting = reader.fixed("a namespace")?;
            namespaces.push(namespace);
        }
        reader.finish("the end of the metadata")?;
        Ok(Self { name, node, namespaces })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_round_trips_and_truncated_metadata_is_rejected() {
        for failure_domain in [None, Some("rack-7".to_owned())] {
            for (is_eligible, priority) in [(true, 100), (false, -1)] {
                let failure_domain = failure_domain.clone();
                let node = NodeMetadata { is_eligible, priority, failure_domain };
                let metadata =
                    PublishedMetadata { name: "n1".into(), node, namespaces: vec![2, 5] };
                let bytes = metadata.encode();
                assert_eq!(PublishedMetadata::decode(bytes.clone()), Ok(metadata));
                for end in 0..bytes.len() {
                    assert!(PublishedMetadata::decode(bytes.slice(..end)).is_err(), "cut at {end}");
                }
            }
        }
    }

    #[test]
    fn too_long_metadata_is_rejected() {
        let clock = Arc::new(crate::core::types::clock::ManualClock::new(
            crate::core::types::clock::UnixMillis(0),
        ));
        let with_domain_length = |domain_bytes: usize| NodeOptions {
            failure_domain: Some("x".repeat(domain_bytes)),
            ..NodeOptions::alone("n1", clock.clone())
        };
        let well_below_limit = with_domain_length(128);
        let too_long = with_domain_length(GOSSIP_METADATA_BYTES_MAX);
        assert!(PublishedMetadata::from_options(&well_below_limit).is_ok());
        assert!(PublishedMetadata::from_options(&too_long).is_err());

        for extra_bytes in [0, 1] {
            let network = Some(super::super::options::NetworkOptions {
                secret: crate::adapters::transport::Secret::parse(&"0123456789abcdef".repeat(4))
                    .unwrap(),
                listen: String::new(),
                listen_clients: None,
                advertise: "x".repeat(GOSSIP_ADDRESS_BYTES_MAX + extra_bytes),
                join: Vec::new(),
            });
            let options = NodeOptions { network, ..with_domain_length(1) };
            assert_eq!(PublishedMetadata::from_options(&options).is_ok(), extra_bytes == 0);
        }
    }
}
