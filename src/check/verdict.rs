//! Decides whether a history is linearizable, with the results of both checkers.
//!
//! | recorded order | versions | verdict |
//! |---|---|---|
//! | valid | | linearizable |
//! | invalid | contradiction | violated, with the explanation from the versions |
//! | invalid | no contradiction | violated, with the explanation from the recorded order |
//! | labels missing | contradiction | violated |
//! | labels missing | no contradiction | undecided |
//!
//! ```
//! use plimsoll::check::history::{Answer, Call, History, Outcome, Request};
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
//!     outcome: Outcome::Ok(Answer::Present(true)),
//!     label: None,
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
    /// The check cannot decide, because the log position of a call was not recorded. The times at
    /// which calls observed each version show no contradiction.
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

    // If the store recorded the position of each call in its log, these positions are the order to
    // check. A valid order is a certificate: it proves that the history is linearizable.
    let fault = match check_recorded_order(history) {
        Ok(certificate) => return Verdict::Linearizable(certificate),
        Err(fault) => fault,
    };

    // Otherwise compare the times of the calls, for example to find a key that had two versions at
    // once. Such a contradiction needs no recorded order, and is easier to understand.
    if let Err(violation) = zones::check(history) {
        return Verdict::Violated(violation);
    }

    // An order with missing positions proves nothing.
    match fault {
        WitnessError::Violation(violation) => Verdict::Violated(violation),
        WitnessError::Unlabelled(missing_label) => Verdict::Undecided(missing_label),
    }
}

/// Replays the calls in their recorded order, and returns this order if all results match.
fn check_recorded_order(history: &History) -> Result<Certificate, WitnessError> {
    // The order is a certificate, which proves that the history is linearizable. The replay that
    // finds it is fast but complex, so a simple verifier checks the certificate again.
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
