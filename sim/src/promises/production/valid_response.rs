//! A response matches its request, or reports a temporary failure.
//!
//! The injected faults justify no other error. Checked for every response in `remote_clients.rs`,
//! `remote_watches.rs` and `replica_calls.rs`.

use super::Promise;

pub(crate) const VALID_RESPONSE: Promise = Promise {
    name: "valid response",
    sentence: "a response matches its request, or gives a valid reason for the failure: no node, \
               no leader, no time or no room",
};
