//! Checks that every reachable member catches up and serves a read.
//!
//! A majority hides a member that is stuck: calls succeed, until the cluster needs that member.

use std::time::Duration;

use super::cluster::{Checked, Cluster};
use crate::production::runtime::now;
use crate::promises::{MEMBERS_CATCH_UP, Violation};

const CATCH_UP_TIME: Duration = Duration::from_secs(40);

/// Writes a key, and then reads it on each of the nodes. They must run, and reach the leader.
pub async fn expect_members_to_catch_up(cluster: &Cluster, nodes: &[u8]) -> Checked {
    let key = format!("catch-up-{}", now().as_millis());
    let writer = cluster.caller(nodes);
    writer.set(&writer.raft, &key, 10).await?;

    // The node that has answered has applied the write.
    let mut wanted = 0;
    for &node in nodes {
        wanted = wanted.max(applied_index(cluster, node).await);
    }

    let deadline = now() + CATCH_UP_TIME;
    for &node in nodes {
        while applied_index(cluster, node).await < wanted {
            if now() > deadline {
                let missing = applied_index(cluster, node).await + 1;
                let problem = format!("lacks entry {missing} after {CATCH_UP_TIME:?}");
                return Err(stuck(cluster, node, &problem).await);
            }
            cluster.pause().await?;
        }

        // With a single address, the client can't move on to a better node.
        let reader = cluster.caller(&[node]);
        let problem = match reader.has(&reader.raft, &key).await {
            Ok(true) => continue,
            Ok(false) => format!("does not find {key}"),
            Err(failure) => {
                format!("serves no read: {}", failure.details.lines().next().unwrap_or_default())
            }
        };
        return Err(stuck(cluster, node, &problem).await);
    }
    Ok(())
}

async fn applied_index(cluster: &Cluster, node: u8) -> u64 {
    cluster.status(node).await.map_or(0, |status| status.raft.applied)
}

async fn stuck(cluster: &Cluster, node: u8, problem: &str) -> Violation {
    let details = format!("n{node} {problem}\n{}", cluster.describe(node).await);
    MEMBERS_CATCH_UP.broken(details).last_event_of(node).last_event_at(node, "applied")
}
