//! Seeded random numbers. Only integer arithmetic is used, so a seed gives the same sequence on every
//! machine.

use std::time::Duration;

/// A probability of 1, in parts per million.
pub const PPM: u32 = 1_000_000;

/// Quantiles of the exponential distribution at k/64, in units of 1/1,024 of the mean. The last entry is the
/// 99.9th percentile, which caps all samples. A table is used because logarithms may differ between
/// platforms.
const EXPONENTIAL_QUANTILES: [u32; 65] = [
    0, 16, 33, 49, 66, 83, 101, 119, 137, 155, 174, 193, 213, 233, 253, 273, 295, 316, 338, 361, 384, 407,
    431, 456, 481, 507, 534, 561, 589, 618, 648, 678, 710, 742, 776, 811, 847, 884, 922, 963, 1004, 1048,
    1093, 1141, 1191, 1244, 1299, 1357, 1420, 1486, 1556, 1632, 1714, 1803, 1901, 2009, 2129, 2266, 2424,
    2611, 2839, 3134, 3549, 4259, 7074,
];

/// A pseudorandom number generator with eight bytes of state: SplitMix64 (Steele, Lea and Flood, OOPSLA
/// 2014). It is small enough for each link to have its own, so traffic on one link does not affect the random
/// choices on another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dice(u64);

impl Dice {
    /// Creates a generator from a seed.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Derives an independent generator for `label`, without advancing this one.
    pub const fn child(self, label: u64) -> Self {
        Self(splitmix64_mix(self.0 ^ splitmix64_mix(label.wrapping_add(0x6a09_e667_f3bc_c909))))
    }

    /// Returns 64 random bits.
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        splitmix64_mix(self.0)
    }

    /// Returns a random number below `n`, or 0 if `n` is 0.
    pub fn below(&mut self, n: u64) -> u64 {
        // The bias is under n/2⁶⁴.
        ((u128::from(self.roll()) * u128::from(n)) >> 64) as u64
    }

    /// Returns a random number in `from..=to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from).saturating_add(1))
    }

    /// Returns `true` with a probability of `ppm` parts per million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        ppm > 0 && self.below(u64::from(PPM)) < u64::from(ppm)
    }

    /// Returns a uniformly distributed duration in `from..=to`, with microsecond resolution.
    pub fn duration(&mut self, (from, to): (Duration, Duration)) -> Duration {
        Duration::from_micros(self.between(from.as_micros() as u64, to.as_micros() as u64))
    }

    /// Returns an exponentially distributed duration with the given mean, capped at 6.9 times the mean.
    pub fn exponential(&mut self, mean: Duration) -> Duration {
        let bits = self.roll();
        let cell = (bits >> 58) as usize;
        let (low, high) =
            (u64::from(EXPONENTIAL_QUANTILES[cell]), u64::from(EXPONENTIAL_QUANTILES[cell + 1]));
        let within = (bits >> 38) & 0xf_ffff;
        let parts = (low << 20) + (high - low) * within;
        let nanos = (mean.as_nanos() * u128::from(parts)) >> 30;
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }

    /// Shuffles a slice in place.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for i in (1..items.len()).rev() {
            items.swap(i, self.below(i as u64 + 1) as usize);
        }
    }

    /// Returns a random 32-byte seed for another generator.
    pub fn seed(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        for chunk in seed.chunks_exact_mut(8) {
            chunk.copy_from_slice(&self.roll().to_le_bytes());
        }
        seed
    }
}

const fn splitmix64_mix(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponential_samples_have_the_expected_mean_and_median() {
        let mut dice = Dice::new(1);
        let mut all: Vec<u64> =
            (0..100_000).map(|_| dice.exponential(Duration::from_micros(1_000)).as_micros() as u64).collect();
        all.sort_unstable();
        let mean = all.iter().sum::<u64>() / 100_000;
        assert!((950..1_050).contains(&mean), "{mean}");
        assert!((670..720).contains(&all[50_000]), "{}", all[50_000]);
    }

    #[test]
    fn child_generators_are_independent_of_their_parent() {
        let mut parent = Dice::new(7);
        let (mut one, mut other) = (parent.child(1), parent.child(2));
        let rolls = [parent.roll(), one.roll(), other.roll()];
        assert!(rolls[0] != rolls[1] && rolls[1] != rolls[2] && rolls[0] != rolls[2]);
        assert_eq!(Dice::new(7).child(1).roll(), rolls[1]);
    }
}
