//! Runs a user's test again for each order of its store calls and each fault, within bounds.
//!
//! The *body* of a test starts *actors*, which stand for processes. One *run* of the test goes like this:
//!
//! 1. One actor has the processor, until it waits for a [`Call`]. It may wait for several at once.
//! 2. The [`Run`] lists the *moves* that are possible now, such as answering a call, losing its answer
//!    or letting time pass.
//! 3. The [`Search`] chooses one of them, and the run makes it.
//! 4. If the move has answered a call, that actor gets the processor. Otherwise the next move follows.
//! 5. When no move is left, the body goes on and checks the result.
//!
//! The code of an actor can't be copied, so each run starts from the beginning, and repeats the moves
//! of the previous run up to the place where it differs. There is no reduction of equivalent runs:
//! actors may share variables, which the scheduler does not see.
//!
//! A language needs only to start a run, to resume the actor that [`Search::next_actor`] names, and
//! to report how actors and the body end.
//!
//! | read in this order | job |
//! |---|---|
//! | `call` | what an actor can ask |
//! | `stores` | the answers, from real state machines |
//! | `run` | the moves that are possible in one run, and their effects |
//! | `search` | which move to make: depth first, and small bounds first |
//! | `options` | the bounds of a test, and the text of a replay |
//! | `story` | a run in words |

mod call;
mod options;
mod run;
mod search;
mod stores;
mod story;

pub use call::{Call, LockRequest, Operation, Reply, StoreId};
pub use options::Options;
pub use run::{Ending, Run, Ticket};
pub use search::{Report, Search, Verdict};
pub use stores::{KEYSPACE, Kind, Likeness, StoreModel, is_injected};
pub use story::Site;
