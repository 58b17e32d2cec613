//! An independent specification of a store, and checkers for recorded histories.
//!
//! Tests compare the engine with the specification. [`spec`] defines the result of each operation,
//! and [`session`] defines when a repeated command executes. Both are sequential, and favor simple
//! code over speed.
//!
//! A [`history`] is a recording of the calls that concurrent clients made. It is linearizable if
//! some order of its calls respects their times and produces the same results in the specification.
//! Two independent checkers look for contradictions:
//!
//! - [`witness`] replays the calls in the order of the store's log. If all results match, this
//!   order is a [`certificate`], which a small verifier checks against the specification.
//! - [`zones`] needs no log positions. A key cannot have two versions at the same time, so this
//!   checker compares the times at which calls observed each version.
//!
//! [`verdict`] combines the two results. If neither decides, [`search`] tries the possible orders.
//! A [`violation`] explains a contradiction with a few calls.
//! The page `docs/design/history.md` describes histories and their file format.
//!
//! **Invariant:** this module imports shared types such as keys and values, but never the state
//! machine or a store. A checker must not share code with its subject.

pub mod certificate;
mod deliveries;
pub mod history;
mod operations;
#[cfg(feature = "explain")]
pub(crate) mod reasons;
pub mod search;
pub mod session;
pub mod spec;
pub mod verdict;
pub mod violation;
pub mod witness;
pub mod zones;
