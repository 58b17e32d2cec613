//! The options of a run, and what they leave of the promises of a store.

use std::time::Duration;

use super::driver::Capabilities;
use super::faults::{Fault, Injector};
use super::program::Program;
use super::promise::{Obstacle, Promise, Promises};
use crate::core::types::error::{Error, Result};

/// Number of clients in the programs of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// One client, whose answers are compared with the specification. Also for power failures of
    /// a store that only one process can open
    One,
    /// Concurrent clients with faults; their history must be linearizable
    Many,
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Length of the run, or None to let the evidence decide.
    pub duration: Option<Duration>,
    pub seed: u64,
    /// The only phase to run, or None for both.
    pub mode: Option<Mode>,
    /// Program to run again and again, instead of workloads and random programs.
    pub program: Option<Program>,
    /// The promises to aim at, or None for all.
    pub selected: Option<Promises>,
    /// The promises that the store does not make, according to the user.
    pub not_promised: Promises,
}

impl Options {
    /// Fails if the options need an operation or a guarantee that the store does not claim.
    pub(super) fn check(&self, store: &Capabilities, faults: &Injector) -> Result<()> {
        let program = self.program.as_ref();
        if let Some(step) = program.and_then(|program| program.unsupported_step(store)) {
            return Err(Error::invalid(format!("--program: the store does not support `{step}`")));
        }
        if program.is_some_and(|program| !program.has_request()) {
            return Err(Error::invalid(
                "--program: no step sends a request; add one, such as `get a`",
            ));
        }
        let has_concurrent_program = program.is_some_and(|program| !program.has_one_client());
        if (self.mode == Some(Mode::Many) || has_concurrent_program) && !store.is_linearizable() {
            return Err(Error::invalid(
                "the store is eventually consistent, so concurrent clients have no single order; \
                 test it with one client",
            ));
        }
        for promise in Promise::all().filter(|it| self.selected.is_some_and(|set| set.has(*it))) {
            if let Some(obstacle) = self.obstacle(promise, store, faults) {
                return Err(Error::invalid(format!("--promise {promise}: {}", obstacle.reason())));
            }
        }
        if Promise::all().all(|promise| self.obstacle(promise, store, faults).is_some()) {
            return Err(Error::invalid("the options leave no promise to test"));
        }
        Ok(())
    }

    /// Returns true if the workloads use only one client.
    pub(super) fn has_one_client(&self, store: &Capabilities) -> bool {
        self.mode == Some(Mode::One) || !store.is_linearizable()
    }

    /// Returns the reason why a run does not aim at a promise, if there is one.
    pub(super) fn obstacle(
        &self,
        promise: Promise,
        store: &Capabilities,
        faults: &Injector,
    ) -> Option<Obstacle> {
        use Promise::*;
        let (outage, basis) = (Fault::outage_for(promise), promise.without_outage());
        let needs_many =
            matches!(basis, Create | CompareAndSet | Durability | FreshReads | Transactions);
        Some(match promise {
            Fencing if !store.promises.has(promise) => {
                Obstacle::NotClaimed("the driver does not claim that versions grow")
            }
            _ if matches!(basis, Durability | FreshReads) && !store.promises.has(basis) => {
                Obstacle::NotClaimed("the store is eventually consistent")
            }
            _ if !store.promises.has(basis) => Obstacle::NotClaimed(store.why_lacking),
            _ if self.not_promised.has(promise) => Obstacle::NotClaimed("named in --not-promised"),
            _ if self.selected.is_some_and(|selected| !selected.has(promise)) => {
                Obstacle::NotClaimed("not named in --promise")
            }
            AbsentKey if !store.deletes => Obstacle::NotClaimed("the store has no delete"),
            AbsentKey if !store.promises.has(CompareAndSet) && !store.reports_deletes => {
                Obstacle::NotClaimed("the store does not report whether a delete has found its key")
            }
            PartitionLocks if self.not_promised.has(Create) => {
                Obstacle::NotClaimed("create is named in --not-promised")
            }
            PowerDurability if faults.power_obstacle.is_some() => return faults.power_obstacle,
            _ if outage.is_some_and(|it| !faults.kinds.contains(&it)) => {
                Obstacle::SetUp(match promise {
                    PowerDurability => "needs --faults power",
                    _ if faults.place.network.is_some() && faults.servers.len() > 1 => {
                        "needs --faults partition"
                    }
                    _ => "needs --servers 3",
                })
            }
            Durability if faults.servers.is_empty() => Obstacle::SetUp("needs --start"),
            Programs => return None,
            _ if self.program.is_some() => Obstacle::Limit("--program runs no workloads"),
            PowerDurability if store.endpoints == 1 => return None,
            _ if needs_many && self.has_one_client(store) => Obstacle::Limit("needs --mode many"),
            Durability if !faults.kinds.contains(&Fault::Kill) => {
                Obstacle::Limit("needs the fault kill")
            }
            _ => return None,
        })
    }
}
