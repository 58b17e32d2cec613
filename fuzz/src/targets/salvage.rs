//! Writes a folder of Raft or of a replica, damages it, and saves what is intact.
//!
//! The input has up to three edits, and then the contents of the folder. A folder that a node rejects
//! counts as damaged. What is saved can be restored, and from an intact folder it is what was written.

use plimsoll::cli::salvage_fuzzer_input;
use plimsoll::kv::StateMachine;
use plimsoll::raft::{Identity, load_single_node_state};
use plimsoll::storage::{Batch, MemDisk, Recovered, Storage};

use super::input::Input;
use super::storage::{OPTIONS, disk_with, edit, files_of, recovered};

/// Stands in for contents without a snapshot. Few random contents can be loaded.
const VALID_FOLDER: &[u8] = include_bytes!("../../corpus/salvage/intact_raft_folder").split_at(1).1;

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let edits: Vec<_> = (0..input.below(4)).map(|_| input.fewer_than(16)).collect();
    let mut contents = recovered(input.rest());
    if contents.snapshot.is_none() {
        contents = recovered(VALID_FOLDER);
    }
    let written = files_of(&write(contents.clone()));
    let (mut files, mut is_edited) = (written.clone(), false);
    for mut input in edits.into_iter().map(Input::new) {
        // `edit` repairs the checksum, and a flip does not.
        if input.below(2) == 0 {
            edit(&mut files, input);
            is_edited = true;
        } else if let Some(file) = files.values_mut().nth_back(input.below(8)) {
            let offset = input.byte() as usize * 256 + input.byte() as usize;
            let length = file.len().max(1);
            file.get_mut(offset % length).into_iter().for_each(|byte| *byte ^= input.byte());
        }
    }

    let opened = Storage::open(disk_with(&files), OPTIONS).ok().map(|(_, recovered)| recovered);
    // The salvage uses the reader of the node, so the two would agree on a loss.
    if let Some(opened) = opened.as_ref().filter(|_| !is_edited) {
        assert_eq!((&opened.snapshot, &opened.entries), (&contents.snapshot, &contents.entries));
    }
    for unverified in [false, true] {
        let (is_intact, snapshot) = salvage_fuzzer_input(&disk_with(&files), unverified);
        assert!(opened.is_some() || !is_intact);
        assert!(is_intact || files != written);
        if let Some(loaded) = opened.clone().filter(|_| is_intact).and_then(load) {
            assert_eq!(snapshot, Some(loaded.snapshot()));
        }
        if let Some(snapshot) = snapshot {
            StateMachine::restore(snapshot, 2).unwrap();
        }
    }
}

fn write(contents: Recovered) -> MemDisk {
    let (mut storage, _) = Storage::open(MemDisk::new(), OPTIONS).unwrap();
    storage.save_identity(&contents.identity.unwrap()).unwrap();
    let (meta, snapshot) = contents.snapshot.unwrap();
    storage.save_snapshot(meta, &snapshot).unwrap();
    let mut reset = Some((meta.index, meta.term));
    for entry in contents.entries {
        storage
            .write(&Batch { hard_state: None, reset: reset.take(), entries: vec![entry] })
            .unwrap();
        storage.sync().unwrap();
    }
    storage.into_disk()
}

fn load(recovered: Recovered) -> Option<StateMachine> {
    let identity = Identity::decode(recovered.identity.clone()?).ok()?;
    load_single_node_state(&identity, recovered).ok()?
}
