//! The causes of errors, by which the engine decides what to do about a failure.
//!
//! Messages are for people, and may change. Some causes also have a word for programs, which is the
//! `details.reason` of the error. A reason that has no cause here changes no decision about a retry.

/// What has made an operation fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The node has found a bug in itself, and this process does not start it again.
    BrokenInvariant,
    /// The clocks of the replicas differ too much, or one was set back.
    Clock,
    /// Another transaction of PostgreSQL conflicts with the call.
    Contended,
    /// A call of the disk has failed. Unlike damage, that can pass.
    DiskFailed,
    /// The data folder was removed, moved or replaced.
    FolderLost,
    /// The store no longer knows whether a write has happened.
    Forgotten,
    /// The data has reached its limit.
    Full,
    /// Another connection has locked an SQLite database for too long.
    Locked,
    /// The node has found no leader before the deadline.
    NoLeader,
    /// Other computers could reach the gRPC server, but the configuration lists no token.
    NoTokens,
    /// The replica has not yet copied the data of the others.
    NotJoined,
    /// PostgreSQL accepts no writes.
    ReadOnly,
    /// The node was removed from its cluster, or the entry of a lock from its store.
    Removed,
    /// The client session has expired during a write.
    SessionExpired,
    /// The call was abandoned on a silent connection, and a new connection works.
    Silence,
    /// The node is shutting down.
    Stopping,
    /// A second process runs as the same node.
    Superseded,
    /// The replica has reached its limit of deleted keys.
    Tombstones,
    /// PostgreSQL's synchronous standby has not confirmed a commit.
    Unreplicated,
}

/// The `details.reason` of each cause that has one. Programs and other releases rely on these words.
const REASONS: &[(Cause, &str)] = &[
    (Cause::BrokenInvariant, "broken_invariant"),
    (Cause::Clock, "clock"),
    (Cause::Contended, "contended"),
    (Cause::FolderLost, "folder_lost"),
    (Cause::Forgotten, "forgotten"),
    (Cause::Full, "full"),
    (Cause::Locked, "locked"),
    (Cause::NotJoined, "not_joined"),
    (Cause::ReadOnly, "read_only"),
    (Cause::Removed, "removed"),
    (Cause::SessionExpired, "session_expired"),
    (Cause::Stopping, "stopping"),
    (Cause::Superseded, "superseded"),
    (Cause::Tombstones, "tombstones"),
    (Cause::Unreplicated, "unreplicated"),
];

impl Cause {
    /// Returns the word for `details.reason`, if the cause has one.
    pub(super) fn reason(self) -> Option<&'static str> {
        REASONS.iter().find(|(cause, _)| *cause == self).map(|(_, word)| *word)
    }

    /// Returns the cause for a `details.reason` that another process or a program's own store reports.
    pub(super) fn from_reason(reason: &str) -> Option<Self> {
        REASONS.iter().find(|(_, word)| *word == reason).map(|(cause, _)| *cause)
    }

    /// Returns true if the caller has to hear of the failure, because waiting is unlikely to end it.
    pub(super) const fn needs_action(self) -> bool {
        match self {
            // An election, a new connection or the next start of the node can end these.
            Self::DiskFailed | Self::NoLeader | Self::Silence => false,
            // The store has already waited or tried again.
            Self::Contended | Self::Locked | Self::Unreplicated => true,
            // A client has already tried its other addresses.
            Self::Clock | Self::NotJoined | Self::Removed | Self::Stopping | Self::Superseded => {
                true
            }
            // Only the caller can find out what has become of its write.
            Self::Forgotten | Self::SessionExpired => true,
            // Only a restart of the program brings the node back.
            Self::BrokenInvariant => true,
            // An operator has to change something.
            Self::FolderLost | Self::Full | Self::NoTokens | Self::ReadOnly | Self::Tombstones => {
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::error::Error;

    #[test]
    fn reason_from_another_process_restores_the_cause() {
        for (cause, word) in REASONS {
            let sent = Error::unavailable("x").with_cause(*cause);
            assert_eq!(sent.detail("reason"), Some(&(*word).into()));
            let received = Error::unavailable("x").with_detail("reason", *word);
            assert_eq!(received.context("y").cause(), Some(*cause));
        }
    }

    #[test]
    fn cause_without_a_reason_is_invisible_to_programs() {
        let plain = Error::unavailable("x");
        assert_eq!(plain.clone().with_cause(Cause::NoLeader), plain);
    }

    #[cfg(feature = "store")]
    #[test]
    fn update_retries_by_the_cause_whatever_the_reason() {
        use crate::core::update::{Next, after_failure};

        let outage = Error::unavailable("x");
        let unknown_reason = "of_a_later_release";
        let explained = outage.clone().with_detail("reason", unknown_reason);
        assert_eq!(after_failure(&explained, false), Next::StartOverLater);
        assert_eq!(after_failure(&outage.with_cause(Cause::Full), false), Next::Fail);
    }
}
