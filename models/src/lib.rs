//! Model checking of Plimsoll's protocols, in every possible order of events.
//!
//! A *model* contains the rules of a protocol as plain functions, and a cluster of a few members. Its
//! *bounds* limit the number of writes and faults. The model checker visits every state that the cluster can
//! reach within the bounds, and finds a shortest *trace* (sequence of events) to any violated invariant.
//!
//! Two kinds of checks make sure that a passing model proves something:
//! - Each model lists situations that the checker must reach, for example that a member drops a tombstone.
//! - Each *mutant* is a deliberate bug in one rule. The checker must find a violation for it.
//!
//! The models [`collection`] and [`exchange`] have rules of their own, which the engine implements
//! function by function. All other models run the engine's own code. `docs/models.md` explains the
//! models and their output.

/// The parts of `cargo sim --bug` that read a bug file and build a program with it.
///
/// The paths are relative to this file, so the module must stay outside the copy below.
#[path = "../../sim/src/cli/own_bug"]
mod bug_file {
    mod format;
    mod patch;
    #[expect(dead_code, reason = "the models print no JSON")]
    #[path = "../quote.rs"]
    mod quote;
    pub mod rebuild;

    use quote::shell_word;
}

// Programs use a copy of the modules that contains the deliberate bugs of `models/bugs`. The test
// build compiles the originals, so that `cargo clippy --all-targets` and editors check them.
cfg_if::cfg_if! {
    if #[cfg(not(test))] {
        include!(concat!(env!("OUT_DIR"), "/src/modules.rs"));
    } else {
        pub mod catalogue;
        mod check;
        pub mod cli;
        pub mod cluster;
        pub mod collection;
        pub mod conditional_write;
        pub mod engine_bug;
        pub mod exchange;
        pub mod group;
        pub mod integer_store;
        mod jobs;
        pub mod lock;
        #[doc(hidden)]
        pub mod log_time;
        pub mod lww_map;
        pub mod membership;
        mod mutant;
        mod own_bug;
        mod page;
        pub mod progress;
        pub mod raft;
        #[doc(hidden)]
        pub mod supervisor;
        pub mod read_index;
        pub mod recovery;
        pub mod search;
        mod trace_format;

    }
}
