//! Versions that are text, such as ETags.
//!
//! No client writes a value twice to one key, so the judges can use the value as the version. The
//! driver remembers the text that the store has named for each value. A text may be a hash of the
//! value, or repeat for any other reason: only what the store does with it counts.

use std::collections::HashMap;
use std::sync::Mutex;

use crate::core::types::entry::{Key, Version};
use crate::tools::fuzz::driver::version_number;
use crate::tools::fuzz::totals::lock;

#[derive(Default)]
pub struct VersionNames(Mutex<HashMap<Key, HashMap<i64, String>>>);

impl VersionNames {
    pub fn remember(&self, key: &Key, value: i64, name: &str) {
        lock(&self.0).entry(key.clone()).or_default().insert(value, name.to_owned());
    }

    pub fn name_of(&self, key: &Key, version: Version) -> Option<String> {
        lock(&self.0).get(key)?.get(&version_number(version)).cloned()
    }

    pub fn forget(&self, key: &Key) {
        lock(&self.0).remove(key);
    }
}
