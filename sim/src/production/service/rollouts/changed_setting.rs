//! The operator changes the setting `durable` of a CRDT store, and moves its entries as `plimsoll copy` does.
//!
//! The copy stops at a random entry, and a node may restart there. The operator then completes the
//! move, or returns to the former setting and drops the copies. At no time may the store serve only some of its entries.
//!
//! Sometimes the operator keeps the old entries, as the copy of 0.1.3 did, and later moves the store back.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::entry::ListQuery;
use plimsoll::error::Result;
use plimsoll::gossip::ReplicaKind;
use plimsoll::value::Value;

use super::{Rollout, Run};
use crate::production::runtime::now;
use crate::production::service::cluster::Checked;
use crate::promises::CHANGED_SETTING_HIDES_NOTHING;

pub const NAMESPACE: &str = "moved";
const VALUE_BYTES: u64 = 10;

/// Time in which all nodes hear of a write or of a setting.
const SPREAD_TIME: Duration = Duration::from_secs(40);

/// What a store answers to a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Entries(usize),
    WaitsForOldData,
    /// Any other error, which ends by itself.
    Failure,
}

impl Answer {
    fn of(result: &Result<usize>) -> Self {
        match result {
            Ok(count) => Self::Entries(*count),
            Err(error) if error.detail("reason") == Some(&"old_data".into()) => {
                Self::WaitsForOldData
            }
            Err(_) => Self::Failure,
        }
    }
}

impl Run<'_> {
    pub(super) async fn change_durable(&mut self) -> Checked {
        use ReplicaKind::{Durable, Volatile};
        let (old, new) = self.cluster.rng.pick(&[(Durable, Volatile), (Volatile, Durable)]);
        self.cluster.journal.note_plan(&format!("a {} store changes its setting", old.as_str()));
        let keys = Vec::from_iter((0..self.cluster.rng.between(2, 6)).map(|n| format!("key-{n}")));
        self.moved_count = keys.len();
        let all = Answer::Entries(keys.len());
        self.write(old, &keys).await?;
        self.until_all_answer(old, all).await?;

        self.roll_out_setting(new).await?;
        self.until_all_answer(new, Answer::WaitsForOldData).await?;

        let copied = self.cluster.rng.below(keys.len() as u64) as usize;
        self.write(new, &keys[..copied]).await?;
        if self.cluster.rng.percent(50) {
            let node = self.cluster.rng.pick(&self.cluster.running());
            self.replace(node, Rollout::Restart).await?;
        }
        self.expect_refusals(new).await?;

        if self.cluster.rng.percent(30) {
            // A kill may have taken the copies that no other node had yet.
            self.write(new, &keys[..copied]).await?;
            sleep(SPREAD_TIME).await;
            self.roll_out_setting(old).await?;
            if copied > 0 {
                self.expect_refusals(old).await?;
            }
            let node = self.cluster.rng.pick(&self.cluster.running());
            self.delete(node, new, &keys[..copied]).await?;
            return self.until_all_answer(old, all).await;
        }
        let node = self.write(new, &keys).await?;
        if self.cluster.rng.percent(50) {
            self.until_all_answer(new, all).await?;
            return self.move_back_beside_leftovers(old, new, &keys).await;
        }
        self.delete(node, old, &keys).await?;
        self.until_all_answer(new, all).await
    }

    /// Deletes a key that the old entries still have, and checks that a move back does not revive it.
    async fn move_back_beside_leftovers(
        &mut self,
        old: ReplicaKind,
        new: ReplicaKind,
        keys: &[String],
    ) -> Checked {
        // Without its last key, the store would look like an unfinished copy.
        let mut kept = keys.to_vec();
        let deleted = kept.remove(self.cluster.rng.below(keys.len() as u64 - 1) as usize);
        let node = self.cluster.rng.pick(&self.cluster.running());
        self.delete(node, new, std::slice::from_ref(&deleted)).await?;
        self.moved_count = kept.len();
        let remaining = Answer::Entries(self.moved_count);
        self.until_all_answer(new, remaining).await?;

        self.roll_out_setting(old).await?;
        // Until a node knows that the setting has changed, it takes a call for one of `plimsoll copy`.
        sleep(SPREAD_TIME).await;
        self.expect_refusals(old).await?;
        for node in self.cluster.running() {
            let caller = self.cluster.caller(&[node]);
            let store = caller.crdt_store(NAMESPACE, old);
            let first = kept[0].clone();
            let key = deleted.clone();
            let calls = async move {
                let is_served = store.get(&key).await.is_ok();
                let copy = Value::from("x".repeat(VALUE_BYTES as usize));
                Ok(is_served || store.set(&first, copy, None).await.is_ok())
            };
            if caller.call("reads a deleted key, and begins a copy".to_owned(), calls).await? {
                let details = format!("n{node} serves {deleted}, or accepts a copy beside it");
                return Err(CHANGED_SETTING_HIDES_NOTHING.broken(details).last_event_of(node));
            }
        }

        // The way out that the error names.
        self.roll_out_setting(new).await?;
        self.until_all_answer(new, remaining).await?;
        let node = self.cluster.rng.pick(&self.cluster.running());
        self.delete(node, old, keys).await?;
        self.until_all_answer(new, remaining).await
    }

    /// Deletes keys from a replica, the last one first.
    async fn delete(&self, node: u8, kind: ReplicaKind, keys: &[String]) -> Checked {
        let caller = self.cluster.caller(&[node]);
        for key in keys.iter().rev() {
            let key = key.clone();
            let store = caller.crdt_store(NAMESPACE, kind);
            let what = format!("deletes the {} {key}", kind.as_str());
            caller.call(what, async move { store.delete(&key, None).await }).await?;
        }
        Ok(())
    }

    async fn roll_out_setting(&mut self, kind: ReplicaKind) -> Checked {
        self.cluster.journal.note(None, &format!("the store is to be {}", kind.as_str()));
        self.setting = Some(kind);
        for node in self.cluster.running() {
            self.replace(node, Rollout::Restart).await?;
        }
        Ok(())
    }

    /// Writes keys in their order through one node, and returns that node.
    async fn write(&mut self, kind: ReplicaKind, keys: &[String]) -> Checked<u8> {
        let node = self.cluster.rng.pick(&self.cluster.running());
        let caller = self.cluster.caller(&[node]);
        for key in keys {
            caller.set(&caller.crdt_store(NAMESPACE, kind), key, VALUE_BYTES).await?;
        }
        Ok(node)
    }

    /// Checks that no node serves beside an unfinished copy, or accepts a write that the copy would replace.
    async fn expect_refusals(&self, kind: ReplicaKind) -> Checked {
        self.until_all_answer(kind, Answer::WaitsForOldData).await?;
        for node in self.cluster.running() {
            let caller = self.cluster.caller(&[node]);
            let store = caller.crdt_store(NAMESPACE, kind);
            let write = async move { Ok(store.set("key-0", "another value", None).await) };
            if caller.call("writes during the move".to_owned(), write).await?.is_ok() {
                let details = format!("n{node} accepts a write before the move is complete");
                return Err(CHANGED_SETTING_HIDES_NOTHING.broken(details).last_event_of(node));
            }
        }
        Ok(())
    }

    async fn until_all_answer(&self, kind: ReplicaKind, expected: Answer) -> Checked {
        let deadline = now() + SPREAD_TIME;
        for node in self.cluster.running() {
            let caller = self.cluster.caller(&[node]);
            loop {
                let store = caller.crdt_store(NAMESPACE, kind);
                let list = async move {
                    Ok(store.list(&ListQuery::default()).await.map(|page| page.items.len()))
                };
                let result = caller.call(format!("lists {NAMESPACE}"), list).await?;
                let answer = Answer::of(&result);
                if answer == expected {
                    break;
                }
                // A node that has yet to hear the setting of the others may still list all entries.
                let serves_early = expected == Answer::WaitsForOldData
                    && matches!(answer, Answer::Entries(count) if count != self.moved_count);
                if serves_early || now() > deadline {
                    let details = format!("n{node} answers {result:?} instead of {expected:?}");
                    return Err(CHANGED_SETTING_HIDES_NOTHING.broken(details).last_event_of(node));
                }
                self.cluster.pause().await?;
            }
        }
        Ok(())
    }
}
