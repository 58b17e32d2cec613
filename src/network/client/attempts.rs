//! Backoff of a client that fails to connect to a cluster.
//!
//! In each *round*, the client tries all of its addresses in turn. After a round without success,
//! the client pauses, and the pause doubles each time.

use std::time::Duration;

use super::{BACKOFF_MAX, BACKOFF_MIN, CONNECT_TIMEOUT};
use crate::adapters::transport::TransportError;
use crate::core::types::limits::{crossed, reaches};

/// Backoff state of a client: its failed attempts to connect, and the pause before the next one.
pub struct ConnectAttempts {
    address_count: usize,
    /// Addresses that failed in the client's latest pass over its address list, with their errors.
    failures: Vec<(String, TransportError)>,
    /// True once the client has tried every address without success. That ends a round of attempts.
    is_round_over: bool,
    next_pause: Duration,
}

/// Next step of a client after a failed attempt to connect.
pub enum NextAttempt {
    /// Try the next address without a pause, because it has not failed yet.
    Immediate,
    /// Wait for this time before the next attempt, because all addresses have failed.
    AfterPause(Duration),
    /// Stop trying, because a node has rejected the client, for example for a wrong secret.
    GiveUp { errors: String },
}

impl ConnectAttempts {
    pub const fn new(address_count: usize) -> Self {
        Self { address_count, failures: Vec::new(), is_round_over: false, next_pause: BACKOFF_MIN }
    }

    /// Records a failed attempt to connect. Returns whether to retry now, pause first, or give up.
    pub fn record_failure(&mut self, address: &str, error: TransportError) -> NextAttempt {
        // The client tries each address once per round. Each round has its own list of failures.
        if self.is_round_over {
            self.failures.clear();
        }
        crossed!(CONNECT_TIMEOUT, matches!(error, TransportError::Timeout { .. }));
        self.failures.push((address.to_owned(), error));

        // As long as the round has untried addresses, there is no reason to wait.
        let has_untried_addresses = self.failures.len() < self.address_count;
        self.is_round_over = !has_untried_addresses;
        if has_untried_addresses {
            return NextAttempt::Immediate;
        }

        // Another round can't fix a permanent error, such as a wrong secret.
        if self.failures.iter().any(|(_, error)| is_permanent(error)) {
            return NextAttempt::GiveUp { errors: self.describe_failures() };
        }

        // Otherwise, pause before the next round, and back off exponentially.
        let pause = self.next_pause;
        self.next_pause = (2 * pause).min(BACKOFF_MAX);
        reaches!(pause, BACKOFF_MAX);
        NextAttempt::AfterPause(pause)
    }

    /// Describes why the client's latest attempts to connect failed, as `address: error; ...`.
    pub fn describe_failures(&self) -> String {
        let failures = self.failures.iter().map(|(address, error)| format!("{address}: {error}"));
        failures.collect::<Vec<_>>().join("; ")
    }
}

/// Returns true if retrying to connect cannot fix this error, for example a wrong secret.
fn is_permanent(error: &TransportError) -> bool {
    use TransportError::{Foreign, Greeting, GreetingTooLong, Secret, Version};
    matches!(error, Secret | Version { .. } | Foreign | Greeting(_) | GreetingTooLong { .. })
}
