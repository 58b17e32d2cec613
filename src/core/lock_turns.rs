//! The order in which processes try a lock that has become free.
//!
//! A lock is one entry, and a waiter may write no other key, so the store has no queue. Instead:
//! 1. A *turn* is the time for which one process has the lock. Early in its turn, a process may take
//!    the lock again at once, because a handover costs more than a short job.
//! 2. Each waiting process counts the turns of others. The winner writes its count into its entry
//!    ([`Turn`]). That is about the length of the line, so the others learn their places from it.
//! 3. When the key is free, a process pauses for a *slot* for each place, and for a random part of
//!    another one. Whoever has waited longest goes first, and a dead waiter costs only its slot.
//! 4. The winner also sets the length of a slot. It suits the slowest of the last holders, and grows if
//!    puts have collided. A busy key has a long slot now and then, in which a slow newcomer can win.
//!
//! All of this only delays calls. The conditions of `lock::Holder` alone keep two holders apart, so a
//! holder that knows no turns is safe too. Times are milliseconds on the clock of the process.

use xxhash_rust::xxh3::xxh3_64;

/// Shortest slot in a store with watches, and in one whose waiters poll.
pub const SLOT_MS: u64 = 5;
pub const POLLED_SLOT_MS: u64 = 25;
const SLOT_MS_MAX: u64 = 200;
/// Factor by which each collision lengthens the slot.
const SLOT_GROWTH: u64 = 6;
/// Number of shortest slots for which a process may continue its turn.
const TURN_SLOTS: u64 = 20;
/// Later places share this slot, so that a line that has left delays nobody for long.
const LAST_SLOT: u64 = 3;
/// Long slots, each with the time for which a key may be busy without it.
const LONG_SLOTS_MS: [(u64, u64); 2] = [(30, 1_000), (SLOT_MS_MAX, 10_000)];
/// Time after which every pause has ended, so that a process can forget a key.
pub const MEMORY_MS: u64 = (LAST_SLOT + 2) * SLOT_MS_MAX;

/// What the entry of a lock tells the waiters.
#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    id: u64,
    /// Number of turns for which the process has waited.
    waited: u64,
    slot_ms: u64,
    /// Time in which the last holders can reach a free key.
    reach_ms: u64,
}

impl Turn {
    /// Reads `NAME/ID/WAITED/SLOT/REACH`. Any other value is a turn of its own.
    fn parse(value: &str) -> Self {
        let mut numbers = value.split('/').skip(1).map_while(|it| it.parse().ok());
        match [(); 4].map(|()| numbers.next()) {
            [Some(id), Some(waited), Some(slot_ms), Some(reach_ms)] => {
                Self { id, waited, slot_ms, reach_ms }
            }
            _ => Self { id: xxh3_64(value.as_bytes()), ..Self::default() },
        }
    }
}

/// The place of one process in the line for one key.
#[derive(Debug, Default)]
pub struct Place {
    /// Zero if no other process can have the store.
    slot_ms_min: u64,
    seed: u64,
    /// Newest turn, and the time at which the process has learned of it.
    last: Option<(Turn, u64)>,
    /// Id of the last turn that the process has tried to begin.
    own_id: u64,
    /// Newest revision of the key. A watch can be behind the answers to calls.
    revision: u64,
    free_since_ms: Option<u64>,
    /// For each long slot, the time of the last one, or of a break.
    busy_since_ms: [u64; 2],
    /// Lengths of the last two reads. One alone may have met a stall.
    reads_ms: [u64; 2],
    waited: u64,
    collisions: u32,
    /// True if the process has sent a put since the key was last seen to become free.
    has_tried: bool,
}

impl Place {
    pub fn new(slot_ms_min: u64, seed: u64, now_ms: u64) -> Self {
        Self { slot_ms_min, seed, busy_since_ms: [now_ms; 2], ..Self::default() }
    }

    /// Records that the process waits again, after it had no waiter.
    pub fn join(&mut self, now_ms: u64) {
        self.waited =
            u64::from(self.seems_taken() && self.last.is_some_and(|(it, _)| it.id != self.own_id));
        self.collisions = 0;
        // Others have had their chance during this break.
        if self.free_since_ms.is_some_and(|since_ms| now_ms - since_ms > 4 * self.slot_ms_min) {
            self.busy_since_ms = [now_ms; 2];
        }
    }

    /// Takes an entry of the key, from a call or a watch.
    pub fn see_entry(&mut self, revision: u64, value: &str, now_ms: u64) {
        if revision <= self.revision {
            return;
        }
        let (turn, has_tried) = (Turn::parse(value), std::mem::take(&mut self.has_tried));
        (self.revision, self.free_since_ms) = (revision, None);
        if self.last.is_some_and(|(last, _)| last.id == turn.id) {
            return;
        }
        self.last = Some((turn, now_ms));
        for ((slot_ms, _), since_ms) in LONG_SLOTS_MS.iter().zip(&mut self.busy_since_ms) {
            if turn.slot_ms >= *slot_ms {
                *since_ms = now_ms;
            }
        }
        if turn.id == self.own_id {
            (self.waited, self.collisions) = (0, 0);
        } else {
            self.waited += 1;
            self.collisions += u32::from(has_tried);
        }
    }

    /// Records that the key is absent. Only a watch knows the revision.
    pub fn see_free(&mut self, revision: Option<u64>, now_ms: u64) {
        if revision.is_none_or(|revision| revision > self.revision) {
            self.free_since_ms.get_or_insert(now_ms);
        }
    }

    pub const fn time_read(&mut self, length_ms: u64) {
        self.reads_ms = [self.reads_ms[1], length_ms];
    }

    pub const fn seems_taken(&self) -> bool {
        self.last.is_some() && self.free_since_ms.is_none()
    }

    /// Returns true if the key has changed hands so recently that it may soon do so again.
    pub fn is_lively(&self, now_ms: u64) -> bool {
        self.last.is_some_and(|(_, since_ms)| now_ms - since_ms < MEMORY_MS)
    }

    /// Returns the time for which the process still leaves the free key to others.
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        let Some(((last, _), free_ms)) = self.last.zip(self.free_since_ms) else { return 0 };
        if self.slot_ms_min == 0 || self.own_turn(now_ms).is_some() {
            return 0;
        }
        // The regular successor has the second slot. The first is for one that was passed over.
        let place = last.waited.saturating_add(1).saturating_sub(self.waited);
        let slot_ms = last.slot_ms.clamp(self.slot_ms_min, SLOT_MS_MAX);
        (free_ms + place.min(LAST_SLOT) * slot_ms + self.random() % slot_ms).saturating_sub(now_ms)
    }

    /// Returns the value with which the holder of this name tries the key.
    pub fn claim(&mut self, name: &str, now_ms: u64) -> String {
        self.has_tried = self.free_since_ms.is_some();
        // A waiter needs a change of its watch, a read, and the way of its put.
        let own_reach_ms = 2 * self.reads_ms[0].min(self.reads_ms[1]);
        let reach_ms =
            own_reach_ms.max(self.last.map_or(0, |(it, _)| it.reach_ms.min(SLOT_MS_MAX) * 7 / 8));
        let spread_ms = self.slot_ms_min * SLOT_GROWTH.pow(self.collisions.min(3));
        let due = LONG_SLOTS_MS
            .iter()
            .zip(self.busy_since_ms)
            .filter(|((_, period_ms), since_ms)| now_ms - since_ms >= *period_ms);
        let slot_ms = due.map(|(long, _)| long.0).fold(reach_ms.max(spread_ms), u64::max);
        let new = Turn { id: self.random(), waited: self.waited, slot_ms, reach_ms };
        let Turn { id, waited, slot_ms, reach_ms } = self.own_turn(now_ms).unwrap_or(new);
        self.own_id = id;
        format!("{name}/{id}/{waited}/{slot_ms}/{reach_ms}")
    }

    /// Returns the turn that the process may continue.
    fn own_turn(&self, now_ms: u64) -> Option<Turn> {
        let (turn, since_ms) = self.last.filter(|(turn, _)| turn.id == self.own_id)?;
        // The end of the last job counts, so that the pause and the put agree.
        let length_ms = self.free_since_ms.unwrap_or(now_ms) - since_ms;
        (length_ms < TURN_SLOTS * self.slot_ms_min).then_some(turn)
    }

    /// Returns a number that stays the same until the key is written.
    fn random(&self) -> u64 {
        xxh3_64(&(self.seed ^ self.revision).to_be_bytes()) >> 32
    }
}
