//! Lets the updates of one key in one engine run one after the other, in the order of their calls.
//!
//! A turn only saves conflicts. It ends at the timeout of its update at the latest, so a function
//! that never returns does not block its key.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::core::types::entry::Key;
use crate::core::update::Pace;

/// The end and the deadline of the last turn. The waiters line up at the mutex.
type Line = Arc<tokio::sync::Mutex<Option<(oneshot::Receiver<()>, Instant)>>>;
/// The id of a store, and a key.
type Name = (String, Key);

/// Number of keys whose pace an engine remembers. Only a key in constant use needs one.
const PACES_MAX: usize = 16;

#[derive(Clone, Default)]
pub(super) struct Turns(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The lines, each with its number of updates.
    lines: BTreeMap<Name, (Line, usize)>,
    /// The keys that were updated last, each with the end of its rest.
    paces: VecDeque<(Name, Pace, Instant)>,
}

/// Dropping it lets the next update start.
pub(super) struct Turn {
    turns: Turns,
    name: Name,
    _end: oneshot::Sender<()>,
}

impl Turns {
    pub fn has_line(&self, name: &Name) -> bool {
        self.state().lines.contains_key(name)
    }

    pub async fn wait(&self, name: Name, deadline: Instant) -> Turn {
        let line = {
            let lines = &mut self.state().lines;
            let (line, updates) = lines.entry(name.clone()).or_default();
            *updates += 1;
            Arc::clone(line)
        };
        let (_end, ended) = oneshot::channel();
        let turn = Turn { turns: self.clone(), name, _end };
        let mut last = line.lock().await;
        if let Some((ended, deadline)) = &mut *last {
            _ = timeout(deadline.saturating_duration_since(Instant::now()), ended).await;
        }
        *last = Some((ended, deadline));
        turn
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Turn {
    /// Returns how much is left of the rest after the previous update.
    pub fn rest(&self) -> Duration {
        let end = self.turns.state().paces.iter().find(|it| it.0 == self.name).map(|it| it.2);
        end.map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }

    /// Ends the turn of an update that has succeeded.
    pub fn end(self, rest_ms: impl FnOnce(&mut Pace) -> u64) {
        let paces = &mut self.turns.state().paces;
        let known =
            paces.iter().position(|it| it.0 == self.name).and_then(|index| paces.remove(index));
        let mut pace = known.map_or_else(Pace::default, |it| it.1);
        let end = Instant::now() + Duration::from_millis(rest_ms(&mut pace));
        paces.push_front((self.name.clone(), pace, end));
        paces.truncate(PACES_MAX);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let lines = &mut self.turns.state().lines;
        match lines.get_mut(&self.name) {
            Some((_, updates @ 2..)) => *updates -= 1,
            _ => drop(lines.remove(&self.name)),
        }
    }
}
