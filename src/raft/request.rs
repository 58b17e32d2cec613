//! Requests to a node and its responses.
//!
//! Every request ends with a success, or with a failure at its deadline at the latest. A failure
//! includes what is known about the outcome: `Outcome::None` means that the request had no effect
//! and will have none.

use std::fmt;

use super::{Member, RaftId};
use crate::clock::UnixMillis;
use crate::error::{Error, ErrorKind, Outcome};
use crate::kv;
use crate::limits::RAFT_REQUESTS_MAX;

/// Id of a request to a node. Ids must not repeat while the node runs, but may after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Request to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Applies a command.
    ///
    /// The node may propose the command several times. A command that must be applied only once
    /// needs a client session.
    Write(kv::Command),
    /// Prepares a linearizable read, after which the caller reads from this node's state machine.
    ///
    /// The request waits until the state machine includes every previously acknowledged write.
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
    /// Turns a learner into a voter. It must have nearly the whole log.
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
    /// The command was applied.
    Applied {
        /// Log index at which the command was executed. For a retried command, this is the index of
        /// the first execution.
        index: u64,
        /// Clock of the state machine after the command: the highest timestamp of all commands so far.
        log_time: UnixMillis,
        /// Reply of the state machine.
        reply: kv::CommandResult,
    },
    /// The read may proceed: the node's state machine now includes every write that was
    /// acknowledged before the request.
    Read {
        /// Last index that the node has applied.
        index: u64,
    },
    /// The membership was changed. Removed members can be shut down.
    Changed {
        /// Log index at which the membership change took full effect.
        index: u64,
    },
    /// The leadership transfer has started. The node's status shows when it is complete.
    TransferStarted,
}

/// Failure of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Reason for the failure.
    pub reason: FailureReason,
    /// Whether the request may have had an effect although it failed.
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
    /// No node could be reached, for the given reason.
    NoNode(String),
}

impl Failure {
    /// Returns a failure of a request that had no effect.
    #[must_use]
    pub const fn without_effect(reason: FailureReason) -> Self {
        Self { reason, outcome: Outcome::None }
    }

    /// Converts the failure to the error that the caller receives.
    #[must_use]
    pub fn to_error(&self) -> Error {
        // `Refused` and `Busy` normally tell the client that nothing has happened. But if a retry
        // fails for these reasons, an earlier attempt may still have taken effect. We then report
        // the vaguer "unavailable" error instead.
        let may_have_taken_effect = self.outcome == Outcome::Unknown;
        let error = match &self.reason {
            FailureReason::Refused(why) if may_have_taken_effect => Error::unavailable(why.clone()),
            FailureReason::Busy if may_have_taken_effect => {
                Error::unavailable("the node is too busy to check whether the write succeeded")
            }

            // In all other cases, the reason alone determines the error.
            FailureReason::Timeout => {
                Error::new(ErrorKind::Timeout, "the cluster did not answer in time")
            }
            FailureReason::NoLeader => Error::unavailable("the cluster has no leader"),
            FailureReason::Busy => Error::new(
                ErrorKind::RateLimited,
                format!("more than {RAFT_REQUESTS_MAX} requests wait at this node"),
            )
            .with_detail("limit", i64::try_from(RAFT_REQUESTS_MAX).unwrap_or(i64::MAX)),
            FailureReason::Refused(why) => Error::invalid(why.clone()),
            FailureReason::Stopped => Error::unavailable("the node has stopped"),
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

/// Identifies the node that received a request, and the request on that node.
///
/// The origin is stored in the request's log entry. When the receiving node applies the entry, it
/// recognizes the request and responds to the client, even if another node was the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestOrigin {
    /// Node that received the request.
    pub node: RaftId,
    /// Restart counter of the node when it received the request. It distinguishes requests that
    /// have the same id before and after a restart.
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
    /// Clock of the state machine after the command: the highest timestamp of all commands so far.
    pub log_time: UnixMillis,
    /// Node and client request that the command came from, or None if no client requested it.
    pub origin: Option<RequestOrigin>,
    /// Command that was applied.
    pub command: kv::Command,
    /// Effect of the command on the state machine.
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
