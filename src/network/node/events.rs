//! Logs and counts the events of the Raft node: elections, leaders, membership changes, clock
//! errors.
//!
//! The Raft node reports only its current state. [`RaftEvents`] compares it with the previous state
//! to find out what has happened. It has no influence on the node.

use std::collections::BTreeMap;

use tracing::{info, warn};

use crate::core::raft::{Member, Node, Now, RaftId, Role, Status};

use super::metrics::Metrics;

// Targets by which log events are filtered. `docs/logs.md` lists them.
pub(super) const NODE: &str = "plimsoll::node";
pub(super) const RAFT: &str = "plimsoll::raft";
pub(super) const CLOCK: &str = "plimsoll::clock";
pub(super) const SNAPSHOT: &str = "plimsoll::snapshot";
pub(super) const DISK: &str = "plimsoll::disk";
pub(super) const NET: &str = "plimsoll::net";
pub(super) const GOSSIP: &str = "plimsoll::gossip";
pub(super) const CRDT: &str = "plimsoll::crdt";

/// Logs and counts events of the Raft node, for example that there is a new leader.
///
/// It detects events by remembering the node's state and comparing it with the next state.
#[derive(Debug)]
pub(super) struct RaftEvents {
    /// Name of this node.
    name: String,
    previous_role: Role,
    previous_term: u64,
    had_leader: bool,
    /// Term and id of the most recent leader. They are kept while the cluster has no leader.
    last_leader: Option<(u64, RaftId)>,
    /// Cluster members as of the previous Raft tick. None before the first tick.
    members: Option<BTreeMap<RaftId, ObservedMember>>,
    /// True if the cluster had already removed this node at the previous Raft tick.
    was_removed: bool,
    /// True if this node's clock was too far from most voters' clocks at the previous Raft tick.
    was_clock_wrong: bool,
    /// True if this node has already warned that it became leader while the voters' clocks were too
    /// far apart.
    has_warned_about_clocks: bool,
    was_log_time_ahead: bool,
    /// Format version of the state at the previous Raft tick.
    format: u8,
}

#[derive(Debug, PartialEq, Eq)]
struct ObservedMember {
    member: Member,
    is_voter: bool,
}

impl RaftEvents {
    /// Starts to observe a Raft node from its current role and term.
    pub fn new(node: &Node, name: String) -> Self {
        // We log an event whenever the Raft node's state differs from what we saw before. At first,
        // we know only its role and term: we've seen no leader, no members and no problems yet.
        Self {
            name,
            previous_role: node.role(),
            previous_term: node.term(),
            had_leader: false,
            last_leader: None,
            members: None,
            was_removed: false,
            was_clock_wrong: false,
            has_warned_about_clocks: false,
            was_log_time_ahead: false,
            format: node.machine().format(),
        }
    }

    /// Logs and counts elections and new leaders. This is cheap enough to call at every step.
    pub fn report_elections_and_leader(&mut self, node: &Node, metrics: &Metrics) {
        let (role, term) = (node.role(), node.term());
        if role != self.previous_role || term != self.previous_term {
            if self.previous_role == Role::Leader && node.stands_back() {
                let why = "entries or forwarded writes do not pass between it and a majority";
                warn!(target: RAFT, node = self.name, term, why, "gives way to another leader");
            }
            self.report_election(role, term, metrics);
            self.previous_role = role;
            self.previous_term = term;
        }
        self.report_leader(node, metrics);
    }

    /// Logs and counts the start or result of an election, given the new role and term.
    fn report_election(&self, role: Role, term: u64, metrics: &Metrics) {
        // Raft doesn't notify us of elections, so we infer them by comparing this node's role and
        // term with the previous ones.
        let node = &self.name;
        let is_candidate = matches!(role, Role::PreCandidate | Role::Candidate);
        let was_candidate = matches!(self.previous_role, Role::PreCandidate | Role::Candidate);
        let is_leader = role == Role::Leader;
        let was_leader = self.previous_role == Role::Leader;

        // A leader has just won an election, unless it was already the leader in this same term.
        let was_leader_in_this_term = was_leader && self.previous_term == term;
        let has_won = is_leader && !was_leader_in_this_term;

        // The only voter of a cluster wins immediately, so we never see it as a candidate. Its win
        // also counts as the start of an election.
        let has_started_election = !was_candidate && (is_candidate || has_won);
        if has_started_election {
            metrics.elections_started.add(1);
            info!(target: RAFT, node, term, "stands for election");
        }

        if has_won {
            metrics.elections_won.add(1);
            info!(target: RAFT, node, term, "has won the election and leads");
        } else if was_candidate && role == Role::Follower {
            info!(target: RAFT, node, term, "has not won the election");
        } else if was_leader && !is_leader {
            info!(target: RAFT, node, term, "no longer leads");
        }
    }

    /// Logs when this node gains or loses a leader, and counts leader changes in the metrics.
    fn report_leader(&mut self, node: &Node, metrics: &Metrics) {
        let term = node.term();
        let Some(leader) = node.leader_id() else {
            if self.had_leader {
                warn!(target: RAFT, node = self.name, term, "has lost the leader");
            }
            self.had_leader = false;
            return;
        };

        // A leader that was unreachable for some time may continue in the same term.
        let is_new = self.last_leader != Some((term, leader));
        let has_returned = !is_new && !self.had_leader;
        if is_new {
            metrics.leader_changes.add(1);
        }
        if is_new || has_returned {
            let member = node.members().get(&leader);
            let leader_name = member.map_or("?", |member| member.name.as_str());
            info!(target: RAFT, node = self.name, term, %leader, leader_name, "follows a leader");
        }
        self.had_leader = true;
        self.last_leader = Some((term, leader));
    }

    /// Logs changes of the cluster's members, and problems with the members' clocks.
    ///
    /// Finding these changes is expensive, so the node calls this only once per Raft tick.
    pub fn log_member_and_clock_changes(&mut self, node: &Node, now: Now) {
        let status = node.status();
        self.log_member_changes(node.members(), &status);

        let is_newly_removed = status.is_removed && !self.was_removed;
        if is_newly_removed {
            let id = status.id;
            warn!(target: RAFT, node = self.name, %id, "has been removed from the cluster");
        }
        self.was_removed = status.is_removed;

        let format = node.machine().format();
        if format > self.format {
            let node = &self.name;
            info!(target: NODE, node, format, "the cluster has switched to a new format version");
        }
        self.format = format;

        self.log_if_clock_became_wrong_or_right(node.is_clock_wrong(now));
        self.warn_once_if_elected_despite_clock_skew(&status);
    }

    /// Warns of each attempt of a follower to catch up that this leader has given up.
    pub fn log_failed_catch_ups(&self, node: &mut Node) {
        while let Some((id, why)) = node.poll_failed_catch_up() {
            let name = node.members().get(&id).map_or("?", |member| member.name.as_str());
            warn!(target: SNAPSHOT, node = self.name, %id, name, why, "a member cannot catch up");
        }
    }

    /// Warns once if the log time is far ahead of this node's clock, so that deadlines look late.
    pub fn check_log_time(&mut self, node: &Node, now: Now, clock_bound_ms: u64) {
        let lead_ms = node.machine().log_time().0.saturating_sub(now.wall.0);
        if lead_ms > 2 * clock_bound_ms && !self.was_log_time_ahead {
            let (node, seconds) = (&self.name, lead_ms / 1_000);
            let fix = "if the clock is right now, stop the node and run plimsoll repair-clock";
            warn!(target: CLOCK, node, seconds, fix, "the Raft stores are ahead of the clock");
            self.was_log_time_ahead = true;
        }
        self.was_log_time_ahead &= lead_ms > 0;
    }

    /// Logs a message if this node's clock has just become wrong, or has just become right again.
    ///
    /// A clock counts as wrong if it is too far from the time on which most voters agree.
    fn log_if_clock_became_wrong_or_right(&mut self, is_clock_wrong: bool) {
        // We check the clock at every tick, so log only when the result changes.
        let node = &self.name;
        if is_clock_wrong && !self.was_clock_wrong {
            warn!(target: CLOCK, node, "clock differs from the majority; the node cannot lead");
        }
        if !is_clock_wrong && self.was_clock_wrong {
            info!(target: CLOCK, node, "clock agrees with the majority again");
        }
        self.was_clock_wrong = is_clock_wrong;
    }

    fn warn_once_if_elected_despite_clock_skew(&mut self, status: &Status) {
        let clocks_disagreed = status.was_elected_while_clocks_disagreed;
        if clocks_disagreed && !self.has_warned_about_clocks {
            let (node, term) = (&self.name, status.term);
            warn!(target: CLOCK, node, term, "leads although no majority of the clocks agrees");
        }

        // Warn only once, unless the problem goes away and comes back.
        self.has_warned_about_clocks = clocks_disagreed;
    }

    /// Logs which members were added, changed or removed since the last tick.
    fn log_member_changes(&mut self, members: &BTreeMap<RaftId, Member>, status: &Status) {
        let mut current = BTreeMap::new();
        for (id, member) in members {
            let is_voter = status.voters.contains(id);
            current.insert(*id, ObservedMember { member: member.clone(), is_voter });
        }

        // At the first tick there is nothing to compare with, and no member is new.
        if let Some(previous) = &self.members {
            for (id, member) in &current {
                self.log_member_change(*id, previous.get(id), member);
            }
            for (id, ObservedMember { member, .. }) in previous {
                if !current.contains_key(id) {
                    let Member { name, address, .. } = member;
                    info!(target: RAFT, node = self.name, %id, name, address, "a member was removed");
                }
            }
        }
        self.members = Some(current);
    }

    /// Logs how a member has changed. A new member has no `previous` state.
    fn log_member_change(
        &self,
        id: RaftId,
        previous: Option<&ObservedMember>,
        current: &ObservedMember,
    ) {
        let node = &self.name;
        let ObservedMember { member: Member { name, address, .. }, is_voter } = current;
        let Some(previous) = previous else {
            info!(target: RAFT, node, %id, name, address, voter = is_voter, "a member was added");
            return;
        };
        if *is_voter && !previous.is_voter {
            info!(target: RAFT, node, %id, name, address, "a member was promoted");
        } else if !is_voter && previous.is_voter {
            info!(target: RAFT, node, %id, name, address, "a member was demoted");
        } else if current.member != previous.member {
            info!(target: RAFT, node, %id, name, address, "a member has a new name or address");
        }
    }
}
