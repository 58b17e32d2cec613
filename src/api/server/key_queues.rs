//! Lets the requests that read and then write the same key take turns.
//!
//! Without turns, all but one of them lose each round of compare-and-set, and each loss costs an
//! entry in the Raft log. The turns only save work: the store still checks every condition.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OwnedMutexGuard;

/// The mutex of tokio serves its waiters in the order of their arrival.
type Queue = Arc<tokio::sync::Mutex<()>>;

/// Queues by store and key.
#[derive(Default)]
pub(super) struct KeyQueues(Mutex<HashMap<(String, String), Queue>>);

impl KeyQueues {
    /// Waits until the earlier requests for this key have dropped their turn.
    pub async fn wait_for_turn(&self, store: &str, key: &str) -> OwnedMutexGuard<()> {
        let queue = {
            let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            // Drop the unused queues whenever the map would otherwise grow.
            if queues.len() == queues.capacity() {
                queues.retain(|_, queue| Arc::strong_count(queue) > 1);
            }
            Arc::clone(queues.entry((store.to_owned(), key.to_owned())).or_default())
        };
        queue.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_the_queues_in_use_are_kept() {
        let queues = KeyQueues::default();
        let is_free = |key: &str| queues.wait_for_turn("s", key).now_or_never().is_some();
        let turn = queues.wait_for_turn("s", "held").now_or_never();
        assert!((0..1_000).all(|key| is_free(&key.to_string())));
        assert!(queues.0.lock().unwrap().len() < 10 && !is_free("held"));
        drop(turn);
        assert!(is_free("held"));
    }
}
