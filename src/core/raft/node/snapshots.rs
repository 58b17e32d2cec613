//! Decides when the node takes a snapshot, and compacts the log once the snapshot is saved.
//!
//! The node only copies its state, which is cheap. The driver encodes and saves the copy.
//!
//! Invariant: a node takes at most one snapshot at a time.

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry};

use super::{Node, has_command};
use crate::core::raft::Now;
use crate::core::raft::quota::Usage;
use crate::core::raft::state::SnapshotState;
use crate::core::storage::SnapshotMeta;
use crate::core::types::limits::{RAFT_LOG_BYTES_MAX, crossed, exceeds};

/// Members are split into this many groups, so that they do not all take snapshots at the same
/// time. Each group takes its snapshots at a slightly different log size.
const STAGGER_GROUPS: u64 = 4;

/// Size from which saving a snapshot costs a noticeable part of the time of the writes, in bytes.
const LARGE_SNAPSHOT_BYTES: u64 = 2 << 20;

/// Number of changed keys that a start may always have to replay. Each takes several times as long
/// as an entry of a snapshot.
const REPLAYED_EVENTS: u64 = 250_000;

/// Size of the newest log entries that stay in memory even if every member has them, in bytes.
///
/// If this node becomes the leader, a follower that lags further needs a snapshot.
const LOG_TAIL_BYTES: usize = 8 << 20;

/// Cheap copy of a node's state, which the caller must encode and save to disk as a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotJob {
    state: SnapshotState,
    /// True if a follower waits for this snapshot.
    is_needed_by_follower: bool,
    /// Size limit for caching, in bytes. The node keeps a snapshot in memory for later transfers
    /// only if it is at most this large.
    snapshot_kept_bytes: u64,
}

impl SnapshotJob {
    /// Returns the index and term of the last log entry that the snapshot covers.
    #[must_use]
    pub fn meta(&self) -> SnapshotMeta {
        self.state.meta()
    }

    /// Encodes the whole snapshot. Takes time proportional to the size of the state.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.state.encode()
    }

    /// Returns the size of the encoded snapshot in bytes. This is fast, because it does not encode
    /// the state machine.
    #[must_use]
    pub fn encoded_len(&self) -> u64 {
        self.state.encoded_len()
    }

    /// Encodes the snapshot in parts, on demand. Only one part is in memory at a time.
    pub fn parts(&self) -> impl Iterator<Item = Bytes> {
        self.state.parts()
    }

    /// Returns true if the node needs the encoded snapshot in memory after it is saved.
    ///
    /// The caller must then fill in [`SavedSnapshot::bytes`]. The node needs the bytes if a
    /// follower waits for them, or if they are small enough to cache.
    #[must_use]
    pub const fn needs_bytes(&self, snapshot_size: u64) -> bool {
        self.is_needed_by_follower || snapshot_size <= self.snapshot_kept_bytes
    }
}

/// Snapshot that has been saved to disk.
#[derive(Clone, Debug)]
pub struct SavedSnapshot {
    /// Index and term of the last log entry that the snapshot covers.
    pub meta: SnapshotMeta,
    /// Size of the snapshot in bytes.
    pub length: u64,
    /// Encoded snapshot to send to followers. None if no follower waits for it and it is too large
    /// to cache (see [`SnapshotJob::needs_bytes`]).
    pub bytes: Option<Bytes>,
}

/// Tracks a node's newest snapshot, and the next snapshot while it is being saved.
#[derive(Debug)]
pub(super) struct Snapshots {
    /// Last log index that the newest snapshot covers, or 0 without a snapshot.
    newest_index: u64,
    /// Size of the newest snapshot in bytes, or 0 without a snapshot.
    newest_size: u64,
    /// Size of the entries that have left the memory since the last snapshot began, in bytes.
    trimmed_bytes: usize,
    /// Entries without a command that have left the memory, and that the newest snapshot lacks.
    ///
    /// The node reports only the commands that it applies, and may free an entry at once. So an
    /// observer of its steps finds the other entries here. There is about one for each term.
    trimmed_entries: Vec<Entry>,
    /// Number of changes of keys since then. A command without any counts as one.
    pub unsaved_events: usize,
    /// Job to encode and save a snapshot, until the caller fetches it with [`Node::poll_snapshot`].
    job_to_poll: Option<SnapshotJob>,
    /// Snapshot that is being saved to disk, or None.
    save_in_progress: Option<SaveInProgress>,
}

#[derive(Debug)]
struct SaveInProgress {
    /// Voters and learners that the snapshot lists.
    configuration: ConfState,
}

impl Snapshots {
    pub fn new(newest_index: u64, newest_size: u64) -> Self {
        Self {
            newest_index,
            newest_size,
            trimmed_bytes: 0,
            trimmed_entries: Vec::new(),
            unsaved_events: 0,
            job_to_poll: None,
            save_in_progress: None,
        }
    }

    pub fn set_newest(&mut self, index: u64, size: u64) {
        self.newest_index = index;
        self.newest_size = size;
        self.trimmed_entries.retain(|entry| entry.index > index);
    }
}

impl Node {
    /// Returns the state to save as a snapshot, or None if no snapshot is due.
    pub fn poll_snapshot(&mut self) -> Option<SnapshotJob> {
        self.snapshots.job_to_poll.take()
    }

    /// Notifies the node that the caller has saved a snapshot from [`Node::poll_snapshot`] to disk.
    ///
    /// Returns the index up to which the log on disk may be compacted, or None if a newer snapshot
    /// was installed in the meantime.
    pub fn handle_snapshot_saved(&mut self, saved: SavedSnapshot, now: Now) -> Option<u64> {
        let SavedSnapshot { meta, length: snapshot_size, bytes: data_to_cache } = saved;
        let Some(finished_save) = self.snapshots.save_in_progress.take() else {
            // We never asked for this snapshot.
            return None;
        };

        // We may have installed a newer snapshot from the leader in the meantime.
        let is_outdated = meta.index < self.snapshots.newest_index;
        if self.has_stopped() || is_outdated {
            return None;
        }

        self.snapshots.set_newest(meta.index, snapshot_size);
        self.compact_log(meta.index);
        // The driver reports what its compaction has left.
        self.quota.disk.iter_mut().for_each(|disk| disk.full_segments = 0);

        // Replace the snapshot that we cache for lagging followers.
        match data_to_cache {
            Some(data) => {
                self.cache_snapshot_for_followers(meta, finished_save.configuration, data, now)
            }
            None => self.drop_cached_snapshot(),
        }

        self.process_raft_output(now);

        // We've compacted the log in memory. The caller compacts its log on disk up to this index.
        Some(meta.index)
    }

    /// Removes the entries that a snapshot covers from the in-memory log, except a tail for slow followers.
    fn compact_log(&mut self, snapshot_index: u64) {
        // Retain a tail of the covered entries, for followers that lag only slightly.
        let max_tail_entries = self.options.snapshot_threshold / 2;
        let max_tail_bytes =
            self.quota.log_bytes_max().min(self.options.log_bytes_max as u64) as usize / 4;
        let log = self.raw_node.mut_store();
        let first_retained =
            log.first_index_to_retain(snapshot_index, max_tail_entries, max_tail_bytes);
        log.release_up_to(first_retained - 1);
        self.free_released_entries();
    }

    /// Frees old entries that neither this node nor a follower needs. They stay on disk.
    pub(super) fn trim_log(&mut self) {
        self.free_released_entries();
        let raft = &self.raw_node.raft;
        let followers = raft.prs().iter().filter(|_| self.is_leader());
        let last_unneeded = followers.map(|(_, it)| it.matched).fold(self.applied_index, u64::min);
        let log = self.raw_node.mut_store();
        let bytes_before = log.unreleased_bytes();
        while exceeds!(log.bytes(), LOG_TAIL_BYTES) && log.first_index() <= last_unneeded {
            let entry = log.entry(log.first_index()).filter(|entry| !has_command(entry));
            self.snapshots.trimmed_entries.extend(entry.cloned());
            log.compact_up_to(log.first_index());
        }
        self.snapshots.trimmed_bytes += bytes_before - log.unreleased_bytes();
    }

    /// Returns the entries without a command that [`Self::trim_log`] has freed, oldest first.
    pub(in crate::core::raft) fn trimmed_entries(&self) -> &[Entry] {
        &self.snapshots.trimmed_entries
    }

    /// Returns the snapshot from which the node has started. Its index is 0 if there was none.
    pub(in crate::core::raft) const fn recovered_snapshot(&self) -> SnapshotMeta {
        self.recovered_snapshot
    }

    /// Starts a snapshot if enough entries were applied since the last one, or if a follower needs
    /// one.
    pub(super) fn start_snapshot_if_due(&mut self) {
        // We take only one snapshot at a time.
        if self.has_stopped() || self.snapshots.save_in_progress.is_some() {
            return;
        }
        let is_needed_by_follower = self.log().follower_needs_snapshot();
        if !is_needed_by_follower && !self.is_snapshot_due() {
            return;
        }
        let Some(state) = self.copy_applied_state() else { return };

        // The save counts as in progress from now until our caller reports that it is done.
        self.snapshots.trimmed_bytes = 0;
        self.snapshots.unsaved_events = 0;
        let configuration = state.configuration.clone();
        self.snapshots.save_in_progress = Some(SaveInProgress { configuration });

        // Encoding and saving the state is slow, so we don't do it here. Our caller picks up this
        // job with `poll_snapshot`, and runs it in the background.
        self.snapshots.job_to_poll = Some(SnapshotJob {
            state,
            is_needed_by_follower,
            snapshot_kept_bytes: self.options.snapshot_kept_bytes,
        });
    }

    /// Returns a cheap copy of the node's state, as of the last applied log entry.
    ///
    /// Returns None if the Raft log no longer has the term of that entry. This happens while the
    /// node installs a snapshot from the leader.
    fn copy_applied_state(&self) -> Option<SnapshotState> {
        let term = self.log().term_at(self.applied_index)?;
        Some(SnapshotState {
            cluster: self.cluster,
            index: self.applied_index,
            term,
            configuration: self.configuration().clone(),
            members: self.members.clone(),
            members_changed_at: self.members_changed_at,
            machine: self.machine.clone(),
        })
    }

    /// Returns true if the log has grown enough since the last snapshot to justify a new one.
    fn is_snapshot_due(&self) -> bool {
        let new_entry_count = self.applied_index - self.snapshots.newest_index;
        // Another snapshot would not free the entries that stay for a follower.
        let log_bytes = (self.log().unreleased_bytes() + self.snapshots.trimmed_bytes) as u64;

        // Normally, we take a snapshot after a certain number of entries. But a snapshot of a large
        // state is expensive, so the log must also have grown in proportion to the last snapshot.
        // The jitter differs from node to node, so that not all nodes take a snapshot at once.
        let size = self.snapshots.newest_size;
        let min_log_bytes =
            self.with_jitter(if size < LARGE_SNAPSHOT_BYTES { size / 2 } else { 2 * size });
        let is_worth_its_cost =
            new_entry_count >= self.options.snapshot_threshold && log_bytes >= min_log_bytes;

        // If the log is too large, a single new entry is enough.
        let proportional_bytes = match size {
            ..LARGE_SNAPSHOT_BYTES => 0,
            _ => size.min(self.quota.spare_log_bytes(self.usage())),
        };
        let max_log_bytes =
            self.with_jitter(proportional_bytes.max(self.options.log_bytes_max as u64));
        let is_log_too_large =
            crossed!(RAFT_LOG_BYTES_MAX, new_entry_count > 0 && log_bytes > max_log_bytes);
        let needs_room =
            log_bytes > self.quota.log_bytes_max() || self.quota.needs_snapshot(self.usage());
        let max_events = self.with_jitter((self.usage().entry_count / 3).max(REPLAYED_EVENTS));
        let slows_start = new_entry_count > 0 && self.snapshots.unsaved_events as u64 > max_events;
        let is_due = is_worth_its_cost || is_log_too_large || slows_start;
        (is_due || needs_room && new_entry_count > 0)
            && self.quota.has_room_for_snapshot(self.usage())
    }

    pub(crate) fn usage(&self) -> Usage {
        let (data, entry_count) = self.machine.data_size();
        Usage {
            data,
            entry_count,
            next_snapshot: self.machine.snapshot_bytes(),
            saved_snapshot: self.snapshots.newest_size,
            is_saving: self.snapshots.save_in_progress.is_some(),
            has_peers: self.members.len() > 1,
        }
    }

    /// Lowers a snapshot threshold by up to a quarter.
    ///
    /// The amount depends on the node's id, so that the members do not all take their snapshots at
    /// the same time.
    fn with_jitter(&self, limit: u64) -> u64 {
        // Each group of nodes gets a slightly different limit, so they snapshot at different times.
        let group = self.id.0 % STAGGER_GROUPS;
        let max_reduction = limit / 4;
        limit - max_reduction * group / STAGGER_GROUPS
    }
}
