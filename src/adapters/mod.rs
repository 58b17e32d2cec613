//! Files, sockets, databases and file formats. An adapter does IO, and runs no part of a cluster.
//!
//! | read in this order | job |
//! |---|---|
//! | `storage_fs` | the disk of `storage`, on real files |
//! | `system` | the calls of the operating system under it, which a simulator replaces |
//! | `transport` | encrypted connections that carry frames |
//! | `sql` | SQLite and PostgreSQL |
//! | `json`, `history` | values as JSON; the recording of histories, and their files |
//! | `backup_file` | the file or pipe that takes a backup |
//! | `explain` | the page of a failure |
//! | `private_files`, `fork` | modes of new files; files that a forked child closes |
//! | `boot_clock` | a monotonic clock that counts sleep |
//! | `heap` | the return of free memory to the system |
//! | `process_end` | proof that another process has ended |

#[cfg(all(feature = "node", feature = "store"))]
pub(crate) mod backup_file;
#[cfg(any(feature = "node", feature = "store"))]
pub(crate) mod boot_clock;
#[cfg(feature = "explain")]
#[doc(hidden)]
pub mod explain;
#[cfg(any(feature = "blocking", feature = "fs", feature = "sql"))]
pub(crate) mod fork;
#[cfg(any(feature = "node", feature = "store"))]
pub(crate) mod heap;
#[cfg(any(feature = "raft", feature = "store"))]
pub mod history;
#[cfg(feature = "store")]
pub mod json;
#[cfg(any(feature = "fs", feature = "sql"))]
pub(crate) mod private_files;
#[cfg(any(feature = "node", feature = "store"))]
pub(crate) mod process_end;
#[cfg(feature = "sql")]
pub mod sql;
#[cfg(feature = "fs")]
pub mod storage_fs;
#[cfg(all(feature = "fs", not(simulated)))]
pub(crate) mod system;
#[cfg(simulated)]
#[doc(hidden)]
pub mod system;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod transport;
