//! Decides from recent requests whether a workload is degraded.
//!
//! Nodes count requests in windows of several lengths, which are added across nodes. The shortest window with
//! enough requests decides. A busy workload is thus judged within seconds, and a quiet one is judged at all.

use minicbor::{Decode, Encode};
use std::collections::BTreeMap;
use std::time::Duration;

/// The lengths of the windows. They are part of the wire format.
pub(crate) const WINDOW_SECONDS: [u64; 4] = [5, 20, 60, 300];
/// A caller that leaves after this long without a response is taken to have timed out.
pub const CALLER_TIMEOUT_MIN: Duration = Duration::from_millis(900);
/// Number of requests that a window needs to decide, unless it is the longest.
const REQUESTS_MIN: u64 = 8;
const FAILURES_MIN: u64 = 3;
/// Number of requests that a window needs to decide about a partial failure, unless it is the longest.
const PARTIAL_REQUESTS_MIN: u64 = 100;
const PARTIAL_FAILURES_MIN: u64 = 10;
/// Maximum number of different errors that a window counts.
const ERRORS_MAX: usize = 4;

pub type Windows = [Window; WINDOW_SECONDS.len()];

/// The outcomes of the requests of some period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Window {
    #[n(0)]
    pub requests: u64,
    #[n(1)]
    pub failures: u64,
    #[n(2)]
    errors: BTreeMap<String, u64>,
    /// The successes since the last failure. Of several nodes with failures, the lowest number counts.
    #[n(3)]
    pub(crate) later_successes: Option<u64>,
}

impl Window {
    pub(crate) fn record(&mut self, error: Option<&str>) {
        self.requests += 1;
        if let Some(error) = error {
            self.failures += 1;
            self.count_error(error, 1);
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.later_successes = match (self.failures, other.failures) {
            (_, 0) => self.later_successes,
            (0, _) => other.later_successes,
            _ => self.later_successes.min(other.later_successes),
        };
        self.requests = self.requests.saturating_add(other.requests);
        self.failures = self.failures.saturating_add(other.failures);
        other.errors.iter().take(ERRORS_MAX).for_each(|(error, count)| self.count_error(error, *count));
    }

    /// Returns whether there have been more successes since the last failure than chance explains.
    fn has_recovered(&self) -> bool {
        let needed = (self.requests / self.failures.max(1)).saturating_mul(4).max(REQUESTS_MIN);
        self.later_successes >= Some(needed)
    }

    pub fn most_frequent_error(&self) -> &str {
        self.errors.iter().max_by_key(|(_, count)| **count).map_or("", |(error, _)| error)
    }

    /// A new error takes over the count of the rarest, so that a frequent one is never lost (space-saving).
    fn count_error(&mut self, error: &str, mut count: u64) {
        if let Some(known) = self.errors.get_mut(error) {
            *known = known.saturating_add(count);
            return;
        }
        let rarest = self.errors.iter().min_by_key(|(_, count)| **count).map(|(error, _)| error.clone());
        if let Some(rarest) = rarest.filter(|_| self.errors.len() >= ERRORS_MAX) {
            count = count.saturating_add(self.errors.remove(&rarest).unwrap_or(0));
        }
        self.errors.insert(error.to_owned(), count);
    }
}

/// Returns the deciding window and its length in seconds, if more than half of its requests failed, or more than a
/// tenth of a larger sample while the failures continue. The shipped alert has the same threshold of a tenth.
pub fn failing_window(windows: &Windows) -> Option<(&Window, u64)> {
    let shortest_with = |requests_min| {
        let index = windows.iter().position(|window| window.requests >= requests_min);
        let index = index.unwrap_or(windows.len() - 1);
        (&windows[index], WINDOW_SECONDS[index])
    };
    let (latest, sample) = (shortest_with(REQUESTS_MIN), shortest_with(PARTIAL_REQUESTS_MIN));
    // Otherwise an old burst of failures would count again once the workload is quiet.
    if latest.1 > WINDOW_SECONDS[0] && latest.0.has_recovered() {
        return None;
    }
    if latest.0.failures >= FAILURES_MIN && latest.0.failures > latest.0.requests / 2 {
        return Some(latest);
    }
    let is_partial = sample.0.failures >= PARTIAL_FAILURES_MIN && sample.0.failures > sample.0.requests / 10;
    (is_partial && latest.0.failures > 0).then_some(sample)
}
