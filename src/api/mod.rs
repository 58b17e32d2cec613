//! Ways in for programs. Each converts arguments and results, and leaves the decisions to a store.
//!
//! | read in any order | job |
//! |---|---|
//! | `blocking` | the Rust API without async |
//! | `lua` | the Lua modules and the sandbox |
//! | `server` | gRPC, and JSON over HTTP |

#[cfg(feature = "blocking")]
pub mod blocking;
#[cfg(feature = "lua-api")]
pub mod lua;
#[cfg(feature = "grpc")]
pub mod server;
