//! Reads watches during a load, and checks that they report as many events as there were puts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::systems::{Link, key};

/// Number of keys that 100 watches cover, with 1,000 each.
pub const WATCHED_KEYS: u64 = 100_000;
/// Time that watches get to catch up after the last put.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// Open watches. Dropping them closes them.
#[derive(Default)]
pub struct Watches {
    events: Arc<AtomicUsize>,
    readers: JoinSet<Result<(), String>>,
}

impl Watches {
    /// Opens one watch of all keys, or several of 1,000 keys each.
    pub async fn open(links: &[Link], count: u64) -> Result<Self, String> {
        let mut watches = Self::default();
        for (number, link) in (0..count).zip(links.iter().cycle()) {
            let first = key(number * 1_000);
            let prefix = if count == 1 { "key." } else { &first[..first.len() - "0.00".len()] };
            let (mut watch, events) = (link.watch(prefix).await?, Arc::clone(&watches.events));
            watches.readers.spawn(async move {
                loop {
                    events.fetch_add(watch.next().await?, Ordering::Relaxed);
                }
            });
        }
        Ok(watches)
    }

    /// Waits for the events of all acknowledged puts. A failed put may have an event too.
    pub async fn check(mut self, puts: usize, failures: usize) -> Result<(), String> {
        let until = Instant::now() + CATCH_UP_TIME;
        while !self.readers.is_empty() {
            if let Some(ended) = self.readers.try_join_next() {
                ended.map_err(|error| error.to_string())??;
            }
            let events = self.events.load(Ordering::Relaxed);
            if (puts..=puts + failures).contains(&events) {
                break;
            }
            if Instant::now() > until {
                return Err(format!("{events} events for {puts} puts"));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}
