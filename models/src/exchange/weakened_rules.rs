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
        write: Stamp,
        overwritten_writes: WriteSet,
    ) {
        // While the requester copies the server's state (an exchange), it must ignore a pushed
        // write that the server already had, because the server may have deleted that value. A test
        // can inject a bug that merges all pushes. We simulate it by hiding the exchange during the
        // call.
        if self.has_injected_bug(Mutant::PushesMerged) {
            let hidden_exchange = requester.exchange.take();
            rule::receive_push(requester, key, write, overwritten_writes);
            requester.exchange = hidden_exchange;
            return;
        }
        rule::receive_push(requester, key, write, overwritten_writes);
    }

    /// Computes the reply that a replica (the server) sends to a peer that copies its state.
    #[must_use]
    pub fn reply(self, server_map: &Map, request: Request) -> Reply {
        // A test can inject a bug with which the server sends its entries oldest first, instead of
        // in key order. This loses entries, because each request continues after `last_key`. For
        // example, if key b is older than key a, the server sends b, continues after b, and never
        // sends a.
        if self.has_injected_bug(Mutant::ChunksUnordered)
            && let Request::NextEntry { known: known_writes, last_key } = request
        {
            let remaining: Vec<_> =
                rule::entries_to_send(server_map, known_writes, last_key).collect();
            let oldest = remaining.iter().copied().min_by_key(|(_key, timestamp)| *timestamp);
            return Reply::NextEntry { entry: oldest, is_last: remaining.len() <= 1 };
        }

        // Without the bug, the server replies correctly.
        rule::reply(server_map, request)
    }

    /// Handles one answer from the peer whose state the requester is copying.
    pub fn receive_answer(self, requester: &mut Requester, answer: &Answer) {
        // The requester is copying the server's state. Each answer carries the server's status:
        // which writes it has received, and how often it has lost its data. The requester stores
        // the first status, and compares later ones with it. A test can inject a bug that hides a
        // difference.
        let mut answer = *answer;
        if let Some(exchange) = &mut requester.exchange
            && let Some(initial_status) = &mut exchange.initial_server_status
        {
            let current_status = &mut answer.server_status;
            match self.mutant {
                // Overwrite the stored first status, as if the server had had all its current
                // writes from the start. The requester then counts them as received, even if it
                // never got them.
                Some(Mutant::LaterWritesCountAsReceived) => {
                    initial_status.set_received_writes(current_status.received_writes());
                }
                // The server's incarnation number grows whenever it loses its data. Hide such a
                // loss by resetting the number in our copy of the answer.
                Some(Mutant::OtherIncarnationsAccepted) => {
                    current_status.incarnation = initial_status.incarnation;
                }
                _ => {}
            }
        }

        // Now let the correct rule handle the answer.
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
        // The requester is copying the server's state. If the server has deleted the key, the
        // requester must remove its own write to that key once the copy is complete. The correct
        // rule marks the write for that removal.
        rule::mark_if_deleted(requester, exchange, key, is_missing_on_server);

        // A key can also be missing because the server has never received the requester's write.
        // Such a write is called uncovered. A test can inject a bug that marks it for removal too.
        let marks_every_missing_key = self.has_injected_bug(Mutant::UncoveredDropped);
        if marks_every_missing_key
            && is_missing_on_server
            && let Some(write) = requester.map.stored_write(key)
        {
            exchange.mark_for_removal(key, write);
        }

        // Another injected bug removes a marked write right away, before the copy is complete.
        let is_marked = exchange.write_marked_for_removal(key).is_some();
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
        // The correct rule makes a replica fetch the writes that reach the server while the replica
        // copies the server's state. To verify that the model checker notices mistakes, a test can
        // inject a deliberate bug (a mutant) that never fetches them.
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
        // The requester is copying the server's state. It must restart the copy if the server has
        // dropped a tombstone during the copy, and the requester may have missed that delete. To
        // test the model checker, we can inject a deliberate bug (a mutant) into this rule.
        match self.mutant {
            // This bug never restarts, so the requester can keep a deleted value.
            Some(Mutant::NeverRestarted) => false,
            // This bug ignores `server_at_start`, and so also restarts for a tombstone that was
            // dropped before the copy began. Every new attempt sees that drop again, so the copy
            // never ends.
            Some(Mutant::RestartedForEarlierDrops) => {
                requester.map.may_have_missed_delete(current_server_status)
            }
            // Without either bug, apply the correct rule.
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
