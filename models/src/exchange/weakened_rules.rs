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
        // A peer has pushed a write, along with the older writes that it overwrote. The correct
        // rule ignores some pushes during an exchange, in which the requester copies the server's
        // state. With this deliberate bug, we hide the exchange from the rule, so it ignores none.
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
        // The server must send its entries (one per chunk) in key order, because each request
        // continues after `last_key`. With this deliberate bug, it sends the oldest entry instead.
        // For example, if key b is older than key a, it sends b, continues after b, and skips a.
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
                // Pretend that the server has not lost its data, which changes its incarnation.
                Some(Mutant::OtherIncarnationsAccepted) => {
                    current_status.incarnation = initial_status.incarnation;
                }
                _ => {}
            }
        }

        // Now run the correct rule. It calls further rules, so we pass on `self`, the set of rules
        // with the injected bug.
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
        // First run the correct rule. If the server has deleted the key, the rule marks the
        // requester's write for removal at the end of the exchange (the copying of the server's
        // state).
        rule::mark_if_deleted(requester, exchange, key, is_missing_on_server);
        let is_marked = exchange.write_marked_for_removal(key).is_some();

        // Then apply the deliberate bug (mutant), if a test has injected one of these two.
        match self.mutant {
            // Take every missing key for deleted, even if the server has just never received
            // ("covered") the requester's write.
            Some(Mutant::UncoveredDropped) if is_missing_on_server => {
                if let Some(write) = requester.map.stored_write(key) {
                    exchange.mark_for_removal(key, write);
                }
            }
            // Remove the marked write right away, instead of at the end of the exchange.
            Some(Mutant::DroppedBeforeEnd) if is_marked => requester.map.remove_entry(key),
            _ => {}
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
        // The requester is copying the server's state. It must restart if two conditions hold: the
        // server has dropped a tombstone since the start, and the requester may have missed a
        // delete. To test the model checker, we can inject a deliberate bug (a mutant) into this
        // rule.
        match self.mutant {
            // This bug ignores both conditions, so the requester can keep a deleted value.
            Some(Mutant::NeverRestarted) => false,
            // This bug checks only the second condition. A tombstone that was dropped before the
            // start then causes one restart after another.
            Some(Mutant::RestartedForEarlierDrops) => {
                requester.map.may_have_missed_delete(current_server_status)
            }
            // The correct rule checks both conditions.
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
