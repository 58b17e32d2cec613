//! Creates the parts of entries for unit tests.

use super::stamp::{Author, Incarnation, MemberId, Stamp};
use crate::clock::UnixMillis;
use crate::entry::Key;
use crate::hlc::HybridTime;
use crate::keyspace::Keyspace;
use crate::kv::QualifiedKey;

pub fn key(name: impl ToString) -> QualifiedKey {
    QualifiedKey::new(&Keyspace::new("k").unwrap(), &Key::new(&name.to_string()).unwrap())
}

pub fn author(member_id: u64) -> Author {
    Author { member: MemberId(member_id), incarnation: Incarnation(1) }
}

pub fn stamp(author: Author, time_ms: u64) -> Stamp {
    Stamp { time: HybridTime { wall: UnixMillis(time_ms), logical: 0 }, author }
}
