//! Promises of locks: one holder at a time, growing tokens, and no entry left behind.
//!
//! The clients of the scenario `locks` report what each holder believes, and what the cluster
//! applies. The checks compare the two, in the simulator's own time.

use std::collections::{BTreeMap, BTreeSet};

use super::{Promise, Violation};
use crate::trace::Seconds;

pub(crate) const ONE_LOCK_HOLDER: Promise =
    Promise { name: "one lock holder", sentence: "a lock never counts as held for two" };

pub(crate) const TOKENS_GROW: Promise = Promise {
    name: "tokens grow",
    sentence: "a holder has one fencing token without a break, and each later holder a greater one",
};

pub(crate) const NO_LOCK_ENTRY_IS_LEFT: Promise = Promise {
    name: "no lock entry is left",
    sentence: "a holder that has resolved its writes and cleaned up has no entry, and gets none",
};

/// Number of a holder, which is also the value of its entry.
pub(crate) type HolderId = i64;

/// Checks the holders of one lock.
#[derive(Debug, Default)]
pub(crate) struct LockChecker {
    tokens: BTreeMap<HolderId, u64>,
    ended: BTreeSet<HolderId>,
    cleaned_up: BTreeSet<HolderId>,
    /// Holder whose entry the store has.
    entry: Option<HolderId>,
}

impl LockChecker {
    /// Checks the holders at one moment. Each has a token if its lock counts as held.
    pub fn check_holders(
        &mut self,
        holders: &[(HolderId, Option<u64>)],
        now_us: u64,
    ) -> Result<(), Violation> {
        let now = Seconds(now_us);
        let held: Vec<_> =
            holders.iter().filter_map(|(id, token)| Some((*id, (*token)?))).collect();
        if let [(one, _), (other, _), ..] = held[..] {
            let details = format!("holder {one} and holder {other} both have the lock at {now}");
            return Err(ONE_LOCK_HOLDER.broken(details));
        }
        for (id, token) in held {
            let problem = match self.tokens.get(&id) {
                _ if self.ended.contains(&id) => "after its lock has ended",
                Some(first) if *first != token => "after another one",
                None if self.tokens.values().any(|old| *old >= token) => {
                    "which is not greater than all earlier ones"
                }
                _ => {
                    self.tokens.insert(id, token);
                    continue;
                }
            };
            let details = format!("holder {id} has the token {token} at {now}, {problem}");
            return Err(TOKENS_GROW.broken(details));
        }
        let ended =
            holders.iter().filter(|(id, token)| token.is_none() && self.tokens.contains_key(id));
        self.ended.extend(ended.map(|(id, _)| *id));
        Ok(())
    }

    /// Records that the cluster has written the entry of a holder, or removed the entry.
    pub fn record_entry(&mut self, entry: Option<HolderId>) -> Result<(), Violation> {
        self.entry = entry;
        match entry.filter(|id| self.cleaned_up.contains(id)) {
            Some(id) => Err(NO_LOCK_ENTRY_IS_LEFT.broken(format!("holder {id} has an entry"))),
            None => Ok(()),
        }
    }

    /// Records that a holder believes that it has no entry. `has_expired` is true if the log time
    /// has passed the deadline of the store's entry.
    pub fn record_cleanup(&mut self, id: HolderId, has_expired: bool) -> Result<(), Violation> {
        self.cleaned_up.insert(id);
        self.record_entry(self.entry.filter(|_| !has_expired))
    }

    /// Returns the number of holders that have had the lock.
    pub fn acquisitions(&self) -> usize {
        self.tokens.len()
    }
}
