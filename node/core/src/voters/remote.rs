//! Tracks connectivity between voters and the nodes that use them. Membership does not cover voters in other
//! zones, so the nodes that depend on such a voter probe it.

use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const REMOTE_VOTER_PING_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a response to probes after which a voter in another zone is considered unreachable.
const PROBE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);
/// Time for which this node stays linked to a store's voters after its last operation on the store.
const IDLE_STORE_LINK_TIMEOUT: Duration = Duration::from_secs(600);
/// Minimum interval between two rosters that this node sends to the same peer, to correct that peer's
/// outdated list of voters.
const ROSTER_RESEND_INTERVAL_MIN: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct RemoteVoterTracker {
    /// The time at which this node last sent its roster to each node that addressed an outdated voter set.
    roster_sent_at: BTreeMap<(NodeId, WorkloadName), Mono>,
    probes: BTreeMap<NodeId, RemoteVoterProbe>,
    /// The time at which each node last said that it cannot write to its disk.
    read_only_reported_at: BTreeMap<NodeId, Mono>,
    next_disk_status_at: Mono,
    has_linked_to_remote_zone: bool,
    /// The time at which this node last used each workload's stores.
    stores_last_used_at_by_workload: BTreeMap<WorkloadName, Mono>,
}

#[derive(Debug)]
struct RemoteVoterProbe {
    started_at: Mono,
    last_seen: Option<Mono>,
    next_ping_at: Mono,
}

impl RemoteVoterTracker {
    /// Records that this node used a workload's stores. Returns `true` if they were not already in use.
    pub fn record_store_use(&mut self, now: Mono, name: &WorkloadName) -> bool {
        let known = self.stores_last_used_at_by_workload.get_mut(name).map(|last| *last = now);
        known.is_none() && self.stores_last_used_at_by_workload.insert(name.clone(), now).is_none()
    }

    /// Returns whether a roster may be sent to `user` now, and if so records it as sent.
    pub fn may_send_roster(&mut self, now: Mono, user: NodeId, name: &WorkloadName) -> bool {
        self.roster_sent_at.retain(|_, at| now < *at + ROSTER_RESEND_INTERVAL_MIN);
        let key = (user, name.clone());
        !self.roster_sent_at.contains_key(&key) && self.roster_sent_at.insert(key, now).is_none()
    }

    /// Records a link to another zone. Returns `true` if it is the first since this node started.
    pub fn record_cross_zone_link(&mut self) -> bool {
        !std::mem::replace(&mut self.has_linked_to_remote_zone, true)
    }

    pub fn is_store_in_use(&self, name: &WorkloadName) -> bool {
        self.stores_last_used_at_by_workload.contains_key(name)
    }

    /// Sets the remote voters to probe, and returns those that are due for a ping.
    pub fn take_due_probes(&mut self, now: Mono, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.stores_last_used_at_by_workload.retain(|_, last| now < *last + IDLE_STORE_LINK_TIMEOUT);
        self.probes.retain(|node, _| nodes.contains(node));
        let mut due = Vec::new();
        for node in nodes {
            let probe = self.probes.entry(*node).or_insert(RemoteVoterProbe {
                started_at: now,
                last_seen: None,
                next_ping_at: now,
            });
            if probe.next_ping_at <= now {
                probe.next_ping_at = now + REMOTE_VOTER_PING_INTERVAL;
                due.push(*node);
            }
        }
        due
    }

    /// Returns whether this node should repeat now that it cannot write, and if so records that it has.
    pub fn is_disk_status_due(&mut self, now: Mono) -> bool {
        let is_due = now >= self.next_disk_status_at;
        if is_due {
            self.next_disk_status_at = now + REMOTE_VOTER_PING_INTERVAL;
        }
        is_due
    }

    pub fn on_disk_status(&mut self, now: Mono, node: NodeId, is_writable: bool) {
        self.read_only_reported_at.retain(|other, at| *other != node && now < *at + PROBE_RESPONSE_TIMEOUT);
        self.read_only_reported_at.extend((!is_writable).then_some((node, now)));
    }

    /// Returns whether another node can write to its disk, as far as this node knows.
    pub fn can_write(&self, now: Mono, node: NodeId) -> bool {
        self.read_only_reported_at.get(&node).is_none_or(|at| now >= *at + PROBE_RESPONSE_TIMEOUT)
    }

    pub fn on_message_received(&mut self, now: Mono, node: NodeId) {
        if let Some(probe) = self.probes.get_mut(&node) {
            probe.last_seen = Some(now);
        }
    }

    /// Returns whether `node` responds to probes, or `None` if it is not probed or probing started too
    /// recently.
    pub fn is_responsive(&self, now: Mono, node: NodeId) -> Option<bool> {
        let probe = self.probes.get(&node)?;
        match probe.last_seen {
            Some(seen) => Some(now < seen + PROBE_RESPONSE_TIMEOUT),
            None => (now >= probe.started_at + PROBE_RESPONSE_TIMEOUT).then_some(false),
        }
    }
}
