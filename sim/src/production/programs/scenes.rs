//! Events that would give the history another meaning, and so happen before or after it.

use std::time::Duration;

use madsim::time::{sleep, timeout};
use plimsoll::clock::{Clock as _, UnixMillis};
use plimsoll::store::RawWallClock;
use plimsoll::{
    Actor, ListQuery, LockOptions, Plimsoll, PutOptions, Result, StoreHandle, Ttl, WatchQuery,
};

use super::faults::links_of;
use super::program::{Program, SECOND};
use crate::production::event_log::EventKind;
use crate::production::remote_clients::has_reason;
use crate::promises::{
    DEADLINE_IS_REPORTED, LATER_WRITE_WINS, LOCK_FOLLOWS_ITS_ENTRY, LOST_FOLDER_IS_NOTICED,
    NOT_EARLY, NOT_LATE, POSITION_IS_RIGHT, PROGRAMS_ARE_SERVED,
};

const MINUTE: Duration = Duration::from_mins(1);
const POLICIES: &str = "
  - {name: all, kind: security.policy, policy: {effect: allow, actions: '*', resources: '*'}}
  - name: hidden
    kind: security.policy
    groups: [restricted]
    policy: {effect: deny, actions: store.key.get, resources: '*', conditions: [{field: key, operator: matches, value: hidden}]}";

impl Program {
    pub(super) async fn open_and_write(&self) -> Result<(Plimsoll, StoreHandle)> {
        let engine = Plimsoll::open(self.config()).await?;
        let store = engine.store("app:locks").await?;
        store.set("kept", true, None).await?;
        Ok((engine, store))
    }

    /// Sets the clock forward under a node. For the rest of the run, log time lags behind it.
    pub(super) async fn step_the_clock(self) -> Result<()> {
        let (engine, store) = self.open_and_write().await?;
        let stores = [store, engine.store("app:memory").await?];
        for store in &stores {
            store.set("brief", true, Ttl::from_ms(20_000)?).await?;
        }
        self.log(EventKind::Major, format_args!("sets the clock forward by an hour"));
        self.shared.computers.kernel().clock_step += 60 * MINUTE;
        sleep(SECOND).await;
        for store in &stores {
            if !store.has("brief").await? {
                self.fail(
                    NOT_EARLY
                        .broken(format!("a step of the clock expires an entry of {}", store.id()))
                        .witness(format_args!("program {} sets the clock forward", self.seat)),
                );
            }
        }
        // A deadline is a time of day in every store, also for the client of a node.
        let client = Plimsoll::open(self.config()).await?;
        for name in ["app:locks", "app:memory", "app:volatile"] {
            let (store, deadline) = (client.store(name).await?, RawWallClock.now().after(5_000));
            let ttl = Some(Ttl::until(deadline, UnixMillis(0)));
            let found =
                store.put("dated", true, PutOptions { ttl, ..PutOptions::default() }).await?;
            if found.expires_at != Some(deadline) {
                self.fail(
                    DEADLINE_IS_REPORTED
                        .broken(format!("{name} stores {deadline:?} as {:?}", found.expires_at)),
                );
            }
        }
        client.close().await;
        engine.close().await;
        Ok(())
    }

    /// Four engines take one lock in a loop. The first has the node, so it is the fastest.
    pub(super) async fn share_a_lock(self) -> Result<()> {
        const TURNS: usize = 64;
        let (mut engines, holders) = (Vec::new(), std::sync::Mutex::new(Vec::new()));
        for _ in 0..4 {
            engines.push(self.open_and_write().await?);
        }
        let holders = || holders.lock().expect("no task panics");
        let work = async |worker: usize| -> Result<()> {
            while holders().len() < TURNS {
                let lock = engines[worker].1.lock("shared", LockOptions::default()).await?;
                holders().push(worker);
                sleep(SECOND / 8).await;
                lock.release().await?;
            }
            Ok(())
        };
        let results: [_; 4] = tokio::join!(work(0), work(1), work(2), work(3)).into();
        results.into_iter().collect::<Result<()>>()?;
        if (0..4).any(|worker| holders().iter().filter(|it| **it == worker).count() < TURNS / 12) {
            self.fail(
                PROGRAMS_ARE_SERVED
                    .broken(format!("a waiter starves: the holders of a lock are {:?}", holders())),
            );
        }
        Ok(())
    }

    /// Runs on each computer of a cluster. The first writes behind a partition, and the second does so later.
    pub(super) async fn write_on_both_sides(self) -> Result<()> {
        let (engine, proxy) = (Plimsoll::open(self.config()).await?, &self.shared.computers.proxy);
        let stores = [engine.store("app:durable").await?, engine.store("app:volatile").await?];
        proxy.end_faults();
        sleep(self.shared.recovery_time()).await;
        proxy.set_blocked_links(links_of(0));
        sleep(SECOND * u32::from(self.computer)).await;
        for store in stores.iter().filter(|_| self.computer < 2) {
            store.set("written", i64::from(self.computer), None).await?;
            match self.computer {
                0 => store.set("deleted", true, None).await?,
                _ => _ = store.delete("deleted", None).await?,
            }
        }
        sleep(SECOND * u32::from(3 - self.computer)).await;
        proxy.end_faults();
        sleep(self.shared.recovery_time()).await;
        for store in &stores {
            let found = (store.get("written").await?, store.has("deleted").await?);
            if found != (Some(1.into()), false) {
                self.fail(LATER_WRITE_WINS.broken(format!("{} has {found:?}", store.id())));
            }
        }
        Ok(())
    }

    /// Lists beside a write, as a client with restricted rights, whose page takes several requests.
    pub(super) async fn list_and_watch(self) -> Result<()> {
        let (_engine, writer) = self.open_and_write().await?;
        let client = Plimsoll::open(self.config_with(POLICIES)).await?;
        let reader = client
            .as_actor(Actor::new("reader").with_group("restricted"))
            .store("app:locks")
            .await?;
        let query = ListQuery::new().prefix("page/").limit(2);
        for round in -10..0_i64 {
            writer.set(&format!("page/hidden{round}"), round, None).await?;
            let write = async {
                sleep(self.up_to(10)).await;
                self.log(EventKind::Normal, format_args!("writes {round} during a list"));
                writer.set("page/a", round, None).await
            };
            let (page, ()) = tokio::try_join!(reader.read_page(&query), write)?;
            let mut seen = page.found.items;
            let mut watch =
                reader.watch(&WatchQuery { prefix: "page/".into(), after: page.position }).await?;
            writer.set("page/hidden", round, None).await?;
            while let Ok(Some(change)) = watch.next(Some(SECOND / 5)).await {
                seen.extend(change.events.into_iter().flat_map(|it| it.entry));
            }
            if seen.last().map(|it| &it.value) != Some(&round.into())
                || seen.iter().any(|it| it.key.as_str() != "page/a")
            {
                self.fail(POSITION_IS_RIGHT.broken(format!(
                    "after the write of {round}, a list and the watch after it show {seen:?}"
                ))
        .witness(format_args!("program {} writes {round}", self.seat)));
            }
        }
        Ok(())
    }

    async fn sleep_and_read(&self, stores: [&StoreHandle; 2]) -> Result<()> {
        self.shared.computers.kernel().slept += 2 * MINUTE;
        for store in stores {
            let later = async {
                sleep(Duration::from_millis(1)).await;
                store.has("brief").await
            };
            if tokio::try_join!(store.has("brief"), later)? != (false, false) {
                let violation =
                    NOT_LATE.broken(format!("an entry of {} outlasts a sleep", store.id()));
                self.fail(
                    violation
                        .witness(format_args!("program {} ends a lock by the sleep", self.seat)),
                );
            }
        }
        Ok(())
    }

    /// Takes locks, entries and the folder away from two engines: one has the node, one is its client.
    pub(super) async fn take_things_away(self) -> Result<()> {
        let ((engine, first), (_other, second)) =
            (self.open_and_write().await?, self.open_and_write().await?);
        let (stores, memory) = ([&first, &second], engine.store("app:memory").await?);
        let root = self.shared.computers.files(0).open("/").expect("the root exists");
        for store in [&memory, &first] {
            store.set("brief", true, Ttl::from_ms(20_000)?).await?;
        }
        for cause in ["sleep", "move of the folder"] {
            let lock = self.pick(&stores).lock(cause, LockOptions::default().ttl(MINUTE)).await?;
            let lost = tokio::spawn(async move { lock.lost().await });
            sleep(self.up_to(self.pick(&[5, 1_000]))).await;
            self.log(EventKind::Major, format_args!("ends a lock by the {cause}"));
            match cause {
                "sleep" => self.sleep_and_read([self.pick(&stores), &memory]).await?,
                _ => root.rename_at("data", "moved").expect("the folder exists"),
            }
            if timeout(2 * SECOND, lost).await.is_err() {
                self.fail(
                    LOCK_FOLLOWS_ITS_ENTRY
                        .broken(format!("a holder does not notice the {cause}"))
                        .witness(format_args!("program {} ends a lock by the {cause}", self.seat)),
                );
            }
        }

        sleep(SECOND).await;
        for store in stores {
            let results = [store.set("kept", false, None).await, store.has("kept").await.map(drop)];
            let is_named =
                results.iter().all(|it| it.as_ref().is_err_and(|it| has_reason(it, "folder_lost")));
            if !is_named || root.open_at("data").is_ok() {
                self.fail(
                    LOST_FOLDER_IS_NOTICED
                        .broken(format!("a write and a read return {results:?}"))
                        .witness(format_args!("program {} ends a lock by the move", self.seat)),
                );
            }
        }
        root.rename_at("moved", "data").expect("the folder exists");
        sleep(self.shared.recovery_time()).await;
        for store in stores {
            store.set("new", true, None).await?;
            if store.get("kept").await? != Some(true.into()) {
                self.fail(
                    LOST_FOLDER_IS_NOTICED
                        .broken("the folder is back, but not its data")
                        .witness(format_args!("program {} ends a lock by the move", self.seat)),
                );
            }
        }
        Ok(())
    }
}
