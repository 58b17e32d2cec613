//! Converts the section `cluster` of a configuration to the options of a node or client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::adapters::transport::Secret;
use crate::core::crdt;
use crate::core::gossip::ReplicaKind;
use crate::core::raft;
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::network::client::ClientOptions;
use crate::network::node::{NetworkOptions, NodeOptions};
use crate::network::protocol::{StoreKind, StoreRow};
use crate::stores::config::{ClusterOptions, CrdtOptions, EntryKind, RaftOptions, RegistryEntry};
use crate::stores::store::RawWallClock;

/// Longest Raft tick in milliseconds. A node checks the deadlines of requests once per tick.
const TICK_MS_MAX: u64 = 100;
/// Minimum number of ticks between heartbeats. A heartbeat can be one tick late, which is then at most half its interval.
const HEARTBEAT_TICKS_MIN: u64 = 2;

pub(super) fn node_options(
    options: &ClusterOptions,
    entries: &[RegistryEntry],
) -> Result<NodeOptions> {
    let raft = &options.raft;
    #[cfg_attr(not(simulated), expect(unused_mut))]
    let mut node = NodeOptions {
        network: network_options(options)?,
        bootstrap_expect: raft.bootstrap_expect.max(1),
        may_create_cluster: may_bootstrap_cluster(options),
        is_eligible: raft.eligible,
        failure_domain: options.failure_domain.clone(),
        voters_max: raft.max_voters,
        standbys_max: raft.max_standbys,
        failure_timeout_ms: milliseconds(raft.failure_timeout),
        raft: raft_options(raft),
        crdt: replica_options(&options.crdt),
        namespaces: replica_kinds_by_keyspace(entries),
        ..NodeOptions::alone(&options.name, Arc::new(RawWallClock))
    };
    #[cfg(simulated)]
    if let Ok(system) = crate::adapters::system::current() {
        system.prepare_node(&mut node);
    }
    Ok(node)
}

/// Returns true if the node may create a new cluster, and false if it may only join an existing one.
fn may_bootstrap_cluster(options: &ClusterOptions) -> bool {
    let initial_member_count = options.raft.bootstrap_expect;
    match initial_member_count {
        0 => false,
        // A single node creates its own cluster only if it has no cluster to join.
        1 => options.membership.join_addrs.is_empty(),
        _ => true,
    }
}

/// Returns the network options, or None if the node listens neither for other nodes nor for clients.
fn network_options(options: &ClusterOptions) -> Result<Option<NetworkOptions>> {
    let membership = &options.membership;
    let peer_address = membership.socket_addr();
    let client_address = options.client.socket_addr();
    if peer_address.is_none() && client_address.is_none() {
        return Ok(None);
    }
    Ok(Some(NetworkOptions {
        secret: read_secret(options)?,
        // A node that serves only clients has empty `listen` and `advertise` addresses.
        listen: peer_address.map(|address| address.to_string()).unwrap_or_default(),
        advertise: membership.advertised().map(|address| address.to_string()).unwrap_or_default(),
        listen_clients: client_address.map(|address| address.to_string()),
        join: membership.join_addrs.iter().map(ToString::to_string).collect(),
    }))
}

pub(super) fn client_options(
    options: &ClusterOptions,
    addresses: Vec<String>,
) -> Result<ClientOptions> {
    Ok(ClientOptions { addresses, secret: read_secret(options)?, name: options.name.clone() })
}

fn read_secret(options: &ClusterOptions) -> Result<Secret> {
    let invalid =
        |message: &str| Error::invalid(message).with_detail("field", "cluster.secret_file");
    let Some(file) = &options.secret_file else {
        return Err(invalid("a cluster of several nodes needs its secret"));
    };
    Secret::from_file(file).map_err(|error| invalid(&error.to_string()))
}

/// Converts the configured Raft options, with their durations, to the tick-based options of the Raft node.
fn raft_options(options: &RaftOptions) -> raft::Options {
    // Choose a tick of at least 1 ms that is short enough for the heartbeat interval.
    let heartbeat_ms = milliseconds(options.heartbeat_timeout).max(HEARTBEAT_TICKS_MIN);
    let tick_ms = (heartbeat_ms / HEARTBEAT_TICKS_MIN).min(TICK_MS_MAX);
    let to_ticks = |ms: u64| usize::try_from(ms.div_ceil(tick_ms)).unwrap_or(usize::MAX);
    raft::Options {
        tick_ms,
        heartbeat_ticks: to_ticks(heartbeat_ms),
        election_ticks: to_ticks(milliseconds(options.election_timeout)),
        clock_bound_ms: milliseconds(options.clock_bound),
        snapshot_threshold: options.snapshot_threshold,
        priority: i64::from(options.priority),
        ..raft::Options::default()
    }
}

pub(super) fn replica_options(options: &CrdtOptions) -> crdt::Options {
    crdt::Options {
        clock_bound_ms: milliseconds(options.clock_bound),
        tombstones_max: usize::try_from(options.max_tombstones).unwrap_or(usize::MAX),
        ..crdt::Options::default()
    }
}

/// Returns, for the keyspace of each CRDT store, whether it is durable or volatile.
fn replica_kinds_by_keyspace(entries: &[RegistryEntry]) -> BTreeMap<Keyspace, ReplicaKind> {
    let mut kinds = BTreeMap::new();
    for entry in entries {
        if let EntryKind::CrdtStore(store) = entry.kind() {
            let kind = if store.durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
            kinds.insert(store.keyspace.clone(), kind);
        }
    }
    kinds
}

pub(crate) fn configured_stores(entries: &[RegistryEntry]) -> Vec<StoreRow> {
    let row = |entry: &RegistryEntry| {
        let (kind, namespace) = match entry.kind() {
            EntryKind::RaftStore(it) => (StoreKind::Raft, it.keyspace.as_str()),
            EntryKind::CrdtStore(it) if it.durable => (StoreKind::Durable, it.keyspace.as_str()),
            EntryKind::CrdtStore(it) => (StoreKind::Volatile, it.keyspace.as_str()),
            #[cfg(feature = "sql")]
            EntryKind::SqlStore(store)
                if super::backup_scope::reason_to_leave_out(entries, store).is_none() =>
            {
                (StoreKind::Unreplicated, store.options().table.as_str())
            }
            _ => (StoreKind::Unreplicated, ""),
        };
        StoreRow { id: entry.id().to_string(), kind, namespace: namespace.to_owned(), entries: 0 }
    };
    entries.iter().filter(|entry| entry.kind().is_store()).map(row).collect()
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_defaults_match_the_engine_defaults() {
        let options = raft_options(&RaftOptions::new("folder"));
        assert_eq!(options, raft::Options { priority: 100, ..raft::Options::default() });
        assert_eq!(replica_options(&CrdtOptions::default()), crdt::Options::default());
    }

    #[test]
    fn membership_options_reach_the_node() {
        let mut options = ClusterOptions::new("n1", "folder");
        let defaults = node_options(&options, &[]).expect("a standalone node needs no secret");
        assert_eq!((defaults.voters_max, defaults.standbys_max), (5, 4));
        assert_eq!((defaults.failure_timeout_ms, defaults.is_eligible), (600_000, true));

        options.failure_domain = Some("rack-7".into());
        options.raft.eligible = false;
        options.raft.priority = 7;
        options.raft.max_voters = 3;
        options.raft.max_standbys = 1;
        options.raft.failure_timeout = Duration::from_mins(1);
        let node = node_options(&options, &[]).expect("a standalone node needs no secret");
        assert_eq!((node.voters_max, node.standbys_max), (3, 1));
        assert_eq!((node.failure_timeout_ms, node.is_eligible), (60_000, false));
        assert_eq!((node.failure_domain.as_deref(), node.raft.priority), (Some("rack-7"), 7));
    }

    #[test]
    fn short_heartbeats_have_short_ticks() {
        let options = RaftOptions {
            heartbeat_timeout: Duration::from_millis(20),
            election_timeout: Duration::from_millis(150),
            ..RaftOptions::new("folder")
        };
        let options = raft_options(&options);
        let raft::Options { tick_ms, heartbeat_ticks, election_ticks, .. } = options;
        assert_eq!((tick_ms, heartbeat_ticks, election_ticks), (10, 2, 15));
    }
}
