//! Sets of slots, the numbered positions of a workload's replicas. They are stored as ranges, so that a claim
//! on thousands of slots stays small.

use crate::limit;
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// The range of slots `start..end`. A range obtained from [`Slots`] is never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize)]
#[cbor(array)]
pub struct SlotRange {
    /// The first slot.
    #[n(0)]
    pub start: u32,
    /// One past the last slot.
    #[n(1)]
    pub end: u32,
}

impl SlotRange {
    /// Returns the number of slots in the range.
    pub fn len(&self) -> u32 {
        self.end.saturating_sub(self.start)
    }

    /// Returns whether the range is empty.
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Returns whether the range contains `slot`.
    pub fn contains(&self, slot: u32) -> bool {
        (self.start..self.end).contains(&slot)
    }

    /// Splits the range at every multiple of `size`, and yields the resulting batches of at most `size`
    /// slots.
    pub fn lots(self, size: u32) -> impl Iterator<Item = SlotRange> {
        let mut start = self.start;
        std::iter::from_fn(move || {
            let end = (start / size).saturating_add(1).saturating_mul(size).min(self.end);
            let part = SlotRange { start, end };
            start = end;
            (!part.is_empty()).then_some(part)
        })
    }
}

/// Partitions the slots `0..slots` into ranges whose slots all have the same holders. Maps each range to the
/// result of `summarize`, which receives the holders in arbitrary order. Adjacent ranges with equal results
/// are merged. The run time depends on the number of ranges, not on their length.
pub fn pieces<H, T: PartialEq>(
    slots: u32,
    held: impl IntoIterator<Item = (SlotRange, H)>,
    mut summarize: impl FnMut(&[H]) -> T,
) -> Vec<(SlotRange, T)> {
    let mut upcoming: Vec<(SlotRange, H)> = held.into_iter().filter(|(range, _)| !range.is_empty()).collect();
    upcoming.sort_unstable_by_key(|(range, _)| Reverse(range.start));
    let (mut ends, mut holders): (Vec<u32>, Vec<H>) = (Vec::new(), Vec::new());
    let mut pieces: Vec<(SlotRange, T)> = Vec::new();
    let mut start = 0;
    while start < slots {
        while let Some((range, holder)) = upcoming.pop_if(|(range, _)| range.start <= start) {
            ends.push(range.end);
            holders.push(holder);
        }
        let next = upcoming.last().map(|(range, _)| range.start);
        let end = ends.iter().copied().chain(next).fold(slots, u32::min);
        let summary = summarize(&holders);
        match pieces.last_mut() {
            Some((last, last_summary)) if *last_summary == summary => last.end = end,
            _ => pieces.push((SlotRange { start, end }, summary)),
        }
        for i in (0..ends.len()).rev().filter(|i| ends[*i] <= end).collect::<Vec<_>>() {
            ends.swap_remove(i);
            holders.swap_remove(i);
        }
        start = end;
    }
    pieces
}

/// A set of slots, stored as sorted ranges that neither overlap nor touch.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Serialize)]
#[cbor(transparent)]
#[serde(transparent)]
pub struct Slots(#[n(0)] Vec<SlotRange>);

impl Slots {
    /// Creates a set of the slots `start..end`.
    pub fn range(start: u32, end: u32) -> Self {
        if start < end { Self(vec![SlotRange { start, end }]) } else { Self::default() }
    }

    /// Returns whether the set contains `slot`.
    pub fn contains(&self, slot: u32) -> bool {
        let i = self.0.partition_point(|r| r.end <= slot);
        self.0.get(i).is_some_and(|r| r.start <= slot)
    }

    /// Adds a slot to the set.
    pub fn insert(&mut self, slot: u32) {
        let i = self.0.partition_point(|r| r.end < slot);
        match self.0.get_mut(i) {
            Some(r) if r.start <= slot && slot < r.end => return,
            Some(r) if r.end == slot => r.end += 1,
            Some(r) if slot + 1 == r.start => {
                r.start = slot;
                return;
            }
            _ => {
                self.0.insert(i, SlotRange { start: slot, end: slot + 1 });
                return;
            }
        }
        if self.0.get(i + 1).is_some_and(|next| next.start == self.0[i].end) {
            self.0[i].end = self.0.remove(i + 1).end;
        }
    }

    /// Removes a slot from the set.
    pub fn remove(&mut self, slot: u32) {
        let i = self.0.partition_point(|r| r.end <= slot);
        let Some(&SlotRange { start, end }) = self.0.get(i) else { return };
        if slot < start {
            return;
        }
        let rest = [SlotRange { start, end: slot }, SlotRange { start: slot + 1, end }];
        self.0.splice(i..=i, rest.into_iter().filter(|r| r.start < r.end));
    }

    /// Splits `slots` into consecutive ranges, each marked `true` if it is in this set and `false` otherwise.
    pub fn split(&self, slots: SlotRange) -> impl Iterator<Item = (SlotRange, bool)> {
        let mut start = slots.start;
        let mut ranges = self.0[self.0.partition_point(|r| r.end <= start)..].iter().peekable();
        std::iter::from_fn(move || {
            let (end, is_in) = match ranges.peek() {
                Some(next) if next.start > start => (next.start, false),
                Some(_) => (ranges.next()?.end, true),
                None => (slots.end, false),
            };
            let part = SlotRange { start, end: end.min(slots.end) };
            start = part.end;
            (!part.is_empty()).then_some((part, is_in))
        })
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|r| r.start..r.end)
    }

    /// Returns the ranges in ascending order.
    pub fn ranges(&self) -> &[SlotRange] {
        &self.0
    }

    /// Returns the number of slots in the set.
    pub fn len(&self) -> u32 {
        self.0.iter().map(|r| r.end - r.start).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<u32> for Slots {
    fn from_iter<I: IntoIterator<Item = u32>>(slots: I) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

impl FromIterator<SlotRange> for Slots {
    fn from_iter<I: IntoIterator<Item = SlotRange>>(ranges: I) -> Self {
        let mut ranges: Vec<SlotRange> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            last.end = if touches { last.end.max(next.end) } else { last.end };
            touches
        });
        Self(ranges)
    }
}

impl<'b, C> Decode<'b, C> for Slots {
    fn decode(d: &mut minicbor::Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        let mut ranges: Vec<SlotRange> = Vec::new();
        for range in d.array_iter_with::<C, SlotRange>(ctx)? {
            let range = range?;
            let in_order = ranges.last().is_none_or(|last| last.end < range.start);
            if !in_order || range.start >= range.end || range.end > limit::REPLICAS_MAX {
                return Err(minicbor::decode::Error::message(
                    "slot ranges are not in order or out of bounds",
                ));
            }
            if ranges.len() == limit::SLOT_RANGES_MAX {
                return Err(minicbor::decode::Error::message("too many slot ranges"));
            }
            ranges.push(range);
        }
        Ok(Self(ranges))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_set_of_ranges_behaves_as_a_set() {
        let mut state = 7_u32;
        let (mut slots, mut model) = (Slots::default(), BTreeSet::new());
        for _ in 0..20_000 {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let slot = (state >> 16) % 64;
            if state & 0x8000 == 0 {
                slots.insert(slot);
                model.insert(slot);
            } else {
                slots.remove(slot);
                model.remove(&slot);
            }
            assert!(slots.iter().eq(model.iter().copied()));
            assert!(slots.ranges().windows(2).all(|w| w[0].end < w[1].start), "ranges touch: {slots:?}");
            assert_eq!(slots.contains(slot), model.contains(&slot));
        }
    }

    #[test]
    fn pieces_report_the_holders_of_each_slot() {
        let mut state = 7_u32;
        let mut next = |below: u32| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 16) % below
        };
        for _ in 0..2_000 {
            let slots = next(20);
            let held: Vec<(SlotRange, u32)> = (0..next(6))
                .map(|holder| {
                    let start = next(24);
                    (SlotRange { start, end: start + next(9) }, holder)
                })
                .collect();
            let pieces = pieces(slots, held.iter().copied(), |holders| holders.iter().copied().max());
            let actual = pieces.iter().flat_map(|(range, actual)| (range.start..range.end).map(|_| *actual));
            let holds = |slot| move |(range, _): &&(SlotRange, u32)| (range.start..range.end).contains(&slot);
            let expected =
                (0..slots).map(|slot| held.iter().filter(holds(slot)).map(|(_, holder)| *holder).max());
            assert!(actual.eq(expected), "{held:?} {pieces:?}");
            assert!(pieces.windows(2).all(|w| w[0].0.end == w[1].0.start && w[0].1 != w[1].1));
        }
    }

    #[test]
    fn ranges_collect_into_a_set_that_splits_other_ranges() {
        let mut state = 7_u32;
        let mut next = |below: u32| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 16) % below
        };
        for _ in 0..2_000 {
            let mut range = || SlotRange { start: next(24), end: next(24) };
            let (ranges, slots) = ([range(), range(), range()], range());
            let set: Slots = ranges.into_iter().collect();
            assert_eq!(set, ranges.iter().flat_map(|range| range.start..range.end).collect(), "{ranges:?}");
            let split =
                set.split(slots).flat_map(|(part, is_in)| (part.start..part.end).map(move |s| (s, is_in)));
            assert!(
                split.eq((slots.start..slots.end).map(|slot| (slot, set.contains(slot)))),
                "{set:?} {slots:?}"
            );
        }
    }

    #[test]
    fn a_range_splits_at_batch_boundaries() {
        let batches = |start, end, size| {
            SlotRange { start, end }.lots(size).map(|batch| (batch.start, batch.end)).collect::<Vec<_>>()
        };
        assert_eq!(batches(3, 13, 4), [(3, 4), (4, 8), (8, 12), (12, 13)]);
        assert_eq!(batches(3, 13, u32::MAX), [(3, 13)]);
        assert_eq!(batches(5, 7, 1), [(5, 6), (6, 7)]);
        assert_eq!(batches(5, 5, 4), []);
    }
}
