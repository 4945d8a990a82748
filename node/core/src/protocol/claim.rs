//! Claims: the slots of a workload that a node holds. There is one record per workload and holder, and it
//! lists slots as ranges, so two million replicas on six thousand hosts need only six thousand records.

use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{SlotRange, limit};
use orbweave_scheduler::rivals::Phase;

/// Maximum valid epoch of a claim. An epoch counts how often a slot's holder was replaced, so a higher value
/// must have been forged to win conflicts. A forged epoch just below the limit still wins, until its author
/// is revoked.
pub const EPOCH_MAX: u64 = 1 << 40;

/// A range of claimed slots that are all in the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ClaimRange {
    /// The claimed slots.
    #[n(0)]
    pub slots: SlotRange,
    /// The epoch, which orders claims on the same slot.
    #[n(1)]
    pub epoch: u64,
    /// Lifecycle phase of the replicas.
    #[n(2)]
    pub phase: Phase,
    /// The holder's placement score at the time of the claim.
    #[n(3)]
    pub score: i64,
    /// Generation of the workload specification that the replicas are serving, or `None` if they are not
    /// serving yet.
    #[n(4)]
    pub generation: Option<u64>,
    /// Fingerprint of the revision that has run in these slots for at least the rollout's `settle` time.
    #[n(5)]
    pub settled: Option<u64>,
    /// Fingerprint of the revision whose rollout failed, if the holder knows of one.
    #[n(6)]
    pub failed: Option<u64>,
}

/// The body of a claim record. A claim without ranges means that the holder has released all its slots.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Claim {
    /// The claimed ranges, sorted by slot and non-overlapping.
    #[n(0)]
    pub ranges: Vec<ClaimRange>,
}

impl ClaimRange {
    /// Creates a range that contains a single slot.
    pub fn one(slot: u32, epoch: u64, phase: Phase, score: i64, generation: Option<u64>) -> Self {
        let slots = SlotRange { start: slot, end: slot + 1 };
        Self { slots, epoch, phase, score, generation, settled: None, failed: None }
    }

    fn without_revision(self) -> Self {
        Self { generation: None, settled: None, ..self }
    }

    /// Returns this range without its revision and startup progress. Every phase other than `Draining`
    /// becomes `Preparing`.
    fn without_startup_progress(self) -> Self {
        let phase = if self.phase == Phase::Draining { Phase::Draining } else { Phase::Preparing };
        Self { phase, ..self.without_revision() }
    }

    fn without_score(self) -> Self {
        Self { score: 0, ..self }
    }
}

impl Claim {
    /// Builds a claim from sorted ranges, merging adjacent ranges that are in the same state. If too many
    /// ranges remain, details are dropped so that more can be merged: first the revision, then whether the
    /// slots are running, then the score. In that case, other zones see the progress of a rollout with a
    /// delay.
    pub fn of(ranges: impl Iterator<Item = ClaimRange>) -> Self {
        let mut claim = Self::merge_adjacent(ranges);
        for coarser in
            [ClaimRange::without_revision, ClaimRange::without_startup_progress, ClaimRange::without_score]
        {
            if claim.ranges.len() > limit::SLOT_RANGES_MAX {
                claim = Self::merge_adjacent(claim.ranges.into_iter().map(coarser));
            }
        }
        claim.ranges.truncate(limit::SLOT_RANGES_MAX);
        claim
    }

    fn merge_adjacent(ranges: impl Iterator<Item = ClaimRange>) -> Self {
        let mut joined: Vec<ClaimRange> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(last)
                    if ClaimRange { slots: SlotRange { start: last.slots.end, ..range.slots }, ..*last }
                        == range =>
                {
                    last.slots.end = range.slots.end;
                }
                _ => joined.push(range),
            }
        }
        Self { ranges: joined }
    }

    /// Returns a claim with the same slots and epochs, but without the replicas' revision and startup
    /// progress.
    pub fn which_slots(&self) -> Self {
        Self::merge_adjacent(self.ranges.iter().copied().map(ClaimRange::without_startup_progress))
    }

    /// Returns the range that contains `slot`.
    pub fn at(&self, slot: u32) -> Option<&ClaimRange> {
        let i = self.ranges.partition_point(|r| r.slots.end <= slot);
        self.ranges.get(i).filter(|r| r.slots.start <= slot)
    }

    /// Returns whether the claim includes all of `slots`.
    pub fn covers(&self, slots: SlotRange) -> bool {
        let mut start = slots.start;
        while start < slots.end {
            let Some(range) = self.at(start) else { return false };
            start = range.slots.end;
        }
        true
    }

    /// Returns whether the two claims have a slot in common. Runs in time linear in the number of ranges.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (mut a, mut b) = (self.ranges.iter().peekable(), other.ranges.iter().peekable());
        while let (Some(one), Some(two)) = (a.peek(), b.peek()) {
            if one.slots.end <= two.slots.start {
                a.next();
            } else if two.slots.end <= one.slots.start {
                b.next();
            } else {
                return true;
            }
        }
        false
    }

    /// Returns the number of claimed slots.
    pub fn len(&self) -> u32 {
        self.ranges.iter().map(|r| r.slots.end - r.slots.start).sum()
    }

    /// Returns whether the claim has no slots.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Encodes the claim as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body and validates the order and limits of its ranges.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let claim: Self = wire::decode_open("a claim", body, limit::RECORD_BYTES_MAX)?;
        let malformed = |why: &str| WireError::Malformed { what: "a claim", why: why.to_owned() };
        if claim.ranges.len() > limit::SLOT_RANGES_MAX {
            return Err(malformed("too many slot ranges"));
        }
        let mut end = 0;
        for (i, range) in claim.ranges.iter().enumerate() {
            let SlotRange { start, end: next } = range.slots;
            if start >= next || next > limit::REPLICAS_MAX || (i > 0 && start < end) {
                return Err(malformed("the slot ranges are out of order or out of bounds"));
            }
            if range.epoch > EPOCH_MAX {
                return Err(malformed("the epoch exceeds the maximum"));
            }
            end = next;
        }
        Ok(claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_with_too_many_ranges_drops_detail_but_keeps_all_slots() {
        let phase = |slot: u32| if slot.is_multiple_of(2) { Phase::Running } else { Phase::Preparing };
        let generation = |slot: u32| Some(u64::from(slot % 2));
        let (runs, starts) = (|_| Phase::Running, |_| Phase::Preparing);
        type SlotStateFns<'a> =
            (&'a dyn Fn(u32) -> Phase, &'a dyn Fn(u32) -> Option<u64>, &'a dyn Fn(u32) -> i64);
        let claim = |(phase, generation, score): SlotStateFns<'_>| {
            let one = |slot| ClaimRange::one(slot, 1, phase(slot), score(slot), generation(slot));
            Claim::of((0..3_000).map(one))
        };
        let cases: [(SlotStateFns<'_>, SlotStateFns<'_>); 3] = [
            ((&runs, &generation, &|_| 7), (&runs, &|_| None, &|_| 7)),
            ((&phase, &generation, &|_| 7), (&starts, &|_| None, &|_| 7)),
            ((&phase, &generation, &i64::from), (&starts, &|_| None, &|_| 0)),
        ];
        for (held, expected) in cases {
            let claim_of = claim(held);
            assert_eq!(claim_of, claim(expected));
            assert_eq!((claim_of.len(), claim_of.ranges.len()), (3_000, 1));
            assert!(Claim::decode(&claim_of.encode()).is_ok());
        }
    }

    #[test]
    fn a_claim_covers_the_union_of_its_ranges() {
        let range = |start, end, epoch| ClaimRange {
            slots: SlotRange { start, end },
            ..ClaimRange::one(0, epoch, Phase::Running, 0, None)
        };
        let claim = Claim { ranges: vec![range(2, 4, 1), range(4, 6, 2), range(8, 9, 1)] };
        for (start, end, covers) in [
            (2, 6, true),
            (3, 5, true),
            (5, 6, true),
            (8, 9, true),
            (9, 9, true),
            (1, 3, false),
            (5, 9, false),
            (9, 10, false),
        ] {
            assert_eq!(claim.covers(SlotRange { start, end }), covers, "{start}..{end}");
        }
    }

    #[test]
    fn claims_overlap_where_one_slot_is_in_both() {
        let claim = |slots: &[u32]| {
            Claim::of(slots.iter().map(|slot| ClaimRange::one(*slot, 1, Phase::Running, 0, None)))
        };
        for (one, other, both) in [
            (&[0, 1, 5][..], &[2, 3, 4][..], false),
            (&[0, 1, 5], &[2, 3, 4, 5], true),
            (&[7], &[0, 2, 4, 6, 7, 9], true),
            (&[], &[1], false),
        ] {
            assert_eq!(claim(one).overlaps(&claim(other)), both, "{one:?} {other:?}");
            assert_eq!(claim(other).overlaps(&claim(one)), both, "{one:?} {other:?}");
        }
    }
}
