//! Driver for Redis. It has TTLs and conditions: `SET NX`, and a script that compares the value.
//!
//! A request goes to the client's endpoint, and follows the redirections of a cluster. If the
//! endpoint is a sentinel, the request goes to the primary that this sentinel names.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::url::{Url, parameter};
use super::wire::{Endpoint, Endpoints, Lines};
use crate::core::check::history::{PutRequest, Request, ReturnValue};
use crate::core::types::entry::{Condition, Version};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::{
    Capabilities, Connection, Driver, Expiry, answer_from_value, is_fatal, unsupported,
    value_number, version_number, without_effect,
};
use crate::tools::fuzz::values::{parse_value, value_text};

/// Script that runs the command in its other arguments if the key has the value `ARGV[1]`.
const IF_VALUE_EQUALS: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call(unpack(ARGV, 2)) end";

const REDIRECTIONS_MAX: usize = 5;
/// Time after which a client asks its sentinel again. It then follows a failover as quickly as one
/// that has subscribed to the sentinel's events.
const SENTINEL_PERIOD: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Redis {
    endpoints: Endpoints,
    /// Names the login, and the database in its path.
    url: Url,
    /// Name of the primary if the endpoints are sentinels, once that is known.
    monitored: Arc<OnceLock<Option<String>>>,
}

impl Redis {
    pub fn new(endpoints: Endpoints, url: Url) -> Self {
        Self { endpoints, url, monitored: Arc::default() }
    }

    fn connection(&self, client: usize) -> RedisConnection {
        let endpoint = self.endpoints.of_client(client).name.clone();
        let (links, primary, transcript) = Default::default();
        RedisConnection {
            redis: self.clone(),
            server: endpoint.clone(),
            endpoint,
            links,
            primary,
            transcript,
        }
    }

    /// Connects to `HOST:PORT`, through its proxy if it has one.
    async fn log_in(&self, server: &str, has_data: bool) -> Result<Lines> {
        let endpoint = self.endpoints.0.iter().find(|endpoint| endpoint.name == server);
        let mut link = Lines::connect(endpoint.unwrap_or(&Endpoint::at(server))).await?;
        let Url { user, password, path: database, .. } = &self.url;
        if !password.is_empty() {
            let user = if user.is_empty() { "default" } else { user };
            let reply = exchange(&mut link, &words(&["AUTH", user, password])).await?;
            // A sentinel often needs no password.
            if has_data {
                reply.map_err(error_from_reply)?;
            }
        }
        if has_data && !database.is_empty() {
            exchange(&mut link, &words(&["SELECT", database])).await?.map_err(error_from_reply)?;
        }
        // No report may show the password.
        link.transcript.take();
        Ok(link)
    }
}

#[async_trait]
impl Driver for Redis {
    fn capabilities(&self) -> Capabilities {
        let store = Capabilities::CONDITIONS_ONLY.with_expiry(Expiry::in_real_time(200, 0));
        Capabilities { parallel_programs: 16, endpoints: self.endpoints.count(), ..store }
    }

    async fn connect(&self, client: usize) -> Result<Box<dyn Connection>> {
        Ok(Box::new(self.connection(client)))
    }

    async fn prepare(&self) -> Result<()> {
        if self.monitored.get().is_some() {
            return Ok(());
        }
        let mut link = self.log_in(&self.endpoints.0[0].name, false).await?;
        // A proxy in front of Redis may close the connection at a command that it does not know.
        exchange(&mut link, &words(&["PING"])).await?.ok();
        let role = exchange(&mut link, &words(&["ROLE"])).await.ok().and_then(Result::ok);
        let wanted = parameter(&self.url.query, "sentinel").filter(|name| !name.is_empty());
        let monitored = match (&role.unwrap_or_default()[..], wanted) {
            ([role, name], None) if role == "sentinel" => Some(name.clone()),
            ([role, names @ ..], wanted) if role == "sentinel" => {
                let hint =
                    || format!("the sentinel monitors {names:?}; name one with ?sentinel=NAME");
                Some(
                    wanted
                        .filter(|name| names.contains(name))
                        .ok_or_else(|| Error::invalid(hint()))?,
                )
            }
            ([_, ..], Some(_)) => {
                return Err(Error::invalid(
                    "the server is not a sentinel; name its port, such as 26379",
                ));
            }
            (_, wanted) => wanted,
        };
        self.monitored.get_or_init(|| monitored);
        Ok(())
    }

    fn reads(&self) -> Option<&'static str> {
        match self.monitored.get()? {
            Some(_) => Some("reads from the primary that a sentinel names"),
            None => (self.endpoints.count() > 1)
                .then_some("reads from each endpoint that does not redirect them"),
        }
    }

    async fn server_version(&self) -> Option<String> {
        let info = self.connection(0).send(&words(&["INFO", "server"])).await.ok()??;
        let version = |(name, field)| {
            Some(format!("{name} {}", info.lines().find_map(|it| it.strip_prefix(field))?))
        };
        [("Valkey", "valkey_version:"), ("Redis", "redis_version:")].into_iter().find_map(version)
    }
}

/// The connections of one client. Servers are named as `HOST:PORT`.
struct RedisConnection {
    redis: Redis,
    endpoint: String,
    /// The server that got the latest request.
    server: String,
    links: BTreeMap<String, Lines>,
    /// The primary that the sentinel has named, and when.
    primary: Option<(String, Instant)>,
    transcript: String,
}

/// The texts in a reply, of which nil has none, or the server's error.
type Reply = Result<Vec<String>, String>;

#[async_trait]
impl Connection for RedisConnection {
    async fn execute(&mut self, request: &Request) -> Result<ReturnValue> {
        let value = match request {
            Request::Get(key) => {
                let reply = self.send(&words(&["GET", key.as_str()])).await?;
                reply.map(|text| parse_value(text.as_bytes()))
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
        // A request without an answer is still in its link.
        self.transcript.extend(self.links.values_mut().map(|link| link.transcript.take()));
        std::mem::take(&mut self.transcript)
    }

    fn redirected_to(&self) -> Option<Arc<str>> {
        Some(self.server.as_str().into())
    }
}

fn put_command(put: &PutRequest) -> Vec<String> {
    let key = put.key.as_str();
    let mut command = words(&["SET", key, &value_text(&put.value)]);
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
    /// Sends a command to the server of its key, and returns the reply as text, or None for nil.
    async fn send(&mut self, command: &[String]) -> Result<Option<String>> {
        self.find_first_server().await.map_err(before_sending)?;
        for _ in 0..REDIRECTIONS_MAX {
            let message = match self.ask(command).await? {
                Ok(mut texts) => return Ok(texts.pop()),
                Err(message) => message,
            };
            let [kind @ ("MOVED" | "ASK"), _slot, server] =
                message.split(' ').collect::<Vec<_>>()[..]
            else {
                return Err(error_from_reply(message));
            };
            let (host, port) = server.rsplit_once(':').unwrap_or_default();
            self.turn_to(host, port);
            if kind == "ASK" {
                self.ask(&words(&["ASKING"])).await?.map_err(error_from_reply)?;
            }
        }
        Err(without_effect("the nodes of the cluster refer to each other"))
    }

    async fn find_first_server(&mut self) -> Result<()> {
        let recent = self.primary.as_ref().filter(|(_, at)| at.elapsed() < SENTINEL_PERIOD);
        self.server.clone_from(recent.map_or(&self.endpoint, |(primary, _)| primary));
        let (None, Some(Some(name))) = (recent, self.redis.monitored.get()) else { return Ok(()) };
        let question = words(&["SENTINEL", "get-master-addr-by-name", name]);
        let [host, port] = &self.ask(&question).await?.map_err(error_from_reply)?[..] else {
            return Err(without_effect("the sentinel names no primary"));
        };
        self.turn_to(host, port);
        let role = self.ask(&words(&["ROLE"])).await?.map_err(error_from_reply)?;
        if role.first().is_none_or(|role| role != "master") {
            return Err(without_effect("the sentinel names a replica"));
        }
        self.primary = Some((self.server.clone(), Instant::now()));
        self.transcript.clear();
        Ok(())
    }

    /// Chooses the next server. An empty host stands for that of the current one.
    fn turn_to(&mut self, host: &str, port: &str) {
        let current = Endpoint::at(&self.server);
        let host = if host.is_empty() { current.host() } else { host };
        self.server =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    }

    async fn ask(&mut self, command: &[String]) -> Result<Reply> {
        if !self.links.contains_key(&self.server) {
            let link = self.redis.log_in(&self.server, command[0] != "SENTINEL").await;
            self.links.insert(self.server.clone(), link.map_err(before_sending)?);
        }
        let link = self.links.get_mut(&self.server).expect("the link is open");
        let reply = exchange(link, command).await;
        self.transcript += &link.transcript.take();
        reply
    }
}

fn before_sending(error: Error) -> Error {
    if is_fatal(&error) { error } else { without_effect(error.message()) }
}

/// Sends a command in the protocol RESP, and reads the reply.
async fn exchange(link: &mut Lines, command: &[String]) -> Result<Reply> {
    let mut message = format!("*{}\r\n", command.len());
    for word in command {
        message += &format!("${}\r\n{word}\r\n", word.len());
    }
    let shown = |word: &String| if word.contains(' ') { format!("{word:?}") } else { word.clone() };
    link.send(&message, Some(&command.iter().map(shown).collect::<Vec<_>>().join(" "))).await?;

    let (mut texts, mut items_left) = (Vec::new(), 1);
    while items_left > 0 {
        items_left -= 1;
        let line = link.read_line().await?;
        match line.split_at_checked(1) {
            Some(("$", "-1")) => {}
            Some(("$", length)) => {
                texts.push(String::from_utf8_lossy(&link.read_block(length).await?).into_owned())
            }
            Some(("*", count)) => items_left += count.parse::<u16>().map_or(0, u64::from),
            Some(("+" | ":", text)) => texts.push(text.to_owned()),
            Some(("-", message)) => return Ok(Err(message.to_owned())),
            _ => {
                return Err(Error::invalid(format!(
                    "the server is not Redis: it replied {line:?}"
                )));
            }
        }
    }
    Ok(Ok(texts))
}

fn error_from_reply(message: String) -> Error {
    let text = format!("Redis replied {message:?}");
    match message.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS" | "NOPERM" | "DENIED") => Error::permission_denied(text),
        // For example, a disabled command.
        Some("ERR") => Error::invalid(text),
        Some("READONLY" | "LOADING" | "CLUSTERDOWN" | "TRYAGAIN" | "MASTERDOWN" | "NOREPLICAS") => {
            without_effect(text)
        }
        _ => Error::unavailable(text),
    }
}
