//! [`TransportError`], with messages that name the cause and the fix.

use std::fmt;

use crate::core::kv::{NEWEST_FORMAT, OLDEST_PEER_FORMAT};
use crate::core::types::codec::DecodeError;
use crate::core::types::limits::{FRAME_BYTES_MAX, GREETING_TEXT_BYTES_MAX};

/// Reason why a connection could not be opened, or has failed.
///
/// After network errors it makes sense to connect again. After [`Secret`](Self::Secret),
/// [`Version`](Self::Version) and [`Foreign`](Self::Foreign), somebody must first change the
/// configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransportError {
    /// The host name cannot be resolved.
    Address {
        /// Address, as the caller has passed it.
        address: String,
        /// Message of the operating system.
        why: String,
    },
    /// No connection is possible to this address.
    Unreachable {
        /// Address, as the caller has passed it.
        address: String,
        /// Reason why the last connection attempt failed.
        why: String,
    },
    /// An operation took too long.
    Timeout {
        /// Activity that timed out, such as "connecting to the peer".
        doing: &'static str,
        /// Time limit in milliseconds.
        after_ms: u64,
    },
    /// The connection has failed.
    Broken {
        /// Message of the operating system.
        why: String,
    },
    /// The peer closed the connection too early.
    Cut {
        /// Data that was cut off, such as "the handshake" or "a frame".
        what: &'static str,
    },
    /// The peer uses another protocol.
    Foreign,
    /// The peer uses another version of the protocol.
    Version {
        /// Version of the peer.
        peer: u8,
    },
    /// The peer's secret differs from the local secret.
    Secret,
    /// The peer has too many connections.
    Full,
    /// The greeting of the peer is invalid.
    Greeting(DecodeError),
    /// An encrypted record (a piece of the stream) was changed, repeated, reordered or lost in transit.
    Tampered {
        /// Number of the record, from 0.
        record: u64,
    },
    /// The peer has sent a frame that is too long.
    Oversized {
        /// Length of the frame in bytes.
        bytes: usize,
        /// Maximum length in bytes.
        bytes_max: usize,
    },
    /// The caller wants to send a frame that is too long. Nothing was sent.
    FrameTooLong {
        /// Length of the frame in bytes.
        bytes: usize,
    },
    /// The name or address in the local greeting is too long to send.
    GreetingTooLong {
        /// Field of the greeting that is too long: `name` or `address`.
        field: &'static str,
    },
    /// The random number generator of the operating system has failed.
    Random,
}

impl TransportError {
    pub(super) fn broken(error: &std::io::Error) -> Self {
        Self::Broken { why: error.to_string() }
    }
}

impl fmt::Display for TransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address { address, why } => {
                write!(f, "cannot resolve the address `{address}`: {why}; use `host:port`")
            }
            Self::Unreachable { address, why } => {
                write!(f, "no connection to `{address}`: {why}; is the node running there?")
            }
            Self::Timeout { doing, after_ms } => {
                write!(f, "{doing} took longer than {after_ms} ms")
            }
            Self::Broken { why } => write!(f, "the connection failed: {why}"),
            Self::Cut { what } => write!(f, "the peer closed the connection within {what}"),
            Self::Foreign => f.write_str(
                "the peer is not a node of Plimsoll: check the port",
            ),
            Self::Version { peer } if *peer < OLDEST_PEER_FORMAT => write!(
                f,
                "the peer uses version {peer} of the protocol, and this program needs version \
                 {OLDEST_PEER_FORMAT}: upgrade all nodes and clients to Plimsoll 0.1.3 first, or stop \
                 them all and start them with this release"
            ),
            Self::Version { peer } => write!(
                f,
                "the peer uses version {peer} of the protocol, and this program version \
                 {NEWEST_FORMAT}: install the same release of Plimsoll"
            ),
            Self::Secret => f.write_str(
                "the peer does not hold the cluster's secret: use one secret for all nodes and clients",
            ),
            Self::Full => f.write_str("the peer has too many connections; try again later"),
            Self::Greeting(error) => write!(f, "the peer sent an invalid greeting: {error}"),
            Self::Tampered { record } => write!(
                f,
                "record {record} of the connection was damaged, repeated or reordered on the way"
            ),
            Self::Oversized { bytes, bytes_max } => {
                write!(f, "the peer sent a message of {bytes} bytes, the limit is {bytes_max}")
            }
            Self::FrameTooLong { bytes } => {
                write!(f, "the message has {bytes} bytes, the limit is {FRAME_BYTES_MAX}")
            }
            Self::GreetingTooLong { field } => {
                write!(f, "the own {field} is longer than {GREETING_TEXT_BYTES_MAX} bytes")
            }
            Self::Random => f.write_str("the operating system has no random numbers"),
        }
    }
}

impl std::error::Error for TransportError {}
