//! Names of the rules that several places check. The other names stand at their checks.

pub const WAS_SENT: &str = "a node receives only what was sent";
pub const FINDS_WRITTEN_ENTRIES: &str = "a restart finds only entries that the node has written";

pub const REQUEST_FOLLOWS_CAMPAIGN: &str = "a node asks for votes only in a term of its campaign";
pub const REPORTS_LAST_ENTRY: &str = "a candidate reports the last entry of its log";
pub const VOTES_ON_REQUEST: &str = "a node votes only on request";
pub const SENDS_CAST_VOTE: &str = "a node sends only a vote that it has cast";
pub const CAMPAIGNS_AFTER_CHANGES: &str =
    "a node campaigns only after it has applied its committed membership changes";

pub const ONLY_LEADER_SENDS: &str = "only a leader sends entries, heartbeats and read indexes";
pub const SENDS_OWN_LOG: &str = "a leader sends entries of its own log";
pub const ANNOUNCES_COMMITTED: &str = "a node announces only what it has committed";
pub const FOLLOWS_OWN_TERM: &str =
    "only a follower accepts entries, and only from the leader of its term";
pub const ACKNOWLEDGES_ACCEPTED: &str =
    "an acknowledgement covers only entries of its leader, or committed ones";
pub const ACKNOWLEDGES_DURABLE: &str = "an acknowledgement covers only durable entries";
pub const INSTALLS_ACCEPTED: &str =
    "a node installs only a newer snapshot that it has accepted and made durable";

pub const CONFIRMS_ON_REQUEST: &str = "a node confirms only a heartbeat of its current term";
pub const READ_INDEX_IS_NOTED: &str =
    "a read index is at least the leader's commit index after the read began";
pub const READ_HAS_INDEX: &str = "a read waits for a read index that is not older than the read";
