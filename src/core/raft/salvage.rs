//! Rebuilds the state machine from the intact parts of a damaged folder.
//!
//! Up to the first lost entry, the log replays as always. Behind it, the state is unknown, and so
//! is the result of each condition. Commands without conditions still apply there. The others are
//! left out as a whole, and their keys are reported. An increment counts as conditional.
//!
//! A cluster that was not restored has started empty, so a log that is whole from its start needs
//! no snapshot. The data is never in memory more than twice, as at the start of a node.

use std::collections::{BTreeMap, BTreeSet};

use super::recovery::{apply_entry, command_bytes, may_involve_other_members};
use super::state::{FIRST_INDEX, SnapshotState};
use super::{ClusterId, Identity, Member, RaftId, StartError};
use crate::core::kv::{
    Command, DamagedSnapshot, FIRST_FORMAT, LogEntry, QualifiedKey, SHAPES_FORMAT, StateMachine,
    Write,
};
use crate::core::storage::salvage::Report;
use crate::core::storage::{Recovered, StoredEntry};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::Reader;
use crate::core::types::entry::{Condition, Version};

/// Intact data of the Raft stores.
pub(crate) struct SalvagedMachine {
    /// Its revision is at least that of the last known index, unless the snapshot is lost.
    pub machine: StateMachine,
    pub own_member: Option<Member>,
    pub has_other_members: bool,
    /// Log time up to which no write is lost, or 0.
    pub complete_until: UnixMillis,
    /// Keys whose last write was left out because of a condition.
    pub undecided: BTreeSet<QualifiedKey>,
    /// Number of entries in a damaged snapshot that the log cannot replace.
    pub unverified_keys: usize,
    /// True if the log was replayed on an empty state, in place of the first snapshot.
    pub starts_empty: bool,
}

impl SalvagedMachine {
    /// `epoch` must be random. It keeps the writes behind a loss from reusing versions. `unverified_at`
    /// is the time of day if the user accepts the entries of a damaged snapshot, which this takes from the report.
    ///
    /// # Errors
    /// If intact bytes have an unknown format.
    pub fn new(
        intact: Recovered,
        report: &mut Report,
        epoch: u64,
        unverified_at: Option<UnixMillis>,
    ) -> Result<Self, StartError> {
        let identity =
            intact.identity.map(Identity::decode).transpose().map_err(StartError::new)?;
        let damaged =
            report.damaged_snapshot.take().map(|(index, file)| DamagedSnapshot { index, file });
        let lacks_only_start = report.lost.first() == Some(&(FIRST_INDEX..=FIRST_INDEX));
        let first_epoch = lacks_only_start
            .then(|| epoch_of_empty_start(&intact.entries, damaged.as_ref(), epoch))
            .flatten();
        let first_loss = report.lost.get(usize::from(first_epoch.is_some()));
        let damaged = damaged.filter(|it| first_loss.is_some_and(|lost| *lost.start() <= it.index));
        let mut unverified_keys = 0;
        damaged.iter().for_each(|it| it.visit_entries(|_, _| unverified_keys += 1));
        let unverified = damaged.zip(unverified_at).filter(|_| unverified_keys > 0);

        let empty = SnapshotState::before_joining(ClusterId(0));
        let state = match (intact.snapshot, first_epoch) {
            (Some((_, bytes)), _) if unverified.is_some() => {
                SnapshotState::decode_header(&mut Reader::new(bytes))
            }
            (Some((_, bytes)), _) => SnapshotState::decode(bytes),
            (None, Some(epoch)) => {
                let machine = StateMachine::new(epoch).in_older_format(FIRST_FORMAT);
                Ok(SnapshotState { index: FIRST_INDEX, machine, ..empty })
            }
            (None, None) => Ok(empty),
        };
        let mut state = state.map_err(StartError::new)?;
        let own_id = identity.map(|it| it.id).or(state.members.keys().next().copied());
        let own_id = own_id.unwrap_or(RaftId(0));
        let has_other_members = state.members.len() > 1
            || intact.entries.iter().any(|entry| may_involve_other_members(entry, own_id));

        let starts_empty = first_epoch.is_some() && unverified.is_none();
        let (mut complete_until, mut has_loss) = (UnixMillis(0), true);
        if let Some((snapshot, now)) = unverified {
            (state.index, state.machine) = (snapshot.index, snapshot.into_machine(now));
        } else {
            let complete = intact.entries.iter().zip(state.index + 1..);
            for (entry, _) in complete.take_while(|(entry, index)| entry.index == *index) {
                apply_entry(&mut state, entry)?;
            }
            (complete_until, has_loss) =
                (state.machine.log_time(), state.index < report.last_index);
        }
        let mut salvaged = Self {
            complete_until,
            machine: if has_loss { state.machine.into_restored(epoch) } else { state.machine },
            own_member: state.members.remove(&own_id),
            has_other_members,
            undecided: BTreeSet::new(),
            unverified_keys,
            starts_empty,
        };
        if has_loss {
            let machine = &mut salvaged.machine;
            // The switch may be among the lost entries, and later values may have shapes.
            machine.switch_format(0, SHAPES_FORMAT);
            // Each entry has created at most one revision.
            machine.skip_to_revision(machine.revision() + (report.last_index - state.index));
            salvaged.apply_after_loss(&intact.entries, state.index)?;
        }
        Ok(salvaged)
    }

    fn apply_after_loss(&mut self, log: &[StoredEntry], applied: u64) -> Result<(), StartError> {
        // The start of a session may be lost, so the state machine can't recognize retries.
        let mut seen = BTreeSet::new();
        for entry in log {
            let Some(bytes) = command_bytes(entry) else { continue };
            let LogEntry { stamp, command } = LogEntry::decode(bytes).map_err(StartError::new)?;
            let is_retry = command.session.is_some_and(|it| !seen.insert((it.session, it.seq)));
            let writes = command.action.writes();
            if entry.index <= applied || is_retry || writes.is_empty() {
                continue;
            }
            if writes.iter().any(|write| write.condition() != Condition::None) {
                let changes = writes.iter().filter(|it| !matches!(it, Write::Check { .. }));
                self.undecided.extend(changes.map(|write| write.key().clone()));
                continue;
            }
            for write in writes.iter().filter(|it| !matches!(it, Write::Check { .. })) {
                self.undecided.remove(write.key());
            }
            self.machine.apply(entry.index, stamp, &Command::new(command.action));
        }
        Ok(())
    }
}

/// Returns the epoch of a cluster whose first snapshot is lost, or None if there is a sign of a restore.
///
/// The sessions in the log name the epoch. Versions give a restore away: they have another epoch, or
/// more revisions than the log has entries. The majority decides, because a client may come from
/// another cluster, and damage may change a version.
///
/// An increment names no version. But a cluster that starts empty switches to format version 2 before
/// it, and a restored one has that version from its backup.
fn epoch_of_empty_start(
    log: &[StoredEntry],
    damaged: Option<&DamagedSnapshot>,
    unused_epoch: u64,
) -> Option<u64> {
    let (mut votes, mut required) = (BTreeMap::<u64, (u64, u64)>::new(), Vec::new());
    let mut has_first_switch = false;
    for entry in log {
        let Some(bytes) = command_bytes(entry) else { continue };
        has_first_switch |= LogEntry::switches_to(&bytes) == Some(SHAPES_FORMAT);
        let command = LogEntry::decode(bytes).ok()?.command;
        if command.action.increment().is_some() && !has_first_switch {
            return None;
        }
        if let Some(stamp) = command.session {
            votes.entry(stamp.session.epoch).or_default().0 += 1;
        }
        for write in command.action.writes() {
            if let Condition::Version(version @ Version::Numbered { epoch, .. }) = write.condition()
            {
                votes.entry(epoch).or_default().1 += 1;
                required.push((version, entry.index));
            }
        }
    }
    let own_epoch = votes.iter().max_by_key(|(_, votes)| **votes).map_or(unused_epoch, |it| *it.0);

    let mut own_lead = 0_i64;
    let mut count = |version, index: u64| {
        let is_own = matches!(version, Version::Numbered { epoch, revision }
            if revision < index && (epoch == own_epoch || votes.is_empty()));
        own_lead += if is_own { 1 } else { -1 };
    };
    required.into_iter().for_each(|(version, index)| count(version, index));
    if let Some(snapshot) = damaged {
        if snapshot.index == FIRST_INDEX && snapshot.shows_data() {
            return None;
        }
        snapshot.visit_entries(|_, record| count(record.version, snapshot.index));
    }
    (own_lead >= 0).then_some(own_epoch)
}

#[cfg(test)]
mod tests;
