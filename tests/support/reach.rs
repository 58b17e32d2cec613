//! Connects the store of a test to its node, either within the process or as a client over
//! loopback.

use super::ports::free_address;
use plimsoll::client::{Client, ClientOptions};
use plimsoll::cluster::ClusterAccess;
use plimsoll::node::{ClusterNode, NetworkOptions};
use plimsoll::transport::Secret;

/// Connection from a store to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Node,
    #[allow(dead_code, reason = "not every test has clients")]
    Client,
}

impl Reach {
    /// Returns the network options that the node needs for this connection.
    pub fn network(self) -> Option<NetworkOptions> {
        let listen = free_address();
        (self == Self::Client).then(|| NetworkOptions {
            secret: secret(),
            advertise: listen.clone(),
            // A founder without addresses to join would first wait for other clusters.
            join: vec![listen.clone()],
            listen,
            listen_clients: Some(free_address()),
        })
    }

    /// Returns access to a node that was started with these network options.
    pub fn access(node: &ClusterNode, network: Option<NetworkOptions>) -> ClusterAccess {
        let address = network.and_then(|network| network.listen_clients);
        address.map_or_else(
            || ClusterAccess::Node(node.handle().clone()),
            |address| {
                let name = "client".to_owned();
                let options = ClientOptions { addresses: vec![address], secret: secret(), name };
                ClusterAccess::Client(Client::new(options))
            },
        )
    }
}

fn secret() -> Secret {
    Secret::from_bytes([7; 32])
}
