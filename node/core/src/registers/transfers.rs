//! Tracks the messages that are still crossing a slow link. Repeating a request meanwhile would put another copy of
//! its value, or of the response, on that link, until no copy arrives in time.

use super::REQUEST_RESEND_DELAY;
use crate::interface::Direction;
use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;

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

    /// Returns whether a transfer that was reported by `until` is running, or has ended too recently for a response.
    fn has_any(&self, now: Mono, (peer, direction): (NodeId, Direction), until: Mono) -> bool {
        let mut running = self.running.range((peer, direction, 0)..=(peer, direction, u64::MAX));
        let mut ended = self
            .ended
            .iter()
            .filter(|((at, _), (link, _))| is_recent(*at, now) && *link == (peer, direction));
        running.any(|(_, at)| *at <= until) || ended.any(|(_, (_, at))| *at <= until)
    }
}

fn is_recent(ended_at: Mono, now: Mono) -> bool {
    now < ended_at + REQUEST_RESEND_DELAY
}

/// The voters for whose transfers one request waits before it is repeated.
#[derive(Debug, Default)]
pub(super) struct TransferWaits {
    /// The time after which a transfer cannot belong to the request. Other traffic thus delays a repeat only briefly.
    until_by_voter: BTreeMap<NodeId, Mono>,
}

impl TransferWaits {
    /// Returns whether an overdue request, or its response, may be in transit. If not, the caller must repeat it.
    pub fn should_wait(&mut self, transfers: &SlowTransfers, now: Mono, link: (NodeId, Direction)) -> bool {
        let until = self.until_by_voter.remove(&link.0).unwrap_or(now + REQUEST_RESEND_DELAY);
        let is_in_transit = transfers.has_any(now, link, until);
        if is_in_transit {
            self.until_by_voter.insert(link.0, until);
        }
        is_in_transit
    }
}
