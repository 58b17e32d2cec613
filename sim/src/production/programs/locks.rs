//! Programs compete for one lock, and lose other locks to a rival.

use std::sync::Arc;
use std::time::Duration;

use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::time::{sleep, timeout};
use plimsoll::{ErrorKind, Lock, LockOptions, Result, StoreHandle, Ttl, Value};
use tokio::sync::oneshot;

use super::ledger::RIVAL;
use super::program::{Program, SECOND, each_second};
use super::state::State;
use crate::production::event_log::EventKind;
use crate::production::meetings::StoreKind;
use crate::production::runtime::{now, now_us, spawn_in};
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
            let (start, ttl) = (now(), SECOND + self.up_to(2_000));
            let wait = self.pick(&[Duration::ZERO, 2 * SECOND, Duration::MAX, Duration::MAX]);
            let options = LockOptions::default().ttl(ttl).wait(wait);
            let attempt =
                store.lock(KEY, options.keep_after_crash(ttl.as_millis().is_multiple_of(4)));
            let attempt = each_second(attempt, |_| self.check_has_to_wait(start));
            match timeout(self.up_to(self.pick(&[20, 40_000, 40_000])), attempt).await {
                Ok(Ok(lock)) => self.hold(lock, ttl).await,
                Ok(Err(error)) => self.check_error("a lock", start, &error),
                Err(_dropped) => {}
            }
            self.meet(
                StoreKind::Raft,
                "lock",
                if wait == Duration::MAX { "ttl" } else { "wait" },
                start,
            );
            sleep(self.up_to(3_000)).await;
        }
    }

    pub(super) async fn lose_locks(self, store: StoreHandle) {
        // The holder must not need a renewal to notice the loss.
        let options =
            LockOptions::default().ttl(15 * SECOND).wait(Duration::ZERO).clock_bound(2 * SECOND);
        while !self.is_closing() {
            let (start, id) = (now(), self.shared.lock().next_number());
            let key = format!("contested/{id}");
            if let Ok(lock) = self.call("a lock", store.lock(&key, options.clone())).await {
                sleep(self.up_to(self.pick(&[5, 1_000]))).await;
                let is_unnoticed = self.take_away(&store, &key, id, lock).await;
                if is_unnoticed && self.is_undisturbed_since(start) {
                    self.fail(
                        LOCK_FOLLOWS_ITS_ENTRY
                            .broken(format!("holder {id} does not notice its loss")),
                    );
                }
            }
            self.meet(StoreKind::Raft, "lock", "clock_bound", start);
            match self.pick(&[false, !self.shared.is_cluster()]) {
                true => self.keep_short_lock(&store).await,
                false => sleep(self.up_to(8_000)).await,
            }
        }
    }

    /// Two engines wait for a process that pauses, and then dies with a write that the node has not read yet.
    pub(super) async fn inherit_a_lock(self) -> Result<()> {
        let _node = self.open_and_write().await?;
        let engines = [self.open_and_write().await?, self.open_and_write().await?];
        let (program, holder) = (self.clone(), self.shared.computers.create_process(0));
        let ((has_lock, token), (may_write, turn)) = (oneshot::channel(), oneshot::channel::<()>());
        let work = async move {
            let (_engine, store) = program.open_and_write().await?;
            let lock = store.lock("inherited", LockOptions::default()).await?;
            _ = has_lock.send(lock.token());
            _ = turn.await;
            store.set("guarded", "dead", None).await
        };
        spawn_in(holder, async { _ = work.await });
        let token = token.await.map_err(|_| plimsoll::Error::internal("the holder has failed"))?;

        let pause = SECOND + self.up_to(1_000);
        let death = now() + pause;
        let kill = async {
            Handle::current().pause(holder);
            sleep(pause).await;
            let mut latency = SECOND / 4..SECOND / 2;
            let mut swap_latency = || {
                NetSim::current()
                    .update_config(|it| std::mem::swap(&mut it.send_latency, &mut latency))
            };
            swap_latency();
            Handle::current().resume(holder);
            drop(may_write);
            sleep(SECOND / 50).await;
            self.log(EventKind::Major, format_args!("kills the holder of a lock in a write"));
            self.shared.computers.kill(holder);
            swap_latency();
            Ok(())
        };
        let wait = async |store: &StoreHandle| -> Result<_> {
            let lock = store.lock("inherited", LockOptions::default()).await?;
            let acquired = now();
            store.set("guarded", "next", None).await?;
            sleep(SECOND).await;
            let found = store.get("guarded").await?;
            if acquired < death
                || lock.token() <= token
                || !lock.is_held()
                || found != Some("next".into())
            {
                let details = format!(
                    "the successor of token {token} has {lock:?} for a second, and finds {found:?}"
                );
                let witness = format_args!("program {} kills the holder", self.seat);
                self.fail(LOCK_FOLLOWS_ITS_ENTRY.broken(details).witness(witness));
            }
            lock.release().await.map(|()| acquired)
        };
        let (first, second, ()) = tokio::try_join!(wait(&engines[0].1), wait(&engines[1].1), kill)?;
        let delay = first.min(second).saturating_sub(death);
        if delay > SECOND {
            self.fail(
                PROGRAMS_ARE_SERVED
                    .broken(format!("the lock of a dead process stays taken for {delay:?}")),
            );
        }
        Ok(())
    }

    /// Holds a lock that only a quick takeover of the node keeps alive.
    async fn keep_short_lock(&self, store: &StoreHandle) {
        let (start, id) = (now(), self.shared.lock().next_number());
        let options = LockOptions::default().ttl(SECOND).wait(2 * SECOND);
        let Ok(lock) = self.call("a lock", store.lock(&format!("short/{id}"), options)).await
        else {
            return sleep(SECOND).await;
        };
        self.log(EventKind::Normal, format_args!("has a short lock as holder {id}"));
        if let Ok(error) = timeout(self.up_to(8_000), lock.lost()).await
            && self.is_undisturbed_since(start)
        {
            self.fail(PROGRAMS_ARE_SERVED.broken(format!("holder {id} ends: {error}")));
        }
    }

    /// Deletes or overwrites the entry of a lock. Returns true if the holder goes on nevertheless.
    async fn take_away(&self, store: &StoreHandle, key: &str, id: u64, lock: Lock) -> bool {
        let cause = self.pick(&["a delete", "a put", "a put during its release"]);
        self.log(EventKind::Normal, format_args!("takes {key} from holder {id} by {cause}"));
        let put = async { store.set(key, RIVAL, Ttl::from_ms(3_000)?).await };
        let result = match cause {
            "a delete" => self.call(cause, store.delete(key, None)).await.map(drop),
            "a put" => self.call(cause, put).await,
            // An expiry and the next holder seldom fall into a release. This put has the same effect.
            _ => {
                lock.start_release();
                _ = self.call(cause, put).await;
                return false;
            }
        };
        result.is_ok() && timeout(REACTION_TIME, lock.lost()).await.is_err()
    }

    fn check_has_to_wait(&self, start: Duration) {
        let state = self.shared.lock();
        let (changed_ms, entry) = (state.ledger.changed_ms(&ledger_key()), state.lock_value());
        let is_held = state.holders.values().any(|(_, value)| *value == entry);
        let is_orphan = entry.is_some() && !is_held && state.ledger.repeats(&ledger_key()) > 30;
        let owner = entry.as_ref().and_then(|it| it.as_str()?.split('.').nth(1)?.parse().ok());
        let end = owner.and_then(|it| self.shared.computers.kernel().ends.get(&it).copied());
        let is_abandoned = end.is_some_and(|end| end + REACTION_TIME < now());
        let limit = if entry.is_some() && !is_abandoned { ENTRY_LIFE_MAX } else { REACTION_TIME };
        let had_room = !state.was_full_since(now().saturating_sub(limit));
        drop(state);
        let unchanged = Duration::from_millis(self.shared.computers.true_ms() - changed_ms);
        if is_orphan {
            self.fail(
                NO_LOCK_ENTRY_IS_LEFT.broken("the entry is renewed, but nobody has its guard"),
            );
        } else if had_room
            && unchanged.min(now() - start) > limit
            && self.is_undisturbed_since(now() - limit)
        {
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
        if self.shared.lock().has_unexpired_lock(value.as_ref())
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

    /// A renewal that a hanging disk has held back can be expired as soon as it is applied.
    fn has_unexpired_lock(&self, value: Option<&Value>) -> bool {
        let entry = self.ledger.entry_at(&ledger_key(), u64::MAX);
        entry.is_some_and(|it| Some(&it.value) == value && it.expires_at > self.ledger.log_time)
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
