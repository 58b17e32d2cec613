//! Handles the responses to simulated clients.

use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::history::recorder::answers;
use plimsoll::kv::CommandResult;
use plimsoll::raft::{self, Failure};

use super::table::{Ending, Method, Variant, count_operation};
use super::{Clients, OpenOperation};
use crate::coverage::Mark;
use crate::world::Context;

impl Clients {
    /// Handles the answer to an operation.
    pub(super) fn handle_answer(
        &mut self,
        operation: OpenOperation,
        node: u8,
        answer: &raft::Success,
        context: &mut Context<'_>,
    ) {
        // A node has answered the request of a simulated client. For a read, it returns only the
        // log index at which its state is current. The client then reads the data from this state.
        match answer {
            raft::Success::Read { index } => self.finish_read(&operation, node, *index, context),
            raft::Success::Applied { reply, .. } => self.handle_reply(operation, reply, context),
            raft::Success::Changed { .. } | raft::Success::TransferStarted => {
                unreachable!("clients change no membership")
            }
        }
    }

    /// Reads the data for an operation from the state machine of a node, and ends the operation.
    ///
    /// The node has confirmed that its state is current. `index` is its last log index.
    fn finish_read(
        &mut self,
        read: &OpenOperation,
        node: u8,
        index: u64,
        context: &mut Context<'_>,
    ) {
        // The node has confirmed that its state machine is current, so the client can read from it.
        let machine = context.machine(node).expect("it has just answered");
        let keyspace = &self.keys.keyspaces[read.keyspace];
        let call = self.recording.call_at_mut(read.call);
        let outcome = answers::read(machine, keyspace, &call.request);

        // The label is the log position of the state that the read saw. With it, the final check of
        // the history knows which writes the result must contain.
        call.label = Some(answers::label(machine, index));
        if !context.nodes.leads(node) {
            context.coverage.mark(Mark::FollowerRead);
        }
        self.finish_operation(read, outcome, context);
    }

    /// Handles the reply of the state machine to a write.
    fn handle_reply(
        &mut self,
        write: OpenOperation,
        reply: &CommandResult,
        context: &mut Context<'_>,
    ) {
        // A write belongs to a client session. If that session has expired, the state machine does
        // not execute the write, and its reply contains no outcome.
        let request = &self.recording.call_at(write.call).request;
        let Some(outcome) = answers::written(request, reply) else {
            return self.handle_expired_session(write, context);
        };

        // The client has repeated a write of unknown outcome. The state machine either executed it
        // now, or returned the reply of its earlier execution.
        if write.has_unknown_outcome {
            let was_applied = write.was_applied_before;
            let mark = if was_applied { Mark::ResolvedApplied } else { Mark::ResolvedNow };
            context.coverage.mark(mark);
        }
        self.finish_operation(&write, outcome, context);
    }

    /// Handles a write whose session has expired.
    ///
    /// If the write was sent only once, the client sends it again in a new session. Otherwise its
    /// outcome stays unknown.
    fn handle_expired_session(&mut self, mut write: OpenOperation, context: &mut Context<'_>) {
        // The cluster executes a write only within a client session, and forgets a session that was
        // not used for some time. The client then opens a new one.
        context.coverage.mark(Mark::SessionExpired);
        let session = &mut self.clients[usize::from(write.client)].session;
        let used_session = write.stamp.map(|stamp| stamp.session);
        if session.id() == used_session {
            session.expired();
        }

        // An earlier copy may have been executed before the session expired.
        if write.send_count > 1 || write.has_unknown_outcome {
            return self.finish_unknown(&write, context);
        }

        // Without a stamp (a session and a number), the write counts as new, and gets one in the
        // new session.
        (write.stamp, write.send_count) = (None, 0);
        self.schedule_retry(write, context);
    }

    /// Handles the failure of an operation.
    pub(super) fn handle_failure(
        &mut self,
        operation: OpenOperation,
        failure: &Failure,
        context: &mut Context<'_>,
    ) {
        // A node has failed to execute the operation of a simulated client. If the cluster may
        // still execute a write, the client sends it again until the outcome is known.
        let is_write = operation.action.is_some();
        let is_unknown = failure.outcome == Outcome::Unknown || operation.has_unknown_outcome;
        if is_write && is_unknown {
            return self.handle_unknown_outcome(operation, context);
        }

        // Clients also send half of the writes that had no effect a second time, but not after all
        // faults are repaired.
        let is_first_attempt = operation.send_count < 2;
        let is_in_half = operation.call.is_multiple_of(2);
        if is_write && is_first_attempt && is_in_half && !self.is_healed {
            return self.schedule_retry(operation, context);
        }
        self.finish_failed(&operation, failure.to_error().kind(), context);
    }

    /// Handles the response to the opening of a session, and sends the waiting writes.
    pub(super) fn handle_opened_session(
        &mut self,
        index: u8,
        node: u8,
        answer: &raft::Success,
        context: &mut Context<'_>,
    ) {
        // A simulated client sends its writes within a session, and has requested one before its
        // first write.
        let raft::Success::Applied { reply: CommandResult::SessionOpened(id), .. } = answer else {
            unreachable!("{answer:?} is no answer to the opening of a session")
        };
        count_operation(context.coverage, Method::OpenSession, Variant::Plain, Ending::Done);
        let client = &mut self.clients[usize::from(index)];
        client.session.opened(*id);
        client.opening = None;

        // Some writes have waited for the session.
        for write in std::mem::take(&mut client.waiting_writes) {
            self.send_operation(write, node, context);
        }
    }

    /// Ends all writes that have waited for a session, because it could not be opened.
    pub(super) fn fail_opening(&mut self, index: u8, kind: ErrorKind, context: &mut Context<'_>) {
        // Without a session, the simulated client cannot send these writes.
        let ending = Ending::Failed(kind);
        count_operation(context.coverage, Method::OpenSession, Variant::Plain, ending);
        let client = &mut self.clients[usize::from(index)];
        client.opening = None;
        for write in std::mem::take(&mut client.waiting_writes) {
            self.finish_failed(&write, kind, context);
        }
    }
}
