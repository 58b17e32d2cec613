//! Lua's function `warn`, and the warnings of Lua itself.
//!
//! As with the `lua` command, warnings are off until the script calls `warn("@on")`. Errors in finalizers are
//! the exception: they are printed until the script calls `warn("@off")`, because Lua reports them nowhere
//! else.

use std::sync::{Mutex, PoisonError};

use crate::api::lua::mlua::Lua;
use crate::tools::cli::output;

/// Collects the warnings of one Lua script, and tracks whether they are switched on.
#[derive(Default)]
struct Warnings {
    /// True after `warn("@on")`, false after `warn("@off")`, and None before either call.
    is_on: Option<bool>,
    /// Parts of a message that is still incomplete.
    message: String,
}

/// Prints the warnings of a Lua state to standard error.
pub fn print_to_stderr(lua: &Lua) {
    let warnings = Mutex::new(Warnings::default());
    lua.set_warning_function(move |_, part, has_more_parts| {
        let mut warnings = warnings.lock().unwrap_or_else(PoisonError::into_inner);
        // Lua sends a warning in parts. "@on" and "@off" are switches if they are a whole message.
        let is_whole_message = warnings.message.is_empty() && !has_more_parts;
        match part {
            "@on" if is_whole_message => warnings.is_on = Some(true),
            "@off" if is_whole_message => warnings.is_on = Some(false),
            _ => {
                warnings.message.push_str(part);
                if !has_more_parts {
                    warnings.end_message();
                }
            }
        }
        Ok(())
    });
}

impl Warnings {
    fn end_message(&mut self) {
        let message = std::mem::take(&mut self.message);
        let is_on = self.is_on.unwrap_or_else(|| message.starts_with(FINALIZER_ERROR));
        // Lua reserves messages that start with `@` for control. Unknown ones are ignored.
        if is_on && !message.starts_with('@') {
            output::progress(&format!("Lua warning: {message}"));
        }
    }
}

/// Start of the message with which Lua reports an error in a finalizer.
const FINALIZER_ERROR: &str = "error in __gc";
