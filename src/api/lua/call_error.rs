//! [`CallError`], the reason why a script's call into the engine failed.

use crate::core::types::error::Error;

/// Reason why a script's call into the engine failed.
pub(super) enum CallError {
    /// The operation failed or has invalid options. The function's `OnError` setting decides whether
    /// the script gets the error as a result or as a raised Lua error.
    Failed(Error),
    /// The script misused the function, for example with a key that is not a string, or the host has
    /// interrupted a wait. This error is always raised as a Lua error, never returned.
    Raised(Error),
    /// Error of Lua itself, such as out of memory.
    Lua(mlua::Error),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<mlua::Error> for CallError {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}
