//! Backoff of a client that fails to connect to a cluster.
//!
//! In each *round*, the client tries all of its addresses in turn. After a round without success,
//! the client pauses, and the pause doubles each time.

use std::fmt;
use std::time::Duration;

use super::{BACKOFF_MAX, BACKOFF_MIN};
use crate::transport::TransportError;

/// Backoff state of a client: its failed attempts to connect, and the pause before the next one.
pub struct ConnectAttempts {
    address_count: usize,
    /// Addresses that failed in the latest pass over all addresses, each with its error.
    failures: Vec<(String, TransportError)>,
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
        Self { address_count, failures: Vec::new(), next_pause: BACKOFF_MIN }
    }

    /// Records a failed attempt, and returns when the client may try the next address.
    pub fn record_failure(&mut self, address: &str, error: TransportError) -> NextAttempt {
        let is_new_round = self.failures.len() == self.address_count;
        if is_new_round {
            self.failures.clear();
        }
        self.failures.push((address.to_owned(), error));
        if self.failures.len() < self.address_count {
            return NextAttempt::Immediate;
        }

        // If one node rejects the client (wrong secret or version), all nodes would.
        let was_rejected = self.failures.iter().any(|(_, error)| is_permanent(error));
        if was_rejected {
            return NextAttempt::GiveUp { errors: self.to_string() };
        }

        // Back off exponentially.
        let pause = self.next_pause;
        self.next_pause = (2 * pause).min(BACKOFF_MAX);
        NextAttempt::AfterPause(pause)
    }
}

/// Prints the addresses that failed in the latest pass over all addresses, each with its error.
impl fmt::Display for ConnectAttempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (address, error)) in self.failures.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            write!(f, "{separator}{address}: {error}")?;
        }
        Ok(())
    }
}

/// Returns true if retrying to connect cannot fix this error, for example a wrong secret.
fn is_permanent(error: &TransportError) -> bool {
    use TransportError::{Foreign, Greeting, GreetingTooLong, Secret, Version};
    matches!(error, Secret | Version { .. } | Foreign | Greeting(_) | GreetingTooLong { .. })
}
