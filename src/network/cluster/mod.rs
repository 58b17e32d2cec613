//! Access to a cluster, through a node in this process or through a client of other nodes.
//!
//! [`ClusterAccess`] has the same methods for both. [`ClusterSession`] executes each write on the
//! replicated state machine exactly once, and [`Replicas`] reads and writes a namespace of the CRDT
//! replicas.

mod access;
mod replicas;
mod session;

pub use access::ClusterAccess;
pub use replicas::Replicas;
pub use session::ClusterSession;
