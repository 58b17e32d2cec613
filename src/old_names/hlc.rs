//! Former names in `hlc`.

pub use crate::hlc::ClockRejection as ClockRefusal;
