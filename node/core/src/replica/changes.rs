//! The index with which a replica serves mirrors. It is built when the first mirror asks, and is never persisted.

use super::checksums::digest_contribution;
use super::{Register, RegisterKey, Replica};
use crate::protocol::mirror::{BallotRange, Fingerprint, LogPosition};
use crate::register::Ballot;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of changed keys in the log. A mirror that is further behind compares ranges.
const LOGGED_KEYS_MAX: usize = 1 << 16;
/// Number of earlier digests that are kept. Another voter's is among them unless a write was missed or overtaken.
const RECENT_DIGESTS_MAX: usize = 1 << 13;
/// Estimated memory of one key in the index.
const INDEXED_KEY_MEMORY_BYTES: u64 = 160;

#[derive(Debug, Default)]
pub(crate) struct ChangeIndex {
    log_id: u64,
    /// The registers that have a value.
    by_ballot: BTreeSet<(Ballot, RegisterKey)>,
    /// The last change of each key, by its position in the log.
    log: BTreeMap<u64, RegisterKey>,
    position_by_key: BTreeMap<RegisterKey, u64>,
    last_position: u64,
    /// The position of the last change that was dropped from the log.
    forgotten_until: u64,
    /// The replica's digest at the last positions in the log, the newest last.
    recent_digests: VecDeque<u64>,
}

impl ChangeIndex {
    pub(super) fn insert(&mut self, key: &RegisterKey, ballot: Ballot) {
        self.by_ballot.insert((ballot, key.clone()));
        self.append_to_log(key, ballot.0 ^ ballot.1);
    }

    pub(super) fn remove(&mut self, key: &RegisterKey, old: &Register) {
        if old.has_value() {
            self.by_ballot.remove(&(old.accepted_ballot, key.clone()));
            self.append_to_log(key, (old.accepted_ballot.0 ^ old.accepted_ballot.1).wrapping_neg());
        }
    }

    fn append_to_log(&mut self, key: &RegisterKey, digest_change: u64) {
        self.recent_digests.push_back(self.recent_digests.back().unwrap_or(&0).wrapping_add(digest_change));
        if self.recent_digests.len() > RECENT_DIGESTS_MAX {
            self.recent_digests.pop_front();
        }
        self.last_position += 1;
        if let Some(earlier) = self.position_by_key.insert(key.clone(), self.last_position) {
            self.log.remove(&earlier);
        }
        self.log.insert(self.last_position, key.clone());
        if self.log.len() > LOGGED_KEYS_MAX
            && let Some((position, oldest)) = self.log.pop_first()
        {
            self.position_by_key.remove(&oldest);
            self.forgotten_until = position;
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        (self.by_ballot.len() + 2 * self.log.len()) as u64 * INDEXED_KEY_MEMORY_BYTES
    }

    pub fn position(&self) -> LogPosition {
        (self.log_id, self.last_position)
    }

    /// Returns the keys that have changed after a position, each with its own, or `None` if the log cannot tell.
    pub fn changes_after(
        &self,
        (log_id, after): LogPosition,
    ) -> Option<impl Iterator<Item = (u64, &RegisterKey)>> {
        let is_known = log_id == self.log_id && (self.forgotten_until..=self.last_position).contains(&after);
        is_known.then(|| self.log.range(after + 1..).map(|(position, key)| (*position, key)))
    }

    /// Returns the last position at which the replica had this digest, if that was recently.
    pub fn position_with_digest(&self, digest: u64) -> Option<u64> {
        let changes_since = self.recent_digests.iter().rev().position(|own| *own == digest)?;
        self.last_position.checked_sub(changes_since as u64)
    }

    /// Returns the ballot and key of each value in a range, in the order of the ballots.
    pub fn values_in(
        &self,
        (from, to): BallotRange,
    ) -> impl DoubleEndedIterator<Item = &(Ballot, RegisterKey)> {
        self.by_ballot.range((from, RegisterKey::default())..(to.max(from), RegisterKey::default()))
    }

    pub fn fingerprint(&self, range: BallotRange) -> Fingerprint {
        self.values_in(range)
            .fold((0, 0), |(count, sum), (ballot, _)| (count + 1, sum.wrapping_add(ballot.0 ^ ballot.1)))
    }
}

impl Replica {
    /// Builds the index for mirrors, unless it exists. `log_id` must be random.
    pub fn index_changes(&mut self, log_id: impl FnOnce() -> u64) {
        if self.change_index.is_none() {
            let values = self.registers.iter().filter(|(_, register)| register.has_value());
            let by_ballot = values.map(|(key, register)| (register.accepted_ballot, key.clone())).collect();
            let recent_digests = VecDeque::from([self.digest().checksum]);
            self.change_index = Some(Box::new(ChangeIndex {
                log_id: log_id(),
                by_ballot,
                recent_digests,
                ..ChangeIndex::default()
            }));
        }
    }

    pub fn change_index(&self) -> Option<&ChangeIndex> {
        self.change_index.as_deref()
    }

    /// Returns the checksum of [`Replica::digest`] without some keys, which must be distinct.
    pub fn digest_without<'a>(&self, keys: impl IntoIterator<Item = &'a RegisterKey>) -> u64 {
        keys.into_iter()
            .filter_map(|key| self.registers.get(key))
            .fold(self.digest().checksum, |sum, register| sum.wrapping_sub(digest_contribution(register)))
    }

    /// Removes a register of a mirror, which needs no tombstones.
    pub fn remove_mirrored_register(&mut self, key: &RegisterKey) {
        if let Some(old) = self.registers.remove(key) {
            self.subtract_from_stats(key, &old);
        }
    }
}
