//! The operator changes the setting `durable` of a CRDT store, and moves its entries as `plimsoll copy` does.
//!
//! The copy and the deletion of the old entries each stop at a random point, where a node may restart.
//! The operator completes the move, or returns to the former setting and drops the copies. In other
//! runs, the store begins beside outdated entries, such as the copy of 0.1.3 left behind.
//!
//! After each step, programs with either setting list the store on every node. Each gets an error, or
//! exactly the current entries. `partitions` has the steps in which a node lacks data.

mod partitions;

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::clock::Clock as _;
use plimsoll::entry::{Entry, ListQuery, PutOptions, Ttl};
use plimsoll::error::Result;
use plimsoll::gossip::ReplicaKind;
use plimsoll::store::{StoreHandle, WallClock};
use plimsoll::value::Value;

use super::{Rollout, Run, START_TIME};
use crate::production::runtime::now;
use crate::production::service::cluster::Checked;
use crate::promises::{CHANGED_SETTING_HIDES_NOTHING, Violation};

pub const NAMESPACE: &str = "moved";

/// Prefix of the keys that expire at some time during the run. The checks ignore them.
const FLEETING: &str = "fleeting";

/// Time in which all nodes hear of a write or of a setting.
const SPREAD_TIME: Duration = Duration::from_secs(40);

/// The value of each key that lasts.
type Entries = BTreeMap<String, Value>;

/// What a store answers to a listing.
#[derive(Clone, Debug, PartialEq)]
enum Answer {
    Serves(Entries),
    /// The `reason` of the error, or else its message.
    Refuses(String),
}

impl Answer {
    fn of(listed: Result<Vec<Entry>>) -> Self {
        match listed {
            Ok(entries) => Self::Serves(
                (entries.into_iter().filter(is_lasting))
                    .map(|entry| (entry.key.as_str().to_owned(), entry.value))
                    .collect(),
            ),
            Err(error) => {
                let reason = error.detail("reason").and_then(Value::as_str);
                Self::refusal(reason.unwrap_or(error.message()))
            }
        }
    }

    fn refusal(reason: &str) -> Self {
        Self::Refuses(reason.to_owned())
    }
}

#[derive(Clone, Copy)]
enum Who {
    Program,
    Operator,
}

impl Run<'_> {
    pub(super) async fn change_durable(&mut self) -> Checked {
        use ReplicaKind::{Durable, Volatile};
        let (old, new) = self.cluster.rng.pick(&[(Durable, Volatile), (Volatile, Durable)]);
        self.cluster.journal.note_plan(&format!("a {} store changes its setting", old.as_str()));
        let key_count = self.cluster.rng.between(2, 12);
        let entries = Entries::from_iter((0..key_count).map(|n| (format!("key-{n}"), "x".into())));
        if self.cluster.rng.percent(if old == Volatile { 25 } else { 45 }) {
            return self.change_beside_leftovers(old, new, entries).await;
        }

        self.write(old, &entries).await?;
        // A volatile write dies with its node until another node has it.
        sleep(Duration::from_secs(5)).await;
        if old == Volatile && self.cluster.rng.percent(65) {
            self.configure_beside_the_last_copy(&entries).await?;
        } else {
            self.roll_out_setting(old, None).await?;
            self.until_all_answer(old, &Answer::Serves(entries.clone())).await?;
        }

        self.roll_out_setting(new, Some(&entries)).await?;
        self.expect_refusals(new, &entries).await?;
        let copy_count = self.copy(old, new, 50).await?;
        if copy_count > 0 && self.cluster.rng.percent(30) {
            // The copies have to survive the restarts, or nothing would be left to drop.
            sleep(SPREAD_TIME).await;
            self.roll_out_setting(old, Some(&entries)).await?;
            self.expect_refusals(old, &entries).await?;
            return self.drop_old_entries(new, old, &entries).await;
        }
        self.restart_in_isolation(&entries).await?;
        self.expect_refusals(new, &entries).await?;
        if old == Durable && self.cluster.rng.percent(50) {
            self.ask_for_a_move_without_a_member(new).await?;
        }

        self.copy(old, new, 100).await?;
        self.drop_old_entries_of_a_copy(old, new, &entries).await
    }

    /// Uses a store in the replica `current` beside an outdated copy, and then switches to that copy.
    async fn change_beside_leftovers(
        &mut self,
        current: ReplicaKind,
        outdated: ReplicaKind,
        leftovers: Entries,
    ) -> Checked {
        // The store has lost one key. It may have lost or changed any other, except that one remains.
        let mut entries = leftovers.clone();
        let rng = &mut self.cluster.rng;
        let deleted = format!("key-{}", rng.below(entries.len() as u64));
        entries.remove(&deleted);
        let first = entries.keys().next().cloned();
        entries.retain(|key, _| Some(key) == first.as_ref() || rng.percent(70));
        let changed_percent = rng.pick(&[0, 0, 50, 100]);
        for value in entries.values_mut().filter(|_| rng.percent(changed_percent)) {
            *value = "changed".into();
        }

        // Without a setting, both replicas accept writes. Their stamps differ by more than the clocks.
        self.write(outdated, &leftovers).await?;
        sleep(SPREAD_TIME).await;
        self.write(current, &entries).await?;
        sleep(SPREAD_TIME).await;
        self.roll_out_setting(current, None).await?;
        self.expect_refusals(current, &entries).await?;

        self.roll_out_setting(outdated, Some(&entries)).await?;
        self.restart_in_isolation(&entries).await?;
        self.expect_refusals(outdated, &entries).await?;
        let node = self.cluster.rng.pick(&self.cluster.running());
        let differs = Answer::refusal("old_data_differs");
        self.until_answer(node, Who::Operator, outdated, &differs).await?;

        // The way out that the error names.
        self.roll_out_setting(current, Some(&entries)).await?;
        self.drop_old_entries(outdated, current, &entries).await
    }

    /// Writes entries through one node, some with a time to live, and a few more that expire soon.
    async fn write(&mut self, kind: ReplicaKind, entries: &Entries) -> Checked {
        let node = self.cluster.rng.pick(&self.cluster.running());
        let mut writes = Vec::new();
        for (key, value) in entries {
            let ttl_ms = key.ends_with('1').then_some(100_000_000);
            writes.push((key.clone(), value.clone(), ttl_ms));
        }
        for number in 0..self.cluster.rng.below(4) {
            let ttl_ms = self.cluster.rng.between(1_000, 200_000);
            writes.push((format!("{FLEETING}-{number}"), "x".into(), Some(ttl_ms)));
        }
        let store = self.store(node, Who::Program, kind);
        let call = async move {
            for (key, value, ttl_ms) in writes {
                let ttl = ttl_ms.map(Ttl::from_ms).transpose()?.flatten();
                store.set(&key, value, ttl).await?;
            }
            Ok(())
        };
        self.cluster.caller(&[node]).call(format!("fills the {} store", kind.as_str()), call).await
    }

    /// Copies each old entry with a probability, and returns the number of copies that last.
    async fn copy(&mut self, old: ReplicaKind, new: ReplicaKind, percent: u32) -> Checked<usize> {
        let node = self.cluster.rng.pick(&self.cluster.running());
        let caller = self.cluster.caller(&[node]);
        if let Answer::Refuses(reason) = self.list(node, Who::Operator, new).await?
            && reason == "old_data_differs"
        {
            return Err(broken(node, "takes an unfinished copy for other entries"));
        }
        let source = self.store(node, Who::Operator, old);
        let mut entries = caller.call("lists the old entries".to_owned(), list(source)).await?;
        entries.retain(|_| self.cluster.rng.percent(percent));
        let lasting_count = entries.iter().filter(|entry| is_lasting(entry)).count();

        let target = self.store(node, Who::Operator, new);
        let call = async move {
            let now = WallClock::default().now();
            for entry in entries {
                let ttl = entry.expires_at.map(|deadline| Ttl::until(deadline, now));
                let options = PutOptions { ttl, ..PutOptions::default() };
                target.put(entry.key.as_str(), entry.value, options).await?;
            }
            Ok(())
        };
        caller.call(format!("copies {lasting_count} entries"), call).await?;
        Ok(lasting_count)
    }

    /// Deletes the originals in two runs of the command, each of which asks whether the copy is complete.
    async fn drop_old_entries_of_a_copy(
        &mut self,
        old: ReplicaKind,
        new: ReplicaKind,
        entries: &Entries,
    ) -> Checked {
        let copied = Answer::refusal("old_data_copied");
        let node = self.cluster.rng.pick(&self.cluster.running());
        self.until_answer(node, Who::Operator, new, &copied).await?;
        let keys = entries.keys().skip(1).filter(|_| self.cluster.rng.percent(50));
        let keys = keys.cloned().collect();
        self.delete(node, Who::Operator, old, keys).await?;
        sleep(SPREAD_TIME).await;

        self.restart_in_isolation(entries).await?;
        self.expect_refusals(new, entries).await?;
        self.until_answer(node, Who::Operator, new, &copied).await?;
        self.drop_old_entries(old, new, entries).await
    }

    /// Drops all entries of the replica `old`. The store must then serve, also when it loses its last key.
    async fn drop_old_entries(
        &mut self,
        old: ReplicaKind,
        new: ReplicaKind,
        entries: &Entries,
    ) -> Checked {
        // The node must have heard of the setting, and of each old entry.
        sleep(SPREAD_TIME).await;
        let node = self.cluster.rng.pick(&self.cluster.running());
        let listing = list(self.store(node, Who::Operator, old));
        let caller = self.cluster.caller(&[node]);
        let old_entries = caller.call("lists the old entries".to_owned(), listing).await?;
        let keys = old_entries.iter().map(|entry| entry.key.as_str().to_owned()).collect();
        self.delete(node, Who::Operator, old, keys).await?;
        self.until_all_answer(new, &Answer::Serves(entries.clone())).await?;

        let mut entries = entries.clone();
        if new == ReplicaKind::Durable {
            self.back_up_after_an_absence(&mut entries).await?;
        }
        self.delete(node, Who::Program, new, entries.into_keys().collect()).await?;
        self.until_all_answer(new, &Answer::Serves(Entries::new())).await
    }

    async fn delete(&self, node: u8, who: Who, kind: ReplicaKind, keys: Vec<String>) -> Checked {
        let what = format!("deletes {} {} entries", keys.len(), kind.as_str());
        let store = self.store(node, who, kind);
        let call = async move {
            for key in keys {
                store.delete(&key, None).await?;
            }
            Ok(())
        };
        self.cluster.caller(&[node]).call(what, call).await
    }

    /// Restarts each node with a setting. Nodes that have no setting yet can't protect the `entries`.
    async fn roll_out_setting(&mut self, kind: ReplicaKind, entries: Option<&Entries>) -> Checked {
        self.cluster.journal.note(None, &format!("the store is to be {}", kind.as_str()));
        self.setting = Some(kind);
        for node in self.cluster.running() {
            self.replace(node, Rollout::Restart).await?;
            if let Some(entries) = entries {
                self.expect_nothing_but(entries, &self.cluster.running()).await?;
            }
        }
        Ok(())
    }

    /// Checks that no move begins while a member is away, which may have durable writes of its own.
    async fn ask_for_a_move_without_a_member(&mut self, new: ReplicaKind) -> Checked {
        let away = self.cluster.rng.pick(&self.cluster.running());
        self.stop(away).await?;
        let node = self.cluster.rng.pick(&self.cluster.running());
        self.until_answer(node, Who::Operator, new, &Answer::refusal("old_data_away")).await?;

        self.start(away).await;
        self.cluster.until_ready(away, START_TIME).await?;
        self.expect_spread_votes().await?;
        sleep(SPREAD_TIME).await;
        Ok(())
    }

    /// Checks that programs with either setting get the current entries or an error.
    async fn expect_nothing_but(&self, entries: &Entries, nodes: &[u8]) -> Checked {
        for &node in nodes {
            for kind in [ReplicaKind::Durable, ReplicaKind::Volatile] {
                if let Answer::Serves(served) = self.list(node, Who::Program, kind).await?
                    && served != *entries
                {
                    let kind = kind.as_str();
                    let what = format!("serves the {kind} entries {served:?}, not {entries:?}");
                    return Err(broken(node, &what));
                }
            }
        }
        Ok(())
    }

    /// Checks that each node refuses calls, also a write that the copy would replace.
    async fn expect_refusals(&self, kind: ReplicaKind, entries: &Entries) -> Checked {
        self.until_all_answer(kind, &Answer::refusal("old_data")).await?;
        self.expect_nothing_but(entries, &self.cluster.running()).await?;
        for node in self.cluster.running() {
            for who in [Who::Program, Who::Operator] {
                let store = self.store(node, who, kind);
                let write = async move { Ok(store.set("key-0", "another value", None).await) };
                let what = "writes during the move".to_owned();
                if self.cluster.caller(&[node]).call(what, write).await?.is_ok() {
                    return Err(broken(node, "accepts a write before the move is complete"));
                }
            }
        }
        // A node that has just started may still use the former setting, and so refuse the copy.
        sleep(Duration::from_secs(5)).await;
        Ok(())
    }

    async fn until_all_answer(&self, kind: ReplicaKind, expected: &Answer) -> Checked {
        for node in self.cluster.running() {
            self.until_answer(node, Who::Program, kind, expected).await?;
        }
        Ok(())
    }

    async fn until_answer(
        &self,
        node: u8,
        who: Who,
        kind: ReplicaKind,
        expected: &Answer,
    ) -> Checked {
        let deadline = now() + SPREAD_TIME;
        loop {
            let answer = self.list(node, who, kind).await?;
            if answer == *expected {
                return Ok(());
            }
            if now() > deadline {
                return Err(broken(node, &format!("answers {answer:?} instead of {expected:?}")));
            }
            self.cluster.pause().await?;
        }
    }

    async fn list(&self, node: u8, who: Who, kind: ReplicaKind) -> Checked<Answer> {
        let listing = list(self.store(node, who, kind));
        let call = async move { Ok(Answer::of(listing.await)) };
        self.cluster.caller(&[node]).call(format!("lists the {} store", kind.as_str()), call).await
    }

    fn store(&self, node: u8, who: Who, kind: ReplicaKind) -> StoreHandle {
        let mut caller = self.cluster.caller(&[node]);
        if matches!(who, Who::Operator) {
            caller.client = caller.client.for_operator();
        }
        caller.crdt_store(NAMESPACE, kind)
    }
}

async fn list(store: StoreHandle) -> Result<Vec<Entry>> {
    Ok(store.list(&ListQuery::default()).await?.items)
}

fn is_lasting(entry: &Entry) -> bool {
    !entry.key.as_str().starts_with(FLEETING)
}

fn broken(node: u8, what: &str) -> Violation {
    CHANGED_SETTING_HIDES_NOTHING.broken(format!("n{node} {what}")).last_event_of(node)
}
