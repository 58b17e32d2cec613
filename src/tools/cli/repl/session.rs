//! The Lua state of a session, in which chunks run.
//!
//! In addition to the globals of a script, a session has `store`, so that users need not call `require`, and
//! `_`, the last value that the session has shown.

use std::io::Write as _;

use super::chunk::{self, Chunk, LOCALS_MARK};
use super::complete::Completer;
use super::leave;
use super::report::Report;
use super::stop::{ChunkStopper, StoppedWhile};
use super::variables::Variables;
use crate::api::lua::mlua::{self, Function, Lua, MultiValue, Table, Value};
use crate::api::lua::{Interrupt, call_stoppable};
use crate::core::kv_api::Namespaces;
use crate::stores::engine::Plimsoll;
use crate::tools::cli::inherited::check_stdout;
use crate::tools::cli::run::{
    ScriptEnd, ScriptOutput, exit_process, open_state, prepare_finalizers, run_finalizers,
};
use crate::tools::cli::{output, stdout};

/// The Lua state in which the REPL runs the user's inputs.
pub struct Repl {
    lua: Lua,
    variables: Variables,
    stopper: ChunkStopper,
    output: ScriptOutput,
}

impl Repl {
    pub fn open(engine: &Plimsoll, namespaces: &Namespaces) -> mlua::Result<Self> {
        let (lua, output) = open_state(engine, namespaces)?;
        let stopper = ChunkStopper::new(Interrupt::install(&lua)?);

        // The user can type `store` without `require`, and `exit` to end the session.
        let globals = lua.globals();
        let loaded: Table = globals.raw_get::<Table>("package")?.raw_get("loaded")?;
        globals.raw_set("store", loaded.raw_get::<Table>("store")?)?;
        leave::define_exit_and_quit(&lua)?;

        // Locals of a chunk are variables of the session, so their finalizers run when the session ends.
        let variables = Variables::new(&lua)?;
        prepare_finalizers(&lua, Some(variables.table()))?;
        Ok(Self { lua, variables, stopper, output })
    }

    pub fn parse(&self, source: &[u8]) -> Chunk {
        chunk::parse(&self.lua, self.variables.table(), source)
    }

    /// Returns true if a line is a command to end the session.
    pub fn is_leave_requested(&self, line: &[u8]) -> bool {
        leave::is_requested(&self.lua, self.variables.table(), line)
    }

    /// Returns the Tab completion for this session.
    pub fn completer(&self, engine: &Plimsoll) -> mlua::Result<Completer> {
        Completer::new(&self.lua, self.variables.table(), engine)
    }

    /// Runs the finalizers of the values that the session has created.
    pub async fn finish(&self) {
        run_finalizers(&self.lua).await;
    }

    /// Makes Ctrl-C stop the running chunk instead of the program.
    pub fn listen_to_ctrl_c(&self) -> std::io::Result<()> {
        self.stopper.listen()
    }

    /// Runs a chunk and prints its results. Returns true if the chunk succeeded.
    ///
    /// `locals` are the names of the local variables to keep for later chunks.
    pub async fn run(&self, chunk: Function, locals: &[String]) -> bool {
        // Creating the report may call functions of the user, such as `__tostring`. Ctrl-C must stop these
        // too.
        let ended = self.stopper.run(async {
            let report = match self.call(chunk).await {
                Ok(values) if exports_locals(&values) => self.store_locals(values, locals),
                Ok(values) => Report::from_values(&self.lua, &values),
                Err(thrown) => Report::from_thrown(&self.lua, &thrown),
            };
            self.store_last_value(report.last_value.as_ref());
            report
        });
        let ended = ended.await;
        // The output of the chunk must appear before its values.
        self.output.flush();
        match ended {
            Ok(report) => {
                print_report(&report);
                report.failure.is_none()
            }
            Err(stopped) => {
                // Until the stopped chunk is freed, it keeps its locks, and goes on waiting for one.
                _ = self.lua.gc_collect();
                // The terminal has shown ^C on the current line, so the message starts on a new one.
                output::progress(&format!("\n{}", interruption_message(stopped)));
                false
            }
        }
    }

    /// Calls a chunk. If it calls `os.exit(code, true)`, the program ends here.
    async fn call(&self, chunk: Function) -> Result<MultiValue, Value> {
        match self.output.exit_request().run_until_exit(call_stoppable(&self.lua, chunk)).await {
            ScriptEnd::Returned(result) => result,
            ScriptEnd::Exited(code) => {
                self.finish().await;
                self.output.flush();
                exit_process(code)
            }
        }
    }

    fn store_locals(&self, mut values: MultiValue, locals: &[String]) -> Report {
        let closure = values.pop_back().unwrap_or(Value::Nil);
        match self.variables.keep(closure, locals) {
            Ok(()) => Report::from_values(&self.lua, &MultiValue::new()),
            Err(error) => Report::from_thrown(&self.lua, &Value::Error(Box::new(error))),
        }
    }

    fn store_last_value(&self, last: Option<&Value>) {
        if let Some(last) = last {
            // This fails if Lua has no memory left. The next chunk then reports the error.
            let _ = self.lua.globals().raw_set("_", last);
        }
    }
}

/// Prints the values of an input to standard output, and its error to standard error.
fn print_report(report: &Report) {
    let mut writer = anstream::stdout().lock();
    let written = report.values.iter().try_for_each(|value| {
        check_stdout()?;
        writeln!(writer, "{value}")
    });
    let written = written.and_then(|()| writer.flush());
    drop(writer);
    // Lost output is an error of the command, and not of the chunk.
    if let Err(error) = written {
        stdout::script_write_failed(error);
    }
    if let Some(failure) = &report.failure {
        output::script_error(failure);
    }
}

/// Returns true if the values come from the `return` that the parser appends to export locals.
fn exports_locals(values: &MultiValue) -> bool {
    let mark = values.front().and_then(Value::as_string);
    mark.is_some_and(|mark| *mark.as_bytes() == *LOCALS_MARK.as_bytes())
}

fn interruption_message(stopped: StoppedWhile) -> &'static str {
    match stopped {
        StoppedWhile::Computing => "interrupted",
        StoppedWhile::Waiting => "interrupted during a call; a write may have taken effect",
    }
}
