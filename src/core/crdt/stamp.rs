//! Identifiers of members and writes.
//!
//! A member that restarts after losing some of its data begins a new *incarnation*, so that its writes
//! get new identifiers. An *author* is a member in one incarnation. Each write has two identifiers:
//! - The *stamp* is the time of the write, followed by its author. Stamps have a total order, and no two
//!   writes have the same stamp.
//! - The [`WriteId`] is the author and the sequence number (*counter*) of the write, counted from 1. For each
//!   author, a greater counter has a greater stamp.

use std::fmt;

use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::entry::{StampVersion, Version};
use crate::core::types::hlc::HybridTime;

/// Id of a node that is a member of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// Number that increases each time a member restarts after losing some of its data.
///
/// A member that has lost data may also have forgotten how many writes it had made. The new number
/// distinguishes its new writes from the old ones. After a restart with all data, the number stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// Identity under which a cluster member makes writes. It changes when the member loses its data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Author {
    /// Id of the member.
    pub member: MemberId,
    /// Number that increases each time the member restarts after losing data.
    pub incarnation: Incarnation,
}

/// Timestamp of a write. Of two writes to a key, the one with the greater stamp wins.
///
/// If both have the same time, the identity of the writing replica breaks the tie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Time of the write on the hybrid logical clock of the replica that made it.
    pub time: HybridTime,
    /// Replica that made the write. It breaks the tie between two writes with the same time.
    pub author: Author,
}

/// Unique id of a write: the replica that made it, and that replica's sequence number for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId {
    /// Replica that made the write.
    pub author: Author,
    /// Sequence number of the write. Each replica counts its own writes from 1.
    pub counter: u64,
}

impl MemberId {
    pub(super) fn encode(self, writer: &mut Writer) {
        writer.fixed(self.0);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.fixed("a member").map(Self)
    }
}

impl Author {
    pub(super) fn encode(self, writer: &mut Writer) {
        self.member.encode(writer);
        writer.unsigned(self.incarnation.0);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let member = MemberId::decode(reader)?;
        let incarnation = Incarnation(reader.unsigned("an incarnation")?);
        Ok(Self { member, incarnation })
    }
}

impl WriteId {
    pub(super) fn encode(self, writer: &mut Writer) {
        self.author.encode(writer);
        writer.unsigned(self.counter);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let author = Author::decode(reader)?;
        let counter = Self::decode_counter(reader)?;
        Ok(Self { author, counter })
    }

    /// Decodes the sequence number of a write, which is at least 1.
    ///
    /// The value `u64::MAX` is rejected, so that adding 1 never overflows.
    pub(super) fn decode_counter(reader: &mut Reader) -> Result<u64, DecodeError> {
        match reader.unsigned("a counter")? {
            0 | u64::MAX => Err(reader.expected("a counter between 1 and 2^64 - 2")),
            counter => Ok(counter),
        }
    }
}

impl Stamp {
    /// Appends the stamp (the time and author of a write) to `writer`.
    pub fn encode(self, writer: &mut Writer) {
        self.time.encode(writer);
        self.author.encode(writer);
    }

    /// Reads the bytes that [`Stamp::encode`] wrote.
    ///
    /// # Errors
    /// If the bytes are not a valid stamp.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { time: HybridTime::decode(reader)?, author: Author::decode(reader)? })
    }
}

/// Converts a write's timestamp to the version that clients see for the written key.
impl From<Stamp> for Version {
    fn from(Stamp { time, author: Author { member, incarnation } }: Stamp) -> Self {
        Self::Stamped(StampVersion::new(time, member.0, incarnation.0))
    }
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}", self.member.0, self.incarnation.0)
    }
}

impl fmt::Debug for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.time, self.author)
    }
}

impl fmt::Debug for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.author, self.counter)
    }
}
