//! The file system of a simulated computer. Each folder is a [`MemDisk`], with its faults.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use madsim::task::NodeId as ProcessId;
use plimsoll::storage::{Disk as _, DiskError, DiskErrorKind, MemDisk};
use plimsoll::system::Descriptor;

use crate::world::cut_power;

type Inode = u64;
const ROOT: Inode = 0;
const EIO: i32 = 5;
/// Files that lie outside the `MemDisk`, which can't shorten a file. No fault touches them.
const NOTES: [&str; 3] = ["lock", "server", "secret"];

#[derive(Clone, Debug)]
pub(super) struct Files(Arc<Mutex<FileSystem>>);

#[derive(Debug, Default)]
pub(super) struct FileSystem {
    folders: BTreeMap<Inode, Folder>,
    notes: BTreeMap<Inode, Vec<u8>>,
    /// Owner of each descriptor, and the file that it has locked.
    descriptors: BTreeMap<u64, (ProcessId, Option<Inode>)>,
    last_number: u64,
    pub is_full: bool,
    /// Size to which each folder can grow, in bytes.
    room: Option<u64>,
    /// Number of syncs that will fail. Their data stays for a later one, as in the cache of a device.
    pub failing_syncs: u64,
}

#[derive(Debug, Default)]
struct Folder {
    disk: MemDisk,
    names: BTreeMap<String, Inode>,
    unsynced_folders: Vec<String>,
}

#[derive(Debug)]
struct Open {
    files: Files,
    number: u64,
    parent: Inode,
    inode: Inode,
}

impl Files {
    pub fn new() -> Self {
        let folders = BTreeMap::from([(ROOT, Folder::default())]);
        Self(Arc::new(Mutex::new(FileSystem { folders, ..FileSystem::default() })))
    }

    pub fn lock(&self) -> MutexGuard<'_, FileSystem> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn open(&self, path: impl AsRef<Path>) -> Result<Box<dyn Descriptor>> {
        self.open_from(ROOT, path.as_ref())
    }

    fn open_from(&self, start: Inode, path: &Path) -> Result<Box<dyn Descriptor>> {
        let (mut system, mut parent, mut inode) = (self.lock(), start, start);
        for name in path.to_string_lossy().split('/').filter(|name| !name.is_empty()) {
            (parent, inode) =
                (inode, *system.folder(inode)?.names.get(name).ok_or(ErrorKind::NotFound)?);
        }
        let number = system.next_number();
        system.descriptors.insert(number, (madsim::plugin::node(), None));
        Ok(Box::new(Open { files: self.clone(), number, parent, inode }))
    }
}

impl FileSystem {
    /// Returns the disks of the folders that have data.
    pub fn disks(&mut self) -> Vec<&mut MemDisk> {
        self.folders.values_mut().map(|it| &mut it.disk).filter(|disk| disk.bytes() > 0).collect()
    }

    pub fn set_room(&mut self, bytes: Option<u64>) {
        self.room = bytes;
        self.disks().into_iter().for_each(|disk| disk.set_capacity(bytes));
    }

    pub fn has_lock(&self, process: ProcessId) -> bool {
        self.descriptors.values().any(|(owner, lock)| *owner == process && lock.is_some())
    }

    /// Closes the files of a process, and returns true if it had any.
    pub fn close_all(&mut self, process: ProcessId) -> bool {
        self.descriptors.extract_if(.., |_, (owner, _)| *owner == process).count() > 0
    }

    pub fn lose_power(&mut self, seed: u64) {
        let kept = Vec::from_iter(self.folders.keys().chain(self.notes.keys()).copied());
        for (inode, Folder { disk, names, unsynced_folders }) in &mut self.folders {
            cut_power(disk, seed ^ inode);
            let lost = std::mem::take(unsynced_folders);
            names.retain(|name, inode| kept.contains(inode) && !lost.contains(name));
            for name in disk.names().unwrap_or_default() {
                self.last_number += 1;
                names.insert(name, self.last_number);
            }
        }
    }

    fn folder(&mut self, inode: Inode) -> Result<&mut Folder> {
        self.folders.get_mut(&inode).ok_or(ErrorKind::NotADirectory.into())
    }

    fn is_on_disk(&self, inode: Inode) -> bool {
        !self.folders.contains_key(&inode) && !self.notes.contains_key(&inode)
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl Open {
    /// The destructors of a killed process still run, and must change nothing.
    fn writable(&self) -> Result<MutexGuard<'_, FileSystem>> {
        let system = self.files.lock();
        let may_write = system.descriptors.contains_key(&self.number);
        may_write.then_some(system).ok_or(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn on_disk<T>(
        &self,
        system: &mut FileSystem,
        call: impl FnOnce(&mut MemDisk, &str) -> std::result::Result<T, DiskError>,
    ) -> Result<T> {
        let Folder { disk, names, .. } = system.folder(self.parent)?;
        let (name, _) = names.iter().find(|it| *it.1 == self.inode).ok_or(ErrorKind::NotFound)?;
        call(disk, name).map_err(io_error)
    }

    /// Gives a file or folder in this folder a new name, or none.
    fn move_name(&self, from: &str, to: Option<&str>) -> Result<()> {
        let mut system = self.writable()?;
        let inode = *system.folder(self.inode)?.names.get(from).ok_or(ErrorKind::NotFound)?;
        let is_on_disk = system.is_on_disk(inode);
        let Folder { disk, names, .. } = system.folder(self.inode)?;
        match to {
            _ if !is_on_disk => {}
            Some(to) => disk.rename(from, to).map_err(io_error)?,
            None => disk.remove(from).map_err(io_error)?,
        }
        names.remove(from);
        names.extend(to.map(|to| (to.to_owned(), inode)));
        Ok(())
    }
}

impl Descriptor for Open {
    fn inode(&self) -> u64 {
        self.inode
    }

    fn read_all(&self) -> Result<Vec<u8>> {
        let mut system = self.files.lock();
        match system.notes.get(&self.inode) {
            Some(note) => Ok(note.clone()),
            None => self.on_disk(&mut system, |disk, name| disk.read(name).map(Vec::from)),
        }
    }

    fn room(&self) -> Option<u64> {
        Some(self.files.lock().room.unwrap_or(1 << 40))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let system = &mut *self.writable()?;
        match system.notes.get_mut(&self.inode) {
            Some(note) => {
                let (start, end) = (offset as usize, offset as usize + bytes.len());
                note.resize(note.len().max(end), 0);
                note[start..end].copy_from_slice(bytes);
                Ok(())
            }
            // A file system that copies on write needs space for each write.
            None if system.is_full => Err(ErrorKind::StorageFull.into()),
            None => self.on_disk(system, |disk, name| disk.write(name, offset, bytes)),
        }
    }

    fn set_len(&self, length: u64) -> Result<()> {
        let mut system = self.writable()?;
        system.notes.get_mut(&self.inode).ok_or(ErrorKind::Unsupported)?.truncate(length as usize);
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let mut system = self.writable()?;
        if let Some(left) = system.failing_syncs.checked_sub(1) {
            system.failing_syncs = left;
            return Err(Error::from_raw_os_error(EIO));
        }
        let Ok(folder) = system.folder(self.inode) else {
            return self.on_disk(&mut system, MemDisk::sync);
        };
        folder.unsynced_folders.clear();
        folder.disk.sync_names().map_err(io_error)
    }

    fn try_lock(&self, is_exclusive: bool) -> bool {
        let descriptors = &mut self.files.lock().descriptors;
        let is_free = descriptors
            .iter()
            .all(|(it, (_, lock))| *it == self.number || *lock != Some(self.inode));
        if is_free && is_exclusive {
            descriptors.entry(self.number).and_modify(|(_, lock)| *lock = Some(self.inode));
        }
        is_free
    }

    fn names(&self) -> Result<Vec<String>> {
        Ok(self.files.lock().folder(self.inode)?.names.keys().cloned().collect())
    }

    fn open_at(&self, name: &str) -> Result<Box<dyn Descriptor>> {
        self.files.open_from(self.inode, Path::new(name))
    }

    fn create_at(&self, name: &str, is_folder: bool) -> Result<()> {
        let mut system = self.writable()?;
        let (inode, folder) = (system.next_number(), system.folder(self.inode)?);
        if folder.names.contains_key(name) {
            return Err(ErrorKind::AlreadyExists.into());
        } else if is_folder {
            folder.unsynced_folders.push(name.to_owned());
            system.folders.insert(inode, Folder::default());
        } else if NOTES.contains(&name) {
            system.notes.insert(inode, Vec::new());
        } else if let (Err(error), Err(_)) =
            (folder.disk.write(name, 0, &[]), folder.disk.read(name))
        {
            return Err(io_error(error));
        }
        system.folder(self.inode)?.names.insert(name.to_owned(), inode);
        Ok(())
    }

    fn rename_at(&self, from: &str, to: &str) -> Result<()> {
        self.move_name(from, Some(to))
    }

    fn unlink_at(&self, name: &str) -> Result<()> {
        self.move_name(name, None)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.files.lock().descriptors.remove(&self.number);
    }
}

fn io_error(error: DiskError) -> Error {
    match error.kind {
        DiskErrorKind::NotFound => ErrorKind::NotFound.into(),
        DiskErrorKind::Full => ErrorKind::StorageFull.into(),
        _ => Error::from_raw_os_error(EIO),
    }
}
