//! Handles the responses to simulated clients.

use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::history::recorder::answers;
use plimsoll::kv::{CommandResult, RejectionReason};
use plimsoll::raft::{self, Failure, RequestId, Response};

use super::{Clients, PendingOperation, RequestOrigin, state_machine_of};
use crate::coverage::Situation;
use crate::coverage::table::CoverageCategory;
use crate::world::Context;

impl Clients {
    pub(super) fn handle_response(
        &mut self,
        node: u8,
        response: &Response,
        context: &mut Context<'_>,
    ) {
        // If a watch (a subscription to key changes) sent the request, it handles the response.
        let mut watches = self.watches.iter_mut();
        if let Some(watch) = watches.find(|watch| watch.is_waiting_for(response.request)) {
            return watch.handle_connect_response(response, &mut self.history, context);
        }

        // Ignore a late response to a request that has already timed out.
        let Some(request) = self.pending_requests.remove(&response.request) else { return };
        match (request.origin, &response.result) {
            (RequestOrigin::Operation(operation), Ok(success)) => {
                self.handle_success(operation, node, success, context);
            }
            (RequestOrigin::Operation(operation), Err(failure)) => {
                self.handle_failure(operation, failure, context);
            }
            (RequestOrigin::OpenSession(client), Ok(success)) => {
                self.handle_opened_session(client, node, success, context);
            }
            (RequestOrigin::OpenSession(client), Err(failure)) => {
                self.handle_session_failure(client, failure.to_error().kind(), context);
            }
        }
    }

    pub(super) fn handle_node_down(&mut self, request_id: RequestId, context: &mut Context<'_>) {
        // If a watch sent the request, let the watch handle the failure.
        let mut watches = self.watches.iter_mut();
        if let Some(watch) = watches.find(|watch| watch.is_waiting_for(request_id)) {
            return watch.handle_node_down(context.coverage);
        }

        // There is nothing to do if the request has already timed out.
        let Some(request) = self.pending_requests.remove(&request_id) else { return };

        match request.origin {
            RequestOrigin::OpenSession(client) => {
                self.reconnect_to_random_node(client, context);
                self.handle_session_failure(client, ErrorKind::Unavailable, context);
            }
            RequestOrigin::Operation(operation) => {
                self.reconnect_to_random_node(operation.client, context);
                // A node that is down can't have executed the request.
                let failure = Failure::without_effect(raft::FailureReason::Stopped);
                self.handle_failure(operation, &failure, context);
            }
        }
    }

    /// Handles a node's successful response to an operation.
    fn handle_success(
        &mut self,
        operation: PendingOperation,
        node: u8,
        success: &raft::Success,
        context: &mut Context<'_>,
    ) {
        match success {
            raft::Success::Read { index } => self.finish_read(&operation, node, *index, context),
            raft::Success::Applied { reply, .. } => {
                self.handle_write_reply(operation, reply, context)
            }
            raft::Success::Changed { .. } | raft::Success::TransferStarted => {
                unreachable!("clients request no membership changes or leadership transfers")
            }
        }
    }

    /// Executes a client's read on a node, after the node has confirmed that it is up to date.
    fn finish_read(
        &mut self,
        read: &PendingOperation,
        node: u8,
        applied_index: u64,
        context: &mut Context<'_>,
    ) {
        // The node has confirmed that its state machine is up to date, having applied the Raft log
        // up to `applied_index`. We can now answer the read directly from that state machine.
        let state_machine = state_machine_of(node, context);
        let call = self.history.call(read.history_index);
        let result = answers::read(state_machine, &call.keyspace, &call.request);

        // Record the read's log position, so that the checker can order it among the writes.
        let log_position = answers::read_position(state_machine, applied_index);
        self.history.set_log_position(read.history_index, log_position);

        // Count the reads that followers serve, for the test coverage report.
        let is_follower = !context.nodes.leads(node);
        if is_follower {
            context.coverage.count_situation(Situation::FollowerRead);
        }
        self.finish_operation(read, result, context);
    }

    fn handle_write_reply(
        &mut self,
        write: PendingOperation,
        reply: &CommandResult,
        context: &mut Context<'_>,
    ) {
        // Newer writes have taken the place of this one in the session while it was on its way.
        if matches!(reply, CommandResult::Refused(it) if it.reason == RejectionReason::SequenceTooLow)
        {
            return self.give_up_with_unknown_outcome(&write, context);
        }

        // The reply contains the write's result, unless the client's session has expired.
        let request = &self.history.call(write.history_index).request;
        let Some(result) = answers::from_reply(request, reply) else {
            return self.handle_expired_session(write, context);
        };

        // If this reply is to a retry, count for test coverage which attempt applied the write.
        if write.has_unknown_outcome {
            let situation = if write.was_applied_by_earlier_attempt {
                Situation::ResolvedApplied
            } else {
                Situation::ResolvedNow
            };
            context.coverage.count_situation(situation);
        }
        self.finish_operation(&write, result, context);
    }

    /// Handles a write that the cluster has rejected because the client's session has expired.
    ///
    /// The client resends the write in a new session, unless that could execute it twice.
    fn handle_expired_session(&mut self, mut write: PendingOperation, context: &mut Context<'_>) {
        context.coverage.count_situation(Situation::SessionExpired);

        // Drop the session in which we sent the write, unless the client has already replaced it.
        let session = &mut self.clients[usize::from(write.client)].session;
        let expired_session_id = write.session_stamp.map(|stamp| stamp.session);
        if session.id() == expired_session_id {
            session.mark_expired();
        }

        // An earlier attempt may have executed the write. A new session could execute it again.
        let had_earlier_attempt = write.send_count > 1 || write.has_unknown_outcome;
        if had_earlier_attempt {
            return self.give_up_with_unknown_outcome(&write, context);
        }

        // The write was never executed, so resend it as a new write in the next session.
        write.session_stamp = None;
        write.send_count = 0;
        self.schedule_retry(write, context);
    }

    /// Handles a node's error response to an operation.
    fn handle_failure(
        &mut self,
        operation: PendingOperation,
        failure: &Failure,
        context: &mut Context<'_>,
    ) {
        if operation.is_write() {
            // We can't report the write as failed if any attempt may have taken effect.
            let is_this_attempt_in_doubt = failure.outcome == Outcome::Unknown;
            let is_earlier_attempt_in_doubt = operation.has_unknown_outcome;
            if is_this_attempt_in_doubt || is_earlier_attempt_in_doubt {
                return self.handle_unknown_outcome(operation, context);
            }

            // The write had no effect. To test retries, we resend every other write once.
            let is_first_attempt = operation.send_count <= 1;
            let is_chosen_for_retry = operation.history_index.is_multiple_of(2);
            if is_first_attempt && is_chosen_for_retry && !self.is_run_ending {
                return self.schedule_retry(operation, context);
            }
        }

        self.finish_failed(&operation, failure.to_error().kind(), context);
    }

    /// Stores a client's new session, and sends the writes that have waited for it.
    fn handle_opened_session(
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

        context.coverage.count_success(CoverageCategory::OPEN_SESSION);

        // A write needs a session, so the client can now send the writes that it has held back.
        let client = &mut self.clients[usize::from(client_index)];
        client.session.mark_opened(*session_id);
        client.is_opening_session = false;
        for write in std::mem::take(&mut client.waiting_writes) {
            self.send_operation(write, node, context);
        }
    }

    /// Handles a failed `OpenSession` request.
    pub(super) fn handle_session_failure(
        &mut self,
        client_index: u8,
        error_kind: ErrorKind,
        context: &mut Context<'_>,
    ) {
        context.coverage.count_failure(CoverageCategory::OPEN_SESSION, error_kind);

        // A write needs a session, so the writes that have waited for it fail with the same error.
        // The client's next write will try to open a session again.
        let client = &mut self.clients[usize::from(client_index)];
        client.is_opening_session = false;
        for write in std::mem::take(&mut client.waiting_writes) {
            self.finish_failed(&write, error_kind, context);
        }
    }
}
