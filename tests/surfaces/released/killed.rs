//! Opens folders of each format version, whose process was killed with writes in the log.

use std::fs;
use std::path::{Path, PathBuf};

use plimsoll::kv::NEWEST_FORMAT;
use plimsoll::storage::SECTOR_BYTES;

use super::sets::{Store, differing_keys, expected, unpack};

/// Commits of the releases, with the format versions of their folders.
const FOLDERS: [(&str, &[u8]); 3] =
    [("3552c34c", &[1]), ("d9e759c4", &[2, 3, 4]), ("6dae5162", &[2, 3, 4])];
/// Names of the stores, with the folders of their logs.
const STORES: [(&str, &str); 2] =
    [("deployments", "data/_sys/raft"), ("sessions", "data/_sys/kvcrdt")];
/// Key of the last write that each store has acknowledged.
const LAST_KEY: &str = "last write";
/// Size of the header before the content of an identity or a snapshot, in bytes.
const HEADER_BYTES: usize = 32;

fn for_each_folder(check: impl Fn(&Path, u8)) {
    for (commit, formats) in FOLDERS {
        let set = unpack(&format!("killed-{commit}"));
        for &format in formats {
            println!("{commit} in format version {format}");
            check(&set.path().join(format!("format-{format}")), format);
        }
    }
}

fn open(folder: &Path, name: &str) -> Store {
    Store::new(folder, &[&format!("app:{name}"), "--config", "plimsoll.yaml"])
}

/// Returns the file with the highest number among those with this prefix.
fn newest(folder: &Path, prefix: &str) -> PathBuf {
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    folder.join(names.filter(|name| name.to_string_lossy().starts_with(prefix)).max().unwrap())
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

#[test]
fn each_format_version_has_a_folder() {
    for format in 1..=NEWEST_FORMAT {
        let has_folder = FOLDERS.iter().any(|(_, formats)| formats.contains(&format));
        assert!(has_folder, "add a folder in version {format}; see tests/released/README.md");
    }

    for_each_folder(|folder, format| {
        // A node rewrites its identity at each switch, so the log has no switch to a later version.
        let raft = folder.join("data/_sys/raft");
        assert_eq!(fs::read(raft.join("identity")).unwrap()[HEADER_BYTES], format);

        let snapshot = fs::read(newest(&raft, "snapshot-")).unwrap();
        let state = find(&snapshot, "PLIMKV").unwrap();
        assert_eq!(snapshot[state + "PLIMKV".len()], format);
        assert!(find(&snapshot, "early:table").is_some(), "the snapshot has entries");
    });
}

#[test]
fn folders_open_with_all_acknowledged_writes() {
    for_each_folder(|folder, _| {
        for (name, _) in STORES {
            let entries = expected(folder.join(format!("{name}.json")));
            open(folder, name).assert_whole_and_writable(entries);
        }
    });
}

/// Shows that only the logs have the last writes, and that the comparison notices their loss.
#[test]
fn last_write_is_missed_if_it_is_erased_from_the_log() {
    for_each_folder(|folder, _| {
        for (name, log) in STORES {
            let segment = newest(&folder.join(log), "log-");
            let mut bytes = fs::read(&segment).unwrap();
            let sector = find(&bytes, LAST_KEY).unwrap() / SECTOR_BYTES;
            bytes[sector * SECTOR_BYTES..].fill(0);
            fs::write(segment, bytes).unwrap();
            let entries = expected(folder.join(format!("{name}.json")));
            assert_eq!(differing_keys(&open(folder, name).list(), &entries), [LAST_KEY]);
        }
    });
}
