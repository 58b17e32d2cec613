//! Simulation of CRDT replicas in one thread, at first three.
//!
//! The simulation loses, repeats, reorders and delays messages. It restarts replicas with their
//! state, without it, and from an older snapshot, and it adds and removes members.
//!
//! Every message is encoded and decoded. A durable replica restarts only from data that it has
//! synced. The seed alone determines a run. If a check fails, the run panics with the error, the
//! trace and the seed.

pub mod node;
pub mod promises;
pub mod run;
pub mod trials;

/// Generator of random numbers that depend only on the seed.
#[derive(Clone)]
pub struct Draw(pub u64);

impl Draw {
    /// Returns a number below `end`.
    pub fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % end as u64) as usize
    }

    /// Returns true with this probability in percent.
    pub fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }
}
