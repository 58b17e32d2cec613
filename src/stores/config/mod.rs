//! Configuration of the stores, the policies and the cluster.
//!
//! A configuration is a YAML file, or a folder with a tree of `_index.yaml` files. Each file names a namespace and
//! lists entries. An entry has a name, a kind and the fields of its kind; its id is `namespace:name`. A configuration
//! is read in five steps, each in its own module:
//!
//! 1. `source` reads the files.
//! 2. `yaml` parses each text into a tree of nodes with their positions; `environment` replaces variables.
//! 3. `fields` converts nodes to typed values. It records each problem with its position, and continues.
//! 4. `entry` converts the fields of an entry to a [`RegistryEntry`] with the options of its kind.
//! 5. `references` checks the references between entries.
//!
//! A [`ConfigBuilder`] creates the same nodes from Rust values and starts at step 3. Both ways therefore have the same
//! checks and error messages.
//!
//! `load` runs these steps and returns a [`Config`]. Reading a configuration opens no store; the
//! [engine](crate::engine) does. Opening can still fail, for example because a table is missing or no cluster is
//! enabled.
//!
//! Invariants:
//! 1. A configuration with a problem is rejected as a whole.
//! 2. A configuration is read once, and its entries do not change at run time.

mod builder;
mod cluster;
mod crdt_store;
mod duration;
mod entry;
mod entry_id;
mod environment;
mod fields;
mod kv;
mod load;
#[cfg(feature = "sql")]
mod luat;
mod nodes;
mod policy;
#[cfg(feature = "postgres")]
mod postgres;
mod problem;
mod raft_store;
mod references;
mod source;
#[cfg(feature = "sql")]
mod sql;
mod suggest;
mod typing_hint;
#[cfg(feature = "node")]
mod without_file;
mod yaml;

pub use builder::ConfigBuilder;
#[cfg(feature = "cli")]
pub(crate) use cluster::CLIENT_PORT;
#[cfg(feature = "node")]
pub(crate) use cluster::default_folder;
pub use cluster::{
    ClusterOptions, CrdtOptions, GrpcOptions, HostAddress, ListenOptions, MembershipOptions,
    RaftOptions, RaftRole, TlsFiles, TokenFile,
};
pub use crdt_store::CrdtStoreOptions;
pub use duration::parse_duration;
pub use entry::{EntryKind, RegistryEntry, SkippedEntry};
pub use entry_id::EntryId;
pub use environment::Environment;
#[cfg(feature = "cli")]
pub(crate) use environment::{split_list, trim_quotes};
pub use kv::KvEntry;
pub use load::{Config, LoadOptions};
#[cfg(feature = "sql")]
pub use luat::LuatProject;
pub use raft_store::RaftStoreOptions;
#[cfg(feature = "sql")]
pub use sql::SqlStoreEntry;
pub(crate) use suggest::did_you_mean;
