//! Duplicate detection for messages of which this node has taken custody from another.
//!
//! Each custody transfer increments a message's hop count. A copy with no more hops than the one this node
//! accepted is a duplicate: this node still has the message or has dealt with it. A copy
//! with more hops has looped back, and is accepted. Two nodes that transfer a message to each other
//! simultaneously therefore never both discard it.
//!
//! A copy with a longer remaining lifetime than the accepted one is also accepted: the sender of the earlier
//! copy may have understated the lifetime, so that it expired in transit.

use crate::messaging::MessageId;
use crate::messaging::queue::Target;
use orbweave_model::{Mono, wire};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of (message, target) pairs remembered for duplicate detection.
const DUPLICATE_FILTER_ENTRIES_MAX: usize = 131_072;
/// Tolerance when comparing the expiry times of two copies of a message. The times differ because each hop
/// extends a message's lifetime by its transit time.
const EXPIRY_COMPARISON_TOLERANCE: Duration = Duration::from_secs(30);
/// Sentinel hop count, above any real one, that marks a message as delivered to an instance.
pub(crate) const DELIVERED_HOP_COUNT: u32 = u32::MAX;

/// Returns the hop count after one more transfer.
pub(crate) fn increment_hops(hops: u32) -> u32 {
    hops.saturating_add(1).min(DELIVERED_HOP_COUNT - 1)
}

/// A truncated hash of a message ID and a target. Finding a collision is computationally infeasible.
type DuplicateFilterKey = [u8; 16];

/// The hop count and expiry of a message copy that this node accepted or delivered.
#[derive(Debug, Clone, Copy)]
struct HandledMessageCopy {
    hop_count: u32,
    expires_at: Mono,
}

#[derive(Debug, Default)]
pub(crate) struct DuplicateFilter {
    handled_copies: BTreeMap<DuplicateFilterKey, HandledMessageCopy>,
    insertion_order: VecDeque<DuplicateFilterKey>,
}

impl DuplicateFilter {
    /// Records that this node accepted or delivered a copy of a message, with the given hop count and
    /// expiry, for `target`.
    pub fn record_handled_copy(&mut self, message: MessageId, target: &Target, hops: u32, expires_at: Mono) {
        let key = duplicate_filter_key(message, target);
        let known = self.handled_copies.entry(key).or_insert_with(|| {
            self.insertion_order.push_back(key);
            HandledMessageCopy { hop_count: hops, expires_at }
        });
        if hops == DELIVERED_HOP_COUNT || expires_at > known.expires_at + EXPIRY_COMPARISON_TOLERANCE {
            *known = HandledMessageCopy { hop_count: hops, expires_at };
        } else if expires_at + EXPIRY_COMPARISON_TOLERANCE >= known.expires_at {
            *known = HandledMessageCopy {
                hop_count: hops.max(known.hop_count),
                expires_at: expires_at.max(known.expires_at),
            };
        }
        if self.insertion_order.len() > DUPLICATE_FILTER_ENTRIES_MAX
            && let Some(oldest) = self.insertion_order.pop_front()
        {
            self.handled_copies.remove(&oldest);
        }
    }

    pub fn is_delivered(&self, message: MessageId, target: &Target) -> bool {
        self.handled_copies
            .get(&duplicate_filter_key(message, target))
            .is_some_and(|seen| seen.hop_count == DELIVERED_HOP_COUNT)
    }

    /// Returns whether this node has already accepted or delivered this copy of the message for `target`.
    /// Copies are compared by hop count and remaining lifetime.
    pub fn is_duplicate(
        &self,
        now: Mono,
        message: MessageId,
        target: &Target,
        hops: u32,
        ttl: Duration,
    ) -> bool {
        let expires_no_later = |seen: &HandledMessageCopy| {
            now + ttl <= seen.expires_at + EXPIRY_COMPARISON_TOLERANCE.min(ttl / 4)
        };
        // Copies with a saturated hop count cannot be ordered. Accept them, since a duplicate is better than
        // a loss.
        let is_counted = hops < DELIVERED_HOP_COUNT - 1;
        let is_old = |seen: &HandledMessageCopy| {
            seen.hop_count == DELIVERED_HOP_COUNT
                || (is_counted && hops <= seen.hop_count && expires_no_later(seen))
        };
        self.handled_copies.get(&duplicate_filter_key(message, target)).is_some_and(is_old)
    }
}

fn duplicate_filter_key(message: MessageId, target: &Target) -> DuplicateFilterKey {
    let mut hasher = blake3::Hasher::new();
    // An offer of a bundle does not show whether it is a reply, or which subscribers are excluded.
    let target = match target {
        Target::Inbox(workload, _) => &Target::Workload(workload.clone()),
        Target::Unresolved(_) => &Target::Unresolved(Vec::new()),
        other => other,
    };
    hasher.update(message.0.as_bytes()).update(&wire::encode(target));
    let mut key = DuplicateFilterKey::default();
    hasher.finalize_xof().fill(&mut key);
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::Hash;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    fn message(n: u32) -> MessageId {
        MessageId(Hash::of(&n.to_be_bytes()))
    }

    #[test]
    fn duplicates_are_detected_until_the_entry_is_evicted() {
        let (mut seen, target, now) = (DuplicateFilter::default(), Target::Unresolved(Vec::new()), Mono(0));
        seen.record_handled_copy(message(0), &target, 3, now + DAY);
        let is_duplicate =
            |seen: &DuplicateFilter, n, hops| seen.is_duplicate(now, message(n), &target, hops, DAY);
        assert!(is_duplicate(&seen, 0, 3) && !is_duplicate(&seen, 0, 4));
        assert!(!seen.is_duplicate(now, message(0), &Target::Workload("shop".parse().unwrap()), 1, DAY));
        seen.record_handled_copy(message(0), &target, 1, now + DAY);
        assert!(is_duplicate(&seen, 0, 3), "the highest hop count is kept");
        for n in 1..=DUPLICATE_FILTER_ENTRIES_MAX as u32 {
            seen.record_handled_copy(message(n), &target, DELIVERED_HOP_COUNT, now + DAY);
        }
        assert!(!is_duplicate(&seen, 0, 0), "the oldest entry is evicted");
        assert!(is_duplicate(&seen, 1, DELIVERED_HOP_COUNT - 1));
        seen.record_handled_copy(
            message(2),
            &Target::Workload("shop".parse().unwrap()),
            DELIVERED_HOP_COUNT - 1,
            now + DAY,
        );
        assert!(!seen.is_duplicate(
            now,
            message(2),
            &Target::Workload("shop".parse().unwrap()),
            DELIVERED_HOP_COUNT - 1,
            DAY
        ));
        assert_eq!(
            (seen.handled_copies.len(), seen.insertion_order.len()),
            (DUPLICATE_FILTER_ENTRIES_MAX, DUPLICATE_FILTER_ENTRIES_MAX)
        );
    }

    #[test]
    fn a_short_lived_copy_does_not_suppress_a_longer_lived_one() {
        let (mut seen, target, now) = (DuplicateFilter::default(), Target::Unresolved(Vec::new()), Mono(0));
        let minute = Duration::from_secs(60);
        seen.record_handled_copy(message(0), &target, 900, now + minute);
        assert!(seen.is_duplicate(now, message(0), &target, 3, minute));
        assert!(
            !seen.is_duplicate(now, message(0), &target, 3, DAY),
            "a copy with an understated lifetime must not suppress the genuine one"
        );
        seen.record_handled_copy(message(0), &target, 3, now + DAY);
        assert!(seen.is_duplicate(now, message(0), &target, 3, DAY));
        assert!(
            !seen.is_duplicate(now, message(0), &target, 4, DAY),
            "the hop count of the short-lived copy is discarded"
        );
        seen.record_handled_copy(message(0), &target, 900, now + minute);
        assert!(!seen.is_duplicate(now, message(0), &target, 4, DAY));
        seen.record_handled_copy(message(0), &target, DELIVERED_HOP_COUNT, now + DAY);
        assert!(
            seen.is_duplicate(now, message(0), &target, 7, 30 * DAY),
            "every copy of a delivered message is a duplicate"
        );
    }
}
