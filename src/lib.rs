//! Plimsoll is a formally tested key-value engine with stores in memory, on SQL databases, on a Raft
//! cluster and on CRDT replicas.
//!
//! Most programs need [`Plimsoll`], [`Config`] and [`StoreHandle`]:
//!
//! ```
//! # #[cfg(feature = "sql")] {
//! use plimsoll::{Config, Plimsoll};
//!
//! # let folder = tempfile::tempdir().unwrap();
//! # let folder = folder.path();
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! let engine = Plimsoll::open(Config::builtin(folder)).await?;
//! let cache = engine.store("app:cache").await?;
//! cache.set("user:123", "Alice", None).await?;
//! assert_eq!(cache.get("user:123").await?, Some("Alice".into()));
//! engine.close().await;
//! # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
//! # }
//! ```
//!
//! The crate has two parts. Programs use [the API](#the-api-for-programs), which does its own IO.
//! [The core](#the-core-for-other-runtimes) is for those who bring their own.
//!
//! # The API for programs
//!
//! | to | use | feature |
//! |---|---|---|
//! | open stores | [`Plimsoll`], [`Config`], [`MemoryOptions`]; more in [`engine`] and [`config`] | `store` |
//! | read and write | [`StoreHandle`], [`Value`], [`Entry`], [`ListQuery`], [`Page`]; more in [`store`], [`value`] and [`entry`] | `store` |
//! | write on a condition | [`PutOptions`], [`Condition`], [`Version`], [`Ttl`], [`Operation`] | `store` |
//! | watch and lock | [`Watch`], [`Change`], [`Lock`] | `store` |
//! | handle failures | [`Error`], [`ErrorKind`], [`Outcome`]; more in [`error`] and [`limits`] | |
//! | restrict callers | [`Actor`], [`policy`] | |
//! | convert JSON | [`json`] | `store` |
//! | work without async | [`blocking`] | `blocking` |
//! | store in a database | [`SqlOptions`], [`sql`] | `sql`, `postgres` |
//! | store in a cluster | [`config::ClusterOptions`], [`keyspace`] | `store` and `node` |
//! | run a node or a client without an engine | [`node`], [`client`], [`cluster`] | `node` |
//! | run scripts | [`lua`] | `lua` or `lua-api` |
//! | serve gRPC and HTTP | [`server`] | `grpc` |
//!
//! `examples/cluster.rs` runs three engines as one cluster. The crate also contains
//! `docs/embedding.md`, which explains how to embed the engine. The whole manual starts at
//! `docs/README.md` in the repository.
//!
//! # The core for other runtimes
//!
//! The core decides what is committed, stored and answered, and does no IO. It takes time and
//! messages as arguments, and returns what to send and store, so any runtime or simulator can drive
//! it. Connections, readiness and the retries of clients are left to that runtime.
//! `examples/raft_loop.rs` drives three Raft nodes with a loop of its own.
//!
//! | part | module | feature |
//! |---|---|---|
//! | the state machine | [`kv`] | |
//! | the log and the snapshots, on an abstract disk | [`storage`] | |
//! | a member of a Raft cluster | [`raft`] | `raft` |
//! | a CRDT replica | [`crdt`] | `crdt` |
//! | how replicas reach each other | [`gossip`] | `gossip` |
//! | time | [`clock`], [`hlc`] | |
//! | the rules of Lua's `KV` | [`kv_api`] | |
//! | the specification, and the checkers of histories | [`check`] | |
//!
//! Two adapters connect the core to files: [`storage_fs`] is a real disk (feature `fs`), and
//! [`history`] records and saves histories for the checkers (`raft` or `store`).
//!
//! # Features
//!
//! A row without a feature needs none. The default features are `cli`, `serde` and `blocking`, which
//! together include all rows. `docs/embedding.md` has the table of all features.

// On docs.rs, each item shows the features that it needs. A stable compiler leaves the labels out.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(docsrs, doc(auto_cfg(hide(simulated, deliberate_bugs, madsim))))]

// The wings, from the bottom. A wing imports only from the wings before it.
cfg_if::cfg_if! {
    if #[cfg(deliberate_bugs)] {
        // The same modules, from a copy with the deliberate bugs of `bugs/`.
        include!(concat!(env!("OUT_DIR"), "/src/modules.rs"));
    } else {
        mod core;

        mod adapters;

        mod network;

        mod stores;

        mod api;

        mod tools;

    }
}

// Each module has its public path at the root, without its wing.
#[allow(unused_imports, reason = "without its features, a wing is empty")]
pub use self::{adapters::*, api::*, core::*, network::*, stores::*, tools::*};

#[cfg(feature = "store")]
pub use self::config::{Config, LoadOptions};
#[cfg(feature = "store")]
pub use self::engine::Plimsoll;
pub use self::entry::{
    Change, Condition, Entry, Event, EventKind, Key, ListQuery, Operation, OperationResult, Page,
    PutOptions, Ttl, Version,
};
pub use self::error::{Error, ErrorKind, Outcome, Result};
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use self::fuzz::check_fuzzer_input;
pub use self::policy::Actor;
#[cfg(feature = "sql")]
pub use self::store::SqlOptions;
#[cfg(feature = "store")]
pub use self::store::{
    Info, Lock, LockOptions, MemoryOptions, ResolvedWrite, StoreHandle, UpdateOptions, Watch,
    WatchQuery,
};
pub use self::value::{Table, TableKey, Value};

/// The Rust examples of the page run as documentation tests.
#[cfg(all(doctest, feature = "store"))]
#[doc = include_str!("../docs/permissions.md")]
struct PermissionsPage;

/// The Rust examples of the page run as documentation tests.
#[cfg(all(doctest, feature = "store"))]
#[doc = include_str!("../docs/locks.md")]
struct LocksPage;

/// The Rust examples of the page run as documentation tests.
#[cfg(all(doctest, feature = "blocking", feature = "lua", feature = "serde", feature = "sql"))]
#[doc = include_str!("../docs/embedding.md")]
struct EmbeddingPage;

/// The Rust examples of the page run as documentation tests.
#[cfg(all(doctest, feature = "store"))]
#[doc = include_str!("../docs/documents.md")]
struct DocumentsPage;

/// The Rust example of the page runs as a documentation test.
#[cfg(all(doctest, feature = "cli"))]
#[doc = include_str!("../README.md")]
struct Readme;
