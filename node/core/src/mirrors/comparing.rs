//! Finds the keys in which a mirror differs from its source, by splitting the ranges of ballots whose fingerprints
//! differ. Each difference costs a number of fingerprints that is logarithmic in the size of the store.

use crate::protocol::mirror::{BallotRange, Fingerprint, Key};
use crate::register::Ballot;
use crate::replica::changes::ChangeIndex;
use std::collections::BTreeSet;

/// Number of parts into which a range is split.
const PARTS_PER_RANGE: usize = 8;
/// Maximum number of ranges, and of keys, in one request.
pub(super) const RANGES_PER_REQUEST_MAX: usize = 128;
pub(super) const KEYS_PER_REQUEST_MAX: usize = 256;
/// Number of queued keys beyond which a source's further ones are dropped. The next comparison finds them.
const QUEUED_KEYS_MAX: usize = 1 << 16;

const ALL_BALLOTS: BallotRange = (Ballot(0, 0), Ballot(u64::MAX, u64::MAX));

/// What a mirror has yet to compare with its source, or to fetch from it.
#[derive(Debug, Default)]
pub(super) struct Differences {
    ranges_to_split: BTreeSet<BallotRange>,
    ranges_to_fetch: BTreeSet<BallotRange>,
    keys_to_fetch: BTreeSet<Key>,
}

impl Differences {
    pub fn is_empty(&self) -> bool {
        self.has_only_keys() && self.keys_to_fetch.is_empty()
    }

    pub fn has_only_keys(&self) -> bool {
        self.ranges_to_split.is_empty() && self.ranges_to_fetch.is_empty()
    }

    pub fn compare_everything(&mut self) {
        self.ranges_to_split = BTreeSet::from([ALL_BALLOTS]);
    }

    /// Queues all values with higher ballots than the mirror has. Ballots are mostly in the order of time, so these
    /// are most of the changes, or the rest of an interrupted first copy.
    pub fn add_range_after_newest(&mut self, own: &ChangeIndex) {
        let next = own
            .values_in(ALL_BALLOTS)
            .next_back()
            .map(|(ballot, _)| Ballot(ballot.0, ballot.1.saturating_add(1)));
        self.ranges_to_fetch.insert((next.unwrap_or_default(), ALL_BALLOTS.1));
    }

    pub fn add_ranges(&mut self, ranges: &[BallotRange]) {
        if self.ranges_to_fetch.len() < QUEUED_KEYS_MAX {
            self.ranges_to_fetch.extend(ranges.iter().take(RANGES_PER_REQUEST_MAX));
        }
    }

    pub fn add_keys(&mut self, keys: Vec<Key>) {
        self.keys_to_fetch
            .extend(keys.into_iter().take(QUEUED_KEYS_MAX.saturating_sub(self.keys_to_fetch.len())));
    }

    pub fn take_next_fetch(&mut self) -> (Vec<Key>, Vec<BallotRange>) {
        let keys = std::iter::from_fn(|| self.keys_to_fetch.pop_first()).take(KEYS_PER_REQUEST_MAX).collect();
        (keys, std::iter::from_fn(|| self.ranges_to_fetch.pop_first()).take(RANGES_PER_REQUEST_MAX).collect())
    }

    /// Returns the boundaries of the parts of the next ranges, which have about as many of the mirror's values each.
    pub fn next_comparison(&mut self, own: &ChangeIndex) -> Option<Vec<Vec<Ballot>>> {
        let split = |range: BallotRange| {
            let step = own.values_in(range).count().div_ceil(PARTS_PER_RANGE).max(1);
            let inner = own.values_in(range).map(|(ballot, _)| *ballot).step_by(step).skip(1);
            let mut boundaries: Vec<Ballot> = [range.0].into_iter().chain(inner).chain([range.1]).collect();
            boundaries.dedup();
            boundaries
        };
        let ranges = std::iter::from_fn(|| self.ranges_to_split.pop_first()).take(RANGES_PER_REQUEST_MAX);
        Some(ranges.map(split).collect::<Vec<_>>()).filter(|lists| !lists.is_empty())
    }

    pub fn on_fingerprints(&mut self, own: &ChangeIndex, lists: &[Vec<Ballot>], theirs: &[Fingerprint]) {
        let ranges =
            lists.iter().flat_map(|list| list.windows(2).map(|pair| ((pair[0], pair[1]), list.len() == 2)));
        for ((range, is_unsplit), (their_count, their_sum)) in ranges.zip(theirs.iter().copied()) {
            let (count, sum) = own.fingerprint(range);
            if (count, sum) == (their_count, their_sum) {
                continue;
            }
            let is_only_surplus =
                |(ballot, _): &&(Ballot, Key)| ballot.0 ^ ballot.1 == sum.wrapping_sub(their_sum);
            let has_one_more = count.checked_sub(1) == Some(their_count);
            if let Some((_, key)) = has_one_more.then(|| own.values_in(range).find(is_only_surplus)).flatten()
            {
                self.keys_to_fetch.insert(key.clone());
            } else if count <= 1 || their_count == 0 || is_unsplit {
                self.keys_to_fetch.extend(own.values_in(range).map(|(_, key)| key.clone()));
                self.ranges_to_fetch.extend((their_count > 0).then_some(range));
            } else {
                self.ranges_to_split.insert(range);
            }
        }
    }
}

/// Returns the fingerprints that a mirror has asked for, or `None` if its ranges overlap or are too many.
pub(super) fn fingerprints(index: &ChangeIndex, lists: &[Vec<Ballot>]) -> Option<Vec<Fingerprint>> {
    let is_valid = lists.len() <= RANGES_PER_REQUEST_MAX
        && lists.iter().all(|list| list.len() <= PARTS_PER_RANGE + 1)
        && lists.iter().flatten().is_sorted();
    let ranges = lists.iter().flat_map(|list| list.windows(2));
    is_valid.then(|| ranges.map(|pair| index.fingerprint((pair[0], pair[1]))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::BatchId;
    use crate::register::Content;
    use crate::replica::Replica;
    use orbweave_model::Wall;

    fn replica(values: impl Iterator<Item = (u64, u64)>) -> Replica {
        let mut replica = Replica::new(Wall(0));
        for (key, time) in values {
            let content = Content { value: Some(vec![1].into()), ..Content::default() };
            let ballot = Ballot(time, key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            replica.store_copied_register(("s".to_owned(), key.to_string()), ballot, content, BatchId(0));
        }
        replica.index_changes(|| 1);
        replica
    }

    #[test]
    fn a_comparison_finds_few_differences_with_few_fingerprints() {
        let all = || (1..=20_000).map(|key| (key, key * 10));
        let own = replica(all());
        let changed =
            all().filter(|(key, _)| *key != 77).map(|(key, time)| (key, time + u64::from(key == 9_000)));
        let source = replica(changed.chain([(30_000, 55_555)]));
        let (own, source) = (own.change_index().unwrap(), source.change_index().unwrap());
        let (mut differences, mut exchanged) = (Differences::default(), 0);
        differences.compare_everything();
        while let Some(lists) = differences.next_comparison(own) {
            let theirs = fingerprints(source, &lists).unwrap();
            exchanged += theirs.len();
            differences.on_fingerprints(own, &lists, &theirs);
        }
        let (keys, ranges) = differences.take_next_fetch();
        let in_ranges = ranges.iter().flat_map(|range| source.values_in(*range)).map(|(_, key)| key);
        let found: BTreeSet<&str> = keys.iter().chain(in_ranges).map(|key| key.1.as_str()).collect();
        assert!(
            ["77", "9000", "30000"].iter().all(|key| found.contains(key)) && found.len() <= 5,
            "{found:?}"
        );
        assert!(exchanged < 120, "{exchanged}");
        assert_eq!(fingerprints(source, &vec![vec![ALL_BALLOTS.0, ALL_BALLOTS.1]; 2]), None);
    }
}
