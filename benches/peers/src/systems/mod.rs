//! Clients for the measured systems, with a common set of operations.
//!
//! Each client is as thin as its protocol allows. Its connection is a separate task that carries
//! many concurrent operations. A failed operation is counted and not retried here. Only Plimsoll's
//! client, the one of the crate, retries writes itself.

mod etcd;
mod grpc;
mod nats;
mod plimsoll;

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use ::plimsoll::entry::Version;
use ::plimsoll::transport::Secret;
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

/// Measured system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum System {
    Plimsoll,
    /// Another build of Plimsoll.
    Baseline,
    Etcd,
    Nats,
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plimsoll => "plimsoll",
            Self::Baseline => "baseline",
            Self::Etcd => "etcd",
            Self::Nats => "nats",
        })
    }
}

/// Server of a system, with its client address and process ID.
#[derive(Clone, Debug)]
pub struct Server {
    pub address: String,
    pub pid: u32,
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (address, pid) = text.split_once('=').ok_or("write HOST:PORT=PID")?;
        let pid = pid.parse().map_err(|_| format!("{pid} is no process id"))?;
        Ok(Self { address: address.to_owned(), pid })
    }
}

/// Servers of one system.
#[derive(Clone)]
pub struct Cluster {
    pub system: System,
    pub servers: Vec<Server>,
    pub secret: Secret,
}

/// Connection to a server. All clones share it.
#[derive(Clone)]
pub enum Link {
    Plimsoll(plimsoll::Link),
    Etcd(etcd::Link),
    Nats(nats::Link),
    Grpc(grpc::Link),
}

/// Open watch of a prefix.
pub enum Watch {
    Plimsoll(::plimsoll::store::Watch),
    Etcd(etcd::Watch),
}

impl Watch {
    /// Waits for the next events and returns their number.
    pub async fn next(&mut self) -> Result<usize, String> {
        match self {
            Self::Plimsoll(watch) => {
                let change = watch.next(None).await.map_err(|error| error.to_string())?;
                Ok(change.ok_or("the watch has ended")?.events.len())
            }
            Self::Etcd(watch) => watch.next().await,
        }
    }
}

/// Revision that a conditional put compares.
#[derive(Clone, Copy, Debug)]
pub enum Revision {
    Version(Version),
    Number(u64),
}

impl Cluster {
    /// Waits until the cluster has a leader and can store the measured keys. Returns the leader's
    /// index in `servers`.
    pub async fn ready(&self) -> Result<usize, String> {
        let until = Instant::now() + READY_TIME;
        loop {
            let why = match timeout(ATTEMPT_TIME, self.leader()).await {
                Ok(Ok(Some(leader))) => return Ok(leader),
                Ok(Ok(None)) => "it has no leader".to_owned(),
                Ok(Err(why)) => why,
                Err(_) => "it does not answer".to_owned(),
            };
            if Instant::now() > until {
                return Err(format!("{}: not ready in {READY_TIME:?}: {why}", self.system));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn leader(&self) -> Result<Option<usize>, String> {
        for place in 0..self.servers.len() {
            let leads = match self.connect(place).await? {
                Link::Plimsoll(link) => link.leads().await?,
                Link::Etcd(link) => link.leads().await?,
                Link::Nats(link) => link.leads(self.servers.len()).await?,
                Link::Grpc(_) => return Err(UNSUPPORTED.to_owned()),
            };
            if leads {
                return Ok(Some(place));
            }
        }
        Ok(None)
    }

    /// Opens a connection to the server at index `place`.
    pub async fn connect(&self, place: usize) -> Result<Link, String> {
        let address = &self.servers[place].address;
        match self.system {
            System::Plimsoll | System::Baseline => {
                Ok(Link::Plimsoll(plimsoll::Link::new(address, self.secret.clone())))
            }
            System::Etcd => Ok(Link::Etcd(etcd::Link::open(address).await?)),
            System::Nats => Ok(Link::Nats(nats::Link::open(address).await?)),
        }
    }

    /// Opens a gRPC connection to the server at index `place`.
    pub async fn connect_grpc(&self, place: usize) -> Result<Link, String> {
        if self.system == System::Etcd {
            return self.connect(place).await;
        }
        let address = self.servers[place].address.parse::<SocketAddr>();
        let mut address = address.map_err(|error| error.to_string())?;
        // `plimsoll init` puts the gRPC port two above the client port.
        address.set_port(address.port() + 2);
        Ok(Link::Grpc(grpc::Link(etcd::Link::open(&address.to_string()).await?)))
    }

    /// Returns the process IDs of the servers.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().map(|server| server.pid)
    }
}

impl Link {
    /// Writes a key unconditionally.
    pub async fn put(&self, key: &str, value: &Bytes) -> Result<(), String> {
        match self {
            Self::Plimsoll(link) => link.put(key, value, None).await.map(|_| ()),
            Self::Etcd(link) => link.put(key, value).await,
            Self::Grpc(link) => link.put(key, value).await,
            Self::Nats(link) => link.put(key, value, None).await.map(|_| ()),
        }
    }

    /// Writes a key if it has the given revision, or unconditionally without one. Returns the new revision.
    pub async fn update(
        &self,
        key: &str,
        value: &Bytes,
        revision: Option<Revision>,
    ) -> Result<Revision, String> {
        let number = match revision {
            Some(Revision::Number(number)) => Some(number),
            _ => None,
        };
        match self {
            Self::Plimsoll(link) => {
                let version = match revision {
                    Some(Revision::Version(version)) => Some(version),
                    _ => None,
                };
                link.put(key, value, version).await.map(Revision::Version)
            }
            Self::Etcd(link) => link.update(key, value, number).await.map(Revision::Number),
            Self::Nats(link) => link.put(key, value, number).await.map(Revision::Number),
            Self::Grpc(_) => Err(UNSUPPORTED.to_owned()),
        }
    }

    /// Reads a key and returns the length of its value in bytes.
    pub async fn get(&self, key: &str) -> Result<usize, String> {
        match self {
            Self::Plimsoll(link) => link.get(key).await,
            Self::Etcd(link) => link.get(key).await,
            Self::Grpc(link) => link.get(key).await,
            Self::Nats(link) => link.get(key).await,
        }
    }

    /// Reads a page of keys with their values and returns the number of keys.
    pub async fn list(&self, page: u64) -> Result<usize, String> {
        let prefix = prefix(page);
        match self {
            Self::Plimsoll(link) => link.list(&prefix, PAGE_KEYS).await,
            Self::Etcd(link) => link.list(&prefix, PAGE_KEYS).await,
            Self::Nats(link) => link.list(&prefix, PAGE_KEYS).await,
            Self::Grpc(_) => Err(UNSUPPORTED.to_owned()),
        }
    }

    /// Opens a watch that reports every later change under a prefix.
    pub async fn watch(&self, prefix: &str) -> Result<Watch, String> {
        match self {
            Self::Plimsoll(link) => link.watch(prefix).await.map(Watch::Plimsoll),
            Self::Etcd(link) => link.watch(prefix).await.map(Watch::Etcd),
            Self::Nats(_) | Self::Grpc(_) => Err(UNSUPPORTED.to_owned()),
        }
    }
}

/// Returns the key with the given number. A key has 64 bytes. All but the last two characters name
/// its page of 100 keys. The dots are for NATS, which can list the keys that share the words
/// between dots.
pub fn key(number: u64) -> String {
    format!("{}{:02}", prefix(number / PAGE_KEYS as u64), number % PAGE_KEYS as u64)
}

/// Returns the common prefix of a page's keys.
pub fn prefix(page: u64) -> String {
    format!("key.{page:057}.")
}

/// Returns the key that only this client writes. It has 64 bytes too.
pub fn own_key(client: usize) -> String {
    format!("own.{client:060}")
}

/// Number of keys in a page.
pub const PAGE_KEYS: usize = 100;

const UNSUPPORTED: &str = "this client lacks the operation";
const READY_TIME: Duration = Duration::from_secs(30);
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
