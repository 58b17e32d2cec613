//! The invariants of Raft, and the situations (hard cases) that a search must reach to test them.

use stateright::Property;

use crate::cluster::{
    ALLOWED_STEPS, Bounds, CORRECT_TIME, Check, Cluster, ClusterModel, Content, State, Subject,
};

pub const ONE_LEADER: &str = "one leader per term";
pub const EQUAL_LOGS: &str = "equal logs";
pub const LEADER_COMPLETENESS: &str = "leader completeness";
pub const EQUAL_STATES: &str = "equal states";
pub const ACKNOWLEDGED_IS_COMMITTED: &str = "acknowledged is committed";
pub const CORRECT_TIMESTAMPS: &str = "correct timestamps";
pub const NO_NODE_STOPS: &str = "no node stops";

pub const CHECKS: [Check; 8] = [
    Check::new(ONE_LEADER, "no term has two leaders", two_leaders),
    Check::new(
        EQUAL_LOGS,
        "all nodes commit the same entry at each index",
        different_committed_entry,
    ),
    Check::new(
        LEADER_COMPLETENESS,
        "a committed entry is in the log of every later leader",
        leader_without_committed_entry,
    ),
    Check::new(EQUAL_STATES, "a node's state follows from the committed log", different_state),
    Check::new(
        ACKNOWLEDGED_IS_COMMITTED,
        "an acknowledged put is committed at the index that its response names",
        uncommitted_acknowledged_put,
    ),
    Check::new(
        CORRECT_TIMESTAMPS,
        "no timestamp comes from a wrong clock",
        timestamp_in_the_future,
    ),
    Check::new(NO_NODE_STOPS, "no node panics or stops", stopped_node),
    Check::new(
        ALLOWED_STEPS,
        "each step is one that the simulator's abstract model of Raft allows",
        |cluster| cluster.abstraction.broken_rule().cloned(),
    ),
];

fn two_leaders(cluster: &Cluster) -> Option<String> {
    // The elections are sorted by term.
    let leaders = &cluster.history.leaders;
    let mut neighbors = leaders.iter().zip(leaders.iter().skip(1));
    let ((term, first), (_, second)) = neighbors.find(|(first, second)| first.0 == second.0)?;
    Some(format!("n{first} and n{second} are both leaders of term {term}"))
}

fn different_committed_entry(cluster: &Cluster) -> Option<String> {
    for member in &cluster.members {
        for entry in member.log.iter().filter(|entry| entry.index <= member.status.commit) {
            let first_commit = cluster.history.commit_at(entry.index);
            if let Some(first) = first_commit.map(|it| &it.entry).filter(|first| *first != entry) {
                return Some(format!("n{} commits {entry} in place of {first}", member.index));
            }
        }
    }
    None
}

fn leader_without_committed_entry(cluster: &Cluster) -> Option<String> {
    for leader in cluster.members.iter().filter(|member| member.is_leader()) {
        let term = leader.status.term;
        let mut earlier = cluster.history.committed.iter().filter(|commit| commit.term < term);
        if let Some(missing) = earlier.find(|commit| !leader.has(&commit.entry)) {
            let (node, entry) = (leader.index, &missing.entry);
            return Some(format!("n{node} leads term {term} without the committed {entry}"));
        }
    }
    None
}

fn different_state(cluster: &Cluster) -> Option<String> {
    // A node that joins has no state until it installs its first snapshot.
    let mut members = cluster
        .members
        .iter()
        .filter(|member| member.status.applied > 0 || member.durable.snapshot_index > 0);
    let member =
        members.find(|member| member.digest != cluster.history.digest_at(member.status.applied))?;
    let (node, applied) = (member.index, member.status.applied);
    Some(format!("the state of n{node} differs from the result of the log up to entry {applied}"))
}

fn uncommitted_acknowledged_put(cluster: &Cluster) -> Option<String> {
    let is_committed = |(value, index): (u8, u64)| {
        let content = cluster.history.commit_at(index).map(|commit| &commit.entry.content);
        matches!(content, Some(Content::Put { value: committed, .. }) if *committed == value)
    };
    let (value, index) =
        cluster.history.acknowledged_puts.iter().find(|put| !is_committed(**put))?;
    Some(format!("put {value} was acknowledged, but it is not the committed entry {index}"))
}

fn timestamp_in_the_future(cluster: &Cluster) -> Option<String> {
    let entry = cluster.members.iter().flat_map(|member| &member.log).find(|entry| match entry
        .content
    {
        Content::Put { timestamp, .. } | Content::Lag { timestamp, .. } => timestamp > CORRECT_TIME,
        _ => false,
    })?;
    Some(format!("the timestamp of {entry} is ahead of the clocks of the majority"))
}

fn stopped_node(cluster: &Cluster) -> Option<String> {
    let mut members = cluster.members.iter();
    members.find_map(|member| Some(format!("n{}: {}", member.index, member.failure.as_ref()?)))
}

/// Returns the situations that the bounds allow.
pub fn situations<S: Subject>(bounds: &Bounds) -> Vec<Property<ClusterModel<S>>> {
    // A follower of a leader votes only after its own timeout or restart. A second election therefore
    // needs a timeout of the candidate, and a timeout or crash of another voter.
    let elections = bounds.timeouts + bounds.leader;
    let has_two_elections = elections >= 2 && elections + bounds.crashes >= 3;
    let has_puts = bounds.puts > 0;
    let all = [
        (has_two_elections, Property::sometimes("a second leader is elected", has_second_leader)),
        (
            has_two_elections && has_puts,
            Property::sometimes("an entry conflicts with a committed one", has_conflicting_entry),
        ),
        (
            has_two_elections && has_puts,
            Property::sometimes("a later leader inherits a committed put", has_inherited_put),
        ),
        (has_puts, Property::sometimes("two nodes apply a put", have_two_nodes_applied_a_put)),
        (has_puts, Property::sometimes("a put is acknowledged", has_acknowledged_put)),
        (
            has_puts && bounds.wrong_clocks > 0,
            Property::sometimes(
                "a leader without the correct time logs a put",
                has_fallback_timestamp,
            ),
        ),
        (
            bounds.crashes > 0 && bounds.timeouts >= 2 && bounds.snapshots == 0,
            Property::sometimes("a leader loses an entry in a crash", has_lost_own_entry),
        ),
        (
            has_puts && bounds.slow_syncs > 0,
            Property::sometimes("a leader commits before its own sync", has_unsynced_commit),
        ),
        (
            bounds.snapshots > 0 && has_puts,
            Property::sometimes("a leader sends a snapshot", has_sent_snapshot),
        ),
        (
            has_puts && bounds.forwards > 0,
            Property::sometimes("a forwarded put is committed twice", has_repeated_put),
        ),
    ];
    all.into_iter()
        .filter_map(|(is_possible, situation)| is_possible.then_some(situation))
        .collect()
}

fn has_second_leader<M>(_: &M, state: &State) -> bool {
    let leaders = &state.cluster.history.leaders;
    leaders.first().map(|(_, node)| node) != leaders.last().map(|(_, node)| node)
}

fn has_conflicting_entry<M>(_: &M, state: &State) -> bool {
    let Cluster { members, history, .. } = &*state.cluster;
    let mut entries = members.iter().flat_map(|member| &member.log);
    entries.any(|entry| history.commit_at(entry.index).is_some_and(|it| it.entry != *entry))
}

fn has_inherited_put<M>(_: &M, state: &State) -> bool {
    let history = &state.cluster.history;
    let last_term = history.leaders.last().map_or(0, |(term, _)| *term);
    let mut earlier = history.committed.iter().filter(|commit| commit.term < last_term);
    earlier.any(|commit| commit.entry.is_put())
}

fn have_two_nodes_applied_a_put<M>(_: &M, state: &State) -> bool {
    let Cluster { members, history, .. } = &*state.cluster;
    members.iter().filter(|member| member.digest != history.digest_at(0)).count() >= 2
}

fn has_acknowledged_put<M>(_: &M, state: &State) -> bool {
    !state.cluster.history.acknowledged_puts.is_empty()
}

/// Returns true if a put has an old timestamp. A leader reuses the log's last timestamp while no
/// majority of the clocks agrees.
fn has_fallback_timestamp<M>(_: &M, state: &State) -> bool {
    state.cluster.members.iter().flat_map(|member| &member.log).any(
        |entry| matches!(entry.content, Content::Put { timestamp, .. } if timestamp < CORRECT_TIME),
    )
}

/// Returns true if a former leader lacks the entry with which it started its term.
fn has_lost_own_entry<M>(_: &M, state: &State) -> bool {
    let Cluster { members, history, .. } = &*state.cluster;
    history.leaders.iter().any(|&(term, node)| {
        let member = &members[usize::from(node)];
        member.status.term == term && member.log.last().is_none_or(|entry| entry.term < term)
    })
}

fn has_unsynced_commit<M>(_: &M, state: &State) -> bool {
    state.cluster.members.iter().filter(|member| member.is_leader()).any(|leader| {
        let mut committed = leader.log.iter().filter(|entry| entry.index <= leader.status.commit);
        committed.any(|entry| !leader.durable.has(entry))
    })
}

fn has_sent_snapshot<M>(_: &M, state: &State) -> bool {
    state.network.iter().any(|message| message.envelope.is_snapshot())
}

fn has_repeated_put<M>(_: &M, state: &State) -> bool {
    let committed = state.cluster.history.committed.iter();
    committed.filter(|commit| commit.entry.is_put()).count() > state.cluster.counts.puts.into()
}
