//! The default data folder of a node, in `~/.plimsoll/store`.
//!
//! A *named* node has `cluster.name`, and uses the folder with that name. An *unnamed* node takes its name from the
//! host. It uses the folder `_default`, because the host name may change, as that of a container does at each start.
//!
//! Earlier releases named the folder of an unnamed node after the host. Such a *legacy* folder stays in use, but looks
//! like the folder of a named node. To tell the two apart, a node writes an empty *marker* file, `named` or `unnamed`,
//! into each default folder except `_default`.

use std::path::{Path, PathBuf};

use super::check_name;
#[cfg(feature = "node")]
use crate::adapters::private_files::file_options;
#[cfg(feature = "node")]
use crate::core::types::error::Error;
use crate::stores::config::environment::Environment;

/// Parent of the default data folders, relative to the home folder.
const DATA_ROOT: &str = ".plimsoll/store";
/// Name of the data folder of an unnamed node. No node can have this name.
const UNNAMED_FOLDER: &str = "_default";
/// Empty file in a data folder whose node has a configured name.
const NAMED_MARKER: &str = "named";
/// Empty file in a data folder whose node has no configured name.
const UNNAMED_MARKER: &str = "unnamed";
const HOST_NAME_FILE: &str = "/etc/hostname";
const FALLBACK_HOST_NAME: &str = "plimsoll";

/// Returns the host name if it is a valid node name, or else `plimsoll`.
pub(super) fn host_name(environment: &Environment) -> String {
    let from_variable = environment.variable("HOSTNAME");
    let from_file = std::fs::read_to_string(HOST_NAME_FILE).ok();
    for candidate in [from_variable, from_file].into_iter().flatten() {
        let name = candidate.trim();
        if check_name(name).is_ok() {
            return name.to_owned();
        }
    }
    FALLBACK_HOST_NAME.to_owned()
}

/// Returns the default data folder of a node, or None if there is no home folder.
pub(super) fn data_dir(
    configured_name: Option<&str>,
    environment: &Environment,
) -> Option<PathBuf> {
    let home = match environment {
        Environment::Process => std::env::home_dir(),
        Environment::Fixed(_) => environment.variable("HOME").map(PathBuf::from),
    };
    let data_root = home.filter(|home| home.is_absolute())?.join(DATA_ROOT);
    match configured_name {
        Some(name) => Some(data_root.join(name)),
        None => Some(find_folder_for_unnamed_node(&data_root, &host_name(environment))),
    }
}

fn find_folder_for_unnamed_node(data_root: &Path, host_name: &str) -> PathBuf {
    // Earlier releases named the folder after the host. Keep using such a legacy folder.
    let host_folder = data_root.join(host_name);
    if may_be_legacy_folder(&host_folder) {
        return host_folder;
    }
    let default_folder = data_root.join(UNNAMED_FOLDER);
    if has_data(&default_folder) {
        return default_folder;
    }

    // The host may have been renamed. Use a legacy folder with another name if the choice is unambiguous.
    let mut candidates = possible_legacy_folders(data_root);
    if candidates.len() > 1 {
        candidates.retain(|folder| has_marker(folder, UNNAMED_MARKER));
    }
    match candidates.as_slice() {
        [only_candidate] => only_candidate.clone(),
        _ => default_folder,
    }
}

/// Returns true for `~/.plimsoll/store/_default`, which all nodes without a configured name use.
#[cfg(feature = "node")]
pub(crate) fn is_shared_by_unnamed_nodes(data_dir: &Path) -> bool {
    data_dir.ends_with(Path::new(DATA_ROOT).join(UNNAMED_FOLDER))
}

/// Checks that a node does not start empty while its data lies in a folder named after an old host name.
///
/// # Errors
/// `INVALID`, with the folders from which the user has to choose.
#[cfg(feature = "node")]
pub(crate) fn check_no_data_is_left_behind(data_dir: &Path) -> Result<(), Error> {
    let starts_empty_without_name = is_shared_by_unnamed_nodes(data_dir) && !has_data(data_dir);
    if !starts_empty_without_name {
        return Ok(());
    }

    // Earlier releases named the folder after the host, so a sibling folder may have this node's data.
    let data_root = data_dir.parent().expect("the default folder has a parent");
    let candidates = possible_legacy_folders(data_root);
    let mut folder_names: Vec<&str> =
        candidates.iter().filter_map(|folder| folder.file_name()?.to_str()).collect();
    if folder_names.is_empty() {
        return Ok(());
    }
    folder_names.sort_unstable();
    Err(Error::invalid(format!(
        "this node has no name, and {} has data of other nodes, or of this one under an earlier host name: {}; to \
         use one of them, write its name as cluster.name; to begin without data, write a new name",
        data_root.display(),
        folder_names.join(", ")
    ))
    .with_detail("field", "cluster.name"))
}

/// Records in a default data folder whether its node has a configured name, or takes its name from the host.
///
/// `is_new_folder` is true if the folder had no data when the node opened it.
#[cfg(feature = "node")]
pub(crate) fn write_owner_marker(node_name: &str, data_dir: &Path, is_new_folder: bool) {
    // Only default folders that are named after a node or a host are ambiguous and need a marker.
    let folder_name = data_dir.file_name().and_then(|name| name.to_str());
    let is_in_data_root = data_dir.parent().is_some_and(|parent| parent.ends_with(DATA_ROOT));
    if !is_in_data_root || folder_name == Some(UNNAMED_FOLDER) {
        return;
    }

    // An unnamed node goes by the host name, and never creates a folder other than `_default`.
    let may_be_unnamed_node = !is_new_folder && node_name == host_name(&Environment::Process);
    // A named node uses the folder with its own name.
    let is_named_node = folder_name == Some(node_name) && !may_be_unnamed_node;
    let marker = if is_named_node { NAMED_MARKER } else { UNNAMED_MARKER };

    // Ignore errors: either the marker exists, or the next write reports the unwritable folder.
    _ = file_options().write(true).create_new(true).open(data_dir.join(marker));
}

fn possible_legacy_folders(data_root: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(data_root) else { return Vec::new() };
    let folders = entries.filter_map(Result::ok).map(|entry| entry.path());
    folders.filter(|folder| may_be_legacy_folder(folder)).collect()
}

/// Returns true if the folder has data, and is not known to belong to a node with a configured name.
fn may_be_legacy_folder(folder: &Path) -> bool {
    has_data(folder) && !has_marker(folder, NAMED_MARKER)
}

fn has_marker(folder: &Path, marker: &str) -> bool {
    folder.join(marker).exists()
}

/// Returns true if a node has written data to the folder.
///
/// The lock file does not count, because a starting node creates it before the marker file.
fn has_data(folder: &Path) -> bool {
    let raft_dir = folder.join("_sys/raft");
    let has_only_lock_file = std::fs::read_dir(&raft_dir)
        .is_ok_and(|mut files| files.all(|file| file.is_ok_and(|file| file.file_name() == "lock")));
    raft_dir.is_dir() && !has_only_lock_file
}

#[cfg(test)]
#[cfg(feature = "node")]
mod tests {
    use super::*;

    /// Temporary home folder.
    struct Home(tempfile::TempDir);

    impl Home {
        fn environment(&self, host: &str) -> Environment {
            let home = self.0.path().to_str().expect("the path is UTF-8").to_owned();
            Environment::Fixed([("HOME".into(), home), ("HOSTNAME".into(), host.into())].into())
        }

        fn folder(&self, name: &str) -> PathBuf {
            self.0.path().join(DATA_ROOT).join(name)
        }

        fn create_raft_file(&self, folder_name: &str, file_name: &str) {
            let raft_dir = self.folder(folder_name).join("_sys/raft");
            std::fs::create_dir_all(&raft_dir).expect("the home folder is writable");
            std::fs::write(raft_dir.join(file_name), "").expect("the home folder is writable");
        }

        fn write_data(&self, folder_name: &str) {
            self.create_raft_file(folder_name, "identity");
        }

        /// Returns the data folder that an unnamed node starts with on a host, or the error message of the start.
        fn start_on_host(&self, host: &str) -> Result<PathBuf, String> {
            let folder = data_dir(None, &self.environment(host)).expect("HOME is set");
            check_no_data_is_left_behind(&folder).map_err(|error| error.message().to_owned())?;
            Ok(folder)
        }
    }

    #[test]
    fn data_stays_in_use_under_another_host_name() {
        const NEW_FOLDER: bool = true;
        const EXISTING_FOLDER: bool = false;
        let home = Home(tempfile::tempdir().expect("a temporary folder"));

        // A folder with only a lock file has no data.
        home.create_raft_file("a", "lock");
        assert_eq!(home.start_on_host("a"), Ok(home.folder("_default")));

        // The only folder with data is used, whatever the host is called now.
        home.write_data("a");
        assert_eq!(home.start_on_host("new-name-of-a"), Ok(home.folder("a")));

        // With two such folders, the host name must match one of them.
        home.write_data("b");
        assert_eq!(home.start_on_host("a"), Ok(home.folder("a")));
        assert_eq!(home.start_on_host("b"), Ok(home.folder("b")));
        let message = home.start_on_host("c").expect_err("host c may have been called a or b");
        assert!(message.contains("earlier host name: a, b;"), "{message}");

        // Folders b and c are marked as those of named nodes, which leaves only folder a.
        write_owner_marker("b", &home.folder("b"), EXISTING_FOLDER);
        write_owner_marker("new-name-of-a", &home.folder("a"), EXISTING_FOLDER);
        assert_eq!(home.start_on_host("b"), Ok(home.folder("a")));
        home.write_data("c");
        write_owner_marker("c", &home.folder("c"), NEW_FOLDER);
        assert_eq!(home.start_on_host("c"), Ok(home.folder("a")));

        // Once `_default` has data, only host a still uses folder a.
        home.write_data("_default");
        assert_eq!(home.start_on_host("c"), Ok(home.folder("_default")));
        assert_eq!(home.start_on_host("a"), Ok(home.folder("a")));

        // A named node always uses the folder with its name.
        assert_eq!(data_dir(Some("c"), &home.environment("a")), Some(home.folder("c")));
    }
}
