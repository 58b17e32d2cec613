//! Labels of the metrics.

use crate::core::kv::CommandResult;
use crate::core::raft::{Failure, FailureReason, Request, Success};

/// Kind of a request to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Command for the state machine.
    Write,
    /// Request to read the latest data, including every write acknowledged so far.
    Read,
    /// Request to add, remove or update members of the cluster.
    Change,
    /// Request to transfer leadership to another member.
    Transfer,
}

impl RequestKind {
    /// All kinds of requests.
    pub const ALL: [Self; 4] = [Self::Write, Self::Read, Self::Change, Self::Transfer];

    /// Returns the value of the metric label `operation`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Read => "read",
            Self::Change => "member_change",
            Self::Transfer => "transfer",
        }
    }

    pub(super) const fn from_request(request: &Request) -> Self {
        match request {
            Request::Write(_) => Self::Write,
            Request::Read => Self::Read,
            Request::Change(_) => Self::Change,
            Request::Transfer(_) => Self::Transfer,
        }
    }
}

/// Way in which a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestResult {
    /// The request succeeded.
    Done,
    /// The request was rejected: it is not allowed, or the condition of a conditional write was false.
    Refused,
    /// The request timed out.
    Timeout,
    /// The request timed out while the node knew no leader.
    NoLeader,
    /// Too many requests were waiting.
    Busy,
    /// The node has stopped.
    Stopped,
    /// The caller stopped waiting.
    Canceled,
}

impl RequestResult {
    /// All possible results.
    pub const ALL: [Self; 7] = [
        Self::Done,
        Self::Refused,
        Self::Timeout,
        Self::NoLeader,
        Self::Busy,
        Self::Stopped,
        Self::Canceled,
    ];

    /// Returns the value of the metric label `outcome`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::NoLeader => "no_leader",
            Self::Busy => "busy",
            Self::Stopped => "stopped",
            Self::Canceled => "canceled",
        }
    }

    pub(super) const fn from_response(response: &Result<Success, Failure>) -> Self {
        match response {
            // The cluster has rejected the command, for example because its condition did not hold.
            Ok(Success::Applied { reply: CommandResult::Refused(_), .. }) => Self::Refused,
            Ok(_) => Self::Done,
            Err(Failure { reason, .. }) => match reason {
                FailureReason::Refused(_) => Self::Refused,
                FailureReason::Timeout => Self::Timeout,
                FailureReason::NoLeader => Self::NoLeader,
                FailureReason::Busy => Self::Busy,
                FailureReason::Stopped | FailureReason::NoNode(_) => Self::Stopped,
            },
        }
    }
}

/// Kind of a connection, by its direction and its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// Connection that this node has opened to send messages to another node.
    ToMember,
    /// Connection that another node has opened to send messages to this one.
    FromMember,
    /// Connection that a client has opened, for requests and responses.
    FromClient,
}

impl ConnectionKind {
    /// All kinds of connections.
    pub const ALL: [Self; 3] = [Self::ToMember, Self::FromMember, Self::FromClient];

    /// Returns the name of this connection kind in exported metrics, as in `side="to_member"`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ToMember => "to_member",
            Self::FromMember => "from_member",
            Self::FromClient => "from_client",
        }
    }
}

/// Reason for rejecting a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionRejection {
    /// The node has too many connections.
    Full,
    /// The handshake failed: the secret or the protocol differs, or the other side did not respond.
    Handshake,
    /// The connecting node or client belongs to another cluster.
    Foreign,
}

impl ConnectionRejection {
    /// All reasons for rejecting a connection.
    pub const ALL: [Self; 3] = [Self::Full, Self::Handshake, Self::Foreign];

    /// Returns the name of this reason in the metric of rejected connections, as in
    /// `reason="full"`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Handshake => "handshake",
            Self::Foreign => "foreign",
        }
    }
}
