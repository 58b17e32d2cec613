//! The rules that both replicas of the model follow: the correct ones, or with a deliberate bug in one of
//! them.
//!
//! The model checker must find a violation for each bug. This shows that the rule is necessary, and that the
//! checker notices such a mistake. Each method of [`Rules`] calls the correct function of the same name in the
//! module [`rule`]. With a bug, the method also changes the arguments or the result.

use super::mutants::Mutant;
use super::rule::{self, Answer, Exchange, KeyIndex, Map, Reply, Request, Requester, ServerStatus};
use crate::collection::types::{Stamp, WriteSet};

/// The protocol rules by which one replica copies the state of another.
///
/// A test can inject one deliberate bug into the rules, which the model checker must then find.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The injected bug, or None for the correct rules.
    pub mutant: Option<Mutant>,
}

impl Rules {
    fn has_injected_bug(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns true if a replica accepts late answers to requests that it has abandoned.
    ///
    /// A correct replica never does. A test injects this as a bug, which the model checker must
    /// find.
    #[must_use]
    pub fn accepts_stale_answers(self) -> bool {
        self.has_injected_bug(Mutant::StaleAnswersAccepted)
    }

    /// Merges a single write that a peer has sent unasked (a push).
    pub fn receive_push(
        self,
        requester: &mut Requester,
        key: KeyIndex,
        write_id: Stamp,
        overwritten_writes: WriteSet,
    ) {
        // The real rule rejects some writes while a state transfer (`exchange`) is running. A test
        // can inject a bug into these rules that hides the transfer, so that no write is rejected.
        if self.has_injected_bug(Mutant::PushesMerged) {
            let hidden_exchange = requester.exchange.take();
            rule::receive_push(requester, key, write_id, overwritten_writes);
            requester.exchange = hidden_exchange;
            return;
        }
        rule::receive_push(requester, key, write_id, overwritten_writes);
    }

    /// Computes the reply that a replica (the server) sends to a peer that copies its state.
    #[must_use]
    pub fn reply(self, server_map: &Map, request: Request) -> Reply {
        // A test can inject a bug into these rules: send the oldest entry next, instead of going in
        // key order. The next request continues after that entry's key, and so skips smaller keys.
        if self.has_injected_bug(Mutant::ChunksUnordered)
            && let Request::NextEntry { known, last_key } = request
        {
            let remaining: Vec<_> = rule::entries_to_send(server_map, known, last_key).collect();
            let oldest = remaining.iter().copied().min_by_key(|(_key, timestamp)| *timestamp);
            return Reply::NextEntry { entry: oldest, is_last: remaining.len() <= 1 };
        }
        rule::reply(server_map, request)
    }

    /// Handles one answer from the peer whose state the requester is copying.
    pub fn receive_answer(self, requester: &mut Requester, answer: &Answer) {
        // This wraps the real `rule::receive_answer`, which compares the server's current status
        // with its initial one. A test can inject a bug (`self.mutant`) that hides a difference.
        let mut answer = *answer;
        if let Some(exchange) = &mut requester.exchange
            && let Some(initial_status) = &mut exchange.initial_server_status
        {
            let current_status = &mut answer.server_status;
            match self.mutant {
                // Hide that the server has received more writes.
                Some(Mutant::LaterWritesCountAsReceived) => {
                    initial_status.set_received_writes(current_status.received_writes());
                }
                // Hide that the server has lost its data, which gives it a new incarnation number.
                Some(Mutant::OtherIncarnationsAccepted) => {
                    current_status.incarnation = initial_status.incarnation;
                }
                _ => {}
            }
        }
        rule::receive_answer(self, requester, &answer);
    }

    /// Returns true if a replica that copies a peer's state must also ask which of its own keys the
    /// peer still has.
    ///
    /// This finds deletes whose tombstones the peer has already garbage-collected.
    #[must_use]
    pub fn must_compare_keys(self, requester: &Requester, exchange: &Exchange) -> bool {
        // Deliberate bug: never compare the keys.
        if self.has_injected_bug(Mutant::KeysNotCompared) {
            return false;
        }
        rule::must_compare_keys(requester, exchange)
    }

    /// Marks a key for removal from the requester, if the peer whose state it copies (the server)
    /// has deleted that key.
    pub fn mark_if_deleted(
        self,
        requester: &mut Requester,
        exchange: &mut Exchange,
        key: KeyIndex,
        is_missing_on_server: bool,
    ) {
        // Run the real rule first. The rest of this wrapper adds bugs that a test can inject.
        rule::mark_if_deleted(requester, exchange, key, is_missing_on_server);

        // Bug: mark a missing key for removal even if the server never received our write to it.
        let marks_every_missing_key = self.has_injected_bug(Mutant::UncoveredDropped);
        if marks_every_missing_key
            && is_missing_on_server
            && let Some(write) = requester.map.stored_write(key)
        {
            exchange.mark_for_removal(key, write);
        }

        // Bug: remove a marked key right away, instead of after the state transfer.
        let is_marked = exchange.deleted_on_server[key].is_some();
        if is_marked && self.has_injected_bug(Mutant::DroppedBeforeEnd) {
            requester.map.remove_entry(key);
        }
    }

    /// Returns true if a replica that copies the server's state must fetch more writes, because the
    /// server has received new ones since the copy began.
    #[must_use]
    pub fn must_fetch_new_writes(
        self,
        server_at_start: &ServerStatus,
        current_server_status: &ServerStatus,
    ) -> bool {
        // This wraps the real rule, so that a test can inject a bug: never fetch new writes.
        if self.has_injected_bug(Mutant::NewWritesNotRequested) {
            return false;
        }
        rule::must_fetch_new_writes(server_at_start, current_server_status)
    }

    /// Returns true if a replica must start over with copying a peer's state, because it could
    /// otherwise miss a delete.
    #[must_use]
    pub fn must_restart(
        self,
        requester: &Requester,
        server_at_start: &ServerStatus,
        current_server_status: &ServerStatus,
    ) -> bool {
        // The real rule restarts a state transfer if it may have missed a delete. This wrapper lets
        // a test replace that rule with a deliberate bug (`self.mutant`).
        match self.mutant {
            // Bug: never restart.
            Some(Mutant::NeverRestarted) => false,
            // Bug: also restart for deletes from before the transfer, so that it never ends.
            Some(Mutant::RestartedForEarlierDrops) => {
                requester.map.may_have_missed_delete(current_server_status)
            }
            _ => rule::must_restart(requester, server_at_start, current_server_status),
        }
    }

    /// Finishes an exchange, in which the requester has copied the state of another replica.
    pub fn complete_exchange(self, requester: &mut Requester, exchange: &Exchange) {
        // Deliberate bug: discard the server's initial status, which lists the writes to mark as received.
        let mut exchange = *exchange;
        if self.has_injected_bug(Mutant::ServerCoverageIgnored) {
            exchange.initial_server_status = None;
        }
        rule::complete_exchange(requester, &exchange);
    }
}
