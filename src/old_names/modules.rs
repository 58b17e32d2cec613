//! Former names of whole modules.

pub use crate::kv_api as namespaces;

#[cfg(feature = "raft")]
pub use crate::history::recorder;

#[cfg(feature = "store")]
pub use crate::history::file as history_file;

/// Former module of the configuration and of the engine.
#[cfg(feature = "store")]
pub mod registry {
    pub use crate::config::*;
    pub use crate::engine::*;
}
