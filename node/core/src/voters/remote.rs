//! Tracks connectivity between voters and the nodes that use them. Membership does not cover voters in other
//! zones, so the nodes that depend on such a voter probe it.

use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a response after which a voter is considered unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);
/// Time for which this node stays linked to a store's voters after its last operation on the store.
const STORE_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Minimum interval between rosters sent to a node that addresses an outdated voter set.
const ROSTER_UPDATE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct RemoteVoters {
    /// The time at which this node last sent its roster to each node that addressed an outdated voter set.
    roster_sent_at: BTreeMap<(NodeId, WorkloadName), Mono>,
    probes: BTreeMap<NodeId, Probe>,
    had_link: bool,
    /// The time at which this node last used each store.
    last_used: BTreeMap<WorkloadName, Mono>,
}

#[derive(Debug)]
struct Probe {
    started_at: Mono,
    last_seen: Option<Mono>,
    next_ping: Mono,
}

impl RemoteVoters {
    /// Records a use of a store. Returns `true` if the store was not already in use.
    pub fn note_use(&mut self, now: Mono, name: &WorkloadName) -> bool {
        let known = self.last_used.get_mut(name).map(|last| *last = now);
        known.is_none() && self.last_used.insert(name.clone(), now).is_none()
    }

    /// Returns whether a roster may be sent to `user` now, and if so records it as sent.
    pub fn may_send_roster(&mut self, now: Mono, user: NodeId, name: &WorkloadName) -> bool {
        self.roster_sent_at.retain(|_, at| now < *at + ROSTER_UPDATE_INTERVAL);
        let key = (user, name.clone());
        !self.roster_sent_at.contains_key(&key) && self.roster_sent_at.insert(key, now).is_none()
    }

    /// Records a link to another zone. Returns `true` if it is the first since this node started.
    pub fn note_link(&mut self) -> bool {
        !std::mem::replace(&mut self.had_link, true)
    }

    pub fn is_used(&self, name: &WorkloadName) -> bool {
        self.last_used.contains_key(name)
    }

    /// Sets the nodes to probe, and returns those that are due.
    pub fn probe(&mut self, now: Mono, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.last_used.retain(|_, last| now < *last + STORE_IDLE_TIMEOUT);
        self.probes.retain(|node, _| nodes.contains(node));
        let mut due = Vec::new();
        for node in nodes {
            let probe = self.probes.entry(*node).or_insert(Probe {
                started_at: now,
                last_seen: None,
                next_ping: now,
            });
            if probe.next_ping <= now {
                probe.next_ping = now + PING_INTERVAL;
                due.push(*node);
            }
        }
        due
    }

    pub fn on_seen(&mut self, now: Mono, node: NodeId) {
        if let Some(probe) = self.probes.get_mut(&node) {
            probe.last_seen = Some(now);
        }
    }

    /// Returns whether `node` responds to probes, or `None` if it is not probed or probing started too
    /// recently.
    pub fn is_responsive(&self, now: Mono, node: NodeId) -> Option<bool> {
        let probe = self.probes.get(&node)?;
        match probe.last_seen {
            Some(seen) => Some(now < seen + RESPONSE_TIMEOUT),
            None => (now >= probe.started_at + RESPONSE_TIMEOUT).then_some(false),
        }
    }
}
