//! Former names in `kv`.

pub use crate::kv::CommandResult as Reply;
pub use crate::kv::FreeSpace as Room;
pub use crate::kv::RejectionReason as Reason;
pub use crate::kv::WriteResult as Written;

/// Former name of [`crate::kv::Rejection`].
#[deprecated(note = "renamed to `Rejection`")]
pub type Refusal = crate::kv::Rejection;

/// Former name of [`crate::kv::ApplyResult`].
#[deprecated(note = "renamed to `ApplyResult`")]
pub type Outcome = crate::kv::ApplyResult;
