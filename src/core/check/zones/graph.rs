//! A precedence graph of calls, and the search for a short cycle in it.
//!
//! The first nodes are the calls of a history. All other nodes are *helper nodes*, which only
//! bundle edges. The search finds the strongly connected components, and then looks within them for
//! the cycle with the fewest calls.

use std::collections::VecDeque;

/// Maximum number of graph nodes from which to search for a cycle. The shortest result is reported.
const SEARCH_STARTS_MAX: usize = 64;

/// The id of a graph node. The node of a call has the call's index in the history as its id.
pub(super) type NodeId = u32;

/// The reason why one call must take effect before another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EdgeReason {
    /// One call returned before the other started.
    RealTime,
    /// The calls saw successive states of the key with this index.
    KeyState(u32),
}

/// An ordering constraint: `from` must take effect before `to`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Edge {
    pub from: NodeId,
    pub to: NodeId,
    pub reason: EdgeReason,
}

/// One call in a cycle of ordering constraints, and the reason why it precedes the next call.
pub(super) struct CycleStep {
    pub call: NodeId,
    pub reason: EdgeReason,
}

/// A directed graph in compressed sparse row form.
pub(super) struct Graph {
    /// Number of client calls. Graph nodes with a lower id represent these calls.
    call_count: u32,
    node_count: usize,
    /// The edges that start at node `n` are `edges[edge_offsets[n]..edge_offsets[n + 1]]`.
    edge_offsets: Vec<usize>,
    /// All edges, sorted by the node at which they start.
    edges: Vec<Edge>,
}

impl Graph {
    pub fn new(call_count: u32, node_count: u32, mut edges: Vec<Edge>) -> Self {
        let node_count = node_count as usize;
        edges.sort_unstable();
        edges.dedup_by_key(|edge| (edge.from, edge.to));

        // Count the edges of each node, and turn the counts into offsets with a prefix sum.
        let mut edge_offsets = vec![0; node_count + 1];
        for edge in &edges {
            edge_offsets[edge.from as usize + 1] += 1;
        }
        for node in 1..edge_offsets.len() {
            edge_offsets[node] += edge_offsets[node - 1];
        }
        Self { call_count, node_count, edge_offsets, edges }
    }

    /// Returns true if a graph node represents a client call.
    const fn is_call(&self, node: NodeId) -> bool {
        node < self.call_count
    }

    /// Returns the edges that start at a node.
    fn outgoing_edges(&self, node: NodeId) -> &[Edge] {
        let node = node as usize;
        &self.edges[self.edge_offsets[node]..self.edge_offsets[node + 1]]
    }

    /// Returns the client calls on a short cycle of the graph, or None if the graph has no cycle.
    pub fn find_short_cycle(&self) -> Option<Vec<CycleStep>> {
        // A node is on a cycle exactly if its strongly connected component contains other nodes.
        let component_ids = TarjanSearch::component_ids(self);
        let mut component_sizes = vec![0_u32; self.node_count];
        for id in &component_ids {
            component_sizes[*id as usize] += 1;
        }
        let is_on_cycle = |node: &NodeId| {
            let component_id = component_ids[*node as usize];
            component_sizes[component_id as usize] > 1
        };

        // A short cycle is easier to understand, so compare the cycles through several calls.
        let starts = (0..self.call_count).filter(is_on_cycle).take(SEARCH_STARTS_MAX);
        starts.filter_map(|start| self.cycle_through(start, &component_ids)).min_by_key(Vec::len)
    }

    /// Returns a cycle through `start` with as few calls as possible, or None if no cycle exists.
    fn cycle_through(&self, start: NodeId, component_ids: &[u32]) -> Option<Vec<CycleStep>> {
        // Search breadth first for a path from the call back to itself. `reached_by` contains the
        // edge that led the search to each node.
        let mut reached_by: Vec<Option<Edge>> = vec![None; self.node_count];
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for edge in self.outgoing_edges(node) {
                if edge.to == start {
                    return Some(self.trace_cycle_back(*edge, &reached_by));
                }

                // All nodes of a cycle are in the same strongly connected component.
                let is_in_component =
                    component_ids[edge.to as usize] == component_ids[start as usize];
                if !is_in_component || reached_by[edge.to as usize].is_some() {
                    continue;
                }
                reached_by[edge.to as usize] = Some(*edge);

                // Only calls count towards the length, so visit all other nodes first (0-1 BFS).
                if self.is_call(edge.to) {
                    queue.push_back(edge.to);
                } else {
                    queue.push_front(edge.to);
                }
            }
        }
        None
    }

    /// Reconstructs the cycle that a breadth-first search has found, and returns its calls.
    ///
    /// `closing_edge` leads back to the call at which the search started. `reached_by` contains the
    /// edge that led the search to each node.
    fn trace_cycle_back(&self, closing_edge: Edge, reached_by: &[Option<Edge>]) -> Vec<CycleStep> {
        // Walk backwards from the closing edge to the start. Keep only the nodes that are calls.
        let start = closing_edge.to;
        let mut edge = closing_edge;
        let mut steps = Vec::new();
        loop {
            if self.is_call(edge.from) {
                steps.push(CycleStep { call: edge.from, reason: edge.reason });
            }
            if edge.from == start {
                break;
            }
            edge = reached_by[edge.from as usize].expect("the search reached this node");
        }
        steps.reverse();
        steps
    }
}

/// Tarjan's algorithm for strongly connected components. Two nodes are in the same component if
/// each can be reached from the other.
///
/// The search is not recursive, because a path can have millions of nodes.
struct TarjanSearch<'a> {
    graph: &'a Graph,
    visited_count: u32,
    /// Number of each node in depth-first order, starting at 1, or [`Self::UNVISITED`].
    visit_numbers: Vec<u32>,
    /// Tarjan's low-link value of each node: the lowest visit number that it reaches on the stack.
    low_links: Vec<u32>,
    /// Visited nodes that have no component yet.
    stack: Vec<NodeId>,
    /// Id of each node's strongly connected component, or [`Self::UNASSIGNED`].
    component_ids: Vec<u32>,
    next_component_id: u32,
}

impl<'a> TarjanSearch<'a> {
    const UNVISITED: u32 = 0;
    const UNASSIGNED: u32 = u32::MAX;

    /// Returns the id of each node's strongly connected component.
    fn component_ids(graph: &'a Graph) -> Vec<u32> {
        let mut search = Self {
            graph,
            visited_count: 0,
            visit_numbers: vec![Self::UNVISITED; graph.node_count],
            low_links: vec![0; graph.node_count],
            stack: Vec::new(),
            component_ids: vec![Self::UNASSIGNED; graph.node_count],
            next_component_id: 0,
        };
        for root in 0..graph.node_count {
            if search.visit_numbers[root] == Self::UNVISITED {
                search.visit_all_from(root as NodeId);
            }
        }
        search.component_ids
    }

    /// Visits all nodes that can be reached from a root, depth first.
    fn visit_all_from(&mut self, root: NodeId) {
        self.enter(root);

        // The path replaces the call stack: each node has the index of its next edge to follow.
        let mut path: Vec<(NodeId, usize)> = vec![(root, 0)];
        while let Some((node, next_edge)) = path.last_mut() {
            let node = *node;
            if let Some(edge) = self.graph.outgoing_edges(node).get(*next_edge) {
                *next_edge += 1;
                let target = edge.to as usize;
                if self.visit_numbers[target] == Self::UNVISITED {
                    self.enter(edge.to);
                    path.push((edge.to, 0));
                } else if self.component_ids[target] == Self::UNASSIGNED {
                    self.lower_low_link(node, self.visit_numbers[target]);
                }
                continue;
            }

            // All edges are done. A node that reaches no earlier node is the root of a component.
            path.pop();
            if self.low_links[node as usize] == self.visit_numbers[node as usize] {
                self.pop_component(node);
            }
            if let Some((parent, _)) = path.last() {
                self.lower_low_link(*parent, self.low_links[node as usize]);
            }
        }
    }

    /// Visits a node for the first time.
    fn enter(&mut self, node: NodeId) {
        self.visited_count += 1;
        self.visit_numbers[node as usize] = self.visited_count;
        self.low_links[node as usize] = self.visited_count;
        self.stack.push(node);
    }

    fn lower_low_link(&mut self, node: NodeId, visit_number: u32) {
        let low_link = &mut self.low_links[node as usize];
        *low_link = visit_number.min(*low_link);
    }

    /// Pops the stack down to `root`. The popped nodes form one strongly connected component.
    fn pop_component(&mut self, root: NodeId) {
        while let Some(node) = self.stack.pop() {
            self.component_ids[node as usize] = self.next_component_id;
            if node == root {
                break;
            }
        }
        self.next_component_id += 1;
    }
}
