//! Former names of whole modules. The documentation hides them, so that it lists each module once.

#[doc(hidden)]
pub use crate::core::kv_api as namespaces;

#[cfg(feature = "raft")]
#[doc(hidden)]
pub use crate::adapters::history::recorder;

#[cfg(feature = "store")]
#[doc(hidden)]
pub use crate::adapters::history::file as history_file;

/// Former module of the configuration and of the engine.
#[cfg(feature = "store")]
#[doc(hidden)]
pub mod registry {
    pub use crate::stores::config::*;
    pub use crate::stores::engine::*;
}
