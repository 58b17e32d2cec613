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

/// The members of the cluster, as the cluster has agreed on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberList {
    /// Version of the member list, which increases with each membership change.
    pub epoch: u8,
    /// The members that belong to the cluster according to this list. A removed member never
    /// returns.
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

/// The peers that have answered "I have not joined the cluster yet", indexed by member.
///
/// Each answer is stored as the peer's incarnation (how often it had lost its data). None means
/// that the peer has given no such answer.
pub type UnjoinedMembers = [Option<Incarnation>; MEMBERS_MAX];

/// One member of the modelled cluster: its data, and what it knows about its peers.
///
/// To keep model checking fast, the cluster stores only one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica {
    /// Id (`Stamp`) of the write that this replica stores for the model's only key.
    ///
    /// None if the key was never written, or if its tombstone was garbage-collected.
    pub entry: Option<Stamp>,
    /// The member's coverage: the ids of all writes that it has received, including overwritten
    /// ones.
    pub coverage: WriteSet,
    /// Number of times that each member has lost its data, as far as this member knows.
    pub incarnations: [Incarnation; MEMBERS_MAX],
    /// True if the member has joined the cluster and serves clients.
    ///
    /// After a data loss, a member must copy the state of a peer before it joins again.
    pub has_joined: bool,
    /// Peers with which this member has completed an exchange, that is, copied their full state.
    ///
    /// The set starts over when this member loses its data.
    pub exchanged_with: MemberSet,
    /// For each peer that has answered "I have not joined the cluster yet", its incarnation (how
    /// often it had lost its data).
    ///
    /// Empty once this member has joined.
    pub unjoined_peer_incarnations: UnjoinedMembers,
    /// Peers that still had not joined the cluster when this member asked them after all other
    /// peers.
    ///
    /// A first answer is not enough, because a peer can join right afterwards. Once all peers are
    /// in this set, the cluster must be new, and has no data to copy.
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
    /// The sender's epoch, which is the version number of the member list that it uses.
    pub epoch: u8,
    /// Id (`Stamp`) of the write that the message's sender stores for the model's only key, if any.
    pub entry: Option<Stamp>,
    /// The sender's coverage: the ids of all writes that it has received, including overwritten
    /// ones.
    pub coverage: WriteSet,
    /// The writes that the message's sender reports having received.
    pub reported_writes: WriteSet,
    /// Each member's incarnation (how often it has lost its data), as far as the message's sender
    /// knows.
    pub incarnations: [Incarnation; MEMBERS_MAX],
    /// True if the sender had joined the cluster at the time of sending.
    pub has_joined: bool,
    /// True if the sender had completed an exchange (a copy of the full state) with every peer
    /// before it sent this message.
    pub has_exchanged_with_all: bool,
}

/// A member's request for the full state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// Index of the member that asks a peer for its full state.
    pub member: u8,
    /// The requester's incarnation (how often it had lost its data) when it sent this request.
    ///
    /// If the requester loses its data again, this number shows that the answer is outdated.
    pub incarnation: Incarnation,
    /// The answers "I have not joined the cluster yet" that the requester had collected before this
    /// request.
    ///
    /// Each answer is stored as the peer's incarnation (how often the peer had lost its data).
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
    /// A message that lists the ids of all writes that the sender has received. Despite its name,
    /// it is not a hash.
    Digest,
}

impl Replica {
    /// Returns the version number of the member list that this member uses.
    pub(super) fn membership_epoch(&self) -> u8 {
        self.list.epoch
    }

    pub(super) fn member_list(&self) -> MemberList {
        self.list
    }

    /// Returns all writes that the member has received, including overwritten ones.
    #[must_use]
    pub fn received_writes(&self) -> WriteSet {
        self.coverage
    }

    /// Returns the id (`Stamp`) of the put or delete that this replica stores. The model has only
    /// one key.
    pub(super) fn stored_write(&self) -> Option<Stamp> {
        self.entry
    }

    /// Sets which write this replica stores for the model's only key. A `Stamp` is the id of a
    /// write.
    pub(super) fn set_stored_write(&mut self, write: Option<Stamp>) {
        self.entry = write;
    }

    /// Returns true if the member has received the given write.
    #[must_use]
    pub fn has_received(&self, write: Stamp) -> bool {
        self.received_writes().contains(write)
    }

    /// Marks the given writes as received, by adding them to this replica's set of received writes
    /// (`coverage`).
    pub fn mark_received(&mut self, writes: WriteSet) {
        self.coverage = self.received_writes().union(writes);
    }

    /// Returns true if `member` is on the member list that this replica uses.
    pub(super) fn has_on_member_list(&self, member: usize) -> bool {
        self.list.members.contains(member)
    }

    /// Returns how many times `member` has lost its data (its `Incarnation`), as far as this
    /// replica knows.
    pub(super) fn data_loss_count(&self, member: usize) -> Incarnation {
        self.incarnations[member]
    }

    pub(super) fn set_data_loss_count(&mut self, member: usize, count: Incarnation) {
        self.incarnations[member] = count;
    }

    /// Restores this replica from a snapshot: the stored write, the ids of all received writes, and
    /// how often each member has lost its data.
    pub(super) fn restore_from(&mut self, snapshot: &Self) {
        self.set_stored_write(snapshot.stored_write());
        self.mark_received(snapshot.received_writes());
        self.incarnations = snapshot.incarnations;
    }

    /// Returns the peers whose full state this member has copied in an exchange.
    ///
    /// The set starts over when this member restarts with data loss.
    pub(super) fn peers_copied_from(&self) -> MemberSet {
        self.exchanged_with
    }

    /// Sets from which peers this member has copied the full state.
    pub(super) fn set_peers_copied_from(&mut self, peers: MemberSet) {
        self.exchanged_with = peers;
    }

    /// Records that this member has copied the full state of `peer`.
    pub(super) fn record_state_copied_from(&mut self, peer: usize) {
        self.exchanged_with.insert(peer);
    }

    /// Returns the writes that `peer` has received, according to its reports to this member.
    pub(super) fn writes_reported_by(&self, peer: usize) -> WriteSet {
        self.reported_writes[peer]
    }

    /// Forgets which writes the peers have reported as received.
    pub(super) fn forget_writes_reported_by_peers(&mut self) {
        self.reported_writes = Default::default();
    }

    /// Returns true if `peer` has answered this member with "I have not joined the cluster yet".
    pub(super) fn has_peer_answered_not_joined(&self, peer: usize) -> bool {
        self.unjoined_peer_incarnations[peer].is_some()
    }

    /// Returns true if this member's record of peers has changed since it sent `request`. The
    /// record lists each peer that has answered "I have not joined the cluster yet".
    pub(super) fn have_unjoined_peers_changed_since(&self, request: &Request) -> bool {
        self.unjoined_peer_incarnations != request.unjoined_peer_incarnations
    }

    /// Forgets all answers of the form "I have not joined the cluster yet" that peers have sent to
    /// this member.
    pub(super) fn forget_not_joined_answers(&mut self) {
        self.unjoined_peer_incarnations = Default::default();
        self.confirmed_unjoined_peers = MemberSet::default();
    }
}

impl SenderState {
    /// Returns the sender's member id, which is its index in the list of all replicas.
    #[must_use]
    pub fn index(&self) -> usize {
        usize::from(self.member)
    }

    /// Returns the sender's incarnation: how many times it had lost its data when it sent this
    /// message.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnations[self.index()]
    }

    /// Returns how many times `member` has lost its data (its `Incarnation`), according to this
    /// message.
    pub(super) fn data_loss_count(&self, member: usize) -> Incarnation {
        self.incarnations[member]
    }

    /// Returns the writes that had reached the sender before it sent this message (its `coverage`).
    /// This includes overwritten writes.
    #[must_use]
    pub fn received_writes(&self) -> WriteSet {
        self.coverage
    }

    /// Returns the id (`Stamp`) of the put or delete that this message carries. The model has only
    /// one key.
    pub(super) fn stored_write(&self) -> Option<Stamp> {
        self.entry
    }
}

impl Payload {
    /// Returns true for a message that contains the sender's full state.
    pub(super) fn is_full_state(self) -> bool {
        self == Self::Sync
    }
}

impl Stamp {
    /// Converts this stamp (a write's position in timestamp order, from 1) to a zero-based index.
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

    /// Returns the id (`Stamp`) of the newest write in the set, or None if the set is empty.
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
    /// Creates a set that contains only `epoch`, a version number of the cluster's member list.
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
