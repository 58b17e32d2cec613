//! Confirms that no write is lost with a member that has stopped or was removed.
//!
//! 1. When a node accepts no more writes, it sends all members a *farewell* with the ids of all
//!    writes that it has.
//! 2. A node that has all of these writes can confirm that, and the `removal` of the sender is safe.
//! 3. A later start of the sender voids its farewell, because it accepts writes again.
//! 4. No member hears of a start behind a partition. So a farewell also expires after a few minutes.
//!
//! Without its farewell, only the operator can remove a member. So a node that stops repeats the
//! farewell until a member has confirmed it, and passes on those of others, which it would forget.
//!
//! A node that crashes or is cut off delivers no farewell, so nobody confirms its writes. Its last
//! report would prove nothing, because the node may have acknowledged writes afterwards.

use std::collections::BTreeMap;

use super::message::{Farewell, ReplicaKind};
use crate::core::crdt::{MemberId, WriteIdSet};

/// Time for which a farewell counts, in milliseconds.
///
/// That is enough for an operator to go from the stop of a node to its removal. The longer a node
/// has been away, the more likely it has run meanwhile where only its clients could reach it.
const VALID_MS: u64 = 5 * 60_000;

/// Time between two repetitions of a farewell, in milliseconds.
const REPEAT_MS: u64 = 200;

/// Longest wait for the confirmation of a farewell, in milliseconds.
///
/// In this time, a node notices a broken connection and opens another one, also on a slow link.
const CONFIRMATION_MS: u64 = 3_000;

/// The same while all other members have left. One of them may have started again just now.
const SHORT_CONFIRMATION_MS: u64 = 1_000;

/// The farewell of this node.
#[derive(Debug)]
pub(super) struct OwnFarewell {
    pub farewell: Farewell,
    pub is_confirmed: bool,
    /// Monotonic time of the first round, in milliseconds.
    said_ms: u64,
    next_round_ms: u64,
}

impl OwnFarewell {
    pub const fn new(farewell: Farewell, now_ms: u64) -> Self {
        Self { farewell, is_confirmed: false, said_ms: now_ms, next_round_ms: 0 }
    }

    pub const fn awaits_confirmation(&self, have_all_left: bool, now_ms: u64) -> bool {
        let patience_ms = if have_all_left { SHORT_CONFIRMATION_MS } else { CONFIRMATION_MS };
        !self.is_confirmed && now_ms < self.said_ms + patience_ms
    }

    /// Returns true if the node has to send the farewell now.
    pub const fn starts_round(&mut self, now_ms: u64) -> bool {
        let is_due = self.awaits_confirmation(false, now_ms) && now_ms >= self.next_round_ms;
        if is_due {
            self.next_round_ms = now_ms + REPEAT_MS;
        }
        is_due
    }
}

/// The newest farewell of each sender, since this node has started.
#[derive(Debug, Default)]
pub(super) struct Farewells(BTreeMap<MemberId, Received>);

#[derive(Debug)]
struct Received {
    farewell: Farewell,
    /// Monotonic time at which the farewell expires, in milliseconds.
    until_ms: u64,
}

impl Farewells {
    pub fn record(&mut self, farewell: Farewell, now_ms: u64) {
        self.record_relayed(farewell, VALID_MS, now_ms);
    }

    /// Records a farewell that has only some of its time left.
    pub fn record_relayed(&mut self, farewell: Farewell, remaining_ms: u64, now_ms: u64) {
        // Messages may arrive late and out of order.
        let until_ms = now_ms + remaining_ms.min(VALID_MS);
        let is_outdated = self.0.get(&farewell.sender).is_some_and(|known| {
            (known.farewell.start, known.until_ms) > (farewell.start, until_ms)
        });
        if !is_outdated {
            self.0.insert(farewell.sender, Received { farewell, until_ms });
        }
    }

    /// Returns the farewell of a member, and the milliseconds for which it still counts.
    pub fn of(&self, member: MemberId, now_ms: u64) -> Option<(&Farewell, u64)> {
        let received = self.0.get(&member).filter(|received| now_ms < received.until_ms)?;
        Some((&received.farewell, received.until_ms - now_ms))
    }

    /// Lets a farewell that has not expired count for at least `duration_ms` from now.
    pub fn prolong(&mut self, member: MemberId, duration_ms: u64, now_ms: u64) {
        if let Some(received) = self.0.get_mut(&member)
            && now_ms < received.until_ms
        {
            received.until_ms = received.until_ms.max(now_ms + duration_ms);
        }
    }

    pub fn retain(&mut self, keeps: impl Fn(&Farewell) -> bool) {
        self.0.retain(|_, received| keeps(&received.farewell));
    }

    pub fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, received| now_ms < received.until_ms);
    }

    pub fn iter(&self) -> impl Iterator<Item = &Farewell> {
        self.0.values().map(|received| &received.farewell)
    }
}

impl Farewell {
    /// Returns the writes that one replica of the sender had.
    pub(super) const fn writes_of(&self, kind: ReplicaKind) -> &WriteIdSet {
        match kind {
            ReplicaKind::Volatile => &self.volatile,
            ReplicaKind::Durable => &self.durable,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::core::crdt::{Incarnation, MemberList, Options, Replica, StartOptions};
    use crate::core::gossip::{Node, Peer};
    use crate::core::kv::QualifiedKey;
    use crate::core::types::clock::{Now, UnixMillis};
    use crate::core::types::value::Encoded;

    const KINDS: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];
    const LEAVER: MemberId = MemberId(1);
    const KEEPER: MemberId = MemberId(2);

    /// Two members whose messages arrive at once.
    struct Pair {
        leaver: Node,
        keeper: Node,
        now: Now,
    }

    impl Pair {
        fn new() -> Self {
            let now = Now { monotonic_ms: 1, wall: UnixMillis(1) };
            let mut pair =
                Self { leaver: start(LEAVER, 1, now), keeper: start(KEEPER, 1, now), now };
            pair.gossip();
            pair
        }

        fn deliver(&mut self) {
            while let Some(message) = self.leaver.poll_transmit() {
                self.keeper.handle(message.bytes, self.now).unwrap();
            }
            while let Some(message) = self.keeper.poll_transmit() {
                self.leaver.handle(message.bytes, self.now).unwrap();
            }
        }

        /// Runs both nodes for five seconds.
        fn gossip(&mut self) {
            for _ in 0..500 {
                self.now.monotonic_ms += 10;
                self.now.wall.0 += 10;
                self.leaver.tick(self.now);
                self.keeper.tick(self.now);
                while let Some((number, _)) = self.leaver.poll_record() {
                    self.leaver.handle_durable(number, self.now);
                }
                self.deliver();
            }
        }
    }

    fn start(member: MemberId, number: u64, now: Now) -> Node {
        start_on(member, number, false, now)
    }

    fn start_on(member: MemberId, number: u64, has_disk: bool, now: Now) -> Node {
        let members = MemberList { epoch: 1, members: [LEAVER, KEEPER].into() };
        let address = member.0.to_string();
        let mut node = Node::new(Peer::new(member, number, &address, Bytes::new()), member.0);
        let other = if member == LEAVER { KEEPER } else { LEAVER };
        node.set_seeds([other.0.to_string().into()]);
        for kind in KINDS {
            let options = StartOptions {
                member,
                restart_counter: number,
                members: members.clone(),
                saved_timestamp_limit: UnixMillis(0),
                is_durable: has_disk && kind == ReplicaKind::Durable,
                options: Options::default(),
            };
            node.start(kind, Replica::begin(options, None, Incarnation(0)), now);
        }
        node.set_list(&members, now);
        node.reserve(UnixMillis(60_000));
        node
    }

    #[test]
    fn farewell_counts_only_when_its_writes_have_arrived() {
        for kind in KINDS {
            let mut pair = Pair::new();
            assert!(!pair.keeper.has_all_writes_of(LEAVER), "a member in sync can still write");

            // The push of the write is lost, but the farewell arrives.
            let value = Encoded::new(&true.into()).unwrap();
            let key = QualifiedKey::from_checked("s\0k");
            pair.leaver.put(kind, &key, value, None, pair.now).unwrap();
            while pair.leaver.poll_transmit().is_some() {}
            pair.leaver.say_farewell(pair.now);
            pair.deliver();
            assert!(!pair.keeper.has_all_writes_of(LEAVER));

            pair.gossip();
            assert!(pair.keeper.has_all_writes_of(LEAVER));
        }
    }

    #[test]
    fn farewell_lists_the_writes_that_wait_for_the_disk() {
        let now = Now { monotonic_ms: 1, wall: UnixMillis(1) };
        let leaver = start_on(LEAVER, 1, true, now);
        let mut pair = Pair { leaver, keeper: start(KEEPER, 1, now), now };
        pair.gossip();

        let value = Encoded::new(&true.into()).unwrap();
        let key = QualifiedKey::from_checked("s\0k");
        pair.leaver.put(ReplicaKind::Durable, &key, value, None, pair.now).unwrap();
        pair.leaver.say_farewell(pair.now);
        pair.deliver();
        assert!(!pair.keeper.has_all_writes_of(LEAVER));

        pair.gossip();
        assert!(pair.keeper.has_all_writes_of(LEAVER));
    }

    #[test]
    fn node_repeats_a_lost_farewell_and_stops_when_it_is_confirmed() {
        let mut pair = Pair::new();
        pair.leaver.say_farewell(pair.now);
        while pair.leaver.poll_transmit().is_some() {}
        assert!(!pair.leaver.may_stop(pair.now));

        pair.now.monotonic_ms += REPEAT_MS;
        pair.leaver.tick(pair.now);
        pair.deliver();
        assert!(pair.keeper.has_all_writes_of(LEAVER));
        assert!(pair.leaver.may_stop(pair.now));
    }

    /// Returns a pair whose keeper has confirmed a volatile write, and has lost it in a restart that the leaver has missed.
    fn pair_with_the_last_copy() -> Pair {
        let mut pair = Pair::new();
        let value = Encoded::new(&true.into()).unwrap();
        let key = QualifiedKey::from_checked("s\0k");
        pair.leaver.put(ReplicaKind::Volatile, &key, value, None, pair.now).unwrap();
        pair.gossip();
        pair.keeper = start(KEEPER, 2, pair.now);
        pair.leaver.leave(pair.now);
        pair
    }

    /// Runs the leaver while its messages are lost, and returns true if it may stop within that time.
    fn stops_in_silence(pair: &mut Pair, silence_ms: u64) -> bool {
        (0..silence_ms / 10).any(|_| {
            pair.now.monotonic_ms += 10;
            pair.now.wall.0 += 10;
            pair.leaver.tick(pair.now);
            while pair.leaver.poll_transmit().is_some() {}
            pair.leaver.may_stop(pair.now)
        })
    }

    #[test]
    fn earlier_confirmation_does_not_shorten_the_stop_of_the_last_copy() {
        let mut pair = pair_with_the_last_copy();
        assert!(!stops_in_silence(&mut pair, 4_000));
        pair.gossip();
        assert!(pair.leaver.may_stop(pair.now));
        assert_eq!(pair.keeper.replica(ReplicaKind::Volatile).unwrap().map().len(), 1);
        assert_eq!(pair.leaver.count_unconfirmed(ReplicaKind::Volatile), 0);

        let mut pair = pair_with_the_last_copy();
        assert!(stops_in_silence(&mut pair, 6_000));
        assert_eq!(pair.leaver.count_unconfirmed(ReplicaKind::Volatile), 1);
    }

    #[test]
    fn node_stops_without_a_confirmation_after_a_while() {
        let mut pair = Pair::new();
        pair.leaver.say_farewell(pair.now);
        pair.now.monotonic_ms += CONFIRMATION_MS - 1;
        assert!(!pair.leaver.may_stop(pair.now));
        pair.now.monotonic_ms += 1;
        assert!(pair.leaver.may_stop(pair.now));
    }

    #[test]
    fn last_node_waits_only_briefly() {
        let mut pair = Pair::new();
        pair.keeper.leave(pair.now);
        pair.deliver();
        pair.leaver.say_farewell(pair.now);
        assert!(!pair.leaver.may_stop(pair.now));
        pair.now.monotonic_ms += SHORT_CONFIRMATION_MS;
        assert!(pair.leaver.may_stop(pair.now));
    }

    #[test]
    fn new_start_voids_the_farewell() {
        let mut pair = Pair::new();
        pair.leaver.say_farewell(pair.now);
        pair.deliver();
        assert!(pair.keeper.has_all_writes_of(LEAVER));

        pair.leaver = start(LEAVER, 2, pair.now);
        pair.gossip();
        assert!(!pair.keeper.has_all_writes_of(LEAVER));
    }

    #[test]
    fn farewell_expires_because_its_sender_may_have_run_unseen() {
        let mut pair = Pair::new();
        pair.leaver.say_farewell(pair.now);
        pair.deliver();

        pair.now.monotonic_ms += VALID_MS - 1;
        pair.keeper.tick(pair.now);
        assert!(pair.keeper.has_all_writes_of(LEAVER));

        pair.now.monotonic_ms += 1;
        pair.keeper.tick(pair.now);
        assert!(!pair.keeper.has_all_writes_of(LEAVER));
    }

    #[test]
    fn farewell_outlasts_the_removal_until_the_next_change() {
        let mut pair = Pair::new();
        pair.leaver.say_farewell(pair.now);
        pair.deliver();

        let alone = MemberList { epoch: 2, members: [KEEPER].into() };
        pair.keeper.set_list(&alone, pair.now);
        pair.keeper.set_list(&alone, pair.now);
        assert!(pair.keeper.has_all_writes_of(LEAVER));

        let grown = MemberList { epoch: 3, members: [KEEPER, MemberId(3)].into() };
        pair.keeper.set_list(&grown, pair.now);
        assert!(!pair.keeper.has_all_writes_of(LEAVER));
    }
}
