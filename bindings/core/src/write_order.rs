//! Keeps the writes of a key in the order of their calls, for programs that start one without awaiting the last.
//!
//! A store may reorder concurrent writes: they wait for a node to start, or take different connections
//! of a pool. So a call joins the line of each of its keys, on the program's thread.
//!
//! **Invariant:** a write starts when all earlier writes of its keys have ended. It joins all its lines
//! at once, so no two writes wait for each other.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use tokio::sync::Notify;

/// Wait after which a write fails with the one before it, if that has not reached the store.
///
/// Without this limit, the timeouts of all writes in a line would add up during an outage.
const PATIENCE: Duration = Duration::from_secs(4);

/// The unfinished writes of one engine. Clones share them.
#[derive(Clone, Default)]
pub struct WriteOrder(Arc<Mutex<Lines>>);

#[derive(Default)]
struct Lines {
    last_number: u64,
    by_key: HashMap<StoreKey, Line>,
}

/// The id of a store, and a key.
type StoreKey = (Arc<str>, Arc<str>);

#[derive(Default)]
struct Line {
    /// The writes by their numbers, each with the signal that it is the first.
    writes: BTreeMap<u64, Arc<Notify>>,
    /// Error of the last write, if it has not reached the store.
    outage: Option<Arc<Error>>,
}

impl WriteOrder {
    /// Returns the place of a new write, behind all earlier writes of its keys.
    pub fn join<'a>(&self, store: &str, keys: impl IntoIterator<Item = &'a str>) -> Place {
        let store = Arc::<str>::from(store);
        let keys = Vec::from_iter(keys.into_iter().map(|key| (Arc::clone(&store), key.into())));
        let (mut lines, is_first) = (self.lines(), Arc::default());
        lines.last_number += 1;
        let number = lines.last_number;
        for key in &keys {
            let line = lines.by_key.entry(StoreKey::clone(key)).or_default();
            line.writes.insert(number, Arc::clone(&is_first));
        }
        Place(Some(Ticket { order: self.clone(), keys, number, is_first, outage: None }))
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Place of a write in the lines of its keys, until it is dropped. The default is in no line.
#[derive(Default)]
pub struct Place(Option<Ticket>);

struct Ticket {
    order: WriteOrder,
    keys: Vec<StoreKey>,
    number: u64,
    is_first: Arc<Notify>,
    outage: Option<Arc<Error>>,
}

impl Place {
    /// Runs a write when it is its turn.
    ///
    /// # Errors
    /// Those of the write. After a long wait, also that of an earlier write which has not reached the store.
    pub async fn run<T>(self, write: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(mut ticket) = self.0 else { return write.await };
        let start = Instant::now();
        ticket.outage = ticket.wait().await.filter(|_| start.elapsed() >= PATIENCE);
        if let Some(cause) = &ticket.outage {
            let message = format!(
                "not written, because an earlier write of the key has failed: {}",
                cause.message()
            );
            return Err(Error::new(cause.kind(), message)
                .with_outcome(Outcome::None)
                .with_retryable(true));
        }
        let sent = Instant::now();
        write.await.inspect_err(|error| {
            // A quick refusal, as of a full store, delays nobody and says nothing about the next write.
            let is_outage = matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable)
                && sent.elapsed() >= PATIENCE / 4;
            ticket.outage = is_outage.then(|| Arc::new(error.clone()));
        })
    }
}

impl Ticket {
    /// Waits until the write is the first of all its lines. Returns the outage that one of them has met.
    async fn wait(&self) -> Option<Arc<Error>> {
        let mut outage = None;
        for key in &self.keys {
            while self.order.lines().by_key[key].writes.keys().next() != Some(&self.number) {
                self.is_first.notified().await;
            }
            outage = outage.or_else(|| self.order.lines().by_key[key].outage.clone());
        }
        outage
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut lines = self.order.lines();
        for key in &self.keys {
            let Some(line) = lines.by_key.get_mut(key) else { continue };
            line.writes.remove(&self.number);
            match line.writes.first_key_value() {
                Some((next, is_first)) if *next > self.number => {
                    line.outage.clone_from(&self.outage);
                    is_first.notify_one();
                }
                Some(_) => {}
                None => _ = lines.by_key.remove(key),
            }
        }
    }
}
