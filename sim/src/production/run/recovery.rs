//! Checks that the cluster recovers after all faults are repaired.

use std::time::Duration;

use plimsoll::entry::Version;
use plimsoll::protocol::MemberStatus;
use plimsoll::raft::{RaftId, Role};

use super::Run;
use crate::names::{MemberName, NodeName, member_names};
use crate::production::event_log::EventKind;
use crate::production::hosts::Host;
use crate::production::runtime::now;
use crate::promises::{self, Violation, check_operations_resolved};
use crate::world::Workload;

/// Number of attempts within which the cluster must elect a leader after all faults are repaired.
/// Each attempt is given one election timeout.
const ELECTION_ATTEMPTS_MAX: u32 = 10;
/// Number of retries that a client may need to learn whether a write took effect, once all faults
/// are repaired.
const OUTCOME_QUERIES_MAX: u32 = 3;
/// Extra time that a client gets for its pauses between retries, once all faults are repaired.
const TIME_FOR_BACKOFFS: Duration = Duration::from_secs(5);
/// Time within which all nodes must reach the same state after all faults are repaired.
///
/// The time is generous, because expiring entries keep changing the state, and clocks differ.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// Time limit for the leader to replace unreachable voters, as a multiple of its failure timeout.
const FAILURE_TIMEOUT_MULTIPLE: u32 = 6;
/// Time within which every client's watch must catch up with the cluster at the end of a
/// simulation.
const WATCH_TIME: Duration = Duration::from_secs(15);

/// Sequence number of a change to the cluster's data.
type Revision = u64;

impl Run {
    /// Runs the cluster for several election timeouts, and then checks that all members follow the
    /// same leader.
    pub(super) async fn expect_leader(&mut self) -> Result<(), Violation> {
        self.expect_stops_to_end().await?;

        // All faults are repaired, so the cluster must elect a leader. An election can fail, for
        // example with a split vote, so allow time for several attempts.
        let election_timeout = Duration::from_micros(self.shared.lock().plan.election_us());
        let allowed_time = election_timeout * ELECTION_ATTEMPTS_MAX;
        let deadline = now() + allowed_time;
        while now() < deadline {
            self.run_cluster_briefly().await?;
        }

        // By now all members must follow the same leader, or else the invariant is broken.
        if self.common_leader().await.is_none() {
            let leaders = self.describe_leaders().await;
            let violation = promises::LEADER_AFTER_HEALING.broken(format!(
                "the members have no common leader {allowed_time:?} after the repair: {leaders}"
            ));
            return Err(violation.last_event_about("leader").last_event_about("role"));
        }
        Ok(())
    }

    /// Describes which leader each member follows, for a failure report.
    async fn describe_leaders(&self) -> String {
        let mut texts = Vec::new();
        for host_index in self.expected_member_hosts() {
            let name = NodeName(host_index);
            let Some(status) = self.status(host_index).await else {
                texts.push(format!("{name} does not respond as a member"));
                continue;
            };
            texts.push(match status.raft.leader {
                Some(RaftId(leader_id)) => format!("{name} follows {}", MemberName(leader_id)),
                None => format!("{name} knows no leader"),
            });
        }
        texts.join(", ")
    }

    /// Returns the status of the leader, or None unless all members follow the same leader.
    async fn common_leader(&self) -> Option<MemberStatus> {
        // Ask each member which leader it follows. A leader follows itself.
        let mut followed_ids = Vec::new();
        let mut leader_status = None;
        for host_index in self.expected_member_hosts() {
            // There is no common leader if a member does not respond, or knows no leader.
            let status = self.status(host_index).await?;
            let followed_id = status.raft.leader?;
            followed_ids.push(followed_id);
            if status.raft.role == Role::Leader {
                leader_status = Some(status);
            }
        }

        // Some member must actually be the leader, and all members must follow that one.
        let leader_status = leader_status?;
        let is_followed_by_all = followed_ids.iter().all(|id| *id == leader_status.raft.id);
        is_followed_by_all.then_some(leader_status)
    }

    /// Waits until the clients know for every operation whether it took effect. Fails if that takes
    /// too long.
    pub(super) async fn expect_known_outcomes(&mut self) -> Result<(), Violation> {
        // After a failed write, a client queries whether it took effect. Allow for several queries.
        let query_timeout = Duration::from_millis(self.shared.lock().client_timeout_ms());
        let deadline = now() + query_timeout * OUTCOME_QUERIES_MAX + TIME_FOR_BACKOFFS;
        while self.shared.lock().clients.pending() > 0 {
            self.run_cluster_briefly().await?;
            if now() > deadline {
                let clients = &self.shared.lock().clients;
                return check_operations_resolved(clients.pending(), &clients.describe_pending());
            }
        }
        Ok(())
    }

    /// Waits until all membership changes are complete, and all members have the same state.
    /// Returns the revision of that state.
    pub(super) async fn expect_equal_state_machines(&mut self) -> Result<Revision, Violation> {
        let deadline = now() + SETTLE_TIME + self.time_to_replace_failed_voters();
        loop {
            self.run_cluster_briefly().await?;

            // We are done once the membership has settled and all members have the same state.
            if let Some(cluster) = self.settled_cluster().await
                && cluster.has_equal_state_machines
            {
                let MemberStatus { raft, digest, revision, .. } = cluster.leader;
                let text = format_args!(
                    "all members have the digest {digest} after index {}",
                    raft.applied
                );
                self.shared.lock().event_log.add(None, EventKind::Major, text);
                return Ok(revision);
            }

            if now() > deadline {
                return Err(self.unequal_members_violation().await);
            }
        }
    }

    /// Names the member that is furthest behind, or else the last change of the voters.
    async fn unequal_members_violation(&self) -> Violation {
        let mut progress = Vec::new();
        for host in self.expected_member_hosts() {
            let applied = self.status(host).await.map_or(0, |status| status.raft.applied);
            progress.push((applied, host));
        }
        progress.sort_unstable();
        let members = self.describe_members().await;
        match progress[..] {
            [(applied, host), .., (highest, _)] if applied < highest => {
                let name = NodeName(host);
                let details = format!("{name} lacks the entry at index {}; {members}", applied + 1);
                let violation = promises::CONVERGED_AFTER_HEALING.broken(details);
                violation.last_event_of(host).last_event_at(host, "applied")
            }
            _ => promises::CONVERGED_AFTER_HEALING.broken(members).last_event_about("voters"),
        }
    }

    fn time_to_replace_failed_voters(&self) -> Duration {
        // Without automatic membership changes, the leader replaces no voters.
        let Some(rules) = self.automatic_membership_rules() else { return Duration::ZERO };

        // The leader replaces a voter only after it has been unreachable for the failure timeout.
        // We allow a generous multiple of that.
        Duration::from_millis(rules.failure_timeout_ms) * FAILURE_TIMEOUT_MULTIPLE
    }

    /// Describes how the members differ from each other, for a failure report.
    async fn describe_members(&self) -> String {
        // The first line describes the expected state.
        let expected = self.expected_member_hosts();
        let names: Vec<_> = expected.iter().map(|host| NodeName(*host).to_string()).collect();
        let mut text = format!("the members should be {}, with equal states", names.join(", "));

        // Each further line describes the actual state of one member.
        for host_index in expected {
            let name = NodeName(host_index);
            let Some(status) = self.status(host_index).await else {
                text += &format!("\n  {name} does not respond as a member");
                continue;
            };
            let members = member_names(status.members.keys().map(|id| id.0));
            let voters = member_names(status.raft.voters.iter().map(|id| id.0));
            text += &format!(
                "\n  {name} has applied index {} and has the digest {}; its members are {members}, \
                 of which {voters} vote",
                status.raft.applied, status.digest
            );
            text += &self.describe_outdated_addresses(&status);
        }
        text
    }

    fn describe_outdated_addresses(&self, status: &MemberStatus) -> String {
        // A host can move to a new address. If the node that reported `status` has missed the move,
        // its member list still has the old address. We describe each such mismatch.
        let state = self.shared.lock();
        let mut text = String::new();
        for member in status.members.values() {
            let host = state.hosts.iter().find(|host| host.name() == member.name);
            let Some(actual_address) = host.map(Host::address) else { continue };
            if member.address != actual_address {
                text += &format!(
                    "; it expects {} at {} instead of {actual_address}",
                    member.name, member.address
                );
            }
        }
        text
    }

    /// Waits until the watches of all remote clients have received every change up to `revision`.
    pub(super) async fn expect_watches_to_catch_up(
        &mut self,
        revision: Revision,
    ) -> Result<(), Violation> {
        let deadline = now() + WATCH_TIME;
        loop {
            self.run_cluster_briefly().await?;
            let result = self.check_watches_caught_up(revision);
            if result.is_ok() || now() > deadline {
                return result;
            }
        }
    }

    /// Checks that every watch has caught up with the cluster's latest revision.
    fn check_watches_caught_up(&self, cluster_revision: Revision) -> Result<(), Violation> {
        for (watch_id, last_received) in &self.shared.lock().watch_versions {
            let received = match *last_received {
                Some(Version::Numbered { revision, .. }) if revision >= cluster_revision => {
                    continue;
                }
                Some(Version::Numbered { revision, .. }) => format!("revision {revision}"),
                _ => "no revision".to_owned(),
            };
            let violation = promises::WATCHES_CATCH_UP.broken(format!(
                "watch {watch_id} has received {received}, and the cluster is at revision \
                 {cluster_revision}"
            ));
            return Err(violation.last_event_about(format_args!("watch {watch_id}")));
        }
        Ok(())
    }
}
