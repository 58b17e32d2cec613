//! Sends the operations of simulated clients, and repeats those with an unknown outcome.

use plimsoll::check::history::{self, CallResult, ReturnValue};
use plimsoll::entry::{Key, Version};
use plimsoll::error::ErrorKind;
use plimsoll::history::recorder::answers;
use plimsoll::kv::{Action, Command};
use plimsoll::raft::{Request, RequestId};

use super::operation::{GeneratedOperation, OperationGenerator};
use super::recording::Purpose;
use super::table::{Ending, Method, Variant, count_operation};
use super::{Clients, OpenOperation, PendingRequest, RequestContent};
use crate::choices::Subject;
use crate::coverage::Mark;
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::world::Context;

impl Clients {
    /// Starts several operations of a client at once (a *burst*), and schedules the next burst.
    pub(super) fn run_burst(&mut self, index: u8, context: &mut Context<'_>) {
        // The simulated clients work in bursts, with pauses between them. Before each burst, a
        // client gives up requests that a fault has left without a response, and restarts its
        // watch.
        self.give_up_overdue_requests(context);
        self.tend_watch(index, context);
        if self.is_healed {
            // At the end of the run, clients start no operations any more, but still give up
            // overdue requests.
            if !self.pending.is_empty() {
                context.wake_at(context.now_us + BURST_AFTER_HEALING_US, u32::from(index));
            }
            return;
        }

        // The next burst begins after 50 % to 150 % of the average time.
        let n = self.clients[usize::from(index)].operation_count;
        let mut rng = context.rng_for(Subject::Operation { client: index, n });
        let period_us = context.plan.burst_period_ms * 1_000;
        let wait_us = rng.between(period_us / 2, period_us * 3 / 2);
        context.wake_at(context.now_us + wait_us, u32::from(index));

        for _ in 0..rng.between(1, context.plan.burst_max) {
            self.start_operation(index, context);
        }
    }

    /// Starts a random operation of a client.
    fn start_operation(&mut self, index: u8, context: &mut Context<'_>) {
        // The seed of the run and the number of the operation determine what a simulated client
        // does.
        let client = &mut self.clients[usize::from(index)];
        client.operation_count += 1;
        let connected_to = client.connected_to;
        let subject = Subject::Operation { client: index, n: client.operation_count };

        // A recorded schedule can list operations that the replay must leave out, in the same way
        // as it lists faults. Random runs perform all operations, so they draw no such fault.
        let draw_no_fault = |_: &mut Rng| None;
        let is_left_out = context.choices.choose_fault(subject, draw_no_fault).is_some();
        if is_left_out {
            return;
        }

        // Most operations go to the node to which the client is connected, and the others to a
        // random one.
        let mut rng = context.rng_for(subject);
        let generated = self.generate(index, context.plan, &mut rng);
        let uses_connected_node = rng.chance(CONNECTED_NODE_PER_MILLION);
        let node = if uses_connected_node { connected_to } else { any_node(&mut rng, context) };
        let operation = self.record_start(index, node, generated);
        self.send_operation(operation, node, context);
    }

    /// Generates a random operation for a client.
    pub(super) fn generate(&self, index: u8, plan: &Plan, rng: &mut Rng) -> GeneratedOperation {
        // A listing returns only one page. Half of the listings continue where the last page ended.
        let client = &self.clients[usize::from(index)];
        let is_continued = rng.chance(CONTINUED_LISTINGS_PER_MILLION);
        let cursor = if is_continued { client.cursor.as_str() } else { "" };

        // Each write of a run has a unique value, so that a read shows which write it returns.
        let generator = OperationGenerator {
            plan,
            keys: &self.keys,
            known_versions: &client.known_versions,
            cursor,
            unique: i64::from(client.operation_count) * CLIENTS_MAX + i64::from(index),
        };
        generator.generate(rng)
    }

    /// Records the start of an operation.
    pub(super) fn record_start(
        &mut self,
        index: u8,
        node: u8,
        generated: GeneratedOperation,
    ) -> OpenOperation {
        // The history contains the start, the end and the result of each client operation. The
        // final check of the run decides whether the results are correct.
        let keyspace = &self.keys.keyspaces[generated.keyspace];
        OpenOperation {
            client: index,
            call: self.recording.begin_call(index, node, keyspace, generated.request),
            method: generated.method,
            variant: generated.variant,
            keyspace: generated.keyspace,
            action: generated.action,
            stamp: None,
            send_count: 0,
            has_unknown_outcome: false,
            was_applied_before: false,
        }
    }

    /// Sends an operation to a node. A write first waits for an open session.
    pub(super) fn send_operation(
        &mut self,
        mut operation: OpenOperation,
        node: u8,
        context: &mut Context<'_>,
    ) {
        // Only a write has an action, which is its command. A read needs no session.
        let Some(action) = operation.action.clone() else {
            let content = RequestContent::Operation(operation);
            return self.send_request(content, node, Request::Read, context);
        };
        let session = &mut self.clients[usize::from(operation.client)].session;
        if operation.stamp.is_none() && session.needs_opening() {
            return self.wait_for_session(operation, node, context);
        }

        // The stamp of a write consists of the session and a number. If the client repeats the
        // write under the same number, the state machine does not execute it again.
        let stamp = match operation.stamp {
            None => {
                let Ok(stamp) = session.begin() else {
                    return self.finish_failed(&operation, ErrorKind::RateLimited, context);
                };
                self.recording.record_stamp(operation.call, stamp);
                stamp
            }
            Some(first) => {
                // The session may have ended, or have given up this write.
                let Some(stamp) = session.stamp_for_retry(first) else {
                    return self.finish_unknown(&operation, context);
                };
                stamp
            }
        };

        operation.stamp = Some(stamp);
        operation.send_count += 1;
        // The history contains the log position of the write once a node has executed it.
        let log_position = self.recording.call_at(operation.call).label;
        operation.was_applied_before = log_position.is_some();
        let command = Command { session: Some(stamp), action };
        let content = RequestContent::Operation(operation);
        self.send_request(content, node, Request::Write(command), context);
    }

    /// Keeps a write until its client has a session, and opens a session if that has not begun.
    fn wait_for_session(&mut self, write: OpenOperation, node: u8, context: &mut Context<'_>) {
        let index = write.client;
        let client = &mut self.clients[usize::from(index)];
        client.waiting_writes.push(write);
        if client.opening.is_none() {
            let request = Request::Write(Command::new(Action::OpenSession));
            self.send_request(RequestContent::OpenSession(index), node, request, context);
        }
    }

    /// Sends a request to a node, and records it until its response arrives.
    fn send_request(
        &mut self,
        content: RequestContent,
        node: u8,
        request: Request,
        context: &mut Context<'_>,
    ) {
        // Operations have different timeouts: a quarter, half, three quarters or all of the longest
        // one. Some of them therefore expire in the middle of a fault.
        let timeout_max_ms = context.plan.patience_ms;
        let timeout_ms = match &content {
            RequestContent::Operation(operation) => {
                let quarters = 1 + u64::from(operation.call) % 4;
                (timeout_max_ms * quarters / 4).max(TIMEOUT_MIN_MS)
            }
            RequestContent::OpenSession(_) => timeout_max_ms,
        };

        // Failure reports describe each request by its purpose.
        let id = context.ask(node, request, timeout_ms);
        let purpose = match &content {
            RequestContent::Operation(operation) => Purpose::Call(operation.call),
            RequestContent::OpenSession(client) => {
                self.clients[usize::from(*client)].opening = Some(id);
                Purpose::OpenSession(*client)
            }
        };

        self.recording.record_request(id, purpose);

        // The node responds by the deadline, unless a fault has paused or crashed it. The client
        // then gives up a little later.
        let give_up_us = context.now_us + (timeout_ms + GRACE_MS) * 1_000;
        self.pending.insert(id, PendingRequest { content, node, give_up_us });
    }

    /// Gives up requests without a response in time. Their node may be paused or gone.
    fn give_up_overdue_requests(&mut self, context: &mut Context<'_>) {
        let now_us = context.now_us;
        for request in self.pending_where(|request| request.give_up_us <= now_us) {
            context.coverage.mark(Mark::ClientGaveUp);
            self.fail_request(request, ErrorKind::Timeout, context);
        }
    }

    /// Handles a request that will get no response. A write may still have been applied, or be
    /// applied later.
    pub(super) fn fail_request(
        &mut self,
        request: RequestId,
        kind: ErrorKind,
        context: &mut Context<'_>,
    ) {
        // The request of a simulated client has timed out, or its connection has broken. A read has
        // no effect, so it has simply failed. But the cluster may have executed a write.
        let Some(request) = self.pending.remove(&request) else { return };
        match request.content {
            RequestContent::OpenSession(client) => self.fail_opening(client, kind, context),
            RequestContent::Operation(read) if read.action.is_none() => {
                self.finish_failed(&read, kind, context);
            }
            RequestContent::Operation(write) => self.handle_unknown_outcome(write, context),
        }
    }

    /// Records that the outcome of a write is unknown, and schedules another attempt to learn it.
    pub(super) fn handle_unknown_outcome(
        &mut self,
        mut write: OpenOperation,
        context: &mut Context<'_>,
    ) {
        // The cluster may or may not have executed the write. To learn this, the client sends the
        // write again under the same number (stamp) of its session. The cluster executes a number
        // only once, and returns the first result to a repetition.
        let stamp = write.stamp.expect("a write that was sent has a stamp");
        self.clients[usize::from(write.client)].session.keep_for_retry(stamp);
        if !write.has_unknown_outcome {
            write.has_unknown_outcome = true;
            self.recording.end_call(write.call, CallResult::Unknown, None);
            count_operation(context.coverage, write.method, write.variant, Ending::Unknown);
        }

        if write.send_count >= ATTEMPTS_MAX {
            return self.finish_unknown(&write, context);
        }
        self.schedule_retry(write, context);
    }

    /// Schedules another attempt of an operation, after a random wait.
    pub(super) fn schedule_retry(&mut self, operation: OpenOperation, context: &mut Context<'_>) {
        // Once all faults are repaired, the clients hurry to finish their operations.
        let mut rng = retry_rng(operation.client, operation.call, context);
        let wait_max_us =
            if self.is_healed { RETRY_WAIT_MAX_AFTER_HEALING_US } else { RETRY_WAIT_MAX_US };
        let wait_us = rng.between(RETRY_WAIT_MIN_US, wait_max_us);

        // The simulator wakes the client at that time, and passes the token of this wake-up.
        self.last_retry_token += 1;
        context.wake_at(context.now_us + wait_us, self.last_retry_token);
        self.retries.insert(self.last_retry_token, operation);
    }

    /// Sends an operation again. `wake_up` is the number of the timer that has ended the wait.
    pub(super) fn retry(
        &mut self,
        operation: OpenOperation,
        wake_up: u32,
        context: &mut Context<'_>,
    ) {
        // An earlier attempt of this client operation has failed, or its outcome is unknown. The
        // next one goes to a random node. At the end of the run, when all faults are repaired, it
        // goes to a member of the cluster: a removed node could not execute it.
        let mut rng = retry_rng(operation.client, wake_up, context);
        let node = if self.is_healed {
            rng.pick(&context.nodes.wanted())
        } else {
            any_node(&mut rng, context)
        };

        // A repeated write has the same session and number (its stamp) as before, so that the
        // cluster executes it only once. The simulator counts how often this was tested.
        let has_same_stamp = operation.stamp.is_some();
        if has_same_stamp {
            context.coverage.mark(Mark::SentAgain);
        }
        self.send_operation(operation, node, context);
    }

    /// Records the final outcome of an operation.
    pub(super) fn finish_operation(
        &mut self,
        operation: &OpenOperation,
        outcome: CallResult,
        context: &mut Context<'_>,
    ) {
        // The simulator counts how each operation ended, to show what the runs have tested. If the
        // outcome was unknown, the client has now learned it by repeating the write.
        if operation.has_unknown_outcome {
            count_operation(context.coverage, Method::Resolve, Variant::Plain, Ending::Done);
        }
        let ending = Ending::of(&outcome);
        count_operation(context.coverage, operation.method, operation.variant, ending);
        self.known_outcomes += 1;

        self.learn_from_result(operation, &outcome);
        self.recording.end_call(operation.call, outcome, None);
        self.release_stamp(operation);
    }

    /// Ends an operation that has failed without an effect.
    pub(super) fn finish_failed(
        &mut self,
        operation: &OpenOperation,
        kind: ErrorKind,
        context: &mut Context<'_>,
    ) {
        self.finish_operation(operation, answers::failed(kind), context);
    }

    /// Ends a write whose outcome stays unknown.
    pub(super) fn finish_unknown(&mut self, write: &OpenOperation, context: &mut Context<'_>) {
        self.recording.end_call(write.call, CallResult::Unknown, None);
        if !write.has_unknown_outcome {
            count_operation(context.coverage, write.method, write.variant, Ending::Unknown);
        }
        self.release_stamp(write);
    }

    /// Allows the session to forget a write, because the client will not send it again.
    fn release_stamp(&mut self, operation: &OpenOperation) {
        if let Some(stamp) = operation.stamp {
            self.clients[usize::from(operation.client)].session.finish(stamp);
        }
    }

    /// Remembers the versions in a result, for conditions of later writes, and the position at
    /// which a listing ended.
    pub(super) fn learn_from_result(&mut self, operation: &OpenOperation, outcome: &CallResult) {
        use history::Request;

        // Some writes of the simulated clients have a condition: they succeed only if the key still
        // has a certain version. For these conditions, each client remembers the versions that it
        // has seen.
        let client = &mut self.clients[usize::from(operation.client)];
        let mut remember = |key: &Key, version: Version| {
            if let Some(index) = self.keys.index_of(operation.keyspace, key) {
                client.known_versions[index].add(version);
            }
        };

        match (outcome, &self.recording.call_at(operation.call).request) {
            (
                CallResult::Ok(ReturnValue::Entry(entry)),
                Request::Get(key) | Request::Entry(key),
            ) => {
                remember(key, entry.version);
            }
            (CallResult::Ok(ReturnValue::Entry(entry)), Request::Put(put)) => {
                remember(&put.key, entry.version);
            }
            (CallResult::Ok(ReturnValue::Page(page)), _) => {
                for item in &page.items {
                    remember(&item.key, item.version);
                }
                // A later listing can continue after this page.
                client.cursor = if page.has_more { page.cursor.clone() } else { String::new() };
            }
            // The error of a put contains the version that the key has.
            (CallResult::Failed(refusal), Request::Put(put)) => {
                if let Some(version) = refusal.current {
                    remember(&put.key, version);
                }
            }
            _ => {}
        }
    }

    /// Connects a client to another node after its node has ended.
    pub(super) fn change_node(&mut self, client: u8, context: &mut Context<'_>) {
        // The random choice depends on the seed of the run, on the client and on this number.
        let n = self.last_retry_token;
        let mut rng = context.rng_for(Subject::Operation { client, n });
        self.clients[usize::from(client)].connected_to = any_node(&mut rng, context);
    }
}

/// Returns a random node that clients know. It may be down.
pub(super) fn any_node(rng: &mut Rng, context: &Context<'_>) -> u8 {
    rng.pick(&context.nodes.known())
}

/// Returns the random numbers for a decision about a retry. They depend only on the seed of the
/// run, on the client and on `number`.
fn retry_rng(client: u8, number: u32, context: &Context<'_>) -> Rng {
    let n = FIRST_RETRY_DECISION + number;
    context.rng_for(Subject::Operation { client, n })
}

/// Smallest number that seeds a random decision about a retry. Smaller numbers seed the operations
/// of the client.
const FIRST_RETRY_DECISION: u32 = 1 << 30;
/// Shortest wait before an operation is sent again, in microseconds.
const RETRY_WAIT_MIN_US: u64 = 50_000;
/// Longest wait before an operation is sent again, in microseconds.
const RETRY_WAIT_MAX_US: u64 = 1_500_000;
/// Longest wait before an operation is sent again, after all faults are repaired, in microseconds.
const RETRY_WAIT_MAX_AFTER_HEALING_US: u64 = 300_000;
/// Probability, per million, that an operation goes to the node to which its client is connected.
const CONNECTED_NODE_PER_MILLION: u32 = 700_000;
/// Probability, per million, that a listing continues where the client's last one ended.
const CONTINUED_LISTINGS_PER_MILLION: u32 = 500_000;
/// Upper limit for the number of clients.
const CLIENTS_MAX: i64 = 16;
/// Shortest timeout of an operation, in milliseconds.
const TIMEOUT_MIN_MS: u64 = 500;
/// Time for which a client waits after the deadline of its request, in milliseconds.
const GRACE_MS: u64 = 500;
/// Time between the wake-ups of a client at the end of a run, in microseconds.
pub(super) const BURST_AFTER_HEALING_US: u64 = 300_000;
/// Number of attempts after which a client gives up a write.
const ATTEMPTS_MAX: u32 = 200;
