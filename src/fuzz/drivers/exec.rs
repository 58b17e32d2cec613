//! Driver that passes requests to the user's own program, as lines of JSON on its standard streams.
//!
//! Each client has a process of its own. `docs/fuzzing.md` describes the protocol.

use std::process::Stdio;

use async_trait::async_trait;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::check::history::{Request, ReturnValue};
use crate::entry::{Condition, Entry, Key, Operation, OperationResult, PutOptions};
use crate::error::{Error, Result};
use crate::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, START_TIMEOUT, condition_failed, entry_answer,
    new_entry, operations_of, page_answer, unavailable, unsupported, value_number, version_number,
    write_answer,
};
use crate::fuzz::process_group::{Signal, shell_command, signal_group};
use crate::limits::TTL_MS_MAX;

const LINE_BYTES_MAX: u64 = 64 << 10;

pub struct Exec {
    command: String,
    capabilities: Capabilities,
}

impl Exec {
    /// Starts the program once, and asks which operations it has.
    pub async fn open(command: String) -> Result<Self> {
        let mut process = Process::start(&command)?;
        let answer = timeout(START_TIMEOUT, process.greet()).await.map_err(|_| {
            Error::invalid("the driver does not answer; flush its output after each line")
        })??;
        check_greeting(&answer)?;

        let milliseconds = |name: &str| answer[name].as_u64().map(|ms| ms.min(TTL_MS_MAX));
        let late_ms = milliseconds("late_ms").unwrap_or(0);
        let ttl_ms = milliseconds("ttl_ms").filter(|ttl_ms| *ttl_ms > 0);
        let capabilities = Capabilities {
            conditions: answer["conditions"] == true,
            transactions: answer["transactions"] == true,
            listing: answer["list"] == true,
            expiry: ttl_ms.map(|ttl_ms| Expiry::in_real_time(ttl_ms, late_ms)),
            parallel_programs: 2,
            ..Capabilities::CONDITIONS_ONLY
        };
        Ok(Self { command, capabilities })
    }
}

/// Rejects a misspelled or mistyped field, which would leave an operation untested.
fn check_greeting(answer: &Json) -> Result<()> {
    for (name, value) in answer.as_object().into_iter().flatten() {
        let fix = match name.as_str() {
            "conditions" | "transactions" | "list" if value.is_boolean() => continue,
            "conditions" | "transactions" | "list" => "write true or false",
            "ttl_ms" | "late_ms" if value.is_u64() || value.is_null() => continue,
            "ttl_ms" | "late_ms" => "write a whole number",
            _ => "the fields are conditions, transactions, list, ttl_ms and late_ms",
        };
        return Err(Error::invalid(format!("the answer to hello has {name:?}: {value}; {fix}")));
    }
    Ok(())
}

#[async_trait]
impl Driver for Exec {
    fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        // The greeting waits for the program to start, which may take longer than a request.
        let mut process = Process::start(&self.command)?;
        process.greet().await?;
        Ok(Box::new(process))
    }
}

struct Process {
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
    shell: Child,
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(shell_id) = self.shell.id() {
            signal_group(shell_id, Signal::Kill);
        }
    }
}

#[async_trait]
impl Connection for Process {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let answer = self.send(&request_json(request)?).await?;
        parse_answer(request, &answer).unwrap_or_else(|| {
            Err(Error::invalid(format!("the driver's answer {answer} does not fit `{request}`")))
        })
    }
}

impl Process {
    fn start(command: &str) -> Result<Self> {
        let mut shell = Command::from(shell_command(command));
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = shell.spawn().map_err(unavailable)?;
        let requests = child.stdin.take().expect("the input is a pipe");
        let answers = BufReader::new(child.stdout.take().expect("the output is a pipe"));
        Ok(Self { requests, answers, shell: child })
    }

    async fn greet(&mut self) -> Result<Json> {
        self.send(&json!({ "op": "hello" })).await
    }

    async fn send(&mut self, request: &Json) -> Result<Json> {
        let has_ended =
            || Error::invalid(format!("the driver ended instead of answering {request}"));
        self.requests
            .write_all(format!("{request}\n").as_bytes())
            .await
            .map_err(|_| has_ended())?;

        let mut line = Vec::new();
        let mut limited = (&mut self.answers).take(LINE_BYTES_MAX);
        if limited.read_until(b'\n', &mut line).await.map_err(unavailable)? == 0 {
            return Err(has_ended());
        }
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        let answer = serde_json::from_slice(line).ok().filter(Json::is_object).ok_or_else(|| {
            let line: String = String::from_utf8_lossy(line).trim().chars().take(200).collect();
            Error::invalid(format!(
                "the driver printed {line:?}, which is no JSON object; print logs to standard error"
            ))
        })?;
        match answer.get("error") {
            Some(message) => Err(unavailable(format!("the driver reports {message}"))),
            None => Ok(answer),
        }
    }
}

fn request_json(request: &Request) -> Result<Json> {
    Ok(match request {
        Request::Get(key) => json!({ "op": "get", "key": key.as_str() }),
        Request::Put(_) | Request::Delete(_) => operation_json(&operations_of(request)[0]),
        Request::List(query) => json!({
            "op": "list",
            "prefix": String::from_utf8_lossy(&query.prefix),
            "after": String::from_utf8_lossy(&query.after),
            "limit": query.items_max(),
        }),
        Request::Transact(operations) => {
            json!({ "op": "transact", "ops": operations.iter().map(operation_json).collect::<Json>() })
        }
        Request::Entry(_) | Request::Has(_) => return Err(unsupported(request)),
    })
}

fn operation_json(operation: &Operation) -> Json {
    let key = operation.key().as_str();
    let mut json = match operation {
        Operation::Put { value, .. } => {
            json!({ "op": "put", "key": key, "value": value_number(value) })
        }
        Operation::Delete { .. } => json!({ "op": "delete", "key": key }),
        Operation::Check { .. } => json!({ "op": "check", "key": key }),
    };
    if let Operation::Put { options: PutOptions { ttl: Some(ttl), .. }, .. } = operation {
        json["ttl_ms"] = ttl.as_ms().into();
    }
    match operation.condition() {
        Condition::None => {}
        Condition::Absent => json["if_absent"] = true.into(),
        Condition::Version(version) => json["if_version"] = version_number(version).into(),
    }
    json
}

/// Converts the driver's answer. Returns None if a field is missing or has the wrong type.
fn parse_answer(request: &Request, answer: &Json) -> Option<Result<ReturnValue>> {
    if let Request::Get(key) = request {
        if answer.get("value")?.is_null() {
            return Some(Err(Error::absent(key.as_str())));
        }
        return Some(Ok(entry_answer(parse_entry(
            key.clone(),
            answer["value"].as_i64()?,
            answer,
        )?)));
    }
    if let Request::List(_) = request {
        let items = answer["items"].as_array()?.iter().map(parse_listed_entry);
        return Some(Ok(page_answer(items.collect::<Option<_>>()?, answer["more"] == true)));
    }

    // An unconditional delete is not `ok` if the key was absent, but it has not failed.
    let cannot_fail = matches!(request, Request::Delete(delete) if delete.if_version.is_none());
    if !answer["ok"].as_bool()? && !cannot_fail {
        return Some(Err(condition_failed(request)));
    }
    let parse_result = |(index, operation): (usize, &Operation)| match request {
        Request::Transact(_) => parse_operation_result(operation, &answer["results"][index]),
        _ => parse_operation_result(operation, answer),
    };
    let results: Option<_> = operations_of(request).iter().enumerate().map(parse_result).collect();
    Some(Ok(write_answer(request, results?)))
}

fn parse_operation_result(operation: &Operation, answer: &Json) -> Option<OperationResult> {
    Some(match operation {
        Operation::Put { key, value, .. } => {
            OperationResult::Put(parse_entry(key.clone(), value_number(value), answer)?)
        }
        Operation::Delete { .. } => OperationResult::Deleted(answer["ok"].as_bool()?),
        Operation::Check { .. } => OperationResult::Checked,
    })
}

fn parse_listed_entry(item: &Json) -> Option<Entry> {
    parse_entry(Key::new(item["key"].as_str()?).ok()?, item["value"].as_i64()?, item)
}

/// Returns an entry with the version in an answer. Without one, the value serves as the version.
fn parse_entry(key: Key, value: i64, answer: &Json) -> Option<Entry> {
    let version = answer.get("version").map_or(Some(value), Json::as_i64)?;
    Some(new_entry(key, value, version))
}
