//! Programs fill their store with *ballast*: up to its quota as a fault, and on a small disk in a scene.

use madsim::time::sleep;
use plimsoll::{Condition, ErrorKind, Plimsoll, PutOptions, Result, StoreHandle};

use super::ledger::BALLAST;
use super::program::{Program, SECOND};
use super::state::State;
use crate::production::event_log::EventKind;
use crate::production::faults::FaultKind;
use crate::production::remote_clients::has_reason;
use crate::production::runtime::now;
use crate::promises::FULL_STORE_LIVES;

/// Quota during the history. It has room for all entries but the ballast.
pub(super) const QUOTA_BYTES: usize = 40_000;
const VALUE_BYTES: usize = 4_000;

impl State {
    pub(super) fn check_ballast(&mut self, quota: usize) {
        let bytes =
            self.ledger.ballast().filter_map(|it| it.value.as_str()).map(str::len).sum::<usize>();
        if bytes > 0 {
            self.last_ballast = Some(now());
        }
        if bytes > quota {
            let revision = self.ledger.last_revision();
            let details =
                format!("revision {revision} has {bytes} bytes of data, with a quota of {quota}");
            self.check(Err(FULL_STORE_LIVES.broken(details)));
        }
    }
}

impl Program {
    /// Fills the store to its brim once during each such fault, and empties it afterwards.
    pub(super) async fn keep_ballast(self, store: StoreHandle) {
        let mut filled_until = None;
        while !self.is_closing() {
            let end = self.shared.lock().fault_ends.get(&FaultKind::FullStore).copied();
            if end < Some(now()) {
                _ = self
                    .call("the removal of the ballast", store.delete_many(&self.ballast_keys()))
                    .await;
            } else if std::mem::replace(&mut filled_until, end) != end {
                for (count, bytes) in
                    [(QUOTA_BYTES / VALUE_BYTES + 2, VALUE_BYTES), (6, 700), (8, 1)]
                {
                    let (start, result) = (now(), self.add_ballast(&store, count, bytes).await);
                    _ = result.inspect_err(|error| self.check_error("the ballast", start, error));
                }
            }
            sleep(self.up_to(2_000)).await;
        }
    }

    fn ballast_keys(&self) -> Vec<String> {
        self.shared.lock().ledger.ballast().map(|it| it.key.to_string()).collect()
    }

    /// Writes values all at once. A full store is no error.
    async fn add_ballast(&self, store: &StoreHandle, count: usize, bytes: usize) -> Result<()> {
        self.log(EventKind::Normal, format_args!("adds {count} times {bytes} bytes of ballast"));
        let puts = Vec::from_iter((0..count).map(|number| {
            let (store, key) = (store.clone(), format!("{BALLAST}{bytes}/{number}"));
            tokio::spawn(async move { store.set(&key, "x".repeat(bytes), None).await })
        }));
        for put in puts {
            let result = put.await.expect("a put does not panic");
            result.or_else(|error| if has_reason(&error, "full") { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }

    /// Writes more to the log than the disk holds. Then opens the data under a quota far below it.
    pub(super) async fn fill_the_disk(self) -> Result<()> {
        let files = self.shared.computers.files(0);
        let room = 3 * files.lock().disks().iter().map(|it| it.bytes()).sum::<u64>() + 1_500_000;
        files.lock().set_room(Some(room));
        let (quota, value) = (room as usize / 8, "x".repeat(VALUE_BYTES));
        let engine = Plimsoll::open(self.config_with_raft("quota: auto", "")).await?;
        let store = engine.store("app:locks").await?;
        store.set("first", value.as_str(), None).await?;
        self.add_ballast(&store, quota / VALUE_BYTES + 20, VALUE_BYTES).await?;
        self.shared.lock().check_ballast(quota);

        // A put whose condition fails adds nothing to the data, but it is in the log.
        let if_absent = PutOptions { condition: Condition::Absent, ttl: None };
        for _ in 0..room as usize / VALUE_BYTES {
            let result = store.put("first", value.as_str(), if_absent).await.map(drop);
            if !result.as_ref().is_err_and(|it| it.kind() == ErrorKind::AlreadyExists) {
                self.fail(
                    FULL_STORE_LIVES.broken(format!("a put of the same size returns {result:?}")),
                );
            }
        }
        sleep(SECOND).await;
        store.delete_many(&self.ballast_keys()).await?;
        store.set("emptied", value, None).await?;
        engine.close().await;
        let engine = Plimsoll::open(self.config_with_raft("quota: 1B", "")).await?;
        if !engine.store("app:locks").await?.delete("emptied", None).await? {
            self.fail(FULL_STORE_LIVES.broken("data above the quota is lost"));
        }
        files.lock().set_room(None);
        Ok(())
    }
}
