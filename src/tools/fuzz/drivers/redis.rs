//! Driver for Redis. It has TTLs and conditions: `SET NX`, and a script that compares the value.

use async_trait::async_trait;

use super::url::Url;
use super::wire::{Endpoints, Lines};
use crate::core::check::history::{PutRequest, Request, ReturnValue};
use crate::core::types::entry::{Condition, Version};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, answer_from_value, unsupported, value_number,
    version_number, without_effect,
};

/// Script that runs the command in its other arguments if the key has the value `ARGV[1]`.
const IF_VALUE_EQUALS: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call(unpack(ARGV, 2)) end";

pub struct Redis {
    pub endpoints: Endpoints,
    /// Names the login, and the database in its path.
    pub url: Url,
}

impl Redis {
    async fn open(&self, client: usize) -> Result<RedisConnection> {
        let mut connection =
            RedisConnection(Lines::connect(self.endpoints.of_client(client)).await?);
        let Url { user, password, path: database, .. } = &self.url;
        if !password.is_empty() {
            let user = if user.is_empty() { "default" } else { user };
            connection.send(&words(&["AUTH", user, password])).await?;
        }
        if !database.is_empty() {
            connection.send(&words(&["SELECT", database])).await?;
        }
        // No report may show the password.
        connection.take_transcript();
        Ok(connection)
    }
}

#[async_trait]
impl Driver for Redis {
    fn capabilities(&self) -> Capabilities {
        let store = Capabilities::CONDITIONS_ONLY.with_expiry(Expiry::in_real_time(200, 0));
        Capabilities { parallel_programs: 16, endpoints: self.endpoints.count(), ..store }
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(self.open(client).await?))
    }

    async fn server_version(&self) -> Option<String> {
        let info = self.open(0).await.ok()?.send(&words(&["INFO", "server"])).await.ok()??;
        let version = |(name, field)| {
            Some(format!("{name} {}", info.lines().find_map(|it| it.strip_prefix(field))?))
        };
        [("Valkey", "valkey_version:"), ("Redis", "redis_version:")].into_iter().find_map(version)
    }
}

struct RedisConnection(Lines);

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

    fn take_transcript(&mut self) -> String {
        self.0.transcript.take()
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
        let shown =
            |word: &String| if word.contains(' ') { format!("{word:?}") } else { word.clone() };
        self.0
            .send(&message, Some(&command.iter().map(shown).collect::<Vec<_>>().join(" ")))
            .await?;

        let line = self.0.read_line().await?;
        match line.split_at_checked(1) {
            Some(("$", "-1")) => Ok(None),
            Some(("$", length)) => {
                Ok(Some(String::from_utf8_lossy(&self.0.read_block(length).await?).into_owned()))
            }
            Some(("+" | ":", text)) => Ok(Some(text.to_owned())),
            Some(("-", message)) => Err(error_from_reply(message)),
            _ => Err(Error::invalid(format!("the server is not Redis: it replied {line:?}"))),
        }
    }
}

fn error_from_reply(message: &str) -> Error {
    let text = format!("Redis replied {message:?}");
    match message.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS" | "NOPERM") => Error::permission_denied(text),
        // For example, a disabled command, or a key that belongs to another node of a cluster.
        Some("ERR" | "MOVED") => Error::invalid(text),
        Some("READONLY" | "LOADING") => without_effect(text),
        _ => Error::unavailable(text),
    }
}
