//! Contact between voters and the nodes that use them. Membership does not cover voters in other zones, so the
//! nodes that depend on one probe it.

use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PING_EVERY: Duration = Duration::from_secs(2);
/// A voter that has not responded for so long is unreachable.
const SILENT_MAX: Duration = Duration::from_secs(7);
/// After an operation on a store, this node stays linked to its voters for so long.
const USED_FOR: Duration = Duration::from_secs(600);
/// Between two rosters for a node that addresses a previous voter set.
const UPDATE_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct RemoteVoters {
    /// When this node last sent its roster to such a node.
    updated: BTreeMap<(NodeId, WorkloadName), Mono>,
    probes: BTreeMap<NodeId, Probe>,
    had_link: bool,
    /// The stores that this node has used, and when it last did.
    used: BTreeMap<WorkloadName, Mono>,
}

#[derive(Debug)]
struct Probe {
    since: Mono,
    seen: Option<Mono>,
    next: Mono,
}

impl RemoteVoters {
    /// Returns whether the store was not in use before.
    pub fn note_use(&mut self, now: Mono, name: &WorkloadName) -> bool {
        let known = self.used.get_mut(name).map(|last| *last = now);
        known.is_none() && self.used.insert(name.clone(), now).is_none()
    }

    /// Whether a user of a store may be sent a roster now.
    pub fn may_update(&mut self, now: Mono, user: NodeId, name: &WorkloadName) -> bool {
        self.updated.retain(|_, at| now < *at + UPDATE_EVERY);
        let key = (user, name.clone());
        !self.updated.contains_key(&key) && self.updated.insert(key, now).is_none()
    }

    /// Returns whether this is the first link to another zone since the start.
    pub fn note_link(&mut self) -> bool {
        !std::mem::replace(&mut self.had_link, true)
    }

    pub fn is_used(&self, name: &WorkloadName) -> bool {
        self.used.contains_key(name)
    }

    /// Sets the nodes to probe, and returns those that are due.
    pub fn probe(&mut self, now: Mono, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.used.retain(|_, last| now < *last + USED_FOR);
        self.probes.retain(|node, _| nodes.contains(node));
        let mut due = Vec::new();
        for node in nodes {
            let probe = self.probes.entry(*node).or_insert(Probe { since: now, seen: None, next: now });
            if probe.next <= now {
                probe.next = now + PING_EVERY;
                due.push(*node);
            }
        }
        due
    }

    pub fn on_seen(&mut self, now: Mono, node: NodeId) {
        if let Some(probe) = self.probes.get_mut(&node) {
            probe.seen = Some(now);
        }
    }

    /// Whether a node responds. None if it is not probed, or has not been for long enough.
    pub fn responds(&self, now: Mono, node: NodeId) -> Option<bool> {
        let probe = self.probes.get(&node)?;
        match probe.seen {
            Some(seen) => Some(now < seen + SILENT_MAX),
            None => (now >= probe.since + SILENT_MAX).then_some(false),
        }
    }
}
