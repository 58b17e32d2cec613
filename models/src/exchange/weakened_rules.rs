//! The rules that both replicas of the model follow: the correct ones, or with a deliberate bug in one of
//! them.
//!
//! The model checker must find a violation for each bug. This shows that the rule is necessary, and that the
//! checker notices such a mistake. Each method of [`Rules`] calls the correct function of the same name in the
//! module [`rule`]. With a bug, the method also changes the arguments or the result.

use super::mutants::Mutant;
use super::rule::{self, Answer, Exchange, KeyIndex, Map, Reply, Request, Requester, ServerStatus};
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
        key: KeyIndex,
        write: Stamp,
        overwritten_writes: WriteSet,
    ) {
        // While the requester copies the server's state (an exchange), the correct rule ignores
        // some of the writes that peers push. A test can inject a bug that merges all pushes
        // instead. We simulate the bug by hiding the running exchange from the rule.
        if self.has_injected_bug(Mutant::PushesMerged) {
            let hidden_exchange = requester.exchange.take();
            rule::receive_push(requester, key, write, overwritten_writes);
            requester.exchange = hidden_exchange;
            return;
        }
        rule::receive_push(requester, key, write, overwritten_writes);
    }

    /// Computes the server's reply to a request. Calls [`rule::reply`] and applies any injected bug.
    #[must_use]
    pub fn reply(self, server_map: &Map, request: Request) -> Reply {
        // The server sends its entries one at a time, and skips the writes that the requester
        // already knows. It must go in key order, because each request continues after `last_key`.
        //
        // A test can inject a bug that sends the oldest entry first. For example, if key b is older
        // than key a, the server sends b, continues after b, and never sends a.
        if self.has_injected_bug(Mutant::ChunksUnordered)
            && let Request::NextEntry { known: known_writes, last_key } = request
        {
            let remaining: Vec<_> =
                rule::entries_to_send(server_map, known_writes, last_key).collect();
            let oldest = remaining.iter().copied().min_by_key(|(_key, timestamp)| *timestamp);
            return Reply::NextEntry { entry: oldest, is_last: remaining.len() <= 1 };
        }
        rule::reply(server_map, request)
    }

    /// Handles the server's answer. Calls [`rule::receive_answer`] and applies any injected bug.
    pub fn receive_answer(self, requester: &mut Requester, answer: &Answer) {
        // While it copies the server's state, the requester compares the server's status in each
        // answer with the initial status. Two deliberate bugs (mutants) falsify one of these
        // statuses, so that the requester overlooks a change on the server.
        let mut answer = *answer;
        if let Some(exchange) = &mut requester.exchange
            && let Some(initial_status) = &mut exchange.initial_server_status
        {
            let current_status = &mut answer.server_status;
            match self.mutant {
                // Pretend that the server had all of its current writes from the start. The
                // requester then counts them as received, even if it never got them.
                Some(Mutant::LaterWritesCountAsReceived) => {
                    initial_status.set_received_writes(current_status.received_writes());
                }
                // The server's incarnation number grows whenever it loses its data. Hide such a
                // loss by resetting the number.
                Some(Mutant::OtherIncarnationsAccepted) => {
                    current_status.incarnation = initial_status.incarnation;
                }
                _ => {}
            }
        }

        // Now let the correct rule handle the answer.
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
        key: KeyIndex,
        is_missing_on_server: bool,
    ) {
        // The requester is copying the server's state. If the server has deleted the key, the
        // correct rule marks the requester's write. Marked writes are removed once the copy is
        // complete.
        rule::mark_if_deleted(requester, exchange, key, is_missing_on_server);

        // A key can also be missing because the requester's write has never reached the server. A
        // test can inject a bug that marks the write in that case too.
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

    /// Returns true if the server has received writes since the state transfer began.
    ///
    /// Calls [`rule::must_fetch_new_writes`] and applies any injected bug.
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
        // The requester is copying the server's state. It must restart the copy if the server has
        // dropped a tombstone during the copy, and the requester may have missed that delete. To
        // test the model checker, we can inject a deliberate bug (a mutant) into this rule.
        match self.mutant {
            // This bug never restarts, so the requester can keep a deleted value.
            Some(Mutant::NeverRestarted) => false,
            // This bug restarts even if the tombstone was dropped before the copy began. Every new
            // attempt sees the same dropped tombstone, so the copy never finishes.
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
