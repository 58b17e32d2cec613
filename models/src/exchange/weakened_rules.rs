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
    pub fn accepts_stale_answers(self) -> bool {
        self.has_injected_bug(Mutant::StaleAnswersAccepted)
    }

    /// Merges a write that a peer has pushed. Calls [`rule::receive_push`] and applies any injected bug.
    pub fn receive_push(
        self,
        requester: &mut Requester,
        key: usize,
        write: Stamp,
        overwritten: WriteSet,
    ) {
        // Deliberate bug: merge every pushed write, as if no state transfer were running.
        if self.has_injected_bug(Mutant::PushesMerged) {
            let running_transfer = requester.exchange.take();
            rule::receive_push(requester, key, write, overwritten);
            requester.exchange = running_transfer;
            return;
        }
        rule::receive_push(requester, key, write, overwritten);
    }

    /// Computes the server's reply to a request. Calls [`rule::reply`] and applies any injected bug.
    #[must_use]
    pub fn reply(self, server_map: &Map, request: Request) -> Reply {
        // Deliberate bug: send the chunks of a state transfer by age instead of by key. This skips keys.
        if self.has_injected_bug(Mutant::ChunksUnordered)
            && let Request::NextEntry { known, last_key } = request
        {
            // Each chunk holds one entry. Writes that the requester already knows are left out.
            let remaining: Vec<_> = rule::entries_to_send(server_map, known, last_key).collect();
            let oldest = remaining.iter().copied().min_by_key(|(_key, stamp)| *stamp);
            return Reply::NextEntry { entry: oldest, is_last: remaining.len() <= 1 };
        }
        rule::reply(server_map, request)
    }

    /// Handles the server's answer. Calls [`rule::receive_answer`] and applies any injected bug.
    pub fn receive_answer(self, requester: &mut Requester, answer: &Answer) {
        // Deliberate bug: a mutant can hide that the server has changed during a state transfer.
        let mut answer = *answer;
        if let Some(exchange) = &mut requester.exchange
            && let Some(server_at_start) = &mut exchange.initial_server_status
        {
            match self.mutant {
                // Treat the writes that reached the server later as copied. The transfer may have missed them.
                Some(Mutant::LaterWritesCountAsReceived) => {
                    server_at_start.set_received_writes(answer.server_status.received_writes());
                }
                // Hide that the server has restarted without its data.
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
        // Deliberate bug: never compare the keys.
        if self.has_injected_bug(Mutant::KeysNotCompared) {
            return false;
        }
        rule::must_compare_keys(requester, exchange)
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
        // Deliberate bug: a mutant can remove too many entries, or remove them too early.
        rule::mark_if_deleted(requester, exchange, key, is_missing_on_server);
        let is_marked_as_deleted = exchange.deleted_on_server[key].is_some();

        match self.mutant {
            // Mark every entry that the server lacks, even a new one that the server has never received.
            Some(Mutant::UncoveredDropped) if is_missing_on_server => {
                exchange.deleted_on_server[key] = requester.map.entries[key];
            }
            // Remove a marked entry now, instead of at the end of the state transfer.
            Some(Mutant::DroppedBeforeEnd) if is_marked_as_deleted => {
                requester.map.entries[key] = None;
            }
            _ => {}
        }
    }

    /// Returns true if the server has received writes since the state transfer began.
    ///
    /// Calls [`rule::has_new_writes`] and applies any injected bug.
    #[must_use]
    pub fn has_new_writes(
        self,
        server_at_start: &ServerStatus,
        current_server_status: &ServerStatus,
    ) -> bool {
        // Deliberate bug: overlook all new writes.
        if self.has_injected_bug(Mutant::NewWritesNotRequested) {
            return false;
        }
        rule::has_new_writes(server_at_start, current_server_status)
    }

    /// Returns true if the state transfer must start over.
    ///
    /// Calls [`rule::must_restart`] and applies any injected bug.
    #[must_use]
    pub fn must_restart(
        self,
        requester: &Requester,
        server_at_start: &ServerStatus,
        current_server_status: &ServerStatus,
    ) -> bool {
        // Deliberate bug: a mutant can restart the state transfer too seldom or too often.
        match self.mutant {
            // Continue even if the server has dropped a tombstone that the requester needs.
            Some(Mutant::NeverRestarted) => false,
            // Restart even for a tombstone that was dropped before the transfer. The transfer then never ends.
            Some(Mutant::RestartedForEarlierDrops) => {
                requester.map.may_have_missed_delete(current_server_status)
            }
            _ => rule::must_restart(requester, server_at_start, current_server_status),
        }
    }

    /// Completes a state transfer. Calls [`rule::complete_exchange`] and applies any injected bug.
    pub fn complete_exchange(self, requester: &mut Requester, exchange: &Exchange) {
        // Deliberate bug: discard the server's initial status, which lists the writes to mark as received.
        let mut exchange = *exchange;
        if self.has_injected_bug(Mutant::ServerCoverageIgnored) {
            exchange.initial_server_status = None;
        }
        rule::complete_exchange(requester, &exchange);
    }
}
