//! Hash by which a client session tells a retry from other writes with the same number.
//!
//! The hash catches mistakes of a client, and does not protect against forgery: a client can only
//! mislead itself.

use xxhash_rust::xxh3::xxh3_64;

use super::command::Write;
use super::log_entry::{encode_write, encoded_len_hint};
use crate::core::types::codec::Writer;
use crate::core::types::entry::{Condition, Version};

/// Hash of the writes of a command.
///
/// The upper half covers all but the versions in conditions, and the lower half covers these versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WritesHash(pub u64);

const VERSIONS_HALF: u64 = u32::MAX as u64;

impl WritesHash {
    pub fn new(writes: &[Write], with_shapes: bool) -> Self {
        let (mut rest, mut versions) = (Writer::with_capacity(encoded_len_hint(writes)), 0_u64);
        for write in writes {
            let mut write = write.clone();
            if !with_shapes && let Write::Put { value, .. } = &mut write {
                *value = value.without_shape();
            }
            // One copy of a write may have passed a leader of 0.1.3 before its switch, which declines an increment and removes a deadline.
            write.decline_increment();
            if let Write::Put { ttl: Some(ttl), .. } = &mut write {
                *ttl = ttl.with_deadline(None);
            }
            if let Write::Put { condition: Condition::Version(version), .. }
            | Write::Check { condition: Condition::Version(version), .. }
            | Write::Delete { if_version: Some(version), .. } = &mut write
                && let Version::Numbered { epoch, revision } = *version
                && *version != Version::BEGINNING
            {
                versions =
                    xxh3_64([versions, epoch, revision].map(u64::to_be_bytes).as_flattened()) | 1;
                *version = Version::BEGINNING;
            }
            encode_write(&mut rest, &write);
        }
        Self(xxh3_64(rest.as_slice()) & !VERSIONS_HALF | versions & VERSIONS_HALF)
    }

    /// Returns true if these writes repeat those of the first execution.
    ///
    /// No entry has the version [`Version::BEGINNING`]. In a retry it matches any version, for a
    /// caller that has read the version anew and no longer knows the first one.
    pub const fn repeats(self, first: Self) -> bool {
        self.0 == first.0 || self.0 == first.0 & !VERSIONS_HALF
    }
}
