//! Parses the lines of a storage script.

use plimsoll::storage::{Batch, HardState, SnapshotMeta, StoredEntry};

use super::parse_number;
use crate::world::raft::{CallFault, StorageCall, StorageEvent};

pub(super) fn parse(words: &[&str]) -> Result<StorageEvent, String> {
    let (call, fault) = match words {
        ["is", "killed"] => return Ok(StorageEvent::Kill),
        ["loses", "power"] => return Ok(StorageEvent::PowerLoss(Vec::new())),
        ["loses", "power", "and", "changes", lost @ ..] => {
            let lost = lost.iter().map(|number| parse_number(number));
            return Ok(StorageEvent::PowerLoss(lost.collect::<Result<_, _>>()?));
        }
        ["damages", "byte", offset, "of", file] => {
            return Ok(StorageEvent::Damage((*file).to_owned(), parse_number(offset)?));
        }
        [call @ .., "killed", "before", "operation", number] => {
            (call, Some(CallFault::KillBefore(parse_number(number)?)))
        }
        [call @ .., "error", "in", "operation", number] => {
            (call, Some(CallFault::ErrorIn(parse_number(number)?)))
        }
        call => (call, None),
    };
    let call = match call {
        ["starts"] => return Ok(StorageEvent::Start(fault)),
        ["writes", "term", term, "vote", vote, "commit", commit, log @ ..] => {
            let (term, vote) = (parse_number(term)?, parse_number(vote)?);
            let hard_state = HardState { term, vote, commit: parse_index(commit)? };
            StorageCall::Write(parse_batch(hard_state, log)?)
        }
        ["saves", "snapshot", index, "of", "term", term] => {
            let (index, term) = (parse_index(index)?, parse_number(term)?);
            StorageCall::SaveSnapshot(SnapshotMeta { index, term })
        }
        ["compacts", "up", "to", index] => StorageCall::Compact(parse_index(index)?),
        ["makes", "a", "spare"] => StorageCall::MakeSpare,
        ["saves", "identity", byte] => StorageCall::SaveIdentity(parse_number(byte)?),
        unknown => {
            return Err(format!(
                "unknown storage event {:?}; use starts, writes, saves snapshot, compacts, makes a \
                 spare, saves identity, is killed, loses power or damages",
                unknown.join(" ")
            ));
        }
    };
    Ok(StorageEvent::Call(call, fault))
}

fn parse_batch(hard_state: HardState, log: &[&str]) -> Result<Batch, String> {
    let HardState { term, commit, .. } = hard_state;
    let mut batch = Batch { hard_state: Some(hard_state), ..Batch::default() };
    match log {
        [] => {}
        ["reset"] => batch.reset = Some((commit, term)),
        ["entries", first, "to", last, "with", size, "times", byte] => {
            let data = vec![parse_number(byte)?; parse_number::<u16>(size)?.into()].into();
            let entry = StoredEntry { term, data, ..StoredEntry::default() };
            let indexes = parse_index(first)?..=parse_index(last)?;
            if indexes.is_empty() {
                return Err(format!("entries {first} to {last}: write the lower index first"));
            }
            batch.entries = indexes.map(|index| StoredEntry { index, ..entry.clone() }).collect();
        }
        _ => {
            let forms = "reset, or entries FIRST to LAST with SIZE times BYTE";
            return Err(format!("unknown change of the log {:?}; use {forms}", log.join(" ")));
        }
    }
    Ok(batch)
}

fn parse_index(word: &str) -> Result<u64, String> {
    let invalid = |_| format!("invalid log index {word:?}; use 0 to {}", u8::MAX);
    word.parse::<u8>().map(u64::from).map_err(invalid)
}
