//! Calls that fail because of a fault, and writes whose outcome their actor was not told.
//!
//! Such a write is *in doubt*. It has happened, will never happen, or is *delayed* and may still arrive.
//!
//! **Invariant:** a write in doubt is executed at most once, whether it arrives or is resolved.

use std::sync::Arc;

use super::{Kind, Stores};
use crate::core::explore::call::{ActorId, Call, DoubtId, Operation, Reply, StoreId};
use crate::core::kv::{Command, CommandResult};
use crate::core::types::error::{Error, ErrorKind, Outcome};

// The messages of the errors that faults cause.
const NO_ANSWER: &str = "the store did not answer in time";
const REFUSAL: &str = "the store can't be reached";
const OVERLOAD: &str = "the store has too many calls";

/// A write whose outcome its actor was not told.
pub struct Doubt {
    pub actor: ActorId,
    pub store: StoreId,
    pub command: Arc<Command>,
    /// True if it is still on its way.
    pub is_delayed: bool,
    /// Its result, once it has been executed.
    result: Option<CommandResult>,
}

impl Stores {
    /// Returns the error of a call that a fault has kept from having an effect.
    pub fn refusal(&self, call: &Call, kind: ErrorKind) -> Error {
        // A node reports an outcome also for a read, and a database does not. The handle adds that of a write.
        if self.kind_of(call) == Some(Kind::Sql) {
            return injected(kind);
        }
        injected(kind).with_outcome(Outcome::None)
    }

    /// Puts the write of a call in doubt. A call that resolves a write keeps that one in doubt.
    pub fn put_in_doubt(&mut self, actor: ActorId, call: &Call) -> DoubtId {
        match (&call.operation, call.store) {
            (Operation::Resolve(doubt), _) => *doubt,
            (Operation::Write(command), Some(store)) => {
                let command = Arc::clone(command);
                self.doubts.push(Doubt { actor, store, command, is_delayed: false, result: None });
                self.doubts.len() - 1
            }
            _ => unreachable!("only a write can be in doubt"),
        }
    }

    /// Returns the error for the actor of a write in doubt.
    pub fn unknown_outcome(&self, doubt: DoubtId, kind: ErrorKind) -> Error {
        let error = injected(kind).with_outcome(Outcome::Unknown);
        // Only a Raft store has the client sessions with which a write can be resolved.
        match self.models[self.doubts[doubt].store].kind {
            Kind::Raft => error.with_detail("operation", doubt.to_string()),
            Kind::Memory { .. } | Kind::Sql | Kind::Crdt => error,
        }
    }

    /// Leaves a write on its way, unless it has been executed.
    pub fn delay(&mut self, doubt: DoubtId) {
        let doubt = &mut self.doubts[doubt];
        doubt.is_delayed = doubt.result.is_none();
    }

    /// Returns the writes that are still on their way.
    pub fn delayed(&self) -> impl Iterator<Item = DoubtId> {
        (0..self.doubts.len()).filter(|doubt| self.doubts[*doubt].is_delayed)
    }

    /// Executes a write in doubt unless that has happened, and returns its result.
    pub fn execute_once(&mut self, doubt: DoubtId) -> Reply {
        let Doubt { actor, store, ref command, ref result, .. } = self.doubts[doubt];
        let command = Arc::clone(command);
        let result = result.clone().unwrap_or_else(|| self.apply(actor, store, &command));
        self.doubts[doubt].result = Some(result.clone());
        self.doubts[doubt].is_delayed = false;
        Reply::Written(command, result)
    }
}

/// Returns the error of a fault.
pub fn injected(kind: ErrorKind) -> Error {
    let message = match kind {
        ErrorKind::Timeout => NO_ANSWER,
        ErrorKind::RateLimited => OVERLOAD,
        _ => REFUSAL,
    };
    Error::new(kind, message)
}

/// Returns true if a text has the message of such an error.
#[must_use]
pub fn is_injected(text: &str) -> bool {
    [NO_ANSWER, REFUSAL, OVERLOAD].iter().any(|message| text.contains(message))
}
