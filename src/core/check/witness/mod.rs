//! Checks a history by replaying its calls in the order of the store's log.
//!
//! Each *step* of a history is a client call or maintenance work, and has a [`LogPosition`].
//! [`check`] sorts all steps by this position and then makes one pass over them:
//! 1. It replays each call, and compares the result with the recorded one (`replay`).
//! 2. It checks that no call follows another one that started after it returned.
//! 3. It compares the deliveries of watches with the revisions (`deliveries`).
//!
//! If all results match, the order is a [`Certificate`], which
//! [`verify`](super::certificate::verify) checks again with separate code. The log positions
//! themselves are not trusted: if the store recorded a wrong order or executed a command twice, the
//! check fails.
//!
//! The check takes O(n log n) time. It does not search for other orders. Without log positions,
//! only the [versions](super::zones) can reveal a violation.

mod replay;
mod results;

use std::collections::BTreeMap;

use super::certificate::Certificate;
use super::deliveries;
use super::history::{
    Call, CallResult, CommandId, History, LogPosition, Maintenance, MaintenanceKind, Step,
};
use super::violation::Violation;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::Version;
use replay::Replay;
use results::Mismatch;

/// The reason why replaying a history in log order does not prove that it is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessError {
    /// The order of the calls in the log contradicts their results or their times.
    Violation(Violation),
    /// The log position of a call was not recorded, so the call cannot be replayed.
    Unlabelled(Violation),
}

/// Replays a history in log order. If all results match, returns this order as proof that the
/// history is linearizable.
///
/// # Errors
/// The first contradiction, or the first call without a log position.
pub fn check(history: &History) -> Result<Certificate, WitnessError> {
    check_at_most_once_execution(history)?;

    // Replay the calls in the order of the store's log, and compare their results.
    let order = order(history)?;
    let mut checker = LogOrderChecker::new(history);
    for step in &order {
        checker.check_step(*step)?;
    }

    // Watches must have delivered the revisions that the replayed commands created.
    deliveries::check(history, &checker.replay.revisions).map_err(WitnessError::Violation)?;
    Ok(Certificate { order })
}

/// Returns the calls and the maintenance work of a history in log order.
///
/// Commands are sorted by log index. A read follows the command whose state it observed.
///
/// # Errors
/// - [`WitnessError::Unlabelled`] if a log position is missing
/// - [`WitnessError::Violation`] if two commands have the same index
pub fn order(history: &History) -> Result<Vec<Step>, WitnessError> {
    let mut steps = Vec::with_capacity(history.calls.len() + history.maintenance.len());
    for (index, call) in (0..).zip(&history.calls) {
        if let Some(log_position) = log_position_to_replay(call)? {
            steps.push((SortKey::for_call(call, log_position), Step::Call(index)));
        }
    }
    for (index, maintenance) in (0..).zip(&history.maintenance) {
        // Skip the store's records of executed writes: the loop above has added their calls.
        if !matches!(maintenance.work, MaintenanceKind::Execute(_)) {
            steps.push((SortKey::for_command(maintenance.log_position), Step::Upkeep(index)));
        }
    }
    steps.sort_unstable();

    // Each log index has one command, but many reads can follow the same command.
    for equal_steps in steps.chunk_by_mut(|(first_key, _), (second_key, _)| first_key == second_key)
    {
        let [(key, first), (_, second), ..] = *equal_steps else { continue };
        match key.kind {
            StepKind::Command => {
                return Err(duplicate_index_error(history, key.log_index, [first, second]));
            }
            StepKind::Read => equal_steps.sort_by_key(|(_, read)| read_order(history, *read)),
        }
    }
    Ok(steps.into_iter().map(|(_, step)| step).collect())
}

/// Sorts commands by log index, and each read after the command whose state it observed.
///
/// The key omits the times of reads to stay small: a history can have millions of steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    log_index: u64,
    kind: StepKind,
}

/// Breaks ties at the same log index: the command comes first, then the reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StepKind {
    Command,
    Read,
}

impl SortKey {
    const fn for_command(log_position: LogPosition) -> Self {
        Self { log_index: log_position.index, kind: StepKind::Command }
    }

    const fn for_call(call: &Call, log_position: LogPosition) -> Self {
        let kind = if call.request.is_write() { StepKind::Command } else { StepKind::Read };
        Self { log_index: log_position.index, kind }
    }
}

/// Returns the key that orders reads of the same log index: by log time, then by their start.
fn read_order(history: &History, read: Step) -> (Option<UnixMillis>, u64, u64) {
    let call = history.call_for(read).expect("each read is a call");
    let log_time = call.log_position.map(|log_position| log_position.log_time);
    (log_time, call.called_at, call.id)
}

/// Returns the log position at which to replay a call, or None if the call needs no replay.
fn log_position_to_replay(call: &Call) -> Result<Option<LogPosition>, WitnessError> {
    let Call { id, log_position: recorded_position, .. } = *call;
    let Some(log_position) = recorded_position else {
        // A result that depends on the stored data cannot be checked without a log position.
        if call.depends_on_state() {
            let explanation = format!("call {id} succeeded or observed a key, but has no label");
            return Err(WitnessError::Unlabelled(Violation::new(explanation, [call])));
        }
        return Ok(None);
    };
    if call.depends_on_state() {
        return Ok(Some(log_position));
    }

    // The call failed for a reason such as a timeout. A failed read has no result to check.
    if !call.request.is_write() {
        return Ok(None);
    }

    // The store may execute a write with an unknown outcome, but not a write that it rejected.
    if call.outcome == CallResult::Unknown {
        return Ok(Some(log_position));
    }
    let explanation = format!(
        "call {id} was executed at {log_position}, but its result means that it had no effect"
    );
    Err(WitnessError::Violation(Violation::new(explanation, [call])))
}

/// Returns the error for two commands that have the same log index.
fn duplicate_index_error(history: &History, log_index: u64, commands: [Step; 2]) -> WitnessError {
    let calls = commands.into_iter().filter_map(|command| history.call_for(command));
    let explanation = format!("two commands were executed at index {log_index}");
    WitnessError::Violation(Violation::new(explanation, calls))
}

/// The execution of a command that a client sent.
struct Execution<'a> {
    command_id: CommandId,
    /// Log index at which the command was executed.
    index: u64,
    call: &'a Call,
}

/// Checks that the store executed no command of a client session twice.
fn check_at_most_once_execution(history: &History) -> Result<(), WitnessError> {
    // After sorting, two executions of the same command are neighbours.
    let executions = executions_sorted_by_command(history);
    for [first, second] in executions.array_windows() {
        if first.command_id == second.command_id {
            let calls = [first.call, second.call];
            return Err(executed_twice_error(&first.command_id, first.index, second.index, calls));
        }
    }
    check_store_executions(history, &executions)
}

/// Looks for commands that were executed twice according to the store's own records.
///
/// `client_executions` contains the executions that clients know of, sorted by command id.
fn check_store_executions(
    history: &History,
    client_executions: &[Execution<'_>],
) -> Result<(), WitnessError> {
    let mut index_by_command = BTreeMap::new();
    for Maintenance { log_position, work } in &history.maintenance {
        let MaintenanceKind::Execute(command_id) = work else { continue };
        let log_index = log_position.index;

        // The store and the client must agree on the log index of the command.
        let found =
            client_executions.binary_search_by_key(command_id, |execution| execution.command_id);
        let client_execution = found.ok().map(|index| &client_executions[index]);
        let call = client_execution.map(|execution| execution.call);
        if let Some(execution) = client_execution
            && execution.index != log_index
        {
            return Err(executed_twice_error(command_id, execution.index, log_index, call));
        }

        // The store must list each command only once.
        if let Some(first_index) = index_by_command.insert(*command_id, log_index) {
            return Err(executed_twice_error(command_id, first_index, log_index, call));
        }
    }
    Ok(())
}

/// Returns the log index at which each client write was executed, sorted by command id and index.
fn executions_sorted_by_command(history: &History) -> Vec<Execution<'_>> {
    let mut executions = Vec::new();
    for call in &history.calls {
        if let Some(command_id) = call.command.as_deref()
            && let Some(log_position) = call.log_position
            && call.request.is_write()
        {
            executions.push(Execution { command_id: *command_id, index: log_position.index, call });
        }
    }

    executions.sort_unstable_by_key(|execution| (execution.command_id, execution.index));
    executions
}

/// Returns the error for a command that the store executed at two log indexes.
fn executed_twice_error<'a>(
    command: &CommandId,
    first_index: u64,
    second_index: u64,
    calls: impl IntoIterator<Item = &'a Call>,
) -> WitnessError {
    let CommandId { session: (epoch, opened_at), seq } = command;
    let explanation = format!(
        "command {seq} of client session {epoch:x}@{opened_at} was executed at index {first_index} \
         and again at index {second_index}"
    );
    WitnessError::Violation(Violation::new(explanation, calls))
}

/// Replays a history in log order, and checks the result and the timing of each call.
struct LogOrderChecker<'a> {
    history: &'a History,
    replay: Replay<'a>,
    /// The call with the latest start among those checked so far.
    last_started_call: Option<&'a Call>,
    /// The call that was checked last.
    previous_call: Option<&'a Call>,
}

impl<'a> LogOrderChecker<'a> {
    const fn new(history: &'a History) -> Self {
        let needs_revisions = !history.deliveries.is_empty();
        let replay = Replay::new(needs_revisions);
        Self { history, replay, last_started_call: None, previous_call: None }
    }

    fn check_step(&mut self, step: Step) -> Result<(), WitnessError> {
        match step {
            Step::Call(index) => {
                let call = &self.history.calls[index as usize];
                self.check_real_time_order(call)?;
                let result = self.replay.replay_call(step, call);
                result.map_err(|mismatch| self.mismatch_error(mismatch, Some(call)))?;
                self.previous_call = Some(call);
                Ok(())
            }
            Step::Upkeep(index) => {
                let maintenance = &self.history.maintenance[index as usize];
                let result = self.replay.replay_maintenance(step, maintenance);
                result.map_err(|mismatch| self.mismatch_error(mismatch, None))
            }
        }
    }

    /// Checks real-time order: a call that returned before another call started must come first in
    /// the log.
    fn check_real_time_order(&mut self, call: &'a Call) -> Result<(), WitnessError> {
        let Some(latest) = self.last_started_call else {
            self.last_started_call = Some(call);
            return Ok(());
        };

        // Of all calls earlier in the log, only the call that started last needs a comparison.
        if let Some(ended_at) = call.ended_at()
            && ended_at < latest.called_at
        {
            let index_of = |call: &Call| call.log_position.map_or(0, |position| position.index);
            let explanation = format!(
                "call {} returned at {ended_at}, before call {} started at {}, but the recorded \
                 order has them at index {} and index {}",
                call.id,
                latest.id,
                latest.called_at,
                index_of(call),
                index_of(latest),
            );
            return Err(WitnessError::Violation(Violation::new(explanation, [latest, call])));
        }

        if call.called_at > latest.called_at {
            self.last_started_call = Some(call);
        }
        Ok(())
    }

    /// Converts a wrong result to an error. The error lists the wrong call, and the calls that
    /// wrote the expected and the returned entry.
    fn mismatch_error(&self, mismatch: Mismatch, call: Option<&'a Call>) -> WitnessError {
        let expected_writer = mismatch.expected_writer.and_then(|step| self.history.call_for(step));
        let returned_writer = mismatch.returned_version.and_then(|version| self.writer_of(version));

        // If neither writer is known, list the preceding call in the log for context.
        let has_writer = expected_writer.is_some() || returned_writer.is_some();
        let context = if has_writer { None } else { self.previous_call };
        let calls = [call, expected_writer, returned_writer, context].into_iter().flatten();
        let violation = Violation::new(mismatch.explanation, calls);

        // The result may be correct if the version comes from a write that the replay had to skip.
        let is_unexplained_version = mismatch.is_newer_than_replay && returned_writer.is_none();
        let returned_at = call.map_or(u64::MAX, Call::latest_effect_time);
        if is_unexplained_version && self.has_skipped_write_started_by(returned_at) {
            return WitnessError::Unlabelled(violation);
        }
        WitnessError::Violation(violation)
    }

    /// Returns the successful call that created a version.
    fn writer_of(&self, version: Version) -> Option<&'a Call> {
        self.history.calls.iter().find(|call| call.created_version() == Some(version))
    }

    /// Returns true if a write with an unknown outcome and no log position had started by `time`.
    ///
    /// The replay skips such a write, although the store may have executed it.
    fn has_skipped_write_started_by(&self, time: u64) -> bool {
        self.history.calls.iter().any(|call| {
            let has_log_position = call.log_position.is_some();
            call.request.is_write()
                && call.outcome == CallResult::Unknown
                && !has_log_position
                && call.called_at <= time
        })
    }
}
