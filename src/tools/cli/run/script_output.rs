//! Standard output of a script. If output is lost, the command reports an error.
//!
//! Lua writes through C's standard library, which has its own buffer. Lua's `print` ignores errors, and few
//! scripts check the results of `io.write`. Therefore `script_output.lua` replaces both by functions that
//! report a failure to the module `stdout`.

use std::io;

use super::exit::{ExitRequest, create_exit_function};
use crate::api::lua::mlua::{self, Function, Lua};
use crate::tools::cli::stdout;

/// Standard output of a Lua state.
pub struct ScriptOutput {
    /// Lua function that writes the buffered output.
    flush: Function,
    exit: ExitRequest,
}

impl ScriptOutput {
    /// Replaces `print`, `os.exit` and the functions of `io` that write.
    pub fn install(lua: &Lua) -> mlua::Result<Self> {
        let report_failure = lua.create_function(|_, code: Option<i32>| {
            let unknown = || io::Error::other("unknown error");
            stdout::script_write_failed(code.map_or_else(unknown, io::Error::from_raw_os_error));
            Ok(())
        })?;
        let exit = ExitRequest::default();
        let exit_now = create_exit_function(lua)?;
        let request_exit = exit.create_request_function(lua)?;
        let suspend_script = Lua::poll_pending();
        // The Lua code wraps `print`, `io` and `os.exit`, and returns a function that flushes output.
        let chunk = lua.load(include_str!("script_output.lua")).set_name("=[plimsoll]");
        let flush = chunk.call((report_failure, exit_now, request_exit, suspend_script))?;
        Ok(Self { flush, exit })
    }

    /// Returns the slot in which `os.exit(code, true)` leaves its exit code.
    pub fn exit_request(&self) -> &ExitRequest {
        &self.exit
    }

    /// Writes the output that Lua has buffered.
    pub fn flush(&self) {
        if let Err(error) = self.flush.call::<()>(()) {
            stdout::script_write_failed(io::Error::other(error.to_string()));
        }
    }
}
