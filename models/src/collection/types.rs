//! Types of the rules for dropping tombstones: writes, member lists, and the state of a member.
//!
//! Sets are stored as bits of a number, because the model checker keeps millions of states in memory.

pub use crate::old_names::collection_types::*;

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
    /// Members of the cluster in this version. A removed member never returns.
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

/// For each peer that has not joined the cluster yet, its data loss count when it reported that.
///
/// A peer without such a report has no count.
pub type UnjoinedMembers = [Option<Incarnation>; MEMBERS_MAX];

/// State of a cluster member: its entry for the single modelled key, and what it knows about its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica {
    /// Newest stored write. None if the key was never written, or if its tombstone was dropped.
    pub entry: Option<Stamp>,
    /// All writes that the member has received, including overwritten ones.
    pub coverage: WriteSet,
    /// Number of times that each member has lost its data, as far as this member knows.
    pub incarnations: [Incarnation; MEMBERS_MAX],
    /// True if the member has joined the cluster and serves clients.
    ///
    /// After a data loss, a member must copy the state of a peer before it joins again.
    pub has_joined: bool,
    /// Peers whose full state this member has copied since its last data loss.
    pub exchanged_with: MemberSet,
    /// Peers that have reported that they have not joined the cluster, with their data loss counts.
    ///
    /// Empty once this member has joined.
    pub unjoined_peer_incarnations: UnjoinedMembers,
    /// Peers that have confirmed, in a second round of requests, that they have not joined the cluster.
    ///
    /// Once all peers have confirmed, the cluster is known to be new, with no data to copy.
    pub confirmed_unjoined_peers: MemberSet,
    /// Latest member list that this member knows.
    pub list: MemberList,
    /// The writes that each peer has reported as received. Reset when the peer loses its data.
    pub reported_writes: [WriteSet; MEMBERS_MAX],
}

/// A copy of a member's state at the time when it sends a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SenderState {
    /// Index of the sender.
    pub member: u8,
    /// Version number of the sender's member list.
    pub epoch: u8,
    /// The sender's newest stored write, or None if the sender stores no entry.
    pub entry: Option<Stamp>,
    /// All writes that the sender has received, including overwritten ones.
    pub coverage: WriteSet,
    /// The writes that the sender claims to have received.
    ///
    /// The claim is exact unless a test has injected a bug.
    pub reported_writes: WriteSet,
    /// Number of times that each member has lost its data, as far as the sender knows.
    pub incarnations: [Incarnation; MEMBERS_MAX],
    /// True if the sender had joined the cluster at the time of sending.
    pub has_joined: bool,
    /// True if the sender had copied the full state of all its peers.
    pub has_exchanged_with_all: bool,
}

/// A member's request for the full state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// Index of the member that sent the request.
    pub member: u8,
    /// Number of times that the requester had lost its data. Used to detect answers to outdated requests.
    pub incarnation: Incarnation,
    /// Peers that the requester knew had not joined the cluster, when it sent this request.
    pub unjoined_peer_incarnations: UnjoinedMembers,
}

/// Whether a key is live, expired or deleted, from one member's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key has a value that clients can read.
    Live,
    /// The value has expired by the clock of this member, but perhaps not by the clocks of others.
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
    /// A message that reports which writes the sender has received, without their values.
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

    /// Returns the newest write that the member stores for the key: a value or a tombstone.
    pub(super) fn stored_write(&self) -> Option<Stamp> {
        self.entry
    }

    /// Replaces the write that the member stores for the key.
    pub(super) fn set_stored_write(&mut self, write: Option<Stamp>) {
        self.entry = write;
    }

    /// Returns true if the member has received the given write.
    #[must_use]
    pub fn has_received(&self, write: Stamp) -> bool {
        self.received_writes().contains(write)
    }

    /// Adds the given writes to the member's set of received writes.
    pub fn mark_received(&mut self, writes: WriteSet) {
        self.coverage = self.received_writes().union(writes);
    }

    /// Returns true if `member` is on the member list that this replica uses.
    pub(super) fn has_on_member_list(&self, member: usize) -> bool {
        self.list.members.contains(member)
    }

    /// Returns how many times `member` has lost its data, as far as this replica knows.
    pub(super) fn data_loss_count(&self, member: usize) -> Incarnation {
        self.incarnations[member]
    }

    pub(super) fn set_data_loss_count(&mut self, member: usize, count: Incarnation) {
        self.incarnations[member] = count;
    }

    /// Makes it look as if `member` had never lost its data. Only a deliberate bug does this.
    pub(super) fn forget_data_losses_of(&mut self, member: usize) {
        self.set_data_loss_count(member, Incarnation(0));
    }

    /// Copies the key's data from a snapshot, and the data loss counts of all members.
    pub(super) fn restore_from(&mut self, snapshot: &Self) {
        self.set_stored_write(snapshot.stored_write());
        self.mark_received(snapshot.received_writes());
        self.incarnations = snapshot.incarnations;
    }

    /// Returns the peers whose full state this member has copied since its last data loss.
    pub(super) fn peers_copied_from(&self) -> MemberSet {
        self.exchanged_with
    }

    /// Replaces the record of the peers whose full state this member has copied.
    pub(super) fn set_peers_copied_from(&mut self, peers: MemberSet) {
        self.exchanged_with = peers;
    }

    /// Records that this member has copied the full state of `peer`.
    pub(super) fn record_state_copied_from(&mut self, peer: usize) {
        self.exchanged_with.insert(peer);
    }

    /// Returns the writes that `peer` has reported to this member as received.
    pub(super) fn writes_reported_by(&self, peer: usize) -> WriteSet {
        self.reported_writes[peer]
    }

    /// Forgets which writes the peers have reported as received.
    pub(super) fn forget_writes_reported_by_peers(&mut self) {
        self.reported_writes = Default::default();
    }

    /// Returns true if `peer` has answered a request of this member with "not joined".
    pub(super) fn has_not_joined_answer_from(&self, peer: usize) -> bool {
        self.unjoined_peer_incarnations[peer].is_some()
    }

    /// Returns true if this member's list of peers that have not joined has changed since it sent `request`.
    pub(super) fn have_unjoined_peers_changed_since(&self, request: &Request) -> bool {
        self.unjoined_peer_incarnations != request.unjoined_peer_incarnations
    }

    /// Forgets which peers have reported that they have not joined the cluster yet.
    pub(super) fn forget_not_joined_answers(&mut self) {
        self.unjoined_peer_incarnations = Default::default();
        self.confirmed_unjoined_peers = MemberSet::default();
    }
}

impl SenderState {
    /// Returns the index of the sender.
    #[must_use]
    pub fn index(&self) -> usize {
        usize::from(self.member)
    }

    /// Returns how many times the sender had lost its data when it sent the message.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnations[self.index()]
    }

    /// Returns how many times `member` has lost its data, as far as the sender knows.
    pub(super) fn data_loss_count(&self, member: usize) -> Incarnation {
        self.incarnations[member]
    }

    /// Returns all writes that the sender has received, including overwritten ones.
    #[must_use]
    pub fn received_writes(&self) -> WriteSet {
        self.coverage
    }

    /// Returns the newest write that the sender stores for the key: a value or a tombstone.
    pub(super) fn stored_write(&self) -> Option<Stamp> {
        self.entry
    }

    /// Makes the sender look as if it had neither stored nor received the given writes.
    pub(super) fn remove_writes(&mut self, writes: WriteSet) {
        self.entry = self.stored_write().filter(|write| !writes.contains(*write));
        self.coverage = self.received_writes().difference(writes);
    }
}

impl Payload {
    /// Returns true for a message that contains the sender's full state.
    pub(super) fn is_full_state(self) -> bool {
        self == Self::Sync
    }
}

impl Stamp {
    /// Returns the zero-based index of the write in timestamp order. Stamps start at 1.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0) - 1
    }

    /// Returns a mask with only the bit that represents this stamp in a [`WriteSet`].
    fn bit_mask(self) -> u8 {
        1 << self.index()
    }
}

impl WriteSet {
    /// Maximum number of writes in a set, which stores one bit for each write in a byte.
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
        // Stamps start at 1, and bit positions at 0.
        let highest_bit = self.0.checked_ilog2()?;
        Some(Stamp(u8::try_from(highest_bit + 1).expect("a set has at most eight bits")))
    }
}

impl MemberSet {
    /// Creates a set with the first `count` members.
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
    /// Creates a set with a single epoch.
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
    /// Returns this count of data losses, increased by one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
