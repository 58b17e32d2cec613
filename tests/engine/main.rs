//! Tests for the parts of the engine without IO: state machine, values, clocks, policies, history
//! checkers and storage.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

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
    pub mod writes;
}

mod check_counterexamples;
mod check_histories;
#[cfg(deliberate_bugs)]
mod check_mutants;
mod check_properties;
mod check_search;
mod history_appends;
mod history_file;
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
mod storage_fs;
#[cfg(deliberate_bugs)]
mod storage_mutants;
mod storage_runs;
mod typed_values;
mod value_properties;
