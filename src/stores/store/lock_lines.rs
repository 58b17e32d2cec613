//! What the locks of one process in one store share: a line for each key, and a few watches.
//!
//! Only the first waiter of a line makes calls. `core::lock_turns` says when, and a watch wakes it.
//! A key gets a watch of its own until there are too many. Then it shares the watch of the most
//! similar key, under their common prefix. In a store without watches, a timer takes their place.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::watch::LOOK_PERIOD;
use super::{Backend, Store, Watch, WatchQuery};
use crate::adapters::boot_clock::Stopwatch;
use crate::adapters::process_end::Witness;
use crate::core::lock::{Hint, Holder};
use crate::core::lock_turns::{MEMORY_MS, POLLED_SLOT_MS, Place, SLOT_MS};
use crate::core::policy::Rights;
use crate::core::types::entry::{Change, Entry, Key, Version};
use crate::core::types::error::{Cause, Error};

const WATCHES_MAX: usize = 4;
/// Time between the end of a watch and the start of the next one, or between two polls of a quiet key.
const PAUSE_MS: u64 = 250;

/// A lock as its line sees it.
pub(super) trait Member: Send + Sync {
    /// Returns the start of its entry's value. No other lock has the same.
    fn name(&self) -> &str;
    /// Calls `change` with its holder, and the time on the holder's clock.
    fn change(&self, change: &dyn Fn(&mut Holder, u64));

    fn has_written(&self, entry: &Entry) -> bool {
        entry.value.as_str().is_some_and(|value| value.starts_with(self.name()))
    }
}

pub(super) struct Lines {
    clock: Stopwatch,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lines: BTreeMap<Vec<u8>, Line>,
    /// Places of the lines that have become empty, each with the last ticket. A worker soon comes back.
    left: BTreeMap<Vec<u8>, (u64, Place)>,
    /// Time, last ticket and key of those lines.
    departures: VecDeque<(u64, u64, Vec<u8>)>,
    /// Tasks by prefix. No prefix starts with another one.
    watches: BTreeMap<Vec<u8>, JoinHandle<()>>,
    tickets: u64,
    now_ms: u64,
}

struct Line {
    place: Place,
    /// Revision and value of the newest entry of a lock, until its owner is found to have ended.
    owner: Option<(u64, String)>,
    /// The members that wait, and those that hold or release the lock, by ticket.
    waiting: BTreeMap<u64, Arc<dyn Member>>,
    others: BTreeMap<u64, Arc<dyn Member>>,
}

/// The membership of a lock in its line. Dropping it leaves the line.
pub(super) struct Ticket {
    lines: Arc<Lines>,
    store: Arc<dyn Store>,
    key: Vec<u8>,
    number: u64,
}

impl Default for Lines {
    fn default() -> Self {
        Self { clock: Stopwatch::start(), state: Mutex::default() }
    }
}

impl Lines {
    pub fn join(
        self: Arc<Self>,
        store: Arc<dyn Store>,
        key: &Key,
        member: Arc<dyn Member>,
    ) -> Ticket {
        let (info, key) = (store.info(), key.as_str().as_bytes().to_vec());
        let slot_ms = match info.backend {
            Backend::Memory => 0,
            _ if info.watch => SLOT_MS,
            _ => POLLED_SLOT_MS,
        };
        let number = self.with_state(|state, now_ms| {
            while let Some((_, ticket, key)) =
                state.departures.pop_front_if(|it| it.0 + MEMORY_MS < now_ms)
            {
                if state.left.get(&key).is_some_and(|(last, _)| *last == ticket) {
                    state.left.remove(&key);
                }
            }
            let line = state.lines.entry(key.clone()).or_insert_with(|| {
                let new = || Place::new(slot_ms, xxh3_64(member.name().as_bytes()), now_ms);
                let place = state.left.remove(&key).map_or_else(new, |(_, place)| place);
                Line { place, owner: None, waiting: BTreeMap::new(), others: BTreeMap::new() }
            });
            if line.waiting.is_empty() {
                line.place.join(now_ms);
            } else {
                member.change(&|holder, now_ms| holder.defer(now_ms, u64::MAX, true));
            }
            state.tickets += 1;
            line.waiting.insert(state.tickets, member);
            line.direct_first(now_ms);
            state.tickets
        });
        Ticket { lines: self, store, key, number }
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = lock(&self.state);
        state.now_ms = state.now_ms.max(self.clock.elapsed().as_millis() as u64);
        let now_ms = state.now_ms;
        change(&mut state, now_ms)
    }

    /// Passes the changes under a prefix to their lines, and replaces each watch that ends.
    async fn watch(self: Arc<Self>, store: Arc<dyn Store>, prefix: Vec<u8>) {
        let query = WatchQuery { prefix, after: None };
        loop {
            // Each member may read its own key, and learns of no other.
            let watch = store.watch(&query, &Rights::unrestricted()).await;
            if watch.as_ref().err().is_none_or(has_lost_folder) {
                // The read after this hint covers the time before the watch.
                self.with_state(|state, _| {
                    state.under(&query.prefix).for_each(|line| line.hint(None))
                });
            }
            if let Ok(mut watch) = watch {
                while let Some(change) = self.next_change(&mut watch, &query.prefix).await {
                    self.with_state(|state, now_ms| {
                        for event in &change.events {
                            if let Some(line) = state.lines.get_mut(event.key.as_str().as_bytes()) {
                                line.see(event.entry.as_ref(), Some(change.revision), now_ms);
                                line.hint(event.entry.as_ref());
                            }
                        }
                    });
                    // Many changes of other keys with this prefix must not delay a renewal.
                    tokio::task::yield_now().await;
                }
            }
            sleep(Duration::from_millis(PAUSE_MS)).await;
        }
    }

    /// While the watch is interrupted, the waiters read their keys, and so learn the cause.
    async fn next_change(&self, watch: &mut Watch, prefix: &[u8]) -> Option<Change> {
        loop {
            if let Ok(change) = timeout(LOOK_PERIOD, watch.next(None)).await {
                return change.ok()?;
            }
            if watch.obstacle().is_some() {
                self.with_state(|state, _| state.under(prefix).for_each(Line::hint_first));
            }
        }
    }

    /// Makes the locks under a prefix read their keys. A waiter of a lively key must not miss its slot.
    async fn poll(self: Arc<Self>, prefix: Vec<u8>) {
        for elapsed_ms in (0..).map(|tick: u64| tick * POLLED_SLOT_MS) {
            self.with_state(|state, now_ms| {
                let is_urgent =
                    |line: &Line| line.others.is_empty() && line.place.is_lively(now_ms);
                let due = state
                    .under(&prefix)
                    .filter(|line| elapsed_ms.is_multiple_of(PAUSE_MS) || is_urgent(line));
                due.for_each(|line| line.hint(None));
            });
            sleep(Duration::from_millis(POLLED_SLOT_MS)).await;
        }
    }
}

impl State {
    fn under(&self, prefix: &[u8]) -> impl Iterator<Item = &Line> {
        self.lines
            .range(prefix.to_vec()..)
            .map_while(move |(key, line)| key.starts_with(prefix).then_some(line))
    }
}

impl Line {
    fn see(&mut self, entry: Option<&Entry>, at: Option<Version>, now_ms: u64) {
        let revision =
            |version| if let Version::Numbered { revision, .. } = version { revision } else { 0 };
        if let Some((entry, value)) = entry.zip(entry.and_then(lock_value)) {
            self.owner = self.owner.take().max(Some((revision(entry.version), value.to_owned())));
        }
        match entry {
            Some(it) => self.place.see_entry(
                revision(it.version),
                it.value.as_str().unwrap_or_default(),
                now_ms,
            ),
            None => self.place.see_free(at.map(revision), now_ms),
        }
        self.direct_first(now_ms);
    }

    fn direct_first(&self, now_ms: u64) {
        let (pause_ms, seems_taken) = (self.place.pause_ms(now_ms), self.place.seems_taken());
        if let Some(first) = self.waiting.values().next() {
            first.change(&|holder, now_ms| holder.defer(now_ms, pause_ms, seems_taken));
        }
    }

    fn hint_first(&self) {
        if let Some(first) = self.waiting.values().next() {
            first.change(&|holder, _| holder.hint(Hint::MayBeGone));
        }
    }

    /// Reports a write of the key, or else that it may be absent.
    fn hint(&self, written: Option<&Entry>) {
        let hint = if written.is_some() { Hint::ForeignWrite } else { Hint::MayBeGone };
        for member in self.waiting.values().take(1).chain(self.others.values()) {
            if !written.is_some_and(|entry| member.has_written(entry)) {
                member.change(&|holder, _| holder.hint(hint));
            }
        }
    }
}

impl Ticket {
    fn with_line<T>(&self, change: impl FnOnce(&mut Line, u64) -> T) -> T {
        self.lines.with_state(|state, now_ms| {
            change(state.lines.get_mut(&self.key).expect("a line outlasts its tickets"), now_ms)
        })
    }

    /// Returns the value for a put on the free key.
    pub fn claim(&self, name: &str) -> String {
        self.with_line(|line, now_ms| line.place.claim(name, now_ms))
    }

    /// Shares the entry that a call has found or left, after its holder has got the answer.
    pub fn report(&self, entry: Option<&Entry>, read_ms: Option<u64>) {
        self.with_line(|line, now_ms| {
            read_ms.inspect(|length_ms| line.place.time_read(*length_ms));
            line.see(entry, None, now_ms);
            if entry.is_none() && line.others.contains_key(&self.number) {
                line.hint(None);
            }
        });
    }

    /// Makes this waiter read the key if it is the first one, and the owner of the entry has ended.
    pub fn look_at_owner(&self, witness: &Witness) {
        let owner = self.with_line(|line, _| {
            line.owner.clone().filter(|_| line.waiting.keys().next() == Some(&self.number))
        });
        if let Some(ended) = owner.filter(|(_, value)| witness.proves_end(value)) {
            self.with_line(|line, _| {
                line.owner.take_if(|owner| *owner == ended);
                line.hint_first();
            });
        }
    }

    /// Lets the next waiter move up.
    pub fn stop_waiting(&self) {
        self.with_line(|line, now_ms| {
            let was_first = line.waiting.keys().next() == Some(&self.number);
            let Some(member) = line.waiting.remove(&self.number) else { return };
            if !was_first {
                // It has had no hints so far.
                member.change(&|holder, _| holder.hint(Hint::MayBeGone));
            }
            line.others.insert(self.number, member);
            line.direct_first(now_ms);
        });
    }

    /// Makes sure that a watch covers the key.
    pub fn watch(&self) {
        let watches = &mut lock(&self.lines.state).watches;
        // A task ends with its runtime, which may be another one than that of this lock.
        watches.retain(|_, task| !task.is_finished());
        if watches.keys().any(|prefix| self.key.starts_with(prefix)) {
            return;
        }
        let common =
            watches.keys().map(|it| it.iter().zip(&self.key).take_while(|(a, b)| a == b).count());
        let length =
            common.max().filter(|_| watches.len() >= WATCHES_MAX).unwrap_or(self.key.len());
        let (lines, prefix) = (Arc::clone(&self.lines), self.key[..length].to_vec());
        watches
            .extract_if(.., |other, _| other.starts_with(&prefix))
            .for_each(|(_, task)| task.abort());
        let task = match self.store.info().watch {
            true => tokio::spawn(lines.watch(Arc::clone(&self.store), prefix.clone())),
            false => tokio::spawn(lines.poll(prefix.clone())),
        };
        watches.insert(prefix, task);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.stop_waiting();
        self.lines.with_state(|state, now_ms| {
            let mut line = state.lines.remove(&self.key).expect("a line outlasts its tickets");
            line.others.remove(&self.number);
            if !line.waiting.is_empty() || !line.others.is_empty() {
                state.lines.insert(self.key.clone(), line);
                return;
            }
            state.left.insert(self.key.clone(), (self.number, line.place));
            state.departures.push_back((now_ms, self.number, self.key.clone()));
            let unused = state.watches.keys().find(|prefix| state.under(prefix).next().is_none());
            unused
                .cloned()
                .and_then(|prefix| state.watches.remove(&prefix))
                .inspect(|task| task.abort());
        });
    }
}

/// Returns the value of an entry that a lock has written.
pub(super) fn lock_value(entry: &Entry) -> Option<&str> {
    entry.value.as_str().filter(|it| it.starts_with("lock-") && entry.expires_at.is_some())
}

/// Returns true if the entry has gone with the data folder. Another process can start a new one.
pub(super) fn has_lost_folder(error: &Error) -> bool {
    error.cause() == Some(Cause::FolderLost)
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
