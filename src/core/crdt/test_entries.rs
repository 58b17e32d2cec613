//! Creates the parts of entries for unit tests.

use super::stamp::{Author, Incarnation, MemberId, Stamp};
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Key;
use crate::core::types::hlc::HybridTime;
use crate::core::types::keyspace::Keyspace;

pub fn key(name: impl ToString) -> QualifiedKey {
    QualifiedKey::new(&Keyspace::new("k").unwrap(), &Key::new(&name.to_string()).unwrap())
}

pub fn author(member_id: u64) -> Author {
    Author { member: MemberId(member_id), incarnation: Incarnation(1) }
}

pub fn stamp(author: Author, time_ms: u64) -> Stamp {
    Stamp { time: HybridTime { wall: UnixMillis(time_ms), logical: 0 }, author }
}
