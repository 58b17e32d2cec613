//! Former names in the modules of `check`.

use crate::core::check::history::{Call, Request};
use crate::core::check::spec::Spec;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Version;

pub(crate) mod history {
    pub use crate::core::check::history::CallResult as Outcome;
    pub use crate::core::check::history::MaintenanceKind as Work;
    pub use crate::core::check::history::ReturnValue as Answer;

    /// Former name of [`crate::check::history::LogPosition`].
    #[deprecated(note = "renamed to `LogPosition`")]
    pub type Label = crate::core::check::history::LogPosition;

    /// Former name of [`crate::check::history::Maintenance`].
    #[deprecated(note = "renamed to `Maintenance`")]
    pub type Upkeep = crate::core::check::history::Maintenance;
}

pub(crate) mod session {
    pub use crate::core::check::session::SessionRejection as Refused;
}

pub(crate) mod spec {

    /// Former name of [`crate::check::spec::Rejection`].
    #[deprecated(note = "renamed to `Rejection`")]
    pub type Refusal = crate::core::check::spec::Rejection;

    /// Former name of [`crate::check::spec::FullKey`].
    #[deprecated(note = "renamed to `FullKey`")]
    pub type Name = crate::core::check::spec::FullKey;
}

pub(crate) mod witness {
    pub use crate::core::check::witness::WitnessError as Fault;
}

impl Call {
    /// Former name of [`Self::depends_on_state`].
    #[must_use]
    #[deprecated(note = "renamed to `depends_on_state`")]
    pub fn is_observation(&self) -> bool {
        self.depends_on_state()
    }

    /// Former name of [`Self::created_version`].
    #[must_use]
    #[deprecated(note = "renamed to `created_version`")]
    pub fn version_made(&self) -> Option<Version> {
        self.created_version()
    }
}

impl Request {
    /// Former name of [`Self::is_write`].
    #[must_use]
    #[deprecated(note = "renamed to `is_write`")]
    pub const fn is_command(&self) -> bool {
        self.is_write()
    }
}

impl Spec {
    /// Former name of [`Self::remove_expired`].
    #[deprecated(note = "renamed to `remove_expired`")]
    pub fn advance(&mut self, now: UnixMillis) -> usize {
        self.remove_expired(now)
    }

    /// Former name of [`Self::advance_time`].
    #[deprecated(note = "renamed to `advance_time`")]
    pub fn pass(&mut self, now: UnixMillis) -> UnixMillis {
        self.advance_time(now)
    }
}
