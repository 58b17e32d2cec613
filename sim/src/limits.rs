//! Limits and timeouts of the engine that runs must cross, and the small values that runs give them.
//!
//! A bug behind a limit stays hidden until some run reaches that limit. The engine counts each
//! crossing, and `--coverage` fails if a limit of this file was never crossed.
//!
//! A run lowers about half of the limits, because a small limit can keep the run from reaching
//! another one. The choice depends only on the plan and on the name of the limit, so a recorded
//! schedule keeps its limits when this file gets new ones.
//!
//! The other limits have ordinary tests:
//! - keys, values, times to live, pages and transactions: `tests/docs/limits.rs`
//! - `REVISION_MAX`: `src/core/kv/snapshot/tests.rs`
//! - `RESTORED_TOKEN_MAX`, `CLOCK_LAG_MS_MAX`, `RAFT_FOUNDERS_MAX`:
//!   `tests/node/operations/cases.py`
//! - `RAFT_MEMBERS_MAX`: `tests/raft/node.rs`
//! - `NODE_NAME_BYTES_MAX`: `tests/config/cluster.rs`
//! - the age of a clock reading: `src/core/raft/clock.rs`
//! - the silence of a founder: `src/core/raft/bootstrap/tests.rs`
//! - `IDENTITY_BYTES_MAX`: `tests/engine/storage_contract.rs`
//! - `GOSSIP_PEERS_MAX`, `GOSSIP_PACKET_BYTES_MAX`, `FORGET_AFTER`:
//!   `src/core/gossip/failure_detector.rs`
//! - `GOSSIP_ADDRESS_BYTES_MAX`, `GOSSIP_METADATA_BYTES_MAX`: `src/network/node/metadata.rs`
//! - `CRDT_CLAIMS_MAX`: `src/network/node/replica_driver/durability/tests.rs`
//! - `FRAME_BYTES_MAX`, `GREETING_TEXT_BYTES_MAX`: `tests/node/transport.rs`
//! - a peer that reads nothing, which needs a full socket: `src/network/node/links.rs`
//! - `STALL_TIMEOUT`, which also needs a full socket: `tests/node/client_attacks.rs`
//! - `GOODBYE_TIMEOUT`, `READY_TIMEOUT`: `src/network/node/local_server.rs`
//! - `CLIENT_TIMEOUT_MS_MAX`: `tests/node/client.rs`
//! - `LOCK_RELEASE_MS_MAX`: `tests/stores/locks.rs`
//!
//! `BATCH_BYTES_MAX` is only asserted, because smaller limits keep a batch below it.

use plimsoll::limits::simulated::ByLimit;
use xxhash_rust::xxh3::xxh3_64;

use crate::rng::Rng;

/// Name of a constant of the engine, and its possible small values. Faults alone cross a limit
/// that has none. Durations are in milliseconds.
pub(crate) type Limit = (&'static str, &'static [u64]);

/// Limits of the state machine, of Raft and of the storage.
pub(crate) const RAFT: &[Limit] = &[
    ("BLOCK_KEYS_MAX", &[2, 4]),
    ("CAMPAIGN_PAUSE_TIMEOUTS", &[]),
    ("CLIENT_SESSIONS_MAX", &[4, 6, 12]),
    ("HISTORY_BYTES_MAX", &[4_000, 16_000]),
    ("HISTORY_REVISIONS_MAX", &[2, 30, 300]),
    ("PACKED_VALUE_BYTES_MAX", &[0, 2]),
    ("RAFT_CHUNKS_MAX", &[1, 2]),
    ("RAFT_CHUNK_BYTES", &[]),
    // With less, repeated writes enter the log faster than the leader can replicate them.
    ("RAFT_INFLIGHT_MESSAGES_MAX", &[3, 6]),
    ("RAFT_LOG_BYTES_MAX", &[4_000, 16_000]),
    ("RAFT_MESSAGE_BYTES_MAX", &[600, 2_000]),
    ("RAFT_PROMOTION_LAG_MAX", &[1, 4]),
    ("RAFT_REQUESTS_MAX", &[12, 40]),
    ("RAFT_SNAPSHOT_KEPT_BYTES", &[]),
    ("RAFT_STAMP_PERIOD_MS", &[200, 1_000]),
    ("RAFT_UNCOMMITTED_BYTES_MAX", &[600, 2_000]),
    ("RAFT_UNSYNCED_WRITES_MAX", &[1, 2]),
    ("READ_INDEX_TIMEOUT_HEARTBEATS", &[]),
    ("REMOVALS_MAX", &[1, 2]),
    ("REPEATED_BYTES_MAX", &[0, 200]),
    ("SEGMENT_BYTES", &[]),
    ("SEGMENT_BYTES_MIN", &[1_536]),
    ("SESSION_REPLIES_MAX", &[4, 16]),
    ("SNAPSHOT_PART_BYTES", &[1, 100]),
    ("TRANSFER_ABORT_TIMEOUTS", &[1, 2]),
];

/// Limits of the CRDT replicas and of gossip.
pub(crate) const REPLICAS: &[Limit] = &[
    ("BLOCK_ENTRIES_MAX", &[2, 4]),
    ("BUCKET_ENTRIES_MAX", &[2, 4]),
    ("CLOCK_REPORT_MS_MAX", &[]),
    ("CRDT_BATCH_BYTES", &[1]),
    ("CRDT_CHUNK_BYTES", &[200, 2_000]),
    ("CRDT_PENDING_RECORDS_MAX", &[1]),
    ("CRDT_QUEUED_IDS_PER_KEY_MAX", &[1, 2]),
    ("CRDT_QUEUE_KEYS_MAX", &[1, 2]),
    ("CRDT_RECORD_BYTES_MAX", &[400, 4_000]),
    ("CRDT_REFUSED_MAX", &[1, 4]),
    ("CRDT_SNAPSHOT_BYTES_MIN", &[]),
    ("CRDT_TOMBSTONES_DEFAULT", &[]),
    ("CRDT_TRIE_NODES_PER_MESSAGE_MAX", &[1, 3]),
    ("GOSSIP_CACHE_BYTES_MAX", &[300, 3_000]),
    ("GOSSIP_PUSHED_BYTES_MAX", &[]),
    ("LEAF_KEYS_MAX", &[1, 2]),
    ("RECORDS_IN_FLIGHT_MAX", &[1]),
    ("RETRIES_MAX", &[]),
    ("RETRIES_MAX_AFTER_RESPONSE", &[1, 2]),
    ("SUSPICION_TIMEOUT_MS", &[]),
    ("TIMEOUT_MS_MAX", &[700, 1_500]),
    ("TIMEOUT_MS_MIN", &[]),
    ("TOMBSTONES_PER_GC_MAX", &[3, 8]),
];

/// Limits of the tasks and connections of a node and of its clients, which only `cargo madsim` runs.
#[cfg(madsim)]
pub(crate) const NODE: &[Limit] = &[
    ("ANNOUNCEMENTS_MAX", &[4]),
    ("APPLIED_IN_PLACE_MAX", &[2]),
    ("BACKOFF_MAX", &[]),
    ("BACKUP_CHUNK_BYTES", &[50, 500]),
    ("BATCH_MAX", &[1, 4]),
    ("BUSY_NOTICES_MAX", &[1, 2]),
    ("BUSY_NOTICE_TIMEOUT", &[]),
    ("CLIENT_ANSWER_BYTES_MAX", &[300, 32_000]),
    ("CLIENT_BACKUPS_MAX", &[]),
    ("CLIENT_REQUESTS_MAX", &[4, 16]),
    // Open watches keep their share, so the largest request must fit beside them.
    ("CLIENT_REQUEST_BYTES_MAX", &[2_000, 32_000]),
    ("CLIENT_WATCHES_MAX", &[4, 8]),
    ("CLIENT_WATCH_BYTES_MAX", &[200, 2_000]),
    ("CLOCK_CHECK_TIMEOUT_MS", &[]),
    ("CONNECTIONS_MAX", &[64]),
    ("CONNECT_TIMEOUT", &[]),
    ("CRDT_INBOX_BYTES_MAX", &[16_000, 40_000]),
    ("CRDT_INBOX_MAX", &[2, 16]),
    ("CRDT_STOP_MS_MAX", &[5_000]),
    ("DIAL_TIMEOUT", &[]),
    ("FLUSH_FRAMES_MAX", &[1, 4]),
    ("HANDSHAKE_MS_MAX", &[]),
    ("IDLE_TIMEOUT", &[3_000, 10_000]),
    ("INLINE_SKIPPED_KEYS_MAX", &[0]),
    ("INPUTS_MAX", &[1, 4]),
    ("JOIN_EXPIRY_MS", &[]),
    ("JOIN_REQUESTS_MAX", &[1]),
    ("LINK_BYTES_MAX", &[40_000]),
    ("LINK_CONNECT_TIMEOUT", &[]),
    ("LOG_TAIL_BYTES", &[200, 2_000]),
    ("MESSAGES_PER_BATCH_MAX", &[1, 4]),
    ("NODE_INBOX_MAX", &[8, 64]),
    ("NODE_STALL_MS_MAX", &[]),
    ("PAUSE_THRESHOLD_MS", &[]),
    ("PEER_SILENCE_TIMEOUT", &[]),
    ("PROBE_AFTER_MS", &[]),
    ("RECEIPT_DELAY", &[]),
    ("REQUESTS_PER_BATCH_MAX", &[1, 4]),
    ("RESPONSES_PER_BATCH_MAX", &[1, 4]),
    ("RESPONSE_GRACE_PERIOD", &[]),
    ("RESPONSE_TIMEOUT_MS", &[]),
    ("RESTART_TIMEOUT", &[]),
    ("SEND_BUFFER_BYTES_MAX", &[1, 200]),
    ("SILENCE_MAX", &[]),
    ("SILENCE_TIMEOUT", &[]),
];

/// Limits of the scenario `programs`. None of these values lets an undisturbed call fail.
#[cfg(madsim)]
pub(crate) const PROGRAMS: &[Limit] = &[
    ("BACKLOG_BYTES_MAX", &[500, 2_000]),
    ("BLOCK_KEYS_MAX", &[2, 4]),
    ("CLIENT_SCAN_AHEAD_BYTES", &[1, 400]),
    ("CLIENT_SESSIONS_MAX", &[6]),
    ("CLIENT_WATCH_BYTES_MAX", &[2_000]),
    ("HISTORY_REVISIONS_MAX", &[60, 200]),
    ("PAGE_ITEMS_MAX", &[1, 2]),
    ("REMOVALS_MAX", &[1, 2]),
    ("SEGMENT_BYTES_MIN", &[2_048]),
    ("TRANSACTION_OPERATIONS_MAX", &[2]),
];

/// A limit that must not exceed a fraction of another one: its name, the other one, and the divisor.
const PROPORTIONS: &[(&str, &str, u64)] = &[
    ("BRANCH_ENTRIES_MIN", "BUCKET_ENTRIES_MAX", 2),
    // raft-rs demands it.
    ("RAFT_MESSAGE_BYTES_MAX", "RAFT_UNCOMMITTED_BYTES_MAX", 1),
    // A link never sends a message that is larger than its queue.
    ("RAFT_MESSAGE_BYTES_MAX", "LINK_BYTES_MAX", 5),
];

/// Chooses the limits of a run.
pub(crate) fn draw(seed: u64, limits: &[Limit]) -> ByLimit {
    let mut lowered = ByLimit::new();
    for &(name, values) in limits {
        let mut rng = Rng::for_purpose(seed, xxh3_64(name.as_bytes()));
        if !values.is_empty() && rng.chance(500_000) {
            lowered.insert(name, rng.pick(values));
        }
    }
    for &(name, other, divisor) in PROPORTIONS {
        if let Some(most) = lowered.get(other).map(|value| value / divisor) {
            lowered.entry(name).and_modify(|value| *value = most.min(*value)).or_insert(most);
        }
    }
    lowered
}

/// Returns the limits that the runs of a scenario lower.
pub(crate) fn of_scenario(name: &str) -> &'static [Limit] {
    match name {
        "limits" => RAFT,
        "crdt-limits" => REPLICAS,
        _ => &[],
    }
}

/// Describes each of the limits that no run has crossed.
pub(crate) fn never_crossed(limits: &[Limit], crossings: &ByLimit) -> Vec<String> {
    let names = limits.iter().map(|(name, _)| name).filter(|name| !crossings.contains_key(*name));
    names.map(|name| format!("limit {name}")).collect()
}

/// Returns the line of a failure report that names the lowered limits. It is empty without any.
pub(crate) fn describe(lowered: &ByLimit) -> String {
    if lowered.is_empty() { String::new() } else { format!("lowered limits: {}", list(lowered)) }
}

pub(crate) fn list(numbers: &ByLimit) -> String {
    numbers.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

pub(crate) fn add(sums: &mut ByLimit, crossings: &ByLimit) {
    for (name, count) in crossings {
        *sums.entry(name).or_default() += count;
    }
}
