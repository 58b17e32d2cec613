//! What a language without shapes can't see of one table, and how the table gets it back after a change.

#[cfg(feature = "lua-api")]
mod table;

use std::collections::BTreeSet;

use super::{Table, TableKey};
#[cfg(feature = "lua-api")]
pub(crate) use table::{record_shape, restore_shape};

/// The nulls of a list, which such a language sees as gaps.
pub(super) struct NullItems {
    keys: BTreeSet<TableKey>,
    gaps_max: usize,
}

impl NullItems {
    pub fn of(list: &Table) -> Self {
        Self { keys: list.nulls().cloned().collect(), gaps_max: Self::gaps_max(list) }
    }

    /// Returns how many gaps a changed list may have. One without nulls that gets a gap may well be a map of numbers.
    fn gaps_max(list: &Table) -> usize {
        if list.null_count() > 0 { list.len() + list.null_count() } else { 0 }
    }

    /// Fills the gaps of a changed list with nulls, unless it has become a map. Nulls that follow its end stay
    /// if it `keeps_its_end`.
    pub fn restore(&self, list: &mut Table, keeps_its_end: bool) {
        if self.keys.is_empty() {
            return;
        }
        let Some(mut length) = last_position(list.members().map(|(key, _)| key)) else { return };
        if length - list.len() - list.null_count() > self.gaps_max {
            return;
        }
        while keeps_its_end && self.keys.contains(&TableKey::position(length + 1)) {
            length += 1;
        }
        for key in (1..=length).map(TableKey::position) {
            if list.get(key.clone()).is_none() {
                list.insert_null(key);
            }
        }
    }
}

/// Returns the greatest key, or None if a key is no position.
pub(super) fn last_position(mut keys: impl Iterator<Item = TableKey>) -> Option<usize> {
    keys.try_fold(0, |last, key| match key {
        TableKey::Integer(position @ 1..) => Some(usize::try_from(position).ok()?.max(last)),
        _ => None,
    })
}
