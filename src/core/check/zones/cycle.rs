//! Looks for calls that cannot be put into any order, because each must come before the next.
//!
//! The checks of single keys cannot find such a cycle if it contains calls that use several keys.
//! For example, one page shows a write to `a` but not a later write to `b`, and another page shows
//! the opposite.
//!
//! This module builds a precedence graph. Its nodes are the calls of the history and helper nodes,
//! which represent a time, or the start or end of a chain. An edge means that one node comes before
//! another in every valid order. A cycle is therefore a violation. The graph does not contain all
//! such edges, so the absence of a cycle proves nothing.
//!
//! The edges have two sources:
//! - **Time**: a call that returned before another one started comes first.
//! - **The state of a key**: the chains of a key, and the calls that found or left it absent, are
//!   *periods* that exclude each other.
//!
//! Helper nodes keep the number of edges at O(n log n).

use std::collections::BTreeSet;

use super::chains::{CallTimes, VersionChain, last_where};
use super::facts::Facts;
use super::graph::{CycleStep, Edge, EdgeReason, Graph, NodeId};
use super::key_facts::{CallIndex, KeyFacts};
use crate::core::check::violation::{CALLS_MAX, Violation};

/// Maximum number of direct edges into one [`KeyStatePeriod`] from others that overlap it in time.
///
/// The limit keeps the precedence graph small. Omitting edges cannot cause a false violation.
const OVERLAP_EDGES_MAX: usize = 64;

/// Checks that the ordering constraints from real time and from all keys together form no cycle.
pub(super) fn check(
    facts: &Facts<'_>,
    chains_by_key: &[Vec<VersionChain>],
) -> Result<(), Violation> {
    // Build a graph of the calls. An edge means that one call comes before another in every valid
    // order, by real time or by the state of a key. A cycle is therefore a contradiction.
    let mut builder = GraphBuilder::new(facts.calls().len());
    builder.add_real_time_edges(facts);
    for (key_index, (key, chains)) in facts.keys.iter().zip(chains_by_key).enumerate() {
        builder.add_key_edges(key_index, key, chains);
    }
    let graph = Graph::new(builder.call_count, builder.node_count, builder.edges);
    match graph.find_short_cycle() {
        Some(cycle) => Err(cycle_violation(facts, &cycle)),
        None => Ok(()),
    }
}

/// A period in which a key was in one state: absent, or at one of several consecutive versions.
struct KeyStatePeriod {
    /// The graph node that precedes all calls that saw the key in this state.
    entry_node: NodeId,
    /// The graph node that follows all calls that saw the key in this state.
    exit_node: NodeId,
    /// Earliest return time among the calls that saw the key in this state.
    first_return: u64,
    /// Latest start time among the calls that saw the key in this state.
    last_start: u64,
}

/// Builds a precedence graph: an edge means that one call must take effect before another.
struct GraphBuilder {
    call_count: u32,
    /// Number of graph nodes: one for each call, plus the helper nodes that bundle edges.
    node_count: u32,
    edges: Vec<Edge>,
}

impl GraphBuilder {
    fn new(call_count: usize) -> Self {
        let call_count = u32::try_from(call_count).expect("a history has fewer than 2^32 calls");
        Self { call_count, node_count: call_count, edges: Vec::new() }
    }

    fn add_helper_node(&mut self) -> NodeId {
        self.node_count += 1;
        self.node_count - 1
    }

    fn add_edge(&mut self, from: NodeId, to: NodeId, reason: EdgeReason) {
        if from != to {
            self.edges.push(Edge { from, to, reason });
        }
    }

    /// Adds graph edges that put each call before all calls that started after it returned.
    fn add_real_time_edges(&mut self, facts: &Facts<'_>) {
        let mut returns: Vec<(u64, CallIndex)> = Vec::new();
        for (index, call) in (0..).zip(facts.calls()) {
            if let Some(ended_at) = call.ended_at() {
                returns.push((ended_at, index));
            }
        }
        returns.sort_unstable();

        // An edge for each pair of calls would take quadratic space. Instead, build a timeline with
        // one node for each return time, and link each call to the time at which it returned.
        let mut timeline: Vec<(u64, NodeId)> = Vec::new();
        for simultaneous in returns.chunk_by(|(a, _), (b, _)| a == b) {
            let (return_time, _) = simultaneous[0];
            let node = self.add_helper_node();
            if let Some((_, previous)) = timeline.last() {
                self.add_edge(*previous, node, EdgeReason::RealTime);
            }
            for (_, index) in simultaneous {
                self.add_edge(*index, node, EdgeReason::RealTime);
            }
            timeline.push((return_time, node));
        }

        // Each call comes after the last point of the timeline before its start.
        for (index, call) in (0..).zip(facts.calls()) {
            if let Some((_, node)) = last_where(&timeline, |(time, _)| *time < call.called_at) {
                self.add_edge(*node, index, EdgeReason::RealTime);
            }
        }
    }

    /// Adds graph edges that order the calls on one key by the state in which they saw the key.
    fn add_key_edges(&mut self, key_index: usize, key: &KeyFacts<'_>, chains: &[VersionChain]) {
        let key_index = u32::try_from(key_index).expect("a history has fewer than 2^32 keys");
        let reason = EdgeReason::KeyState(key_index);

        // The key passes through one period for each chain of consecutive versions.
        let mut periods: Vec<KeyStatePeriod> = Vec::new();
        for chain in chains {
            periods.push(self.add_chain_edges(key, chain, reason));
        }

        // Each call that saw the key absent is a period of its own, unless a chain has the call.
        let mut writes_in_chains: BTreeSet<CallIndex> = BTreeSet::new();
        for version in &key.versions {
            writes_in_chains.extend(version.writer.into_iter().chain(version.removed_by));
        }
        for index in key.found_absent.iter().chain(&key.deletes) {
            if !writes_in_chains.contains(index) {
                let call = key.call(*index);
                periods.push(KeyStatePeriod {
                    entry_node: *index,
                    exit_node: *index,
                    first_return: call.latest_effect_time(),
                    last_start: call.called_at,
                });
            }
        }
        self.add_edges_between_periods(&mut periods, reason);
    }

    /// Adds graph edges that order the calls on consecutive versions of a key. Returns the period
    /// in which the key had these versions.
    fn add_chain_edges(
        &mut self,
        key: &KeyFacts<'_>,
        chain: &VersionChain,
        reason: EdgeReason,
    ) -> KeyStatePeriod {
        // Build the path: put of v1 -> reads of v1 -> put of v2 -> reads of v2 -> … -> delete.
        let entry_node = self.add_helper_node();
        let mut path_end = entry_node;
        for version_index in &chain.versions {
            // If the writer is not known, a placeholder node stands in for it.
            let version = &key.versions[*version_index];
            let put = version.writer.unwrap_or_else(|| self.add_helper_node());
            self.add_edge(path_end, put, reason);

            // The reads can be in any order. The write that removed the version comes after them.
            let after_reads = self.add_helper_node();
            self.add_edge(put, after_reads, reason);
            for observer in &version.observers {
                if version.removed_by != Some(*observer) {
                    self.add_edge(put, *observer, reason);
                    self.add_edge(*observer, after_reads, reason);
                }
            }
            path_end = after_reads;

            // A version that was removed but has no successor was deleted.
            if let Some(delete) = version.removed_by
                && version.successor.is_none()
            {
                self.add_edge(path_end, delete, reason);
                path_end = delete;
            }
        }
        let CallTimes { first_return, last_start, .. } = chain.times;
        KeyStatePeriod { entry_node, exit_node: path_end, first_return, last_start }
    }

    /// Adds graph edges that order the states of one key. State A precedes state B if a call that
    /// saw A returned before a call that saw B started.
    fn add_edges_between_periods(&mut self, periods: &mut [KeyStatePeriod], reason: EdgeReason) {
        periods.sort_by_key(|period| period.first_return);

        // Avoid an edge for each pair of periods: `prefix_nodes[i]` follows all of `periods[..=i]`.
        let mut prefix_nodes: Vec<NodeId> = Vec::with_capacity(periods.len());
        for period in &*periods {
            let node = self.add_helper_node();
            if let Some(previous) = prefix_nodes.last() {
                self.add_edge(*previous, node, reason);
            }
            self.add_edge(period.exit_node, node, reason);
            prefix_nodes.push(node);
        }

        for (index, period) in periods.iter().enumerate() {
            // A period follows each period with a call that returned before its own last start.
            let predecessor_count =
                periods.partition_point(|other| other.first_return < period.last_start);

            // One prefix node covers all predecessors at lower indexes.
            let covered_count = predecessor_count.min(index);
            if let Some(prefix_node) = prefix_nodes[..covered_count].last() {
                self.add_edge(*prefix_node, period.entry_node, reason);
            }

            // Predecessors at higher indexes need direct edges: their prefixes include this period.
            let remaining = periods[..predecessor_count].iter().skip(index + 1);
            for predecessor in remaining.take(OVERLAP_EDGES_MAX) {
                self.add_edge(predecessor.exit_node, period.entry_node, reason);
            }
        }
    }
}

/// Returns the violation for calls that must each come before the next, in a cycle.
fn cycle_violation(facts: &Facts<'_>, cycle: &[CycleStep]) -> Violation {
    // In a cycle, each call must come before the next one, and the last call before the first.
    let mut reasons = Vec::new();
    for (index, step) in cycle.iter().enumerate().take(CALLS_MAX) {
        let next_step = &cycle[(index + 1) % cycle.len()];
        let reason = match step.reason {
            EdgeReason::RealTime => "it returned before the other started".to_owned(),
            EdgeReason::KeyState(key) => {
                format!("by the state of {:?}", facts.keys[key as usize].key)
            }
        };
        let id = facts.call(step.call).id;
        let next_id = facts.call(next_step.call).id;
        reasons.push(format!("call {id} before call {next_id} ({reason})"));
    }
    if cycle.len() > CALLS_MAX {
        reasons.push("and so on, back to the first".to_owned());
    }

    let explanation = format!("no order of these calls is possible: {}", reasons.join("; "));
    Violation::new(explanation, cycle.iter().map(|step| facts.call(step.call)))
}
