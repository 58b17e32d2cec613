//! Former names in the modules of `check`.

pub(crate) mod history {
    pub use crate::check::history::CallResult as Outcome;
    pub use crate::check::history::MaintenanceKind as Work;
    pub use crate::check::history::ReturnValue as Answer;

    /// Former name of [`crate::check::history::LogPosition`].
    #[deprecated(note = "renamed to `LogPosition`")]
    pub type Label = crate::check::history::LogPosition;

    /// Former name of [`crate::check::history::Maintenance`].
    #[deprecated(note = "renamed to `Maintenance`")]
    pub type Upkeep = crate::check::history::Maintenance;
}

pub(crate) mod session {
    pub use crate::check::session::SessionRejection as Refused;
}

pub(crate) mod spec {

    /// Former name of [`crate::check::spec::Rejection`].
    #[deprecated(note = "renamed to `Rejection`")]
    pub type Refusal = crate::check::spec::Rejection;

    /// Former name of [`crate::check::spec::FullKey`].
    #[deprecated(note = "renamed to `FullKey`")]
    pub type Name = crate::check::spec::FullKey;
}

pub(crate) mod witness {
    pub use crate::check::witness::WitnessError as Fault;
}
