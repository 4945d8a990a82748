//! A token bucket.

use orbweave_model::Mono;

const NANOS_PER_S: u128 = 1_000_000_000;

/// A token bucket that allows `rate` tokens per second and bursts of up to `capacity`.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    rate: u64,
    /// The burst size. Like `level`, it is in billionths of a token, so that frequent refills lose nothing to
    /// rounding.
    capacity: u128,
    level: u128,
    last_refill: Mono,
}

impl TokenBucket {
    pub fn new(rate: u64, capacity: u64) -> Self {
        let capacity = u128::from(capacity) * NANOS_PER_S;
        Self { rate, capacity, level: capacity, last_refill: Mono(0) }
    }

    /// Takes `tokens` if at least `reserve` remain afterwards. Returns whether they were taken.
    pub fn take(&mut self, now: Mono, tokens: usize, reserve: usize) -> bool {
        let added = now.since(self.last_refill).as_nanos().saturating_mul(u128::from(self.rate));
        self.level = self.level.saturating_add(added).min(self.capacity);
        self.last_refill = self.last_refill.max(now);
        let is_allowed = self.level >= (tokens as u128 + reserve as u128) * NANOS_PER_S;
        if is_allowed {
            self.level -= tokens as u128 * NANOS_PER_S;
        }
        is_allowed
    }
}
