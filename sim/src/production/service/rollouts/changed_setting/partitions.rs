//! Nodes of a configured CRDT store start while a partition hides data from them.

use std::collections::BTreeSet;
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::entry::Key;
use plimsoll::gossip::ReplicaKind::Durable;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;

use super::super::{Run, START_TIME};
use super::{Answer, Entries, NAMESPACE, SPREAD_TIME, Who};
use crate::production::proxy::Link;
use crate::production::runtime::now;
use crate::production::service::cluster::Checked;
use crate::promises::BACKUP_IS_WHOLE;

/// Time in which a node passes on a write, and saves that it has served a store.
const SAVE_TIME: Duration = Duration::from_secs(5);

impl Run<'_> {
    /// Restarts a node behind a partition, and lists the store there until the partition heals.
    pub(super) async fn restart_in_isolation(&mut self, entries: &Entries) -> Checked {
        let node = self.cluster.rng.pick(&self.cluster.running());
        self.stop(node).await?;
        // An outage that the stop has begun ends by opening all links.
        sleep(Duration::from_secs(1)).await;

        self.cut_off(node);
        self.start(node).await;
        self.list_until_the_partition_heals(entries, &[node]).await?;
        self.cluster.until_ready(node, START_TIME).await?;
        self.expect_spread_votes().await
    }

    /// Configures a volatile store as durable, on all nodes at once but one that is cut off and keeps the entries.
    pub(super) async fn configure_beside_the_last_copy(&mut self, entries: &Entries) -> Checked {
        let nodes = self.cluster.running();
        let keeper = self.cluster.rng.pick(&nodes);
        let others = Vec::from_iter(nodes.iter().copied().filter(|node| *node != keeper));
        self.expect_no_election_since_orderly_stop()?;
        self.orderly_stop = None;
        self.cut_off(keeper);
        for &node in &others {
            self.cluster.stop(node, false).await;
        }

        self.cluster.journal.note(None, "the store is to be durable");
        self.setting = Some(Durable);
        for &node in &others {
            self.start(node).await;
        }
        if self.cluster.rng.percent(50) {
            self.expect_whole_backup(others[0], entries).await?;
        }
        self.list_until_the_partition_heals(entries, &others).await?;
        for node in nodes {
            self.cluster.until_ready(node, START_TIME).await?;
        }
        self.until_all_answer(Durable, &Answer::refusal("old_data")).await?;
        sleep(SPREAD_TIME).await;
        self.expect_spread_votes().await
    }

    /// Lets a node miss writes to a durable store that it has served, and backs up from it when it returns.
    ///
    /// Adds the writes to `entries`.
    pub(super) async fn back_up_after_an_absence(&mut self, entries: &mut Entries) -> Checked {
        sleep(SAVE_TIME).await;
        let node = self.cluster.rng.pick(&self.cluster.running());
        self.stop(node).await?;
        sleep(Duration::from_secs(1)).await;
        if self.cluster.rng.percent(50) {
            self.run_without_the_setting(node).await;
        }
        let missed = Entries::from([("missed".to_owned(), "x".into())]);
        self.write(Durable, &missed).await?;
        sleep(SAVE_TIME).await;

        let served = Answer::Serves(entries.clone());
        entries.extend(missed);
        let is_cut_off = self.cluster.rng.percent(70);
        if is_cut_off {
            self.cut_off(node);
        }
        self.start(node).await;
        if is_cut_off {
            self.until_answer(node, Who::Program, Durable, &served).await?;
            sleep(Duration::from_secs(self.cluster.rng.pick(&[0, 8, 25]))).await;
            // A sole voter is available on its own, and sends what it has.
            if self.settings.sole_voter() != Some(node) {
                self.expect_whole_backup(node, entries).await?;
            }
            self.cluster.proxy.end_faults();
        }
        if !is_cut_off || self.settings.sole_voter() != Some(node) {
            self.expect_whole_backup(node, entries).await?;
        }
        self.cluster.until_ready(node, START_TIME).await?;
        self.until_all_answer(Durable, &Answer::Serves(entries.clone())).await?;
        if !self.expect_whole_backup(node, entries).await? {
            let details = format!("n{node} sends no backup, although it is ready");
            return Err(BACKUP_IS_WHOLE.broken(details).last_event_of(node));
        }
        self.expect_spread_votes().await
    }

    /// Runs a stopped node for a moment without its configuration, as a command with `--folder` does.
    async fn run_without_the_setting(&mut self, node: u8) {
        self.cluster.journal.note(Some(node), "runs without its configuration");
        let setting = self.setting.take();
        self.start(node).await;
        sleep(SAVE_TIME).await;
        self.cluster.stop(node, false).await;
        self.setting = setting;
    }

    /// Checks that a backup has all `entries`. Returns false if the node refuses the backup.
    async fn expect_whole_backup(&self, node: u8, entries: &Entries) -> Checked<bool> {
        let Ok(replica) = self.cluster.replica_for_backup(node).await else { return Ok(false) };
        let namespace = Keyspace::new(NAMESPACE).expect("the name is valid");
        let is_missing = |key: &&String| {
            let key = Key::new(key.as_str()).expect("the key is valid");
            replica.map().entry(&QualifiedKey::new(&namespace, &key)).is_none()
        };
        match entries.keys().find(is_missing) {
            Some(key) => {
                let details = format!("the backup from n{node} lacks {key}");
                Err(BACKUP_IS_WHOLE.broken(details).last_event_of(node))
            }
            None => Ok(true),
        }
    }

    fn cut_off(&self, node: u8) {
        self.cluster.journal.note(Some(node), "is cut off from the other nodes");
        let others = self.cluster.running().into_iter().filter(|other| *other != node);
        let links = others.map(|to| Link { from: node, to });
        let both_ways = BTreeSet::from_iter(links.flat_map(|link| [link, link.reversed()]));
        self.cluster.proxy.set_blocked_links(both_ways);
    }

    async fn list_until_the_partition_heals(&mut self, entries: &Entries, nodes: &[u8]) -> Checked {
        // A long partition outlasts each timeout after which a node takes a member for absent.
        let heals_at = now() + Duration::from_secs(self.cluster.rng.pick(&[0, 8, 25, 25]));
        loop {
            sleep(Duration::from_millis(self.cluster.rng.between(100, 1_000))).await;
            self.expect_nothing_but(entries, nodes).await?;
            if now() > heals_at {
                self.cluster.proxy.end_faults();
                return Ok(());
            }
        }
    }
}
