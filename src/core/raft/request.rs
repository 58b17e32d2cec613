//! Requests to a node and its responses.
//!
//! Every request ends with a success, or with a failure at its deadline at the latest. A failure
//! includes what is known about the outcome: `Outcome::None` means that the request had no effect
//! and will have none.

use std::fmt;

use super::{Member, RaftId};
use crate::core::kv;
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::{Cause, Error, ErrorKind, Outcome};
use crate::core::types::limits::RAFT_REQUESTS_MAX;

/// Start of the message of a write beyond the quota. It passes through older nodes as text.
pub(super) const FULL: &str = "the store is full";
/// Start of the message of a removal that could lose writes. It also passes through older nodes as text.
pub(crate) const MAY_LOSE_WRITES: &str = "durable CRDT writes may exist only on the member";
/// Message of a call on a removed node. It travels as `NoNode`, for which all releases try another node.
pub(crate) const REMOVED: &str = "this node was removed from the cluster";
/// Message of [`FailureReason::NoLeader`].
pub(crate) const NO_LEADER: &str = "the cluster has no leader";

/// Id of a request to a node. Ids must not repeat while the node runs, but may after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Request to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Applies a command to the replicated state machine.
    ///
    /// The node retries the command if it may have been lost, so it may reach the log several
    /// times. To be applied only once, the command needs a sequence number from a `ClientSession`.
    Write(kv::Command),
    /// Waits until this node's state machine includes every previously acknowledged write.
    ///
    /// Once the request succeeds, the caller can read from the state machine. That read is
    /// linearizable.
    Read,
    /// Transfers leadership to the given voter.
    Transfer(RaftId),
    /// Changes the membership. All changes take effect together.
    Change(Vec<MemberChange>),
}

/// Change of one member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member as a learner: it replicates the log and does not vote.
    AddLearner(Member),
    /// Turns a learner into a voter. The learner may lack at most `RAFT_PROMOTION_LAG_MAX`
    /// committed log entries.
    Promote(RaftId),
    /// Turns a voter into a learner. The member keeps its data and no longer votes.
    Demote(RaftId),
    /// Removes a member for good. Its raft id is never used again.
    Remove(RaftId),
    /// Updates the address or name of a member, without changing whether it votes.
    Move(Member),
}

/// Response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// Id of the request.
    pub request: RequestId,
    /// Result of the request, or the reason why it failed.
    pub result: Result<Success, Failure>,
}

/// Result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Success {
    /// The command was applied. Its `reply` may still be a refusal, as after a failed condition.
    Applied {
        /// Log index at which the command was executed. For a retried command, this is the index of
        /// the first execution.
        index: u64,
        /// Time on the state machine's clock after the command. The timestamps of commands advance
        /// this clock, and it never goes back.
        log_time: UnixMillis,
        /// Reply of the state machine.
        reply: kv::CommandResult,
    },
    /// A read request has succeeded, and the caller may now read from this node's state machine.
    ///
    /// The state machine includes every write that was acknowledged before the read request began.
    Read {
        /// Last index that the node has applied.
        index: u64,
    },
    /// The requested membership change is complete. Removed members can be shut down.
    Changed {
        /// Log index at which the membership change was completed.
        index: u64,
    },
    /// The leadership transfer has started. The node's status shows when it is complete.
    TransferStarted,
}

/// Reason why a follower refuses long writes, and is not ready.
pub(crate) const LOSES_LONG_MESSAGES: &str =
    "only short messages of the node reach the leader; check the MTU of the network";

/// Failure of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Reason for the failure.
    pub reason: FailureReason,
    /// What is known about the effect of the failed request: it had none, or it may have had one.
    pub outcome: Outcome,
}

/// Reason for a failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureReason {
    /// The deadline of the request has passed.
    Timeout,
    /// The deadline of the request has passed, and the node knew no leader.
    NoLeader,
    /// Too many requests are waiting at the node.
    Busy,
    /// The request is not allowed, for the given reason.
    Refused(String),
    /// The node has stopped.
    Stopped,
    /// The client reached no node, or got no usable response. The string describes why.
    NoNode(String),
}

impl Failure {
    /// Creates the failure for a request that is known to have had no effect.
    #[must_use]
    pub const fn without_effect(reason: FailureReason) -> Self {
        Self { reason, outcome: Outcome::None }
    }

    /// Converts this request failure to the error that the client receives.
    #[must_use]
    pub fn to_error(&self) -> Error {
        // The errors for `Refused` and `Busy` imply that the request had no effect. That may be
        // untrue if the node has sent the request several times: the last attempt was rejected, but
        // an earlier one may have taken effect. The outcome is then unknown, and we report
        // "unavailable".
        let may_have_taken_effect = self.outcome == Outcome::Unknown;
        let error = match &self.reason {
            // A refusal arrives over the wire as text, so this is where it gets its cause.
            FailureReason::Refused(why) if why.starts_with(FULL) => {
                Error::unavailable(why.clone()).with_cause(Cause::Full)
            }
            FailureReason::Refused(why) if why.starts_with(MAY_LOSE_WRITES) => {
                // A node repeats a membership change only if the leader has not proposed it.
                let error = Error::invalid(why.clone()).with_detail("reason", "unconfirmed_writes");
                return error.with_outcome(Outcome::None);
            }
            FailureReason::Refused(why) if may_have_taken_effect => Error::unavailable(why.clone()),
            FailureReason::Busy if may_have_taken_effect => {
                Error::unavailable("the node is too busy to check whether the write succeeded")
            }

            // In all other cases, the reason alone determines the error.
            FailureReason::Timeout => {
                Error::new(ErrorKind::Timeout, "the cluster did not answer in time")
            }
            FailureReason::NoLeader => Error::unavailable(NO_LEADER).with_cause(Cause::NoLeader),
            FailureReason::Busy => Error::new(
                ErrorKind::RateLimited,
                format!("more than {RAFT_REQUESTS_MAX} requests wait at this node"),
            )
            .with_detail("limit", i64::try_from(RAFT_REQUESTS_MAX).unwrap_or(i64::MAX)),
            FailureReason::Refused(why) => Error::invalid(why.clone()),
            FailureReason::Stopped => Error::unavailable("the node has stopped"),
            FailureReason::NoNode(why) if why == REMOVED => {
                Error::unavailable(REMOVED).with_cause(Cause::Removed)
            }
            // The client could not reach any node.
            FailureReason::NoNode(why) => Error::unavailable(why.clone()),
        };
        error.with_outcome(self.outcome)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_error(), f)
    }
}

/// Identifies a client request across the cluster, by the receiving node and the request's id.
///
/// The origin is stored in the request's log entry. When the receiving node applies the entry, it
/// recognizes the request and responds to the client, even if another node was the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestOrigin {
    /// Node that received the request.
    pub node: RaftId,
    /// Number of the start (process run) in which the node received the request. It distinguishes
    /// requests that have the same id before and after a restart.
    pub start: u64,
    /// Id of the request.
    pub request: RequestId,
}

/// Command that a node has applied to its state machine, with its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedCommand {
    /// Log index of the command.
    pub index: u64,
    /// Term of the log entry.
    pub term: u64,
    /// Time on the state machine's clock after the command. The timestamps of commands advance this
    /// clock, and it never goes back.
    pub log_time: UnixMillis,
    /// Node and client request that the command came from, or None if no client requested it.
    pub origin: Option<RequestOrigin>,
    /// Command that was applied.
    pub command: kv::Command,
    /// Result of applying the command: the reply for the client, and the entries that have changed.
    pub outcome: kv::ApplyResult,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_reports_whether_the_request_may_have_taken_effect() {
        for reason in [
            FailureReason::Timeout,
            FailureReason::NoLeader,
            FailureReason::Busy,
            FailureReason::Refused("the request is not allowed".to_owned()),
            FailureReason::Stopped,
            FailureReason::NoNode("no node can be reached".to_owned()),
        ] {
            // If the request certainly had no effect, the error reports that.
            let error = Failure::without_effect(reason.clone()).to_error();
            assert!(reports_no_effect(&error), "{error}");

            // If the outcome is unknown, the error reports that too. It is not retryable, because a
            // retry could apply the request twice.
            let error = Failure { reason, outcome: Outcome::Unknown }.to_error();
            assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
            assert!(!error.retryable(), "{error}");
        }
    }

    fn reports_no_effect(error: &Error) -> bool {
        error.outcome() == Some(Outcome::None)
    }

    #[test]
    fn refused_request_without_effect_is_invalid() {
        let failure = Failure::without_effect(FailureReason::Refused("no".to_owned()));
        assert_eq!(failure.to_error().kind(), ErrorKind::Invalid);
    }
}
