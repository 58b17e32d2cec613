//! Two runs of the same seed have the same effects.
//!
//! Otherwise, a seed could not reproduce a failure. The runner runs each seed twice, and compares
//! the hashes of the two runs.

use crate::promises::Promise;

pub(crate) const REPEATABLE: Promise = Promise {
    name: "repeatable",
    sentence: "two runs of the same seed have exactly the same effects",
};
