//! Decides when a voter publishes the sizes of its stores. Every roster travels to all nodes of the mesh.
//!
//! Readers use the largest size that a live voter reports, so one voter suffices to report small growth.

use crate::durability::roster::RosterStoreUsage;
use orbweave_model::Mono;
use std::time::Duration;

/// A change is large if it exceeds the previous size divided by this value, and `LARGE_CHANGE_BYTES_MIN`.
const LARGE_CHANGE_DIVISOR: u64 = 8;
const LARGE_CHANGE_BYTES_MIN: u64 = 4_096;
/// Minimum time between two publications after a large change.
const LARGE_CHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between two publications after a small change, and while sizes fluctuate.
const REGULAR_INTERVAL: Duration = Duration::from_secs(60);
/// Number of regular intervals that the other voters wait, in addition to one per rank.
const OTHER_VOTER_INTERVALS: u32 = 4;
/// Sizes fluctuate if they have more than `SHRINK_BURST` large decreases beyond one per `SHRINK_INTERVAL`.
const SHRINK_INTERVAL: Duration = Duration::from_secs(300);
const SHRINK_BURST: u32 = 2;

/// Limits the rate of rosters that differ only in the sizes of stores.
#[derive(Debug, Default)]
pub(super) struct UsageRateLimit {
    /// The number of working voters ahead of this one.
    pub rank: u32,
    published_at: Mono,
    /// The highest total size that was published. Large growth beyond it is urgent, and ends at the size limit.
    peak_bytes: u64,
    /// A leaky bucket of large decreases: each adds `SHRINK_INTERVAL`.
    shrinks_expire_at: Mono,
}

impl UsageRateLimit {
    pub fn is_due(&self, now: Mono, old: &[RosterStoreUsage], new: &[RosterStoreUsage]) -> bool {
        let is_fluctuating = self.shrinks_expire_at > now + SHRINK_INTERVAL * SHRINK_BURST;
        // A store of a few keys would grow by an eighth with every key, so it must double.
        let growth_min = self.peak_bytes.min(large_change_threshold(self.peak_bytes)).max(1);
        let has_grown = total_bytes(new).saturating_sub(self.peak_bytes) >= growth_min;
        let has_shrunk = total_bytes(old).saturating_sub(total_bytes(new)) > LARGE_CHANGE_BYTES_MIN;
        let is_urgent =
            (has_grown && self.rank == 0) || (!is_fluctuating && large_changes(old, new).next().is_some());
        let interval = if is_urgent {
            LARGE_CHANGE_INTERVAL
        } else if self.rank == 0 || has_shrunk {
            REGULAR_INTERVAL
        } else {
            REGULAR_INTERVAL * (OTHER_VOTER_INTERVALS + self.rank)
        };
        old != new && now >= self.published_at + interval
    }

    pub fn on_published(&mut self, now: Mono, old: &[RosterStoreUsage], new: &[RosterStoreUsage]) {
        if old != new {
            self.published_at = now;
            self.peak_bytes = self.peak_bytes.max(total_bytes(new));
        }
        if large_changes(old, new).any(|(before, after)| after < before) {
            let latest = now + SHRINK_INTERVAL * (SHRINK_BURST + 1);
            self.shrinks_expire_at = latest.min(self.shrinks_expire_at.max(now) + SHRINK_INTERVAL);
        }
    }
}

fn large_change_threshold(size_bytes: u64) -> u64 {
    LARGE_CHANGE_BYTES_MIN.max(size_bytes / LARGE_CHANGE_DIVISOR)
}

fn total_bytes(all: &[RosterStoreUsage]) -> u64 {
    all.iter().fold(0, |total, usage| total.saturating_add(usage.size_bytes))
}

/// Returns the old and the new size of the stores that appeared, disappeared or had a large change.
fn large_changes<'a>(
    old: &'a [RosterStoreUsage],
    new: &'a [RosterStoreUsage],
) -> impl Iterator<Item = (Option<u64>, Option<u64>)> {
    let size = |all: &[RosterStoreUsage], of: &RosterStoreUsage| {
        all.iter().find(|usage| usage.store == of.store).map(|usage| usage.size_bytes)
    };
    old.iter().chain(new).map(move |store| (size(old, store), size(new, store))).filter(|(before, after)| {
        before
            .zip(*after)
            .is_none_or(|(before, after)| before.abs_diff(after) > large_change_threshold(before))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of an hour in which the size of a store is published.
    fn publications(rank: u32, size_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let (mut limit, mut published) = (UsageRateLimit { rank, ..Default::default() }, Vec::new());
        let publishes = |second: &u64| {
            let now = Mono(0) + Duration::from_secs(*second);
            let new =
                vec![RosterStoreUsage { store: "a".into(), key_count: 1, size_bytes: size_at(*second) }];
            let is_due = limit.is_due(now, &published, &new);
            if is_due {
                limit.on_published(now, &published, &new);
                published = new;
            }
            is_due
        };
        (0..3_600).filter(publishes).collect()
    }

    #[test]
    fn growth_and_a_cleanup_are_published_promptly() {
        assert_eq!(
            publications(0, |second| if second < 12 { 100 << second } else { 100 }),
            [2, 4, 6, 8, 10, 12]
        );
    }

    #[test]
    fn single_keys_of_a_small_store_are_published_together() {
        assert_eq!(publications(0, |second| 430 + 73 * (second / 10).min(3)), [2, 62]);
    }

    #[test]
    fn other_voters_delay_small_growth_but_not_a_deletion() {
        assert_eq!(publications(1, |second| if second < 10 { 900_000 } else { 950_000 }), [2, 302]);
        assert_eq!(publications(1, |second| if second < 10 { 950_000 } else { 900_000 }), [2, 62]);
    }

    #[test]
    fn a_fluctuating_size_is_published_about_once_a_minute() {
        for (bytes, count_max) in [(100, 62), (1 << 20, 80)] {
            let count = publications(0, |second| bytes + bytes * (second / 7 % 2)).len();
            assert!((50..=count_max).contains(&count), "{count} times at {bytes} bytes");
        }
    }
}
