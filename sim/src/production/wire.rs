//! The slow last mile of a host: a lasting delay, and a limited bandwidth on which bytes queue.
//!
//! The wire imitates TCP behind a router with a short queue. All connections to a host share that
//! queue, and each keeps the rest of its data in a buffer of its own. While the queue is full, some
//! packets get lost. They arrive a round trip later, and hold back the later bytes of their connection.

use std::time::Duration;

use madsim::time::Instant;

use crate::rng::Rng;

/// Time for which a packet waits in the full queue of a router.
const QUEUE: Duration = Duration::from_millis(100);
/// Chance that the full queue drops a packet, in parts per million.
const LOSS_CHANCE: u32 = 5_000;
/// Size of the headers of Ethernet, IP and TCP.
const HEADER_BYTES: u64 = 66;

#[derive(Debug)]
pub(super) struct Wire {
    /// Time that a packet needs to reach the host.
    pub delay: Duration,
    pub bits_per_second: u64,
    /// Size of the data that has reached the host, without headers.
    pub carried_bytes: u64,
    busy_until: Instant,
    rng: Rng,
}

impl Wire {
    pub fn new(delay: Duration, bits_per_second: u64, seed: u64) -> Self {
        let (busy_until, rng) = (Instant::now(), Rng::new(seed));
        Self { delay, bits_per_second, carried_bytes: 0, busy_until, rng }
    }

    /// Queues a packet. Returns when its connection may send the next one, and when it arrives.
    pub fn carry(&mut self, bytes: usize) -> (Instant, Instant) {
        let now = Instant::now();
        let bits = 8 * (bytes as u64 + HEADER_BYTES);
        self.carried_bytes += bytes as u64;
        self.busy_until = self.busy_until.max(now)
            + Duration::from_micros(bits * 1_000_000 / self.bits_per_second);
        let excess = (self.busy_until - now).saturating_sub(QUEUE);
        let is_lost = !excess.is_zero() && self.rng.chance(LOSS_CHANCE);
        let repair = if is_lost { 2 * self.delay + QUEUE } else { Duration::ZERO };
        (now + excess, self.busy_until + self.delay + repair)
    }
}
