//! Former names in `storage`.

pub use crate::storage::UnsyncedChange as Unsynced;

/// Former name of [`crate::storage::SnapshotSink`].
#[deprecated(note = "renamed to `SnapshotSink`")]
pub type Sink<'a> = crate::storage::SnapshotSink<'a>;

/// Former name of [`crate::storage::SpareSegmentWriter`].
#[deprecated(note = "renamed to `SpareSegmentWriter`")]
pub type SpareMaker<D> = crate::storage::SpareSegmentWriter<D>;
