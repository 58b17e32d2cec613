//! Begins and ends the `copy` that moves the entries of a CRDT store whose setting `durable` has changed.
//!
//! The store refuses calls until its old entries are gone. `core::crdt::left_behind` has the rule.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::endpoint::Endpoint;
use crate::core::types::entry::ListQuery;
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;
use crate::stores::store::StoreHandle;
use crate::tools::cli::args::CopyArgs;
use crate::tools::cli::delete::delete_all;
use crate::tools::cli::output;

/// Time in which the deletions reach the node that serves the store, if that is another one.
const SPREAD_TIME: Duration = Duration::from_secs(10);

/// A store that refuses calls, and the replica in which it has left its entries.
pub(super) struct Move {
    old: StoreHandle,
    new: StoreHandle,
}

/// What a store answers to an operator.
#[derive(PartialEq, Eq)]
enum State {
    Serves,
    LacksEntries,
    HasAllEntries,
}

impl Move {
    /// Returns None if the two replicas of a namespace are independent stores, as without a configuration.
    ///
    /// Fails if the copy would mix the old entries with others.
    pub async fn find(
        args: &CopyArgs,
        source: &Endpoint,
        target: &Endpoint,
    ) -> Result<Option<Self>> {
        let (Endpoint::Store(old), Endpoint::Store(new)) = (source, target) else {
            return Ok(None);
        };
        let found = Self { old: old.clone(), new: new.clone() };
        if found.state().await? != State::Serves {
            return Ok(Some(found));
        }
        match first_key(old).await {
            Err(error) if reason_of(&error) == Some("durable") => {
                let CopyArgs { from, to, .. } = args;
                Err(Error::invalid(format!(
                    "the store uses {to}, and {from} has no entries to move"
                )))
            }
            listed => listed.map(|()| None),
        }
    }

    async fn state(&self) -> Result<State> {
        let Err(error) = first_key(&self.new).await else { return Ok(State::Serves) };
        match reason_of(&error) {
            Some("old_data") => Ok(State::LacksEntries),
            Some("old_data_copied") => Ok(State::HasAllEntries),
            _ => Err(error),
        }
    }

    /// Deletes the old entries if the store has them all.
    pub async fn finish(&self, args: &CopyArgs) -> Result<()> {
        let CopyArgs { from, to, .. } = args;
        match self.state().await? {
            // The old entries have expired meanwhile.
            State::Serves => return Ok(()),
            State::HasAllEntries => {}
            State::LacksEntries => {
                let why = match args.prefix.is_empty() && args.after.is_empty() {
                    true => "they have changed, so stop all writes and run the command again",
                    false => "copy the others too",
                };
                return Err(Error::invalid(format!(
                    "{to} refuses calls until it has all entries of {from}; {why}, or give up the \
                     rest with `plimsoll delete {from} --prefix '' --yes`"
                )));
            }
        }

        output::progress(&format!("{to} has all entries; deleting them from {from}"));
        match delete_all(&self.old).await {
            // The last entries have expired meanwhile.
            Err(error) if reason_of(&error) == Some("durable") => {}
            Err(error) => {
                let problem = "the copy is complete, but old entries remain; run the command again";
                return Err(error.context(problem));
            }
            Ok(()) => {}
        }

        let deadline = Instant::now() + SPREAD_TIME;
        while self.state().await? != State::Serves {
            if Instant::now() > deadline {
                return Err(Error::invalid(format!(
                    "{from} still has entries; stop all writes, and run the command again"
                )));
            }
            sleep(SPREAD_TIME / 100).await;
        }
        Ok(())
    }
}

/// Returns true for the error of a store that refuses calls until it has its old entries.
pub(super) fn waits_for_old_data(error: &Error) -> bool {
    reason_of(error) == Some("old_data")
}

fn reason_of(error: &Error) -> Option<&str> {
    error.detail("reason").and_then(Value::as_str)
}

async fn first_key(store: &StoreHandle) -> Result<()> {
    store.list(&ListQuery::new().limit(1).without_values()).await.map(drop)
}
