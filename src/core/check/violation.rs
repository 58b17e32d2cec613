//! Counterexamples: one sentence that explains why a history is not linearizable, and the calls
//! that it refers to.
//!
//! A reader needs no other part of the history to follow the explanation.

use std::collections::BTreeSet;
use std::fmt;

use super::history::{Call, Request};
use super::operations::operations_of;
use crate::core::types::entry::Key;
use crate::core::types::keyspace::Keyspace;

/// Maximum number of client calls that [`Violation::new`] keeps.
///
/// A [search](super::search) lists as many calls as the contradiction needs.
pub const CALLS_MAX: usize = 4;

/// The reason why a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The contradiction in one sentence.
    pub explanation: String,
    /// The calls that contradict each other, in the order in which they started.
    pub calls: Vec<Call>,
}

impl Violation {
    /// Creates a violation from an explanation and the calls involved. Keeps the first
    /// [`CALLS_MAX`] distinct calls.
    #[must_use]
    pub fn new<'a>(
        explanation: impl Into<String>,
        calls: impl IntoIterator<Item = &'a Call>,
    ) -> Self {
        Self::of_calls(explanation.into(), &mut calls.into_iter())
    }

    /// Not generic, so that the compiler generates one sort for all callers.
    fn of_calls(explanation: String, calls: &mut dyn Iterator<Item = &Call>) -> Self {
        let mut distinct_calls: Vec<&Call> = Vec::new();
        for call in calls {
            let is_new = distinct_calls.iter().all(|other| other.id != call.id);
            if is_new && distinct_calls.len() < CALLS_MAX {
                distinct_calls.push(call);
            }
        }

        distinct_calls.sort_by_key(|call| (call.called_at, call.id));
        Self { explanation, calls: distinct_calls.into_iter().cloned().collect() }
    }

    /// Returns the keys that the requests of the calls name.
    pub(crate) fn keys(&self) -> BTreeSet<(&Keyspace, &Key)> {
        let mut keys = BTreeSet::new();
        for Call { keyspace, request, .. } in &self.calls {
            keys.extend(operations_of(request).map(|operation| (keyspace, operation.key)));
            if let Request::Get(key) | Request::Entry(key) | Request::Has(key) = request {
                keys.insert((keyspace, key));
            }
        }
        keys
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explanation)?;
        for call in &self.calls {
            write!(f, "\n  {call}")?;
        }
        Ok(())
    }
}
