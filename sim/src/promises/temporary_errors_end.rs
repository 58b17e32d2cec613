//! After the repair, nodes and clients have their full capacity again.
//!
//! During faults, "too many requests" and "disk full" are correct answers, so a leak looks like
//! load. Checked when the cluster is idle at the end of a run. `cargo madsim` also uses the
//! capacity of its connections, and counts its memory (`production/run/load.rs`). During a run, a
//! replica must keep taking snapshots, and never wait for a disk that is idle (`world/replicas`).

use plimsoll::limits::{HISTORY_REVISIONS_MAX, SESSION_REPLIES_MAX, simulated};
use plimsoll::raft::{ClientSession, Node};
use plimsoll::storage::{Batch, Disk as _, MemDisk, Storage};

use super::{Promise, Violation};
use crate::names::NodeName;
use crate::scenario::Plan;

pub(crate) const TEMPORARY_ERRORS_END: Promise = Promise {
    name: "temporary errors end",
    sentence: "after the repair, nodes and clients have their full capacity, and logs are compacted",
};

/// Checks a client that has no running write.
pub(crate) fn check_idle_session(client: usize, session: &ClientSession) -> Result<(), Violation> {
    let mut session = session.clone();
    if session.needs_opening() {
        return Ok(());
    }
    let writes = simulated::value("SESSION_REPLIES_MAX", SESSION_REPLIES_MAX);
    (0..writes).try_for_each(|_| session.begin().map(drop)).map_err(|error| {
        TEMPORARY_ERRORS_END
            .broken(format!("client {client} is idle, but receives: {error}"))
            .last_event_about(format_args!("client {client}"))
    })
}

/// Checks a node that has answered all requests of the clients.
pub(crate) fn check_idle_node(host: u8, node: &Node) -> Result<(), Violation> {
    let (machine, waiting) = (node.machine(), node.status().waiting);
    let revisions_max = simulated::value("HISTORY_REVISIONS_MAX", HISTORY_REVISIONS_MAX) as u64;
    let too_old = machine.revision().checked_sub(revisions_max + 1);
    let problem = if waiting > 0 {
        format!("counts {waiting} waiting requests")
    } else if too_old.is_some_and(|revision| machine.changes_after(revision).is_some()) {
        format!("keeps more than {revisions_max} revisions")
    } else {
        return Ok(());
    };
    Err(TEMPORARY_ERRORS_END.broken(format!("{} {problem}", NodeName(host))).last_event_of(host))
}

/// Checks that a compaction has removed all older snapshots, also those that a crash has left.
pub(crate) fn check_one_snapshot(host: u8, disk: &MemDisk) -> Result<(), Violation> {
    let mut names = disk.names().unwrap_or_default();
    names.retain(|name| name.starts_with("snapshot-"));
    if names.len() > 1 {
        return Err(TEMPORARY_ERRORS_END.broken(format!(
            "{} keeps {}",
            NodeName(host),
            names.join(", ")
        )));
    }
    Ok(())
}

/// Checks that recovery has left no log file beyond the one that it continues.
///
/// After the next crash, such a file would look like a sign of lost data.
pub(crate) fn check_no_unused_segment(
    host: u8,
    disk: MemDisk,
    plan: &Plan,
) -> Result<(), Violation> {
    let newest_segment = |disk: &MemDisk| {
        let name = disk.names().ok()?.into_iter().rfind(|name| name.starts_with("log-"))?;
        Some((disk.read(&name).ok()?, name))
    };
    let Ok((mut storage, _)) = Storage::open(disk, plan.storage_options()) else { return Ok(()) };
    let Some(before) = newest_segment(storage.disk_mut()) else { return Ok(()) };
    if storage.write(&Batch::default()).is_ok()
        && newest_segment(storage.disk_mut()).as_ref() == Some(&before)
    {
        let details = format!("{} keeps the unused file {}", NodeName(host), before.1);
        return Err(TEMPORARY_ERRORS_END.broken(details));
    }
    Ok(())
}

const fn entries_max(plan: &Plan, snapshot_bytes: u64) -> u64 {
    // An entry counts at least 80 bytes towards the next snapshot.
    2 * plan.snapshot_threshold + snapshot_bytes / 80 + 100
}

/// Checks a node that has applied these commands since its start or last snapshot, and begins no new one.
///
/// At the end of a run, a restart would have hidden that.
pub(crate) fn check_no_snapshot_is_due(
    host: u8,
    commands: u64,
    disk: &MemDisk,
    plan: &Plan,
) -> Result<(), Violation> {
    let snapshot_bytes = || {
        let names = disk.names().unwrap_or_default();
        let snapshots = names.iter().filter(|name| name.starts_with("snapshot-"));
        snapshots.filter_map(|name| disk.read(name).ok()).map(|it| it.len() as u64).max()
    };
    if commands > entries_max(plan, 0)
        && commands > entries_max(plan, snapshot_bytes().unwrap_or(0))
    {
        let details = format!("{} applies {commands} commands without a snapshot", NodeName(host));
        return Err(TEMPORARY_ERRORS_END.broken(details).last_event_at(host, "snapshot"));
    }
    Ok(())
}

/// Checks that snapshots keep the log on a disk short.
pub(crate) fn check_compacted(host: u8, disk: MemDisk, plan: &Plan) -> Result<(), Violation> {
    let bytes = disk.bytes();
    let Ok((_, log)) = Storage::open(disk, plan.storage_options()) else { return Ok(()) };
    let snapshot_bytes = log.snapshot.map_or(0, |(_, bytes)| bytes.len() as u64);
    let entries_max = entries_max(plan, snapshot_bytes);
    // An entry takes a sector or two.
    let bytes_max = 4 * (snapshot_bytes + plan.segment_bytes) + entries_max * 1_024;
    let (node, entries) = (NodeName(host), log.entries.len() as u64);
    if entries > entries_max || bytes > bytes_max {
        let details =
            format!("{node} keeps {bytes} bytes, and {entries} entries after its snapshot");
        return Err(TEMPORARY_ERRORS_END.broken(details).last_event_at(host, "snapshot"));
    }
    Ok(())
}
