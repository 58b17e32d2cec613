//! Former names in `storage`.

use crate::core::storage::{SharedDisk, SpareSegmentWriter, Storage};

pub use crate::core::storage::UnsyncedChange as Unsynced;

/// Former name of [`crate::storage::SnapshotSink`].
#[deprecated(note = "renamed to `SnapshotSink`")]
pub type Sink<'a> = crate::core::storage::SnapshotSink<'a>;

/// Former name of [`crate::storage::SpareSegmentWriter`].
#[deprecated(note = "renamed to `SpareSegmentWriter`")]
pub type SpareMaker<D> = crate::core::storage::SpareSegmentWriter<D>;

impl<D: SharedDisk> Storage<D> {
    /// Former name of [`Storage::spare_segment_writer`].
    #[deprecated(note = "renamed to `spare_segment_writer`")]
    pub fn spare_maker(&self) -> Option<SpareSegmentWriter<D>> {
        self.spare_segment_writer()
    }
}
