//! Digest of a simulated disk, with which a model checker recognizes a state that it has visited.

use std::hash::Hash as _;

use xxhash_rust::xxh3::Xxh3;

use super::{FolderChange, MemDisk};

impl MemDisk {
    /// Returns a digest of the durable files and of all unsynced changes.
    ///
    /// Disks with equal digests return the same data, now and after any crash. The digest ignores
    /// the operation counter and injected faults, and can differ between builds.
    #[must_use]
    pub fn digest(&self) -> u128 {
        let durable = self.durable_folder.iter().map(|(name, file)| (None, Some(name), *file));
        let unsynced = self.unsynced_folder_changes.iter().map(|change| match change {
            FolderChange::Created { name, file } => (None, Some(name), *file),
            FolderChange::Renamed { from, to, file } => (Some(from), Some(to), *file),
            FolderChange::Removed { name, file } => (Some(name), None, *file),
        });

        let mut digest = Xxh3::new();
        (self.durable_folder.len(), self.has_folder_sync_failed).hash(&mut digest);

        // File ids depend on files that are long gone, so number the files in order of appearance.
        let mut seen_files = Vec::new();
        for (old_name, new_name, file) in durable.chain(unsynced) {
            let earlier = seen_files.iter().position(|seen| *seen == file);
            (old_name, new_name, earlier).hash(&mut digest);
            if earlier.is_none() {
                seen_files.push(file);
                self.files[&file].hash(&mut digest);
            }
        }
        digest.digest128()
    }
}
