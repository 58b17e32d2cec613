//! Driver for Redis. It has TTLs and conditions: `SET NX`, and a script that compares the value.

use async_trait::async_trait;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::connect_tcp;
use crate::check::history::{PutRequest, Request, ReturnValue};
use crate::entry::{Condition, Version};
use crate::error::{Error, Result};
use crate::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, answer_from_value, unavailable, unsupported,
    value_number, version_number,
};

/// Script that runs the command in its other arguments if the key has the value `ARGV[1]`.
const IF_VALUE_EQUALS: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call(unpack(ARGV, 2)) end";
const LINE_BYTES_MAX: u64 = 4_096;

pub struct Redis {
    pub address: String,
    pub login: Login,
}

/// Parts of a Redis URL. An empty text means that the URL lacks the part.
#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub password: String,
    pub database: String,
}

#[async_trait]
impl Driver for Redis {
    fn capabilities(&self) -> Capabilities {
        let expiry = Some(Expiry::in_real_time(200, 0));
        Capabilities { expiry, parallel_programs: 16, ..Capabilities::CONDITIONS_ONLY }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        let mut connection = RedisConnection(BufReader::new(connect_tcp(&self.address).await?));
        let Login { user, password, database } = &self.login;
        if !password.is_empty() {
            let user = if user.is_empty() { "default" } else { user };
            connection.send(&words(&["AUTH", user, password])).await?;
        }
        if !database.is_empty() {
            connection.send(&words(&["SELECT", database])).await?;
        }
        Ok(Box::new(connection))
    }
}

struct RedisConnection(BufReader<TcpStream>);

#[async_trait]
impl Connection for RedisConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let value = match request {
            Request::Get(key) => {
                let reply = self.send(&words(&["GET", key.as_str()])).await?;
                reply.map(|text| text.parse().unwrap_or_default())
            }
            Request::Put(put) => {
                self.send(&put_command(put)).await?.map(|_| value_number(&put.value))
            }
            Request::Delete(delete) => {
                let key = delete.key.as_str();
                let command = only_if(delete.if_version, key, words(&["DEL", key]));
                let deleted_count = self.send(&command).await?;
                deleted_count.filter(|count| count != "0").map(|_| 0)
            }
            _ => return Err(unsupported(request)),
        };
        answer_from_value(request, value)
    }
}

fn put_command(put: &PutRequest) -> Vec<String> {
    let key = put.key.as_str();
    let mut command = words(&["SET", key, &value_number(&put.value).to_string()]);
    if let Some(ttl) = put.ttl {
        command.extend(words(&["PX", &ttl.as_ms().to_string()]));
    }
    match put.condition {
        Condition::None => command,
        Condition::Absent => [command, words(&["NX"])].concat(),
        Condition::Version(version) => only_if(Some(version), key, command),
    }
}

/// Wraps a command so that it runs only if the key has the given version, which is its value.
fn only_if(version: Option<Version>, key: &str, command: Vec<String>) -> Vec<String> {
    let Some(version) = version else { return command };
    let expected_value = version_number(version).to_string();
    [words(&["EVAL", IF_VALUE_EQUALS, "1", key, &expected_value]), command].concat()
}

fn words(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

impl RedisConnection {
    /// Sends a command in the protocol RESP, and returns the reply as text, or None for nil.
    async fn send(&mut self, command: &[String]) -> Result<Option<String>> {
        let mut message = format!("*{}\r\n", command.len());
        for word in command {
            message += &format!("${}\r\n{word}\r\n", word.len());
        }
        self.0.write_all(message.as_bytes()).await.map_err(unavailable)?;

        let line = self.read_line().await?;
        match line.split_at_checked(1) {
            Some(("$", "-1")) => Ok(None),
            // The text follows its length. Our values contain no line breaks.
            Some(("$", _length)) => self.read_line().await.map(Some),
            Some(("+" | ":", text)) => Ok(Some(text.to_owned())),
            Some(("-", message)) => Err(error_from_reply(message)),
            _ => Err(Error::invalid(format!("the server is not Redis: it replied {line:?}"))),
        }
    }

    async fn read_line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        let mut limited = (&mut self.0).take(LINE_BYTES_MAX);
        limited.read_until(b'\n', &mut line).await.map_err(unavailable)?;
        let text =
            line.strip_suffix(b"\r\n").ok_or_else(|| unavailable("the connection has closed"))?;
        Ok(String::from_utf8_lossy(text).into_owned())
    }
}

fn error_from_reply(message: &str) -> Error {
    let text = format!("Redis replied {message:?}");
    match message.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS" | "NOPERM") => Error::permission_denied(text),
        // For example, a disabled command, or a key that belongs to another node of a cluster.
        Some("ERR" | "MOVED") => Error::invalid(text),
        _ => Error::unavailable(text),
    }
}
