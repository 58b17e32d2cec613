//! Programs compete for one lock.

use std::sync::Arc;
use std::time::Duration;

use madsim::time::{sleep, timeout};
use plimsoll::{ErrorKind, Lock, LockOptions, StoreHandle, Value};

use super::program::{Program, SECOND, each_second};
use super::state::State;
use crate::production::event_log::EventKind;
use crate::production::runtime::{now, now_us};
use crate::promises::{LOCK_FOLLOWS_ITS_ENTRY, NO_LOCK_ENTRY_IS_LEFT, PROGRAMS_ARE_SERVED};

const KEY: &str = "job";
/// Time after the last renewal at which a waiting program must have seen the entry expire.
const ENTRY_LIFE_MAX: Duration = Duration::from_secs(10);
/// Time in which a program has to react to a change of the entry.
const REACTION_TIME: Duration = Duration::from_secs(2);

fn ledger_key() -> (String, String) {
    ("locks".to_owned(), KEY.to_owned())
}

impl Program {
    pub(super) async fn take_locks(self, store: StoreHandle) {
        while !self.is_closing() {
            // A renewal must outlast the time for which a node that closes waits for a paused client.
            let (start, ttl) = (now(), 2 * SECOND + self.up_to(1_000));
            let wait = self.pick(&[Duration::ZERO, 2 * SECOND, Duration::MAX, Duration::MAX]);
            let attempt = store.lock(KEY, LockOptions::default().ttl(ttl).wait(wait));
            let attempt = each_second(attempt, |_| self.check_has_to_wait(start));
            match timeout(self.up_to(self.pick(&[20, 40_000, 40_000])), attempt).await {
                Ok(Ok(lock)) => self.hold(lock, ttl).await,
                Ok(Err(error)) => self.check_error("a lock", start, &error),
                Err(_dropped) => {}
            }
            sleep(self.up_to(3_000)).await;
        }
    }

    fn check_has_to_wait(&self, start: Duration) {
        let state = self.shared.lock();
        let (changed_ms, entry) = (state.ledger.changed_ms(&ledger_key()), state.lock_value());
        let is_held = state.holders.values().any(|(_, value)| *value == entry);
        let is_orphan = entry.is_some() && !is_held && state.ledger.repeats(&ledger_key()) > 30;
        drop(state);
        let limit = if entry.is_some() { ENTRY_LIFE_MAX } else { REACTION_TIME };
        let unchanged = Duration::from_millis(self.shared.computers.true_ms() - changed_ms);
        if is_orphan {
            self.fail(
                NO_LOCK_ENTRY_IS_LEFT.broken("the entry is renewed, but nobody has its guard"),
            );
        } else if unchanged.min(now() - start) > limit && self.is_undisturbed_since(now() - limit) {
            let details = format!("it waits for a lock that nobody has renewed for {unchanged:?}");
            self.fail(PROGRAMS_ARE_SERVED.broken(details));
        }
    }

    async fn hold(&self, lock: Lock, ttl: Duration) {
        let (lock, start) = (Arc::new(lock), now());
        let (id, value) = self.shared.lock().add_holder(&lock);
        self.log(
            EventKind::Normal,
            format_args!("has the lock as holder {id}, with a ttl of {ttl:?}"),
        );
        let mut was_held = true;
        let lost = each_second(lock.lost(), |_| {
            if !std::mem::replace(&mut was_held, lock.is_held()) {
                self.fail(
                    LOCK_FOLLOWS_ITS_ENTRY.broken(format!("holder {id} is not told of its loss")),
                );
            }
        });
        if let Ok(error) = timeout(self.up_to(self.pick(&[300, 7_000])), lost).await {
            let step = self
                .log(EventKind::Normal, format_args!("has lost the lock as holder {id}: {error}"));
            if self.is_undisturbed_since(start) {
                self.fail(
                    PROGRAMS_ARE_SERVED.broken(format!("holder {id} ends in step {step}: {error}")),
                );
            }
            // A job needs time to stop, during which the lock must stay lost.
            return sleep(self.up_to(2_000)).await;
        }

        self.log(EventKind::Normal, format_args!("releases the lock as holder {id}"));
        if self.pick(&[true, false]) {
            drop(lock);
            sleep(REACTION_TIME).await;
            if !self.is_undisturbed_since(start) {
                return;
            }
        } else if let Err(error) = self.call("a release", lock.release()).await {
            if error.kind() == ErrorKind::Conflict && self.is_undisturbed_since(start) {
                self.fail(PROGRAMS_ARE_SERVED.broken(format!("holder {id} ends: {error}")));
            }
            return;
        }
        // An entry that has expired may still be in the log.
        let age_ms =
            self.shared.computers.true_ms() - self.shared.lock().ledger.changed_ms(&ledger_key());
        if self.shared.lock().lock_value() == value
            && Duration::from_millis(age_ms) < ttl + REACTION_TIME
        {
            self.fail(
                NO_LOCK_ENTRY_IS_LEFT.broken(format!("holder {id} has an entry after its release")),
            );
        }
    }
}

impl State {
    fn lock_value(&self) -> Option<Value> {
        self.ledger.entry_at(&ledger_key(), u64::MAX).map(|entry| entry.value.clone())
    }

    fn add_holder(&mut self, lock: &Arc<Lock>) -> (i64, Option<Value>) {
        let (id, value) = (self.next_number().cast_signed(), self.lock_value());
        self.holders.insert(id, (Arc::downgrade(lock), value.clone()));
        self.check_holders();
        (id, value)
    }

    /// Asks all guards whether they are held, also those of paused processes.
    pub(super) fn check_holders(&mut self) {
        self.holders.retain(|_, (guard, _)| guard.strong_count() > 0);
        let tokens = Vec::from_iter(self.holders.iter().map(|(id, (guard, _))| {
            (*id, guard.upgrade().filter(|lock| lock.is_held()).map(|lock| lock.token()))
        }));
        let result = self.locks.check_holders(&tokens, now_us());
        self.check(result);
        for (id, _) in tokens.into_iter().filter(|(_, token)| token.is_some()) {
            if self.lock_value().is_none() || self.lock_value() != self.holders[&id].1 {
                self.check(Err(LOCK_FOLLOWS_ITS_ENTRY
                    .broken(format!("holder {id} has the lock, but no entry"))));
            }
        }
    }
}
