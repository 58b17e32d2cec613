//! Memory limit of a Lua state, including the memory that Rust holds for its scripts.
//!
//! Lua counts only its own allocations. Rust also holds memory for a script: messages and stacks of
//! errors, store handles and watches. Without further measures, a script that keeps a million
//! errors would use little of Lua's memory and much of Rust's. So in a state with a limit, each
//! such object carries *ballast*: a Lua string as large as the object's Rust memory. The ballast
//! counts towards the limit, drives the garbage collector, and is freed with the object.
//!
//! A script makes one call at a time. The copies of that call's arguments and results must fit into
//! what Lua has left of the limit ([`CallMemory`]). A page, the unread changes of all watches, and a
//! JSON text each get a fixed part of the limit instead.

use std::sync::Arc;
use std::sync::atomic::AtomicIsize;

use mlua::{AnyUserData, Lua};

/// Memory limit of a Lua state.
struct MemoryLimit {
    bytes: usize,
    /// Bytes that are left for the unread changes of watches.
    watch_room: Arc<AtomicIsize>,
}

/// Memory that Rust holds during one call of a script.
pub(super) struct CallMemory<'a> {
    lua: &'a Lua,
    bytes: usize,
    /// What Lua had left at the last look, in bytes.
    room: usize,
}

impl<'a> CallMemory<'a> {
    pub(super) const fn new(lua: &'a Lua) -> Self {
        Self { lua, bytes: 0, room: 0 }
    }

    pub(super) const fn lua(&self) -> &'a Lua {
        self.lua
    }

    /// Counts further bytes. Beyond the limit, it fails like an allocation of Lua.
    pub(super) fn add(&mut self, bytes: usize) -> mlua::Result<()> {
        let left =
            |lua: &Lua| limit(lua).map_or(usize::MAX, |it| it.saturating_sub(lua.used_memory()));
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.room {
            self.room = left(self.lua);
        }
        if self.bytes > self.room {
            // An object with a finalizer, and so its ballast, goes only in the second cycle.
            self.lua.gc_collect()?;
            self.lua.gc_collect()?;
            self.room = left(self.lua);
        }
        if self.bytes > self.room {
            return Err(mlua::Error::MemoryError(NOT_ENOUGH_MEMORY.to_owned()));
        }
        Ok(())
    }
}

/// Returns the memory limit of a Lua state in bytes.
pub(super) fn limit(lua: &Lua) -> Option<usize> {
    lua.app_data_ref::<MemoryLimit>().map(|limit| limit.bytes)
}

/// Returns the memory at which a page of `list` ends, in bytes.
pub(super) fn page_bytes_max(lua: &Lua) -> Option<usize> {
    limit(lua).map(|bytes| bytes / READ_AHEAD_DIVISOR)
}

pub(super) fn watch_room(lua: &Lua) -> Option<Arc<AtomicIsize>> {
    lua.app_data_ref::<MemoryLimit>().map(|limit| Arc::clone(&limit.watch_room))
}

/// Sets the memory limit of a Lua state in bytes. The limit also covers the memory that Rust
/// allocates for error objects, handles and watches created afterwards.
#[cfg(feature = "lua")]
pub(super) fn set_limit(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    let watch_room = Arc::new((bytes / READ_AHEAD_DIVISOR).cast_signed().into());
    lua.set_app_data(MemoryLimit { bytes, watch_room });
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
pub(super) const NOT_ENOUGH_MEMORY: &str = "not enough memory";

/// Slot of a Lua userdata for the filler string that represents its Rust memory. Error objects use
/// the slots 1 and 2.
const BALLAST_SLOT: usize = 3;

/// Bytes of memory that one byte of JSON text can take after parsing, in the worst case.
const MEMORY_PER_JSON_BYTE: usize = 32;

/// A page takes up to this part of the limit, and so do the unread changes of all watches.
const READ_AHEAD_DIVISOR: usize = 4;
