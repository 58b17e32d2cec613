//! Property test for information leaks: no response to a restricted actor depends on data that the
//! actor may not know.
//!
//! The test runs two stores, called *worlds*, with the same clock and policies. They differ in what
//! the host writes:
//! - Keys that must stay unknown to the actor differ in name and value.
//! - Keys that the actor may not read, but may test for existence or delete, differ in value.
//!
//! The actor makes the same calls in both worlds. Every response must be exactly the same: values,
//! versions, cursors, `has_more`, events, and errors with their messages and details.
//!
//! In addition, no response contains a value that the host wrote under a key that the actor may not
//! read. Nor does it contain the name of such a key, unless the call named the key itself.
//!
//! `policies::Setup` derives the actor's permissions from the policies, independently of the
//! engine.

mod steps;
mod worlds;

use crate::helpers::kinds::Kind;
use crate::support::explore::{Failure, Plan, Recorder, Report, explore};
use steps::Step;
use worlds::Worlds;

/// Result of a step, with a description of the leak or error.
type Verdict = Result<(), String>;

/// Runs generated sequences against a store of this kind.
pub fn check(kind: Kind, plan: Plan) -> Result<Report, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    explore(
        plan,
        |_| steps::sequences(),
        |steps, recorder| runtime.block_on(run(kind, steps, recorder)),
    )
}

async fn run(kind: Kind, steps: &[Step], recorder: &mut Recorder) -> Verdict {
    // Shrinking may have removed the policies. Without them there is nothing to check.
    let Some((Step::Begin(setup), steps)) = steps.split_first() else {
        return Ok(());
    };
    let mut worlds = Worlds::open(kind, setup).await;
    recorder.note(|| format!("{setup:?}"));
    for step in steps {
        recorder.step(step);
        worlds.step(step, recorder).await?;
    }
    Ok(())
}
