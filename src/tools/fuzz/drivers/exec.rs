//! Driver that passes requests to the user's own program, as lines of JSON on its standard streams.
//!
//! Each client has a process of its own. `docs/drivers.md` describes the protocol.

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, timeout};

use super::exec_messages::Codec;
use super::version_names::VersionNames;
use super::wire::{Endpoint, Endpoints, Transcript};
use crate::core::check::history::{Request, ReturnValue};
use crate::core::types::entry::Key;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::TTL_MS_MAX;
use crate::tools::fuzz::driver::{
    CALL_TIMEOUT, Capabilities, Connection, Driver, Expiry, START_TIMEOUT, unavailable, within,
    without_effect,
};
use crate::tools::fuzz::process_group::{Signal, shell_command, signal_group};
use crate::tools::fuzz::promise::Promise;
use crate::tools::fuzz::totals::lock;

const LINE_BYTES_MAX: u64 = 64 << 10;
/// Number of different errors that a run shows as they occur.
const SHOWN_ERRORS_MAX: usize = 5;
/// A process that answers only errors, for this many requests and this long, is started again.
/// It may not reconnect by itself after a restart of its server.
const ERRORS_BEFORE_RESTART: (u32, Duration) = (10, Duration::from_secs(1));

const FLAGS: [&str; 10] = [
    "conditions",
    "if_absent",
    "if_version",
    "delete",
    "delete_if_version",
    "blind_deletes",
    "transactions",
    "list",
    "fencing",
    "setup",
];
const TIMES: [&str; 3] = ["ttl_ms", "late_ms", "timeout_ms"];

pub struct Exec {
    shared: Arc<Shared>,
    /// The first answer to `hello`.
    greeting: Json,
    capabilities: Capabilities,
}

struct Shared {
    command: String,
    endpoints: Endpoints,
    versions: VersionNames,
    shown_errors: Mutex<Vec<String>>,
    warn: fn(&str),
}

impl Exec {
    /// Starts the program once, and asks which operations it has.
    pub async fn open(command: String, endpoints: Endpoints, warn: fn(&str)) -> Result<Self> {
        let (versions, shown_errors) = Default::default();
        let shared = Arc::new(Shared { command, endpoints, versions, shown_errors, warn });
        let (_, greeting) =
            timeout(START_TIMEOUT, Process::start(&shared, 0)).await.map_err(|_| {
                Error::invalid("the driver does not answer; flush its output after each line")
            })??;
        check_greeting(&greeting)?;
        let capabilities = capabilities(&greeting, shared.endpoints.count());
        Ok(Self { shared, greeting, capabilities })
    }

    async fn set_up_or_tear_down(&self, op: &str) -> Result<()> {
        if self.greeting["setup"] != true {
            return Ok(());
        }
        let (mut process, _) = Process::start(&self.shared, 0).await?;
        process.send(&json!({ "op": op })).await.map(drop)
    }
}

/// Rejects a misspelled or mistyped field, which would leave an operation untested.
fn check_greeting(answer: &Json) -> Result<()> {
    for (name, value) in answer.as_object().into_iter().flatten() {
        let (is_valid, fix) = match name.as_str() {
            name if FLAGS.contains(&name) => (value.is_boolean(), "write true or false".to_owned()),
            name if TIMES.contains(&name) => {
                (value.is_u64() || value.is_null(), "write a whole number".to_owned())
            }
            "server" => (value.is_string(), "write a string".to_owned()),
            _ => (
                false,
                format!("the fields are {}, {} and server", FLAGS.join(", "), TIMES.join(", ")),
            ),
        };
        if !is_valid {
            return Err(Error::invalid(format!(
                "the answer to hello has {name:?}: {value}; {fix}"
            )));
        }
    }
    Ok(())
}

fn capabilities(greeting: &Json, endpoints: usize) -> Capabilities {
    use Promise::*;
    let flag = |name: &str, default: bool| greeting[name].as_bool().unwrap_or(default);
    let milliseconds =
        |name: &str| greeting[name].as_u64().filter(|ms| *ms > 0).map(|ms| ms.min(TTL_MS_MAX));
    let (conditions, deletes) = (flag("conditions", false), flag("delete", true));
    let store = Capabilities {
        promises: Capabilities::LINEARIZABLE
            .and_if(flag("if_absent", conditions), &[Create])
            .and_if(flag("if_version", conditions), &[CompareAndSet, OldVersion, AbsentKey])
            .and_if(
                deletes && flag("delete_if_version", conditions),
                &[ConditionalDelete, AbsentKey],
            )
            .and_if(flag("transactions", false), &[Transactions])
            .and_if(flag("list", false), &[Lists])
            .and_if(flag("fencing", false), &[Fencing]),
        deletes,
        reports_deletes: !flag("blind_deletes", false),
        parallel_programs: 2,
        endpoints,
        call_timeout: milliseconds("timeout_ms").map_or(CALL_TIMEOUT, Duration::from_millis),
        ..Capabilities::CONDITIONS_ONLY
    };
    let expiry = |ttl_ms| Expiry::in_real_time(ttl_ms, milliseconds("late_ms").unwrap_or(0));
    milliseconds("ttl_ms").map_or(store, |ttl_ms| store.with_expiry(expiry(ttl_ms)))
}

#[async_trait]
impl Driver for Exec {
    fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        let (mut process, _) = Process::start(&self.shared, client).await?;
        process.transcript.take();
        Ok(Box::new(ExecConnection { process, store: self.capabilities }))
    }

    async fn prepare(&self) -> Result<()> {
        self.set_up_or_tear_down("setup").await
    }

    async fn server_version(&self) -> Option<String> {
        self.greeting["server"].as_str().map(str::to_owned)
    }

    fn forget(&self, key: &Key) {
        self.shared.versions.forget(key);
    }

    async fn close(&self) -> Result<()> {
        within(START_TIMEOUT, self.set_up_or_tear_down("teardown")).await
    }
}

struct ExecConnection {
    process: Process,
    store: Capabilities,
}

#[async_trait]
impl Connection for ExecConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let shared = Arc::clone(&self.process.shared);
        let codec = Codec { versions: &shared.versions, store: &self.store };
        let answer = self.process.send(&codec.request_json(request)?).await?;
        codec.parse_answer(request, &answer).unwrap_or_else(|| {
            Err(Error::invalid(format!("the driver's answer {answer} does not fit `{request}`")))
        })
    }

    fn take_transcript(&mut self) -> String {
        self.process.transcript.take()
    }

    fn is_reusable(&self) -> bool {
        let (count, time) = ERRORS_BEFORE_RESTART;
        let is_stuck = self
            .process
            .errors
            .is_some_and(|(errors, since)| errors >= count && since.elapsed() >= time);
        !self.process.owes_answer && !is_stuck
    }
}

struct Process {
    shared: Arc<Shared>,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
    shell: Child,
    transcript: Transcript,
    owes_answer: bool,
    /// Number of errors since the last other answer, and the time of the first.
    errors: Option<(u32, Instant)>,
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(shell_id) = self.shell.id() {
            signal_group(shell_id, Signal::Kill);
        }
    }
}

impl Process {
    /// Starts the program of a client, and returns its answer to `hello`.
    async fn start(shared: &Arc<Shared>, client: usize) -> Result<(Self, Json)> {
        let mut shell = Command::from(shell_command(&shared.command));
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        shell.env("PLIMSOLL_CLIENT", client.to_string());
        if !shared.endpoints.0.is_empty() {
            // A program may connect at its start, and exit if the server is down.
            let Endpoint { name, address } = shared.endpoints.of_client(client);
            Endpoint { name: name.clone(), address: name.clone() }.connect().await?;
            let all: Vec<_> = shared.endpoints.0.iter().map(|it| it.address.as_str()).collect();
            shell.env("PLIMSOLL_ENDPOINT", address).env("PLIMSOLL_ENDPOINTS", all.join(","));
        }
        let mut child = shell.spawn().map_err(unavailable)?;
        let mut process = Self {
            shared: Arc::clone(shared),
            requests: child.stdin.take().expect("the input is a pipe"),
            answers: BufReader::new(child.stdout.take().expect("the output is a pipe")),
            shell: child,
            transcript: Transcript::default(),
            owes_answer: false,
            errors: None,
        };
        // The greeting waits for the program to start, which may take longer than a request.
        let greeting = process.send(&json!({ "op": "hello" })).await?;
        Ok((process, greeting))
    }

    async fn send(&mut self, request: &Json) -> Result<Json> {
        let has_ended =
            || Error::invalid(format!("the driver ended instead of answering {request}"));
        let line = format!("{request}\n");
        self.transcript.sent(&line);
        self.owes_answer = true;
        self.requests.write_all(line.as_bytes()).await.map_err(|_| has_ended())?;

        let mut line = Vec::new();
        let mut limited = (&mut self.answers).take(LINE_BYTES_MAX);
        if limited.read_until(b'\n', &mut line).await.map_err(unavailable)? == 0 {
            return Err(has_ended());
        }
        self.owes_answer = false;
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        self.transcript.received(line);
        let answer = serde_json::from_slice(line).ok().filter(Json::is_object).ok_or_else(|| {
            let line: String = String::from_utf8_lossy(line).trim().chars().take(200).collect();
            Error::invalid(format!(
                "the driver printed {line:?}, which is no JSON object; print logs to standard error"
            ))
        })?;
        let Some(message) = answer.get("error").filter(|message| !message.is_null()) else {
            self.errors = None;
            return Ok(answer);
        };

        self.errors.get_or_insert((0, Instant::now())).0 += 1;
        let message = format!("the driver reports {message}");
        let mut shown = lock(&self.shared.shown_errors);
        if shown.len() < SHOWN_ERRORS_MAX && !shown.contains(&message) {
            (self.shared.warn)(&message);
            shown.push(message.clone());
        }
        Err(if answer["outcome"] == "none" {
            without_effect(message)
        } else {
            unavailable(message)
        })
    }
}
