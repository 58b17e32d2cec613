//! Tests the storage on real files: it writes the same bytes as in memory, allows only one writer,
//! and survives killed processes.

use crate::helpers::storage_runs as runs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use plimsoll::storage::{
    Batch, Disk, DiskErrorKind, HardState, MemDisk, SnapshotMeta, Storage, StorageError,
};
use plimsoll::storage_fs::{FsDisk, read_folder};

#[test]
fn files_and_simulated_disk_contain_the_same_bytes() {
    for seed in 0..20 {
        let folder = tempfile::tempdir().unwrap();
        let (steps, views) = runs::run_of(seed);
        let files = FsDisk::open(folder.path()).unwrap();
        let (mut on_files, _) = Storage::open(files, runs::OPTIONS).unwrap();
        let (mut in_memory, _) = Storage::open(MemDisk::new(), runs::OPTIONS).unwrap();
        for step in &steps {
            runs::execute(&mut on_files, step).unwrap();
            runs::execute(&mut in_memory, step).unwrap();
            assert_eq!(image(on_files.disk_mut()), image(in_memory.disk_mut()), "seed {seed}");
        }
        drop(on_files);
        let files = FsDisk::open(folder.path()).unwrap();
        let (_, recovered) = Storage::open(files, runs::OPTIONS).unwrap();
        assert_eq!(recovered, views.last().unwrap().0, "seed {seed}");
    }
}

fn image(disk: &impl Disk) -> Vec<(String, Vec<u8>)> {
    let names = disk.names().unwrap();
    names.into_iter().map(|name| (name.clone(), disk.read(&name).unwrap().to_vec())).collect()
}

#[test]
fn real_and_simulated_disks_return_the_same_errors() {
    fn outcomes(disk: &mut impl Disk) -> Vec<Option<DiskErrorKind>> {
        disk.write("a", 3, b"xyz").unwrap();
        disk.write("b", 0, b"b").unwrap();
        disk.rename("b", "a").unwrap();
        disk.write("a", 2, b"c").unwrap();
        let results = [
            disk.read("b").map(drop),
            disk.sync("b"),
            disk.rename("b", "c"),
            disk.remove("b"),
            disk.sync("a"),
            disk.sync_names(),
        ];
        results.into_iter().map(|result| result.err().map(|error| error.kind)).collect()
    }
    let folder = tempfile::tempdir().unwrap();
    let mut files = FsDisk::open(folder.path()).unwrap();
    let mut memory = MemDisk::new();
    assert_eq!(outcomes(&mut files), outcomes(&mut memory));
    assert_eq!(image(&files), image(&memory));
    assert_eq!(memory.read("a").unwrap().to_vec(), b"b\0c");
}

#[test]
fn data_folder_has_one_writer_and_names_its_process() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("made/on/the/way");
    let first = FsDisk::open(&path).unwrap();
    let error = FsDisk::open(&path).unwrap_err();
    assert_eq!(error.kind, DiskErrorKind::Locked);
    let holder = format!("is held by process {}", std::process::id());
    assert!(error.what.ends_with(&holder), "{error}");
    drop(first);
    FsDisk::open(&path).unwrap();
}

#[test]
fn folder_of_another_program_is_ignored() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("photos")).unwrap();
    let files = FsDisk::open(folder.path()).unwrap();
    assert!(plimsoll::storage_fs::is_unused(folder.path()));
    Storage::open(files, runs::OPTIONS).unwrap();
    assert!(folder.path().join("photos").is_dir());
}

/// Killing the process also releases its lock.
#[cfg(unix)]
#[test]
fn killed_process_loses_no_acknowledged_batch() {
    if let Some(folder) = std::env::var_os(FOLDER) {
        return write_until_killed(Path::new(&folder));
    }
    let folder = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    for life in 1..=6 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "storage_fs::killed_process_loses_no_acknowledged_batch",
                "--nocapture",
            ])
            .env(FOLDER, folder.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let said = output.lines().map_while(Result::ok);
        let indexes = said.filter_map(|line| line.strip_prefix("wrote ")?.parse::<u64>().ok());
        let last = indexes.take(7 * life).last().expect("the process wrote something");
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(last > acknowledged, "each life goes on where the one before it ended");
        acknowledged = last;
        let files = FsDisk::open(folder.path()).unwrap();
        let (_, recovered) = Storage::open(files, runs::OPTIONS).unwrap();
        assert!(recovered.entries.len() as u64 >= acknowledged, "{acknowledged} were written");
        assert!(recovered.entries.iter().all(|entry| entry.data == data(entry.index)));
    }
}

#[cfg_attr(not(unix), expect(dead_code))]
fn write_until_killed(folder: &Path) {
    let files = FsDisk::open(folder).unwrap();
    let (mut storage, recovered) = Storage::open(files, runs::OPTIONS).unwrap();
    for index in recovered.entries.len() as u64 + 1.. {
        let hard_state = Some(HardState { term: 1, vote: 1, commit: index });
        let entries = vec![runs::entry(index, 1, &data(index))];
        storage.write(&Batch { hard_state, reset: None, entries }).unwrap();
        storage.sync().unwrap();
        println!("wrote {index}");
        std::io::stdout().flush().unwrap();
    }
}

/// A copy holds what was synced before it began, and nothing that was never written.
#[test]
fn copy_of_a_folder_in_use_is_one_of_its_earlier_states() {
    const ENTRIES: u64 = 1_500;
    let folder = tempfile::tempdir().unwrap();
    let files = FsDisk::open(folder.path()).unwrap();
    let (mut storage, _) = Storage::open(files, runs::OPTIONS).unwrap();
    let (begun, synced) = (AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for index in 1..=ENTRIES {
                begun.store(index, Ordering::SeqCst);
                let hard_state = Some(HardState { term: 1, vote: 1, commit: index });
                let entries = vec![runs::entry(index, 1, &data(index))];
                storage.write(&Batch { hard_state, reset: None, entries }).unwrap();
                storage.sync().unwrap();
                synced.store(index, Ordering::SeqCst);
                if index % 40 == 0 {
                    let meta = SnapshotMeta { index, term: 1 };
                    storage.save_snapshot(meta, &data(index)).unwrap();
                    storage.compact(index).unwrap();
                }
            }
        });
        let mut copies = 0;
        while synced.load(Ordering::SeqCst) < ENTRIES {
            let least = synced.load(Ordering::SeqCst);
            let read = |copy| Ok(Storage::open(copy, runs::OPTIONS)?.1);
            let (recovered, _) = read_folder(folder.path(), StorageError::from, read).unwrap();
            let most = begun.load(Ordering::SeqCst);
            let snapshot = recovered.snapshot.map_or(0, |(meta, bytes)| {
                assert_eq!(bytes, data(meta.index));
                meta.index
            });
            assert!(recovered.entries.iter().all(|entry| entry.data == data(entry.index)));
            let last = recovered.entries.last().map_or(snapshot, |entry| entry.index);
            assert!((least..=most).contains(&last), "{last} is not from {least} to {most}");
            copies += 1;
        }
        assert!(copies > 0);
    });
}

#[test]
fn end_of_a_log_shows_whether_anything_was_written_since() {
    for seed in 0..20 {
        let folder = tempfile::tempdir().unwrap();
        let end = || read_folder(folder.path(), StorageError::from, |_| Ok(())).unwrap().1;
        let unused = end();
        assert!(unused.is_current());
        let (mut storage, _) =
            Storage::open(FsDisk::open(folder.path()).unwrap(), runs::OPTIONS).unwrap();
        assert!(!unused.is_current());
        for step in runs::run_of(seed).0 {
            let before = end();
            assert!(before.is_current());
            runs::execute(&mut storage, &step).unwrap();
            if matches!(step, runs::Step::Write(_)) {
                assert!(!before.is_current(), "seed {seed}: {step:?}");
            }
        }
    }
}

fn data(index: u64) -> Vec<u8> {
    vec![index as u8; (index * 97 % 1_500) as usize]
}

const FOLDER: &str = "STORAGE_FS_FOLDER";
