//! Tracks the messages that are still crossing a slow link. Repeating a request meanwhile would put another copy of
//! its value, or of the response, on that link, until no copy arrives in time.

use super::REQUEST_RESEND_DELAY;
use crate::interface::{Direction, Input};
use crate::register::Content;
use orbweave_model::{Mono, NodeId, limit};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Time after a response within which its transfer has ended, or has been reported as slow.
const SLOW_REPORT_DELAY_MAX: Duration = Input::SLOW_TRANSFER_TIME.saturating_add(Duration::from_millis(100));

/// Returns whether a value is too large for a datagram. It then travels on a stream, which repeats lost packets.
pub(super) fn is_large(content: &Content) -> bool {
    content.value.as_ref().is_some_and(|value| value.len() > limit::DATAGRAM_BYTES_MAX)
}

/// The reads to which this voter is sending a large value. A proposer repeats a read until it sees the response
/// begin, in case a datagram was lost.
#[derive(Debug, Default)]
pub(super) struct LargeResponses {
    /// The time of the response, by the proposer and the round of its read.
    sent_at: BTreeMap<(NodeId, u64), Mono>,
    /// The same reads, each with the time of its next check, earliest first.
    checks: VecDeque<(Mono, (NodeId, u64))>,
}

impl LargeResponses {
    /// Notes a response. Returns `false` if an earlier one may still be in transit, so that this one must not be sent.
    pub fn record(&mut self, transfers: &SlowTransfers, now: Mono, read: (NodeId, u64)) -> bool {
        while let Some((_, old)) = self.checks.pop_front_if(|(due, _)| *due <= now) {
            let is_in_transit = |at: &Mono| {
                transfers.has_any(now, (old.0, Direction::Outgoing), *at..=*at + SLOW_REPORT_DELAY_MAX)
            };
            if self.sent_at.get(&old).is_some_and(is_in_transit) {
                self.checks.push_back((now + SLOW_REPORT_DELAY_MAX, old));
            } else {
                self.sent_at.remove(&old);
            }
        }
        let Entry::Vacant(entry) = self.sent_at.entry(read) else { return false };
        entry.insert(now);
        self.checks.push_back((now + SLOW_REPORT_DELAY_MAX, read));
        true
    }
}

/// The slow transfers of all links.
#[derive(Debug, Default)]
pub(super) struct SlowTransfers {
    /// The time at which each running transfer was reported, by its link and ID.
    running: BTreeMap<(NodeId, Direction, u64), Mono>,
    /// The same for those that have just ended, in the order of their end.
    ended: BTreeMap<(Mono, u64), ((NodeId, Direction), Mono)>,
}

impl SlowTransfers {
    /// Notes that a transfer has turned out to be slow, or that such a transfer has ended.
    pub fn record(&mut self, now: Mono, (peer, direction, id): (NodeId, Direction, u64), has_ended: bool) {
        while let Some(oldest) = self.ended.first_entry().filter(|entry| !is_recent(entry.key().0, now)) {
            oldest.remove();
        }
        if !has_ended {
            self.running.insert((peer, direction, id), now);
        } else if let Some(reported_at) = self.running.remove(&(peer, direction, id)) {
            self.ended.insert((now, id), ((peer, direction), reported_at));
        }
    }

    /// Returns whether a transfer that was reported within `times` is running, or has ended too recently for a response.
    fn has_any(
        &self,
        now: Mono,
        (peer, direction): (NodeId, Direction),
        times: RangeInclusive<Mono>,
    ) -> bool {
        let mut running = self.running.range((peer, direction, 0)..=(peer, direction, u64::MAX));
        let mut ended = self
            .ended
            .iter()
            .filter(|((at, _), (link, _))| is_recent(*at, now) && *link == (peer, direction));
        running.any(|(_, at)| times.contains(at)) || ended.any(|(_, (_, at))| times.contains(at))
    }
}

fn is_recent(ended_at: Mono, now: Mono) -> bool {
    now < ended_at + REQUEST_RESEND_DELAY
}

/// The voters for whose transfers one request waits before it is repeated.
#[derive(Debug)]
pub(super) struct TransferWaits {
    sent_at: Mono,
    /// The time after which a transfer cannot belong to the request, and whether one that could has been seen.
    until_by_voter: BTreeMap<NodeId, (Mono, bool)>,
    /// The voters for which such a transfer has ended without a response.
    awaited_voters: BTreeSet<NodeId>,
}

impl TransferWaits {
    pub fn new(sent_at: Mono) -> Self {
        Self { sent_at, until_by_voter: BTreeMap::new(), awaited_voters: BTreeSet::new() }
    }

    /// Returns whether the response to the first request may still be arriving from a voter.
    pub fn is_first_response_in_transit(&self, transfers: &SlowTransfers, now: Mono, voter: NodeId) -> bool {
        !self.awaited_voters.contains(&voter)
            && transfers.has_any(now, (voter, Direction::Incoming), self.sent_at..=now)
    }

    /// Returns whether an overdue request, or its response, may be in transit. If not, the caller must repeat it.
    pub fn should_wait(&mut self, transfers: &SlowTransfers, now: Mono, link: (NodeId, Direction)) -> bool {
        if let Some((until, has_seen_transfer)) = self.until_by_voter.get_mut(&link.0) {
            if transfers.has_any(now, link, self.sent_at..=*until) {
                *has_seen_transfer = true;
                return true;
            }
            self.awaited_voters.extend(has_seen_transfer.then_some(link.0));
            self.until_by_voter.remove(&link.0);
            return false;
        }
        // An earlier transfer can keep the response from starting, so it delays the repeat, but only once.
        let is_busy = transfers.has_any(now, link, Mono(0)..=now);
        if is_busy {
            self.until_by_voter.insert(link.0, (now + REQUEST_RESEND_DELAY, false));
        }
        is_busy
    }
}
