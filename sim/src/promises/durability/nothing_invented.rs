//! Storage returns exactly the acknowledged data, with all or none of an interrupted call.
//!
//! An entry with sectors of two batches would be a command that no client has sent. Checked at each
//! start in a storage script.

use plimsoll::storage::Recovered;

use super::{Promise, Violation};
use crate::names::NodeName;

pub(crate) const NOTHING_INVENTED: Promise = Promise {
    name: "nothing invented",
    sentence: "in a storage script, each start returns exactly the acknowledged data, with all or \
               none of an interrupted call",
};

/// Checks the result of a start. `interrupted` is the data that an interrupted call would have left.
pub(crate) fn check_data_was_written(
    node: u8,
    recovered: &Recovered,
    acknowledged: &Recovered,
    interrupted: Option<&Recovered>,
) -> Result<(), Violation> {
    if recovered == acknowledged || Some(recovered) == interrupted {
        return Ok(());
    }
    let mut details = format!("the disk of {} differs", NodeName(node));
    details += &format!(" from the acknowledged data in {}", difference(recovered, acknowledged));
    if let Some(interrupted) = interrupted {
        let part = difference(recovered, interrupted);
        details += &format!(", and from the result of the interrupted call in {part}");
    }
    Err(NOTHING_INVENTED
        .broken(details)
        .witness(format_args!("{} loses power or is killed", NodeName(node))))
}

/// Names a part in which the data of two disks differs.
fn difference(first: &Recovered, second: &Recovered) -> String {
    let mut entries = first.entries.iter().zip(&second.entries);
    match entries.find(|(first, second)| first != second) {
        _ if first.snapshot != second.snapshot => "the snapshot".to_owned(),
        Some((entry, _)) => format!("the entry at index {}", entry.index),
        None if first.entries != second.entries => "the length of the log".to_owned(),
        None if first.identity != second.identity => "the identity".to_owned(),
        None => "the term, vote or commit index".to_owned(),
    }
}
