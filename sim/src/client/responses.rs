//! Handles the responses to simulated clients.

use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::history::recorder::answers;
use plimsoll::kv::CommandResult;
use plimsoll::raft::{self, Failure};

use super::table::{Ending, Method, Variant, count_operation};
use super::{Clients, OpenOperation};
use crate::coverage::{Coverage, Situation};
use crate::world::Context;

impl Clients {
    /// Handles a node's successful response to an operation.
    pub(super) fn handle_success(
        &mut self,
        operation: OpenOperation,
        node: u8,
        success: &raft::Success,
        context: &mut Context<'_>,
    ) {
        match success {
            raft::Success::Read { index } => self.finish_read(&operation, node, *index, context),
            raft::Success::Applied { reply, .. } => {
                self.handle_write_result(operation, reply, context)
            }
            raft::Success::Changed { .. } | raft::Success::TransferStarted => {
                unreachable!("clients request no membership changes or leadership transfers")
            }
        }
    }

    /// Completes a linearizable read from a node's state machine, after the node has confirmed `read_index`.
    fn finish_read(
        &mut self,
        read: &OpenOperation,
        node: u8,
        read_index: u64,
        context: &mut Context<'_>,
    ) {
        // The node has only confirmed that its state is current. Now read from its state machine.
        let machine = context.machine(node).expect("a node that responds is running");
        let keyspace = &self.keys.keyspaces[read.keyspace];
        let request = &self.recording.call(read.call_index).request;
        let result = answers::read(machine, keyspace, request);

        // The linearizability check needs the log position (epoch and index) that the read saw.
        let log_position = answers::read_position(machine, read_index);
        self.recording.set_log_position(read.call_index, log_position);
        if !context.nodes.leads(node) {
            context.coverage.count_situation(Situation::FollowerRead);
        }
        self.finish_operation(read, result, context);
    }

    /// Handles the result that the state machine has returned for a write.
    fn handle_write_result(
        &mut self,
        write: OpenOperation,
        command_result: &CommandResult,
        context: &mut Context<'_>,
    ) {
        // Convert the result for the history. None means that the client's session has expired.
        let request = &self.recording.call(write.call_index).request;
        let Some(call_result) = answers::from_reply(request, command_result) else {
            return self.handle_expired_session(write, context);
        };

        if write.has_unknown_outcome {
            count_resolved_outcome(&write, context.coverage);
        }
        self.finish_operation(&write, call_result, context);
    }

    /// Handles a write whose session has expired.
    ///
    /// If the write was sent only once, the client sends it again in a new session. Otherwise its
    /// outcome stays unknown.
    fn handle_expired_session(&mut self, mut write: OpenOperation, context: &mut Context<'_>) {
        context.coverage.count_situation(Situation::SessionExpired);

        // Drop the expired session, unless the client has already replaced it.
        let session = &mut self.clients[usize::from(write.client)].session;
        let expired_session_id = write.session_stamp.map(|stamp| stamp.session);
        if session.id() == expired_session_id {
            session.mark_expired();
        }

        // An earlier attempt may have executed the write before the session expired.
        if write.send_count > 1 || write.has_unknown_outcome {
            return self.finish_unknown(&write, context);
        }

        // Resend the write as a new write, in the next session.
        write.session_stamp = None;
        write.send_count = 0;
        self.schedule_retry(write, context);
    }

    /// Handles a node's error response to an operation.
    pub(super) fn handle_failure(
        &mut self,
        operation: OpenOperation,
        failure: &Failure,
        context: &mut Context<'_>,
    ) {
        if operation.is_write() {
            let may_have_effect =
                failure.outcome == Outcome::Unknown || operation.has_unknown_outcome;
            if may_have_effect {
                return self.handle_unknown_outcome(operation, context);
            }

            // The write had no effect. To test retries, resend every second such write once.
            let is_first_attempt = operation.send_count <= 1;
            let is_chosen_for_retry = operation.call_index.is_multiple_of(2);
            if is_first_attempt && is_chosen_for_retry && !self.are_faults_repaired {
                return self.schedule_retry(operation, context);
            }
        }
        self.finish_failed(&operation, failure.to_error().kind(), context);
    }

    /// Stores a client's new session, and sends the writes that have waited for it.
    pub(super) fn handle_opened_session(
        &mut self,
        client_index: u8,
        node: u8,
        success: &raft::Success,
        context: &mut Context<'_>,
    ) {
        let raft::Success::Applied { reply: CommandResult::SessionOpened(session_id), .. } =
            success
        else {
            unreachable!("unexpected response to OpenSession: {success:?}")
        };
        count_operation(context.coverage, Method::OpenSession, Variant::Plain, Ending::Done);

        let client = &mut self.clients[usize::from(client_index)];
        client.session.mark_opened(*session_id);
        client.is_opening_session = false;
        for write in std::mem::take(&mut client.waiting_writes) {
            self.send_operation(write, node, context);
        }
    }

    /// Handles a failed `OpenSession` request: fails all writes that have waited for the session.
    pub(super) fn handle_session_failure(
        &mut self,
        client_index: u8,
        kind: ErrorKind,
        context: &mut Context<'_>,
    ) {
        count_operation(
            context.coverage,
            Method::OpenSession,
            Variant::Plain,
            Ending::Failed(kind),
        );

        let client = &mut self.clients[usize::from(client_index)];
        client.is_opening_session = false;
        for write in std::mem::take(&mut client.waiting_writes) {
            self.finish_failed(&write, kind, context);
        }
    }
}

/// Counts, for the coverage report, a write whose outcome the client has learned only through a retry.
fn count_resolved_outcome(write: &OpenOperation, coverage: &mut Coverage) {
    if write.was_applied_before_retry {
        // The retry found that an earlier attempt had already been applied.
        coverage.count_situation(Situation::ResolvedApplied);
    } else {
        // The write was applied only now, after the client sent the retry.
        coverage.count_situation(Situation::ResolvedNow);
    }
}
