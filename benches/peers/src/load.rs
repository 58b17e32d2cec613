//! Runs clients that each have one operation in progress, and measures their operations.
//!
//! After a warm-up, the measured period begins. An operation counts if its response arrives within
//! this period. The processor time is read at the start and the end of the same period. Latencies
//! include later responses too, so that a stall at the end of the period shows.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::machine::processor_time;
use crate::systems::{Cluster, Link, PAGE_KEYS, Revision, key, own_key};
use crate::watches::{WATCHED_KEYS, Watches};

/// Operation that the clients repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Write a random key.
    Put,
    /// Write the client's own key if it still has the known revision.
    Cas,
    /// Read a random key.
    Get,
    /// Read a random page of 100 keys.
    List,
}

/// Row of the table, written as `[grpc-]OPERATION CLIENTS[+WATCHES]` without the space.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    pub operation: Operation,
    pub clients: usize,
    /// Number of open watches: 0, 1 or 100.
    pub watches: u64,
    pub grpc: bool,
}

impl FromStr for Work {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (text, watches) = text.split_once('+').unwrap_or((text, "0"));
        let name = text.trim_end_matches(char::is_numeric);
        let (operation, watches) = match (name, watches) {
            ("put" | "grpc-put", "0") => (Operation::Put, 0),
            ("put", "1") => (Operation::Put, 1),
            ("put", "100") => (Operation::Put, 100),
            ("cas", "0") => (Operation::Cas, 0),
            ("get" | "grpc-get", "0") => (Operation::Get, 0),
            ("list", "0") => (Operation::List, 0),
            _ => return Err("unknown row; see benches/cluster.sh --help"),
        };
        let Ok(clients @ 1..) = text[name.len()..].parse() else {
            return Err("no clients; write their number as in put256");
        };
        Ok(Self { operation, clients, watches, grpc: name.starts_with("grpc-") })
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = match self.operation {
            Operation::Put => "put",
            Operation::Cas => "conditional put",
            Operation::Get => "get",
            Operation::List => "list 100 keys",
        };
        let protocol = if self.grpc { "gRPC " } else { "" };
        let plural = if self.clients == 1 { "" } else { "s" };
        write!(f, "{protocol}{operation}, {} client{plural}", self.clients)?;
        match self.watches {
            0 => Ok(()),
            1 => write!(f, ", 1 watch"),
            watches => write!(f, ", {watches} watches"),
        }
    }
}

/// Parameters of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub work: Work,
    pub keys: u64,
    pub time: Duration,
}

/// Result of a measurement.
#[derive(Clone, Debug)]
pub struct Measured {
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
    /// Processor time of all servers together in microseconds per operation.
    pub server_cpu_us: f64,
    /// Processor time of this process in microseconds per operation.
    pub client_cpu_us: f64,
    pub failures: usize,
    pub last_failure: Option<String>,
    pub watch_failure: Option<String>,
}

/// Results of a client: the time and the latency of each response, and the failures.
#[derive(Default)]
struct Seen {
    answered: Vec<(Instant, Duration)>,
    failures: usize,
    last_failure: Option<String>,
}

impl Load {
    /// Runs the clients against a cluster. The connections are assigned to the clients in turn.
    pub async fn run(mut self, cluster: &Cluster, links: &[Link]) -> Result<Measured, String> {
        let value = value();
        let revisions = self.prepare(links, &value).await?;
        if self.work.watches > 1 {
            self.keys = WATCHED_KEYS;
        }
        let watches = Watches::open(links, self.work.watches).await?;
        let from = Instant::now() + WARM_UP;
        let until = from + self.time;
        let mut clients = JoinSet::new();
        for (client, revision) in revisions.into_iter().enumerate() {
            let link = links[client % links.len()].clone();
            let value = value.clone();
            let state = Client { link, client, value, revision, key: own_key(client).into() };
            clients.spawn(state.run(self, until));
        }
        let own = std::process::id();
        sleep_until(from).await;
        let (servers, client) = (processor_time(cluster.pids())?, processor_time([own])?);
        sleep_until(until).await;
        let servers = processor_time(cluster.pids())?.saturating_sub(servers);
        let client = processor_time([own])?.saturating_sub(client);
        let mut all = Seen::default();
        while let Ok(Some(seen)) = timeout_at(until + LATE, clients.join_next()).await {
            let seen = seen.map_err(|error| error.to_string())?;
            all.answered.extend(seen.answered);
            all.failures += seen.failures;
            all.last_failure = seen.last_failure.or(all.last_failure);
        }
        // Each client that has not returned in time has one operation without a response.
        all.failures += clients.len();
        clients.shutdown().await;
        let watch_failure = watches.check(all.answered.len(), all.failures).await.err();
        all.answered.retain(|(at, _)| *at >= from);
        Ok(Measured { watch_failure, ..all.measured(until, self.time, servers, client) })
    }

    /// Returns the initial revision of each client's own key, for conditional writes.
    async fn prepare(self, links: &[Link], value: &Bytes) -> Result<Vec<Option<Revision>>, String> {
        let mut writes = JoinSet::new();
        for client in 0..self.work.clients {
            let (link, value) = (links[client % links.len()].clone(), value.clone());
            writes.spawn(async move {
                if self.work.operation != Operation::Cas {
                    return Ok((client, None));
                }
                let written = link.update(&own_key(client), &value, None).await;
                written.map(|revision| (client, Some(revision)))
            });
        }
        let written: Result<Vec<_>, String> = writes.join_all().await.into_iter().collect();
        let mut written = written?;
        written.sort_unstable_by_key(|(client, _)| *client);
        Ok(written.into_iter().map(|(_, revision)| revision).collect())
    }
}

struct Client {
    link: Link,
    client: usize,
    key: Arc<str>,
    value: Bytes,
    revision: Option<Revision>,
}

impl Client {
    async fn run(mut self, load: Load, until: Instant) -> Seen {
        let mut seen = Seen::default();
        let mut random = (self.client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut began = Instant::now();
        while began < until {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let done = self.once(load, random % load.keys).await;
            let now = Instant::now();
            match done {
                Ok(()) => seen.answered.push((now, now - began)),
                Err(why) => {
                    seen.failures += 1;
                    seen.last_failure = Some(why);
                    sleep(FAILURE_PAUSE).await;
                }
            }
            began = Instant::now();
        }
        seen
    }

    async fn once(&mut self, load: Load, number: u64) -> Result<(), String> {
        match load.work.operation {
            Operation::Put => self.link.put(&key(number), &self.value).await,
            Operation::Cas => {
                let revision = self.revision.take();
                let written = self.link.update(&self.key, &self.value, revision).await?;
                self.revision = Some(written);
                Ok(())
            }
            Operation::Get => match self.link.get(&key(number)).await? {
                VALUE_BYTES => Ok(()),
                bytes => Err(format!("a value of {bytes} bytes")),
            },
            Operation::List => match self.link.list(number / PAGE_KEYS as u64).await? {
                PAGE_KEYS => Ok(()),
                keys => Err(format!("a page of {keys} keys")),
            },
        }
    }
}

impl Seen {
    fn measured(
        self,
        until: Instant,
        time: Duration,
        servers: Duration,
        client: Duration,
    ) -> Measured {
        let mut latencies: Vec<_> = self.answered.iter().map(|(_, took)| *took).collect();
        latencies.sort_unstable();
        let count = self.answered.iter().filter(|(at, _)| *at < until).count();
        let quantile = |of_1000: usize| {
            let place = (latencies.len() * of_1000 / 1_000).min(latencies.len().saturating_sub(1));
            latencies.get(place).map_or(f64::NAN, |took| took.as_secs_f64() * 1e6)
        };
        let each = |time: Duration| time.as_secs_f64() * 1e6 / count as f64;
        Measured {
            per_second: count as f64 / time.as_secs_f64(),
            p50_us: quantile(500),
            p99_us: quantile(990),
            max_us: quantile(1_000),
            server_cpu_us: each(servers),
            client_cpu_us: each(client),
            failures: self.failures,
            last_failure: self.last_failure,
            watch_failure: None,
        }
    }
}

/// Writes all keys, so that they can be read.
pub async fn fill(links: &[Link], keys: u64) -> Result<(), String> {
    let value = value();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (link, value) = (links[writer as usize % links.len()].clone(), value.clone());
        writers.spawn(async move {
            for number in (writer..keys).step_by(WRITERS as usize) {
                link.put(&key(number), &value).await?;
            }
            Ok::<_, String>(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

/// Returns the value to write: random letters, which compress badly.
pub fn value() -> Bytes {
    let mut random = 0x2545_f491_4f6c_dd1d_u64;
    let letter = |_| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        b'a' + (random % 26) as u8
    };
    (0..VALUE_BYTES).map(letter).collect()
}

pub const VALUE_BYTES: usize = 256;
const WRITERS: u64 = 256;
const WARM_UP: Duration = Duration::from_millis(200);
/// Time to wait for outstanding responses after the end of the measured period.
const LATE: Duration = Duration::from_secs(6);
/// Pause of a client after a failure.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
