//! Records the history of all clients, checks it, and explains violations.
//!
//! The *history* lists each client operation (a *call*) and each change that a watch delivered. It
//! numbers its events and its calls, but the trace of a run shows simulated times and request ids.
//! If the history violates an invariant, this module therefore checks a copy that uses these
//! times and ids instead, and reports the violation of that copy.

use std::collections::BTreeMap;

use plimsoll::check::history::{
    Call, CallResult, Delivery, History, LogPosition, Maintenance, Request, ReturnValue,
};
use plimsoll::check::search::{self, SearchResult};
use plimsoll::check::verdict::{self, Verdict};
use plimsoll::check::violation::Violation;
use plimsoll::check::zones;
use plimsoll::entry::Version;
use plimsoll::explain::{Contradiction, with_guilty_writes};
use plimsoll::history::recorder::{Execution, Recorder};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::SessionStamp;
use plimsoll::raft::{AppliedCommand, RequestId};

use crate::names::NodeName;
use crate::report::text::{replace_words, shorten};
use crate::trace::{Seconds, SimTime};

/// Placeholder for a node index, used when the simulator doesn't know which node serves a client.
pub(super) const UNKNOWN_NODE: u8 = u8::MAX;
/// Start of the id range that failure reports use for operations that were never sent.
const UNSENT_CALL_ID_OFFSET: u64 = 1 << 40;

/// Record of all client operations and their times, for the linearizability check.
#[derive(Debug, Default)]
pub(super) struct ClientHistory {
    recorder: Recorder,
    /// Current simulated time, used to timestamp new events.
    now: SimTime,
    /// Simulated time of each recorded event. Event number 1 has index 0.
    event_times: Vec<SimTime>,
    /// Reason why each request was sent, for traces and failure reports.
    purpose_by_request: BTreeMap<RequestId, Purpose>,
    /// Ids of the requests sent for each client operation: the first attempt, then the retries.
    attempts_by_operation: BTreeMap<u32, Vec<RequestId>>,
    /// First watch id that is not in use yet.
    next_watch_id: u64,
    pub lacks_log_positions: bool,
}

/// Result of a linearizability check that has found no violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HistoryVerdict {
    Linearizable,
    /// The cluster never served a request, so the check proves nothing.
    NothingSucceeded,
    /// The search for an order has reached its limit.
    Undecided,
}

/// Purpose of a client's request: to read or write, to open a session, or to start a watch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// The request sends or resends a read or write. `history_index` identifies that operation.
    Operation { history_index: u32 },
    /// The request opens a session for the client.
    OpenSession { client: u8 },
    /// The request subscribes the client to key changes on a node.
    Watch { client: u8 },
}

impl ClientHistory {
    /// Creates an empty history. The ids `0..watch_count` are reserved for the initial watches.
    pub fn new(watch_count: u64) -> Self {
        Self { next_watch_id: watch_count, ..Self::default() }
    }

    pub const fn allocate_watch_id(&mut self) -> u64 {
        let id = self.next_watch_id;
        self.next_watch_id += 1;
        id
    }

    /// Sets the current simulated time, which is used to timestamp new events.
    pub const fn set_current_time(&mut self, now: SimTime) {
        self.now = now;
    }

    /// Records the start of a client operation (a call), and returns its index in the history.
    pub fn begin_call(
        &mut self,
        client: u8,
        node: u8,
        keyspace: &Keyspace,
        request: Request,
    ) -> u32 {
        self.event_times.push(self.now);
        self.recorder.call(client, node, keyspace, request)
    }

    /// Records a request that a client sends.
    pub fn record_request(&mut self, request: RequestId, purpose: Purpose) {
        self.purpose_by_request.insert(request, purpose);
        if let Purpose::Operation { history_index } = purpose {
            self.attempts_by_operation.entry(history_index).or_default().push(request);
        }
    }

    /// Records a write's session id and sequence number, which identify the write in the Raft log.
    pub fn record_session_stamp(&mut self, history_index: u32, stamp: SessionStamp) {
        self.recorder.stamp(history_index, stamp);
    }

    /// Records the result of a client operation.
    pub fn end_call(&mut self, history_index: u32, result: CallResult) {
        // The log position is recorded separately, when a node executes the call.
        let log_position = None;
        self.end_call_at(history_index, result, log_position);
    }

    /// Records the result of a client operation.
    ///
    /// For a read, `log_position` is the last log entry that the read saw. A write needs none,
    /// because its position is recorded when a node applies it.
    pub fn end_call_at(
        &mut self,
        history_index: u32,
        result: CallResult,
        log_position: Option<LogPosition>,
    ) {
        self.event_times.push(self.now);
        self.recorder.end(history_index, result, log_position);
    }

    /// Records that a watch has delivered a change to its client.
    pub fn record_delivery(&mut self, delivery: Delivery) {
        self.event_times.push(self.now);
        self.recorder.deliver(delivery);
    }

    /// Records an applied Raft command, and returns whether it was a new write, a retry or neither.
    ///
    /// Call this once for each command, not once for each node.
    pub fn record_command(&mut self, applied: &AppliedCommand, epoch: u64) -> Execution {
        // A write of the leader itself begins a call, which needs a time like any other.
        let (before, execution) = (self.call_count(), self.recorder.applied(applied, epoch));
        self.event_times.extend(std::iter::repeat_n(self.now, self.call_count() - before));
        execution
    }

    /// Records a disaster recovery, which rebuilds the cluster from one surviving node.
    ///
    /// The new cluster starts at `log_position`.
    pub fn record_recovery(&mut self, log_position: LogPosition) {
        self.recorder.restored(log_position);
    }

    /// Returns the cluster's epoch: a random id that changes with each disaster recovery.
    pub const fn epoch(&self) -> u64 {
        self.recorder.epoch()
    }

    /// Returns the number of recorded client operations.
    pub fn call_count(&self) -> usize {
        self.recorder.history.calls.len()
    }

    /// Returns the recorded call with this index.
    pub fn call(&self, history_index: u32) -> &Call {
        &self.recorder.history.calls[history_index as usize]
    }

    /// Returns true if at least one node has applied the write.
    pub fn is_write_applied(&self, history_index: u32) -> bool {
        // A write gets its log position when the first node applies it.
        self.log_position(history_index).is_some()
    }

    /// Returns the Raft log position at which an operation was executed, or None if it was not.
    pub fn log_position(&self, history_index: u32) -> Option<LogPosition> {
        log_position_of_call(self.call(history_index))
    }

    /// Records the log position at which a read was executed.
    pub fn set_log_position(&mut self, history_index: u32, log_position: LogPosition) {
        self.recorder.history.calls[history_index as usize].log_position = Some(log_position);
    }

    /// Returns the id of the first request sent for a client operation, or None if none was sent.
    pub fn first_request(&self, history_index: u32) -> Option<RequestId> {
        self.attempts_by_operation.get(&history_index).map(|requests| requests[0])
    }

    /// Describes a request for traces and reports, for example `open a session (client 2)`.
    pub fn describe(&self, request: RequestId) -> Option<String> {
        Some(match *self.purpose_by_request.get(&request)? {
            Purpose::OpenSession { client } => format!("open a session (client {client})"),
            Purpose::Watch { client } => format!("start a watch (client {client})"),
            Purpose::Operation { history_index } => {
                let call = self.call(history_index);
                let operation = self.shorten_for_report(&call.request.to_string());

                // A retry is a new request, so we name the operation's first request too.
                let first_request = self.first_request(history_index)?;
                let retry_note = if request == first_request {
                    String::new()
                } else {
                    format!(", repeats request {}", first_request.0)
                };
                format!("{operation} in {} (client {}{retry_note})", call.keyspace, call.client)
            }
        })
    }

    /// Checks that the recorded client operations are linearizable.
    ///
    /// # Errors
    /// Fails if they are not. The error text explains the violation and lists the conflicting
    /// operations.
    pub fn check(&self) -> Result<HistoryVerdict, String> {
        self.judge(&self.recorder.history).map_err(|violation| self.describe_violation(violation))
    }

    fn judge(&self, history: &History) -> Result<HistoryVerdict, Violation> {
        if !(cfg!(madsim) && self.lacks_log_positions) {
            return check_linearizable(history);
        }
        zones::check(history)?;
        match search::check(history) {
            SearchResult::Linearizable if history.is_empty() => {
                Ok(HistoryVerdict::NothingSucceeded)
            }
            SearchResult::Linearizable => Ok(HistoryVerdict::Linearizable),
            SearchResult::Violated(violation) => Err(violation),
            SearchResult::Undecided(_) => Ok(HistoryVerdict::Undecided),
        }
    }

    /// Describes a violation of linearizability for the failure report.
    fn describe_violation(&self, violation: Violation) -> String {
        // The violation refers to internal event numbers. Repeat the check on a copy with simulated
        // times and request ids, so that the text matches the trace.
        let history = self.history_for_report();
        let violation = self.judge(&history).err().unwrap_or(violation);
        let violation = with_guilty_writes(&violation, &history);
        let mut text = self.reword_explanation(&violation.explanation);
        for call in &violation.calls {
            text += &format!("\n{}", self.describe_call(call));
        }
        text
    }

    /// Returns the calls that contradict each other, or None if no call takes part in a violation.
    pub fn contradiction(&self) -> Option<Contradiction> {
        let history = self.history_for_report();
        let violation = self.judge(&history).err()?;
        let Violation { explanation, calls } = with_guilty_writes(&violation, &history);
        let describe = |call: &Call| self.describe_call(call).lines().take(1).collect();
        let time = |timestamp_ns| Seconds(timestamp_ns / 1_000).to_string();
        let Contradiction { bars, mut reasons } = Contradiction::of_calls(&calls, describe, time);
        if reasons.len() < 2 {
            reasons.push(explanation);
        }
        let reasons = reasons.iter().map(|reason| self.reword_explanation(reason)).collect();
        (!bars.is_empty()).then_some(Contradiction { bars, reasons })
    }

    /// Returns a copy of the recorded client operations, prepared for a failure report.
    ///
    /// The copy uses simulated times and request ids instead of event numbers. It keeps the order
    /// of events, so it violates the same invariants.
    fn history_for_report(&self) -> History {
        // The history numbers its events from 1. Replace each number with the event's timestamp.
        let mut history = self.recorder.history.clone();
        let timestamps_ns = self.unique_timestamps_ns();
        let number_to_timestamp = |event_number: u64| {
            let event_index =
                usize::try_from(event_number - 1).expect("the history fits in memory");
            timestamps_ns[event_index]
        };
        for call in &mut history.calls {
            call.called_at = number_to_timestamp(call.called_at);
            call.returned_at = call.returned_at.map(number_to_timestamp);
        }
        for delivery in &mut history.deliveries {
            delivery.delivered_at = number_to_timestamp(delivery.delivered_at);
        }

        // A call sends one request for each attempt. Label the call with its first request's id.
        for (history_index, call) in (0..).zip(&mut history.calls) {
            call.id = match self.first_request(history_index) {
                Some(first_request) => first_request.0,
                // The call was never sent, so pick an id that no request has.
                None => UNSENT_CALL_ID_OFFSET + call.id,
            };
        }
        history
    }

    /// Returns a unique timestamp for each recorded event, in nanoseconds of simulated time.
    ///
    /// Events within the same microsecond are spread one nanosecond apart: 5000, 5001, 5002.
    fn unique_timestamps_ns(&self) -> Vec<u64> {
        let mut timestamps_ns = Vec::with_capacity(self.event_times.len());
        let mut last_ns = 0;
        for time in &self.event_times {
            last_ns = (time.at_us * 1_000).max(last_ns + 1);
            timestamps_ns.push(last_ns);
        }
        timestamps_ns
    }

    /// Returns the index of the recorded event with this timestamp, if there is one.
    fn find_event_index(&self, timestamp_ns: u64) -> Option<usize> {
        self.unique_timestamps_ns().binary_search(&timestamp_ns).ok()
    }

    /// Rewrites a message of the linearizability checker with the times and names of the trace.
    fn reword_explanation(&self, explanation: &str) -> String {
        // Before: `call 7 at node 2 started at 49781477000`.
        // After: `request 7 at n2 started at 49.781477 s`.
        let text = self.abbreviate_versions(explanation);
        let text = replace_words(&text, |word| self.format_event_time(word.parse().ok()?));
        let text = rename_calls_to_requests(&text);
        let text = text.replace(&format!(" at node {UNKNOWN_NODE}"), "");
        shorten(&text.replace("at node ", "at n"))
    }

    /// Formats an event's timestamp as seconds, such as `49.781477 s`.
    ///
    /// Returns None if no recorded event has this timestamp.
    fn format_event_time(&self, event_timestamp_ns: u64) -> Option<String> {
        let event_index = self.find_event_index(event_timestamp_ns)?;
        let event_time = self.event_times[event_index];
        let seconds = Seconds(event_time.at_us);

        // A watch notification has no request id. Add the step number, to find it in the trace.
        if self.is_watch_delivery(event_index) {
            return Some(format!("{seconds} (step {})", event_time.step));
        }
        Some(seconds.to_string())
    }

    /// Returns true if the event at this index is a watch notification to a client.
    fn is_watch_delivery(&self, event_index: usize) -> bool {
        // The history numbers its events from 1.
        let event_number = event_index as u64 + 1;
        let mut deliveries = self.recorder.history.deliveries.iter();
        deliveries.any(|delivery| delivery.delivered_at == event_number)
    }

    /// Describes a client's call for a failure report: what it did, and when it started and ended.
    ///
    /// The call must contain timestamps instead of event numbers; see [`Self::history_for_report`].
    fn describe_call(&self, call: &Call) -> String {
        // The first line shows who sent which operation, and with what result.
        let Call { id, client, request, keyspace, outcome, .. } = call;
        let node = u8::try_from(call.node).expect("a node index fits in u8");
        let at_node =
            if node == UNKNOWN_NODE { String::new() } else { format!(" at {}", NodeName(node)) };
        let result = self.describe_result(request, outcome);
        let summary = self.shorten_for_report(&format!("{request} in {keyspace} -> {result}"));
        let position_note = describe_log_position(call);
        let first_line =
            format!("request {id} of client {client}{at_node}: {summary}{position_note}");

        // The second line shows when the call started and ended, and lists its retries.
        let times = self.describe_times(call);
        let retries = self.describe_retries(RequestId(*id));
        format!("{first_line}\n    {times}{retries}")
    }

    /// Describes when a call was sent and when it ended.
    fn describe_times(&self, call: &Call) -> String {
        // The call's timestamps are raw nanoseconds. We show them as simulated times, in the form
        // that the trace uses: `49.781477 s (step 120)`.
        let sent_at = self.to_simulated_time(call.called_at);
        let ended_at = call.returned_at.map(|timestamp_ns| self.to_simulated_time(timestamp_ns));

        let end = match (ended_at, &call.outcome) {
            (None, _) => "never answered".to_owned(),
            (Some(time), CallResult::Unknown) => format!("given up at {time}"),
            (Some(time), _) => format!("answered at {time}"),
        };
        format!("sent at {sent_at}, {end}")
    }

    /// Converts a recorded event's nanosecond timestamp to a `SimTime`, the form that traces show.
    fn to_simulated_time(&self, timestamp_ns: u64) -> SimTime {
        let event_index = self.find_event_index(timestamp_ns).expect("an event has this time");
        self.event_times[event_index]
    }

    /// Describes the result of a call. For a successful put, this is the new version: `v1425`.
    pub fn describe_result(&self, request: &Request, outcome: &CallResult) -> String {
        let text = match (request, outcome) {
            // A put returns the entry that it wrote. Only the version is new, so show only that.
            (Request::Put(_), CallResult::Ok(ReturnValue::Entry(entry))) => {
                entry.version.to_string()
            }
            _ => outcome.to_string(),
        };
        self.shorten_for_report(&text)
    }

    /// Lists the retries of a request, or returns an empty string if the request was not retried.
    fn describe_retries(&self, first_request: RequestId) -> String {
        let retries = self.retries_of(first_request);
        if retries.is_empty() {
            return String::new();
        }
        let retry_ids: Vec<_> = retries.iter().map(|request| request.0.to_string()).collect();
        format!(", repeated as requests {}", retry_ids.join(", "))
    }

    fn retries_of(&self, first_request: RequestId) -> &[RequestId] {
        // Only client operations (reads and writes) are retried, so find the request's operation.
        let purpose = self.purpose_by_request.get(&first_request);
        let Some(Purpose::Operation { history_index }) = purpose else { return &[] };

        // Each attempt of the operation is a request. All attempts after the first are retries.
        let attempts = &self.attempts_by_operation[history_index];
        &attempts[1..]
    }

    fn shorten_for_report(&self, text: &str) -> String {
        shorten(&self.abbreviate_versions(text))
    }

    /// Shortens each key version (`<epoch>-<revision>`) in a text: `5ab3…-12` becomes `v12`.
    fn abbreviate_versions(&self, text: &str) -> String {
        // A version has the form `<epoch>-<revision>`. Revision 12 becomes `v12` in the first
        // epoch, and `e2.v12` in the second epoch. The word "version" is then redundant.
        let mut text = text.replace("(version ", "(");
        if self.lacks_log_positions {
            text = text.replace("until 0", "with a TTL");
        }
        // The search for the epochs reads the whole history, and most texts have no version.
        if !text.contains('-') {
            return text;
        }
        for (index, epoch) in self.epochs().iter().enumerate() {
            let prefix = if index == 0 { "v".to_owned() } else { format!("e{}.v", index + 1) };
            text = text.replace(&format!("{epoch:016x}-"), &prefix);
        }
        text
    }

    /// Returns all cluster epochs in the history. Each disaster recovery starts a new epoch.
    fn epochs(&self) -> Vec<u64> {
        // Each log position names its epoch, which changes with every disaster recovery. Both
        // client calls and the cluster's own maintenance commands have log positions.
        let history = &self.recorder.history;
        let call_positions = history.calls.iter().filter_map(log_position_of_call);
        let maintenance_positions = history.maintenance.iter().map(log_position_of_maintenance);

        if self.lacks_log_positions {
            let first = history.calls.iter().find_map(Call::created_version);
            return if let Some(Version::Numbered { epoch, .. }) = first {
                vec![epoch]
            } else {
                Vec::new()
            };
        }

        let mut epochs = Vec::new();
        for log_position in call_positions.chain(maintenance_positions) {
            if !epochs.contains(&log_position.epoch) {
                epochs.push(log_position.epoch);
            }
        }
        epochs
    }
}

/// Returns the Raft log position at which an operation was executed, or None if it was not.
const fn log_position_of_call(call: &Call) -> Option<LogPosition> {
    // The history labels each executed call with its log position.
    call.log_position
}

fn describe_log_position(call: &Call) -> String {
    // A write has its own entry in the Raft log. A read only sees the log up to some entry.
    match log_position_of_call(call) {
        None => String::new(),
        Some(position) if call.request.is_write() => format!(", log index {}", position.index),
        Some(position) => format!(", saw the log up to {}", position.index),
    }
}

const fn log_position_of_maintenance(maintenance: &Maintenance) -> LogPosition {
    // The history labels each piece of maintenance with the log position at which it was done.
    maintenance.log_position
}

/// Checks that a history is linearizable, with two independent algorithms.
fn check_linearizable(history: &History) -> Result<HistoryVerdict, Violation> {
    match verdict::judge(history) {
        // A single order of all client calls explains every result. The second algorithm must
        // agree. It uses only the versions in the results, and no log positions.
        Verdict::Linearizable(_) => zones::check(history).map(|()| HistoryVerdict::Linearizable),
        // `Undecided` means that log positions are missing. The simulator records them all, so that
        // is an error too.
        Verdict::Violated(violation) | Verdict::Undecided(violation) => Err(violation),
        Verdict::Empty => Ok(HistoryVerdict::NothingSucceeded),
    }
}

/// Replaces `call` by `request` wherever a number follows: `call 7` becomes `request 7`.
fn rename_calls_to_requests(text: &str) -> String {
    let mut parts = text.split("call ");
    let mut renamed = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let starts_with_digit = part.starts_with(|first: char| first.is_ascii_digit());
        renamed += if starts_with_digit { "request " } else { "call " };
        renamed += part;
    }
    renamed
}
