//! Former names of whole modules.

pub use crate::core::kv_api as namespaces;

#[cfg(feature = "raft")]
pub use crate::adapters::history::recorder;

#[cfg(feature = "store")]
pub use crate::adapters::history::file as history_file;

/// Former module of the configuration and of the engine.
#[cfg(feature = "store")]
pub mod registry {
    pub use crate::stores::config::*;
    pub use crate::stores::engine::*;
}
