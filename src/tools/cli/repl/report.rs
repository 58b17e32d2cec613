//! Text that a session prints after a chunk: the values of the chunk, or its error.

use crate::api::lua::mlua::{AnyUserData, Lua, MultiValue, ObjectLike, Table, Value};
use crate::api::lua::{describe, is_error};

use super::literal::literal;

/// Printable result of one REPL input.
#[derive(Default)]
pub struct Report {
    /// Text of each value that the input returned. A text may have several lines.
    pub values: Vec<String>,
    /// Text of the error, or None if the chunk succeeded.
    pub failure: Option<String>,
    /// New value of the global `_`: the first value of the chunk, or its error. None leaves `_` unchanged.
    pub last_value: Option<Value>,
}

impl Report {
    /// Formats the values that an input returned. The pairs `nil, err` and `false, err` count as
    /// errors.
    pub fn from_values(lua: &Lua, values: &MultiValue) -> Self {
        let mut report = Self::default();
        // A Lua function reports an error by returning `nil` or `false`, and then the error.
        if values.len() == 2
            && matches!(values[0], Value::Nil | Value::Boolean(false))
            && is_error(&values[1])
        {
            let first = &values[0];
            let error = &values[1];
            // Show a `false`, such as that of `pcall`, but not a `nil`.
            if !first.is_nil() {
                report.values.push(literal(lua, first));
            }
            report.fail(lua, error);
            return report;
        }
        report.values = values.iter().map(|value| format_value(lua, value)).collect();
        report.last_value = values.front().filter(|value| !value.is_nil()).cloned();
        report
    }

    /// Creates the report for an error that a chunk has raised.
    pub fn from_thrown(lua: &Lua, thrown: &Value) -> Self {
        let mut report = Self::default();
        report.fail(lua, thrown);
        report
    }

    fn fail(&mut self, lua: &Lua, thrown: &Value) {
        let text = match thrown {
            Value::String(message) => trim_stack(&message.to_string_lossy()),
            Value::Error(error) => error.to_string(),
            thrown => format_value(lua, thrown),
        };
        self.failure = Some(text);
        self.last_value = is_error(thrown).then(|| thrown.clone());
    }
}

/// Returns the text of a value. The text of an error object includes all its properties.
fn format_value(lua: &Lua, value: &Value) -> String {
    match value.as_userdata() {
        Some(userdata) if is_error(value) => format_error(lua, value, userdata),
        _ => literal(lua, value),
    }
}

/// Formats an error object: first the message, then one line per property, then the stack trace.
fn format_error(lua: &Lua, error: &Value, userdata: &AnyUserData) -> String {
    let text = trim_stack(&describe(error));
    let (message, stack) = match text.split_once(STACK) {
        Some((message, stack)) => (message, format!("{STACK}{stack}")),
        None => (&*text, String::new()),
    };
    let mut lines = message.to_owned();
    let mut add_property = |name: &str, value: &Value| match value {
        Value::Nil => {}
        Value::String(text) => lines.push_str(&format!("\n  {name}: {}", text.display())),
        value => lines.push_str(&format!("\n  {name}: {}", literal(lua, value))),
    };
    let property = |method: &str| userdata.call_method::<Value>(method, ()).unwrap_or(Value::Nil);
    add_property("kind", &property("kind"));
    add_property("retryable", &property("retryable"));
    match property("details") {
        Value::Table(details) => {
            // The outcome says whether a write took effect, so it gets a line of its own.
            let (outcome, other_details) = split_outcome(lua, details);
            add_property("outcome", &outcome);
            add_property("details", &other_details);
        }
        details => add_property("details", &details),
    }
    lines + &stack
}

/// Splits an error's details into `outcome` (whether a failed write took effect) and all others.
/// Either result is nil if it is absent.
fn split_outcome(lua: &Lua, details: Table) -> (Value, Value) {
    let outcome = details.raw_get(OUTCOME).unwrap_or(Value::Nil);
    let others = lua.create_table().and_then(|others| {
        details.for_each(|key: Value, value: Value| {
            let is_outcome = key.as_string().is_some_and(|name| name == OUTCOME);
            if is_outcome { Ok(()) } else { others.raw_set(key, value) }
        })?;
        Ok(if others.is_empty() { Value::Nil } else { Value::Table(others) })
    });
    // If the copy failed for lack of memory, fall back to all details, including the outcome.
    (outcome, others.unwrap_or(Value::Table(details)))
}

/// Removes the REPL's own frames from the stack trace in an error message. Drops the whole trace if
/// it adds nothing to the message.
fn trim_stack(text: &str) -> String {
    let Some((message, stack)) = text.split_once(STACK) else { return text.to_owned() };
    let mut frames: Vec<_> = stack.lines().filter(|line| !line.is_empty()).collect();

    // Drop the outermost frames: the REPL's `xpcall`, and its tail call into the user's code.
    let is_repl_frame =
        |frame: &&str| frame.ends_with("'xpcall'") || frame.ends_with("tail calls...)");
    while frames.last().is_some_and(is_repl_frame) {
        frames.pop();
    }

    // If the error is in the chunk itself, the message already names the line.
    let is_in_chunk = |frame: &&str| frame.contains("[C]:") || frame.ends_with("in main chunk");
    if frames.iter().all(is_in_chunk) {
        return message.to_owned();
    }
    format!("{message}{STACK}\n{}", frames.join("\n"))
}

const STACK: &str = "\nstack traceback:";
const OUTCOME: &str = "outcome";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_trace_omits_uninformative_frames() {
        // The chunk itself has failed, so the message says everything.
        let thrown = "repl:1: no\nstack traceback:\n\t[C]: in function 'error'\n\t\
                      repl:1: in main chunk\n\t[C]: in function 'xpcall'";
        assert_eq!(trim_stack(thrown), "repl:1: no");
        // A function of the user has failed, so its callers matter, but not the frame that runs the chunk.
        let thrown = "repl:1: no\nstack traceback:\n\trepl:1: in function 'f'\n\t\
                      repl:2: in main chunk\n\t[C]: in function 'xpcall'";
        let shown = "repl:1: no\nstack traceback:\n\trepl:1: in function 'f'\n\t\
                     repl:2: in main chunk";
        assert_eq!(trim_stack(thrown), shown);
        let thrown = "repl:1: no\nstack traceback:\n\trepl:1: in function 'f'\n\t\
                      (...tail calls...)\n\t[C]: in function 'xpcall'";
        assert_eq!(trim_stack(thrown), "repl:1: no\nstack traceback:\n\trepl:1: in function 'f'");
        assert_eq!(trim_stack("no\nstack traceback:"), "no");
        assert_eq!(trim_stack("no"), "no");
    }
}
