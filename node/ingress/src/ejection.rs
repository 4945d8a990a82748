//! Ejects replicas that keep failing from load balancing, and tries them again later. Time is an argument.

use super::table::RouteEntry;
use orbweave_model::{NodeId, WorkloadName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Number of consecutive failures after which a replica is ejected. A rollout needs as many to roll back.
const CONSECUTIVE_FAILURES_MAX: u32 = 10;
/// Interval at which an ejected replica gets one request.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Time without requests after which an ejection is no longer reported, because the replica may have recovered.
const REPORT_TTL: Duration = Duration::from_secs(30);
/// Number of workloads with failures at which all are forgotten.
const WORKLOADS_MAX: usize = 4_096;

/// The replicas whose latest requests from this node have failed.
#[derive(Default)]
pub struct Ejections {
    by_workload: BTreeMap<WorkloadName, BTreeMap<NodeId, Failures>>,
}

struct Failures {
    count: u32,
    last_request_at: Instant,
}

impl Ejections {
    pub fn record_success(&mut self, workload: &WorkloadName, node: NodeId) {
        let Some(by_node) = self.by_workload.get_mut(workload) else { return };
        by_node.remove(&node);
        if by_node.is_empty() {
            self.by_workload.remove(workload);
        }
    }

    pub fn record_failure(&mut self, now: Instant, workload: &WorkloadName, node: NodeId) {
        if self.by_workload.len() >= WORKLOADS_MAX && !self.by_workload.contains_key(workload) {
            self.by_workload.clear();
        }
        let by_node = self.by_workload.entry(workload.clone()).or_default();
        let count = by_node.get(&node).map_or(0, |failures| failures.count).saturating_add(1);
        by_node.insert(node, Failures { count, last_request_at: now });
    }

    /// Records that a request was sent, so that an ejected replica gets no second probe while the first is running.
    pub fn record_request(&mut self, now: Instant, workload: &WorkloadName, node: NodeId) {
        if let Some(failures) = self.by_workload.get_mut(workload).and_then(|by_node| by_node.get_mut(&node))
        {
            failures.last_request_at = now;
        }
    }

    /// Forgets the nodes that no longer run the workload.
    pub fn prune(&mut self, entry: &RouteEntry) {
        if let Some(by_node) = self.by_workload.get_mut(&entry.name) {
            by_node.retain(|node, _| entry.replicas.iter().any(|replica| replica.node == *node));
        }
    }

    /// Returns the nodes that get no request now.
    pub fn skipped_nodes(&self, now: Instant, entry: &RouteEntry) -> Vec<NodeId> {
        let is_skipped =
            |(_, failures): &(NodeId, &Failures)| now < failures.last_request_at + PROBE_INTERVAL;
        self.ejected(entry).into_iter().filter(is_skipped).map(|(node, _)| node).collect()
    }

    /// Returns the ejected nodes of each workload that `find_entry` knows.
    pub fn list<'r>(
        &self,
        now: Instant,
        find_entry: impl Fn(&WorkloadName) -> Option<&'r RouteEntry>,
    ) -> Vec<(WorkloadName, NodeId)> {
        let entries = self.by_workload.keys().filter_map(find_entry);
        let of_entry = |entry: &'r RouteEntry| {
            let recent =
                self.ejected(entry).into_iter().filter(move |(_, of)| now < of.last_request_at + REPORT_TTL);
            recent.map(move |(node, _)| (entry.name.clone(), node))
        };
        entries.flat_map(of_entry).collect()
    }

    /// At most half of the nodes are ejected, because the cause may be the requests or a shared backend.
    fn ejected(&self, entry: &RouteEntry) -> Vec<(NodeId, &Failures)> {
        let Some(by_node) = self.by_workload.get(&entry.name) else { return Vec::new() };
        let nodes: BTreeSet<NodeId> = entry.replicas.iter().map(|replica| replica.node).collect();
        let failures = nodes.iter().filter_map(|node| Some((*node, by_node.get(node)?)));
        let mut ejected: Vec<_> = failures.filter(|(_, of)| of.count >= CONSECUTIVE_FAILURES_MAX).collect();
        if ejected.len() == nodes.len() {
            return Vec::new();
        }
        ejected.sort_by_key(|(_, failures)| Reverse(failures.count));
        ejected.truncate(nodes.len() / 2);
        ejected
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Replica;

    const NODES: [NodeId; 4] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32]), NodeId([4; 32])];

    fn entry() -> RouteEntry {
        RouteEntry {
            name: "w".parse().unwrap(),
            http: None,
            deadline: PROBE_INTERVAL,
            replicas: NODES.map(|node| Replica { node, slot: 0, rtt_us: 0 }).to_vec(),
            beyond: Vec::new(),
        }
    }

    fn after_failures(now: Instant, counts: [u32; 4]) -> Ejections {
        let mut ejections = Ejections::default();
        for (node, count) in NODES.into_iter().zip(counts) {
            (0..count).for_each(|_| ejections.record_failure(now, &entry().name, node));
        }
        ejections
    }

    #[test]
    fn an_ejected_replica_gets_one_probe_per_interval_and_returns_when_it_succeeds() {
        let (start, entry) = (Instant::now(), entry());
        let (mut ejections, later) = (after_failures(start, [10, 9, 0, 0]), start + PROBE_INTERVAL);
        assert_eq!(ejections.skipped_nodes(start, &entry), [NODES[0]]);
        assert_eq!(ejections.skipped_nodes(later, &entry), []);
        assert_eq!(ejections.list(later, |_| Some(&entry)), [(entry.name.clone(), NODES[0])]);
        assert_eq!(ejections.list(start + REPORT_TTL, |_| Some(&entry)), []);
        ejections.record_request(later, &entry.name, NODES[0]);
        assert_eq!(ejections.skipped_nodes(later, &entry), [NODES[0]]);
        ejections.record_success(&entry.name, NODES[0]);
        assert_eq!(ejections.skipped_nodes(later, &entry), []);
    }

    #[test]
    fn at_most_half_of_the_nodes_are_ejected_and_none_if_all_fail() {
        let now = Instant::now();
        assert_eq!(after_failures(now, [10, 30, 20, 0]).skipped_nodes(now, &entry()), [NODES[1], NODES[2]]);
        assert_eq!(after_failures(now, [10; 4]).skipped_nodes(now, &entry()), []);
    }
}
