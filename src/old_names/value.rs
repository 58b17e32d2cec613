//! Former names in `value`.

use crate::core::types::value::{Table, TableKey, Value};

impl Table {
    /// Former name of [`Table::non_array_pairs`].
    #[deprecated(note = "renamed to `non_array_pairs`")]
    pub fn other(&self) -> impl ExactSizeIterator<Item = (&TableKey, &Value)> {
        self.non_array_pairs()
    }
}
