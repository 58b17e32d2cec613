//! Symmetry reduction.
//!
//! All members follow the same rules, so states that differ only in the ids (indexes) of their members are
//! equivalent. The model checker visits only the smallest of these states, the *canonical* one.

use super::state::{Message, State, index_as_u8};
use super::types::{MEMBERS_MAX, MemberList, MemberSet, Replica};

/// A permutation of the member ids: member `m` becomes member `permutation[m]`.
type Permutation = [usize; MEMBERS_MAX];

impl State {
    /// Returns the canonical form of this state, which is the same for every permutation of the member ids.
    #[must_use]
    pub fn canonical(&self) -> Self {
        // The canonical form is the smallest state among all permutations of the member ids.
        let member_count = self.all_members().iter().count();
        let mut smallest = self.clone();
        for permutation in non_identity_permutations(member_count) {
            smallest = smallest.min(self.permuted(permutation));
        }
        smallest
    }

    /// Returns a copy of this state in which each member id `m` is replaced by `permutation[m]`.
    #[must_use]
    pub fn permuted(&self, permutation: &Permutation) -> Self {
        let mut state = self.clone();

        // Renumber the members inside each replica, then move each replica to its new index.
        let renumbered_replicas = self.replicas.map(|replica| replica.permuted(permutation));
        state.replicas = permute_array(&renumbered_replicas, permutation);

        // Renumber the members in each version of the member list.
        state.lists = self.lists.map(|members| members.permuted(permutation));

        // Renumber the members in all other fields.
        state.members_past_deadline = self.members_past_deadline.permuted(permutation);
        if let Some(snapshot) = &mut state.snapshot {
            snapshot.member = permute_id(snapshot.member, permutation);
            snapshot.replica = snapshot.replica.permuted(permutation);
        }
        for write in state.writes_mut() {
            write.member = permute_id(write.member, permutation);
        }
        for message in state.delayed_messages.iter_mut().flatten() {
            message.permute(permutation);
        }

        // Renumbering can change the sort order of the delayed messages, so sort them again.
        state.normalize();
        state
    }
}

impl Replica {
    /// Returns a copy of this replica in which each member id `m` is replaced by `permutation[m]`.
    fn permuted(&self, permutation: &Permutation) -> Self {
        Self {
            // These arrays hold one value per member. Move each value to its member's new id.
            incarnations: permute_array(&self.incarnations, permutation),
            unjoined_peer_incarnations: permute_array(
                &self.unjoined_peer_incarnations,
                permutation,
            ),
            reported_writes: permute_array(&self.reported_writes, permutation),

            // These fields hold sets of member ids, so we replace each id.
            exchanged_with: self.exchanged_with.permuted(permutation),
            confirmed_unjoined_peers: self.confirmed_unjoined_peers.permuted(permutation),
            list: MemberList { members: self.list.members.permuted(permutation), ..self.list },

            // The remaining fields contain no member ids.
            ..*self
        }
    }
}

impl Message {
    /// Replaces each member id `m` in this message by `permutation[m]`.
    fn permute(&mut self, permutation: &Permutation) {
        self.sender_state.member = permute_id(self.sender_state.member, permutation);
        self.sender_state.incarnations =
            permute_array(&self.sender_state.incarnations, permutation);
        if let Some(request) = &mut self.answered_request {
            request.member = permute_id(request.member, permutation);
            request.unjoined_peer_incarnations =
                permute_array(&request.unjoined_peer_incarnations, permutation);
        }
    }
}

impl MemberSet {
    /// Returns a copy of this set in which each member id `m` is replaced by `permutation[m]`.
    fn permuted(self, permutation: &Permutation) -> Self {
        let mut permuted = Self::default();
        for member in self.iter() {
            permuted.insert(permutation[member]);
        }
        permuted
    }
}

/// Returns a reordered copy of an array: `values[m]` moves to index `permutation[m]`.
///
/// For example, the permutation `[1, 2, 0, 3]` turns `[a, b, c, d]` into `[c, a, b, d]`.
fn permute_array<T: Copy>(
    values: &[T; MEMBERS_MAX],
    permutation: &Permutation,
) -> [T; MEMBERS_MAX] {
    let mut permuted = *values;
    for (value, new_index) in values.iter().zip(permutation) {
        permuted[*new_index] = *value;
    }
    permuted
}

fn permute_id(member: u8, permutation: &Permutation) -> u8 {
    index_as_u8(permutation[usize::from(member)])
}

/// Returns all permutations of the first `member_count` member ids, except the identity.
fn non_identity_permutations(member_count: usize) -> &'static [Permutation] {
    // The table starts with the identity, and its first n! rows permute only the first n ids.
    let factorial: usize = (1..=member_count).product();
    &PERMUTATIONS[1..factorial]
}

/// All permutations of four member ids.
///
/// Smaller clusters use only the start of the table: the first 2 rows permute the ids 0 and 1, and
/// the first 6 rows permute the ids 0 to 2.
const PERMUTATIONS: &[Permutation] = &[
    [0, 1, 2, 3],
    [1, 0, 2, 3],
    [0, 2, 1, 3],
    [1, 2, 0, 3],
    [2, 0, 1, 3],
    [2, 1, 0, 3],
    [0, 1, 3, 2],
    [0, 2, 3, 1],
    [0, 3, 1, 2],
    [0, 3, 2, 1],
    [1, 0, 3, 2],
    [1, 2, 3, 0],
    [1, 3, 0, 2],
    [1, 3, 2, 0],
    [2, 0, 3, 1],
    [2, 1, 3, 0],
    [2, 3, 0, 1],
    [2, 3, 1, 0],
    [3, 0, 1, 2],
    [3, 0, 2, 1],
    [3, 1, 0, 2],
    [3, 1, 2, 0],
    [3, 2, 0, 1],
    [3, 2, 1, 0],
];
