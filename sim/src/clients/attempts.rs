//! Sends the operations of simulated clients, and repeats those with an unknown outcome.

use plimsoll::check::history::{self, CallResult, ReturnValue};
use plimsoll::entry::{Key, Version};
use plimsoll::error::ErrorKind;
use plimsoll::history::recorder::answers;
use plimsoll::kv::{Action, Command, SessionStamp};
use plimsoll::raft::{Request, RequestId};

use super::operation::{GeneratedOperation, OperationGenerator};
use super::recording::Purpose;
use super::{Clients, PendingOperation, PendingRequest, RequestOrigin, wake_client_at};
use crate::choices::Subject;
use crate::coverage::table::CoverageCategory;
use crate::coverage::{Coverage, Situation};
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::world::Context;

/// Offset for the random seeds of retries, to keep them apart from those of operations and watches.
const RETRY_RNG_OFFSET: u32 = 1 << 30;
/// Shortest wait before a retry, in microseconds.
const RETRY_WAIT_MIN_US: u64 = 50_000;
/// Longest wait before a retry, in microseconds.
const RETRY_WAIT_MAX_US: u64 = 1_500_000;
/// Longest wait before a retry at the end of a simulation, in microseconds.
const RETRY_WAIT_MAX_AT_END_US: u64 = 300_000;
/// Offset for the random seeds of watches, to keep them apart from those of operations and retries.
const WATCH_RNG_OFFSET: u32 = 1 << 29;
/// Probability, per million, that a client uses its usual node instead of a random one.
const CONNECTED_NODE_CHANCE_PER_MILLION: u32 = 700_000;
/// Probability, per million, that a list request continues after the client's previous page.
const NEXT_PAGE_CHANCE_PER_MILLION: u32 = 500_000;
/// Upper limit for the number of clients.
const CLIENTS_MAX: i64 = 16;
/// Shortest timeout of an operation, in milliseconds.
const TIMEOUT_MIN_MS: u64 = 500;
/// How long a client still waits for a response after the request's deadline, in milliseconds.
const GRACE_PERIOD_MS: u64 = 500;
/// How often clients look for overdue requests once all faults are repaired, in microseconds.
pub(super) const TIMEOUT_CHECK_INTERVAL_US: u64 = 300_000;
/// Number of attempts after which a client gives up a write.
const ATTEMPTS_MAX: u32 = 200;

impl Clients {
    /// Starts several operations of a client at once (a *burst*), and schedules the next burst.
    pub(super) fn start_operation_burst(&mut self, client: u8, context: &mut Context<'_>) {
        // Whenever a client wakes up, it first looks after overdue requests and its watch.
        self.time_out_overdue_requests(context);
        self.reconnect_watch_if_needed(client, context);

        // In the last phase of a simulation, clients start no new operations. They only keep waking
        // up to time out their pending requests.
        if self.is_run_ending {
            if !self.pending_requests.is_empty() {
                wake_client_at(client, context.now_us + TIMEOUT_CHECK_INTERVAL_US, context);
            }
            return;
        }

        // Schedule the next burst after 50 % to 150 % of the average period.
        let mut rng = self.rng_for_burst(client, context);
        let period_us = context.plan.burst_period_ms * 1_000;
        let wait_us = rng.between(period_us / 2, period_us * 3 / 2);
        wake_client_at(client, context.now_us + wait_us, context);

        let burst_size = rng.between(1, context.plan.burst_max);
        for _ in 0..burst_size {
            self.start_operation(client, context);
        }
    }

    fn rng_for_burst(&self, client: u8, context: &Context<'_>) -> Rng {
        // The operation count grows with each burst, so each burst gets different random numbers.
        let operation_count = self.clients[usize::from(client)].operation_count;
        client_rng(client, operation_count, context)
    }

    pub(super) fn rng_for_watch(&self, client: u8, context: &Context<'_>) -> Rng {
        // The operation count grows as the client runs, so we get different random numbers over
        // time. The offset keeps them apart from the numbers for the operations themselves.
        let operation_count = self.clients[usize::from(client)].operation_count;
        client_rng(client, WATCH_RNG_OFFSET + operation_count, context)
    }

    /// Starts a random operation of a client.
    fn start_operation(&mut self, client_index: u8, context: &mut Context<'_>) {
        let operation_id = self.next_operation_id(client_index);

        // The replay of a failed run may omit operations, to make the failure easier to study.
        if context.choices.omits(operation_id) {
            return;
        }

        let mut rng = context.rng_for(operation_id);
        let generated = self.generate_operation(client_index, context.plan, &mut rng);

        // The client usually uses the node to which it is connected, and sometimes a random one.
        let node = if rng.chance(CONNECTED_NODE_CHANCE_PER_MILLION) {
            self.clients[usize::from(client_index)].connected_node
        } else {
            random_node(&mut rng, context)
        };

        let operation = self.record_start(client_index, node, generated);
        self.send_operation(operation, node, context);
    }

    /// Allocates the id of a client's next operation. The id seeds the operation's random choices.
    pub(super) fn next_operation_id(&mut self, client_index: u8) -> Subject {
        let client = &mut self.clients[usize::from(client_index)];
        client.operation_count += 1;
        Subject::Operation { client: client_index, n: client.operation_count }
    }

    /// Generates a random operation for a client.
    pub(super) fn generate_operation(
        &self,
        client_index: u8,
        plan: &Plan,
        rng: &mut Rng,
    ) -> GeneratedOperation {
        let client = &self.clients[usize::from(client_index)];

        // In case the operation lists keys, decide whether it continues after the previous page.
        let wants_next_page = rng.chance(NEXT_PAGE_CHANCE_PER_MILLION);

        // Interleave the numbers of all clients, so that no two operations get the same number.
        let operation_number =
            i64::from(client.operation_count) * CLIENTS_MAX + i64::from(client_index);
        let generator = OperationGenerator {
            plan,
            keys: &self.keys,
            known_versions: &client.known_versions,
            list_cursor: if wants_next_page { client.list_cursor.as_str() } else { "" },
            operation_number,
        };
        generator.generate(rng)
    }

    /// Records the start of a client's read or write, and returns it as a pending operation.
    fn record_start(
        &mut self,
        client: u8,
        node: u8,
        generated: GeneratedOperation,
    ) -> PendingOperation {
        // Add the operation to the history, which we check for linearizability after the run.
        let keyspace = &self.keys.keyspaces[generated.keyspace_index];
        let history_index = self.history.begin_call(client, node, keyspace, generated.request);

        PendingOperation {
            client,
            history_index,
            coverage_category: generated.coverage_category,

            // The remaining fields matter only for a write, which has not been sent yet.
            write_action: generated.write_action,
            session_stamp: None,
            send_count: 0,
            has_unknown_outcome: false,
            was_applied_by_earlier_attempt: false,
        }
    }

    /// Sends a read or a write to a node.
    pub(super) fn send_operation(
        &mut self,
        operation: PendingOperation,
        node: u8,
        context: &mut Context<'_>,
    ) {
        // A read takes two steps. Here we only ask the node to confirm that it is up to date, so
        // the request needs no key. When the node responds, `finish_read` looks up the data
        // directly in the node's state machine.
        if !operation.is_write() {
            let origin = RequestOrigin::Operation(operation);
            return self.send_request(origin, node, Request::Read, context);
        }

        // A write gets its session stamp (session id and sequence number) when it is first sent,
        // so a write that already has a stamp is a retry.
        match operation.session_stamp {
            None => self.send_new_write(operation, node, context),
            Some(previous_stamp) => self.resend_write(operation, previous_stamp, node, context),
        }
    }

    /// Sends a write for the first time, or queues it until its client has a session.
    fn send_new_write(&mut self, write: PendingOperation, node: u8, context: &mut Context<'_>) {
        let session = &mut self.clients[usize::from(write.client)].session;
        if session.needs_opening() {
            return self.queue_until_session_opens(write, node, context);
        }

        // The session gives the write a stamp: the session id and the next sequence number. The
        // cluster uses the stamp to recognize retries, so that it executes the write only once.
        let Ok(stamp) = session.begin() else {
            // The session has too many unfinished writes.
            return self.finish_failed(&write, ErrorKind::RateLimited, context);
        };
        self.history.record_session_stamp(write.history_index, stamp);
        self.send_stamped_write(write, stamp, node, context);
    }

    /// Resends a write, or gives it up if a retry could execute it twice.
    fn resend_write(
        &mut self,
        write: PendingOperation,
        previous_stamp: SessionStamp,
        node: u8,
        context: &mut Context<'_>,
    ) {
        // The cluster recognizes a retry by its stamp (session id and sequence number), and doesn't
        // execute the write twice. So we ask the client's session for the stamp to resend.
        let session = &self.clients[usize::from(write.client)].session;
        let Some(stamp) = session.stamp_for_retry(previous_stamp) else {
            // The session has expired, or has dropped this write to make room for newer writes. A
            // retry is no longer safe, so we will never learn whether the write took effect.
            return self.give_up_with_unknown_outcome(&write, context);
        };
        self.send_stamped_write(write, stamp, node, context);
    }

    fn send_stamped_write(
        &mut self,
        mut write: PendingOperation,
        stamp: SessionStamp,
        node: u8,
        context: &mut Context<'_>,
    ) {
        // The stamp (session id and sequence number) lets the cluster recognize a write that it has
        // already applied. Keep the stamp, in case we have to send the write again.
        write.session_stamp = Some(stamp);
        write.send_count += 1;

        // As the simulator, we can see whether a node has already applied an earlier attempt of
        // this write. We note that only for the test coverage report.
        write.was_applied_by_earlier_attempt = self.history.is_write_applied(write.history_index);

        let action = write.write_action.clone().expect("a write has an action");
        let request = Request::Write(Command { session: Some(stamp), action });
        self.send_request(RequestOrigin::Operation(write), node, request, context);
    }

    /// Queues a write until its client has a session. The first queued write requests the session.
    fn queue_until_session_opens(
        &mut self,
        write: PendingOperation,
        node: u8,
        context: &mut Context<'_>,
    ) {
        let client_index = write.client;
        let client = &mut self.clients[usize::from(client_index)];
        client.waiting_writes.push(write);
        if !client.is_opening_session {
            client.is_opening_session = true;
            let request = Request::Write(Command::new(Action::OpenSession));
            self.send_request(RequestOrigin::OpenSession(client_index), node, request, context);
        }
    }

    /// Sends a request to a node, and tracks the request until its response arrives.
    fn send_request(
        &mut self,
        origin: RequestOrigin,
        node: u8,
        request: Request,
        context: &mut Context<'_>,
    ) {
        let timeout_ms = request_timeout_ms(&origin, context.plan);
        let request_id = context.ask(node, request, timeout_ms);

        // Record the purpose of the request for failure reports.
        let purpose = match &origin {
            RequestOrigin::Operation(operation) => {
                Purpose::Operation { history_index: operation.history_index }
            }
            RequestOrigin::OpenSession(client) => Purpose::OpenSession { client: *client },
        };
        self.history.record_request(request_id, purpose);

        // A paused or crashed node does not respond, so the client needs its own deadline.
        let give_up_us = context.now_us + (timeout_ms + GRACE_PERIOD_MS) * 1_000;
        self.pending_requests.insert(request_id, PendingRequest { origin, node, give_up_us });
    }

    /// Fails all overdue requests with a timeout error.
    fn time_out_overdue_requests(&mut self, context: &mut Context<'_>) {
        let now_us = context.now_us;
        for request_id in self.find_pending(|request| request.give_up_us <= now_us) {
            context.coverage.count_situation(Situation::ClientGaveUp);
            self.fail_request(request_id, ErrorKind::Timeout, context);
        }
    }

    /// Handles a request that has timed out or has lost its connection.
    pub(super) fn fail_request(
        &mut self,
        request_id: RequestId,
        kind: ErrorKind,
        context: &mut Context<'_>,
    ) {
        let Some(request) = self.pending_requests.remove(&request_id) else { return };
        match request.origin {
            RequestOrigin::OpenSession(client) => {
                self.handle_session_failure(client, kind, context)
            }
            // The cluster may have applied the write, or may still apply it.
            RequestOrigin::Operation(write) if write.is_write() => {
                self.handle_unknown_outcome(write, context)
            }
            RequestOrigin::Operation(read) => self.finish_failed(&read, kind, context),
        }
    }

    /// Records that the client does not know whether a write took effect, and schedules a retry.
    pub(super) fn handle_unknown_outcome(
        &mut self,
        mut write: PendingOperation,
        context: &mut Context<'_>,
    ) {
        // The session must remember the write's sequence number, so that a retry can reuse it.
        let stamp = write.session_stamp.expect("a write that was sent has a stamp");
        self.clients[usize::from(write.client)].session.keep_for_retry(stamp);

        // Record the result as unknown, once. A retry may still replace it with the real result.
        if !write.has_unknown_outcome {
            write.has_unknown_outcome = true;
            self.history.end_call(write.history_index, CallResult::Unknown);
            context.coverage.count_unknown_outcome(write.coverage_category);
        }

        if write.send_count >= ATTEMPTS_MAX {
            return self.give_up_with_unknown_outcome(&write, context);
        }
        self.schedule_retry(write, context);
    }

    /// Schedules another attempt of an operation, after a random wait.
    pub(super) fn schedule_retry(
        &mut self,
        operation: PendingOperation,
        context: &mut Context<'_>,
    ) {
        // Pick a random wait. When the run is ending, the clients hurry to finish their operations.
        let wait_max_us =
            if self.is_run_ending { RETRY_WAIT_MAX_AT_END_US } else { RETRY_WAIT_MAX_US };
        let mut rng = retry_rng(operation.client, operation.history_index, context);
        let wait_us = rng.between(RETRY_WAIT_MIN_US, wait_max_us);

        // Start a timer. When it fires, its id lets us find the operation in `retries`.
        let timer_id = self.allocate_retry_timer_id();
        context.wake_at(context.now_us + wait_us, timer_id);
        self.retries.insert(timer_id, operation);
    }

    /// Returns an unused id for a retry timer.
    const fn allocate_retry_timer_id(&mut self) -> u32 {
        self.last_retry_timer_id += 1;
        self.last_retry_timer_id
    }

    /// Resends an operation whose retry timer has fired.
    pub(super) fn retry(
        &mut self,
        operation: PendingOperation,
        retry_id: u32,
        context: &mut Context<'_>,
    ) {
        // Seed the random generator with the retry's unique id, so that successive retries of an
        // operation can pick different nodes.
        let mut rng = retry_rng(operation.client, retry_id, context);

        // A client normally tries any node. At the end of the run, every operation must finish, so
        // the client picks only nodes that remain in the cluster.
        let node = if self.is_run_ending {
            random_final_member(&mut rng, context)
        } else {
            random_node(&mut rng, context)
        };

        // Sending a write again tests the cluster's deduplication, so count it as test coverage.
        let was_sent_before = operation.send_count > 0;
        if was_sent_before {
            context.coverage.count_situation(Situation::SentAgain);
        }
        self.send_operation(operation, node, context);
    }

    /// Records the final result of an operation.
    pub(super) fn finish_operation(
        &mut self,
        operation: &PendingOperation,
        result: CallResult,
        context: &mut Context<'_>,
    ) {
        // The table has no cells for increments.
        if operation.write_action.as_ref().is_none_or(|it| it.increment().is_none()) {
            count_for_test_coverage(operation, &result, context.coverage);
        }
        self.succeeded_or_failed_count += 1;

        // Later requests can use parts of the result, such as a key's version.
        self.remember_for_later_requests(operation.history_index, &result);

        self.history.end_call(operation.history_index, result);

        // We will never resend this operation, so the cluster may forget its result.
        self.mark_finished_in_session(operation);
    }

    /// Records the error of a client operation that has failed without changing any data.
    pub(super) fn finish_failed(
        &mut self,
        operation: &PendingOperation,
        kind: ErrorKind,
        context: &mut Context<'_>,
    ) {
        self.finish_operation(operation, answers::failed(kind), context);
    }

    /// Stops retrying a write, and records that its outcome is unknown.
    pub(super) fn give_up_with_unknown_outcome(
        &mut self,
        write: &PendingOperation,
        context: &mut Context<'_>,
    ) {
        self.history.end_call(write.history_index, CallResult::Unknown);

        // Count the unknown outcome for test coverage, unless an earlier attempt has done so.
        if !write.has_unknown_outcome {
            context.coverage.count_unknown_outcome(write.coverage_category);
        }
        self.mark_finished_in_session(write);
    }

    /// Marks a write as finished, so that the cluster may forget its result.
    ///
    /// Until then, the cluster keeps the result to answer retries of the write.
    fn mark_finished_in_session(&mut self, operation: &PendingOperation) {
        if let Some(stamp) = operation.session_stamp {
            self.clients[usize::from(operation.client)].session.finish(stamp);
        }
    }

    /// Remembers the key versions and the list cursor in a result, for the client's later requests.
    pub(super) fn remember_for_later_requests(&mut self, history_index: u32, result: &CallResult) {
        let call = self.history.call(history_index);
        let client = &mut self.clients[call.client as usize];

        // The client remembers the versions of keys, to use them as conditions of later writes.
        let mut remember_version = |key: &Key, version: Version| {
            if let Some(key_index) = self.keys.find_key_index(&call.keyspace, key) {
                client.known_versions[key_index].add(version);
            }
        };

        match result {
            // Reading or putting a single key returns that key's entry.
            CallResult::Ok(ReturnValue::Entry(entry)) => {
                if let Some(key) = key_of_get_or_put(&call.request) {
                    remember_version(key, entry.version);
                }
            }
            // A listing returns a page of keys, and a cursor at which a later listing can continue.
            CallResult::Ok(ReturnValue::Page(page)) => {
                for item in &page.items {
                    remember_version(&item.key, item.version);
                }
                client.list_cursor =
                    if page.has_more { page.cursor.clone() } else { String::new() };
            }
            // A put whose condition has failed reports the key's current version.
            CallResult::Failed(rejection) => {
                if let history::Request::Put(put) = &call.request
                    && let Some(current_version) = rejection.current
                {
                    remember_version(&put.key, current_version);
                }
            }
            _ => {}
        }
    }

    pub(super) fn reconnect_to_random_node(&mut self, client: u8, context: &mut Context<'_>) {
        // We need a seed that changes over time, or the client would always pick the same node. Any
        // growing counter will do, so we use the id of the last retry timer.
        let mut rng = client_rng(client, self.last_retry_timer_id, context);
        self.clients[usize::from(client)].connected_node = random_node(&mut rng, context);
    }
}

fn count_for_test_coverage(
    operation: &PendingOperation,
    result: &CallResult,
    coverage: &mut Coverage,
) {
    // An earlier attempt may have left the outcome unknown, for example after a timeout. A retry
    // has now resolved the outcome, and we count that as a success of its own.
    if operation.has_unknown_outcome {
        coverage.count_success(CoverageCategory::RESOLVE_UNKNOWN_OUTCOME);
    }
    coverage.count_result(operation.coverage_category, result);
}

/// Picks a random node for a client to contact. The node may be down.
pub(super) fn random_node(rng: &mut Rng, context: &Context<'_>) -> u8 {
    rng.pick(&context.nodes.known())
}

/// Picks a random node among those that remain in the cluster after all membership changes.
fn random_final_member(rng: &mut Rng, context: &Context<'_>) -> u8 {
    rng.pick(&context.nodes.wanted())
}

/// Returns the key of a `Get`, `Entry` or `Put` request, or None for any other request.
fn key_of_get_or_put(request: &history::Request) -> Option<&Key> {
    match request {
        history::Request::Get(key) | history::Request::Entry(key) => Some(key),
        history::Request::Put(put) => Some(&put.key),
        _ => None,
    }
}

/// Returns a deterministic random generator for a client. Each `seed` gives different numbers.
fn client_rng(client: u8, seed: u32, context: &Context<'_>) -> Rng {
    context.rng_for(Subject::Operation { client, n: seed })
}

/// Returns a deterministic random generator for a client's retry, seeded with `retry_id`.
fn retry_rng(client: u8, retry_id: u32, context: &Context<'_>) -> Rng {
    // The offset keeps these random numbers apart from those of operations and watches.
    client_rng(client, RETRY_RNG_OFFSET + retry_id, context)
}

fn request_timeout_ms(origin: &RequestOrigin, plan: &Plan) -> u64 {
    let timeout_max_ms = plan.longest_request_timeout_ms();
    match origin {
        RequestOrigin::Operation(operation) => {
            // Successive operations get 1/4, 2/4, 3/4 and 4/4 of the longest timeout. This way, the
            // same fault makes some requests time out, while others outlast it.
            let quarters = 1 + u64::from(operation.history_index) % 4;
            (timeout_max_ms * quarters / 4).max(TIMEOUT_MIN_MS)
        }
        RequestOrigin::OpenSession(_) => timeout_max_ms,
    }
}

impl Plan {
    const fn longest_request_timeout_ms(&self) -> u64 {
        self.patience_ms
    }
}
