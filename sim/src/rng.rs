//! Random numbers that depend only on a seed.
//!
//! The generator is SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators",
//! 2014). It is small and fast, and any 64 bits are a good seed. The simulator can therefore create a
//! separate generator for each choice.
//!
//! The numbers are not suitable for cryptography. There is no global state: two generators with the same
//! seed return the same numbers on every machine.

/// Deterministic random number generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rng(u64);

impl Rng {
    /// Creates a random number generator from a seed.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates a random number generator from a seed and a number that names its purpose.
    ///
    /// With the same seed, different purposes get independent random numbers.
    #[must_use]
    pub const fn for_purpose(seed: u64, purpose: u64) -> Self {
        Self(mix(seed ^ mix(purpose)))
    }

    /// Returns the next random number, from the full range of `u64`.
    pub const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN_GAMMA);
        mix(self.0)
    }

    /// Returns a number from 0 up to, but not including, `end`; 0 if `end` is 0.
    pub const fn below(&mut self, end: u64) -> u64 {
        // The upper half of the product is the random number, scaled from 64 bits to the range.
        ((self.next() as u128 * end as u128) >> 64) as u64
    }

    /// Returns a number from `min` to `max`, both included.
    pub const fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max.saturating_sub(min).saturating_add(1))
    }

    /// Returns true with a probability of `per_million` in a million.
    pub const fn chance(&mut self, per_million: u32) -> bool {
        self.below(1_000_000) < per_million as u64
    }

    /// Returns true with a probability of `percent` in a hundred.
    #[cfg(madsim)]
    pub(crate) const fn percent(&mut self, percent: u32) -> bool {
        self.chance(percent * 10_000)
    }

    /// Returns a random element of a slice.
    ///
    /// # Panics
    /// If the slice is empty.
    pub fn pick<T: Copy>(&mut self, elements: &[T]) -> T {
        let index = self.below(elements.len() as u64);
        elements[usize::try_from(index).expect("an index fits in usize")]
    }
}

/// Returns a hash of a number. Each bit of the hash depends on all bits of the number.
#[must_use]
pub const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Difference between two successive states of the generator: 2^64 divided by the golden ratio.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_give_equal_numbers_and_others_do_not() {
        let first_numbers = |seed| {
            let mut rng = Rng::new(seed);
            [rng.next(), rng.next(), rng.next()]
        };
        assert_eq!(first_numbers(7), first_numbers(7));
        assert_ne!(first_numbers(7), first_numbers(8));
        assert_eq!(Rng::new(0).next(), 0xe220_a839_7b1d_cdaf, "the published first number");
    }

    #[test]
    fn numbers_lie_within_their_bounds_and_reach_them() {
        let mut rng = Rng::for_purpose(1, 2);
        let drawn: std::collections::BTreeSet<_> = (0..200).map(|_| rng.between(3, 6)).collect();
        assert_eq!(drawn, (3..=6).collect());
        assert_eq!((rng.below(0), rng.chance(0)), (0, false));
        assert!(rng.chance(1_000_000));
    }
}
