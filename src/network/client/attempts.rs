//! The attempts of a client to connect to any node.
//!
//! In each *round*, the client tries all of its addresses in turn. It starts the next attempt when
//! one fails or takes long, and a slow attempt still counts. After a round without success, the
//! client pauses, and the pause doubles each time.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use super::direct::DirectReader;
use super::own_cluster::{OwnCluster, ask};
use super::{BACKOFF_MAX, BACKOFF_MIN, CONNECT_TIMEOUT, ClientOptions};
use crate::adapters::storage_fs::load_time;
use crate::adapters::transport::{Connection, Names, TransportError, local};
use crate::core::kv::QualifiedKey;
use crate::core::types::entry::Key;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{crossed, reaches};
use crate::network::protocol::{ClientRequest, ClientResponse, Read};

/// Time after which the client also tries the next address. A handshake takes three round trips.
const HEAD_START: Duration = Duration::from_secs(1);

/// What all connections of a client share.
#[derive(Clone)]
pub struct Dialer {
    pub options: ClientOptions,
    pub own_cluster: OwnCluster,
    pub names: Names,
    pub direct: DirectReader,
    /// The data of the node, if that runs on this computer.
    pub folders: Vec<PathBuf>,
}

impl Dialer {
    pub fn new(options: ClientOptions) -> Self {
        Self {
            options,
            own_cluster: OwnCluster::default(),
            names: Names::default(),
            direct: DirectReader::default(),
            folders: Vec::new(),
        }
    }

    pub fn load_time(&self) -> Duration {
        load_time(&self.folders)
    }

    /// Returns an address for each node, as far as the names are resolved.
    pub fn nodes(&self) -> Vec<String> {
        let mut nodes = Vec::new();
        for address in &self.options.addresses {
            let is_socket = local::socket_of(address).is_some();
            for node in if is_socket { vec![address.clone()] } else { self.names.nodes_at(address) }
            {
                nodes.extend((!nodes.contains(&node)).then_some(node));
            }
        }
        nodes
    }

    /// Returns the pause before the next attempt. A Unix socket is cheap to try, and often changes its process.
    pub fn pause(&self, usual: Duration) -> Duration {
        let is_local = self.options.addresses.iter().all(|it| local::socket_of(it).is_some());
        if is_local { BACKOFF_MIN } else { usual }
    }

    pub async fn connect(
        self,
        address: String,
        needs_leader: bool,
    ) -> Result<Found, TransportError> {
        let started = Instant::now();
        let connection = self.options.connect(&self.names, &address).await?;
        let mut connection = self.own_cluster.admit(connection).await?;
        let handshake = started.elapsed();
        if needs_leader {
            let response = timeout(CONNECT_TIMEOUT, ask(&mut connection, probe())).await;
            if !response.ok().flatten().as_ref().is_some_and(is_success) {
                return Err(TransportError::Broken {
                    why: "the node reaches no leader".to_owned(),
                });
            }
        }
        Ok(Found { address, connection, handshake })
    }
}

/// Returns a cheap request that succeeds only on a node that reaches the leader and keeps up with it.
pub fn probe() -> ClientRequest {
    ClientRequest::Read(Read::Has(probe_key()))
}

/// Returns a key to ask for if only the arrival of an answer matters.
pub fn probe_key() -> QualifiedKey {
    let keyspace = Keyspace::new("probe").expect("the name is valid");
    let key = Key::new("probe").expect("the key is valid");
    QualifiedKey::new(&keyspace, &key)
}

pub const fn is_success(response: &ClientResponse) -> bool {
    !matches!(response, ClientResponse::Failed(_) | ClientResponse::Error(_))
}

/// A new connection.
pub struct Found {
    pub address: String,
    pub connection: Connection,
    /// Time that it took to connect.
    pub handshake: Duration,
}

type Attempt = Pin<Box<dyn Future<Output = Result<Found, TransportError>> + Send>>;

pub struct ConnectAttempts {
    dialer: Dialer,
    /// The node that the client has used last. A round starts after it.
    previous: Option<String>,
    /// True if only a node that passes a [`probe`] counts. The previous node is then left out.
    needs_leader: bool,
    /// The rest of the round.
    untried: VecDeque<String>,
    running: Vec<(String, Attempt)>,
    /// The last error of each address.
    failures: Vec<(String, TransportError)>,
    next_start: Instant,
    next_pause: Duration,
}

impl ConnectAttempts {
    pub fn new(dialer: &Dialer, previous: Option<String>, needs_leader: bool) -> Self {
        Self {
            dialer: dialer.clone(),
            previous,
            needs_leader,
            untried: VecDeque::new(),
            running: Vec::new(),
            failures: Vec::new(),
            next_start: Instant::now(),
            next_pause: BACKOFF_MIN,
        }
    }

    /// Waits until an attempt ends, and returns None if it has failed. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Found> {
        let (position, result) = loop {
            if self.next_start <= Instant::now() {
                self.start_attempt();
            }
            let ended = poll_fn(|context| {
                for (position, (_, attempt)) in self.running.iter_mut().enumerate() {
                    if let Poll::Ready(result) = attempt.as_mut().poll(context) {
                        return Poll::Ready((position, result));
                    }
                }
                Poll::Pending
            });
            tokio::select! {
                biased;
                ended = ended => break ended,
                () = sleep_until(self.next_start) => {}
            }
        };
        let (address, _) = self.running.remove(position);
        result.map_err(|error| self.record_failure(address, error)).ok()
    }

    fn start_attempt(&mut self) {
        if self.untried.is_empty() {
            self.untried = self.dialer.nodes().into();
            if let Some(last) =
                self.untried.iter().position(|it| Some(it) == self.previous.as_ref())
            {
                self.untried.rotate_left(last + 1);
                self.untried.pop_back_if(|_| self.needs_leader);
            }
            self.failures.retain(|(address, _)| self.untried.contains(address));
            // Another round can't fix a permanent error, so only the running attempts still count.
            let is_last_round = self.has_permanent_error() && !self.needs_leader;
            self.untried
                .retain(|node| !is_last_round && self.running.iter().all(|it| it.0 != *node));
        }
        self.next_start =
            Instant::now() + if self.needs_leader { HEAD_START / 2 } else { HEAD_START };
        if let Some(address) = self.untried.pop_front() {
            let attempt = self.dialer.clone().connect(address.clone(), self.needs_leader);
            self.running.push((address, Box::pin(attempt)));
        }
    }

    fn record_failure(&mut self, address: String, error: TransportError) {
        crossed!(CONNECT_TIMEOUT, matches!(error, TransportError::Timeout { .. }));
        match self.failures.iter_mut().find(|it| it.0 == address) {
            Some((_, last)) => *last = error,
            None => self.failures.push((address, error)),
        }
        self.next_start = Instant::now();
        if self.untried.is_empty() {
            reaches!(self.next_pause, BACKOFF_MAX);
            self.next_start += self.dialer.pause(self.next_pause);
            self.next_pause = (2 * self.next_pause).min(BACKOFF_MAX);
        }
    }

    /// Returns true if all addresses have failed, and a node has rejected the client for good.
    pub fn is_hopeless(&self) -> bool {
        self.untried.is_empty() && self.running.is_empty() && self.has_permanent_error()
    }

    /// Returns true if retrying to connect cannot fix one of the errors, for example a wrong secret.
    fn has_permanent_error(&self) -> bool {
        use TransportError::{Foreign, Greeting, GreetingTooLong, Secret, Version};
        self.failures.iter().any(|(_, error)| {
            matches!(
                error,
                Secret | Version { .. } | Foreign | Greeting(_) | GreetingTooLong { .. }
            )
        })
    }

    /// Describes why the client's latest attempts to connect failed, as `address: error; ...`.
    pub fn describe_failures(&self) -> String {
        let failures = self.failures.iter().map(|(address, error)| match error {
            TransportError::Unreachable { why, .. } => {
                format!("{address}: {why} (is the node running?)")
            }
            _ => format!("{address}: {error}"),
        });
        failures.collect::<Vec<_>>().join("; ")
    }
}
