//! Rebuilds the state machine from the intact parts of a damaged folder.
//!
//! Up to the first lost entry, the log replays as always. Behind it, the state is unknown, and so
//! is the result of each condition. Commands without conditions still apply there. The others are
//! left out as a whole, and their keys are reported.

use std::collections::BTreeSet;

use super::recovery::{apply_entry, command_bytes, may_involve_other_members};
use super::state::SnapshotState;
use super::{ClusterId, Identity, Member, RaftId, StartError};
use crate::core::kv::{Command, LogEntry, QualifiedKey, SHAPES_FORMAT, StateMachine, Write};
use crate::core::storage::salvage::Report;
use crate::core::storage::{Recovered, StoredEntry};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Condition;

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
}

impl SalvagedMachine {
    /// `epoch` must be random. It keeps the writes behind a loss from reusing versions. `unverified` is
    /// the index and the rest of a damaged snapshot, if the user accepts it.
    ///
    /// # Errors
    /// If intact bytes have an unknown format.
    pub fn new(
        intact: Recovered,
        report: &Report,
        epoch: u64,
        unverified: Option<(u64, StateMachine)>,
    ) -> Result<Self, StartError> {
        let identity =
            intact.identity.map(Identity::decode).transpose().map_err(StartError::new)?;
        let mut state = match intact.snapshot {
            Some((_, bytes)) => SnapshotState::decode(bytes).map_err(StartError::new)?,
            None => SnapshotState::before_joining(ClusterId(0)),
        };
        let own_id = identity.map(|it| it.id).or(state.members.keys().next().copied());
        let own_id = own_id.unwrap_or(RaftId(0));
        let has_other_members = state.members.len() > 1
            || intact.entries.iter().any(|entry| may_involve_other_members(entry, own_id));

        let complete = intact.entries.iter().zip(state.index + 1..);
        for (entry, _) in complete.take_while(|(entry, index)| entry.index == *index) {
            apply_entry(&mut state, entry)?;
        }
        let mut salvaged = Self {
            complete_until: state.machine.log_time(),
            machine: state.machine,
            own_member: state.members.remove(&own_id),
            has_other_members,
            undecided: BTreeSet::new(),
        };
        if state.index < report.last_index {
            if let Some(snapshot) = unverified {
                (state.index, salvaged.machine) = snapshot;
                salvaged.complete_until = UnixMillis(0);
            }
            let machine = &mut salvaged.machine;
            *machine = StateMachine::restore(machine.snapshot(), epoch).map_err(StartError::new)?;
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

#[cfg(test)]
mod tests;
