//! The replicated key-value state machine.
//!
//! [`StateMachine::apply`] executes one [`Command`] and returns its [`CommandResult`]. Replicas that
//! apply the same commands in the same order have the same state. `store.memory` uses a state machine
//! without a log; `store.kv.raft` replicates it through Raft.
//!
//! The state has three parts: the *entries* of all keyspaces, the client *sessions* that prevent
//! double execution, and a *history* of the most recent changes, for watchers.
//!
//! **Time.** The state machine has no clock. Each command carries a timestamp, and *log time* is the
//! greatest timestamp applied so far. An entry with a time to live gets the deadline log time + TTL.
//! From its deadline on, the entry counts as absent, even if it has not been removed yet.
//!
//! **Reads.** A reader clones the state machine, which takes constant time, and reads the clone. Reads
//! are not commands.
//!
//! Invariants:
//! 1. Equal logs produce equal states, digests, snapshots and results.
//! 2. A version (epoch, revision) identifies one command forever. The revision grows by one with each
//!    command that changes an entry. The epoch is a random number, and a restore picks a new one.
//! 3. A rejected command changes only log time and the sessions.
//! 4. Log time never decreases.
//! 5. The history contains consecutive revisions and ends with the newest.
//!
//! Configured limits, such as the maximum size of a value, are checked before a command is proposed.
//!
//! Start reading at `command.rs`, which defines the commands, and `machine.rs`, which executes them.
//!
//! | files | job |
//! |---|---|
//! | `reads.rs`, `page.rs` | reads and listings |
//! | `entries.rs`, `session.rs`, `history.rs` | the three parts of the state |
//! | `writes_hash.rs` | tells a retry from another write with its number |
//! | `watch_index.rs` | which watches a change wakes |
//! | `lag.rs` | the difference between log time and the wall clock |
//! | `key.rs`, `record.rs` | the two halves of an entry |
//! | `packed.rs`, `blocks.rs` | how the entries lie in memory |
//! | `log_entry.rs`, `snapshot.rs`, `wire.rs`, `format.rs` | encodings and their versions |
//! | `digest.rs`, `invariants.rs` | detection of diverged replicas and invalid snapshots |

mod blocks;
mod command;
mod digest;
mod entries;
mod format;
mod history;
mod invariants;
mod key;
mod lag;
mod log_entry;
mod machine;
mod packed;
mod page;
mod reads;
mod record;
mod self_check;
mod session;
mod snapshot;
#[cfg(any(feature = "node", feature = "store"))]
mod watch_index;
pub mod wire;
mod writes_hash;

pub use command::{
    Action, Command, CommandResult, Execution, Rejection, RejectionReason, SessionId, SessionStamp,
    Write, WriteResult,
};
pub use digest::Digest;
#[cfg(feature = "node")]
pub(crate) use history::Distance;
pub use history::{KeyEvent, RevisionChange};
pub use key::{KeyRef, QualifiedKey};
pub use log_entry::{LogEntry, decode_command, encode_command};
pub use machine::{ApplyResult, StateMachine};
#[cfg(feature = "store")]
pub(crate) use packed::Unpacked;
pub use page::{KeyPage, PageQuery};
pub use reads::{FreeSpace, MachinePage};
pub use record::Record;
pub use snapshot::SnapshotParts;
#[cfg(feature = "cli")]
pub(crate) use snapshot::damaged::DamagedSnapshot;
#[cfg(feature = "node")]
pub(crate) use watch_index::WatchIndex;
#[cfg(any(feature = "node", feature = "store"))]
pub(crate) use watch_index::{Subscription, WatchScanner};
pub use wire::NEWEST_FORMAT;
#[cfg(feature = "raft")]
pub(crate) use wire::{FIRST_FORMAT, OLDEST_PEER_FORMAT, SHAPES_FORMAT};

#[doc(hidden)]
pub use crate::core::types::increment::Increment;
