//! Load balancing and hedging: selects the replica for a call, and decides when to try a second one.
//!
//! The driver counts outstanding calls and measures round-trip times. The decisions are pure functions on
//! integers, and the simulator runs the same code.
//!
//! ```
//! use orbweave_scheduler::balance::{Candidate, pick};
//!
//! let near = Candidate { rtt_us: 300, outstanding: 1, ..Candidate::default() };
//! let far = Candidate { rtt_us: 40_000, outstanding: 0, ..Candidate::default() };
//! assert_eq!(pick(&[far, near], 7), Some(1));
//! ```

use std::time::Duration;

#[cfg(test)]
mod tests;

/// Fixed cost, in microseconds, that the load balancer adds to each replica's round-trip time. It prevents
/// tiny differences between nearby replicas from dominating the choice.
pub const SERVICE_FLOOR_US: u64 = 500;
/// How often the load balancer explores: one in this many picks chooses a random replica without comparing
/// costs. This ensures that a replica with one bad round-trip time is measured again.
pub const EXPLORE_ONE_IN: u64 = 32;
/// Minimum delay before a hedged request starts.
pub const HEDGE_AFTER_MIN: Duration = Duration::from_millis(250);
/// The delay before a hedged request (a second attempt on another replica), as a multiple of the route's
/// typical latency.
pub const HEDGE_TYPICAL_TIMES: u32 = 3;
/// Maximum delay before a hedged request starts, however slow the route is.
pub const HEDGE_AFTER_MAX: Duration = Duration::from_secs(10);

/// A replica that could serve a call, as currently seen by the calling node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Candidate {
    /// Measured round-trip time to the replica's node, in microseconds; zero for the calling node itself.
    pub rtt_us: u32,
    /// Number of calls from this node to the replica that are awaiting a response.
    pub outstanding: u32,
    /// Whether the replica runs on the calling node.
    pub local: bool,
    /// Whether a call to the replica recently failed or hung.
    pub failed_recently: bool,
    /// Whether the calling node has never called the replica.
    pub untried: bool,
}

impl Candidate {
    /// Returns the estimated cost of sending one more call to this replica: its expected latency in
    /// microseconds, halved for a local replica. Lower is better.
    fn estimated_cost_us(&self) -> u64 {
        let latency = u64::from(self.rtt_us) + SERVICE_FLOOR_US;
        let cost = (u64::from(self.outstanding) + 1).saturating_mul(latency);
        if self.local { cost / 2 } else { cost }
    }
}

/// Picks a replica by the power of two choices, comparing outstanding calls and latency. Returns its index,
/// or `None` if there are no candidates.
///
/// The two choices are drawn using `random` (64 uniformly random bits), and a local replica is always one of
/// them. An untried replica takes precedence, one call at a time, because its performance is unknown.
/// Replicas that failed recently are used only if there are no others.
pub fn pick(candidates: &[Candidate], random: u64) -> Option<usize> {
    let all = || candidates.iter().enumerate();
    let mut eligible: Vec<(usize, &Candidate)> = all().filter(|(_, c)| !c.failed_recently).collect();
    if eligible.is_empty() {
        eligible = all().collect();
    }
    if let Some((i, _)) = eligible.iter().find(|(_, c)| c.untried && c.outstanding == 0) {
        return Some(*i);
    }
    let explore = (random >> 59).is_multiple_of(EXPLORE_ONE_IN);
    let first = match eligible.iter().position(|(_, c)| c.local && !explore) {
        Some(index) => eligible.swap_remove(index),
        None => remove_random_candidate(&mut eligible, random & 0x1fff_ffff)?,
    };
    if explore {
        return Some(first.0);
    }
    let Some(second) = remove_random_candidate(&mut eligible, (random >> 29) & 0x1fff_ffff) else {
        return Some(first.0);
    };
    // The two are drawn in random order, so ties are broken evenly.
    Some(if second.1.estimated_cost_us() < first.1.estimated_cost_us() { second.0 } else { first.0 })
}

fn remove_random_candidate<'a>(
    from: &mut Vec<(usize, &'a Candidate)>,
    random: u64,
) -> Option<(usize, &'a Candidate)> {
    let count = u64::try_from(from.len()).ok().filter(|&n| n > 0)?;
    let index = usize::try_from(random % count).ok()?;
    Some(from.swap_remove(index))
}

/// The typical call latency of one route: a smoothed mean and deviation, computed in integers as RFC 6298
/// does for round-trip times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Typical {
    mean_us: u64,
    deviation_us: u64,
    sample_count: u32,
}

impl Typical {
    /// Records the latency of a completed call.
    pub fn observe(&mut self, latency: Duration) {
        let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).min(u64::MAX / 16);
        if self.sample_count == 0 {
            self.mean_us = latency_us;
            self.deviation_us = latency_us / 2;
        } else {
            let error = self.mean_us.abs_diff(latency_us);
            self.deviation_us = (3 * self.deviation_us + error) / 4;
            self.mean_us = (7 * self.mean_us + latency_us) / 8;
        }
        self.sample_count = self.sample_count.saturating_add(1);
    }

    /// Returns the smoothed mean, or `None` before the first sample.
    pub fn mean(&self) -> Option<Duration> {
        (self.sample_count > 0).then(|| Duration::from_micros(self.mean_us))
    }

    /// Returns how long a retryable call waits before it is also sent to a second replica. Before the first
    /// sample, this is a multiple of the minimum delay.
    pub fn hedge_after(&self) -> Duration {
        if self.sample_count == 0 {
            return HEDGE_AFTER_MIN * (HEDGE_TYPICAL_TIMES + 1);
        }
        let typical = Duration::from_micros(self.mean_us + self.deviation_us);
        (typical * HEDGE_TYPICAL_TIMES).clamp(HEDGE_AFTER_MIN, HEDGE_AFTER_MAX)
    }
}
