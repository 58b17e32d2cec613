//! Creates files and folders that only their owner can access, regardless of the umask. Existing
//! files and folders keep their mode.
#![cfg_attr(simulated, allow(dead_code, reason = "simulated files have no modes"))]

#[cfg(feature = "fs")]
use std::fs::File;
use std::fs::{DirBuilder, OpenOptions};

/// Returns open options with which a new file is accessible only to its owner.
#[allow(dead_code, reason = "not every feature creates files by their paths")]
pub(crate) fn file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Returns a builder for folders that are accessible only to their owner.
pub(crate) fn folder_builder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}

/// Gives the file `new` the owner and the mode of `model`, as far as this process is permitted to.
///
/// Otherwise, a file that `root` creates in a data folder would lock out the folder's users.
#[cfg(feature = "fs")]
pub(crate) fn copy_owner_and_mode(model: &File, new: &File) {
    #[cfg(unix)]
    if let (Ok(model), Ok(own)) = (model.metadata(), new.metadata()) {
        use std::os::unix::fs::{MetadataExt as _, fchown};
        if (model.uid(), model.gid()) != (own.uid(), own.gid()) {
            let _ = fchown(new, Some(model.uid()), Some(model.gid()));
        }
        if model.mode() != own.mode() {
            let _ = new.set_permissions(model.permissions());
        }
    }
    #[cfg(not(unix))]
    let _ = (model, new);
}
