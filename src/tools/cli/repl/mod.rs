//! `plimsoll repl`: an interactive Lua session with the stores of a configuration.
//!
//! The session reads and runs one *chunk* at a time. A chunk is a line, or several lines if Lua needs more to
//! complete a statement (`chunk`). The values of a chunk go to standard output (`literal`), and its errors to
//! standard error (`report`). Its locals stay available to later chunks (`variables`), so the user can paste
//! or pipe a block of a script.
//!
//! On a terminal, the session has a greeting (`help`), prompts, a history and completion (`editor`). Ctrl-C
//! stops the running chunk (`stop`) or discards the typed text. Ctrl-D or `exit` ends the session (`leave`).
//!
//! If standard input or standard output is not a terminal, the session reads chunks from standard input
//! without these features. After a failed chunk it continues with the next one, and ends with exit code 1.

mod chunk;
mod complete;
mod editor;
mod help;
mod leave;
mod literal;
mod report;
mod session;
mod stop;
mod variables;

use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _, stdin};

use tokio::task::block_in_place;

use super::args::ReplArgs;
use super::{Exit, namespaces, open, output, stdout};
use crate::api::lua::source_text;
use crate::core::kv_api::Namespaces;
use crate::core::types::error::Error;
use crate::core::types::limits::REPL_CHUNK_BYTES_MAX;
use crate::stores::engine::Plimsoll;
use chunk::Chunk;
use editor::{LineEditor, Typed};
use session::Repl;

/// Runs `plimsoll repl`.
pub async fn repl(args: ReplArgs) -> Exit {
    let engine = match open(&args.config).await {
        Ok(engine) => engine,
        Err(error) => return error.into(),
    };
    let is_folder = args.config.folder.data_folder.is_some();
    let exit = match namespaces(&engine) {
        Ok(namespaces) => {
            let exit = run_session(&engine, &namespaces, is_folder).await;
            namespaces.close().await;
            exit
        }
        Err(error) => Err(error),
    };
    engine.close().await;
    exit.unwrap_or_else(Exit::from)
}

async fn run_session(
    engine: &Plimsoll,
    namespaces: &Namespaces,
    is_folder: bool,
) -> Result<Exit, Error> {
    let repl = Repl::open(engine, namespaces).map_err(lua_failed)?;
    if !stdin().is_terminal() || !stdout::is_terminal() {
        return Ok(run_without_terminal(&repl).await);
    }
    let completer = repl.completer(engine).map_err(lua_failed)?;
    repl.listen_to_ctrl_c().map_err(|error| no_terminal(&error))?;
    let editor = LineEditor::open(completer).map_err(|error| no_terminal(&error))?;
    help::greet(engine, is_folder);
    run_on_terminal(&repl, editor).await;
    repl.finish().await;
    // On a terminal, the user sees which output is missing, so a failed write is no error of the session.
    let _ = stdout::finish();
    Ok(Exit::Done)
}

fn lua_failed(error: crate::api::lua::mlua::Error) -> Error {
    Error::internal(format!("the Lua state could not be made: {error}"))
}

fn no_terminal(error: &dyn std::error::Error) -> Error {
    Error::unavailable(format!("the terminal can't be used: {error}"))
}

/// Runs the chunks that the user types or pastes.
async fn run_on_terminal(repl: &Repl, mut editor: LineEditor) {
    let mut pending = PendingLines::default();
    // Pasted lines are one item of the history, even if they contain several chunks.
    let mut history_item = String::new();
    loop {
        let prompt = if history_item.is_empty() { PROMPT } else { PROMPT_WITHIN };
        let lines = match block_in_place(|| editor.read_line(prompt)) {
            Typed::Line(lines) => lines + "\n",
            Typed::Discarded => {
                history_item.clear();
                pending = PendingLines::default();
                continue;
            }
            Typed::End => return,
        };
        if repl.is_leave_requested(lines.as_bytes()) {
            return;
        }
        history_item.push_str(&lines);

        let mut has_run = false;
        let mut rest = lines.as_bytes();
        while let Some(newline) = rest.iter().position(|byte| *byte == b'\n') {
            let (line, lookahead) = rest.split_at(newline + 1);
            rest = lookahead;
            match pending.add(repl, line, lookahead) {
                Added::ExitCommand => return,
                Added::Incomplete => continue,
                Added::Chunk(chunk) => {
                    if !has_run {
                        editor.remember(history_item.trim_end());
                    }
                    has_run = true;
                    if !run(repl, chunk).await && !rest.trim_ascii().is_empty() {
                        output::progress(REST_SKIPPED);
                        rest = b"";
                    }
                }
            }
        }
        if has_run {
            // The last pasted lines may be the start of a chunk that the user continues.
            history_item = String::from_utf8_lossy(&pending.source).into_owned();
            editor.start_line();
        }
    }
}

/// Lines that were read and have not run yet.
#[derive(Default)]
struct PendingLines {
    source: Vec<u8>,
}

/// Result of adding a line to the pending ones.
enum Added {
    /// The chunk is incomplete and needs more lines.
    Incomplete,
    Chunk(Chunk),
    /// The line is a command to end the session.
    ExitCommand,
}

impl PendingLines {
    /// Adds a line. `lookahead` is the input after this line, as far as it is already known.
    fn add(&mut self, repl: &Repl, line: &[u8], lookahead: &[u8]) -> Added {
        self.source.extend_from_slice(line);
        if repl.is_leave_requested(&self.source) {
            return Added::ExitCommand;
        }
        // Wait for more input if the chunk is incomplete, or if the next line extends it.
        let chunk = parse(repl, &self.source);
        if matches!(chunk, Chunk::Incomplete(_)) || self.next_line_continues(repl, lookahead) {
            return Added::Incomplete;
        }
        self.source.clear();
        Added::Chunk(chunk)
    }

    /// Returns true if the next line continues the statement, as `:method()` and `.. "text"` do.
    ///
    /// A line that starts with an operator can't be a Lua statement of its own.
    fn next_line_continues(&self, repl: &Repl, lookahead: &[u8]) -> bool {
        let next_line = lookahead.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        let text = next_line.trim_ascii_start();
        let starts_with_operator = text.first().is_some_and(|byte| b".:,+*/%^&|<>=".contains(byte))
            || text.starts_with(b"and ")
            || text.starts_with(b"or ");
        // A `::label::`, and commands such as `:q` and `.help`, only look like operators.
        if !starts_with_operator || text.starts_with(b"::") || repl.is_leave_requested(next_line) {
            return false;
        }
        if matches!(parse(repl, next_line), Chunk::Help) {
            return false;
        }
        let combined = [&self.source, next_line].concat();
        !matches!(parse(repl, &combined), Chunk::Invalid(_))
    }
}

/// Runs Lua code that is piped or redirected to standard input.
async fn run_without_terminal(repl: &Repl) -> Exit {
    let has_failed = match run_stdin(repl).await {
        Ok(has_failed) => has_failed,
        Err(error) => {
            output::script_error(&format!("standard input can't be read: {error}"));
            true
        }
    };
    repl.finish().await;
    if has_failed { Exit::Negative } else { Exit::Done }
}

/// Runs chunks from standard input until its end, or until a command ends the session. Returns true if a
/// chunk failed.
async fn run_stdin(repl: &Repl) -> io::Result<bool> {
    let mut reader = BufReader::with_capacity(PIPE_BYTES, stdin());
    let mut pending = PendingLines::default();
    let mut is_first_line = true;
    let mut has_failed = false;
    loop {
        let mut line = Vec::new();
        let is_end = block_in_place(|| read_line(&mut reader, &mut line))? == 0;
        if is_first_line {
            // A script may start with a byte order mark, or with `#!` and the path of its interpreter.
            line = source_text(&line).map_err(io::Error::other)?.to_vec();
            is_first_line = false;
        }
        // The buffer of the reader contains the next lines, if the input already has some.
        let chunk = match pending.add(repl, &line, reader.buffer()) {
            Added::ExitCommand => return Ok(has_failed),
            Added::Incomplete if !is_end => continue,
            // The input has ended within a chunk. Parse it again to get the syntax error.
            Added::Incomplete => parse(repl, &pending.source),
            Added::Chunk(chunk) => chunk,
        };
        has_failed |= !run(repl, chunk).await;
        if is_end {
            return Ok(has_failed);
        }
    }
}

/// Reads a line, or the first part of a line that is too long. Returns the number of bytes.
fn read_line(reader: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<usize> {
    reader.take(REPL_CHUNK_BYTES_MAX as u64 + 1).read_until(b'\n', line)
}

fn parse(repl: &Repl, source: &[u8]) -> Chunk {
    if source.len() > REPL_CHUNK_BYTES_MAX {
        return Chunk::Invalid(format!(
            "the chunk has more than {REPL_CHUNK_BYTES_MAX} bytes: put it in a file, and use dofile"
        ));
    }
    repl.parse(source)
}

/// Runs a chunk. Returns true if it succeeded.
async fn run(repl: &Repl, chunk: Chunk) -> bool {
    match chunk {
        Chunk::Complete(function, names) => repl.run(function, &names).await,
        Chunk::Help => {
            help::TEXT.lines().for_each(output::line);
            true
        }
        Chunk::Incomplete(message) | Chunk::Invalid(message) => {
            output::script_error(&message);
            false
        }
    }
}

const PROMPT: &str = "> ";
const PROMPT_WITHIN: &str = ">> ";

const REST_SKIPPED: &str = "(the rest of the pasted lines did not run)";

/// Size of the input buffer in bytes, equal to the capacity of a Linux pipe.
///
/// One read thus fetches all lines that were written together, so the REPL can look ahead.
const PIPE_BYTES: usize = 64 << 10;
