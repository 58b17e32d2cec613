//! Folder of a node's CRDT replicas: what it contains, when it is written, and how a node starts
//! from it.
//!
//! The folder is a [`Storage`](crate::storage::Storage) with three parts:
//! - The identity is the [`ReplicaMetadata`] of both replicas.
//! - The snapshot and the log belong to the durable replica. Each log entry is a *record* of some
//!   changes. Its term is the incarnation of the replica: the number of the last start at which the
//!   replica may have lost data. Its index is the number of the record, plus a constant for each
//!   incarnation.
//!
//! A new incarnation begins with a snapshot, at an index above all used ones. The snapshot is
//! durable before the replica sends anything. Therefore, the latest snapshot always belongs to the
//! latest incarnation, and so does the log after it.
//!
//! The production node and the simulator both drive this module.
//!
//! # Duties of the driver
//! 1. Read the folder with [`FolderContents::read`], create a [`Persister`], and call
//!    [`Persister::use_member_list_on_disk`]. The replicas start once a list is on disk.
//! 2. After each call to the gossip node, call [`Persister::save_changes`].
//! 3. Execute the commands from [`Persister::poll_command`] in order, and pass each resulting
//!    [`DiskEvent`] to [`Persister::handle_event`]. A [`DiskCommand::SaveSnapshot`] may run beside
//!    later commands, but must end before a [`LogWrite::ReplaceLog`] begins.
//! 4. After a failed command, write nothing except [`ReplicaMetadata::mark_failed`].

mod commands;
mod metadata;
mod persister;
mod replay;
#[cfg(feature = "cli")]
pub(crate) mod salvage;

pub use commands::{DiskCommand, DiskEvent, LogWrite, SavedSnapshot, SnapshotSource, Unsynced};
pub use metadata::ReplicaMetadata;
pub use persister::{FIRST_LIST_EPOCH, Persister, Progress, Settings};
pub use replay::{FolderContents, ReplayedLog};
