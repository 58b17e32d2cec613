//! All limits of the engine.
//!
//! `docs/limits.md` lists those that users can meet, and `tests/docs/limits.rs` compares both. A
//! request that exceeds a limit fails, and `details.limit` of the error is the limit. The other
//! limits bound messages, queues and files, and usually only delay work.
//!
//! The state machine depends on some of these constants, so all nodes of a cluster must have the same.
//! Limits that a configuration sets, such as `max_size`, apply before a command enters the log.

#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulated;

/// Returns the value of a limit. A simulator may have lowered it.
macro_rules! limit {
    ($name:ident) => {{
        #[cfg(feature = "simulation")]
        let value = $crate::core::types::limits::simulated::value(stringify!($name), $name);
        #[cfg(not(feature = "simulation"))]
        let value = $name;
        value
    }};
}

/// Returns a condition that is true when a limit or timeout takes effect. A simulator counts that.
macro_rules! crossed {
    ($name:ident, $is_crossed:expr) => {{
        let (_, is_crossed) = ($name, $is_crossed);
        #[cfg(feature = "simulation")]
        if is_crossed {
            $crate::core::types::limits::simulated::count(stringify!($name));
        }
        is_crossed
    }};
}

/// Returns `amount > LIMIT`, with [`limit`] and [`crossed`].
macro_rules! exceeds {
    ($amount:expr, $name:ident) => {
        $crate::core::types::limits::crossed!(
            $name,
            $amount > $crate::core::types::limits::limit!($name)
        )
    };
}

/// Returns `amount >= LIMIT`, with [`limit`] and [`crossed`].
macro_rules! reaches {
    ($amount:expr, $name:ident) => {
        $crate::core::types::limits::crossed!(
            $name,
            $amount >= $crate::core::types::limits::limit!($name)
        )
    };
}

pub(crate) use {crossed, exceeds, limit, reaches};

/// Maximum length of a key, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = 1_024;

/// Maximum size of a value, in bytes of its canonical encoding.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of nested tables in a value. An empty table has depth 1, a number has depth 0.
pub const VALUE_DEPTH_MAX: usize = 64;

/// Maximum time to live in milliseconds: 100 years of 365.25 days.
pub const TTL_MS_MAX: u64 = 3_155_760_000_000;

/// Number of entries on a page if a `list` sets no limit.
pub const PAGE_ITEMS_DEFAULT: usize = 100;

/// Maximum number of entries on a page. A larger `limit` counts as this.
pub const PAGE_ITEMS_MAX: usize = 1_000;

/// Size of keys and encoded values after which a page ends, in bytes.
pub const PAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum number of operations in a transaction.
pub const TRANSACTION_OPERATIONS_MAX: usize = 128;

/// Maximum size of all keys and encoded values in a transaction, in bytes.
pub const TRANSACTION_BYTES_MAX: usize = 1 << 20;

/// Time to live of a lock if its options set none, in milliseconds.
pub const LOCK_TTL_MS_DEFAULT: u64 = 30_000;

/// Minimum time to live of a lock in milliseconds.
pub const LOCK_TTL_MS_MIN: u64 = 100;

/// Time for which a caller waits for the release of a lock, in milliseconds.
pub const LOCK_RELEASE_MS_MAX: u64 = 10_000;

/// Maximum number of expired entries that one command removes.
pub const REMOVALS_MAX: usize = 1_000;

/// Maximum number of client sessions. A further session ends the least recently used one.
pub const CLIENT_SESSIONS_MAX: usize = 10_000;

/// Maximum number of replies that a client session keeps. A client can have this many unanswered
/// writes.
pub const SESSION_REPLIES_MAX: u64 = 1_024;

/// Maximum revision in a snapshot: half of `u64::MAX`, so that later writes cannot overflow it.
///
/// It also limits the log index of a snapshot, and the number of a batch in the log.
pub const REVISION_MAX: u64 = u64::MAX >> 1;

/// Greatest fencing token at which a restored cluster continues.
///
/// Seven trillion further tokens stay below 2^53, up to which JavaScript and LuaJIT count exactly.
pub const RESTORED_TOKEN_MAX: u64 = 9_000_000_000_000_000;

/// Maximum number of revisions that a store keeps for watches.
pub const HISTORY_REVISIONS_MAX: usize = 8_192;

/// Maximum size of the keys and encoded values that a store keeps for watches, in bytes.
pub const HISTORY_BYTES_MAX: usize = 16 << 20;

/// Default `max_size` of a `store.memory` entry.
pub const MEMORY_ENTRIES_DEFAULT: u64 = 10_000;

/// Maximum length of a keyspace name, in bytes.
pub const KEYSPACE_BYTES_MAX: usize = 128;

/// Maximum size of a configuration file, in bytes.
pub const CONFIG_FILE_BYTES_MAX: usize = 4 << 20;

/// Maximum number of `_index.yaml` files in a configuration folder.
pub const CONFIG_FILES_MAX: usize = 1_000;

/// Maximum depth of nested folders in which the engine looks for `_index.yaml` files.
pub const CONFIG_FOLDER_DEPTH_MAX: usize = 32;

/// Maximum number of scalars, lists and mappings in a configuration file, with aliases expanded.
pub const CONFIG_NODES_MAX: usize = 100_000;

/// Maximum depth of nested lists and mappings in a configuration file.
pub const CONFIG_DEPTH_MAX: usize = 64;

/// Maximum length of each part of an entry id (`namespace:name`), in bytes.
pub const ENTRY_ID_PART_BYTES_MAX: usize = 128;

/// Maximum length of the name of a node or failure domain, in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 128;

/// Maximum length of a regular expression in a policy, in bytes.
pub const POLICY_PATTERN_BYTES_MAX: usize = 1_024;

/// Maximum size of a value that `json.encode` accepts, in bytes of the engine's binary encoding.
pub const JSON_BYTES_MAX: usize = 64 << 20;

/// Maximum length of the name of an SQL table or column, in bytes. PostgreSQL truncates longer
/// names.
pub const IDENTIFIER_BYTES_MAX: usize = 63;

/// Maximum size of the JSON that the engine reads from an SQL row, in bytes.
///
/// Every value within [`VALUE_BYTES_MAX`] fits. A value's JSON is less than 17 times as long as its
/// binary encoding: the item `"i:1000000":false,` of a tagged table takes one byte there. In `jsonb`
/// the factor is 38, because the nine bytes of a float can become 327 characters.
pub const PAYLOAD_BYTES_MAX: usize = 40 << 20;

/// Maximum number of queued writes of an SQLite database, and of writes in one transaction. Further
/// writes wait.
pub const SQLITE_WRITES_MAX: usize = 1_024;

/// Maximum number of SQLite reads that run on blocking threads at once. Further reads wait.
///
/// A `list`, or a read that waits for a lock, needs a blocking thread. The same limit applies to
/// the open read connections of a database.
pub const SQLITE_BLOCKING_READS_MAX: usize = 8;

/// Maximum nesting depth for `json.encode` and `json.decode`. This is the limit of `serde_json`.
pub const JSON_DEPTH_MAX: usize = 127;

/// Maximum length of a namespace of the `KV` API, in bytes.
pub const KV_NAMESPACE_BYTES_MAX: usize = 512;

/// Maximum length of a key in the `KV` API, in bytes.
///
/// If `KV` keeps its data in a store, the key that it writes to the store must also fit into
/// [`KEY_BYTES_MAX`].
pub const KV_KEY_BYTES_MAX: usize = 1_024;

/// Maximum size of a value in the `KV` API, in bytes. If `KV` uses a store, [`VALUE_BYTES_MAX`]
/// applies too.
pub const KV_VALUE_BYTES_MAX: usize = 64 << 20;

/// Maximum size of the metadata of a key in the `KV` API, in bytes of JSON.
pub const KV_METADATA_BYTES_MAX: usize = 1 << 20;

/// Number of keys on a page of the `KV` API if the call sets no limit.
pub const KV_PAGE_KEYS_DEFAULT: usize = 1_000;

/// Maximum number of keys on a page of the `KV` API. A larger `limit` counts as this.
pub const KV_PAGE_KEYS_MAX: usize = 10_000;

/// Size of key names and metadata after which a page of the `KV` API ends, in bytes.
///
/// Without metadata, this is enough for [`KV_PAGE_KEYS_MAX`] names of the maximum length.
pub const KV_PAGE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of queued or running accesses to a PostgreSQL database. Further accesses fail.
pub const POSTGRES_ACCESSES_MAX: usize = 4_096;

/// Maximum number of connections to a PostgreSQL database: the largest valid `max_open`.
pub const POSTGRES_CONNECTIONS_MAX: usize = 1_000;

/// Has no effect, because a PostgreSQL connection keeps no prepared statements.
pub const POSTGRES_STATEMENTS_MAX: usize = 256;

/// Default memory limit of a sandbox, in bytes.
pub const SANDBOX_MEMORY_BYTES_DEFAULT: usize = 64 << 20;

/// Smallest valid memory limit of a sandbox, in bytes. The Lua libraries need this much.
pub const SANDBOX_MEMORY_BYTES_MIN: usize = 1 << 20;

/// Default time limit of a sandbox, in milliseconds.
pub const SANDBOX_TIME_MS_DEFAULT: u64 = 5_000;

/// Extra time that a script gets to stop after it has timed out, in milliseconds. The host then
/// abandons the script.
pub const SANDBOX_GRACE_MS: u64 = 1_000;

/// Maximum size of a script in a sandbox, in bytes.
///
/// This bounds the time to compile the script, which the sandbox's time limit does not cover.
pub const SANDBOX_SOURCE_BYTES_MAX: usize = 256 << 10;

/// Maximum length of a Lua pattern in a sandbox, in bytes.
pub const SANDBOX_PATTERN_BYTES_MAX: usize = 64 << 10;

/// Maximum number of values for `string.format` in a sandbox.
pub const SANDBOX_FORMAT_ARGUMENTS_MAX: usize = 64;

/// Maximum length of the format for `os.date` in a sandbox, in bytes.
pub const SANDBOX_DATE_FORMAT_BYTES_MAX: usize = 256;

/// Maximum number of requests that wait at a Raft node. Further requests fail.
pub const RAFT_REQUESTS_MAX: usize = 4_096;

/// Time without progress of a disk or of replication after which a node is not ready, in milliseconds.
pub const NODE_STALL_MS_MAX: u64 = 5_000;

/// Maximum number of simultaneous disk writes of a Raft node.
pub const RAFT_UNSYNCED_WRITES_MAX: usize = 8;

/// Maximum size of the log entries in one Raft message, in bytes. A larger entry is sent alone.
pub const RAFT_MESSAGE_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of unacknowledged messages from a leader to one member.
pub const RAFT_INFLIGHT_MESSAGES_MAX: usize = 64;

/// Maximum size of a leader's uncommitted log entries, in bytes. Further commands wait.
///
/// A node with less than 4 GiB of memory has a lower limit.
pub const RAFT_UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// Size of the log, in memory or only on disk, at which a node takes a snapshot, in bytes.
/// If the memory allows, the log may grow to the size of the last snapshot.
pub const RAFT_LOG_BYTES_MAX: usize = 64 << 20;

/// Maximum size of a snapshot that a node caches in memory for lagging members, in bytes.
///
/// A larger snapshot is in memory only while the node sends it.
pub const RAFT_SNAPSHOT_KEPT_BYTES: u64 = 1 << 20;

/// Size of the chunks in which a leader sends a snapshot, in bytes.
pub const RAFT_CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of snapshot chunks that a leader sends to a member without an acknowledgement.
pub const RAFT_CHUNKS_MAX: u64 = 4;

/// Interval at which an idle leader appends the current time to the Raft log, in milliseconds.
///
/// Keys expire by the time in the log, so the leader does this only while some key can expire.
pub const RAFT_STAMP_PERIOD_MS: u64 = 10_000;

/// Largest step of the wall clocks that a leader does not record, in milliseconds.
///
/// An election can make entries expire that much earlier, so a lock adds it to its margin.
pub const RAFT_LAG_TOLERANCE_MS: u64 = 1_000;

/// Maximum number of nodes that create a cluster together.
pub const RAFT_FOUNDERS_MAX: usize = 16;

/// Maximum number of members of a cluster, including those without a vote.
pub const RAFT_MEMBERS_MAX: usize = 64;

/// Maximum number of log entries that a learner may lack when it becomes a voter.
pub const RAFT_PROMOTION_LAG_MAX: u64 = 1_024;

/// Distance by which a hybrid logical clock persists an upper bound ahead of its timestamps, in
/// milliseconds.
///
/// After a restart, the clock continues from that bound, so it never repeats a timestamp. On a slow
/// disk, a replica saves a bound that lies up to [`NODE_STALL_MS_MAX`] further ahead.
pub const CLOCK_RESERVE_MS: u64 = 1_000;

/// Age at which a node discards another node's clock report, in milliseconds.
pub const CLOCK_REPORT_MS_MAX: u64 = 60_000;

/// Default `crdt.clock_bound`, the allowed difference between the clocks of replicas, in
/// milliseconds.
pub const CRDT_CLOCK_BOUND_MS_DEFAULT: u64 = 5_000;

/// Default `crdt.max_tombstones`. A replica with more tombstones refuses to add or delete keys.
pub const CRDT_TOMBSTONES_DEFAULT: usize = 1_000_000;

/// Maximum size of the entries in one message between replicas, in bytes. A larger entry is sent
/// alone.
pub const CRDT_CHUNK_BYTES: usize = 256 << 10;

/// Maximum time for which a node that stops waits until others have its CRDT writes, in milliseconds.
pub const CRDT_STOP_MS_MAX: u64 = 20_000;

/// Maximum number of hash trie paths that two replicas compare in one message.
pub const CRDT_TRIE_NODES_PER_MESSAGE_MAX: usize = 256;

/// Maximum number of changed keys in a replica's send queue. Further changes reach the other
/// replicas with the next sync.
pub const CRDT_QUEUE_KEYS_MAX: usize = 100_000;

/// Maximum number of ids of overwritten writes that a replica sends along with a key's newest
/// write. The next sync sends the rest.
pub const CRDT_QUEUED_IDS_PER_KEY_MAX: usize = 1_024;

/// Maximum number of writes with a future timestamp that a replica remembers for a later retry.
pub const CRDT_REFUSED_MAX: usize = 10_000;

/// Maximum number of log records that a durable replica writes to disk at the same time.
pub const CRDT_PENDING_RECORDS_MAX: usize = 8;

/// Maximum size of a membership packet, in bytes.
pub const GOSSIP_PACKET_BYTES_MAX: usize = 8 << 10;

/// Maximum length of the address of a node in gossip, in bytes.
pub const GOSSIP_ADDRESS_BYTES_MAX: usize = 512;

/// Maximum size of the metadata that a node publishes by gossip, in bytes.
pub const GOSSIP_METADATA_BYTES_MAX: usize = 1_024;

/// Maximum number of peers that a node tracks in the gossip protocol.
pub const GOSSIP_PEERS_MAX: usize = 4_096;

/// Maximum size of an entry that a node pushes to its peers, in bytes.
///
/// A node only announces a larger entry, and its peers then fetch the entry.
pub const GOSSIP_PUSHED_BYTES_MAX: usize = 8 << 10;

/// Maximum total size of a node's rumors (recent writes that it still gossips), in bytes.
///
/// The oldest writes are evicted, and reach the other nodes with the next sync.
pub const GOSSIP_CACHE_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a frame on a connection, in bytes.
pub const FRAME_BYTES_MAX: usize = 8 << 20;

/// Maximum duration of the handshake of a connection, in milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;

/// Maximum length of a name or address in a handshake, in bytes.
pub const GREETING_TEXT_BYTES_MAX: usize = 1_024;

/// Maximum number of messages that wait at a node. Further senders wait.
pub const NODE_INBOX_MAX: usize = 4_096;

/// Maximum number of calls in the inbox of a node's CRDT replicas. Further callers wait for room.
pub const CRDT_INBOX_MAX: usize = 4_096;

/// Maximum number of CRDT namespaces for which a node announces its `durable` setting.
///
/// Nodes compare these announcements to detect conflicting configurations.
pub const CRDT_CLAIMS_MAX: usize = 64;

/// Maximum size of the messages in the inbox of a node's CRDT replicas, in bytes. The node drops
/// further messages, and their senders repeat them.
pub const CRDT_INBOX_BYTES_MAX: usize = 64 << 20;

/// Size of the records that a durable replica writes and syncs together, in bytes. A single record
/// can be larger.
pub const CRDT_BATCH_BYTES: usize = 16 << 20;

/// Maximum size of a record in the on-disk log of a CRDT replica, in bytes.
///
/// If a record would be larger, the node saves a snapshot instead.
pub const CRDT_RECORD_BYTES_MAX: u64 = 256 << 20;

/// Minimum size of a CRDT replica's on-disk log before a snapshot may replace the log, in bytes.
pub const CRDT_SNAPSHOT_BYTES_MIN: u64 = 4 << 20;

/// Maximum number of connections to each address of a node. It is lower if the process cannot open
/// enough files. The node closes further connections.
pub const CONNECTIONS_MAX: usize = 4_096;

/// Maximum size of the send queue for one member, in bytes.
///
/// The node drops messages that do not fit. The protocols retransmit lost messages.
pub const LINK_BYTES_MAX: usize = 64 << 20;

/// Maximum time that a request of a client waits at a node, in milliseconds. A longer timeout
/// counts as this.
pub const CLIENT_TIMEOUT_MS_MAX: u64 = 600_000;

/// Maximum number of unanswered requests on a client connection. Further requests wait.
pub const CLIENT_REQUESTS_MAX: usize = 1_024;

/// Maximum size of the unanswered requests on a client connection, in bytes. Further requests wait.
pub const CLIENT_REQUEST_BYTES_MAX: usize = 16 << 20;

/// Maximum size of the unsent responses on a client connection, in bytes. Further requests wait.
pub const CLIENT_ANSWER_BYTES_MAX: usize = 16 << 20;

/// Maximum number of watches on a client connection. Further watches fail.
pub const CLIENT_WATCHES_MAX: usize = 1_024;

/// Size of the unread changes of a watch at which the node pauses it, in bytes.
pub const CLIENT_WATCH_BYTES_MAX: usize = 8 << 20;

/// Maximum number of simultaneous backups of a node by clients. Further backups fail.
pub const CLIENT_BACKUPS_MAX: usize = 2;

/// Maximum number of exports and copies for which a node keeps a moment. Further ones wait briefly.
pub const CLIENT_SCANS_MAX: usize = 4;

/// Size of the part of a backup in one message, in bytes.
pub const BACKUP_CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of HTTP connections to a node. The node closes further connections.
pub const HTTP_CONNECTIONS_MAX: usize = 64;

/// Maximum size of the head of an HTTP request, in bytes.
pub const HTTP_HEAD_BYTES_MAX: usize = 8 << 10;

/// Maximum duration of an HTTP connection, in milliseconds.
pub const HTTP_CONNECTION_MS_MAX: u64 = 5_000;

/// Maximum time that an HTTP probe waits for the node, in milliseconds. It is shorter than the
/// usual timeout of one second for probes.
pub const HTTP_PROBE_MS_MAX: u64 = 900;

/// Maximum size of the body of a gRPC or JSON request, in bytes, before and after decompression.
pub const SERVER_REQUEST_BYTES_MAX: usize = 8 << 20;

/// Maximum time in which a client sends the body of a gRPC or JSON request, in milliseconds.
pub const SERVER_REQUEST_MS_MAX: u64 = 20_000;

/// Time after which the server closes a connection on which no store executes a call, and no
/// message is read to its end, in milliseconds.
pub const SERVER_IDLE_MS_MAX: u64 = 30_000;

/// Maximum size of all requests and unsent responses of a server, in bytes. One connection may use
/// a quarter of it. A process with less than 2 GiB of memory has a lower limit.
pub const SERVER_BUFFER_BYTES_MAX: usize = 256 << 20;

/// Maximum time for which the server repeats the compare-and-set of a write with `If-Match: *` or a
/// list of ETags, in milliseconds.
pub const SERVER_CONDITION_MS_MAX: u64 = 10_000;

/// Maximum number of open watches of a server.
pub const SERVER_WATCHES_MAX: usize = 4_096;

/// Number of request ids that a session of a server remembers, counted down from the highest.
pub const SERVER_REQUEST_IDS_MAX: u64 = 128;

/// Minimum time between two warnings of the same kind in the log of a server, in milliseconds.
pub const SERVER_WARNING_PAUSE_MS: u64 = 5_000;

/// Size to which the segments of the write-ahead log grow, in bytes. A larger batch has a segment of its own.
pub const SEGMENT_BYTES: usize = 16 << 20;

/// Maximum size of the identity record, which says which node owns a data folder, in bytes.
pub const IDENTITY_BYTES_MAX: usize = 4_096;

/// Maximum length of a line in a history file, in bytes.
pub const HISTORY_LINE_BYTES_MAX: usize = 64 << 20;

/// Maximum number of lines in a history file.
pub const HISTORY_LINES_MAX: usize = 100_000_000;

/// Maximum number of states that the search for an order of a history keeps in memory, beyond a few
/// for each call.
pub const SEARCH_STATES_MAX: usize = 4_000_000;

/// Maximum number of steps in the search for an order of a history, beyond a few for each call.
pub const SEARCH_STEPS_MAX: usize = 500_000_000;

/// Maximum depth of nested collections in a history of Jepsen.
pub const HISTORY_EDN_DEPTH_MAX: usize = 64;

/// Maximum size of an input of `plimsoll repl`, in bytes. The program compiles the whole input
/// after each line.
pub const REPL_CHUNK_BYTES_MAX: usize = 256 << 10;

/// Maximum number of inputs in the history of `plimsoll repl`.
pub const REPL_HISTORY_CHUNKS_MAX: usize = 1_000;

/// Maximum number of completions that `plimsoll repl` suggests.
pub const REPL_CANDIDATES_MAX: usize = 500;

/// Maximum depth of nested tables that `plimsoll repl` prints.
pub const REPL_SHOWN_DEPTH_MAX: usize = 16;

/// Maximum number of fields of a value that `plimsoll repl` prints, including those of nested
/// tables.
pub const REPL_SHOWN_FIELDS_MAX: usize = 1_000;

/// Maximum number of bytes of a string that `plimsoll repl` prints.
pub const REPL_SHOWN_STRING_BYTES_MAX: usize = 16 << 10;

/// Maximum number of unwritten log lines of `plimsoll node`. The node drops and counts further
/// lines.
pub const LOG_LINES_MAX: usize = 4_096;

/// Maximum size of a batch in the write-ahead log, in bytes.
pub const BATCH_BYTES_MAX: usize = 1 << 30;
