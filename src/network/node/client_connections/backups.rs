//! The node's side of a backup.
//!
//! The node encodes and sends a copy of its data part by part, so that encoding never blocks the
//! async runtime for long. The last response has the length and the digest of all parts.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::{RunningRequest, rate_limited};
use crate::core::raft::{Failure, FailureReason};
use crate::core::types::limits::{BACKUP_CHUNK_BYTES, CLIENT_BACKUPS_MAX, crossed, exceeds, limit};
use crate::network::node::backup::replica_parts;
use crate::network::protocol::{ClientResponse, time_left};

type LastResponse = Result<ClientResponse, Failure>;

impl RunningRequest {
    /// Runs a backup, unless the node already sends too many to all of its clients together.
    pub(super) async fn limit_backups(
        &self,
        backup: impl Future<Output = LastResponse>,
    ) -> LastResponse {
        let Ok(_permit) = self.node.backup_permits.try_acquire() else {
            crossed!(CLIENT_BACKUPS_MAX, true);
            let message = format!("this node already sends {CLIENT_BACKUPS_MAX} backups");
            return Ok(rate_limited(message));
        };
        backup.await
    }

    pub(super) async fn stream_machine(&self) -> LastResponse {
        let machine = self.linearizable_state().await?.machine.for_backup();
        self.send_parts(machine.snapshot_parts()).await
    }

    pub(super) async fn stream_replica(&self) -> LastResponse {
        // A replica that is still copying must be reported before the client gives up.
        let time_limit = time_left(self.deadline) * 4 / 5;
        let replica = match self.node.crdt().replica_for_backup(time_limit).await {
            Ok(replica) => replica,
            Err(_) if !self.node.crdt().has_replicas() => return self.send_parts(None).await,
            Err(error) => return Ok(ClientResponse::Error(error)),
        };
        self.send_parts(replica_parts(replica)).await
    }

    async fn send_parts(&self, parts: impl IntoIterator<Item = Bytes>) -> LastResponse {
        let (mut hasher, mut bytes) = (Xxh3::new(), 0);
        for part in parts {
            hasher.update(&part);
            bytes += part.len() as u64;
            exceeds!(part.len(), BACKUP_CHUNK_BYTES);
            for chunk in part.chunks(limit!(BACKUP_CHUNK_BYTES)) {
                self.respond(ClientResponse::Chunk(part.slice_ref(chunk)))
                    .await
                    .map_err(stopped)?;
            }
        }
        Ok(ClientResponse::BackupEnd { bytes, digest: hasher.digest() })
    }
}

fn stopped(_cause: impl Sized) -> Failure {
    Failure::without_effect(FailureReason::Stopped)
}
