//! A process that answers each line of JSON on its standard input with one on its standard output.

use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::Instant;

use super::wire::Transcript;
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{is_fatal, store_has_ended, unavailable, without_effect};
use crate::tools::fuzz::faults::Place;
use crate::tools::fuzz::process_group::{Signal, signal_group};
use crate::tools::fuzz::totals::lock;

const LINE_BYTES_MAX: u64 = 64 << 10;
/// Number of different errors that a run shows as they occur.
const SHOWN_ERRORS_MAX: usize = 5;
/// A process that answers only errors, for this many requests and this long, is started again.
/// It may not reconnect by itself after a restart of its server.
const ERRORS_BEFORE_RESTART: (u32, Duration) = (10, Duration::from_secs(1));

pub struct Program {
    /// Returns a command that starts a process group.
    command: Box<dyn Fn() -> Command + Send + Sync>,
    place: Place,
    shown_errors: Mutex<Vec<String>>,
    warn: fn(&str),
}

impl Program {
    pub fn new(
        command: impl Fn() -> Command + Send + Sync + 'static,
        place: &Place,
        warn: fn(&str),
    ) -> Arc<Self> {
        Arc::new(Self {
            command: Box::new(command),
            place: place.clone(),
            shown_errors: Mutex::default(),
            warn,
        })
    }

    /// Starts a process, beside a server if one is named. Returns it with its answer to `hello`.
    pub async fn start(
        self: &Arc<Self>,
        variables: Vec<(&str, String)>,
        server: Option<usize>,
    ) -> Result<(Process, Json)> {
        let mut command = (self.command)();
        command.envs(variables).stdin(Stdio::piped()).stdout(Stdio::piped());
        let runtime = tokio::runtime::Handle::current();
        let spawn = move |command: Command| {
            let _context = runtime.enter();
            tokio::process::Command::from(command).kill_on_drop(true).spawn()
        };
        let mut process = {
            let mut drivers = self.place.folder.as_ref().map(|folder| lock(&folder.drivers));
            let mut child = Place { server, ..self.place.clone() }
                .start(command, spawn)
                .map_err(unavailable)?;
            let id = child.id().expect("a process has an id until it is awaited");
            drivers.iter_mut().for_each(|drivers| _ = drivers.insert(id));
            Process {
                program: Arc::clone(self),
                id,
                requests: child.stdin.take().expect("the input is a pipe"),
                answers: BufReader::new(child.stdout.take().expect("the output is a pipe")),
                _child: child,
                transcript: Transcript::default(),
                owes_answer: false,
                errors: None,
            }
        };
        // The greeting waits for the program to start, which may take longer than a request.
        let greeting = process.send(&json!({ "op": "hello" })).await?;
        process.transcript.take();
        Ok((process, greeting))
    }
}

pub struct Process {
    program: Arc<Program>,
    id: u32,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
    _child: Child,
    pub transcript: Transcript,
    owes_answer: bool,
    /// Number of errors since the last other answer, and the time of the first.
    errors: Option<(u32, Instant)>,
}

impl Drop for Process {
    fn drop(&mut self) {
        signal_group(self.id, Signal::Kill);
        if let Some(folder) = &self.program.place.folder {
            lock(&folder.drivers).remove(&self.id);
        }
    }
}

impl Process {
    pub fn is_reusable(&self) -> bool {
        let (count, time) = ERRORS_BEFORE_RESTART;
        let is_stuck =
            self.errors.is_some_and(|(errors, since)| errors >= count && since.elapsed() >= time);
        !self.owes_answer && !is_stuck
    }

    pub async fn send(&mut self, request: &Json) -> Result<Json> {
        let message =
            || format!("the driver ended instead of answering {:.200}", request.to_string());
        let has_ended = || match &self.program.place.folder {
            Some(folder) if !folder.has_driver(self.id) => unavailable("the power has failed"),
            Some(_) => store_has_ended(message()),
            None => Error::invalid(message()),
        };
        let line = format!("{request}\n");
        self.transcript.sent(&line);
        self.owes_answer = true;
        self.requests.write_all(line.as_bytes()).await.map_err(|_| has_ended())?;

        let mut line = Vec::new();
        let mut limited = (&mut self.answers).take(LINE_BYTES_MAX);
        limited.read_until(b'\n', &mut line).await.map_err(unavailable)?;
        // A power failure may interrupt an answer.
        if line.is_empty() || !line.ends_with(b"\n") && !is_fatal(&has_ended()) {
            return Err(has_ended());
        }
        self.owes_answer = false;
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        self.transcript.received(line);
        let answer = serde_json::from_slice(line).ok().filter(Json::is_object).ok_or_else(|| {
            let line: String = String::from_utf8_lossy(line).trim().chars().take(200).collect();
            Error::invalid(format!(
                "the driver printed {line:?}, which is not a JSON object; print logs to standard error"
            ))
        })?;
        let Some(message) = answer.get("error").filter(|message| !message.is_null()) else {
            self.errors = None;
            return Ok(answer);
        };

        self.errors.get_or_insert((0, Instant::now())).0 += 1;
        let message = format!("the driver reports {message}");
        let mut shown = lock(&self.program.shown_errors);
        if shown.len() < SHOWN_ERRORS_MAX && !shown.contains(&message) {
            (self.program.warn)(&message);
            shown.push(message.clone());
        }
        Err(if answer["outcome"] == "none" {
            without_effect(message)
        } else {
            unavailable(message)
        })
    }
}
