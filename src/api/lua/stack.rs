//! Captures the Lua stack when an error object is created.
//!
//! Each missing key creates an error object, so a capture must be cheap. `debug.traceback` costs
//! several times as much, because it searches all loaded modules for the name of every function. So
//! this module reads the frames one by one, and keeps at most the [`FRAMES_MAX`] innermost ones.

use std::io::Write;
use std::sync::Arc;

use mlua::debug::Debug;
use mlua::{Lua, Table};

/// Maximum number of frames in a captured stack.
pub(super) const FRAMES_MAX: usize = 32;

/// Captured Lua stack, innermost frame first.
#[derive(Clone, Debug, Default)]
pub(super) struct Stack {
    /// Address of the running coroutine. If mlua created the coroutine for an async call, this is the
    /// address of the Lua thread that made the call.
    thread: usize,
    frames: Vec<Frame>,
}

#[derive(Clone, Debug)]
struct Frame {
    source: Arc<str>,
    line: Option<usize>,
    name: Name,
}

#[derive(Clone, Debug)]
enum Name {
    MainChunk,
    Anonymous,
    Function(Box<str>),
}

impl Stack {
    /// Captures the stack of the running coroutine.
    pub(super) fn capture(lua: &Lua) -> Self {
        let thread = lua.current_thread().to_pointer().addr();
        let mut frames: Vec<Frame> = Vec::new();
        for level in 0.. {
            let inspected = lua.inspect_stack(level, |debug| push_frame(&mut frames, debug));
            let is_past_outermost_frame = inspected.is_none();
            if is_past_outermost_frame || frames.len() == FRAMES_MAX {
                break;
            }
        }
        Self { thread, frames }
    }

    /// Returns the approximate memory of the frames in bytes.
    pub(super) fn bytes(&self) -> usize {
        let frames = self.frames.iter();
        frames.map(|f| size_of::<Frame>() + f.source.len() + f.name.as_str().len()).sum()
    }

    /// Appends the frames to a text, one per line.
    pub(super) fn write(&self, text: &mut Vec<u8>) {
        for frame in &self.frames {
            let _ = write!(text, "\n\t{}:", frame.source);
            if let Some(line) = frame.line {
                let _ = write!(text, "{line}:");
            }
            let _ = match &frame.name {
                Name::Function(name) => write!(text, " in function '{name}'"),
                name => write!(text, " in {}", name.as_str()),
            };
        }
    }

    /// Converts the stack into the Lua table that `errors.call_stack` returns.
    pub(super) fn to_lua(&self, lua: &Lua) -> mlua::Result<Table> {
        let frames = lua.create_table_with_capacity(self.frames.len(), 0)?;
        for frame in &self.frames {
            let table = lua.create_table_with_capacity(0, 3)?;
            table.raw_set("source", &*frame.source)?;
            table.raw_set("line", frame.line)?;
            table.raw_set("name", frame.name.as_str())?;
            frames.raw_push(table)?;
        }
        let stack = lua.create_table_with_capacity(0, 2)?;
        // Format the coroutine as Lua's `tostring` does.
        stack.raw_set("thread", format!("thread: {:#x}", self.thread))?;
        stack.raw_set("frames", frames)?;
        Ok(stack)
    }
}

impl Name {
    fn as_str(&self) -> &str {
        match self {
            Self::MainChunk => "main chunk",
            Self::Anonymous => "anonymous function",
            Self::Function(name) => name,
        }
    }
}

/// Appends one level of the Lua stack to `frames`, unless it is a function of the engine itself.
fn push_frame(frames: &mut Vec<Frame>, debug: &Debug<'_>) {
    let source = debug.source();
    let file = source.short_src.unwrap_or_default();

    // Skip the engine's own functions, so that the stack starts at the script's call. Lua 5.1 has a
    // frame without content for each tail call.
    let is_engine_wrapper = matches!(&*file, "[plimsoll]" | "__mlua_async_poll" | "(tail call)");
    let is_leading_native_function = frames.is_empty() && file == "[C]";
    if is_engine_wrapper || is_leading_native_function {
        return;
    }

    let name = match debug.names().name {
        Some(name) => Name::Function(name.into()),
        None if source.what == "main" => Name::MainChunk,
        None => Name::Anonymous,
    };
    // Share the file name with the previous frame to save an allocation.
    let source = match frames.last() {
        Some(previous) if *previous.source == *file => Arc::clone(&previous.source),
        _ => file.into(),
    };
    frames.push(Frame { source, line: debug.current_line(), name });
}
