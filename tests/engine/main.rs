//! Tests for the parts of the engine without IO: state machine, values, clocks, policies, history
//! checkers and storage.
#![cfg(all(feature = "gossip", feature = "raft"))]
#![allow(clippy::unwrap_used)]

#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "`cargo quick` uses a part"))]
mod helpers;
#[allow(dead_code, reason = "each test program uses a part")]
#[path = "../support"]
mod support {
    pub mod explore;
    pub mod lent;
    #[cfg(deliberate_bugs)]
    pub mod mutants;
    pub mod policies;
    pub mod search;
    pub mod shapes;
    pub mod writes;
}

#[cfg(feature = "store")]
mod check_counterexamples;
#[cfg(feature = "store")]
mod check_histories;
#[cfg(all(deliberate_bugs, feature = "store"))]
mod check_mutants;
mod check_properties;
mod check_search;
#[cfg(feature = "store")]
mod history_appends;
#[cfg(feature = "store")]
mod history_file;
#[cfg(feature = "store")]
mod history_formats;
mod hlc_properties;
#[cfg(deliberate_bugs)]
mod machine_mutants;
mod machine_properties;
mod machine_scripts;
mod policies;
mod storage_beside;
mod storage_contract;
mod storage_format;
#[cfg(feature = "fs")]
mod storage_fs;
#[cfg(deliberate_bugs)]
mod storage_mutants;
mod storage_runs;
#[cfg(feature = "serde")]
mod typed_values;
#[cfg(all(feature = "serde", feature = "store"))]
mod update_items;
mod value_properties;
