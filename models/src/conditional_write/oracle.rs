//! The expected behavior: the sequential specification, which executes each write at most once.
//!
//! The oracle runs no code of `plimsoll::kv`, and never looks at the store's response to a write.

use std::hash::{Hash, Hasher};

use plimsoll::check::spec::{Profile, Spec};
use plimsoll::entry::{Entry, OperationResult};
use plimsoll::kv::{SessionId, SessionStamp};
use plimsoll::limits::CLIENT_SESSIONS_MAX;

use super::write::{KEYS, Response, StepResult, Write};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Oracle {
    pub spec: Spec,
    /// Open sessions, least recently used first, each with its lowest valid sequence number.
    sessions: Vec<(SessionId, u64)>,
    sessions_max: usize,
    /// Response to each executed write, by the number of the write.
    responses: Vec<(usize, Response)>,
}

impl Oracle {
    pub const fn new(epoch: u64, sessions_max: usize) -> Self {
        let spec = Spec::new(Profile::MACHINE, epoch);
        Self { spec, sessions: Vec::new(), sessions_max, responses: Vec::new() }
    }

    pub fn open_session(&mut self, id: SessionId) {
        if self.sessions.len() == self.sessions_max {
            self.sessions.remove(0);
        }
        self.sessions.push((id, 0));
    }

    /// Returns the correct response to a request that carries the write with this number.
    pub fn write(&mut self, stamp: SessionStamp, write: &Write, number: usize) -> Response {
        let Some(position) = self.sessions.iter().position(|(id, _)| *id == stamp.session) else {
            return Response::SessionExpired;
        };
        let (id, low) = self.sessions.remove(position);
        self.sessions.push((id, low.max(stamp.min_retry_seq)));
        if stamp.seq < low {
            return Response::SequenceRejected;
        }
        if let Some((_, first)) = self.responses.iter().find(|(known, _)| *known == number) {
            return first.clone();
        }
        let response = self.execute(write, number);
        self.responses.push((number, response.clone()));
        response
    }

    fn execute(&mut self, write: &Write, value: usize) -> Response {
        let to_step_result = |result| match result {
            OperationResult::Put(entry) => StepResult::Put(entry.version, entry.expires_at),
            OperationResult::Deleted(was_present) => StepResult::Deleted(was_present),
            OperationResult::Checked => StepResult::Checked,
        };
        let (now, operations) = (self.spec.time(), write.operations(value));
        let results = match write.increment() {
            Some(increment) => {
                self.spec.increment(now, &KEYS[write.steps[0].key], increment).map(|entry| {
                    let sum = entry.value.as_integer().expect("a sum is an integer");
                    let Entry { version, expires_at: deadline, .. } = entry;
                    vec![StepResult::Incremented { sum, version, deadline }]
                })
            }
            None => {
                let results =
                    self.spec.commit(now, write.keyspace(), &operations, write.makes_room);
                results.map(|results| results.into_iter().map(to_step_result).collect())
            }
        };
        match results {
            Ok(results) => Response::Executed(results),
            Err(rejection) => Response::ConditionFailed {
                kind: rejection.kind,
                current: rejection.current,
                step: rejection.index.filter(|_| write.is_transaction()),
            },
        }
    }

    /// Returns the oracle of a store that is restored from a backup of this state.
    pub fn restored(&self, epoch: u64) -> Self {
        let mut spec = self.spec.clone();
        spec.restore(epoch);
        Self { spec, ..Self::new(epoch, CLIENT_SESSIONS_MAX) }
    }
}

impl Hash for Oracle {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { spec, sessions, responses, .. } = self;
        (spec.epoch(), spec.revision(), spec.time(), spec.deadlines()).hash(hasher);
        (sessions, responses).hash(hasher);
        for key in KEYS.iter() {
            // The version suffices, because `responses` determines its value and deadline.
            spec.entry(spec.time(), key).map(|entry| entry.version).hash(hasher);
        }
    }
}
