//! Former names in `kv`.

use bytes::Bytes;

use crate::core::kv::{Action, FreeSpace, LogEntry, Rejection, StateMachine, Write};
use crate::core::types::clock::UnixMillis;

pub use crate::core::kv::CommandResult as Reply;
pub use crate::core::kv::FreeSpace as Room;
pub use crate::core::kv::RejectionReason as Reason;
pub use crate::core::kv::WriteResult as Written;

/// Former name of [`crate::kv::Rejection`].
#[deprecated(note = "renamed to `Rejection`")]
pub type Refusal = crate::core::kv::Rejection;

/// Former name of [`crate::kv::ApplyResult`].
#[deprecated(note = "renamed to `ApplyResult`")]
pub type Outcome = crate::core::kv::ApplyResult;

impl StateMachine {
    /// Former name of [`StateMachine::with_log_time`].
    #[deprecated(note = "renamed to `with_log_time`")]
    #[must_use]
    pub fn beginning(epoch: u64, log_time: UnixMillis) -> Self {
        Self::with_log_time(epoch, log_time)
    }

    /// Former name of [`StateMachine::rejection`].
    #[deprecated(note = "renamed to `rejection`")]
    #[must_use]
    pub fn refusal(&self, action: &Action, now: UnixMillis) -> Option<Rejection> {
        self.rejection(action, now)
    }

    /// Former name of [`StateMachine::free_space_for`].
    #[deprecated(note = "renamed to `free_space_for`")]
    #[must_use]
    pub fn room_for(&self, writes: &[Write], entries_max: usize, now: UnixMillis) -> FreeSpace {
        self.free_space_for(writes, entries_max, now)
    }
}

impl LogEntry {
    /// Former name of [`LogEntry::prepend_stamp`].
    #[deprecated(note = "renamed to `prepend_stamp`")]
    #[must_use]
    pub fn seal(stamp: UnixMillis, command: &[u8]) -> Bytes {
        Self::prepend_stamp(stamp, command)
    }

    /// Former name of [`LogEntry::peek_stamp`].
    #[deprecated(note = "renamed to `peek_stamp`")]
    #[must_use]
    pub fn stamp_of(bytes: &[u8]) -> Option<UnixMillis> {
        Self::peek_stamp(bytes)
    }
}

/// Former names in `kv::wire`.
pub(crate) mod wire_functions {
    use crate::core::kv::{CommandResult, wire};
    use crate::core::types::codec::{DecodeError, Reader, Writer};

    /// Former name of [`wire::encode_result`].
    #[deprecated(note = "renamed to `encode_result`")]
    pub fn encode_reply(writer: &mut Writer, reply: &CommandResult) {
        wire::encode_result(writer, reply);
    }

    /// Former name of [`wire::decode_result`].
    ///
    /// # Errors
    /// If the bytes are not a valid result.
    #[deprecated(note = "renamed to `decode_result`")]
    pub fn decode_reply(reader: &mut Reader) -> Result<CommandResult, DecodeError> {
        wire::decode_result(reader)
    }
}
