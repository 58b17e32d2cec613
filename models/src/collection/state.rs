//! The state of the model: up to four replicas, the writes so far, and messages in transit.
//!
//! A *stamp* is the rank of a write in the timestamp order of all writes. Clocks differ, so a new write can
//! have any rank above the writes that its author has received. The stamps of all newer writes then shift up.
//!
//! **Invariant:** equivalent states have equal fields. Unused array slots contain defaults.

use super::bounds::{Bounds, DELAYED_MAX, LISTS_MAX, WRITES_MAX};
use super::types::{
    EpochSet, Incarnation, KeyState, MEMBERS_MAX, MemberList, MemberSet, Replica, Request,
    SenderState, Stamp, WriteSet,
};

/// Version number (epoch) of the member list with which the cluster starts.
pub(super) const INITIAL_EPOCH: u8 = 0;

/// The state of the modelled cluster. The model has a single key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    /// The replica of each cluster member, by the member's index.
    pub replicas: [Replica; MEMBERS_MAX],
    /// All versions of the member list so far. The index of a version is its *epoch*.
    pub lists: [MemberSet; LISTS_MAX],
    /// Version number (*epoch*) of the latest member list.
    pub epoch: u8,
    /// All writes so far, from the oldest to the newest.
    pub writes: [Option<Write>; WRITES_MAX],
    /// Members on whose clocks the model's only expiring value has expired.
    pub members_past_deadline: MemberSet,
    /// Messages that the modelled network has delayed. The model checker may deliver them at any
    /// later step.
    pub delayed_messages: [Option<Message>; DELAYED_MAX],
    /// The only snapshot in the cluster, if any. The member that took it can restart from it.
    pub snapshot: Option<Snapshot>,
    /// Timestamp of the newest fully replicated delete. No member may serve an older value again.
    ///
    /// A delete counts as fully replicated once all members have received it, or once any member
    /// has dropped its tombstone.
    pub fully_replicated_delete: Option<Stamp>,
    /// Number of writes and faults of each kind that the model checker may still try.
    pub remaining_budget: Bounds,
}

/// A put or a delete, with the member that accepted it from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Write {
    /// Index of the write's author, which is the member that accepted the write from a client.
    pub member: u8,
    /// Number of times that the author had lost its data when it made the write.
    pub incarnation: Incarnation,
    /// Whether the write is a put or a delete.
    pub kind: WriteKind,
    /// Versions (epochs) of the member list under which the author has sent this write.
    ///
    /// There can be several, because an author resends its writes after each membership change.
    pub epochs: EpochSet,
}

/// The kind of a write: a put or a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WriteKind {
    /// A put of a value that never expires.
    Put,
    /// A put of a value that expires at a deadline.
    ExpiringPut,
    /// A delete that a client has requested.
    Delete,
    /// A delete that a member makes by itself when a value expires.
    ///
    /// Only a deliberate bug makes this write.
    ExpiryDelete,
}

/// A message from one member of the modelled cluster to another.
///
/// If the network delays the message, it can arrive at any later time, more than once, or not at
/// all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Message {
    /// State of the sender at the time of sending.
    pub sender_state: SenderState,
    /// The request that this message answers, or None if the message is a broadcast to all members.
    pub answered_request: Option<Request>,
}

/// A snapshot of one member, from which the member can restart later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Snapshot {
    /// Index of the cluster member that took this snapshot.
    pub member: u8,
    /// Copy of the member's replica, made when the member took this snapshot.
    pub replica: Replica,
}

impl State {
    /// Returns a cluster before its first write.
    #[must_use]
    pub fn new(bounds: &Bounds) -> Self {
        let members = MemberSet::with_first_members(bounds.members);
        let mut replicas = [Replica::default(); MEMBERS_MAX];
        for member in members.iter() {
            let replica = &mut replicas[member];
            replica.list = MemberList { epoch: INITIAL_EPOCH, members };
            // In a running cluster, each member has already joined and copied its peers' state.
            if !bounds.is_new_cluster() {
                replica.has_joined = true;
                replica.exchanged_with = members;
            }
        }

        // `lists` holds every version (epoch) of the member list. So far, there is only the first.
        let mut lists = [MemberSet::default(); LISTS_MAX];
        lists[usize::from(INITIAL_EPOCH)] = members;

        Self {
            replicas,
            lists,
            epoch: INITIAL_EPOCH,
            writes: [None; WRITES_MAX],
            members_past_deadline: MemberSet::default(),
            delayed_messages: [None; DELAYED_MAX],
            snapshot: None,
            fully_replicated_delete: None,
            remaining_budget: *bounds,
        }
    }

    /// Returns the settings of this model check, such as the kinds of messages that members send.
    ///
    /// The limits for writes and faults in the result count only the remaining ones.
    pub(super) fn bounds(&self) -> &Bounds {
        &self.remaining_budget
    }

    /// Returns true if the model checker's budget allows one more delayed message.
    pub(super) fn may_delay_another_message(&self) -> bool {
        self.remaining_budget.delayed_messages > 0
    }

    /// Returns the latest member list.
    #[must_use]
    pub fn latest_list(&self) -> MemberList {
        self.list_of(self.epoch)
    }

    /// Returns the member list with the given epoch (version number).
    #[must_use]
    pub fn list_of(&self, epoch: u8) -> MemberList {
        MemberList { epoch, members: self.lists[usize::from(epoch)] }
    }

    /// Returns all members that the cluster has ever had, including removed ones.
    #[must_use]
    pub fn all_members(&self) -> MemberSet {
        MemberSet(self.lists.iter().fold(0, |bits, members| bits | members.0))
    }

    /// Returns the replicas of the current members, without removed members.
    pub fn current_replicas(&self) -> impl Iterator<Item = &Replica> {
        self.latest_list().members.iter().map(|member| &self.replicas[member])
    }

    /// Returns true if at least one current member has received a write, and has not lost it since.
    pub(super) fn is_known_to_any_member(&self, write: Stamp) -> bool {
        self.current_replicas().any(|replica| replica.has_received(write))
    }

    /// Returns how many times a member has restarted with data loss.
    pub(super) fn current_incarnation(&self, member: usize) -> Incarnation {
        self.replicas[member].incarnations[member]
    }

    /// Returns the write with the given stamp.
    #[must_use]
    pub fn write(&self, stamp: Stamp) -> Write {
        self.writes[stamp.index()].expect("each stamp belongs to a write")
    }

    /// Returns all writes with their timestamps, from the oldest to the newest.
    pub fn stamped_writes(&self) -> impl Iterator<Item = (Stamp, Write)> + '_ {
        let stamps = (1..).map(Stamp);
        stamps.zip(self.writes.iter().flatten().copied())
    }

    pub(super) fn writes_mut(&mut self) -> impl Iterator<Item = &mut Write> {
        self.writes.iter_mut().flatten()
    }

    /// Returns all writes that act as tombstones: every delete, and any put that has expired on all
    /// clocks.
    pub(super) fn tombstone_stamps(&self) -> impl Iterator<Item = Stamp> + '_ {
        self.stamped_writes().map(|(stamp, _)| stamp).filter(|stamp| self.is_tombstone(*stamp))
    }

    /// Returns every position in timestamp order that a member's next write could get.
    ///
    /// Clocks differ, so the new write may be older than writes that the member has not received
    /// yet.
    pub fn next_stamps(&self, member: usize) -> impl Iterator<Item = Stamp> + use<> {
        // A stamp is a rank in timestamp order, from 1. The write ranks above all received ones.
        let newest_received = self.replicas[member].received_writes.newest();
        let lowest_rank = newest_received.map_or(1, |Stamp(rank)| rank + 1);

        // At most, it ranks above all existing writes. If the history is full, the range is empty.
        let write_count = self.stamped_writes().count();
        let highest_rank = if write_count < WRITES_MAX { write_count + 1 } else { 0 };
        (lowest_rank..=u8::try_from(highest_rank).expect("the model has few writes")).map(Stamp)
    }

    /// Returns whether a stored write is live, expired or a tombstone from the given member's point of view.
    #[must_use]
    pub fn key_state(&self, member: usize, entry: Stamp) -> KeyState {
        if self.is_tombstone(entry) {
            return KeyState::Tombstone;
        }
        if self.is_expiring_put(entry) && self.members_past_deadline.contains(member) {
            return KeyState::Expired;
        }
        KeyState::Live
    }

    /// Returns true if a write is a put with a deadline.
    pub(super) fn is_expiring_put(&self, stamp: Stamp) -> bool {
        self.write(stamp).kind == WriteKind::ExpiringPut
    }

    /// Returns true if a write is a put that has expired on every member's clock.
    pub(super) fn has_expired_on_all_clocks(&self, write: Stamp) -> bool {
        self.is_expiring_put(write) && self.members_past_deadline == self.all_members()
    }

    /// Returns true if a write is a delete, or a put that has expired on every member's clock.
    #[must_use]
    pub fn is_tombstone(&self, stamp: Stamp) -> bool {
        match self.write(stamp).kind {
            WriteKind::Put => false,
            WriteKind::ExpiringPut => self.has_expired_on_all_clocks(stamp),
            WriteKind::Delete | WriteKind::ExpiryDelete => true,
        }
    }

    /// Inserts a write into the list of all writes, which is sorted by timestamp.
    ///
    /// `stamp` is the new write's position in the list, from 1. All newer writes move up by one
    /// position.
    pub fn insert_write(&mut self, stamp: Stamp, write: Write) {
        // Insert the write, moving the newer writes one slot to the right. The last slot is free.
        self.writes[stamp.index()..].rotate_right(1);
        self.writes[stamp.index()] = Some(write);

        // A stamp is a position in `writes`, so update the stamps of the moved writes everywhere.
        for replica in &mut self.replicas {
            replica.shift_stamps_from(stamp);
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.replica.shift_stamps_from(stamp);
        }
        for message in self.delayed_messages.iter_mut().flatten() {
            message.sender_state.shift_stamps_from(stamp);
        }
        if let Some(delete_stamp) = &mut self.fully_replicated_delete {
            *delete_stamp = delete_stamp.shifted_from(stamp);
        }
    }

    /// Clears irrelevant fields and sorts the delayed messages, so that equivalent states compare equal.
    pub fn normalize(&mut self) {
        // The model checker visits equal states only once, so clear whatever no longer matters.

        // A delete that once reached all members no longer matters if restarts with data loss have
        // since erased it from all of them.
        if self.fully_replicated_delete.is_some_and(|delete| !self.is_known_to_any_member(delete)) {
            self.fully_replicated_delete = None;
        }

        // The snapshot no longer matters once no member can restart from it.
        if self.remaining_budget.snapshot_restarts == 0 {
            self.snapshot = None;
        }

        // Delayed messages arrive in any order, so sort them, with the empty slots last.
        self.delayed_messages.sort_unstable_by_key(|message| (message.is_none(), *message));
    }
}

impl Write {
    /// Creates a write that the member `author` makes now.
    pub(super) fn new(author: &Replica, author_index: usize, kind: WriteKind) -> Self {
        Self {
            member: index_as_u8(author_index),
            incarnation: author.incarnations[author_index],
            kind,
            epochs: EpochSet::single(author.list.epoch),
        }
    }

    /// Returns the index of the member that accepted the write from a client.
    #[must_use]
    pub fn author(&self) -> usize {
        usize::from(self.member)
    }
}

impl Message {
    /// Returns true if the given member is a recipient of this message.
    pub(super) fn is_addressed_to(&self, member: usize) -> bool {
        // An answer goes only to the requester. Any other message goes to all peers of the sender.
        match self.answered_request {
            Some(request) => member == usize::from(request.member),
            None => member != self.sender_state.index(),
        }
    }
}

impl Request {
    /// Creates a member's request for the full state of a peer.
    pub(super) fn new(requester: &Replica, requester_index: usize) -> Self {
        Self {
            member: index_as_u8(requester_index),
            incarnation: requester.incarnations[requester_index],
            unjoined_peer_incarnations: requester.unjoined_peer_incarnations,
        }
    }
}

impl WriteKind {
    /// Returns true if a client has requested the write.
    #[must_use]
    pub fn is_by_client(self) -> bool {
        self != Self::ExpiryDelete
    }
}

impl Stamp {
    /// Returns the position of this write in timestamp order after a new write is inserted.
    ///
    /// For example, an insertion at position 2 turns 2 into 3, and leaves 1 unchanged.
    fn shifted_from(self, inserted_at: Self) -> Self {
        if self >= inserted_at { Self(self.0 + 1) } else { self }
    }
}

impl WriteSet {
    /// Returns this set of write positions after a new write is inserted into the timestamp order.
    ///
    /// For example, an insertion at position 2 turns {1, 2} into {1, 3}.
    fn shifted_from(self, inserted_at: Stamp) -> Self {
        // The set has one bit for each stamp, with the oldest stamp in the lowest bit.
        let older_mask = (1 << inserted_at.index()) - 1;
        let older_bits = self.0 & older_mask;
        let newer_bits = self.0 & !older_mask;
        Self(older_bits | (newer_bits << 1))
    }
}

impl Replica {
    /// Makes room for a new write in the timestamp order: adds 1 to each timestamp in this replica
    /// that is `inserted_at` or later.
    fn shift_stamps_from(&mut self, inserted_at: Stamp) {
        self.entry = self.entry.map(|stamp| stamp.shifted_from(inserted_at));
        self.received_writes = self.received_writes.shifted_from(inserted_at);
        self.reported_writes = self.reported_writes.map(|writes| writes.shifted_from(inserted_at));
    }
}

impl SenderState {
    /// Makes room for a new write in the timestamp order: adds 1 to each timestamp in this message
    /// that is `inserted_at` or later.
    fn shift_stamps_from(&mut self, inserted_at: Stamp) {
        self.entry = self.entry.map(|stamp| stamp.shifted_from(inserted_at));
        self.received_writes = self.received_writes.shifted_from(inserted_at);
        self.reported_writes = self.reported_writes.shifted_from(inserted_at);
    }
}

/// Converts a member index to a single byte, which keeps the stored states small.
#[must_use]
pub fn index_as_u8(index: usize) -> u8 {
    u8::try_from(index).expect("the model has few members")
}
