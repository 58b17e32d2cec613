//! 128-bit digests that show whether two replicas have the same state.
//!
//! The digest of a set is the sum of the hashes of its elements. Adding or removing an element takes
//! constant time, and the order does not matter. A digest detects bugs and damaged data; it does not
//! protect against deliberately forged data.

use std::fmt;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Version;

/// Digest of a set: the sum of the hashes of its elements.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u128);

/// Type of a hashed element of the state machine.
///
/// It seeds the hash, so two elements of different types hash differently even if their bytes are
/// equal.
#[derive(Clone, Copy)]
pub(super) enum ElementKind {
    Session = 1,
    CachedResult = 2,
    RevisionChange = 3,
    MachineHeader = 4,
}

impl Digest {
    /// Hashes one encoded element of the state machine, such as a client session. `kind` seeds the
    /// hash.
    pub(super) fn for_element(kind: ElementKind, encoded: &[u8]) -> Self {
        Self(xxh3_128_with_seed(encoded, kind as u64))
    }

    /// Adds an element's hash to this digest, which is the sum of the hashes of a set of elements.
    pub(super) const fn add_hash(&mut self, hash: Self) {
        self.0 = self.0.wrapping_add(hash.0);
    }

    /// Updates the digest after an element was removed from the set.
    pub(super) const fn remove_hash(&mut self, hash: Self) {
        self.0 = self.0.wrapping_sub(hash.0);
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the hash of an entry: its key, value, version and deadline.
pub(super) fn entry_hash(
    key: &[u8],
    value: &[u8],
    version: Version,
    deadline: Option<UnixMillis>,
) -> Digest {
    let (epoch, revision) = match version {
        Version::Numbered { epoch, revision } => (epoch, revision),
        // This store only creates numbered versions, so any placeholder will do.
        Version::Unversioned | Version::Stamped { .. } => (0, 0),
    };
    // Add 1, so that the deadline 0 differs from no deadline.
    let deadline = deadline.map_or(0, |deadline| deadline.0.wrapping_add(1));
    let metadata = [epoch, revision, deadline].map(u64::to_be_bytes);

    // Chain the hashes: each one is the seed of the next.
    let metadata_hash = xxh3_64_with_seed(metadata.as_flattened(), 0);
    let key_hash = xxh3_64_with_seed(key, metadata_hash);
    Digest(xxh3_128_with_seed(value, key_hash))
}
