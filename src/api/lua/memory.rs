//! Memory limit of a Lua state, including the memory that Rust holds for its scripts.
//!
//! Lua counts only its own allocations. Rust also holds memory for a script: messages and stacks of
//! errors, store handles and watches. Without further measures, a script that keeps a million
//! errors would use little of Lua's memory and much of Rust's. So in a state with a limit, each
//! such object carries *ballast*: a Lua string as large as the object's Rust memory. The ballast
//! counts towards the limit, drives the garbage collector, and is freed with the object.
//!
//! Memory that is held during a single call is not counted, such as copies of arguments and results
//! or the tree of a JSON text. Each of these has its own limit.

use mlua::{AnyUserData, Lua};

/// Memory limit of a Lua state.
#[derive(Clone, Copy)]
struct MemoryLimit {
    bytes: usize,
}

/// Sets the memory limit of a Lua state in bytes. The limit also covers the memory that Rust
/// allocates for error objects, handles and watches created afterwards.
#[cfg(feature = "lua")]
pub(super) fn set_limit(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    lua.set_app_data(MemoryLimit { bytes });
    lua.set_memory_limit(bytes)?;
    Ok(())
}

/// Returns the size limit for the input of `json.decode` or `json.encode`: `default_bytes`, or less
/// if the Lua state has a small memory limit.
pub(super) fn json_bytes_max(lua: &Lua, default_bytes: usize) -> usize {
    match lua.app_data_ref::<MemoryLimit>() {
        Some(limit) => default_bytes.min(limit.bytes / MEMORY_PER_JSON_BYTE),
        None => default_bytes,
    }
}

/// Counts `bytes` of Rust memory towards the Lua state's memory limit, until Lua frees `object`.
pub(super) fn count_towards_limit(
    lua: &Lua,
    object: &AnyUserData,
    bytes: usize,
) -> mlua::Result<()> {
    if lua.app_data_ref::<MemoryLimit>().is_none() {
        return Ok(());
    }
    // Lua counts only its own allocations, so attach a Lua string of the same size to the object.
    let ballast = lua.create_string(vec![0; bytes])?;
    object.set_nth_user_value(BALLAST_SLOT, ballast)
}

/// Returns true if a thrown value means that Lua is out of memory.
#[cfg(feature = "lua")]
pub(super) fn is_memory_error(thrown: &mlua::Value) -> bool {
    match thrown {
        mlua::Value::String(message) => message.as_bytes() == NOT_ENOUGH_MEMORY.as_bytes(),
        mlua::Value::Error(error) => is_mlua_memory_error(error),
        _ => false,
    }
}

/// Returns true if an mlua error means that Lua is out of memory.
#[cfg(feature = "lua")]
pub(super) fn is_mlua_memory_error(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } | mlua::Error::WithContext { cause, .. } => {
            is_mlua_memory_error(cause)
        }
        _ => false,
    }
}

/// Lua's error message when it is out of memory.
#[cfg(feature = "lua")]
pub(super) const NOT_ENOUGH_MEMORY: &str = "not enough memory";

/// Slot of a Lua userdata for the filler string that represents its Rust memory. Error objects use
/// the slots 1 and 2.
const BALLAST_SLOT: usize = 3;

/// Bytes of memory that one byte of JSON text can take after parsing, in the worst case.
const MEMORY_PER_JSON_BYTE: usize = 32;
