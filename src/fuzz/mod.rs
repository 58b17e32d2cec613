//! Tests the conditional writes of a store with random programs, for `plimsoll fuzz`.
//!
//! A [`Program`] is a short list of steps for each of its clients, such as `put a if-absent`. It
//! uses keys of its own, so many programs run at the same time. Two judges exist:
//!
//! - `one_client` compares each answer with the specification, [`crate::check::spec`].
//! - `many_clients` records the calls of concurrent clients, and searches for a linearization.
//!
//! `run` draws programs from `generate` until one fails, while `faults` disturbs the servers. Then
//! `shrink` removes the steps that the failure does not need. A `client` turns steps into requests,
//! and one of the [`drivers`] carries them to the store.

mod answers;
mod client;
mod driver;
pub mod drivers;
pub mod faults;
mod generate;
mod guided;
mod lane;
mod many_clients;
mod one_client;
mod process_group;
mod program;
mod results;
mod run;
mod shrink;
#[cfg(test)]
mod tests;

pub use driver::{CONNECT_TIMEOUT, Driver, wait_until_available};
pub use guided::check_fuzzer_input;
pub use program::Program;
pub use results::{Failure, Totals};
pub use run::{Mode, Options, Run};
