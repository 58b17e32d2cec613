//! A read returns only a value that was written to its key, with its timestamp and deadline.
//!
//! Otherwise, a client would act on corrupt data. Checked for every read that returns a value.
//! `sim/src/clients/replicas/responses.rs` also reports this promise.

use plimsoll::crdt::VisibleValue;
use plimsoll::kv::QualifiedKey;

use super::{Promise, Violation, WriteLog};

pub(crate) const READS_WHAT_WAS_WRITTEN: Promise = Promise {
    name: "reads what was written",
    sentence: "a read returns only values that were written to its key, with their original \
               timestamp and deadline",
};

impl WriteLog {
    pub(super) fn check_was_written(
        &self,
        key: &QualifiedKey,
        result: &VisibleValue,
    ) -> Result<(), Violation> {
        let is_as_written = self.find_write(key, result.stamp).is_some_and(|write| {
            write.deadline == result.deadline && write.value.as_ref() == Some(&result.value)
        });
        if !is_as_written {
            return Err(READS_WHAT_WAS_WRITTEN.broken(format!(
                "a client read {key:?} = {:?} with the deadline {:?}, but the write was: {}{}",
                result.value.decode(),
                result.deadline,
                self.describe_write_at(key, Some(result.stamp)),
                self.describe_key_history(key)
            )));
        }
        Ok(())
    }
}
