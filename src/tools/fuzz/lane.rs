//! A *lane* runs one program after the other with the same clients. Several lanes run in parallel.
//!
//! Each program gets a key prefix that no other program has had, and its keys are deleted afterwards.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::watch;

use super::client::{Client, full_key};
use super::driver::{Capabilities, Driver};
use super::program::{CLIENTS_MAX, Program};
use super::results::Verdict;
use super::{many_clients, one_client};
use crate::core::check::history::Request;
use crate::core::types::entry::Key;
use crate::core::types::error::{Error, Result};

/// Number of leftover keys above which a lane deletes the oldest ones.
const LEFTOVER_KEYS_MAX: usize = 100;

pub struct Lane {
    driver: Arc<dyn Driver>,
    /// The operations that the programs use.
    pub store: Capabilities,
    clients: Vec<Client>,
    key_prefix: String,
    program_count: u64,
    /// Keys to delete later, oldest first. A write without an answer may still create them.
    leftover_keys: VecDeque<Key>,
    /// If set, the final reads of a program wait until this value is true: until no fault is active.
    pub is_calm: Option<watch::Receiver<bool>>,
}

impl Lane {
    /// Creates a lane with [`CLIENTS_MAX`] clients. `key_prefix` must differ from that of all other lanes.
    pub fn new(
        driver: &Arc<dyn Driver>,
        store: Capabilities,
        clients: Vec<Client>,
        key_prefix: String,
    ) -> Self {
        Self {
            driver: Arc::clone(driver),
            store,
            clients,
            key_prefix,
            program_count: 0,
            leftover_keys: VecDeque::new(),
            is_calm: None,
        }
    }

    /// Runs a program once. Under faults, even the calls of a single client can overlap, so the
    /// checker for concurrent calls judges them.
    pub async fn run(&mut self, program: &Program, has_faults: bool) -> Result<Verdict> {
        if self.clients.len() < CLIENTS_MAX {
            return Err(Error::unavailable("an earlier error has ended the clients"));
        }
        self.program_count += 1;
        let prefix = format!("{}{}-", self.key_prefix, self.program_count);
        let keys: Vec<_> = program.written_keys().map(|key| full_key(&prefix, key)).collect();
        let unknown_before = self.unknown_outcomes();
        // The previous program may have left a simulated clock behind.
        self.driver.advance_clock(0);

        let verdict = match &program.clients[..] {
            [steps] if !has_faults => {
                one_client::run(&*self.driver, &self.store, &mut self.clients[0], steps, &prefix)
                    .await?
            }
            _ => {
                let is_calm = self.is_calm.clone();
                many_clients::run(
                    &self.driver,
                    &self.store,
                    &mut self.clients,
                    program,
                    &prefix,
                    is_calm,
                )
                .await?
            }
        };

        let had_unknown_outcome = self.unknown_outcomes() > unknown_before;
        for key in keys {
            self.driver.forget(&key);
            if had_unknown_outcome || !self.delete(&key).await {
                self.leftover_keys.push_back(key);
            }
        }
        self.delete_leftover_keys_above(LEFTOVER_KEYS_MAX).await;
        Ok(match verdict {
            Verdict::Violated(found) => Verdict::Violated(found.without_key_prefix(&prefix)),
            verdict => verdict,
        })
    }

    /// Deletes leftover keys until `count` remain. Returns false if the store does not answer.
    pub async fn delete_leftover_keys_above(&mut self, count: usize) -> bool {
        while self.leftover_keys.len() > count {
            let key = self.leftover_keys[0].clone();
            // The first attempt may use a connection that a fault has broken.
            if !self.delete(&key).await && !self.delete(&key).await {
                return false;
            }
            self.leftover_keys.pop_front();
        }
        true
    }

    async fn delete(&mut self, key: &Key) -> bool {
        // A program that has ended with an error has not returned its clients.
        let Some(client) = self.clients.first_mut() else { return false };
        !self.store.deletes
            || client
                .call(Request::delete(key.clone(), None))
                .await
                .is_ok_and(|call| call.is_answered())
    }

    fn unknown_outcomes(&self) -> u64 {
        self.clients.iter().map(|client| client.unknown_outcomes).sum()
    }
}
