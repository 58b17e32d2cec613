//! Former names in `lua`.

use crate::api::lua::Interrupt;
use crate::core::types::error::Error;

impl Interrupt {
    /// Former name of [`Interrupt::reason_to_stop`].
    #[must_use]
    #[deprecated(note = "renamed to `reason_to_stop`")]
    pub fn due(&self) -> Option<Error> {
        self.reason_to_stop()
    }
}
