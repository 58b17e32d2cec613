//! The system calls of real files. Simulated disks show which syncs the storage needs, but not that they reach the system.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::process::Command;

use plimsoll::storage::Disk as _;
use plimsoll::storage_fs::{FolderCopy, FsDisk};
use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, command, finish};
use crate::support::wait::wait_until;

const SEGMENT: &str = "log-0000000000000001";
const EXPECTED: &str = "\
open: sync ./parent
sync .
file: sync ./parent/data/SEGMENT
names: sync ./parent/data
copy: sync ./parent/data/SEGMENT
sync ./parent/data
remove: sync ./parent/data
empty ./parent/data/large (deleted)
";

/// Returns a command that runs with `syncs.c`.
fn traced(program: impl AsRef<OsStr>, folder: &TempDir, arguments: &[&str]) -> Command {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/surfaces/syncs.c");
    assert!(
        command("cc", folder, &["-shared", "-fPIC", "-o", "syncs.so", source])
            .status()
            .unwrap()
            .success()
    );
    let mut command = command(program, folder, arguments);
    command.env("LD_PRELOAD", "./syncs.so");
    command
}

fn use_files() {
    let folder = Path::new("parent/data");
    // An earlier start has ended before its first sync.
    std::fs::create_dir("parent").unwrap();
    eprint!("open: ");
    let mut disk = FsDisk::open(folder).unwrap();
    disk.write(SEGMENT, 0, &[1; 512]).unwrap();
    eprint!("file: ");
    disk.sync(SEGMENT).unwrap();
    eprint!("names: ");
    disk.sync_names().unwrap();
    eprint!("copy: ");
    FolderCopy::new(folder).unwrap();
    let large = File::create(folder.join("large")).unwrap();
    large.set_len(64 << 20).unwrap();
    eprint!("remove: ");
    disk.remove("large").unwrap();
    wait_until("the file is freed", || large.metadata().unwrap().len() == 0);
}

/// Runs `use_files` in another process, and returns its calls.
fn calls(bug: Option<&str>) -> String {
    let folder = TempDir::new().unwrap();
    let arguments = ["--nocapture", "--exact", "syncs::each_sync_reaches_the_system"];
    let mut child = traced(std::env::current_exe().unwrap(), &folder, &arguments);
    let ran =
        finish(child.env("IS_TRACED", "1").envs(bug.map(|bug| ("PLIMSOLL_MUTANT", bug))), b"");
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let path = folder.path().canonicalize().unwrap();
    ran.stderr.replace(path.to_str().unwrap(), ".").replace(SEGMENT, "SEGMENT")
}

#[test]
fn each_sync_reaches_the_system() {
    if std::env::var_os("IS_TRACED").is_some() {
        return use_files();
    }
    assert_eq!(calls(None), EXPECTED);
}

#[cfg(deliberate_bugs)]
#[test]
fn every_mutant_of_real_files_is_caught() {
    assert_eq!(calls(None), EXPECTED);
    for bug in plimsoll::mutant::FILES {
        assert!(
            calls(Some(bug)).matches("sync .").count() < EXPECTED.matches("sync .").count(),
            "{bug}"
        );
    }
}

#[test]
fn error_names_a_file_system_that_cannot_sync_folders() {
    let folder = TempDir::new().unwrap();
    let mut set = traced(PLIMSOLL, &folder, &["set", "app:deployments", "k", "v"]);
    let ran = finish(set.env("SHARED_FOLDER", "sync"), b"");
    assert!(ran.code > 1 && ran.stderr.contains("the file system does not support"), "{ran:?}");
}

#[test]
fn processes_share_a_folder_whose_sockets_have_no_mode() {
    let folder = TempDir::new().unwrap();
    let script = r#"assert(require("store").get("app:deployments"):set("k", 1))
        assert(os.execute('"$PROGRAM" set app:deployments k 2'))"#;
    let mut run = traced(PLIMSOLL, &folder, &["run", "-"]);
    let ran = finish(run.env("SHARED_FOLDER", "mode").env("PROGRAM", PLIMSOLL), script.as_bytes());
    assert_eq!(ran.code, 0, "{}", ran.stderr);
}

#[test]
fn reader_shows_nothing_that_the_disk_cannot_sync() {
    let folder = TempDir::new().unwrap();
    assert_eq!(
        finish(&mut command(PLIMSOLL, &folder, &["set", "app:deployments", "k", "v"]), b"").code,
        0
    );
    let mut get = traced(PLIMSOLL, &folder, &["get", "app:deployments", "k"]);
    assert_eq!(finish(get.env("SHARED_FOLDER", "sync"), b"").code, 0);
    let ran = finish(get.env("DISK_FAILS", "1"), b"");
    assert!(ran.stdout.is_empty() && ran.stderr.contains("its last write may be lost"), "{ran:?}");
}
