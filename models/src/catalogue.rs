//! The tables of the CRDT models in one place. Each table is defined beside its model.

pub use crate::collection::catalogue::MODELS as TOMBSTONE_COLLECTION;
pub use crate::exchange::catalogue::MODELS as EXCHANGE;
pub use crate::group::{NamedModel, SearchScope};
pub use crate::lww_map::catalogue::MODELS as LWW_MAP;
