//! Decides whether a history is linearizable, with the results of both checkers.
//!
//! | recorded order | versions | verdict |
//! |---|---|---|
//! | valid | | linearizable |
//! | invalid | contradiction | violated, with the explanation from the versions |
//! | invalid | no contradiction | violated, with the explanation from the recorded order |
//! | incomplete | contradiction | violated |
//! | incomplete | no contradiction | undecided |
//!
//! ```
//! use plimsoll::check::history::{Call, CallResult, History, Request, ReturnValue};
//! use plimsoll::check::verdict::{Verdict, judge};
//! use plimsoll::entry::Key;
//! use plimsoll::keyspace::Keyspace;
//!
//! // A client finds a key that no client has written.
//! let call = Call {
//!     id: 1,
//!     client: 7,
//!     node: 0,
//!     keyspace: Keyspace::new("apps")?,
//!     request: Request::Has(Key::new("x")?),
//!     command: None,
//!     called_at: 10,
//!     returned_at: Some(20),
//!     outcome: CallResult::Ok(ReturnValue::Present(true)),
//!     log_position: None,
//! };
//! let history = History { calls: vec![call], ..History::default() };
//! let Verdict::Violated(violation) = judge(&history) else { panic!("expected a violation") };
//! assert!(violation.explanation.ends_with("no call had written it"));
//! # Ok::<(), plimsoll::error::Error>(())
//! ```

use super::certificate::{Certificate, verify};
use super::history::History;
use super::violation::Violation;
use super::witness::{self, WitnessError};
use super::zones;

/// The result of checking a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The history is linearizable. The certificate contains a valid order of its calls.
    Linearizable(Certificate),
    /// The history is not linearizable.
    Violated(Violation),
    /// No contradiction was found, but a proof needs a log position that was not recorded. The
    /// field describes the call that cannot be checked.
    Undecided(Violation),
    /// The history contains no result to check.
    Empty,
}

/// Checks whether a history is linearizable.
#[must_use]
pub fn judge(history: &History) -> Verdict {
    if history.is_empty() {
        return Verdict::Empty;
    }

    // The history is linearizable if replaying the calls in log order gives the recorded results.
    let replay_error = match check_log_order(history) {
        Ok(certificate) => return Verdict::Linearizable(certificate),
        Err(error) => error,
    };

    // Prefer a contradiction between the times of the calls, which is easier to understand.
    if let Err(violation) = zones::check(history) {
        return Verdict::Violated(violation);
    }

    match replay_error {
        WitnessError::Violation(violation) => Verdict::Violated(violation),
        WitnessError::Unlabelled(missing_log_position) => Verdict::Undecided(missing_log_position),
    }
}

/// Replays the calls in log order, and returns this order if all results match.
fn check_log_order(history: &History) -> Result<Certificate, WitnessError> {
    // The replay is fast but complex, so a simple verifier checks its result again.
    let certificate = witness::check(history)?;
    match verify(history, &certificate) {
        Ok(()) => Ok(certificate),
        Err(problem) => {
            let explanation =
                format!("the certificate of the recorded order is invalid: {problem}");
            Err(WitnessError::Violation(Violation::new(explanation, [])))
        }
    }
}
