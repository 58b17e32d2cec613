//! Former names in `lua`.

use crate::error::Error;
use crate::lua::Interrupt;

impl Interrupt {
    /// Former name of [`Interrupt::reason_to_stop`].
    #[must_use]
    #[deprecated(note = "renamed to `reason_to_stop`")]
    pub fn due(&self) -> Option<Error> {
        self.reason_to_stop()
    }
}
