//! After all faults are repaired, the replicas drop all tombstones, and nothing blocks them from
//! dropping more.
//!
//! Otherwise, deleted keys would use memory and disk space forever. Checked at the end of a run.

use plimsoll::crdt::Replica;
use plimsoll::raft::RaftId;

use super::{Promise, Violation};
use crate::names::{NodeName, host_of, member_names};

pub(crate) const TOMBSTONES_DROPPED_AFTER_HEALING: Promise = Promise {
    name: "collected after healing",
    sentence: "after all faults are repaired, the replicas drop all tombstones",
};

pub(super) fn check_has_no_tombstones(node: u8, replica: &Replica) -> Result<(), Violation> {
    let status = replica.status();
    let tombstone_count = status.tombstones;

    // The replica must also be able to drop future tombstones. For that, it must have fetched all
    // missing data, and no member may block it by lagging behind.
    let blocking_members = &status.blocking;
    let has_fetched_missing_data = status.is_whole;
    let can_drop_future_tombstones = blocking_members.is_empty() && has_fetched_missing_data;
    if tombstone_count == 0 && can_drop_future_tombstones {
        return Ok(());
    }

    let tombstones = replica.map().iter().filter(|entry| entry.is_tombstone());
    let oldest = tombstones.min_by_key(|entry| entry.stamp());
    let name = NodeName(node);
    let mut details = match oldest {
        Some(oldest) => {
            let stamp_ms = oldest.stamp().time.wall.0;
            let key = oldest.key();
            format!(
                "{name} has {tombstone_count} tombstones; the oldest is {key:?}, stamped {stamp_ms}ms"
            )
        }
        None => format!("{name} could not drop the tombstone of the next delete"),
    };
    let blocking_names = member_names(blocking_members.iter().map(|member| member.0));
    let has_or_has_not = if has_fetched_missing_data { "has" } else { "has not" };
    details += &format!(
        "\nmembers that keep it from dropping tombstones: {blocking_names}. It {has_or_has_not} \
         fetched missing data from every other member"
    );
    let violation = TOMBSTONES_DROPPED_AFTER_HEALING.broken(details);
    if let Some(oldest) = oldest {
        return Err(violation.last_event_about(format_args!("{:?}", oldest.key())));
    }

    // What is stuck is a member that lags behind, or else this node's own fetching.
    let lagging_node = blocking_members.first().map(|member| host_of(RaftId(member.0)));
    Err(violation.last_event_of(lagging_node.unwrap_or(node)))
}
