//! Observes how names and lengths change in a folder.
//!
//! A call is reported before it runs, and its end is not reported. So whatever it may change is
//! looked at again and again, until its thread has moved on.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::image::{FileId, Inode};

/// Number of remembered calls from which those of ended threads are sought.
const CALLS_BEFORE_SWEEP: usize = 16;

/// A step that reaches the disk whole or not at all.
pub struct Change {
    pub effect: Effect,
    /// Such as "removal".
    pub kind: &'static str,
    /// The paths that it concerns.
    pub subject: String,
}

pub enum Effect {
    /// Has each folder and name, with what the name stood for before.
    Names(Vec<(FileId, OsString, Option<Inode>)>),
    Shrinks(Inode, u64),
    Grows(Inode, u64),
}

pub struct Observer {
    folder: PathBuf,
    /// The names that the latest call of each thread may change.
    calls: BTreeMap<u32, Vec<(FileId, OsString)>>,
    /// For each such name, its folder, and what it stood for at the last look.
    names: BTreeMap<(FileId, OsString), (Inode, Option<Inode>)>,
    /// The file that a thread resizes, with its old and its new length.
    lengths: BTreeMap<u32, (Inode, u64, u64)>,
}

impl Observer {
    pub fn new(folder: &Path) -> Self {
        let (calls, names, lengths) = Default::default();
        Self { folder: folder.to_owned(), calls, names, lengths }
    }

    /// Returns the path of an inode within the folder, or None if it lies outside.
    pub fn place_of(&self, inode: &Inode) -> Option<PathBuf> {
        inode.path().strip_prefix(&self.folder).ok().map(Path::to_owned)
    }

    pub fn expect(
        &mut self,
        thread: u32,
        names: Vec<(Inode, OsString)>,
        length: Option<(Inode, u64)>,
    ) -> io::Result<()> {
        for (folder, name) in names {
            // An error, such as a name that is too long, will also fail the call.
            if let (Some(_), Ok(inode)) = (self.place_of(&folder), folder.entry(&name)) {
                self.calls.entry(thread).or_default().push((folder.id, name.clone()));
                self.names.entry((folder.id, name)).or_insert((folder, inode));
            }
        }
        if let Some((file, new)) = length.filter(|(file, _)| self.place_of(file).is_some()) {
            let old = file.metadata()?.len();
            self.lengths.extend((old != new).then_some((thread, (file, old, new))));
        }
        Ok(())
    }

    /// Returns the changes since the last look. `caller` has finished its earlier calls.
    pub fn look(&mut self, caller: u32) -> io::Result<Vec<Change>> {
        self.calls.remove(&caller);
        if self.calls.len() >= CALLS_BEFORE_SWEEP {
            self.calls.retain(|thread, _| Path::new(&format!("/proc/{thread}")).exists());
        }
        let mut changes = Vec::from_iter(self.look_at_names()?);
        self.names.retain(|name, _| self.calls.values().any(|names| names.contains(name)));

        for (thread, (file, old, new)) in std::mem::take(&mut self.lengths) {
            if file.metadata()?.len() == new {
                let path = self.place_of(&file).unwrap_or_default();
                let subject = format!("{} to {new} bytes", path.display());
                changes.push(match new < old {
                    true => {
                        Change { effect: Effect::Shrinks(file, new), kind: "truncation", subject }
                    }
                    false => {
                        Change { effect: Effect::Grows(file, new), kind: "extension", subject }
                    }
                });
            } else if thread != caller {
                self.lengths.insert(thread, (file, old, new));
            }
        }
        Ok(changes)
    }

    /// Calls that have run at the same time become one change, because their order is unknown.
    fn look_at_names(&mut self) -> io::Result<Option<Change>> {
        let (mut before, mut is_stable) = (BTreeMap::new(), false);
        // A renaming may fall between the looks at its two names.
        while !std::mem::replace(&mut is_stable, true) {
            for (name, (folder, known)) in &mut self.names {
                let current = folder.entry(&name.1)?;
                if current.as_ref().map(|it| it.id) != known.as_ref().map(|it| it.id) {
                    before.entry(name.clone()).or_insert(std::mem::replace(known, current));
                    is_stable = false;
                }
            }
        }
        let [gone, new] = [false, true].map(|exists| {
            let path = |name: &(FileId, OsString)| {
                let folder = self.place_of(&self.names[name].0).unwrap_or_default();
                folder.join(&name.1).display().to_string()
            };
            let names = before.keys().filter(|name| self.names[*name].1.is_some() == exists);
            Vec::from_iter(names.map(path)).join(" and ")
        });
        let (kind, subject) = match (gone.is_empty(), new.is_empty()) {
            (true, true) => return Ok(None),
            (true, false) => ("creation", new),
            (false, true) => ("removal", gone),
            (false, false) => ("renaming", format!("{gone} to {new}")),
        };
        let names = before.into_iter().map(|((folder, name), inode)| (folder, name, inode));
        Ok(Some(Change { effect: Effect::Names(names.collect()), kind, subject }))
    }
}
