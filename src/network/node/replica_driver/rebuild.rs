//! Replaces the durable replica of a stopped node that is the only member of its cluster.
//!
//! The entries become new writes of a new incarnation, so the replica knows nothing of former
//! members and their timestamps. With other members, that would bring deleted keys back.

use super::handle::rejection_error;
use super::open_folder;
use crate::core::crdt::{Incarnation, MemberId, MemberList, Options, Replica, StartOptions};
use crate::core::gossip::folder::FolderContents;
use crate::core::raft::Identity;
use crate::core::storage::{Batch, Disk, SnapshotMeta, StorageOptions};
use crate::core::types::clock::{Now, UnixMillis};
use crate::core::types::entry::Ttl;
use crate::core::types::error::Result;
use crate::core::types::limits::TTL_MS_MAX;
use crate::network::node::backup::ReplicaEntry;
use crate::network::node::storage_error;

/// Saves a replica that has exactly the given entries, except those that have expired by `wall`.
pub(crate) fn rebuild_replica(
    disk: impl Disk,
    identity: &Identity,
    entries: impl IntoIterator<Item = ReplicaEntry>,
    wall: UnixMillis,
) -> Result<()> {
    let (member, options) = (MemberId(identity.id.0), Options::default());
    let (mut storage, FolderContents { mut metadata, log }) =
        open_folder(disk, StorageOptions::default(), member, options.clock_bound_ms)?;
    // The next start of the node continues this incarnation, as if it had begun it.
    let number = identity.start + 1;
    let start = StartOptions {
        member,
        restart_counter: number,
        members: MemberList { epoch: 1, members: [member].into() },
        saved_timestamp_limit: UnixMillis(0),
        is_durable: false,
        options,
    };
    let mut replica = Replica::begin(start, None, Incarnation(0));
    metadata.reserved_until = wall.after(1);
    metadata.has_disk_failed = false;
    replica.reserve(metadata.reserved_until);
    for (key, value, deadline) in entries {
        let ttl = match deadline {
            Some(deadline) if deadline <= wall => continue,
            Some(deadline) => Ttl::from_ms((deadline.0 - wall.0).min(TTL_MS_MAX))?,
            None => None,
        };
        replica.put(&key, value, ttl, Now { monotonic_ms: 0, wall }).map_err(rejection_error)?;
    }

    let meta = SnapshotMeta { index: log.last_index + 1, term: number };
    let reset = Batch { reset: Some((meta.index, meta.term)), ..Batch::default() };
    let saved = metadata
        .save(&mut storage)
        .and_then(|()| storage.save_snapshot(meta, &replica.snapshot().1))
        .and_then(|()| storage.write(&reset))
        .and_then(|()| storage.sync())
        .and_then(|()| storage.compact(meta.index));
    saved.map_err(|error| storage_error(&error))
}
