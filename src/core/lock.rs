//! The decisions of one holder of a lock, without IO.
//!
//! `StoreHandle::lock`, the model and the simulator drive this code; it is no API for programs.
//!
//! A lock is an entry whose value is unique to its [`Holder`]:
//! 1. The holder writes the entry if the key is absent. The revision of this write is the fencing
//!    token. If the key is taken, the holder reads it again after each [`Hint`].
//! 2. The holder renews the entry after a third of the TTL, if it still has the holder's version.
//! 3. The holder deletes that version when its caller releases the lock.
//!
//! A holder that waits replaces the entry of another one only with the [`Proof`] that it is abandoned.
//!
//! A connection can go silent while new ones work. `Patience` says when a driver checks for that. It
//! abandons only a call whose connection proves to be silent. An abandoned write may still take effect,
//! so its answer is [`Answer::Unknown`].
//!
//! A driver sends each [`Request`] of [`Holder::poll`] to the store, and passes in the [`Answer`].
//! It polls again after every input, and at [`Holder::wake_at`]. All times are milliseconds on the
//! holder's monotonic clock.
//!
//! Invariants:
//! - The lock counts as held until the last confirmed write was *sent*, plus the TTL. The store
//!   starts the entry's life no earlier, and [`entry_ttl_ms`] makes it longer.
//! - A lock that has ended never counts as held again.
//! - The holder has one write at a time, and resolves its outcome before the next one.
//! - Only the caller's release deletes the entry. After a loss, the caller may still be working.

use crate::core::types::entry::{Condition, Version};

/// Time after which a waiting holder reads the entry even without a hint. A watch on a node that is
/// cut off from the cluster reports nothing.
const RECHECK_MS: u64 = 10_000;

/// Time before the end of its wait from which a holder no longer leaves the key to others.
const LAST_CHANCE_MS: u64 = 50;

/// Returns the time to live of a lock's entry. The store may expire an entry `early_ms` too early.
#[must_use]
pub const fn entry_ttl_ms(ttl_ms: u64, early_ms: u64) -> u64 {
    // The store's clock may also run faster than the holder's, here by up to 5%.
    ttl_ms.saturating_add(ttl_ms / 20).saturating_add(early_ms)
}

/// Call of the store, on the key of the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Writes the holder's value, with the time to live of [`entry_ttl_ms`].
    Put(Condition),
    /// Deletes the entry if it has this version.
    Delete(Version),
    /// Finds out the result of the last write, whose outcome is unknown.
    Resolve,
    /// Reads the entry.
    Read,
}

/// Result of a [`Request`]. That of [`Request::Resolve`] is the result of the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The put has created this version.
    Written(Version),
    /// The delete has removed the entry.
    Deleted,
    /// The condition of the write did not hold.
    Rejected,
    /// The read has found no entry.
    Absent,
    /// The read has found an entry.
    Present {
        /// Version of the entry.
        version: Version,
        /// True if the entry has the value of this holder.
        has_own_value: bool,
        /// Time until the entry expires, if the store's watches report that late.
        expires_in_ms: Option<u64>,
    },
    /// The call had no effect, and may succeed later.
    Failed,
    /// The call had no effect, and will fail again.
    Refused,
    /// The write may have taken effect, or may still do so.
    Unknown,
    /// The store cannot find out the result of the write.
    Unresolvable,
}

/// What a driver can prove about the owner of an entry that it has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Proof {
    /// The owner may still run, even if it is paused or cut off.
    None,
    /// The owner has ended, but its last writes may still take effect.
    Ended,
    /// The owner has ended, and the store has then executed or dropped all its writes.
    Settled,
}

/// Report of a watch. It may be late or lost, so it only makes the holder read the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Hint {
    /// The entry was deleted or has expired, or a new watch may have missed that.
    MayBeGone,
    /// Someone else has written the key.
    ForeignWrite,
}

/// State of a lock as its caller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The lock is not acquired yet.
    Waiting,
    /// The lock counts as held.
    Held {
        /// The fencing token.
        token: u64,
    },
    /// The lock is not held, and never will be.
    Ended(End),
}

/// Reason why a lock has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum End {
    /// The caller has released the lock, or no longer waits for it.
    Released,
    /// The holder has stopped waiting because of this obstacle.
    GaveUp(Obstacle),
    /// No renewal was confirmed within the TTL.
    Expired,
    /// The entry was deleted or overwritten.
    Removed,
}

/// Reason why a holder waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Obstacle {
    /// Someone else has the key.
    Taken,
    /// The last call has failed.
    Failure,
    /// The store needs more than half of the TTL for a write, so renewals would come too late.
    SlowStore,
}

/// What a holder knows about the entry of the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Known {
    /// The holder has no entry, and knows of no other.
    Free,
    /// The holder has written this version.
    Own(Version),
    /// Someone else has the key. The holder reads it again at this time.
    Taken { recheck_at_ms: u64 },
    /// Someone else has left this version behind.
    Abandoned(Version),
    /// Only a read can show whether the holder has an entry.
    Nothing,
}

/// One attempt to acquire, hold and release a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    ttl_ms: u64,
    entry_ttl_ms: u64,
    give_up_at_ms: u64,
    phase: Phase,
    obstacle: Option<Obstacle>,
    known: Known,
    /// Time at which the last confirmed put was sent.
    confirmed_ms: u64,
    /// Time at which the write was sent whose result the holder lacks.
    unsettled_ms: Option<u64>,
    /// True once a write could not be resolved. It may take effect at any later time.
    has_stray_write: bool,
    /// True if a hint has arrived since the last read was sent.
    has_hint: bool,
    /// True while a limited wait has not seen the entry in its way, which may be abandoned.
    owes_read: bool,
    is_calling: bool,
    /// End of the pause after a failed call.
    retry_at_ms: u64,
    /// Time until which a holder without an entry lets others go first.
    turn_at_ms: u64,
    /// Time at which the holder stops trying to remove its entry. None until the lock is released.
    quit_at_ms: Option<u64>,
}

impl Holder {
    /// Creates a holder that waits until `give_up_at_ms`, but completes an attempt on a free key.
    #[must_use]
    pub const fn new(ttl_ms: u64, entry_ttl_ms: u64, give_up_at_ms: u64) -> Self {
        Self {
            ttl_ms,
            entry_ttl_ms,
            give_up_at_ms,
            phase: Phase::Waiting,
            obstacle: None,
            known: Known::Free,
            confirmed_ms: 0,
            unsettled_ms: None,
            has_stray_write: false,
            has_hint: false,
            owes_read: give_up_at_ms < u64::MAX,
            is_calling: false,
            retry_at_ms: 0,
            turn_at_ms: 0,
            quit_at_ms: None,
        }
    }

    /// Returns the state of the lock at `now_ms`. A driver that has paused need not have polled.
    #[must_use]
    pub fn phase(&self, now_ms: u64) -> Phase {
        match (self.phase, self.obstacle) {
            (Phase::Held { .. }, _) if now_ms >= self.held_until_ms() => Phase::Ended(End::Expired),
            (Phase::Waiting, Some(Obstacle::Taken)) if self.owes_read => Phase::Waiting,
            (Phase::Waiting, Some(obstacle)) if now_ms >= self.give_up_at_ms => {
                Phase::Ended(End::GaveUp(obstacle))
            }
            (phase, _) => phase,
        }
    }

    /// Returns the time at which the lock ends unless it is renewed.
    #[must_use]
    pub fn held_until_ms(&self) -> u64 {
        self.confirmed_ms + self.ttl_ms
    }

    /// Returns the reason for waiting, or None while the holder tries a key that seems free.
    #[must_use]
    pub const fn obstacle(&self) -> Option<Obstacle> {
        self.obstacle
    }

    /// Returns true if the holder's next put is a renewal.
    #[cfg(feature = "store")]
    pub(crate) const fn has_entry(&self) -> bool {
        matches!(self.known, Known::Own(_))
    }

    /// Returns true if the lock is released, and the holder has neither an entry nor an open write.
    #[must_use]
    pub const fn is_cleaned_up(&self) -> bool {
        let has_no_entry =
            matches!(self.known, Known::Free | Known::Taken { .. } | Known::Abandoned(_));
        self.quit_at_ms.is_some() && self.unsettled_ms.is_none() && has_no_entry
    }

    /// Returns true if the driver can stop: the holder has cleaned up, or its entry has had the time
    /// to expire.
    #[must_use]
    pub fn is_done(&self, now_ms: u64) -> bool {
        self.is_cleaned_up() || self.quit_at_ms.is_some_and(|quit_at_ms| now_ms >= quit_at_ms)
    }

    /// Returns the next time after `now_ms` at which something happens without an input.
    #[must_use]
    pub fn wake_at(&self, now_ms: u64) -> Option<u64> {
        let phase_ends_ms = match self.phase {
            Phase::Waiting => Some(self.give_up_at_ms),
            Phase::Held { .. } => Some(self.held_until_ms()),
            Phase::Ended(_) => self.quit_at_ms,
        };
        let call_at_ms = self.next_call(now_ms).map(|(at_ms, _)| at_ms);
        [phase_ends_ms, call_at_ms].into_iter().flatten().filter(|at_ms| *at_ms > now_ms).min()
    }

    /// Returns the request to send now, if there is one.
    pub fn poll(&mut self, now_ms: u64) -> Option<Request> {
        self.advance(now_ms);
        let (_, request) = self.next_call(now_ms).filter(|(at_ms, _)| *at_ms <= now_ms)?;
        self.is_calling = true;
        match request {
            Request::Put(_) | Request::Delete(_) => self.unsettled_ms = Some(now_ms),
            Request::Read => self.has_hint = false,
            Request::Resolve => {}
        }
        Some(request)
    }

    /// Takes the answer to the last request.
    pub fn answer(&mut self, now_ms: u64, answer: Answer) {
        self.answer_with_proof(now_ms, answer, Proof::None);
    }

    /// Takes the answer to the last request, and what is known about the owner of an entry in it.
    pub fn answer_with_proof(&mut self, now_ms: u64, answer: Answer, proof: Proof) {
        self.record_answer(now_ms, answer, proof);
        self.advance(now_ms);
    }

    /// Takes the answer to a call that was abandoned early.
    ///
    /// That shows no obstacle, because the next call has a new connection. So a limited wait goes on.
    #[cfg(feature = "store")]
    pub(crate) fn answer_after_silence(&mut self, now_ms: u64, answer: Answer) {
        let obstacle = self.obstacle;
        self.record_answer(now_ms, answer, Proof::None);
        self.obstacle = obstacle;
        self.advance(now_ms);
    }

    fn record_answer(&mut self, now_ms: u64, answer: Answer, proof: Proof) {
        assert!(self.is_calling, "an answer follows a request");
        self.advance(now_ms);
        self.is_calling = false;
        let sent_ms = self.unsettled_ms.take();
        self.owes_read &= sent_ms.is_some();
        match answer {
            Answer::Written(version) => {
                self.confirm(version, sent_ms.expect("a put was sent"), now_ms);
            }
            Answer::Deleted => self.known = Known::Free,
            // The stray write may have replaced the version that the holder knows.
            Answer::Rejected if self.has_stray_write => self.known = Known::Nothing,
            Answer::Rejected => self.find_no_own_entry(Known::Taken { recheck_at_ms: 0 }, now_ms),
            Answer::Absent => self.find_no_own_entry(Known::Free, now_ms),
            Answer::Present { version, has_own_value, expires_in_ms } => {
                // A read does not show when the entry was written, so it extends nothing.
                if self.known == Known::Own(version) || (has_own_value && self.has_stray_write) {
                    self.known = Known::Own(version);
                } else if self.phase == Phase::Waiting && proof == Proof::Settled {
                    (self.known, self.obstacle) = (Known::Abandoned(version), None);
                } else {
                    let delay_ms = expires_in_ms.unwrap_or(RECHECK_MS);
                    let recheck_at_ms = now_ms + delay_ms.clamp(self.pause_ms(), RECHECK_MS);
                    self.find_no_own_entry(Known::Taken { recheck_at_ms }, now_ms);
                }
            }
            Answer::Failed | Answer::Refused => {
                // A read that has failed is still due.
                self.has_hint |= sent_ms.is_none();
                self.fail(now_ms);
                if answer == Answer::Refused {
                    self.give_up_at_ms = now_ms;
                    self.quit_at_ms = self.quit_at_ms.map(|_| now_ms);
                }
            }
            Answer::Unknown => {
                self.unsettled_ms = sent_ms;
                self.fail(now_ms);
            }
            Answer::Unresolvable => {
                self.has_stray_write = true;
                self.known = Known::Nothing;
            }
        }
    }

    /// Returns how long a read may delay the next renewal, or None if the holder needs its result.
    #[cfg(feature = "sql")]
    pub(crate) fn patience_for_read_ms(&self, now_ms: u64) -> Option<u64> {
        matches!((self.phase, self.known), (Phase::Held { .. }, Known::Own(_)))
            .then(|| (self.confirmed_ms + self.ttl_ms / 2).saturating_sub(now_ms))
    }

    /// Takes a report of the watch.
    pub fn hint(&mut self, hint: Hint) {
        // For a holder that waits, the renewals of another one are no news.
        self.has_hint |= hint == Hint::MayBeGone || self.phase != Phase::Waiting;
    }

    /// Lets others go first for a time, which replaces that of an earlier call.
    ///
    /// After a pause, or if the key `seems_taken`, the holder reads it first: a rejected put costs a log entry.
    pub fn defer(&mut self, now_ms: u64, pause_ms: u64, seems_taken: bool) {
        let last_chance_ms = self.give_up_at_ms.saturating_sub(LAST_CHANCE_MS);
        self.turn_at_ms = now_ms.saturating_add(pause_ms).min(last_chance_ms);
        let is_about_to_put = self.known == Known::Free && self.unsettled_ms.is_none();
        if is_about_to_put && now_ms < last_chance_ms && (pause_ms > 0 || seems_taken) {
            self.known = Known::Taken { recheck_at_ms: 0 };
        }
    }

    /// Ends the lock or the wait for it, and starts to remove the holder's entry.
    pub fn release(&mut self, now_ms: u64) {
        self.advance(now_ms);
        if !matches!(self.phase, Phase::Ended(_)) {
            self.phase = Phase::Ended(End::Released);
        }
        self.quit_at_ms.get_or_insert(now_ms + self.entry_ttl_ms);
    }

    /// Records an end that the passing of time has caused, so that no late answer undoes it.
    fn advance(&mut self, now_ms: u64) {
        self.phase = self.phase(now_ms);
        if matches!(self.phase, Phase::Ended(End::GaveUp(_))) {
            self.quit_at_ms.get_or_insert(now_ms + self.entry_ttl_ms);
        }
    }

    /// Returns the next request and the time from which it is due.
    fn next_call(&self, now_ms: u64) -> Option<(u64, Request)> {
        let is_released = self.quit_at_ms.is_some();
        let is_lost = matches!(self.phase, Phase::Ended(_)) && !is_released;
        if self.is_calling || is_lost || self.is_done(now_ms) {
            return None;
        }
        let renew_at_ms = match self.phase {
            Phase::Held { .. } => self.confirmed_ms + self.ttl_ms / 3,
            _ => 0,
        };
        let (at_ms, request) = match self.known {
            _ if self.unsettled_ms.is_some() => (0, Request::Resolve),
            Known::Nothing => (0, Request::Read),
            Known::Free => (0, Request::Put(Condition::Absent)),
            Known::Abandoned(version) => (0, Request::Put(Condition::Version(version))),
            Known::Taken { .. } if self.has_hint => (self.turn_at_ms, Request::Read),
            Known::Taken { recheck_at_ms } => (recheck_at_ms.max(self.turn_at_ms), Request::Read),
            Known::Own(version) if is_released => (0, Request::Delete(version)),
            Known::Own(_) if self.has_hint && now_ms < renew_at_ms => (0, Request::Read),
            Known::Own(version) => (renew_at_ms, Request::Put(Condition::Version(version))),
        };
        Some((at_ms.max(self.retry_at_ms), request))
    }

    /// Records that the put that was sent at `sent_ms` has written `version`.
    fn confirm(&mut self, version: Version, sent_ms: u64, now_ms: u64) {
        let was_renewal = matches!(self.known, Known::Own(_));
        self.known = Known::Own(version);
        match (self.phase, version) {
            (Phase::Ended(_), _) => {}
            (Phase::Held { .. }, _) => self.confirmed_ms = sent_ms,
            // Too little of the TTL is left to hand out the lock. The holder renews it first.
            (Phase::Waiting, _) if now_ms - sent_ms > self.ttl_ms / 2 => {
                if was_renewal {
                    self.obstacle = Some(Obstacle::SlowStore);
                }
            }
            (Phase::Waiting, Version::Numbered { revision, .. }) => {
                self.phase = Phase::Held { token: revision };
                self.confirmed_ms = sent_ms;
            }
            (Phase::Waiting, _) => unreachable!("a store with conditions numbers its versions"),
        }
    }

    /// Records that the key is absent, or has the entry of someone else.
    fn find_no_own_entry(&mut self, found: Known, now_ms: u64) {
        let had_entry = matches!(self.known, Known::Own(_));
        self.known = found;
        match self.phase {
            Phase::Waiting if found == Known::Free => self.obstacle = None,
            Phase::Waiting => self.obstacle = Some(Obstacle::Taken),
            Phase::Held { .. } => self.phase = Phase::Ended(End::Removed),
            // The release is the first to notice that the entry did not last.
            Phase::Ended(End::Released) if had_entry && now_ms < self.held_until_ms() => {
                self.phase = Phase::Ended(End::Removed);
            }
            Phase::Ended(_) => {}
        }
    }

    fn fail(&mut self, now_ms: u64) {
        self.obstacle = Some(Obstacle::Failure);
        self.retry_at_ms = now_ms + self.pause_ms();
    }

    /// Returns the time between two attempts. Several of them fit into the TTL.
    fn pause_ms(&self) -> u64 {
        (self.ttl_ms / 20).clamp(1, 250)
    }
}

/// Time for which a holder waits for an answer, before its driver checks whether the connection is silent.
///
/// The check costs a new connection, which a slow store should be spared. So it comes early only if the last
/// call of its kind was quick, and otherwise after all the time that a write may usually take. A renewal is
/// due after a third of the TTL, and the two waits take a sixth and a half, so both fit.
#[cfg(feature = "store")]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Patience {
    was_read_slow: bool,
    was_write_slow: bool,
}

#[cfg(feature = "store")]
impl Patience {
    /// Shortest patience. On a busy machine, a new connection would take longer than the answer.
    const SHORT_MS_MIN: u64 = 250;
    /// Longest first wait. A release has little time whatever the TTL is, and may first wait for a read.
    const SHORT_MS_MAX: u64 = 2_000;

    /// Returns the patience for a request, or None if the driver waits as long as the store allows.
    #[cfg(any(feature = "sql", test))]
    pub(crate) fn for_request_ms(self, holder: &Holder, request: Request) -> Option<u64> {
        let short_ms = Self::short_ms(holder);
        if !self.was_slow(request) {
            return Some(short_ms);
        }
        // Only a lock that is held has a deadline to meet.
        matches!(holder.phase, Phase::Held { .. }).then(|| short_ms.max(holder.ttl_ms / 2))
    }

    /// Records the length of a call, and returns true if it has used up a short patience.
    pub(crate) fn record(&mut self, holder: &Holder, request: Request, length_ms: u64) -> bool {
        let short_ms = Self::short_ms(holder);
        let is_used_up = !self.was_slow(request) && length_ms >= short_ms;
        let is_slow = length_ms >= short_ms / 2;
        match request {
            Request::Read => self.was_read_slow = is_slow,
            Request::Put(_) | Request::Delete(_) => self.was_write_slow = is_slow,
            // A store that can't resolve a write says so at once, however slow its writes are.
            Request::Resolve => {}
        }
        is_used_up
    }

    fn was_slow(self, request: Request) -> bool {
        if request == Request::Read { self.was_read_slow } else { self.was_write_slow }
    }

    fn short_ms(holder: &Holder) -> u64 {
        (holder.ttl_ms / 6).clamp(Self::SHORT_MS_MIN, Self::SHORT_MS_MAX)
    }
}

#[cfg(all(test, feature = "store"))]
mod tests {
    use super::*;

    const TTL_MS: u64 = 6_000;

    fn version(revision: u64) -> Version {
        Version::Numbered { epoch: 1, revision }
    }

    fn own_entry(revision: u64) -> Answer {
        Answer::Present { version: version(revision), has_own_value: true, expires_in_ms: None }
    }

    /// Abandons the write that was sent at `sent_ms`. Returns the time at which the holder's read is sent.
    fn abandon(holder: &mut Holder, patience: &mut Patience, write: Request, sent_ms: u64) -> u64 {
        assert_eq!(holder.poll(sent_ms), Some(write));
        assert_eq!(patience.for_request_ms(holder, write), Some(TTL_MS / 6));
        assert!(patience.record(holder, write, TTL_MS / 6));
        holder.answer_after_silence(sent_ms + TTL_MS / 6, Answer::Unknown);
        let now_ms = sent_ms + TTL_MS / 6 + holder.pause_ms();
        assert_eq!(holder.poll(now_ms), Some(Request::Resolve));
        assert!(!patience.record(holder, Request::Resolve, 0));
        holder.answer(now_ms, Answer::Unresolvable);
        assert_eq!(holder.poll(now_ms), Some(Request::Read));
        now_ms
    }

    #[test]
    fn abandoned_renewal_extends_nothing_and_may_take_effect_late() {
        let mut holder = Holder::new(TTL_MS, TTL_MS, u64::MAX);
        let mut patience = Patience::default();
        holder.poll(0);
        holder.answer(0, Answer::Written(version(1)));
        let renewal = Request::Put(Condition::Version(version(1)));
        let now_ms = abandon(&mut holder, &mut patience, renewal, TTL_MS / 3);
        holder.answer(now_ms, own_entry(1));
        assert_eq!(holder.poll(now_ms), Some(renewal));
        assert_eq!(patience.for_request_ms(&holder, renewal), Some(TTL_MS / 2));

        // The abandoned renewal reaches the store just before its repetition.
        holder.answer(now_ms, Answer::Rejected);
        assert_eq!(holder.poll(now_ms), Some(Request::Read));
        holder.answer(now_ms, own_entry(2));
        assert_eq!(holder.held_until_ms(), TTL_MS);
        assert_eq!(holder.poll(now_ms), Some(Request::Put(Condition::Version(version(2)))));
        holder.answer(now_ms, Answer::Written(version(3)));
        assert_eq!(holder.phase(TTL_MS), Phase::Held { token: 1 });

        // After a quick write, the next silence is noticed early again.
        assert!(!patience.record(&holder, renewal, 1));
        assert_eq!(patience.for_request_ms(&holder, renewal), Some(TTL_MS / 6));
    }

    #[test]
    fn single_attempt_outlasts_one_silence_but_not_two() {
        let mut holder = Holder::new(TTL_MS, TTL_MS, 0);
        let mut patience = Patience::default();
        let put = Request::Put(Condition::Absent);
        let now_ms = abandon(&mut holder, &mut patience, put, 0);
        holder.answer(now_ms, Answer::Absent);
        assert_eq!(holder.poll(now_ms), Some(put));
        assert_eq!(patience.for_request_ms(&holder, put), None);
        assert!(!patience.record(&holder, put, TTL_MS));
        holder.answer(now_ms + TTL_MS, Answer::Unknown);
        assert_eq!(holder.phase(now_ms + TTL_MS), Phase::Ended(End::GaveUp(Obstacle::Failure)));
    }
}
