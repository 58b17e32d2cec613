//! Types of the rules for dropping tombstones: writes, member lists, and the state of a member.
//!
//! Sets are stored as bits of a number, because the model checker keeps millions of states in memory.

/// Maximum number of members that the modelled cluster ever has, including removed ones.
pub const MEMBERS_MAX: usize = 4;

/// Identifies a write by its rank in timestamp order. The oldest write has stamp 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u8);

/// A set of writes, stored as one bit for each write. The lowest bit is the oldest write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteSet(pub u8);

/// A set of members. Bit `n` stands for the member with index `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberSet(pub u8);

/// One version of the list of cluster members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberList {
    /// Version of the member list, which increases with each membership change.
    pub epoch: u8,
    /// Members in this version of the list. A removed member never returns.
    pub members: MemberSet,
}

/// A set of epochs (versions of the member list). Bit `n` stands for epoch `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EpochSet(pub u8);

/// Number of times that a member has restarted with data loss.
///
/// Messages carry this number, so that receivers can reject those sent before the last data loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u8);

/// For each peer that has reported that it has not joined the cluster yet, the number of its data
/// losses at that time. All other members have None.
pub type UnjoinedMembers = [Option<Incarnation>; MEMBERS_MAX];

/// One member of the modelled cluster: its data, and what it knows about its peers.
///
/// To keep model checking fast, the cluster stores only one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica {
    /// Timestamp of the put or delete that the replica stores for the model's only key.
    ///
    /// None before the first write, and after the replica has dropped a tombstone.
    pub entry: Option<Stamp>,
    /// All writes that the replica has received, including those that newer writes have replaced.
    pub received_writes: WriteSet,
    /// Number of times that each member has lost its data, as far as this member knows.
    pub incarnations: [Incarnation; MEMBERS_MAX],
    /// True if the member has joined the cluster and serves clients.
    ///
    /// After a data loss, a member must copy the state of a peer before it joins again.
    pub has_joined: bool,
    /// Peers whose full state this member has copied since its last data loss.
    pub exchanged_with: MemberSet,
    /// Peers that have reported that they have not joined the cluster yet, each with the number of
    /// its data losses at that time.
    ///
    /// Cleared when this member joins.
    pub unjoined_peer_incarnations: UnjoinedMembers,
    /// Peers that have confirmed that they still have not joined the cluster.
    ///
    /// A response counts as a confirmation only if all other peers had responded before the
    /// request. Once every peer has confirmed, the cluster is new and has no data to copy.
    pub confirmed_unjoined_peers: MemberSet,
    /// Latest member list that this member knows.
    pub list: MemberList,
    /// For each peer, the writes that the peer has reported receiving.
    ///
    /// A peer's set is cleared when this member learns that the peer has lost its data.
    pub reported_writes: [WriteSet; MEMBERS_MAX],
}

/// A copy of a member's state at the time when it sends a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SenderState {
    /// Index of the sender.
    pub member: u8,
    /// Version of the member list that the sender uses.
    pub epoch: u8,
    /// Timestamp of the put or delete that the sender stores for the model's only key, if any.
    pub entry: Option<Stamp>,
    /// All writes that the sender has received, including those that newer writes have replaced.
    pub received_writes: WriteSet,
    /// The writes that the sender acknowledges to its peers.
    ///
    /// Equal to `received_writes`, unless a deliberate bug leaves some of them out.
    pub reported_writes: WriteSet,
    /// Number of times that each member has lost its data, as far as the sender knows.
    pub incarnations: [Incarnation; MEMBERS_MAX],
    /// True if the sender had joined the cluster at the time of sending.
    pub has_joined: bool,
    /// True if the sender has copied the full state of every peer since its last data loss.
    pub has_exchanged_with_all: bool,
}

/// A member's request for the full state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// Index of the member that asks a peer for its full state.
    pub member: u8,
    /// Number of times that the requesting member had lost its data when it sent the request.
    ///
    /// After a further data loss, the member can tell by this number that the response is outdated.
    pub incarnation: Incarnation,
    /// Peers that the requesting member knew to be still joining the cluster when it sent the
    /// request, each with the number of its data losses.
    pub unjoined_peer_incarnations: UnjoinedMembers,
}

/// Whether a key is live, expired or deleted, from one member's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key has a value that clients can read.
    Live,
    /// This member's clock has passed the value's expiry time, but other members' clocks may not
    /// have.
    Expired,
    /// The key was deleted, or its value has expired by the clocks of all members.
    Tombstone,
}

/// Kind of a message, which determines what it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Payload {
    /// A message that pushes a single write to a peer.
    Push,
    /// A message that contains the sender's full state.
    Sync,
    /// A message that lists all writes that the sender has received, without their values.
    Digest,
}

impl Replica {
    /// Returns true if the member has received the given write.
    #[must_use]
    pub fn has_received(&self, write: Stamp) -> bool {
        self.received_writes.contains(write)
    }

    /// Adds `writes` to the set of writes that this replica has received.
    pub fn mark_received(&mut self, writes: WriteSet) {
        self.received_writes = self.received_writes.union(writes);
    }

    /// Returns true if `member` is on the member list that this replica uses.
    pub(super) fn has_on_member_list(&self, member: usize) -> bool {
        self.list.members.contains(member)
    }

    /// Restores the stored entry, the set of received writes and the members' incarnation numbers
    /// from a snapshot.
    pub(super) fn restore_from(&mut self, snapshot: &Self) {
        self.entry = snapshot.entry;
        self.mark_received(snapshot.received_writes);
        self.incarnations = snapshot.incarnations;
    }

    /// Forgets which writes the peers have reported as received.
    pub(super) fn forget_reported_writes(&mut self) {
        self.reported_writes = Default::default();
    }

    /// Forgets which peers have reported that they have not joined the cluster yet.
    pub(super) fn forget_unjoined_peers(&mut self) {
        self.unjoined_peer_incarnations = Default::default();
        self.confirmed_unjoined_peers = MemberSet::default();
    }
}

impl SenderState {
    /// Returns the index of the member that sent the message.
    #[must_use]
    pub fn index(&self) -> usize {
        usize::from(self.member)
    }

    /// Returns how many times the sender had lost its data when it sent the message.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnations[self.index()]
    }
}

impl Stamp {
    /// Returns the zero-based position of this write in timestamp order.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0) - 1
    }

    /// Returns the bit that stands for this write in a [`WriteSet`]. For example, the third oldest
    /// write has the mask `0b100`.
    fn bit_mask(self) -> u8 {
        1 << self.index()
    }
}

impl WriteSet {
    /// Maximum number of writes in a set. The set is a single byte, with one bit for each write.
    const CAPACITY: u8 = 8;

    /// Creates a set with all writes from the oldest one up to and including `newest`.
    #[must_use]
    pub fn up_to(Stamp(newest): Stamp) -> Self {
        // Set the lowest `newest` bits.
        Self(u8::MAX >> (Self::CAPACITY - newest))
    }

    /// Creates a set with a single write.
    #[must_use]
    pub fn single(stamp: Stamp) -> Self {
        Self(stamp.bit_mask())
    }

    /// Returns true if the set contains the write with the given stamp.
    #[must_use]
    pub fn contains(self, stamp: Stamp) -> bool {
        self.0 & stamp.bit_mask() != 0
    }

    /// Adds the write with the given stamp to the set.
    pub fn insert(&mut self, stamp: Stamp) {
        self.0 |= stamp.bit_mask();
    }

    /// Returns the writes that are in at least one of two sets.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the writes that are in both sets.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns the writes of this set that are not in the other one.
    #[must_use]
    pub fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns true if the other set contains all writes of this one.
    #[must_use]
    pub fn is_subset_of(self, other: Self) -> bool {
        self.difference(other).is_empty()
    }

    /// Returns true if the set contains no writes.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the writes in the set, from the oldest to the newest.
    pub fn iter(self) -> impl Iterator<Item = Stamp> + use<> {
        (1..=Self::CAPACITY).map(Stamp).filter(move |stamp| self.contains(*stamp))
    }

    /// Returns the newest write in the set, or None if the set is empty.
    #[must_use]
    pub fn newest(self) -> Option<Stamp> {
        // The set is a bit mask in which bit 0 stands for stamp 1, the oldest write.
        let highest_bit = self.0.checked_ilog2()?;
        Some(Stamp(u8::try_from(highest_bit + 1).expect("a set has at most eight bits")))
    }
}

impl MemberSet {
    /// Creates a set of the cluster members with the indexes `0..count`.
    #[must_use]
    pub fn with_first_members(count: u8) -> Self {
        Self((1 << count) - 1)
    }

    /// Returns the indexes of all members in the set.
    pub fn iter(self) -> impl Iterator<Item = usize> + use<> {
        (0..MEMBERS_MAX).filter(move |member| self.contains(*member))
    }

    /// Returns true if the set contains the given member.
    #[must_use]
    pub fn contains(self, member: usize) -> bool {
        self.0 >> member & 1 == 1
    }

    /// Adds a member to the set.
    pub fn insert(&mut self, member: usize) {
        self.0 |= 1 << member;
    }

    /// Removes a member from the set.
    pub fn remove(&mut self, member: usize) {
        self.0 &= !(1 << member);
    }

    /// Returns the members that are in both sets.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl EpochSet {
    /// Creates a set with one epoch (version of the member list).
    #[must_use]
    pub fn single(epoch: u8) -> Self {
        Self(1 << epoch)
    }

    /// Returns true if the set contains the given epoch.
    #[must_use]
    pub fn contains(self, epoch: u8) -> bool {
        self.0 >> epoch & 1 == 1
    }

    /// Adds an epoch to the set.
    pub fn insert(&mut self, epoch: u8) {
        self.0 |= 1 << epoch;
    }
}

impl Incarnation {
    /// Returns the incarnation that follows this one. A member begins a new incarnation each time
    /// it loses its data.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
