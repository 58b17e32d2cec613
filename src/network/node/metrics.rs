//! Metrics of a node: counters, gauges and histograms.
//!
//! Except for the calls of the server and the members that trail, they are atomics with relaxed ordering, so recording never
//! waits, and related metrics may be read at slightly different times. `src/network/http/exposition.rs`
//! exports them. Values that are part of the node's status are not repeated here.

mod labels;
mod server;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use tokio::sync::watch;
use tokio::time::Instant;

pub use labels::{ConnectionKind, ConnectionRejection, RequestKind, RequestResult};
#[cfg(feature = "grpc")]
pub(crate) use server::CallLabels;
pub(crate) use server::ServerMetrics;

use crate::core::raft::{Failure, RaftId, Request, Success};

/// Upper bounds of histogram buckets for times, from 0.1 ms to 10 s.
const TIME_BOUNDS_NS: &[u64] = &[
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
    10_000_000_000,
];
/// Upper bounds of histogram buckets for the number of log entries in a batch.
const BATCH_BOUNDS: &[u64] = &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024];

/// Metric that only increases, such as the number of requests since the start.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Returns the value of the counter: the total since the node started.
    #[must_use]
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }
}

/// Metric that increases and decreases, such as the number of open connections.
#[derive(Debug, Default)]
pub struct Gauge(Arc<AtomicI64>);

impl Gauge {
    /// Returns the current value of the gauge.
    #[must_use]
    pub fn value(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Adds 1 to the gauge. Dropping the returned guard subtracts 1 again.
    #[must_use]
    pub fn hold(&self) -> GaugeGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        GaugeGuard(Arc::clone(&self.0))
    }
}

/// Guard that decreases a [`Gauge`] when it is dropped.
#[derive(Debug)]
pub struct GaugeGuard(Arc<AtomicI64>);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Distribution of a measured value over fixed buckets.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [u64],
    /// Number of values in each bucket. The last bucket counts values too large for the others.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

/// Content of a [`Histogram`] at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistogramSnapshot {
    /// Inclusive upper bounds of the buckets.
    pub bounds: &'static [u64],
    /// Number of values in each bucket. The last bucket counts values too large for the others.
    pub counts: Vec<u64>,
    /// Sum of all values.
    pub sum: u64,
}

impl Histogram {
    fn new(bounds: &'static [u64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::default()).collect();
        Self { bounds, counts, sum: AtomicU64::default() }
    }

    /// Returns the content of the histogram: how many values were in each bucket since the node
    /// started, and their sum.
    #[must_use]
    pub fn snapshot(&self) -> HistogramSnapshot {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        HistogramSnapshot { bounds: self.bounds, counts, sum: self.sum.load(Ordering::Relaxed) }
    }

    /// Adds a measured value to the histogram.
    pub(super) fn observe(&self, value: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Adds the time since `start` to the histogram, in nanoseconds.
    pub(super) fn observe_since(&self, start: Instant) {
        self.observe(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }
}

/// Metrics of a node since its start. Times are in nanoseconds.
#[derive(Debug)]
pub struct Metrics {
    requests: [[Counter; RequestResult::ALL.len()]; RequestKind::ALL.len()],
    request_times: [Histogram; RequestKind::ALL.len()],
    connections: [Gauge; ConnectionKind::ALL.len()],
    bytes_sent: [Counter; ConnectionKind::ALL.len()],
    bytes_received: [Counter; ConnectionKind::ALL.len()],
    rejections: [Counter; ConnectionRejection::ALL.len()],
    #[cfg_attr(not(any(feature = "grpc", feature = "http")), allow(dead_code))]
    pub(crate) server: Arc<ServerMetrics>,
    /// Size of the Raft stores, as the quota counts it.
    pub(crate) data_bytes: AtomicU64,
    /// The quota, or `u64::MAX` without one.
    pub(crate) quota_bytes: AtomicU64,
    /// Memory that the CRDT replicas need. Their driver sets it, and the Raft driver reads it.
    pub(crate) crdt_bytes: AtomicU64,
    /// Memory that the Raft driver leaves to the replicas: 0 until it has loaded its data, and
    /// `u64::MAX` without a limit.
    pub(crate) crdt_quota_bytes: AtomicU64,
    /// Number of members that get this node's short messages, but not its long ones.
    pub(crate) blocked_members: AtomicU64,
    /// Time for which each member has trailed this leader's log, in milliseconds.
    pub(crate) trailing_ms: watch::Sender<BTreeMap<RaftId, u64>>,
    /// Failed attempts to connect to a member.
    pub connects_failed: Counter,
    /// Number of open watches (subscriptions to key changes), whether remote or in this process.
    pub watches: Gauge,
    /// Number of commands that this node has applied to its state machine.
    pub applied: Counter,
    /// Number of elections that this node has started. Repeated attempts in one election count once.
    pub elections_started: Counter,
    /// Number of elections that this node has won.
    pub elections_won: Counter,
    /// Number of times that this node has seen a new leader, or the same leader in a new term.
    pub leader_changes: Counter,
    /// Number of snapshots that this node has saved.
    pub snapshots_taken: Counter,
    /// Number of snapshots that this node has completely sent to other members.
    pub snapshots_sent: Counter,
    /// Number of snapshots that this node has received from the leader and installed.
    pub snapshots_installed: Counter,
    /// Time to write a batch of log entries to disk and sync it.
    pub durable_times: Histogram,
    /// Histogram of the number of Raft log entries per disk write. Writes without entries are
    /// omitted.
    pub batch_entries: Histogram,
    /// Histogram of the time taken to handle an event, such as a message, that applies log entries.
    pub apply_times: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            requests: Default::default(),
            request_times: std::array::from_fn(|_| Histogram::new(TIME_BOUNDS_NS)),
            connections: Default::default(),
            bytes_sent: Default::default(),
            bytes_received: Default::default(),
            rejections: Default::default(),
            server: Arc::default(),
            data_bytes: AtomicU64::new(0),
            quota_bytes: AtomicU64::new(u64::MAX),
            crdt_bytes: AtomicU64::new(0),
            crdt_quota_bytes: AtomicU64::new(0),
            blocked_members: AtomicU64::default(),
            trailing_ms: watch::Sender::default(),
            connects_failed: Counter::default(),
            watches: Gauge::default(),
            applied: Counter::default(), // Applied commands.
            elections_started: Counter::default(),
            elections_won: Counter::default(),
            leader_changes: Counter::default(),
            snapshots_taken: Counter::default(),
            snapshots_sent: Counter::default(),
            snapshots_installed: Counter::default(),
            durable_times: Histogram::new(TIME_BOUNDS_NS), // Time to write and sync a log batch.
            batch_entries: Histogram::new(BATCH_BOUNDS),
            apply_times: Histogram::new(TIME_BOUNDS_NS),
        }
    }
}

impl Metrics {
    /// Returns the counter for requests of this kind that ended with this result.
    #[must_use]
    pub const fn requests(&self, kind: RequestKind, result: RequestResult) -> &Counter {
        &self.requests[kind as usize][result as usize]
    }

    /// Returns the histogram of the durations of requests of this kind, successful or not.
    #[must_use]
    pub const fn request_times(&self, kind: RequestKind) -> &Histogram {
        &self.request_times[kind as usize]
    }

    /// Returns the gauge for open connections of this kind.
    #[must_use]
    pub const fn connections(&self, kind: ConnectionKind) -> &Gauge {
        &self.connections[kind as usize]
    }

    /// Counts a connection as open until the returned guard is dropped.
    #[must_use]
    pub(super) fn track_open_connection(&self, kind: ConnectionKind) -> GaugeGuard {
        self.connections(kind).hold()
    }

    /// Counts a watch as open until the returned guard is dropped.
    #[must_use]
    pub(crate) fn track_open_watch(&self) -> GaugeGuard {
        self.watches.hold()
    }

    /// Returns the counter for bytes sent on connections of this kind, before encryption.
    #[must_use]
    pub const fn sent(&self, kind: ConnectionKind) -> &Counter {
        &self.bytes_sent[kind as usize]
    }

    /// Returns the counter for bytes received on connections of this kind, after decryption.
    #[must_use]
    pub const fn received(&self, kind: ConnectionKind) -> &Counter {
        &self.bytes_received[kind as usize]
    }

    /// Returns the counter for connections that were rejected for this reason.
    #[must_use]
    pub const fn rejections(&self, rejection: ConnectionRejection) -> &Counter {
        &self.rejections[rejection as usize]
    }

    /// Starts to measure a request.
    pub(super) fn start_request(&self, request: &Request) -> RequestTimer<'_> {
        let kind = RequestKind::from_request(request);
        RequestTimer { metrics: self, kind, start: Instant::now(), result: RequestResult::Canceled }
    }
}

/// Measures a request, and records it when the timer is dropped.
///
/// The request counts as canceled unless [`RequestTimer::stop`] was called with its result.
pub(super) struct RequestTimer<'a> {
    metrics: &'a Metrics,
    kind: RequestKind,
    start: Instant,
    result: RequestResult,
}

impl RequestTimer<'_> {
    pub fn stop(mut self, response: &Result<Success, Failure>) {
        self.result = RequestResult::from_response(response);
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        self.metrics.requests(self.kind, self.result).add(1);
        self.metrics.request_times(self.kind).observe_since(self.start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_includes_its_upper_bound() {
        let histogram = Histogram::new(&[10, 20]);
        let (up_to_10, up_to_20, above_20) = ([0, 10], [11, 20], [21, 1_000]);
        for value in [up_to_10, up_to_20, above_20].concat() {
            histogram.observe(value);
        }
        let expected = HistogramSnapshot { bounds: &[10, 20], counts: vec![2, 2, 2], sum: 1_062 };
        assert_eq!(histogram.snapshot(), expected);
    }

    #[test]
    fn gauge_decreases_when_a_guard_is_dropped() {
        let gauge = Gauge::default();
        let first = gauge.hold();
        let second = gauge.hold();
        assert_eq!(gauge.value(), 2);
        drop(first);
        assert_eq!(gauge.value(), 1);
        drop(second);
        assert_eq!(gauge.value(), 0);
    }

    #[test]
    fn label_values_are_distinct_and_in_order() {
        // `ALL` must list the variants in declaration order, and no two may share a label.
        assert_indexed_and_distinct(&RequestKind::ALL.map(|kind| (kind as usize, kind.as_str())));
        assert_indexed_and_distinct(
            &RequestResult::ALL.map(|result| (result as usize, result.as_str())),
        );
        assert_indexed_and_distinct(
            &ConnectionKind::ALL.map(|kind| (kind as usize, kind.as_str())),
        );
        assert_indexed_and_distinct(
            &ConnectionRejection::ALL.map(|reason| (reason as usize, reason.as_str())),
        );
    }

    fn assert_indexed_and_distinct(variants: &[(usize, &str)]) {
        let mut names = std::collections::BTreeSet::new();
        for (index, (discriminant, name)) in variants.iter().enumerate() {
            // The discriminant of an enum variant serves as the index into an array of metrics.
            assert_eq!(*discriminant, index, "{name}");
            assert!(names.insert(name), "{name} occurs twice");
        }
    }

    #[test]
    fn canceled_request_is_counted() {
        let metrics = Metrics::default();

        // A request counts as canceled if its timer is dropped without being stopped.
        drop(metrics.start_request(&Request::Read));
        metrics.start_request(&Request::Read).stop(&Ok(Success::Read { index: 1 }));
        assert_eq!(metrics.requests(RequestKind::Read, RequestResult::Canceled).value(), 1);
        assert_eq!(metrics.requests(RequestKind::Read, RequestResult::Done).value(), 1);

        let durations = metrics.request_times(RequestKind::Read).snapshot();
        assert_eq!(durations.counts.iter().sum::<u64>(), 2, "both requests are timed");
    }
}
