//! Reads, checks and writes the sections `raft` and `crdt` of `cluster`.

use std::path::PathBuf;

use super::options::{CrdtOptions, RaftOptions, RaftRole};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{RAFT_FOUNDERS_MAX, RAFT_MEMBERS_MAX};
use crate::stores::config::duration::duration_text;
use crate::stores::config::fields::{FieldValue, Fields};
use crate::stores::config::nodes::YamlMapping;

/// Reads the `cluster.raft` section. Leaves `data_dir` empty if it is not configured.
pub(super) fn read_raft(fields: &mut Fields<'_>, quota: &mut Option<u64>) -> RaftOptions {
    let founders = |value: &FieldValue<'_>| value.count_up_to(RAFT_FOUNDERS_MAX, "nodes");
    let members = |value: &FieldValue<'_>| value.count_up_to(RAFT_MEMBERS_MAX, "nodes");
    let duration = |value: &FieldValue<'_>| value.positive_duration();
    // The caller replaces an empty path with the default data folder.
    let mut options = RaftOptions::new(PathBuf::new());
    fields.read_into("data_dir", &mut options.data_dir, |value| value.path());
    fields.read_into("role", &mut options.role, role);
    fields.read_into("eligible", &mut options.eligible, |value| value.boolean());
    fields.read_into("priority", &mut options.priority, priority);
    fields.read_into("bootstrap_expect", &mut options.bootstrap_expect, founders);
    fields.read_into("max_voters", &mut options.max_voters, members);
    fields.read_into("max_standbys", &mut options.max_standbys, members);
    fields.read_into("heartbeat_timeout", &mut options.heartbeat_timeout, duration);
    fields.read_into("election_timeout", &mut options.election_timeout, duration);
    fields.read_into("failure_timeout", &mut options.failure_timeout, duration);
    fields.read_into("snapshot_threshold", &mut options.snapshot_threshold, at_least_one);
    fields.read_into("clock_bound", &mut options.clock_bound, duration);
    fields.read_into("quota", quota, quota_bytes);
    options
}

/// Reads the section `crdt`.
pub(super) fn read_crdt(fields: &mut Fields<'_>) -> CrdtOptions {
    let mut options = CrdtOptions::default();
    fields.read_into("clock_bound", &mut options.clock_bound, |value| value.positive_duration());
    fields.read_into("max_tombstones", &mut options.max_tombstones, at_least_one);
    fields.read_into("eviction_horizon", &mut options.eviction_horizon, |value| value.interval());
    options
}

/// Checks that `bootstrap_expect`, `max_voters` and `max_standbys` are consistent.
pub(super) fn check_members(options: &RaftOptions, fields: &Fields<'_>) {
    let &RaftOptions { bootstrap_expect: founders, max_voters, max_standbys, .. } = options;
    if max_voters == 0 {
        fields.report("max_voters", Error::invalid("a cluster needs a voter; write 1 or more"));
    } else if founders > max_voters {
        let message = format!(
            "all {founders} nodes that create the cluster vote, but max_voters is {max_voters}; \
             write {max_voters} or fewer, or raise max_voters"
        );
        report_conflict(fields, "bootstrap_expect", "max_voters", Error::invalid(message));
    }
    if max_voters + max_standbys > RAFT_MEMBERS_MAX {
        let message = format!(
            "{max_voters} voters and {max_standbys} standbys are more than the {RAFT_MEMBERS_MAX} \
             members that a cluster can have; write fewer"
        );
        let error = Error::invalid(message).with_detail("limit", RAFT_MEMBERS_MAX);
        report_conflict(fields, "max_standbys", "max_voters", error);
    }
}

/// Reports timeouts in the section `raft` that contradict each other.
pub(super) fn check_timeouts(options: &RaftOptions, fields: &Fields<'_>) {
    let heartbeat = duration_text(options.heartbeat_timeout);
    let election = duration_text(options.election_timeout);
    let failure = duration_text(options.failure_timeout);
    if options.election_timeout <= options.heartbeat_timeout.saturating_mul(2) {
        let message = format!(
            "election_timeout is {election} and heartbeat_timeout {heartbeat}: one lost heartbeat \
             must not end a term; make election_timeout longer than two heartbeats"
        );
        report_conflict(fields, "election_timeout", "heartbeat_timeout", Error::invalid(message));
    }
    // A voter must not count as failed merely because an election is in progress.
    if options.failure_timeout <= options.election_timeout {
        let message = format!(
            "failure_timeout is {failure} and election_timeout {election}: no voter must be \
             replaced while a leader is elected; make failure_timeout longer"
        );
        report_conflict(fields, "failure_timeout", "election_timeout", Error::invalid(message));
    }
}

/// Reports a conflict between two fields at `first`. Uses `second` instead if the user wrote only that field.
fn report_conflict(fields: &Fields<'_>, first: &str, second: &str, error: Error) {
    let name = if fields.has(second) && !fields.has(first) { second } else { first };
    fields.report(name, error);
}

/// Writes the section `raft`.
pub(super) fn write_raft(options: &RaftOptions, yaml: &mut YamlMapping) {
    let mut section = yaml.new_section();
    section.add_path("data_dir", &options.data_dir);
    section.add_text("role", role_name(options.role));
    section.add_unquoted("eligible", options.eligible);
    section.add_unquoted("priority", options.priority);
    section.add_unquoted("bootstrap_expect", options.bootstrap_expect);
    section.add_unquoted("max_voters", options.max_voters);
    section.add_unquoted("max_standbys", options.max_standbys);
    section.add_duration("heartbeat_timeout", options.heartbeat_timeout);
    section.add_duration("election_timeout", options.election_timeout);
    section.add_unquoted("snapshot_threshold", options.snapshot_threshold);
    section.add_duration("clock_bound", options.clock_bound);
    section.add_duration("failure_timeout", options.failure_timeout);
    yaml.add_mapping("raft", section);
}

/// Writes the section `crdt`.
pub(super) fn write_crdt(options: &CrdtOptions, yaml: &mut YamlMapping) {
    let mut section = yaml.new_section();
    section.add_duration("clock_bound", options.clock_bound);
    section.add_unquoted("max_tombstones", options.max_tombstones);
    section.add_interval("eviction_horizon", options.eviction_horizon);
    yaml.add_mapping("crdt", section);
}

fn role(value: &FieldValue<'_>) -> Result<RaftRole> {
    match value.text()? {
        "server" => Ok(RaftRole::Server),
        "client" => Ok(RaftRole::Client),
        other => Err(Error::invalid(format!("{other:?} is unknown; write server or client"))),
    }
}

const fn role_name(role: RaftRole) -> &'static str {
    match role {
        RaftRole::Server => "server",
        RaftRole::Client => "client",
    }
}

/// Reads a size such as `1.5GB`. `auto` is None, and `off` the greatest number.
fn quota_bytes(value: &FieldValue<'_>) -> Result<Option<u64>> {
    const UNITS: [(&str, u64); 9] = [
        ("b", 1),
        ("kb", 1_000),
        ("mb", 1_000_000),
        ("gb", 1_000_000_000),
        ("tb", 1_000_000_000_000),
        ("kib", 1 << 10),
        ("mib", 1 << 20),
        ("gib", 1 << 30),
        ("tib", 1 << 40),
    ];
    let text = value.text().unwrap_or_default().trim().to_ascii_lowercase();
    // Tools that follow YAML 1.1 rewrite `off` as `false`.
    if text == "off" || matches!(value.boolean(), Ok(false)) {
        return Ok(Some(u64::MAX));
    }
    let bytes = UNITS.into_iter().find_map(|(unit, bytes)| {
        Some(text.strip_suffix(unit)?.trim_end().parse::<f64>().ok()? * bytes as f64)
    });
    match bytes {
        _ if text == "auto" => Ok(None),
        Some(bytes) if (1.0..1e18).contains(&bytes) => Ok(Some(bytes as u64)),
        _ => Err(Error::invalid(
            "this is not a quota; write a size with its unit, such as 500MB or 2GiB, or auto, or off",
        )),
    }
}

fn priority(value: &FieldValue<'_>) -> Result<u32> {
    let priority = value.whole_number()?;
    priority
        .try_into()
        .map_err(|_| Error::invalid(format!("{priority} is too large; write {} or less", u32::MAX)))
}

fn at_least_one(value: &FieldValue<'_>) -> Result<u64> {
    match value.whole_number()? {
        0 => Err(Error::invalid("0 is too few; write 1 or more")),
        number => Ok(number),
    }
}
