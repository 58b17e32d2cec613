//! Storage returns only log entries that the node has written.
//!
//! An entry with sectors of two batches would be a command that no client has sent. Checked at each
//! start in a storage script.

use plimsoll::storage::StoredEntry;

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const NOTHING_INVENTED: Promise = Promise {
    name: "nothing invented",
    sentence: "in a storage script, each start returns only log entries that the node has written",
};

pub(crate) fn check_entries_were_written(
    node: u8,
    recovered: &[StoredEntry],
    written: &[StoredEntry],
) -> Result<(), Violation> {
    let invented = recovered.iter().find(|entry| !written.contains(entry));
    let Some(StoredEntry { index, term, .. }) = invented else { return Ok(()) };
    Err(NOTHING_INVENTED.broken(format!(
        "the disk of {} has an entry with index {index} and term {term}, but no batch had its data",
        NodeName(node)
    )))
}
