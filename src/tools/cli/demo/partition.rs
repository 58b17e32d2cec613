//! Part 4 of the demo: one node loses its connections to the two others, and both sides continue to write.
//!
//! This shows the guarantees of `store.kv.crdt`. Each side reads its own writes, and no write waits for the
//! other side. After the network works again, all nodes have the last write of each key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::cluster::{Cluster, NODES};
use super::{DemoResult, text};
use crate::core::crdt::Entry;
use crate::core::gossip::ReplicaKind;
use crate::core::kv::QualifiedKey;
use crate::core::raft::Request;
use crate::core::types::entry::Key;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Encoded, Value};
use crate::network::node::CrdtHandle;

/// Part 4 of the demo: writes on both sides of a network partition, then heals the partition and
/// checks that the replicas converge.
pub(super) async fn write_during_partition(cluster: &Cluster) -> DemoResult<()> {
    text::title("Part 4: the network fails between the nodes");
    text::paragraph(
        "Every node has a copy of app:sessions, a store of the kind store.kv.crdt. A write changes one \
         copy at once, and reaches the others later. Now n3 loses its connections to n1 and n2.",
    );
    let n1 = crdt_handle(cluster, N1)?;
    let n3 = crdt_handle(cluster, N3)?;
    put(&n1, "cart", "bread").await?;
    put(&n1, "theme", "dark").await?;
    wait_for_equal_entries(cluster, &[("cart", "bread"), ("theme", "dark")]).await?;

    cluster.cut_off(Some(N3));
    let handle = cluster.handle(N3).ok_or("n3 was closed")?;
    match handle.request(Request::Read, READ_TIMEOUT).await {
        Ok(_) => return Err("a node that is cut off answered a linearizable read".to_owned()),
        Err(_) => text::event(
            "app:deployments does not answer on n3, because n1 and n2 may have newer data",
        ),
    }
    let began = Instant::now();
    for number in 0..WRITES {
        put(&n1, &format!("left/{number}"), "1").await?;
        put(&n3, &format!("right/{number}"), "2").await?;
    }
    put(&n1, "cart", "bread and milk").await?;
    delete(&n1, "theme").await?;
    let micros = began.elapsed().as_micros() / u128::from(2 * WRITES + 2);
    // Neither side sees the other's write, so the clocks of the nodes decide which one is later. These clocks
    // count milliseconds. The pause makes the write on n3 the later one.
    tokio::time::sleep(PAUSE).await;
    put(&n3, "cart", "bread and wine").await?;
    text::event(&format!(
        "app:sessions accepts {WRITES} writes on each side, and different values for the key cart; each \
         write takes {micros} us"
    ));
    for (name, replica) in [("n1", &n1), ("n3", &n3)] {
        let cart = get(replica, "cart").await?.unwrap_or_default();
        let theme = get(replica, "theme").await?.unwrap_or_else(|| "nothing".to_owned());
        text::event(&format!("on {name}: cart = {cart}, theme = {theme}"));
    }
    if get(&n1, "cart").await? == get(&n3, "cart").await? {
        return Err("n1 and n3 have the same cart, although n3 is cut off".to_owned());
    }

    cluster.cut_off(None);
    let began = Instant::now();
    text::event("the network works again");
    // The last write to `cart` was on n3. The delete of `theme` on n1 was later than the write of `theme`.
    let registers = wait_for_equal_entries(cluster, &[("cart", "bread and wine")]).await?;
    let after = began.elapsed().as_millis();
    for node in 0..NODES {
        let replica = crdt_handle(cluster, node)?;
        if get(&replica, "theme").await?.is_some() {
            return Err("the deleted key theme has come back".to_owned());
        }
    }
    text::event(&format!(
        "after {after} ms all three nodes hold the same {registers} keys; cart = bread and wine, which \
         was the last write, and theme, which n1 deleted, is gone everywhere"
    ));
    text::gap();
    Ok(())
}

fn crdt_handle(cluster: &Cluster, node: usize) -> DemoResult<CrdtHandle> {
    let handle = cluster.handle(node).ok_or_else(|| format!("n{} was closed", node + 1))?;
    Ok(handle.crdt().clone())
}

/// Waits until all nodes have the same entries, including the expected ones. Returns the number of entries.
async fn wait_for_equal_entries(cluster: &Cluster, expected: &[(&str, &str)]) -> DemoResult<usize> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let mut maps = Vec::new();
        for node in 0..NODES {
            maps.push(read_entries(&crdt_handle(cluster, node)?).await?);
        }
        let has = |(name, value): &(&str, &str)| maps[0].get(*name).is_some_and(|it| it == value);
        if maps.iter().all(|map| *map == maps[0]) && expected.iter().all(has) {
            return Ok(maps[0].len());
        }
        if Instant::now() > until {
            let describe = |map: &BTreeMap<String, String>| {
                let values = expected.iter().map(|(name, _)| (name, map.get(*name)));
                format!("{} keys, {:?}", map.len(), values.collect::<Vec<_>>())
            };
            let actual: Vec<_> = maps.iter().map(describe).collect();
            return Err(format!("the nodes do not reach {expected:?}; they have {actual:?}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn put(replica: &CrdtHandle, name: &str, value: &str) -> DemoResult<()> {
    let value = Encoded::new(&Value::from(value)).map_err(|error| error.to_string())?;
    let written = replica.put(ReplicaKind::Volatile, key(name)?, value, None, TIMEOUT).await;
    written.map(|_| ()).map_err(|error| error.to_string())
}

async fn delete(replica: &CrdtHandle, name: &str) -> DemoResult<()> {
    let deleted = replica.delete(ReplicaKind::Volatile, key(name)?, TIMEOUT).await;
    deleted.map(|_| ()).map_err(|error| error.to_string())
}

async fn get(replica: &CrdtHandle, name: &str) -> DemoResult<Option<String>> {
    Ok(read_entries(replica).await?.remove(name))
}

/// Returns all entries of a replica.
async fn read_entries(handle: &CrdtHandle) -> DemoResult<BTreeMap<String, String>> {
    let replica = handle.replica(ReplicaKind::Volatile).await.map_err(|error| error.to_string())?;
    let start = std::ops::Bound::Unbounded;
    let entries = replica.range(start, handle.wall()).map_err(|refusal| format!("{refusal:?}"))?;
    let text = |value: Encoded| value.decode().as_str().map(str::to_owned).unwrap_or_default();
    let value_text = |entry: &Entry| entry.value().map(text).unwrap_or_default();
    Ok(entries.map(|entry| (entry.key().key().to_owned(), value_text(entry))).collect())
}

fn key(name: &str) -> DemoResult<QualifiedKey> {
    let keyspace = Keyspace::new("sessions").map_err(|error| error.to_string())?;
    let key = Key::new(name).map_err(|error| error.to_string())?;
    Ok(QualifiedKey::new(&keyspace, &key))
}

// Indexes of one node on each side of the partition.
const N1: usize = 0;
const N3: usize = 2;
/// Number of writes on each side of the network partition.
const WRITES: u32 = 500;
/// Time to wait for a Raft read that is expected to fail, because its node is cut off.
const READ_TIMEOUT: Duration = Duration::from_millis(1_000);
const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(10);
