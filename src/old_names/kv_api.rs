//! Former names in `kv_api`.

/// Former name of [`crate::kv_api::BackendFuture`].
#[deprecated(note = "renamed to `BackendFuture`")]
pub type Answer<'a, T> = crate::core::kv_api::BackendFuture<'a, T>;
