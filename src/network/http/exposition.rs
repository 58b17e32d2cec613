//! Metrics of a node in the OpenMetrics text format, which Prometheus reads.
//!
//! `docs/metrics.md` explains each metric, and a test compares the page with this module. While the
//! node does not respond, most metrics are missing.

use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::{Registry, Unit};

use super::metric_writer::{Label, MetricWriter};
use crate::core::gossip::Lag;
use crate::core::raft::{RaftId, Role};
use crate::network::node::{
    ConnectionKind, ConnectionRejection, DetailedStatus, NodeHandle, RequestKind, RequestResult,
};
use crate::network::protocol::{CrdtStatus, MemberStatus, Phase, ReplicaStatus};

/// Content type of the format.
pub(super) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The sources from which one scrape of `/metrics` is encoded.
#[derive(Debug)]
pub(super) struct NodeMetrics {
    pub node: NodeHandle,
    /// Status that the node reported, or None if the node did not respond.
    pub details: Option<DetailedStatus>,
    /// Size of the node's files. None if the node has no files, or if they cannot be read.
    pub folder_bytes: Option<u64>,
}

impl NodeMetrics {
    pub fn encode(self) -> String {
        let mut registry = Registry::with_prefix("plimsoll");
        registry.register_collector(Box::new(self));
        let mut output = String::new();
        text::encode(&mut output, &registry).expect("writing to a string always succeeds");
        output
    }
}

impl Collector for NodeMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut writer = MetricWriter(encoder);
        let is_running = i64::from(self.details.is_some());
        writer.gauge("running", "1 if the node responds, else 0", None, is_running)?;
        if let Some(details) = &self.details {
            write_node(details, &mut writer)?;
            if let Phase::Member(status) = &details.status.phase {
                write_raft(status, &mut writer)?;
                write_members(status, &mut writer)?;
                write_trailing(status, &self.node, &mut writer)?;
                write_clocks(status, details, &mut writer)?;
                let help = "Size of the log entries in memory";
                writer.gauge("log", help, Some(Unit::Bytes), details.log_bytes)?;
                write_quota(&self.node, &mut writer)?;
            }
            if let Some(crdt) = &details.status.crdt {
                write_replicas(crdt, &mut writer)?;
                write_tombstones(crdt, &mut writer)?;
                write_lags(crdt, &mut writer)?;
                write_durability_conflicts(crdt, &mut writer)?;
                write_gossip(crdt, &mut writer)?;
            }
        }
        if let Some(bytes) = self.folder_bytes {
            let help = "Size of the files of the node";
            writer.gauge("data_directory", help, Some(Unit::Bytes), bytes)?;
        }
        let is_stalled = i64::from(self.node.health.borrow().is_disk_stalled);
        writer.gauge(
            "disk_stalled",
            "1 while a disk of the node hangs, else 0",
            None,
            is_stalled,
        )?;
        let blocked = self.node.metrics().blocked_members.load(Ordering::Relaxed);
        let help = "Members that get the short messages of the node, but not its long ones";
        writer.gauge("members_blocked", help, None, blocked)?;
        self.write_store_counts(&mut writer)?;
        self.write_connections(&mut writer)?;
        self.write_requests(&mut writer)?;
        self.write_server(&mut writer)?;
        self.write_raft_activity(&mut writer)
    }
}

fn write_quota(node: &NodeHandle, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let [data, quota] = [&node.metrics().data_bytes, &node.metrics().quota_bytes]
        .map(|it| it.load(Ordering::Relaxed));
    let help = "Size of the Raft stores, as the quota counts it";
    writer.gauge("quota_used", help, Some(Unit::Bytes), data)?;
    let [used, limit] = [&node.metrics().crdt_bytes, &node.metrics().crdt_quota_bytes]
        .map(|it| it.load(Ordering::Relaxed));
    writer.gauge("crdt_quota_used", "Memory that the CRDT stores need", Some(Unit::Bytes), used)?;
    if let Ok(limit) = i64::try_from(limit) {
        let help = "Memory beyond which puts that add CRDT data fail";
        writer.gauge("crdt_quota", help, Some(Unit::Bytes), limit)?;
    }
    let Ok(quota) = i64::try_from(quota) else { return Ok(()) };
    writer.gauge("quota", "Size beyond which writes that add data fail", Some(Unit::Bytes), quota)
}

fn write_node(details: &DetailedStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let status = &details.status;
    let (id, cluster) = match &status.phase {
        Phase::Member(member) => (member.raft.id.to_string(), member.cluster.to_string()),
        Phase::Founding(_) => (String::new(), String::new()),
    };
    let labels: [Label<'_>; 4] = [
        ("name", &status.name),
        ("id", &id),
        ("cluster", &cluster),
        ("version", env!("CARGO_PKG_VERSION")),
    ];
    writer.gauges("node_info", "Always 1; the labels describe the node", None, [(labels, 1)])?;
    let in_cluster = i64::from(matches!(status.phase, Phase::Member(_)));
    let help = "1 after the node has joined or created a cluster, else 0";
    writer.gauge("in_cluster", help, None, in_cluster)
}

fn write_raft(status: &MemberStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let raft = &status.raft;
    let roles = [
        (Role::Follower, "follower"),
        (Role::PreCandidate, "pre_candidate"),
        (Role::Candidate, "candidate"),
        (Role::Leader, "leader"),
    ];
    let roles = roles.map(|(role, name)| ([("role", name)], i64::from(role == raft.role)));
    writer.gauges("raft_role", "1 for the current role, else 0", None, roles)?;
    let leader = raft.leader.map(|leader| (leader.to_string(), name_of(status, leader)));
    let leader = leader.iter().map(|(id, name)| ([("id", id.as_str()), ("name", *name)], 1));
    writer.gauges("raft_leader", "Always 1, for the leader that the node knows", None, leader)?;
    for (name, help, value) in [
        ("raft_term", "Current term", raft.term),
        ("raft_commit_index", "Last committed index that the node knows", raft.commit),
        ("raft_applied_index", "Last index that the node has applied", raft.applied),
        ("raft_last_index", "Last index in the log", raft.last_index),
        ("log_entries", "Log entries in memory", raft.last_index + 1 - raft.first_index),
    ] {
        writer.gauge(name, help, None, value)?;
    }
    writer.gauge("requests_waiting", "Requests in the queue of the engine", None, raft.waiting)?;
    writer.gauge("writes_unsynced", "Batches that are not yet on disk", None, raft.unsynced)
}

fn write_members(status: &MemberStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let (mut roles, mut unreachable) = (Vec::new(), Vec::new());
    let ids: Vec<_> = status.members.keys().map(|id| (*id, id.to_string())).collect();
    for (id, id_text) in &ids {
        let (id_label, name_label) = (("id", id_text.as_str()), ("name", name_of(status, *id)));
        // Role of the member, and time since it became unreachable, as far as this node knows.
        let member = status.member_states.get(id);
        let role = member.map_or("learner", |member| member.role.as_str());
        roles.push(([id_label, name_label, ("role", role)], 1));
        let unreachable_ms = member.and_then(|member| member.unreachable_ms).unwrap_or(0);
        unreachable.push(([id_label, name_label], to_seconds(unreachable_ms)));
    }
    writer.gauges("member", "Always 1, for each member of the cluster", None, roles)?;
    let help = "Time since the member became unreachable, or 0";
    writer.gauges("member_away", help, Some(Unit::Seconds), unreachable)
}

/// Exports how long each member has trailed the log. Only the leader has samples.
fn write_trailing(
    status: &MemberStatus,
    node: &NodeHandle,
    writer: &mut MetricWriter<'_>,
) -> fmt::Result {
    let trailing_ms = node.metrics().trailing_ms.borrow().clone();
    let mut members = Vec::new();
    if status.raft.role == Role::Leader {
        for (id, member) in &status.members {
            let seconds = to_seconds(trailing_ms.get(id).copied().unwrap_or(0));
            members.push((id.to_string(), member.name.as_str(), seconds));
        }
    }
    let samples = members
        .iter()
        .map(|(id, name, seconds)| ([("id", id.as_str()), ("name", *name)], *seconds));
    let help = "Time for which the member has not kept up with the leader's log, or 0";
    writer.gauges("member_behind", help, Some(Unit::Seconds), samples)
}

fn write_clocks(
    status: &MemberStatus,
    details: &DetailedStatus,
    writer: &mut MetricWriter<'_>,
) -> fmt::Result {
    let mut member_offsets = Vec::new();
    for (id, offset_ms) in &details.clock_offsets_ms {
        member_offsets.push((id.to_string(), name_of(status, *id), *offset_ms));
    }
    let offsets = member_offsets.iter().map(|(id, name, offset_ms)| {
        ([("id", id.as_str()), ("name", *name)], *offset_ms as f64 / 1_000.0)
    });
    let help = "Time by which the clock of the member is ahead of this node's clock";
    writer.gauges("clock_offset", help, Some(Unit::Seconds), offsets)?;
    let is_refused = i64::from(details.is_clock_refused);
    let help = "1 while the node may not lead because of its clock, else 0";
    writer.gauge("clock_refused", help, None, is_refused)
}

/// Returns one sample for each CRDT replica: a label with the replica's kind, and `value(replica)`.
fn replica_samples(
    crdt: &CrdtStatus,
    value: fn(&ReplicaStatus) -> u64,
) -> impl Iterator<Item = ([Label<'_>; 1], u64)> {
    crdt.replicas.iter().map(move |(space, replica)| ([("space", space.as_str())], value(replica)))
}

fn write_replicas(crdt: &CrdtStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let values = |value: fn(&ReplicaStatus) -> u64| replica_samples(crdt, value);
    let help = "1 if the replica serves requests, else 0";
    writer.gauges("crdt_joined", help, None, values(|it| it.status.has_joined.into()))?;
    let help = "1 after the replica has synchronized with all members, else 0";
    writer.gauges("crdt_whole", help, None, values(|it| it.status.is_whole.into()))?;
    let help = "Keys in the replica, including deleted and expired ones";
    writer.gauges("crdt_registers", help, None, values(|it| it.status.registers as u64))?;
    let help = "Gapless ranges of writes that the replica has received";
    writer.gauges("crdt_coverage_runs", help, None, values(|it| it.coverage_runs as u64))?;
    let help = "Log index of the last membership change that the replica knows";
    writer.gauges("crdt_epoch", help, None, values(|it| it.status.epoch))?;
    let help = "Different writes with the same version";
    writer.counters("crdt_faults", help, None, values(|it| it.status.faults))?;
    let help = "Received writes that were rejected because of their time";
    writer.counters("crdt_from_future", help, None, values(|it| it.status.from_future))?;
    let help = "Replicas with the same writes but different data";
    writer.counters("crdt_divergences", help, None, values(|it| it.status.divergences))?;
    let help = "Writes that were rejected because the clocks differ too much";
    writer.counter("crdt_clock_refusals", help, crdt.clock_refusals)?;
    let help = "Unix time up to which the node may create versions without another disk write";
    writer.gauge("crdt_reserved", help, Some(Unit::Seconds), crdt.timestamp_limit.as_seconds())
}

fn write_tombstones(crdt: &CrdtStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let tombstones = replica_samples(crdt, |it| it.status.tombstones as u64);
    let help = "Deleted and expired keys that the replica still remembers";
    writer.gauges("crdt_tombstones", help, None, tombstones)?;
    let blocking_counts = replica_samples(crdt, |it| it.status.blocking.len() as u64);
    let help = "Members that prevent the removal of tombstones";
    writer.gauges("crdt_blocking_members", help, None, blocking_counts)?;
    let mut members = Vec::new();
    for (space, replica) in &crdt.replicas {
        let ids = replica.status.blocking.iter();
        members.extend(ids.map(|id| (space.as_str(), format!("{:016x}", id.0))));
    }
    let blocking = members.iter().map(|(space, id)| ([("space", *space), ("id", id.as_str())], 1));
    let help = "Always 1, for each member that prevents the removal of tombstones";
    writer.gauges("crdt_blocking", help, None, blocking)?;
    let removed = replica_samples(crdt, |replica| replica.status.dropped);
    writer.counters("crdt_tombstones_dropped", "Tombstones that were removed", None, removed)
}

/// Exports the replication lag between this node's CRDT replicas and those of each other member.
fn write_lags(crdt: &CrdtStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let mut lags = Vec::new();
    for (space, replica) in &crdt.replicas {
        let members = replica.lags.iter();
        lags.extend(members.map(|(id, lag)| (space.as_str(), format!("{:016x}", id.0), lag)));
    }
    let values = |value: fn(&Lag) -> u64| {
        lags.iter()
            .map(move |(space, id, lag)| ([("space", *space), ("id", id.as_str())], value(lag)))
    };
    let help = "Writes of the member that this replica lacks";
    writer.gauges("crdt_missing_writes", help, None, values(|lag| lag.missing))?;
    let help = "Writes that the member has not confirmed";
    writer.gauges("crdt_unconfirmed_writes", help, None, values(|lag| lag.unconfirmed))?;
    let time_apart = values(|lag| lag.apart_ms).map(|(labels, ms)| (labels, to_seconds(ms)));
    let help = "Time since both replicas had the same writes";
    writer.gauges("crdt_apart", help, Some(Unit::Seconds), time_apart)?;
    let report_age = values(|lag| lag.told_ms).map(|(labels, ms)| (labels, to_seconds(ms)));
    let help = "Time since the last report of the member";
    writer.gauges("crdt_told", help, Some(Unit::Seconds), report_age)
}

/// Exports the namespaces that are configured as durable on some nodes and as volatile on others.
fn write_durability_conflicts(crdt: &CrdtStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let flag = |is_set| if is_set { "true" } else { "false" };
    let conflicts = crdt.durability_conflicts.iter().map(|conflict| {
        let labels = [
            ("namespace", conflict.keyspace.as_str()),
            ("durable", flag(conflict.durable)),
            ("refused", flag(conflict.is_refused)),
        ];
        (labels, conflict.others.len())
    });
    let help = "Nodes that configure another value of durable for the namespace";
    writer.gauges("crdt_disputed", help, None, conflicts)
}

fn write_gossip(crdt: &CrdtStatus, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let peers = crdt.peers.iter();
    let peers: Vec<_> = peers.map(|peer| (format!("{:016x}", peer.member.0), peer)).collect();
    let up = peers.iter().map(|(id, peer)| {
        ([("id", id.as_str()), ("address", peer.address.as_str())], i64::from(peer.is_up))
    });
    writer.gauges("gossip_up", "1 if the node responds to gossip, else 0", None, up)?;
    writer.counter("gossip_malformed", "Unreadable gossip messages", crdt.malformed)?;
    let help = "Gossip messages that were dropped because the queue was full";
    writer.counter("gossip_lost", help, crdt.lost)
}

// These metrics come from shared memory, so they are available even if the node does not respond.
impl NodeMetrics {
    fn write_store_counts(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let (entries, sessions) = {
            let latest_state = self.node.published();
            let state_machine = &latest_state.borrow().machine;
            (state_machine.len(), state_machine.sessions_len())
        };
        writer.gauge("entries", "Entries in all kv.raft stores", None, entries)?;
        let help = "Client sessions in the replicated state";
        writer.gauge("sessions", help, None, sessions)?;
        let watches = self.node.metrics().watches.value();
        writer.gauge("watches", "Open watches on this node", None, watches)
    }

    fn write_connections(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = self.node.metrics();
        let label = |kind: ConnectionKind| [("side", kind.as_str())];
        let open = ConnectionKind::ALL.map(|kind| (label(kind), metrics.connections(kind).value()));
        writer.gauges("connections", "Open connections", None, open)?;
        let rejected = ConnectionRejection::ALL
            .map(|reason| ([("reason", reason.as_str())], metrics.rejections(reason).value()));
        writer.counters("connections_refused", "Rejected connections", None, rejected)?;
        let help = "Failed attempts to connect to members";
        writer.counter("connects_failed", help, metrics.connects_failed.value())?;
        // Client connections carry data both ways. Connections between members are one-way.
        let sent = [ConnectionKind::ToMember, ConnectionKind::FromClient];
        let sent = sent.map(|kind| (label(kind), metrics.sent(kind).value()));
        let help = "Bytes sent, before encryption";
        writer.counters("sent", help, Some(Unit::Bytes), sent)?;
        let received = [ConnectionKind::FromMember, ConnectionKind::FromClient];
        let received = received.map(|kind| (label(kind), metrics.received(kind).value()));
        let help = "Bytes received, after decryption";
        writer.counters("received", help, Some(Unit::Bytes), received)
    }

    fn write_requests(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = self.node.metrics();
        let completed = RequestKind::ALL.into_iter().flat_map(|operation| {
            RequestResult::ALL.map(|outcome| {
                let labels = [("operation", operation.as_str()), ("outcome", outcome.as_str())];
                (labels, metrics.requests(operation, outcome).value())
            })
        });
        writer.counters("requests", "Completed requests", None, completed)?;
        let durations = RequestKind::ALL.map(|operation| {
            ([("operation", operation.as_str())], metrics.request_times(operation))
        });
        writer.duration_histograms("request", "Duration of requests", durations)
    }

    fn write_server(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let server = &self.node.metrics().server;
        let help = "Open connections for gRPC and JSON";
        writer.gauge("server_connections", help, None, server.connections.value())?;
        let help = "Open watches over gRPC and JSON";
        writer.gauge("server_watches", help, None, server.watches.value())?;
        let tokens = [("missing", &server.missing_tokens), ("unknown", &server.unknown_tokens)];
        let tokens = tokens.map(|(reason, counter)| ([("reason", reason)], counter.value()));
        writer.counters("server_tokens_rejected", "Calls without a valid token", None, tokens)?;

        let methods = server.methods();
        let calls = methods.iter().flat_map(|(call, metrics)| {
            metrics.results.iter().map(|(result, count)| {
                ([("api", call.api), ("method", call.method), ("result", result.as_str())], *count)
            })
        });
        writer.counters("server_calls", "Finished calls over gRPC and JSON", None, calls)?;
        let times = methods
            .iter()
            .map(|(call, metrics)| ([("api", call.api), ("method", call.method)], &metrics.times));
        writer.duration_histograms("server_call", "Time until a response starts", times)
    }

    fn write_raft_activity(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let metrics = self.node.metrics();
        for (name, help, counter) in [
            ("commands_applied", "Commands that the node has applied", &metrics.applied),
            (
                "elections_started",
                "Elections in which the node was a candidate",
                &metrics.elections_started,
            ),
            ("elections_won", "Elections that the node has won", &metrics.elections_won),
            ("leader_changes", "New leaders that the node has seen", &metrics.leader_changes),
            ("snapshots_taken", "Snapshots that the node has saved", &metrics.snapshots_taken),
            ("snapshots_sent", "Snapshots that a member has received", &metrics.snapshots_sent),
            (
                "snapshots_installed",
                "Received snapshots that replaced the data of the node",
                &metrics.snapshots_installed,
            ),
        ] {
            writer.counter(name, help, counter.value())?;
        }
        for (name, help, durations) in [
            ("durable_write", "Time to write and sync a batch", &metrics.durable_times),
            ("apply", "Duration of engine steps that applied commands", &metrics.apply_times),
        ] {
            writer.histogram(name, help, Some(Unit::Seconds), durations)?;
        }
        writer.histogram("batch_entries", "Log entries per batch", None, &metrics.batch_entries)
    }
}

fn name_of(status: &MemberStatus, id: RaftId) -> &str {
    status.members.get(&id).map_or("", |member| member.name.as_str())
}

fn to_seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1_000.0
}
