//! Gossip: finds out which nodes are running, and spreads writes between CRDT replicas.
//!
//! A [`Node`] combines two parts. The `failure_detector` finds nodes that fail or return. For each
//! replica of the node (see [`crate::crdt`]), `dissemination` decides what to send to which
//! members, and when. `docs/design/gossip.md` describes the protocol.
//! From the `contacts` of a replica, `copying` decides when its node is ready, and `departure` when
//! the node may stop. With a `farewell`, the others can confirm that they have all of its writes.
//! `removal` decides whether the cluster may remove a member.
//!
//! The module does no IO: the caller passes in the time and the received messages, and sends the
//! messages that the node returns. All random choices come from one seed.
//!
//! # Duties of the caller
//! 1. **Save what the replicas need.** Points 1 to 5 and 8 in [`crate::crdt`] apply. Use
//!    [`Node::poll_record`], [`Node::handle_durable`], [`Node::wanted_reservation`] and
//!    [`Node::reserve`], or let `folder::Persister` call them.
//! 2. **Drive the node.** Call [`Node::tick`] at the time that [`Node::due_ms`] returns. After each call
//!    to the node, send all messages from [`Node::poll_transmit`]. They may be lost, repeated, reordered
//!    and late.
//! 3. **Find the receiver.** Send each message to the node with the given id, at the given address. If
//!    the message has no address, use one that you know. Id 0 stands for any node at that address.
//! 4. **Authenticate.** Pass on only messages from trusted nodes, that is, from the encrypted connections
//!    of the cluster.
//! 5. **Provide the members.** Call [`Node::set_list`] with the members that the cluster has decided on,
//!    not with those that gossip has found. Replicas talk only to members; SWIM talks to all nodes.
//!
//! # Guarantees
//! - **No node waits for another.** Unreachable nodes do not delay messages to others. When a node
//!   returns, an exchange brings it up to date.
//! - **Traffic depends on the number of writes.** Each node pushes a write a limited number of times. An
//!   idle node sends one summary and one ping per second.
//! - **Memory is limited**: for writes to send again, messages, remembered nodes, and exchanges (one per
//!   replica).

mod call_context;
mod contacts;
mod copying;
mod departure;
mod dissemination;
mod failure_detector;
mod farewell;
mod fetcher;
#[doc(hidden)]
pub mod folder;
mod lag;
mod message;
mod node;
mod peer;
mod pending_fetch;
mod pusher;
#[cfg(feature = "node")]
pub(crate) mod quota;
mod random;
mod recent_writes;
mod removal;

#[cfg(feature = "node")]
pub(crate) use copying::CopyState;
pub use dissemination::SUMMARY_INTERVAL_MS;
pub use failure_detector::KnownPeer;
pub use lag::Lag;
pub use message::ReplicaKind;
pub use node::{Node, Transmit};
pub use peer::Peer;
#[cfg(feature = "node")]
pub(crate) use removal::Verdict;

/// Number of members to which a replica sends a new write, or a list of recent write ids.
const FANOUT: usize = 3;
