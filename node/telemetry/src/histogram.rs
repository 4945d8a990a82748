//! A histogram of durations with fixed buckets, so that those of different nodes can be added.

use minicbor::{Decode, Encode};
use std::time::Duration;

/// The upper bounds of all buckets but the last. They are part of the wire format.
const BOUNDS_US: [u64; 17] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 60_000_000,
];

/// The distribution of some durations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Histogram {
    #[n(0)]
    counts: [u64; BOUNDS_US.len() + 1],
    #[n(1)]
    sum_us: u64,
}

impl Histogram {
    pub(crate) fn record(&mut self, duration: Duration) {
        let us = duration.as_micros() as u64;
        self.counts[BOUNDS_US.iter().take_while(|bound| **bound < us).count()] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.counts
            .iter_mut()
            .zip(other.counts)
            .for_each(|(count, more)| *count = count.saturating_add(more));
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    pub fn count(&self) -> u64 {
        self.counts.into_iter().fold(0, u64::saturating_add)
    }

    pub fn sum_seconds(&self) -> f64 {
        self.sum_us as f64 / 1e6
    }

    /// Returns the upper bound in seconds and the count of each bucket. The last bound is infinite.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        BOUNDS_US.into_iter().map(|us| us as f64 / 1e6).chain([f64::INFINITY]).zip(self.counts).collect()
    }

    /// Estimates a quantile by interpolating within its bucket. Returns `None` if the histogram is empty.
    pub fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let (mut rank, mut lower) = (quantile * self.count() as f64, 0.0);
        for (upper, count) in self.buckets() {
            if count > 0 && rank <= count as f64 {
                let within = if upper.is_finite() { (upper - lower) * rank / count as f64 } else { 0.0 };
                return Some((lower + within) * 1e3);
            }
            (rank, lower) = (rank - count as f64, upper);
        }
        None
    }
}
