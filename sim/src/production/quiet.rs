//! Checks a node of a quiet cluster: it holds nothing for work that has ended, and its log is short.

use std::time::Duration;

use madsim::time::sleep;
use plimsoll::node::NodeHandle;

use super::runtime::now;
use crate::names::NodeName;
use crate::promises::{MEMORY_IS_RESPECTED, QUIET_NODE_HOLDS_NOTHING, Violation};

/// Time in which the last requests reach their deadlines, and abandoned transfers time out.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// Time between two looks. It is out of step with the timers of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(73);

/// Waits for one moment in which a node passes both checks.
///
/// Even a quiet node has work now and then, such as its probes. A leak is there at every moment.
pub(super) async fn expect_quiet_node(host: u8, node: &NodeHandle) -> Result<(), Violation> {
    let deadline = now() + SETTLE_TIME;
    loop {
        let result = check(NodeName(host), node).await;
        if result.is_ok() || now() > deadline {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn check(name: NodeName, node: &NodeHandle) -> Result<(), Violation> {
    let (Some(leftovers), Some(status)) = (node.leftovers().await, node.detailed_status().await)
    else {
        return Err(QUIET_NODE_HOLDS_NOTHING.broken(format!("{name} does not run as a member")));
    };
    if !leftovers.is_empty() {
        let amounts = leftovers.iter().map(|(what, amount)| format!("{what}: {amount}"));
        let list = Vec::from_iter(amounts).join(", ");
        let details = format!("after {SETTLE_TIME:?} without calls, {name} still has {list}");
        return Err(QUIET_NODE_HOLDS_NOTHING.broken(details));
    }
    if let Some(memory) = plimsoll::system::memory_bytes()
        && status.log_bytes as u64 > memory / 24
    {
        let log = status.log_bytes;
        let details = format!("{name} has {memory} bytes of memory, and rests with a log of {log}");
        return Err(MEMORY_IS_RESPECTED.broken(details));
    }
    Ok(())
}
