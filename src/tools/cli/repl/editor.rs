//! The line editor of a session: keys, history and completion on a terminal.
//!
//! The history contains whole chunks, including their line breaks. It is in the file `.plimsoll/history` in
//! the user's home folder, and only the user can read it. If the editor can't use this file, it prints one
//! warning and keeps the history of this session in memory.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use rustyline::completion::{Completer as Completes, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::complete::Completer;
use crate::adapters::private_files::{file_options, folder_builder};
use crate::core::types::limits::REPL_HISTORY_CHUNKS_MAX;
use crate::tools::cli::output;

/// A line editor with history and completion.
pub struct LineEditor {
    editor: Editor<Completer, FileHistory>,
    /// Path of the history file, or None if the history is only in memory.
    file: Option<PathBuf>,
}

/// Result of reading a line.
pub enum Typed {
    Line(String),
    /// The user has pressed Ctrl-C to discard the line.
    Discarded,
    /// The user has pressed Ctrl-D on an empty line, or the terminal is closed.
    End,
}

impl LineEditor {
    /// Opens the line editor on the terminal of this process.
    pub fn open(completer: Completer) -> rustyline::Result<Self> {
        let config = Config::builder()
            .completion_type(CompletionType::List)
            .history_ignore_space(true)
            .max_history_size(REPL_HISTORY_CHUNKS_MAX)?
            .build();
        let mut editor = Editor::with_config(config)?;
        editor.set_helper(Some(completer));
        let mut editor = Self { editor, file: None };
        editor.file = editor.load_history();
        Ok(editor)
    }

    /// Moves the cursor to a new line if the current line contains text, for example from `io.write`.
    ///
    /// The editor would otherwise overwrite this text. The function prints `columns - 1` spaces and
    /// a carriage return: the spaces wrap to a new line only if the cursor was not in the first
    /// column. Asking the terminal for the cursor position would mix its response with the typed
    /// keys.
    pub fn start_line(&mut self) {
        let columns = self.editor.dimensions().map_or(0, |(columns, _)| usize::from(columns));
        let mut stdout = std::io::stdout().lock();
        let spaces = columns.saturating_sub(1);
        // If the terminal is closed, the next read reports it.
        let _ = write!(stdout, "{:spaces$}\r", "").and_then(|()| stdout.flush());
    }

    /// Reads a line from the terminal.
    pub fn read_line(&mut self, prompt: &str) -> Typed {
        match self.editor.readline(prompt) {
            Ok(line) => Typed::Line(line),
            Err(ReadlineError::Interrupted | ReadlineError::Signal(_)) => Typed::Discarded,
            Err(ReadlineError::Eof) => Typed::End,
            Err(error) => {
                output::warning(&format!("the terminal can't be read: {error}"));
                Typed::End
            }
        }
    }

    /// Adds a chunk to the history, unless it starts with a space.
    pub fn remember(&mut self, chunk: &str) {
        // This changes only the history in memory, which can't fail.
        let _ = self.editor.add_history_entry(chunk);
        if let Some(file) = &self.file
            && let Err(error) = self.editor.append_history(file)
        {
            warn_history_not_saved(&format!("{}: {error}", file.display()));
            self.file = None;
        }
    }

    /// Loads the history. Returns the path of its file, or None if the file can't be used.
    fn load_history(&mut self) -> Option<PathBuf> {
        let Some(file) = std::env::home_dir().map(|home| home.join(FOLDER).join(FILE)) else {
            warn_history_not_saved("there is no home folder");
            return None;
        };
        match self.try_load(&file) {
            Ok(()) => Some(file),
            Err(error) => {
                warn_history_not_saved(&format!("{}: {error}", file.display()));
                None
            }
        }
    }

    fn try_load(&mut self, file: &Path) -> rustyline::Result<()> {
        if let Some(folder) = file.parent() {
            folder_builder().recursive(true).create(folder)?;
        }
        // The file is opened for writing too, so that the user learns at the start if the history can't be
        // saved.
        file_options().append(true).create(true).open(file)?;
        self.editor.load_history(file)
    }
}

fn warn_history_not_saved(why: &str) {
    output::warning(&format!("the history of this session is not kept: {why}"));
}

// The editor asks its helper for completions, but also for hints, colors and a check of the input. The
// defaults of the last three do nothing.
impl Helper for Completer {}
impl Highlighter for Completer {}
impl Hinter for Completer {
    type Hint = String;
}
impl Validator for Completer {}

impl Completes for Completer {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        Ok(self.candidates(line, position))
    }
}

const FOLDER: &str = ".plimsoll";
const FILE: &str = "history";
