//! Runs a user's test again for each order of its store calls and each fault, within bounds.
//!
//! The *body* of a test starts *actors*. One actor runs at a time, until it waits for a [`Call`].
//! The scheduler then makes *moves*, such as answering a call, losing its answer or letting time
//! pass, until one of them lets an actor go on.
//!
//! | module | job |
//! |---|---|
//! | `call` | what an actor can ask |
//! | `stores` | the answers, from real state machines |
//! | `run` | the moves that are possible in one run, and their effects |
//! | `search` | which move to make: depth first, and small bounds first |
//! | `walk` | random runs, for a test whose search is long |
//! | `options` | the bounds of a test, and the text of a replay |
//! | `story` | a run in words |
//!
//! The code of an actor can't be copied, so each run starts from the beginning. There is no
//! reduction of equivalent runs: actors may share variables, which the scheduler does not see.
//!
//! A language needs only to start a run, to resume the actor that [`Search::next_actor`] names, and
//! to report how actors and the body end. An actor may wait for several calls at once.

mod call;
mod options;
mod run;
mod search;
mod stores;
mod story;
mod walk;

pub use call::{Call, Operation, Reply, StoreId};
pub use options::Options;
pub use run::{Ending, Run, Ticket};
pub use search::{Report, Search, Verdict};
pub use stores::{KEYSPACE, Kind, StoreModel, is_injected};
pub use story::Site;
