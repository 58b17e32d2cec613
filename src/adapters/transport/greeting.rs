//! The first message on a connection, in which each side describes itself.
//!
//! ```text
//! role: byte (0 node, 1 client)   cluster: 0, or 1 and fixed   id: 0, or 1 and fixed
//! name: bytes   address: bytes
//! ```

use bytes::Bytes;

use super::error::TransportError;
use crate::core::raft::{ClusterId, RaftId};
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::GREETING_TEXT_BYTES_MAX;

const ROLE_PEER: u8 = 0;
const ROLE_CLIENT: u8 = 1;

/// Size of an optional id in bytes: a presence flag and 64 bits.
const ID_BYTES_MAX: usize = 1 + 8;

/// Maximum size of a name or address in bytes, with its length prefix.
const TEXT_BYTES_MAX: usize = 2 + GREETING_TEXT_BYTES_MAX;

/// Maximum size of a greeting in bytes: a role byte, two ids, a name and an address.
pub(super) const GREETING_BYTES_MAX: usize = 1 + 2 * ID_BYTES_MAX + 2 * TEXT_BYTES_MAX;

/// First message on a connection, in which the sender identifies itself.
///
/// The receiver uses the greeting to decide whether to keep the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// Node or client.
    pub role: Role,
    /// Cluster that the sender belongs to or wants to reach, or None if the sender knows none yet.
    pub cluster: Option<ClusterId>,
    /// Raft id of a node.
    pub id: Option<RaftId>,
    /// Name for logs and messages.
    pub name: String,
    /// Address on which a node accepts connections. Empty if it accepts none.
    pub address: String,
}

/// Kind of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Node of a cluster.
    Peer,
    /// Client of a cluster.
    Client,
}

impl Greeting {
    /// Encodes the greeting.
    ///
    /// # Errors
    /// [`TransportError::GreetingTooLong`] if the name or the address is too long.
    pub fn encode(&self) -> Result<Bytes, TransportError> {
        for (field, text) in [("name", &self.name), ("address", &self.address)] {
            if text.len() > GREETING_TEXT_BYTES_MAX {
                return Err(TransportError::GreetingTooLong { field });
            }
        }
        let mut writer = Writer::with_capacity(64);
        writer.byte(match self.role {
            Role::Peer => ROLE_PEER,
            Role::Client => ROLE_CLIENT,
        });
        writer.optional_with(self.cluster, |writer, cluster| writer.fixed(cluster.0));
        writer.optional_with(self.id, |writer, id| writer.fixed(id.0));
        writer.bytes(self.name.as_bytes());
        writer.bytes(self.address.as_bytes());
        Ok(writer.finish())
    }

    /// Decodes a greeting.
    ///
    /// # Errors
    /// If the bytes are not the result of [`Greeting::encode`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let role = match reader.byte("a role")? {
            ROLE_PEER => Role::Peer,
            ROLE_CLIENT => Role::Client,
            _ => return Err(reader.expected("a role")),
        };
        let cluster =
            reader.optional_with("a cluster id", |reader| reader.fixed("a cluster id"))?;
        let id = reader.optional_with("a raft id", RaftId::read)?;
        let name = read_text(&mut reader, "a name")?;
        let address = read_text(&mut reader, "an address")?;
        reader.finish("the end of the greeting")?;
        Ok(Self { role, cluster: cluster.map(ClusterId), id, name, address })
    }
}

fn read_text(reader: &mut Reader, what: &'static str) -> Result<String, DecodeError> {
    let text = reader.text(what)?;
    if text.len() > GREETING_TEXT_BYTES_MAX {
        return Err(reader.expected(what));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn longest() -> Greeting {
        Greeting {
            role: Role::Peer,
            cluster: Some(ClusterId(u64::MAX)),
            id: Some(RaftId(1)),
            name: "n".repeat(GREETING_TEXT_BYTES_MAX),
            address: "a".repeat(GREETING_TEXT_BYTES_MAX),
        }
    }

    #[test]
    fn greetings_round_trip_and_truncated_ones_are_rejected() {
        let shortest = Greeting {
            role: Role::Client,
            cluster: None,
            id: None,
            name: String::new(),
            address: String::new(),
        };
        for greeting in [shortest, longest()] {
            let bytes = greeting.encode().unwrap();
            assert!(bytes.len() <= GREETING_BYTES_MAX);
            assert_eq!(Greeting::decode(bytes.clone()), Ok(greeting));
            for end in 0..bytes.len() {
                assert!(Greeting::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
        }
        assert_eq!(longest().encode().unwrap().len(), GREETING_BYTES_MAX);
    }

    #[test]
    fn invalid_greetings_are_rejected() {
        // A greeting starts with a role. Then follow the ids of the cluster and of the node, each
        // after a flag that shows whether it is present. At the end are a name and an address, each
        // after its length.
        let invalid: [(&str, &[u8]); 7] = [
            ("unknown role", &[2, 0, 0, 0, 0]),
            ("unknown flag of the cluster id", &[0, 2, 0, 0, 0]),
            ("unknown flag of the node id", &[0, 0, 2, 0, 0]),
            ("node id 0", &[0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            ("name that is not UTF-8", &[0, 0, 0, 1, 0xff, 0]),
            ("address that is not UTF-8", &[0, 0, 0, 0, 1, 0xff]),
            ("additional byte", &[0, 0, 0, 0, 0, 0]),
        ];
        for (problem, bytes) in invalid {
            assert!(Greeting::decode(Bytes::from_static(bytes)).is_err(), "{problem}");
        }

        // The name is too long.
        let mut writer = Writer::new();
        writer.raw(&[0, 0, 0]);
        writer.bytes(&[b'n'; GREETING_TEXT_BYTES_MAX + 1]);
        writer.byte(0);
        assert!(Greeting::decode(writer.finish()).is_err());
    }

    #[test]
    fn oversized_greeting_is_rejected_with_its_field() {
        let mut greeting = longest();
        greeting.address.push('a');
        assert_eq!(greeting.encode(), Err(TransportError::GreetingTooLong { field: "address" }));
        greeting.name.push('n');
        assert_eq!(greeting.encode(), Err(TransportError::GreetingTooLong { field: "name" }));
    }
}
