//! A token bucket.

use orbweave_model::Mono;

const NANOS_PER_S: u128 = 1_000_000_000;

/// Allows `rate` tokens a second and a burst of `capacity`.
#[derive(Debug)]
pub(crate) struct Bucket {
    rate: u64,
    /// This and `level` count billionths of a token, so that frequent refills lose nothing to rounding.
    capacity: u128,
    level: u128,
    refilled: Mono,
}

impl Bucket {
    pub fn new(rate: u64, capacity: u64) -> Self {
        let capacity = u128::from(capacity) * NANOS_PER_S;
        Self { rate, capacity, level: capacity, refilled: Mono(0) }
    }

    /// Takes `tokens` if at least `reserve` remain afterwards.
    pub fn take(&mut self, now: Mono, tokens: usize, reserve: usize) -> bool {
        let added = now.since(self.refilled).as_nanos().saturating_mul(u128::from(self.rate));
        self.level = self.level.saturating_add(added).min(self.capacity);
        self.refilled = self.refilled.max(now);
        let is_allowed = self.level >= (tokens as u128 + reserve as u128) * NANOS_PER_S;
        if is_allowed {
            self.level -= tokens as u128 * NANOS_PER_S;
        }
        is_allowed
    }
}
