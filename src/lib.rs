//! Plimsoll is a formally tested key-value engine with stores in memory, on SQL databases, on a Raft
//! cluster and on CRDT replicas.
//!
//! Most programs need [`Plimsoll`], [`Config`] and [`StoreHandle`](store::StoreHandle):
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
//! `docs/embedding.md` explains how to embed the engine, `docs/guarantees.md` lists its guarantees,
//! and `docs/ARCHITECTURE.md` describes the code.
//!
//! # Features
//!
//! | feature | adds |
//! |---|---|
//! | none | the core: state machines and shared types, without IO |
//! | `store` | stores, handles, configuration |
//! | `sql`, `postgres` | `store.sql` on SQLite; on PostgreSQL as well |
//! | `lua` | the Lua API |
//! | `serde` | Rust types as values |
//! | `blocking` | the API without async |
//! | `fs` | storage on files |
//! | `raft`, `crdt`, `gossip` | the protocols, without IO |
//! | `node`, `http` | the networked node; its metrics and health checks |
//! | `grpc` | a server for other languages: gRPC, and JSON over HTTP |
//! | `explain`, `simulation` | pages of failures and lower limits, for the test suites; programs need neither |
//! | `cli` | the program `plimsoll` |
//!
//! The default features are `cli`, `serde` and `blocking`, which together include all others
//! except `simulation`.

// The groups follow the layers of the architecture. A module imports only from lower layers.
cfg_if::cfg_if! {
    if #[cfg(deliberate_bugs)] {
        // The same modules, from a copy with the deliberate bugs of `bugs/`.
        include!(concat!(env!("OUT_DIR"), "/src/modules.rs"));
    } else {
        // Layer 0: shared types.
        pub mod clock;
        pub mod codec;
        pub mod entry;
        pub mod error;
        pub mod hlc;
        pub mod keyspace;
        pub mod limits;
        #[cfg(any(feature = "explain", feature = "node"))]
        #[cfg_attr(not(feature = "node"), allow(dead_code))]
        mod quote;
        pub mod value;
        mod value_types;

        // Layer 1: the state machine, its specification, locks, permissions and storage.
        pub mod check;
        pub mod kv;
        pub mod kv_api;
        #[doc(hidden)]
        pub mod lock;
        pub mod policy;
        pub mod storage;

        // Layer 2: the protocols, without IO.
        #[cfg(feature = "crdt")]
        pub mod crdt;
        #[cfg(feature = "gossip")]
        pub mod gossip;
        #[cfg(feature = "raft")]
        pub mod raft;

        // Layers 3 and 4: files, databases, connections, and the recording of histories.
        #[cfg(feature = "explain")]
        #[doc(hidden)]
        pub mod explain;
        #[cfg(any(feature = "blocking", feature = "fs", feature = "sql"))]
        mod fork;
        #[cfg(any(feature = "raft", feature = "store"))]
        pub mod history;
        #[cfg(feature = "store")]
        pub mod json;
        #[cfg(any(feature = "fs", feature = "sql"))]
        mod private_files;
        #[cfg(feature = "sql")]
        pub mod sql;
        #[cfg(feature = "fs")]
        pub mod storage_fs;
        #[cfg(feature = "node")]
        pub mod transport;

        // Layers 4 to 6: nodes, clients, and access to a cluster through either.
        #[cfg(feature = "node")]
        pub mod client;
        #[cfg(feature = "node")]
        pub mod cluster;
        #[cfg(feature = "node")]
        pub mod node;
        #[cfg(feature = "node")]
        pub mod protocol;

        // Layers 6 to 11: stores, configuration, the engine that opens them, and the APIs.
        #[cfg(feature = "blocking")]
        pub mod blocking;
        #[cfg(feature = "cli")]
        pub mod cli;
        #[cfg(feature = "store")]
        pub mod config;
        #[cfg(feature = "store")]
        pub mod engine;
        #[cfg(feature = "cli")]
        mod fuzz;
        #[cfg(feature = "http")]
        pub mod http;
        #[cfg(feature = "lua-api")]
        pub mod lua;
        #[cfg(feature = "grpc")]
        pub mod server;
        #[cfg(feature = "store")]
        pub mod store;

        mod old_names;
    }
}

#[cfg(feature = "store")]
pub use config::Config;
#[cfg(feature = "store")]
pub use engine::Plimsoll;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use fuzz::check_fuzzer_input;
pub use old_names::modules::*;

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
