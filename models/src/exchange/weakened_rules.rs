//! The rules that both replicas of the model follow: the correct ones, or with a deliberate bug in one of
//! them.
//!
//! The model checker must find a violation for each bug. This shows that the rule is necessary, and that the
//! checker notices such a mistake. Each method of [`Rules`] calls the correct function of the same name in the
//! module [`rule`]. With a bug, the method also changes the arguments or the result.

use super::mutants::Mutant;
use super::rule::{self, Answer, Exchange, Map, Reply, Request, Requester, ServerStatus};
use crate::collection::types::{Stamp, WriteSet};

/// The rules of the state transfer, into which a test can inject one deliberate bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The injected bug, or None for the correct rules.
    pub mutant: Option<Mutant>,
}

impl Rules {
    fn has_injected_bug(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns true if an injected bug makes the requester accept stale answers.
    #[must_use]
    pub fn accepts_late_answers(self) -> bool {
        self.has_injected_bug(Mutant::LateAnswersAccepted)
    }

    /// Merges a write that a peer has pushed. Calls [`rule::receive_push`] and applies any injected bug.
    pub fn receive_push(
        self,
        requester: &mut Requester,
        key: usize,
        write: Stamp,
        overwritten: WriteSet,
    ) {
        if self.has_injected_bug(Mutant::PushesMerged) {
            // Bug: hide the running exchange (state transfer), so that the rule merges every pushed write.
            let exchange = requester.exchange.take();
            rule::receive_push(requester, key, write, overwritten);
            requester.exchange = exchange;
            return;
        }
        rule::receive_push(requester, key, write, overwritten);
    }

    /// Computes the server's reply to a request. Calls [`rule::reply`] and applies any injected bug.
    #[must_use]
    pub fn reply(self, server_map: &Map, request: Request) -> Reply {
        if self.has_injected_bug(Mutant::ChunksUnordered)
            && let Request::NextEntry { known, last_key } = request
        {
            // Skip the writes that are already known to the requester.
            let remaining: Vec<_> = rule::entries_to_send(server_map, known, last_key).collect();
            // Bug: send the oldest entry instead of the one with the smallest key, so pagination skips keys.
            let oldest = remaining.iter().copied().min_by_key(|(_key, stamp)| *stamp);
            return Reply::NextEntry { entry: oldest, is_last: remaining.len() <= 1 };
        }
        rule::reply(server_map, request)
    }

    /// Handles the server's answer. Calls [`rule::receive_answer`] and applies any injected bug.
    pub fn receive_answer(self, requester: &mut Requester, answer: &Answer) {
        let mut answer = *answer;
        if let Some(exchange) = &mut requester.exchange
            && let Some(server_at_start) = &mut exchange.initial_server_status
        {
            match self.mutant {
                // Bug: pretend that the server already had its latest writes when the transfer began.
                Some(Mutant::CoverageOfLastAnswer) => {
                    server_at_start.set_received_writes(answer.server_status.received_writes());
                }
                // Bug: hide that the server has restarted without its data.
                Some(Mutant::OtherIncarnationsAccepted) => {
                    answer.server_status.incarnation = server_at_start.incarnation;
                }
                _ => {}
            }
        }
        rule::receive_answer(self, requester, &answer);
    }

    /// Returns true if the requester must compare its keys with the server's, to find deletes that it missed.
    ///
    /// Calls [`rule::must_compare_keys`] and applies any injected bug.
    #[must_use]
    pub fn must_compare_keys(self, requester: &Requester, exchange: &Exchange) -> bool {
        !self.has_injected_bug(Mutant::KeysNotCompared)
            && rule::must_compare_keys(requester, exchange)
    }

    /// Marks the requester's entry for removal if the server has deleted the key.
    ///
    /// Calls [`rule::mark_if_deleted`] and applies any injected bug.
    pub fn mark_if_deleted(
        self,
        requester: &mut Requester,
        exchange: &mut Exchange,
        key: usize,
        is_missing_on_server: bool,
    ) {
        rule::mark_if_deleted(requester, exchange, key, is_missing_on_server);

        // The correct rule only notes a deleted entry here. The entry is removed when the transfer completes.
        let entry_to_remove = &mut exchange.deleted_on_server[key];
        match self.mutant {
            // Bug: also remove an "uncovered" entry, which is missing only because the server never received it.
            Some(Mutant::UncoveredDropped) if is_missing_on_server => {
                *entry_to_remove = requester.map.entries[key];
            }
            // Bug: remove the entry at once.
            Some(Mutant::DroppedBeforeEnd) if entry_to_remove.is_some() => {
                requester.map.entries[key] = None;
            }
            _ => {}
        }
    }

    /// Returns true if the server has received writes since the state transfer began.
    ///
    /// Calls [`rule::has_new_writes`] and applies any injected bug.
    #[must_use]
    pub fn has_new_writes(self, server_at_start: &ServerStatus, server_now: &ServerStatus) -> bool {
        !self.has_injected_bug(Mutant::NewWritesNotRequested)
            && rule::has_new_writes(server_at_start, server_now)
    }

    /// Returns true if the state transfer must start over.
    ///
    /// Calls [`rule::must_restart`] and applies any injected bug.
    #[must_use]
    pub fn must_restart(
        self,
        requester: &Requester,
        server_at_start: &ServerStatus,
        server_now: &ServerStatus,
    ) -> bool {
        match self.mutant {
            // Bug: continue even if the server has dropped a needed tombstone.
            Some(Mutant::NeverRestarted) => false,
            // Bug: restart whenever a delete may have been missed. The correct rule also requires that the
            // server has dropped a tombstone during this transfer. Without that check, every attempt restarts.
            Some(Mutant::RestartedForEarlierDrops) => {
                requester.map.may_have_missed_delete(server_now)
            }
            _ => rule::must_restart(requester, server_at_start, server_now),
        }
    }

    /// Completes a state transfer. Calls [`rule::complete_exchange`] and applies any injected bug.
    pub fn complete_exchange(self, requester: &mut Requester, exchange: &Exchange) {
        let mut exchange = *exchange;
        if self.has_injected_bug(Mutant::ServerCoverageIgnored) {
            // Bug: discard the server's initial status, which lists the writes to mark as received.
            exchange.initial_server_status = None;
        }
        rule::complete_exchange(requester, &exchange);
    }
}
