//! The calls of the operating system with which an engine reaches its data folder.
//!
//! In `cargo madsim` they go to a simulated computer, and all code above them is that of production.

cfg_if::cfg_if! {
    if #[cfg(simulated)] {
        mod simulated;

        pub use simulated::*;
    } else {
        mod capacity;
        pub(crate) use capacity::*;
        pub(crate) use std::fs::{File, read};
        pub(crate) use std::process::id as process_id;
        use std::io::Result;
        use std::path::Path;

        pub(crate) use super::private_files::copy_owner_and_mode;
        use super::private_files::{file_options, folder_builder};

        pub(crate) fn names(folder: &Path) -> Result<Vec<String>> {
            let entries = std::fs::read_dir(folder)?;
            entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        }

        #[cfg(all(feature = "node", feature = "store"))]
        pub(crate) fn exists(path: &Path) -> Result<bool> {
            path.try_exists()
        }

        pub(crate) fn is_folder(path: &Path) -> bool {
            path.is_dir()
        }

        /// Creates a private folder in one that exists.
        pub(crate) fn make_folder(path: &Path) -> Result<()> {
            folder_builder().create(path)
        }

        /// Opens a file that exists, or creates a private one that must not exist.
        pub(crate) fn open_to_write(path: &Path, is_new: bool) -> Result<File> {
            file_options().write(true).create_new(is_new).open(path)
        }
    }
}
