//! Metrics of the server for gRPC and JSON. The node holds them, so that its page shows them.
#![cfg_attr(
    not(all(feature = "grpc", feature = "http")),
    allow(dead_code, reason = "one feature records these metrics, and the other exports them")
)]

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Counter, Gauge, Histogram, TIME_BOUNDS_NS};

/// Metrics of all servers of a node.
#[derive(Debug, Default)]
pub(crate) struct ServerMetrics {
    pub connections: Gauge,
    pub watches: Gauge,
    /// Calls that had no token, although the server needs one.
    pub missing_tokens: Counter,
    /// Calls whose token the server does not know.
    pub unknown_tokens: Counter,
    methods: Mutex<BTreeMap<CallLabels, MethodMetrics>>,
}

/// API and method of a call. They are constants, so a client can't add labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallLabels {
    pub api: &'static str,
    pub method: &'static str,
}

/// Finished calls of one method.
#[derive(Debug)]
pub(crate) struct MethodMetrics {
    /// Number of calls for each status code.
    pub results: BTreeMap<String, u64>,
    pub times: Histogram,
}

impl ServerMetrics {
    pub fn record_call(&self, labels: CallLabels, result: &str, time: Duration) {
        let mut methods = self.methods();
        let method = methods.entry(labels).or_insert_with(|| MethodMetrics {
            results: BTreeMap::new(),
            times: Histogram::new(TIME_BOUNDS_NS),
        });
        method.times.observe(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        match method.results.get_mut(result) {
            Some(count) => *count += 1,
            None => _ = method.results.insert(result.to_owned(), 1),
        }
    }

    /// Returns the methods that were called. Calls wait until the result is dropped.
    pub fn methods(&self) -> MutexGuard<'_, BTreeMap<CallLabels, MethodMetrics>> {
        self.methods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
