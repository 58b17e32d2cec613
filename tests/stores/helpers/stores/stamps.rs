//! Checks the versions of stores that use stamps as versions.
//!
//! The specification does not cover stamps. This module checks their order, and then removes them,
//! so that the entry can be compared with one of a store without versions.

use std::collections::BTreeMap;

use plimsoll::entry::{Entry, Key, Version};

/// Stamps seen so far.
#[derive(Default)]
pub struct Stamps {
    /// Greatest stamp as text. The text of stamps sorts in the order of their writes.
    greatest: String,
    /// Version of each key's last write, as far as it is known.
    last: BTreeMap<Key, Known>,
}

enum Known {
    Is(Version),
    /// The write did not return its version. The version is greater than this one.
    Above(String),
}

impl Stamps {
    /// Checks the entry that a write returned: its stamp must be greater than all earlier ones.
    pub fn written(&mut self, entry: Entry) -> Result<Entry, String> {
        let Some(text) = text_of(entry.version) else { return Ok(entry) };
        if text <= self.greatest {
            return Err(format!("WRONG version: {text} is not above {}", self.greatest));
        }
        self.last.insert(entry.key.clone(), Known::Is(entry.version));
        self.greatest = text;
        Ok(unversioned(entry))
    }

    /// Records a write that did not return its version.
    pub fn written_untold(&mut self, key: &Key) {
        self.last.insert(key.clone(), Known::Above(self.greatest.clone()));
    }

    /// Checks the entry that a read returned: it must have the version of the key's last write.
    pub fn read(&mut self, entry: Entry) -> Result<Entry, String> {
        let Some(text) = text_of(entry.version) else { return Ok(entry) };
        match self.last.get(&entry.key) {
            Some(Known::Is(version)) if *version == entry.version => {}
            Some(Known::Above(lower)) if text > *lower => {
                self.last.insert(entry.key.clone(), Known::Is(entry.version));
            }
            Some(Known::Is(version)) => {
                return Err(format!("WRONG version: {:?} was written as {version:?}", entry));
            }
            Some(Known::Above(_)) | None => return Err(format!("WRONG version of {entry:?}")),
        }
        self.greatest = text.max(std::mem::take(&mut self.greatest));
        Ok(unversioned(entry))
    }
}

fn text_of(version: Version) -> Option<String> {
    matches!(version, Version::Stamped { .. }).then(|| version.to_string())
}

fn unversioned(entry: Entry) -> Entry {
    Entry { version: Version::Unversioned, ..entry }
}
