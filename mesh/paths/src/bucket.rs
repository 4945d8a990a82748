//! A token bucket.

use orbweave_model::Mono;

const NANOS_PER_S: u128 = 1_000_000_000;

/// A token bucket that allows `rate` tokens per second and bursts of up to `capacity`.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    tokens_per_s: u64,
    /// The bucket's capacity (the burst size), in billionths of a token. The small unit keeps frequent
    /// refills from losing tokens to rounding.
    capacity_nanotokens: u128,
    available_nanotokens: u128,
    last_refill: Mono,
}

impl TokenBucket {
    pub fn new(rate: u64, capacity: u64) -> Self {
        let capacity = u128::from(capacity) * NANOS_PER_S;
        Self {
            tokens_per_s: rate,
            capacity_nanotokens: capacity,
            available_nanotokens: capacity,
            last_refill: Mono(0),
        }
    }

    /// Takes `tokens` from the bucket, but only if at least `reserve` tokens would remain. Returns whether
    /// they were taken.
    pub fn try_take(&mut self, now: Mono, tokens: usize, reserve: usize) -> bool {
        let added = now.since(self.last_refill).as_nanos().saturating_mul(u128::from(self.tokens_per_s));
        self.available_nanotokens =
            self.available_nanotokens.saturating_add(added).min(self.capacity_nanotokens);
        self.last_refill = self.last_refill.max(now);
        let is_allowed = self.available_nanotokens >= (tokens as u128 + reserve as u128) * NANOS_PER_S;
        if is_allowed {
            self.available_nanotokens -= tokens as u128 * NANOS_PER_S;
        }
        is_allowed
    }
}
