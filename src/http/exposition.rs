//! Metrics of a node in the OpenMetrics text format, which Prometheus reads.
//!
//! `docs/metrics.md` explains each metric, and a test compares the page with this module. While the
//! node does not respond, most metrics are missing.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::{Registry, Unit};

use super::families::{Families, Label};
use crate::gossip::Lag;
use crate::node::{
    ConnectionKind, ConnectionRejection, DetailedStatus, NodeHandle, RequestKind, RequestResult,
};
use crate::protocol::{CrdtStatus, MemberStatus, Phase, ReplicaStatus};
use crate::raft::{RaftId, Role};

/// Content type of the format.
pub(super) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// State of a node at one moment.
#[derive(Debug)]
pub(super) struct Exposition {
    pub node: NodeHandle,
    /// None if the node does not respond.
    pub figures: Option<DetailedStatus>,
    /// Size of the node's files. None if the node has no files, or if they cannot be read.
    pub folder_bytes: Option<u64>,
}

impl Exposition {
    pub fn encode(self) -> String {
        let mut registry = Registry::with_prefix("plimsoll");
        registry.register_collector(Box::new(self));
        let mut output = String::new();
        text::encode(&mut output, &registry).expect("writing to a string always succeeds");
        output
    }
}

impl Collector for Exposition {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families(encoder);
        let is_running = i64::from(self.figures.is_some());
        families.gauge("running", "1 if the node responds, else 0", None, is_running)?;
        if let Some(figures) = &self.figures {
            write_node(figures, &mut families)?;
            if let Phase::Member(status) = &figures.status.phase {
                write_raft(status, &mut families)?;
                write_members(status, &mut families)?;
                write_clocks(status, figures, &mut families)?;
                let help = "Size of the log entries in memory";
                families.gauge("log", help, Some(Unit::Bytes), figures.log_bytes)?;
            }
            if let Some(crdt) = &figures.status.crdt {
                write_replicas(crdt, &mut families)?;
                write_tombstones(crdt, &mut families)?;
                write_lags(crdt, &mut families)?;
                write_disputes(crdt, &mut families)?;
                write_gossip(crdt, &mut families)?;
            }
        }
        if let Some(bytes) = self.folder_bytes {
            let help = "Size of the files of the node";
            families.gauge("data_directory", help, Some(Unit::Bytes), bytes)?;
        }
        self.write_data(&mut families)?;
        self.write_connections(&mut families)?;
        self.write_requests(&mut families)?;
        self.write_work(&mut families)
    }
}

fn write_node(figures: &DetailedStatus, families: &mut Families<'_>) -> fmt::Result {
    let status = &figures.status;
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
    families.gauges("node_info", "Always 1; the labels describe the node", None, [(labels, 1)])?;
    let in_cluster = i64::from(matches!(status.phase, Phase::Member(_)));
    let help = "1 after the node has joined or created a cluster, else 0";
    families.gauge("in_cluster", help, None, in_cluster)
}

fn write_raft(status: &MemberStatus, families: &mut Families<'_>) -> fmt::Result {
    let raft = &status.raft;
    let roles = [
        (Role::Follower, "follower"),
        (Role::PreCandidate, "pre_candidate"),
        (Role::Candidate, "candidate"),
        (Role::Leader, "leader"),
    ];
    let roles = roles.map(|(role, name)| ([("role", name)], i64::from(role == raft.role)));
    families.gauges("raft_role", "1 for the current role, else 0", None, roles)?;
    let leader = raft.leader.map(|leader| (leader.to_string(), name_of(status, leader)));
    let leader = leader.iter().map(|(id, name)| ([("id", id.as_str()), ("name", *name)], 1));
    families.gauges("raft_leader", "Always 1, for the leader that the node knows", None, leader)?;
    for (name, help, value) in [
        ("raft_term", "Current term", raft.term),
        ("raft_commit_index", "Last committed index that the node knows", raft.commit),
        ("raft_applied_index", "Last index that the node has applied", raft.applied),
        ("raft_last_index", "Last index in the log", raft.last_index),
        ("log_entries", "Log entries in memory", raft.last_index + 1 - raft.first_index),
    ] {
        families.gauge(name, help, None, value)?;
    }
    families.gauge(
        "requests_waiting",
        "Requests in the queue of the engine",
        None,
        raft.waiting,
    )?;
    families.gauge("writes_unsynced", "Batches that are not yet on disk", None, raft.unsynced)
}

fn write_members(status: &MemberStatus, families: &mut Families<'_>) -> fmt::Result {
    let (mut roles, mut unreachable) = (Vec::new(), Vec::new());
    let ids: Vec<_> = status.members.keys().map(|id| (*id, id.to_string())).collect();
    for (id, id_text) in &ids {
        let (id_label, name_label) = (("id", id_text.as_str()), ("name", name_of(status, *id)));
        // Role of the member, and time since it became unreachable, as far as this node knows.
        let member = status.standings.get(id);
        let role = member.map_or("learner", |member| member.part.as_str());
        roles.push(([id_label, name_label, ("role", role)], 1));
        let unreachable_ms = member.and_then(|member| member.away_ms).unwrap_or(0);
        unreachable.push(([id_label, name_label], to_seconds(unreachable_ms)));
    }
    families.gauges("member", "Always 1, for each member of the cluster", None, roles)?;
    let help = "Time since the member became unreachable, or 0";
    families.gauges("member_away", help, Some(Unit::Seconds), unreachable)
}

fn write_clocks(
    status: &MemberStatus,
    figures: &DetailedStatus,
    families: &mut Families<'_>,
) -> fmt::Result {
    let members = figures.clock_offsets_ms.iter();
    let members: Vec<_> =
        members.map(|(id, ms)| (id.to_string(), name_of(status, *id), *ms)).collect();
    let offsets = members.iter().map(|(id, name, offset_ms)| {
        ([("id", id.as_str()), ("name", *name)], *offset_ms as f64 / 1_000.0)
    });
    let help = "Time by which the clock of the member is ahead of this node's clock";
    families.gauges("clock_offset", help, Some(Unit::Seconds), offsets)?;
    let is_refused = i64::from(figures.is_clock_refused);
    let help = "1 while the node may not lead because of its clock, else 0";
    families.gauge("clock_refused", help, None, is_refused)
}

/// Returns a value of each CRDT replica, with the replica's label.
fn replica_values(
    figures: &CrdtStatus,
    value: fn(&ReplicaStatus) -> u64,
) -> impl Iterator<Item = ([Label<'_>; 1], u64)> {
    figures.spaces.iter().map(move |(space, replica)| ([("space", space.as_str())], value(replica)))
}

fn write_replicas(figures: &CrdtStatus, families: &mut Families<'_>) -> fmt::Result {
    let values = |value: fn(&ReplicaStatus) -> u64| replica_values(figures, value);
    let help = "1 if the replica serves requests, else 0";
    families.gauges("crdt_joined", help, None, values(|it| it.status.has_joined.into()))?;
    let help = "1 after the replica has synchronized with all members, else 0";
    families.gauges("crdt_whole", help, None, values(|it| it.status.is_whole.into()))?;
    let help = "Keys in the replica, including deleted and expired ones";
    families.gauges("crdt_registers", help, None, values(|it| it.status.registers as u64))?;
    let help = "Gapless ranges of writes that the replica has received";
    families.gauges("crdt_coverage_runs", help, None, values(|it| it.coverage_runs as u64))?;
    let help = "Log index of the last membership change that the replica knows";
    families.gauges("crdt_epoch", help, None, values(|it| it.status.epoch))?;
    let help = "Different writes with the same version";
    families.counters("crdt_faults", help, None, values(|it| it.status.faults))?;
    let help = "Received writes that were rejected because of their time";
    families.counters("crdt_from_future", help, None, values(|it| it.status.from_future))?;
    let help = "Replicas with the same writes but different data";
    families.counters("crdt_divergences", help, None, values(|it| it.status.divergences))?;
    let help = "Writes that were rejected because the clocks differ too much";
    families.counter("crdt_clock_refusals", help, figures.clock_refusals)?;
    let help = "Unix time up to which the node may create versions without another disk write";
    families.gauge("crdt_reserved", help, Some(Unit::Seconds), figures.reserved.as_seconds())
}

fn write_tombstones(figures: &CrdtStatus, families: &mut Families<'_>) -> fmt::Result {
    let tombstones = replica_values(figures, |it| it.status.tombstones as u64);
    let help = "Deleted and expired keys that the replica still remembers";
    families.gauges("crdt_tombstones", help, None, tombstones)?;
    let blocking_counts = replica_values(figures, |it| it.status.blocking.len() as u64);
    let help = "Members that prevent the removal of tombstones";
    families.gauges("crdt_blocking_members", help, None, blocking_counts)?;
    let mut members = Vec::new();
    for (space, replica) in &figures.spaces {
        let ids = replica.status.blocking.iter();
        members.extend(ids.map(|id| (space.as_str(), format!("{:016x}", id.0))));
    }
    let blocking = members.iter().map(|(space, id)| ([("space", *space), ("id", id.as_str())], 1));
    let help = "Always 1, for each member that prevents the removal of tombstones";
    families.gauges("crdt_blocking", help, None, blocking)?;
    let removed = replica_values(figures, |replica| replica.status.dropped);
    families.counters("crdt_tombstones_dropped", "Tombstones that were removed", None, removed)
}

/// Writes how far the CRDT replicas of this node and of each other member differ.
fn write_lags(figures: &CrdtStatus, families: &mut Families<'_>) -> fmt::Result {
    let mut lags = Vec::new();
    for (space, replica) in &figures.spaces {
        let members = replica.lags.iter();
        lags.extend(members.map(|(id, lag)| (space.as_str(), format!("{:016x}", id.0), lag)));
    }
    let values = |value: fn(&Lag) -> u64| {
        lags.iter()
            .map(move |(space, id, lag)| ([("space", *space), ("id", id.as_str())], value(lag)))
    };
    let help = "Writes of the member that this replica lacks";
    families.gauges("crdt_missing_writes", help, None, values(|lag| lag.missing))?;
    let help = "Writes that the member has not confirmed";
    families.gauges("crdt_unconfirmed_writes", help, None, values(|lag| lag.unconfirmed))?;
    let time_apart = values(|lag| lag.apart_ms).map(|(labels, ms)| (labels, to_seconds(ms)));
    let help = "Time since both replicas had the same writes";
    families.gauges("crdt_apart", help, Some(Unit::Seconds), time_apart)?;
    let report_age = values(|lag| lag.told_ms).map(|(labels, ms)| (labels, to_seconds(ms)));
    let help = "Time since the last report of the member";
    families.gauges("crdt_told", help, Some(Unit::Seconds), report_age)
}

/// Writes the keyspaces that are durable on some nodes and volatile on others.
fn write_disputes(figures: &CrdtStatus, families: &mut Families<'_>) -> fmt::Result {
    // A node refuses calls on a namespace if most members configure the opposite.
    let flag = |is_set| if is_set { "true" } else { "false" };
    let disputes = figures.disputes.iter().map(|dispute| {
        let labels = [
            ("namespace", dispute.keyspace.as_str()),
            ("durable", flag(dispute.durable)),
            ("refused", flag(dispute.is_refused)),
        ];
        (labels, dispute.others.len())
    });
    let help = "Nodes that configure another value of durable for the namespace";
    families.gauges("crdt_disputed", help, None, disputes)
}

fn write_gossip(figures: &CrdtStatus, families: &mut Families<'_>) -> fmt::Result {
    let nodes = figures.sights.iter();
    let nodes: Vec<_> = nodes.map(|node| (format!("{:016x}", node.member.0), node)).collect();
    let up = nodes.iter().map(|(id, node)| {
        ([("id", id.as_str()), ("address", node.address.as_str())], i64::from(node.is_up))
    });
    families.gauges("gossip_up", "1 if the node responds to gossip, else 0", None, up)?;
    families.counter("gossip_malformed", "Unreadable gossip messages", figures.malformed)?;
    let help = "Gossip messages that were dropped because the queue was full";
    families.counter("gossip_lost", help, figures.lost)
}

/// Metrics that are available even if the node does not respond.
impl Exposition {
    fn write_data(&self, families: &mut Families<'_>) -> fmt::Result {
        let (entries, sessions) = {
            let published = self.node.published();
            let published = published.borrow();
            (published.machine.len(), published.machine.sessions_len())
        };
        families.gauge("entries", "Entries in all kv.raft stores", None, entries)?;
        let help = "Client sessions in the replicated state";
        families.gauge("sessions", help, None, sessions)?;
        let watches = self.node.metrics().watches.value();
        families.gauge("watches", "Open watches on this node", None, watches)
    }

    fn write_connections(&self, families: &mut Families<'_>) -> fmt::Result {
        let metrics = self.node.metrics();
        let label = |side: ConnectionKind| [("side", side.as_str())];
        let open = ConnectionKind::ALL.map(|side| (label(side), metrics.connections(side).value()));
        families.gauges("connections", "Open connections", None, open)?;
        let rejected = ConnectionRejection::ALL
            .map(|reason| ([("reason", reason.as_str())], metrics.rejections(reason).value()));
        families.counters("connections_refused", "Rejected connections", None, rejected)?;
        let help = "Failed attempts to connect to members";
        families.counter("connects_failed", help, metrics.connects_failed.value())?;
        // A connection between members carries messages in one direction only.
        let sent = [ConnectionKind::ToMember, ConnectionKind::FromClient];
        let sent = sent.map(|side| (label(side), metrics.sent(side).value()));
        let help = "Bytes sent, before encryption";
        families.counters("sent", help, Some(Unit::Bytes), sent)?;
        let received = [ConnectionKind::FromMember, ConnectionKind::FromClient];
        let received = received.map(|side| (label(side), metrics.received(side).value()));
        let help = "Bytes received, after decryption";
        families.counters("received", help, Some(Unit::Bytes), received)
    }

    fn write_requests(&self, families: &mut Families<'_>) -> fmt::Result {
        let metrics = self.node.metrics();
        let completed = RequestKind::ALL.into_iter().flat_map(|operation| {
            RequestResult::ALL.map(|outcome| {
                let labels = [("operation", operation.as_str()), ("outcome", outcome.as_str())];
                (labels, metrics.requests(operation, outcome).value())
            })
        });
        families.counters("requests", "Completed requests", None, completed)?;
        let durations = RequestKind::ALL.map(|operation| {
            ([("operation", operation.as_str())], metrics.request_times(operation))
        });
        families.duration_histograms("request", "Duration of requests", durations)
    }

    fn write_work(&self, families: &mut Families<'_>) -> fmt::Result {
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
            families.counter(name, help, counter.value())?;
        }
        for (name, help, durations) in [
            ("durable_write", "Time to write and sync a batch", &metrics.durable_times),
            ("apply", "Duration of engine steps that applied commands", &metrics.apply_times),
        ] {
            families.histogram(name, help, Some(Unit::Seconds), durations)?;
        }
        families.histogram("batch_entries", "Log entries per batch", None, &metrics.batch_entries)
    }
}

fn name_of(status: &MemberStatus, id: RaftId) -> &str {
    status.members.get(&id).map_or("", |member| member.name.as_str())
}

fn to_seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1_000.0
}
