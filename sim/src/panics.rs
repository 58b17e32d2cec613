//! Turns a panic of the engine into a violation with the place and the message of the panic.
//!
//! A hook records where the panic happened and which functions of the engine were running. It prints nothing:
//! the failure report contains both.

use std::any::Any;
use std::backtrace::Backtrace;
use std::cell::RefCell;
use std::panic;

use crate::names::NodeName;
use crate::promises::{NO_PANIC, Violation};

/// Maximum number of stack frames in the report of a panic.
const FRAMES_MAX: usize = 8;

/// Source location and backtrace of a panic.
#[derive(Clone, Debug, Default)]
struct PanicSite {
    /// Simulated process that panicked, or None if the panic was in the simulator itself.
    #[cfg(madsim)]
    process: Option<madsim::task::NodeId>,
    /// Place of the panic in the source code, as `file:line:column`.
    location: String,
    /// Function names of the stack frames in the crate `plimsoll`, innermost first.
    frames: Vec<String>,
}

thread_local! {
    /// Location and backtrace of the last panic on this thread.
    static LAST_PANIC: RefCell<PanicSite> = RefCell::new(PanicSite::default());
}

/// Installs a panic hook that records each panic for the failure report instead of printing it.
pub fn quiet_panics() {
    // Save the location and backtrace for the report, as `catch_unwind` returns only the message.
    panic::set_hook(Box::new(|info| {
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let backtrace = Backtrace::force_capture().to_string();
        let frames = extract_engine_frames(&backtrace);
        LAST_PANIC.set(PanicSite {
            // The madsim runtime simulates many processes on one thread. Save which one panicked.
            #[cfg(madsim)]
            process: panicking_process(&location),
            location,
            frames,
        });
    }));
}

/// Returns the simulated process that is panicking.
///
/// Returns None if the panic comes from the simulator itself, such as from its runtime, madsim.
#[cfg(madsim)]
fn panicking_process(panic_location: &str) -> Option<madsim::task::NodeId> {
    let has_runtime = madsim::runtime::Handle::try_current().is_ok();
    let has_runtime_panicked = panic_location.contains("/madsim-");
    if !has_runtime || has_runtime_panicked {
        return None;
    }
    Some(madsim::plugin::node())
}

/// Returns the simulated process that has panicked on this thread.
#[cfg(madsim)]
pub(crate) fn last_panicked_process() -> Option<madsim::task::NodeId> {
    LAST_PANIC.with_borrow(|site| site.process)
}

/// Converts a panic that this thread has caught into a violation of the invariant "no panic".
///
/// `node` is the simulated node that was running at the time of the panic, if it is known.
pub(crate) fn violation(panic: &(dyn Any + Send), node: Option<u8>) -> Violation {
    let PanicSite { location, frames, .. } = LAST_PANIC.take();
    let culprit = node.map_or_else(|| "the run".to_owned(), |node| NodeName(node).to_string());
    let location = if location.is_empty() { String::new() } else { format!(" at {location}") };
    let mut details = format!("{culprit} panicked{location}: {}", panic_message(panic));
    for function in frames {
        details += &format!("\n  in {function}");
    }
    Violation { name: NO_PANIC.name, sentence: NO_PANIC.sentence, details }
}

/// Returns the message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    if let Some(literal) = panic.downcast_ref::<&str>() {
        literal
    } else if let Some(formatted) = panic.downcast_ref::<String>() {
        formatted
    } else {
        "no message"
    }
}

/// Extracts the names of the engine's functions from a backtrace, innermost first.
///
/// The engine is the crate `plimsoll`. At most `FRAMES_MAX` names are returned.
fn extract_engine_frames(backtrace: &str) -> Vec<String> {
    // A frame looks like `12: plimsoll::raft::start`.
    backtrace
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
        .map(|(_frame_number, function)| function.to_owned())
        .filter(|function| function.contains("plimsoll::") && !function.contains("plimsoll_sim::"))
        .take(FRAMES_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violation_names_node_and_message() {
        let panic = panic::catch_unwind(|| panic!("index 7 is missing")).unwrap_err();
        let violation = violation(&*panic, Some(1));
        assert_eq!(violation.name, "no panic");
        assert!(violation.details.starts_with("n1 panicked"), "{}", violation.details);
        assert!(violation.details.contains(": index 7 is missing"), "{}", violation.details);
    }

    #[test]
    fn frames_of_other_crates_are_omitted() {
        let backtrace = "   0: std::panicking::panic\n   1: plimsoll::kv::machine::StateMachine::apply\n             at ./src/kv/machine.rs:12:5\n   2: plimsoll_sim::world::World::step\n";
        assert_eq!(
            extract_engine_frames(backtrace),
            ["plimsoll::kv::machine::StateMachine::apply"]
        );
    }
}
