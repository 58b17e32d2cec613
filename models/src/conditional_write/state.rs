//! The state of the model: the store, the oracle, the clients and the messages between them.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Version;
use plimsoll::kv::{SessionId, SessionStamp};
use plimsoll::limits::CLIENT_SESSIONS_MAX;
use plimsoll::raft::ClientSession;
use plimsoll::value::Encoded;

use super::bounds::Bounds;
use super::oracle::Oracle;
use super::store::Store;
use super::write::{Response, Write};

const FIRST_EPOCH: u64 = 1;

/// One state of the model. States share their unchanged parts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The bounds, minus the events that have happened so far.
    pub(super) budget: Bounds,
    /// Number of the remaining writes that may be increments.
    pub(super) increments_left: u8,
    /// Clock of the leader, which stamps the commands.
    pub(super) clock: UnixMillis,
    pub(super) store: Arc<Store>,
    pub(super) oracle: Arc<Oracle>,
    pub(super) backup: Option<(Arc<Store>, Arc<Oracle>)>,
    pub(super) clients: Vec<Client>,
    /// All writes, in the order in which they began. A put stores its position as its value.
    pub(super) calls: Vec<Arc<Call>>,
    /// Every entry that a get could have returned so far: its index into `KEYS`, version and value.
    pub(super) seen: Vec<(usize, Version, Encoded)>,
}

#[derive(Clone, Debug, Default)]
pub struct Client(pub ClientSession);

/// A write of a client, with all its messages. A lost message is one that never arrives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Call {
    pub client: usize,
    pub write: Write,
    /// The first request and its retries.
    pub requests: Vec<Request>,
    /// One element for each request that has reached the store.
    pub deliveries: Vec<Delivery>,
    pub status: Status,
}

/// One transmission of a write: the fields of its `SessionStamp`, and whether it has reached the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    session: SessionId,
    seq: u64,
    low: u64,
    pub is_delivered: bool,
}

/// The effect of one request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Delivery {
    pub response: Response,
    /// Response of the oracle.
    pub expected: Response,
    pub has_changed_store: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    Waiting,
    Answered { response: Response, expected: Response },
    Abandoned,
}

impl State {
    pub(super) fn new(bounds: Bounds, increments: u8) -> Self {
        let clients = usize::from(bounds.clients);
        let sessions_max = if bounds.evictions > 0 { clients } else { CLIENT_SESSIONS_MAX };
        Self {
            budget: bounds,
            increments_left: increments,
            clock: UnixMillis(0),
            store: Arc::new(Store::new(FIRST_EPOCH, CLIENT_SESSIONS_MAX - sessions_max)),
            oracle: Arc::new(Oracle::new(FIRST_EPOCH, sessions_max)),
            backup: None,
            clients: vec![Client::default(); clients],
            calls: Vec::new(),
            seen: Vec::new(),
        }
    }
}

// The calls determine the sequence numbers of a session, so comparing the session ids suffices.
impl PartialEq for Client {
    fn eq(&self, other: &Self) -> bool {
        self.0.id() == other.0.id()
    }
}

impl Eq for Client {}

impl Hash for Client {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.id().hash(hasher);
    }
}

impl Call {
    /// Returns how many requests of this write have changed the store.
    pub fn applied_count(&self) -> usize {
        self.deliveries.iter().filter(|delivery| delivery.has_changed_store).count()
    }
}

impl Request {
    pub const fn new(SessionStamp { session, seq, min_retry_seq: low }: SessionStamp) -> Self {
        Self { session, seq, low, is_delivered: false }
    }

    pub const fn stamp(self) -> SessionStamp {
        SessionStamp { session: self.session, seq: self.seq, min_retry_seq: self.low }
    }
}
