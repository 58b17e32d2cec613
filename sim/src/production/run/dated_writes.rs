//! A client that writes exact deadlines and keeps deadlines, at random, while clocks fail.
//!
//! It reads each deadline back in log time, by which entries expire. The time of day that a store
//! reports contains the lag, and would hide a wrong one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::client::Client;
use plimsoll::clock::UnixMillis;
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::kv::{Action, Command, QualifiedKey};
use plimsoll::limits::RAFT_LAG_TOLERANCE_MS;
use plimsoll::store::{RaftStore, UpdateOptions};
use plimsoll::{Error, Key, Result, StoreHandle, Ttl};
use tokio::sync::oneshot;

use super::Run;
use super::operations::{client_of, keyspace};
use crate::production::clock::correct_wall_time;
use crate::production::runtime::spawn_in;
use crate::promises::{LEADER_AFTER_HEALING, NOT_EARLY, NOT_LATE, Violation};
use crate::rng::Rng;

/// Longer than all sleeps of a run.
const LIFE_MS: u64 = 100 * 3_600_000;
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct DatedWrites {
    writer: Arc<Writer>,
    verdict: oneshot::Receiver<Result<(), Violation>>,
}

struct Writer {
    client: Client,
    store: StoreHandle,
    /// Milliseconds by which right clocks can make an entry expire early.
    allowed_ms: u64,
    /// The repair of the faults has set all clocks ahead by this much, so that is the right time now.
    ahead_ms: i64,
    are_most_clocks_right: AtomicBool,
    is_over: AtomicBool,
}

impl DatedWrites {
    pub fn start(run: &mut Run) -> Self {
        let client = client_of(&run.expected_member_hosts());
        let session = ClusterSession::new(ClusterAccess::Client(client.clone()));
        let ahead_ms = run.shared.lock().host(0).wall_time().0.wrapping_sub(correct_wall_time().0);
        let writer = Arc::new(Writer {
            ahead_ms: ahead_ms.cast_signed(),
            client,
            store: StoreHandle::new(
                "app:dated",
                Arc::new(RaftStore::new(session.into(), keyspace("dated"))),
            ),
            allowed_ms: run.shared.lock().plan.clock_bound_ms + RAFT_LAG_TOLERANCE_MS,
            are_most_clocks_right: true.into(),
            is_over: false.into(),
        });
        let (sender, verdict) = oneshot::channel();
        let (task, rng) = (Arc::clone(&writer), Rng::new(run.rng.next()));
        spawn_in(
            run.helper_processes.operator,
            async move { _ = sender.send(task.run(rng).await) },
        );
        Self { writer, verdict }
    }

    /// Call this before most clocks leave the true time. A kept deadline must survive that too.
    pub fn end_exact_deadlines(&self) {
        self.writer.are_most_clocks_right.store(false, Relaxed);
    }

    pub async fn finish(self) -> Result<(), Violation> {
        self.writer.is_over.store(true, Relaxed);
        self.verdict.await.expect("no fault ends the operator")
    }
}

impl Writer {
    /// Writes until the end. A call may fail during a fault, but not all of them.
    async fn run(&self, mut rng: Rng) -> Result<(), Violation> {
        let mut first = None;
        while !self.is_over.load(Relaxed) {
            if let Ok(deadline) = self.update(Duration::from_millis(rng.between(1, 1_500))).await {
                let first = *first.get_or_insert(deadline);
                if deadline != first {
                    let promise = if deadline < first { NOT_EARLY } else { NOT_LATE };
                    let (from, to) = (first.0, deadline.0);
                    return Err(promise
                        .broken(format!("an update has moved a deadline from {from} to {to}")));
                }
            }
            if let Ok(early_ms) = self.put_with_deadline().await
                && early_ms > self.allowed_ms
                && self.are_most_clocks_right.load(Relaxed)
            {
                return Err(
                    NOT_EARLY.broken(format!("an exact deadline is stored {early_ms} ms early"))
                );
            }
            sleep(Duration::from_millis(rng.between(1, 100))).await;
        }
        first.map(drop).ok_or_else(|| {
            LEADER_AFTER_HEALING
                .broken("no update with a deadline has succeeded")
                .last_event_about("role")
        })
    }

    /// Updates an entry with a function that takes this long, and returns its deadline.
    async fn update(&self, duration: Duration) -> Result<UnixMillis> {
        let options = UpdateOptions::default().initial_ttl(Ttl::from_ms(LIFE_MS)?);
        let update = self.store.start_update("kept", options).await?;
        loop {
            update.read().await?;
            sleep(duration).await;
            if update.write(true.into()).await?.is_some() {
                return self.deadline_of("kept").await;
            }
        }
    }

    /// Writes an exact deadline, and returns by at least how many milliseconds it will come early.
    async fn put_with_deadline(&self) -> Result<u64> {
        let now = || UnixMillis(correct_wall_time().0.saturating_add_signed(self.ahead_ms));
        let deadline = now().after(LIFE_MS);
        self.store.set("exact", true, Some(Ttl::until(deadline, now()))).await?;
        let stored = self.deadline_of("exact").await?;
        let sample = self.client.write(Command::new(Action::OpenSession), PATIENCE).await.answer;
        let sample = sample.map_err(|failure| Error::unavailable(failure.to_string()))?;
        let left_ms = stored.0.saturating_sub(sample.log_time.0);
        Ok(deadline.0.saturating_sub(now().0 + left_ms))
    }

    /// Returns the deadline of a key in log time, or 0 if it has none.
    async fn deadline_of(&self, key: &str) -> Result<UnixMillis> {
        let key = QualifiedKey::new(&keyspace("dated"), &Key::new(key)?);
        let record = self.client.record(key, PATIENCE).await?;
        Ok(record.and_then(|it| it.deadline).unwrap_or_default())
    }
}
