//! Scenes in which a program fills its store, up to a configured quota or to that of a small disk.

use madsim::time::sleep;
use plimsoll::{
    Condition, ErrorKind, ListQuery, LockOptions, Outcome, Plimsoll, PutOptions, Result,
    StoreHandle, Ttl,
};

use super::program::{Program, SECOND};
use crate::production::event_log::EventKind;
use crate::production::remote_clients::has_reason;
use crate::promises::FULL_STORE_LIVES;

const VALUE_BYTES: u64 = 3_000;

impl Program {
    /// Runs on each computer. The first fills the store, as a leader or as a follower.
    pub(super) async fn fill_the_quota(self) -> Result<()> {
        self.shared.computers.proxy.end_faults();
        let (_engine, store) = self.open_with("quota: 400kB").await?;
        sleep(self.shared.recovery_time()).await;
        if self.computer == 0 {
            self.fill_and_empty(&store, 400_000, 1).await?;
        }
        while !store.has("emptied").await? {
            sleep(SECOND).await;
        }
        sleep(2 * SECOND).await;
        Ok(())
    }

    /// Writes more to the log than the disk holds. Then opens the data under a quota far below it.
    pub(super) async fn fill_the_disk(self) -> Result<()> {
        let files = self.shared.computers.files(0);
        let room = 3 * files.lock().disks().iter().map(|it| it.bytes()).sum::<u64>() + 1_500_000;
        files.lock().set_room(Some(room));
        let (engine, store) = self.open_with("quota: auto").await?;
        self.fill_and_empty(&store, room / 8, room / VALUE_BYTES).await?;
        engine.close().await;
        let (_engine, store) = self.open_with("quota: 1B").await?;
        self.expect(store.delete("emptied", None).await?, "data above the quota is lost");
        files.lock().set_room(None);
        Ok(())
    }

    async fn open_with(&self, raft: &str) -> Result<(Plimsoll, StoreHandle)> {
        let engine = Plimsoll::open(self.config_with_raft(raft, "")).await?;
        let store = engine.store("app:locks").await?;
        Ok((engine, store))
    }

    async fn fill_and_empty(&self, store: &StoreHandle, quota: u64, repeats: u64) -> Result<()> {
        let value = || "x".repeat(VALUE_BYTES as usize);
        let lock = store.lock("filling", LockOptions::default().ttl(3 * SECOND)).await?;
        store.set("full/first", value(), None).await?;
        self.log(EventKind::Major, format_args!("fills a quota of {quota} bytes"));
        let puts = Vec::from_iter((0..quota / VALUE_BYTES + 20).map(|number| {
            let (store, key) = (store.clone(), format!("full/{number}"));
            tokio::spawn(async move { (store.set(&key, value(), None).await, key) })
        }));
        for put in puts {
            let (result, key) = put.await.expect("a put does not panic");
            match result {
                Err(error) if !has_reason(&error, "full") => return Err(error),
                Err(error)
                    if error.outcome() == Some(Outcome::Unknown) && self.shared.is_cluster() => {}
                _ => self
                    .expect(store.has(&key).await? == result.is_ok(), "a put has the wrong result"),
            }
        }
        let keys = store.list(&ListQuery::new().prefix("full/").limit(1_000)).await?.items;
        self.expect(keys.len() as u64 * VALUE_BYTES <= quota, "the data passes the quota");

        // A put whose condition fails adds nothing to the data, but it is in the log.
        let if_absent = PutOptions { condition: Condition::Absent, ttl: None };
        for _ in 0..repeats {
            match store.put("full/first", value(), if_absent).await {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                result => self.expect(
                    false,
                    &format!("a put of the same size returns {:?}", result.map(drop)),
                ),
            }
        }
        store.set("full/first", true, Ttl::from_ms(500)?).await?;
        sleep(4 * SECOND).await;
        self.expect(
            lock.is_held() && !store.has("full/first").await?,
            "a lock ends, or an entry stays",
        );
        for entry in keys {
            store.delete(entry.key.as_str(), None).await?;
        }
        store.set("emptied", value(), None).await
    }

    #[track_caller]
    fn expect(&self, holds: bool, otherwise: &str) {
        if !holds {
            self.fail(
                FULL_STORE_LIVES
                    .broken(otherwise)
                    .witness(format_args!("program {} fills", self.seat)),
            );
        }
    }
}
