//! Readiness of a node: a majority confirms that the node can serve current data, the node has the
//! vote that is due to it, and its CRDT replicas have copied what they can reach.
//!
//! A confirmation needs messages to other nodes. If several probes arrive at the same time, they
//! share one. Results are not kept, because a node can lose its connections at any time. But on a
//! slow network, no confirmation arrives within a probe. The node is then ready for as long as they
//! keep arriving late.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::handle::NodeHandle;
use crate::core::raft::{FailureReason, LOSES_LONG_MESSAGES, Request};
use crate::core::types::limits::{HTTP_PROBE_MS_MAX, NODE_STALL_MS_MAX};
use crate::network::protocol::MemberStatus;

/// Timeout of the Raft read that confirms readiness. A majority normally responds in milliseconds.
///
/// It ends 200 ms before the HTTP probe times out, so that the node can still report why the read
/// failed.
const READ_TIMEOUT: Duration = Duration::from_millis(HTTP_PROBE_MS_MAX - 200);

/// Checks whether a node is ready to serve requests. Concurrent callers share one check.
#[derive(Clone, Debug)]
pub struct Readiness {
    node: NodeHandle,
    /// The most recent readiness check, or None before the first one.
    last_check: Arc<Mutex<Option<Check>>>,
    /// True if the last confirmation has arrived, but too late for its probe.
    is_slow: Arc<AtomicBool>,
}

/// Receives the result of a readiness check. Holds None while the check is running.
type Check = watch::Receiver<Option<CheckResult>>;

/// Ok if the node is ready, otherwise the reason.
type CheckResult = Result<(), String>;

impl Readiness {
    /// Prepares the checks of a node.
    #[must_use]
    pub fn new(node: NodeHandle) -> Self {
        Self { node, last_check: Arc::default(), is_slow: Arc::default() }
    }

    /// Checks whether the node is ready, within [`HTTP_PROBE_MS_MAX`]. Joins a running check if
    /// possible.
    pub async fn check(&self) -> CheckResult {
        let mut check = self.join_or_start_check();
        match check.wait_for(Option::is_some).await {
            Ok(result) => result.clone().expect("wait_for has checked this"),
            Err(_) => Err("the check was interrupted".to_owned()),
        }
    }

    /// Returns the running readiness check, or starts a new one.
    ///
    /// A check runs to its end even if its caller goes away, because other callers may wait for it.
    fn join_or_start_check(&self) -> Check {
        let mut last_check = self.last_check.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(check) = last_check.as_ref() {
            let is_task_alive = check.has_changed().is_ok();
            if is_task_alive && check.borrow().is_none() {
                return check.clone();
            }
        }
        let (sender, check) = watch::channel(None);
        *last_check = Some(check.clone());
        let (node, is_slow) = (self.node.clone(), Arc::clone(&self.is_slow));
        tokio::spawn(async move {
            let result = read_from(&node, is_slow).await;
            // Sending fails only if all callers have gone away.
            _ = sender.send(Some(result));
        });
        check
    }
}

/// Executes an empty read. It succeeds after a majority has confirmed the leader.
async fn read_from(node: &NodeHandle, is_slow: Arc<AtomicBool>) -> CheckResult {
    let health = *node.health.borrow();
    // The leader confirms the reads of a former member until the next write.
    if health.is_removed {
        return Err("the node was removed from the cluster".to_owned());
    }
    // The read does not touch the disk of the CRDT replicas.
    if let Some(problem) = health.problem().filter(|_| health.is_disk_stalled) {
        return Err(problem.to_owned());
    }
    // Nor does it need a long message.
    if health.loses_long_messages {
        return Err(LOSES_LONG_MESSAGES.to_owned());
    }
    let read = node.request(Request::Read, READ_TIMEOUT);
    match timeout(Duration::from_millis(HTTP_PROBE_MS_MAX), read).await {
        Ok(Ok(_)) => is_slow.store(false, Ordering::Relaxed),
        Ok(Err(failure)) if failure.reason == FailureReason::Timeout => {
            let (node, was_slow) = (node.clone(), is_slow.load(Ordering::Relaxed));
            tokio::spawn(async move {
                let read = node.request(Request::Read, Duration::from_millis(NODE_STALL_MS_MAX));
                is_slow.store(read.await.is_ok(), Ordering::Relaxed);
            });
            if !was_slow || health.is_behind {
                return Err(failure.to_error().message().to_owned());
            }
        }
        Ok(Err(failure)) => return Err(failure.to_error().message().to_owned()),
        Err(_) => return Err(format!("the node did not respond within {HTTP_PROBE_MS_MAX} ms")),
    }
    let vote = node.health.borrow().awaits_vote.then_some(MemberStatus::AWAITS_VOTE);
    node.crdt().why_unready().or(vote).map_or(Ok(()), |why| Err(why.to_owned()))
}
