//! Follows the leaders and the voters of a cluster, and puts them on the page of a run.
//!
//! These scenarios have no schedule of faults to shrink. What leads to a failure is the operator's
//! steps and the cluster's reactions, so a report shows these in place of the calls and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::time::sleep;
use plimsoll::explain::Page;
use plimsoll::node::NodeHandle;
use plimsoll::protocol::{MemberStatus, Phase};
use plimsoll::raft::{RaftId, Role};

use crate::names::{MemberName, NodeName};
use crate::production::event_log::{EventKind, EventLog};
use crate::production::runtime::now;
use crate::promises::{StepChecker, Violation};
use crate::report::recording::{Recording, raft_state};
use crate::report::text::{Replacements, counted};
use crate::trace::SimTime;

/// First words of the event that a change of the members causes.
pub const NEW_VOTERS: &str = "the voters are now";
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The records of a run, which its tasks share.
#[derive(Clone)]
pub struct Journal(pub Arc<Mutex<Records>>);

pub struct Records {
    pub event_log: EventLog,
    pub history: History,
    pub calls: u64,
    pub steps: StepChecker,
    /// First violation that a task in the background has found.
    pub violation: Option<Violation>,
}

/// What the nodes have reported about their cluster.
#[derive(Default)]
pub struct History {
    /// The election with the highest term.
    pub election: Option<Election>,
    /// The settings and the phases of the run, which a report lists however long ago they began.
    plan: Vec<String>,
    /// Machine of each node that has run, and the number of its disk, from 1.
    machines: BTreeMap<RaftId, (u8, usize)>,
    /// Highest log index that any node has applied.
    applied: u64,
    voters: BTreeSet<RaftId>,
    learners: BTreeSet<RaftId>,
    election_count: u64,
    voter_change_count: u64,
}

#[derive(Clone, Copy)]
pub struct Election {
    pub winner: u8,
    pub term: u64,
    /// Time at which the winner was first seen to lead.
    pub time: Duration,
}

/// Records the status of a node until the node stops.
pub async fn follow(journal: Journal, machine: u8, node: NodeHandle) {
    while let Some(status) = node.status().await {
        if let Phase::Member(member) = status.phase {
            journal.lock().record_status(machine, &member);
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Journal {
    pub fn lock(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note(&self, host: Option<u8>, text: &str) {
        self.lock().event_log.add(host, EventKind::Major, format_args!("{text}"));
    }

    /// Notes a setting or the start of a phase.
    pub fn note_plan(&self, text: &str) {
        self.note(None, text);
        self.lock().history.plan.push(text.to_owned());
    }
}

impl Records {
    pub fn record_status(&mut self, machine: u8, status: &MemberStatus) {
        let Self { history, event_log, .. } = self;
        let raft = &status.raft;
        let earlier_disks =
            history.machines.values().filter(|(other, _)| *other == machine).count();
        history.machines.entry(raft.id).or_insert((machine, earlier_disks + 1));
        event_log.observe(machine, || raft_state(raft));

        let is_new_term = history.election.is_none_or(|election| election.term < raft.term);
        if raft.role == Role::Leader && is_new_term {
            history.election = Some(Election { winner: machine, term: raft.term, time: now() });
            history.election_count += 1;
            let text = format_args!("becomes the leader of term {}", raft.term);
            event_log.add(Some(machine), EventKind::Major, text);
        }

        // A node that is behind reports the members of the past.
        if raft.applied < history.applied || raft.voters.is_empty() {
            return;
        }
        history.applied = raft.applied;
        if raft.voters == history.voters && raft.learners == history.learners {
            return;
        }
        if raft.voters != history.voters && !history.voters.is_empty() {
            history.voter_change_count += 1;
        }
        history.voters.clone_from(&raft.voters);
        history.learners.clone_from(&raft.learners);
        let voters = history.names(&raft.voters, status);
        let learners = history.names(&raft.learners, status);
        let text = format_args!("{NEW_VOTERS} {voters}; learners: {learners}");
        event_log.add(None, EventKind::Major, text);
    }
}

impl History {
    /// Returns the machine on which a member runs or ran.
    pub fn machine_of(&self, id: RaftId) -> Option<u8> {
        self.machines.get(&id).map(|(machine, _)| *machine)
    }

    /// Names a member after its machine. Its own name may be that of the member that it replaces.
    fn name(&self, id: RaftId) -> Option<String> {
        Some(match *self.machines.get(&id)? {
            (machine, 1) => NodeName(machine).to_string(),
            (machine, disk) => format!("{} (disk {disk})", NodeName(machine)),
        })
    }

    /// Lists members by their names.
    pub fn names(&self, ids: &BTreeSet<RaftId>, status: &MemberStatus) -> String {
        // A founder can appear in the status of another node before it reports its own.
        let own_name = |id| status.members.get(id).map(|member| member.name.clone());
        let mut names = Vec::from_iter(ids.iter().filter_map(|id| self.name(*id).or(own_name(id))));
        names.sort();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    }

    /// Describes how far a member is, and whom it follows.
    pub fn describe(&self, status: &MemberStatus) -> String {
        let raft = &status.raft;
        let part = if raft.voters.contains(&raft.id) { "votes" } else { "has no vote" };
        let leader = match raft.leader.and_then(|id| self.name(id)) {
            _ if raft.role == Role::Leader => "leads".to_owned(),
            Some(name) => format!("follows {name}"),
            None => "knows no leader".to_owned(),
        };
        let progress = format!("has applied {} of {} entries", raft.applied, self.applied);
        format!("{part}, {leader} in term {}, and {progress}", raft.term)
    }

    /// Returns the page of the run. It opens on the witnesses and the latest major events.
    pub fn page(&self, recording: Recording, violation: Option<&Violation>, end: SimTime) -> Page {
        let name_of = |id: &RaftId| Some((MemberName(id.0).to_string(), self.name(*id)?));
        let names = self.machines.keys().filter_map(name_of).collect();
        let readable = Replacements { names, ..Replacements::default() };
        let mut page = recording.into_page_of_major_events(violation, end, &readable);

        // The operator's kills are steps, so only the events that are called faults count as such.
        let faults = page.events.iter().filter_map(|event| {
            let fault = event.text.strip_prefix("fault: ")?;
            Some(format!("{}: {fault}", event.time))
        });
        page.faults = self.plan.iter().cloned().chain(faults).collect();
        page.size = format!(
            "the steps of the operator, with {} and {} of the voters.",
            counted(self.election_count, "election"),
            counted(self.voter_change_count, "change"),
        );
        page
    }
}
