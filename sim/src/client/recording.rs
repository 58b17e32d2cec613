//! Records the history of all clients, with the simulated time and requests of each call.
//!
//! The history numbers its events and its calls. A reader of a failure report finds neither number
//! in the trace. If the history violates an invariant, the recording therefore judges a copy that
//! uses simulated times and request numbers instead, and reports the violation of that copy.

use std::collections::BTreeMap;

use plimsoll::check::history::{
    Call, CallResult, Delivery, History, LogPosition, Request, ReturnValue,
};
use plimsoll::check::verdict::{self, Verdict};
use plimsoll::check::violation::Violation;
use plimsoll::check::zones;
use plimsoll::history::recorder::{Execution, Recorder};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::SessionStamp;
use plimsoll::raft::{AppliedCommand, RequestId};

use crate::names::NodeName;
use crate::report::text::{replace_words, shorten};
use crate::trace::{Seconds, SimTime};

/// Node number in the history for calls of remote clients, which choose the node themselves.
pub(super) const ANY_NODE: u8 = u8::MAX;

/// History of the calls of all simulated clients, and the simulated time of each event in it.
#[derive(Debug, Default)]
pub(super) struct Recording {
    recorder: Recorder,
    /// Current time. The clients set it whenever the simulator calls them.
    pub now: SimTime,
    /// Simulated time of each event in the history. The recorder numbers the events from 1.
    times: Vec<SimTime>,
    /// Purpose of each request.
    purposes: BTreeMap<RequestId, Purpose>,
    /// Requests of each call, oldest first. A call has several if its client repeats it.
    requests: BTreeMap<u32, Vec<RequestId>>,
}

/// Result of a check that found no violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verified {
    /// The history is linearizable.
    Linearizable,
    /// The history proves nothing, because the cluster never served a request.
    Nothing,
}

/// Purpose of a client request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// Makes or repeats the call at this position of the history.
    Call(u32),
    /// Opens a session for a client.
    OpenSession(u8),
    /// Starts a watch of a client.
    Watch(u8),
}

impl Recording {
    /// Records the start of a call, and returns its position in the history.
    pub fn begin_call(
        &mut self,
        client: u8,
        node: u8,
        keyspace: &Keyspace,
        request: Request,
    ) -> u32 {
        // The recorder numbers the events of the history. The simulated time of each one is kept
        // here.
        self.times.push(self.now);
        self.recorder.call(client, node, keyspace, request)
    }

    /// Records a request that a client sends.
    pub fn record_request(&mut self, request: RequestId, purpose: Purpose) {
        self.purposes.insert(request, purpose);
        if let Purpose::Call(call) = purpose {
            self.requests.entry(call).or_default().push(request);
        }
    }

    /// Records the identity under which a write is sent. It connects the call with the command that
    /// the state machines execute.
    pub fn record_stamp(&mut self, call: u32, stamp: SessionStamp) {
        self.recorder.stamp(call, stamp);
    }

    /// Records the end of a call. For a read, `label` is the log position of the state that it saw.
    pub fn end_call(&mut self, call: u32, outcome: CallResult, label: Option<LogPosition>) {
        self.times.push(self.now);
        self.recorder.end(call, outcome, label);
    }

    /// Records a revision that a watch returned.
    pub fn record_delivery(&mut self, delivery: Delivery) {
        self.times.push(self.now);
        self.recorder.deliver(delivery);
    }

    /// Records a command that no node has applied before. Returns whether it executes a recorded
    /// call for the first time.
    pub fn record_command(&mut self, applied: &AppliedCommand, epoch: u64) -> Execution {
        self.recorder.applied(applied, epoch)
    }

    /// Records that the cluster was recovered from one node, and continues after this log position.
    pub fn record_recovery(&mut self, label: LogPosition) {
        self.recorder.restored(label);
    }

    /// Returns the epoch of the state machine that applied the last command.
    pub const fn epoch(&self) -> u64 {
        self.recorder.epoch()
    }

    /// Returns the number of calls.
    pub fn calls_len(&self) -> usize {
        self.recorder.history.calls.len()
    }

    /// Returns the call at a position of the history.
    pub fn call_at(&self, call: u32) -> &Call {
        &self.recorder.history.calls[call as usize]
    }

    /// Returns the call at a position of the history, for changes.
    pub fn call_at_mut(&mut self, call: u32) -> &mut Call {
        &mut self.recorder.history.calls[call as usize]
    }

    /// Returns the first request of a call, or None if its client has not sent it.
    pub fn first_request(&self, call: u32) -> Option<RequestId> {
        self.requests.get(&call).map(|requests| requests[0])
    }

    /// Returns the contents of a request, for example `put "ab0" = 17 in left (client 2)`.
    pub fn describe(&self, request: RequestId) -> Option<String> {
        // Failure reports and traces show requests of the simulated clients in this form.
        Some(match *self.purposes.get(&request)? {
            Purpose::OpenSession(client) => format!("open a session (client {client})"),
            Purpose::Watch(client) => format!("start a watch (client {client})"),
            Purpose::Call(position) => {
                let call = self.call_at(position);
                let contents = shorten(&self.without_epochs(&call.request.to_string()));
                // A client repeats a write whose outcome is unknown.
                let first = self.requests[&position][0];
                let repeats = if request == first {
                    String::new()
                } else {
                    format!(", repeats request {}", first.0)
                };
                format!("{contents} in {} (client {}{repeats})", call.keyspace, call.client)
            }
        })
    }

    /// Checks that the history is linearizable.
    ///
    /// # Errors
    /// Returns the explanation of the violation, and the calls that contradict each other.
    pub fn check(&self) -> Result<Verified, String> {
        // The history contains all calls of the simulated clients. A single order of these calls
        // must explain every result.
        if self.recorder.history.calls.is_empty() {
            return Err("no call was recorded".to_owned());
        }
        judge(&self.recorder.history).map_err(|violation| {
            // A copy with simulated times and request numbers has the same order of events, so it
            // violates the same invariant. Its explanation is easier to understand.
            let violation = judge(&self.readable_history()).err().unwrap_or(violation);
            let mut text = self.explain(&violation.explanation);
            for call in &violation.calls {
                text += &format!("\n{}", self.describe_call(call));
            }
            text
        })
    }

    /// Returns a copy of the history with the times and request numbers of the trace.
    fn readable_history(&self) -> History {
        // The history numbers its events from 1, in place of times. A failure report is easier to
        // understand with the times and the request numbers that the trace of the run shows.
        let event_times_ns = self.event_times_ns();
        let time_of = |event: u64| {
            let index = usize::try_from(event - 1).expect("a short history");
            event_times_ns[index]
        };

        let mut history = self.recorder.history.clone();
        for (position, call) in (0..).zip(&mut history.calls) {
            call.called_at = time_of(call.called_at);
            call.returned_at = call.returned_at.map(time_of);
            // A call gets the number of the first request with which its client has sent it. If the
            // client has never sent it, the call gets a number that no request has.
            call.id = match self.first_request(position) {
                Some(first_request) => first_request.0,
                None => FIRST_UNSENT_ID + call.id,
            };
        }
        for delivery in &mut history.deliveries {
            delivery.delivered_at = time_of(delivery.delivered_at);
        }
        history
    }

    /// Returns the simulated time of each event in nanoseconds. No two events have the same time.
    ///
    /// Simulated time counts microseconds, so several events can occur at the same time. Each later
    /// one is then a nanosecond after the previous one.
    fn event_times_ns(&self) -> Vec<u64> {
        let mut event_times_ns = Vec::with_capacity(self.times.len());
        let mut last_ns = 0;
        for time in &self.times {
            last_ns = (time.at_us * 1_000).max(last_ns + 1);
            event_times_ns.push(last_ns);
        }
        event_times_ns
    }

    /// Translates the explanation of a violation into the terms of the failure report.
    ///
    /// The check of the history explains a violation with times in nanoseconds and with numbers of
    /// calls. The report shows seconds and requests instead.
    fn explain(&self, explanation: &str) -> String {
        // The results of the simulated clients contradict each other, and `explanation` says how,
        // for example: `call 7 at node 2 started at 49781477000 and found "a" present`. The report
        // says it like this: `request 7 at n2 started at 49.781477 s and found "a" present`.
        let event_times_ns = self.event_times_ns();
        let replace_time = |word: &str| self.event_time_text(word, &event_times_ns);
        let text = replace_words(&self.without_epochs(explanation), replace_time);
        let text = calls_as_requests(&text);

        // Some clients choose their node themselves. The history contains no node for their calls,
        // but the placeholder `ANY_NODE`, which the report leaves out.
        let text = text.replace(&format!(" at node {ANY_NODE}"), "");
        shorten(&text.replace("at node ", "at n"))
    }

    /// Returns the time of an event for the failure report, such as `49.781477 s`.
    ///
    /// `word` is the same time in nanoseconds, such as `49781477000`. Returns None if no event
    /// occurred at this time, or if the word is no number.
    fn event_time_text(&self, word: &str, event_times_ns: &[u64]) -> Option<String> {
        let time_ns: u64 = word.parse().ok()?;
        let event_index = event_times_ns.binary_search(&time_ns).ok()?;
        let time = self.times[event_index];

        // If a watch has delivered a wrong change, the text also contains the number of the
        // simulation step. The report then shows everything else that happened in this step.
        let needs_step = self.is_delivery(event_index);
        Some(if needs_step { time.to_string() } else { Seconds(time.at_us).to_string() })
    }

    /// Returns true if a watch delivered a change in the event with this index.
    fn is_delivery(&self, event_index: usize) -> bool {
        // The history numbers its events from 1.
        let event_number = event_index as u64 + 1;
        let mut deliveries = self.recorder.history.deliveries.iter();
        deliveries.any(|delivery| delivery.delivered_at == event_number)
    }

    /// Describes a call in two lines of a failure report.
    ///
    /// The call must come from `readable_history`, the copy of the history with the times and
    /// request numbers that the trace of the run shows.
    fn describe_call(&self, call: &Call) -> String {
        // The call belongs to a violation that the final check of the run has found. Its times are
        // in nanoseconds, and each belongs to exactly one event. The text shows the simulated time
        // of that event, and the simulation step.
        let event_times_ns = self.event_times_ns();
        let time_text = |time_ns: u64| {
            let event = event_times_ns.binary_search(&time_ns).expect("it belongs to an event");
            self.times[event].to_string()
        };

        // Remote clients choose their node, so the history does not know it.
        let at = match u8::try_from(call.node) {
            Ok(ANY_NODE) | Err(_) => String::new(),
            Ok(node) => format!(" at {}", NodeName(node)),
        };

        let Call { id, client, request, keyspace, outcome, .. } = call;
        let result = self.result_text(request, outcome);
        let contents = format!("{request} in {keyspace} -> {result}");
        let contents = shorten(&self.without_epochs(&contents));
        let index = match call.label {
            None => String::new(),
            Some(label) if request.is_command() => format!(", log index {}", label.index),
            Some(label) => format!(", saw the log up to {}", label.index),
        };

        let ended = match (call.returned_at, outcome) {
            (None, _) => "never answered".to_owned(),
            (Some(at), CallResult::Unknown) => format!("given up at {}", time_text(at)),
            (Some(at), _) => format!("answered at {}", time_text(at)),
        };
        let sent = time_text(call.called_at);
        format!(
            "request {id} of client {client}{at}: {contents}{index}\n    sent at {sent}, {ended}{}",
            self.repetitions(*id)
        )
    }

    /// Describes the outcome of a call, for example `v1425` for a put.
    pub fn result_text(&self, request: &Request, outcome: &CallResult) -> String {
        let text = match (request, outcome) {
            // The result of a put repeats the written value.
            (Request::Put(_), CallResult::Ok(ReturnValue::Entry(entry))) => {
                entry.version.to_string()
            }
            _ => outcome.to_string(),
        };
        shorten(&self.without_epochs(&text))
    }

    /// Lists the requests with which a client has repeated a call. `first` is the number of its
    /// first request.
    ///
    /// The text is empty if the client has not repeated the call.
    fn repetitions(&self, first: u64) -> String {
        // A client repeats a write of unknown outcome. All repetitions belong to the same call.
        let Some(Purpose::Call(call)) = self.purposes.get(&RequestId(first)) else {
            return String::new();
        };
        let repetitions = self.requests[call].iter().skip(1);
        let numbers: Vec<_> = repetitions.map(|request| request.0.to_string()).collect();
        if numbers.is_empty() {
            return String::new();
        }
        format!(", repeated as requests {}", numbers.join(", "))
    }

    /// Shortens versions such as `5ab3…-12` to `v12`, or to `e2.v12` after a recovery has begun a
    /// new epoch.
    fn without_epochs(&self, text: &str) -> String {
        // A version such as `5ab3…-12` consists of an epoch and a revision. The epoch is a long
        // random number, which changes only if the cluster is recovered from a backup or a node.
        // The labels in the history name all epochs: a label is the log position of a client's
        // call, or of a change that the store made by itself (upkeep), such as the expiry of a key.
        let history = &self.recorder.history;
        let call_labels = history.calls.iter().filter_map(|call| call.label);
        let upkeep_labels = history.upkeep.iter().map(|upkeep| upkeep.label);
        let mut epochs: Vec<u64> = Vec::new();
        for label in call_labels.chain(upkeep_labels) {
            if !epochs.contains(&label.epoch) {
                epochs.push(label.epoch);
            }
        }

        // Versions of the first epoch become `v12`, and those of the second one `e2.v12`.
        let mut text = text.replace("(version ", "(");
        for (position, epoch) in epochs.iter().enumerate() {
            let name = if position == 0 { "v".to_owned() } else { format!("e{}.v", position + 1) };
            text = text.replace(&format!("{epoch:016x}-"), &name);
        }
        text
    }
}

/// Checks that a history is linearizable, with two independent algorithms.
fn judge(history: &History) -> Result<Verified, Violation> {
    match verdict::judge(history) {
        // A single order of all client calls explains every result. The second algorithm must
        // agree. It uses only the versions in the results, and no log positions.
        Verdict::Linearizable(_) => zones::check(history).map(|()| Verified::Linearizable),
        // The simulator records the log position of each call. A missing position is an error too.
        Verdict::Violated(violation) | Verdict::Undecided(violation) => Err(violation),
        Verdict::Empty => Ok(Verified::Nothing),
    }
}

/// Smallest id for a call that its client has never sent. All request numbers are smaller.
const FIRST_UNSENT_ID: u64 = 1 << 40;

/// Replaces `call 7` by `request 7`, the term of the trace. Other uses of the word stay.
fn calls_as_requests(text: &str) -> String {
    // The check of the history numbers the calls of the simulated clients. The text already
    // contains the request numbers of the trace instead, so only the word is replaced.
    let mut parts = text.split("call ");
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_id = part.starts_with(|first: char| first.is_ascii_digit());
        replaced += if is_id { "request " } else { "call " };
        replaced += part;
    }
    replaced
}
