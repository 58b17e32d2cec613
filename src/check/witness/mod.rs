//! Checks a history with the order that the store recorded.
//!
//! The [labels](super::history::Label) of a history give each command and each read a position in
//! the log. [`check`] sorts all steps by this position and then makes one pass over them:
//! 1. It replays each call, and compares the result with the recorded one (`replay`).
//! 2. It checks that no call follows another one that started after it returned.
//! 3. It compares the deliveries of watches with the revisions (`deliveries`).
//!
//! If all results match, the order is a [`Certificate`], which
//! [`verify`](super::certificate::verify) checks again with separate code. The labels
//! themselves are not trusted: if the store recorded a wrong order or executed a command twice, the
//! check fails.
//!
//! The check takes O(n log n) time. It does not search for other orders. Without labels, only the
//! [versions](super::zones) can reveal a violation.

mod replay;
mod results;

use std::collections::BTreeMap;

use super::certificate::Certificate;
use super::deliveries;
use super::history::{Call, CallResult, CommandId, History, LogPosition, MaintenanceKind, Step};
use super::violation::Violation;
use crate::clock::UnixMillis;
use replay::Replay;
use results::Mismatch;

pub use crate::old_names::check::witness::*;

/// The reason why the recorded order of a history does not prove that it is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessError {
    /// The recorded order contradicts the results or the times of the calls.
    Violation(Violation),
    /// A label is missing, so the order is incomplete.
    Unlabelled(Violation),
}

/// Checks the recorded order of a history.
///
/// # Errors
/// The first contradiction or missing label.
pub fn check(history: &History) -> Result<Certificate, WitnessError> {
    check_executions(history)?;

    // The history is linearizable if its calls have the recorded results when they are repeated in
    // the order of the store's log. This order is then the certificate.
    let order = order(history)?;
    let mut checker = OrderChecker::new(history);
    for step in &order {
        checker.check_step(*step)?;
    }

    // Watches must have delivered the revisions that the replayed commands created.
    deliveries::check(history, &checker.replay.revisions).map_err(WitnessError::Violation)?;
    Ok(Certificate { order })
}

/// Returns the steps of a history in their recorded order.
///
/// Commands are sorted by log index. A read follows the command whose state it observed.
///
/// # Errors
/// - [`WitnessError::Unlabelled`] if a label is missing
/// - [`WitnessError::Violation`] if two commands have the same index
pub fn order(history: &History) -> Result<Vec<Step>, WitnessError> {
    // The label of a call is its position in the log. A read is not in the log. Its label is the
    // position of the last command before it. Reads with the same label are sorted by their times.
    let mut steps = Vec::with_capacity(history.calls.len() + history.upkeep.len());
    for (position, call) in (0..).zip(&history.calls) {
        if let Some(label) = label_in_order(call)? {
            let is_read = !call.request.is_command();
            let read_times = is_read.then_some((label.log_time, call.called_at, call.id));
            steps.push((RecordedPosition { index: label.index, read_times }, Step::Call(position)));
        }
    }

    // Upkeep consists of changes that the store made without a call.
    for (position, upkeep) in (0..).zip(&history.upkeep) {
        // The execution of a command is part of the order already, as the step of its call.
        let is_execution = matches!(upkeep.work, MaintenanceKind::Execute(_));
        if !is_execution {
            let log_position = RecordedPosition { index: upkeep.label.index, read_times: None };
            steps.push((log_position, Step::Upkeep(position)));
        }
    }
    steps.sort_unstable();

    // Each log index has one command, but many reads can follow the same command.
    for [(first_position, first), (second_position, second)] in steps.array_windows() {
        if first_position == second_position && first_position.read_times.is_none() {
            let index = first_position.index;
            return Err(two_commands_at_one_index(history, index, [*first, *second]));
        }
    }
    Ok(steps.into_iter().map(|(_, step)| step).collect())
}

/// The position of a step in the log, by which the steps are sorted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RecordedPosition {
    /// Log index of a command, or of the last command before a read.
    index: u64,
    /// Log time, start time and id of a read. None for a command, which comes before its reads.
    read_times: Option<(UnixMillis, u64, u64)>,
}

/// Returns the label of a call that belongs in the order, or None for any other call.
fn label_in_order(call: &Call) -> Result<Option<LogPosition>, WitnessError> {
    // The checker repeats the calls in the order of the store's log, and compares their results.
    // The label of a call is its position in this log. It is required for each result that depends
    // on the stored entries.
    let depends_on_entries = call.is_observation();
    let Some(label) = call.label else {
        if depends_on_entries {
            let explanation =
                format!("call {} succeeded or observed a key, but has no label", call.id);
            return Err(WitnessError::Unlabelled(Violation::new(explanation, [call])));
        }
        return Ok(None);
    };

    // A read that failed for another reason, such as a timeout, has no result to check.
    if !depends_on_entries && !call.request.is_command() {
        return Ok(None);
    }

    // The store must not execute a write that it rejected.
    let is_rejected = !depends_on_entries && call.outcome != CallResult::Unknown;
    if is_rejected {
        let explanation = format!(
            "call {} was executed at {label}, but its result means that it had no effect",
            call.id
        );
        return Err(WitnessError::Violation(Violation::new(explanation, [call])));
    }
    Ok(Some(label))
}

/// Explains that two commands cannot have the same log index.
fn two_commands_at_one_index(history: &History, index: u64, commands: [Step; 2]) -> WitnessError {
    let calls = commands.into_iter().filter_map(|command| match command {
        Step::Call(position) => Some(&history.calls[position as usize]),
        Step::Upkeep(_) => None,
    });
    let explanation = format!("two commands were executed at index {index}");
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
fn check_executions(history: &History) -> Result<(), WitnessError> {
    // A client repeats a command if it receives no answer, but the store must execute it only once.
    // Two executions of the same command are neighbours in this list.
    let executions = executions_of_calls(history);
    for [first, second] in executions.array_windows() {
        if first.command_id == second.command_id {
            let calls = [first.call, second.call];
            return Err(executed_twice(&first.command_id, first.index, second.index, calls));
        }
    }
    check_store_executions(history, &executions)
}

/// Checks the executions that the store recorded itself. `executions` contains those of the calls,
/// sorted by command.
fn check_store_executions(
    history: &History,
    executions: &[Execution<'_>],
) -> Result<(), WitnessError> {
    // The store can record itself which commands it has executed, and at which index of its log.
    // These records (upkeep) can reveal a second execution that no call contains.
    let mut index_of_command = BTreeMap::new();
    for upkeep in &history.upkeep {
        let MaintenanceKind::Execute(command) = upkeep.work else { continue };
        let index = upkeep.label.index;

        // The call that sent the command must have the same index.
        let position = executions.binary_search_by_key(&command, |execution| execution.command_id);
        let execution = position.ok().map(|position| &executions[position]);
        let call = execution.map(|execution| execution.call);
        if let Some(execution) = execution
            && execution.index != index
        {
            return Err(executed_twice(&command, execution.index, index, call));
        }

        if let Some(first_index) = index_of_command.insert(command, index) {
            return Err(executed_twice(&command, first_index, index, call));
        }
    }
    Ok(())
}

/// Returns the executions of all commands that have an id and a label, sorted by id and log index.
fn executions_of_calls(history: &History) -> Vec<Execution<'_>> {
    // The label of a call is the position in the log at which the store executed its command.
    let mut executions = Vec::new();
    for call in &history.calls {
        if let Some(command_id) = call.command.as_deref()
            && let Some(label) = call.label
            && call.request.is_command()
        {
            executions.push(Execution { command_id: *command_id, index: label.index, call });
        }
    }

    // Two executions of the same command become neighbours, which makes them easy to find.
    executions.sort_unstable_by_key(|execution| (execution.command_id, execution.index));
    executions
}

/// Explains that the store executed a command at two log indexes.
fn executed_twice<'a>(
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

/// Checks the steps of the recorded order one after the other.
struct OrderChecker<'a> {
    history: &'a History,
    replay: Replay<'a>,
    /// The call with the latest start among those checked so far.
    last_started_call: Option<&'a Call>,
    /// The call that was checked last.
    previous: Option<&'a Call>,
}

impl<'a> OrderChecker<'a> {
    const fn new(history: &'a History) -> Self {
        let needs_revisions = !history.deliveries.is_empty();
        let replay = Replay::new(needs_revisions);
        Self { history, replay, last_started_call: None, previous: None }
    }

    fn check_step(&mut self, step: Step) -> Result<(), WitnessError> {
        // Repeat the step, and compare its result with the recorded one.
        match step {
            // The store made this change without a call, so there are no times to check.
            Step::Upkeep(position) => {
                let upkeep = &self.history.upkeep[position as usize];
                let result = self.replay.replay_upkeep(step, upkeep);
                result.map_err(|mismatch| self.explain(mismatch, None))
            }
            Step::Call(position) => {
                let call = &self.history.calls[position as usize];
                self.check_real_time(call)?;
                let result = self.replay.replay_call(step, call);
                result.map_err(|mismatch| self.explain(mismatch, Some(call)))?;
                self.previous = Some(call);
                Ok(())
            }
        }
    }

    /// Checks that the next call did not return before an earlier call of the order started.
    fn check_real_time(&mut self, call: &'a Call) -> Result<(), WitnessError> {
        let Some(latest) = self.last_started_call else {
            self.last_started_call = Some(call);
            return Ok(());
        };

        // The store executes a call between its start and its return. So the order is wrong if this
        // call returned before any earlier one started. It is enough to compare it with the earlier
        // call that started last.
        if let Some(ended_at) = call.ended_at()
            && ended_at < latest.called_at
        {
            let index_of = |call: &Call| call.label.map_or(0, |label| label.index);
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

    /// Explains a wrong result with the calls that a reader needs: the call itself, the call that
    /// wrote the expected entry, and the call that wrote the returned one.
    fn explain(&self, mismatch: Mismatch, call: Option<&'a Call>) -> WitnessError {
        // To explain a wrong result, find the calls that wrote the expected and the returned entry.
        let calls = &self.history.calls;
        let expected_writer = match mismatch.expected_writer {
            Some(Step::Call(position)) => Some(&calls[position as usize]),
            Some(Step::Upkeep(_)) | None => None,
        };
        let returned_writer = match mismatch.returned_version {
            Some(version) => calls.iter().find(|writer| writer.version_made() == Some(version)),
            None => None,
        };

        // Without either of them, show the previous call of the order.
        let has_writer = expected_writer.is_some() || returned_writer.is_some();
        let previous = if has_writer { None } else { self.previous };
        let shown = call.into_iter().chain(expected_writer).chain(returned_writer).chain(previous);
        let violation = Violation::new(mismatch.explanation, shown);

        // The replay lacks a write if its position in the log (its label) was not recorded. If such
        // a write can have created the returned version, the result may be correct.
        let is_unknown_version = mismatch.is_future_version && returned_writer.is_none();
        if is_unknown_version && self.has_unlabelled_write_before(call) {
            return WitnessError::Unlabelled(violation);
        }
        WitnessError::Violation(violation)
    }

    /// Returns true if a write without a label can have taken effect before a call returned.
    fn has_unlabelled_write_before(&self, call: Option<&Call>) -> bool {
        // A label is the recorded position of a write in the log. Successful writes have one, and
        // failed writes had no effect. So only writes with an unknown outcome remain.
        let ended_at = call.and_then(Call::ended_at).unwrap_or(u64::MAX);
        self.history.calls.iter().any(|write| {
            write.outcome == CallResult::Unknown
                && write.label.is_none()
                && write.request.is_command()
                && write.called_at <= ended_at
        })
    }
}
