//! Former names in `codec`.

use crate::core::types::codec::{DecodeError, Reader};

impl Reader {
    /// Former name of [`Reader::expected`].
    #[must_use]
    #[deprecated(note = "renamed to `expected`")]
    pub const fn error(&self, what: &'static str) -> DecodeError {
        self.expected(what)
    }
}
