//! Checks that partial connectivity causes no duplicate replicas. While the link graph is connected:
//!
//! - no live node is declared down;
//! - no node starts a slot because it disregards the slot's live holder;
//! - no slot runs on two hosts for longer than a handover takes.
//!
//! These rules also apply immediately after a relay crash, an address change or a broken link, provided that
//! the graph stays connected. The checker is used only in scenarios with a `[paths]` table.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::cluster::network::paths::should_check_surplus_replicas;
use crate::hooks::{Checker, Observed};
use orbweave_core::Node;
use orbweave_core::interface::{Event, EventKind, Output};
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time after a crashed or frozen node returns during which it may still be declared down.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Maximum time that a slot may run on two hosts. In a handover, the old instance drains for two seconds
/// after its holder learns of the new one.
const SLOT_OVERLAP_MAX: Duration = Duration::from_secs(10);
const DUPLICATE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A slot and two hosts that run it.
type DuplicateReplica = (WorkloadName, u32, usize, usize);

#[derive(Debug, Default)]
pub(crate) struct SurplusReplicaChecker {
    leaving_hosts: BTreeSet<usize>,
    /// The slots that each host has claimed since it last started, with the other holders that it knew then.
    claimed_since_start: BTreeMap<usize, BTreeMap<(WorkloadName, u32), BTreeSet<NodeId>>>,
    /// The nodes that the placer counted as alive when it last offered a slot to a host.
    alive_at_last_offer: BTreeMap<(usize, WorkloadName, u32), BTreeSet<NodeId>>,
    /// The time at which each slot was first seen running on two hosts.
    duplicate_first_seen_at: BTreeMap<DuplicateReplica, Mono>,
    next_check_at: Mono,
}

impl Checker for SurplusReplicaChecker {
    fn name(&self) -> &'static str {
        "surplus"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Leaving => drop(self.leaving_hosts.insert(host)),
            Observed::Started => {
                self.leaving_hosts.remove(&host);
                self.claimed_since_start.remove(&host);
                self.alive_at_last_offer.retain(|(recipient, ..), _| *recipient != host);
            }
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::Claim => {
                if let Some((name, slot)) = event.workload.clone().zip(event.slot) {
                    let holders = known_holders(cluster, host, &name, slot);
                    self.claimed_since_start.entry(host).or_default().insert((name, slot), holders);
                }
            }
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::OfferSent => {
                self.record_offer(cluster, host, event);
            }
            _ if !should_check_surplus_replicas(cluster) => self.duplicate_first_seen_at.clear(),
            _ if self.leaving_hosts.contains(&host) => {}
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::MemberDown => {
                let victim = event.about.and_then(|id| cluster.host_of(&id));
                if victim.is_some_and(|victim| self.is_stable_member(cluster, victim)) {
                    let cause = event.cause.as_deref().unwrap_or_default();
                    return Err(format!(
                        "{} ({cause}), but that node is alive and the link graph is connected",
                        event.text
                    ));
                }
            }
            Observed::Output(Output::Start(start)) => {
                return self.check_no_live_holder_replaced(cluster, host, &start.workload, start.slot);
            }
            Observed::Settled if cluster.time >= self.next_check_at => {
                self.next_check_at = cluster.time + DUPLICATE_CHECK_INTERVAL;
                return self.check_duplicate_replicas(cluster);
            }
            _ => {}
        }
        Ok(())
    }
}

impl SurplusReplicaChecker {
    fn is_stable_member(&self, cluster: &Cluster, host: usize) -> bool {
        let ran_for = cluster.uptime(host);
        // A host that has run since the start was never dead.
        let is_settled = ran_for >= RESTART_GRACE_PERIOD || ran_for == cluster.time();
        is_settled && !self.leaving_hosts.contains(&host)
    }

    /// Records an offer to a host that has just started, and so may not have met the slot's holder.
    fn record_offer(&mut self, cluster: &Cluster, placer: usize, offer: &Event) {
        let recipient = offer.about.and_then(|id| cluster.host_of(&id));
        let (Some(placer), Some(recipient), Some(name), Some(slot)) =
            (cluster.hosts[placer].up(), recipient, &offer.workload, offer.slot)
        else {
            return;
        };
        if cluster.uptime(recipient) < RESTART_GRACE_PERIOD {
            let alive = cluster.hosts.iter().map(|host| host.id).filter(|id| placer.counts(*id));
            self.alive_at_last_offer.insert((recipient, name.clone(), slot), alive.collect());
        }
    }

    fn check_no_live_holder_replaced(
        &self,
        cluster: &Cluster,
        host: usize,
        name: &WorkloadName,
        slot: u32,
    ) -> Result<(), String> {
        let (starter, Some(node)) = (&cluster.hosts[host], cluster.hosts[host].up()) else { return Ok(()) };
        // A restarted node resumes the slots that it had claimed before it has contacted any peer.
        let known_at_claim =
            self.claimed_since_start.get(&host).and_then(|claimed| claimed.get(&(name.clone(), slot)));
        let is_resumed = known_at_claim.is_none() && cluster.uptime(host) < RESTART_GRACE_PERIOD;
        // A claim that had not arrived when this host claimed the slot is not disregarded. The limit on overlaps
        // applies to that duplicate.
        let has_claim_of = |holder: NodeId| {
            known_at_claim.is_none_or(|holders| holders.contains(&holder))
                && known_holders(cluster, host, name, slot).contains(&holder)
        };
        // A placer that counts the holder as alive is moving the slot, for example off a drained node.
        let alive_at_offer = self.alive_at_last_offer.get(&(host, name.clone(), slot));
        let is_moved_from = |holder: NodeId| {
            cluster.uptime(host) < RESTART_GRACE_PERIOD
                && alive_at_offer.is_some_and(|alive| alive.contains(&holder))
        };
        let replaced = cluster.on_land_of(0, &starter.options.zone).find(|(i, holder)| {
            holder.instances.values().any(|x| x.running && (&x.workload, x.slot) == (name, slot))
                && self.is_stable_member(cluster, *i)
                && !node.counts(holder.id)
                && has_claim_of(holder.id)
                && !is_moved_from(holder.id)
        });
        match replaced.filter(|_| !is_resumed) {
            Some((_, holder)) => Err(format!(
                "the node started {name}/{slot} in place of {}, which still runs that slot",
                holder.name
            )),
            None => Ok(()),
        }
    }

    fn check_duplicate_replicas(&mut self, cluster: &Cluster) -> Result<(), String> {
        let mut hosts: BTreeMap<(&WorkloadName, u32), BTreeSet<usize>> = BTreeMap::new();
        for (i, host) in cluster.up().filter(|(i, _)| self.is_stable_member(cluster, *i)) {
            for instance in host.instances.values().filter(|instance| instance.running) {
                hosts.entry((&instance.workload, instance.slot)).or_default().insert(i);
            }
        }
        let before = std::mem::take(&mut self.duplicate_first_seen_at);
        for ((name, slot), hosts) in hosts {
            for (&a, &b) in hosts.iter().flat_map(|a| hosts.range(a + 1..).map(move |b| (a, b))) {
                let duplicate = (name.clone(), slot, a, b);
                if has_slots_per_zone(cluster, &duplicate) {
                    continue;
                }
                let since = before.get(&duplicate).copied().unwrap_or(cluster.time);
                self.duplicate_first_seen_at.insert(duplicate, since);
            }
        }
        let overdue = self
            .duplicate_first_seen_at
            .extract_if(.., |_, since| cluster.time.since(*since) > SLOT_OVERLAP_MAX);
        let overdue: Vec<DuplicateReplica> = overdue.map(|(duplicate, _)| duplicate).collect();
        match overdue.into_iter().next() {
            Some((name, slot, a, b)) => {
                let (a, b) = (&cluster.hosts[a].name, &cluster.hosts[b].name);
                Err(format!("{name}/{slot} has run on both {a} and {b} for {SLOT_OVERLAP_MAX:?}"))
            }
            None => Ok(()),
        }
    }
}

/// Returns the other nodes that claim a slot, according to a host's records.
fn known_holders(cluster: &Cluster, host: usize, name: &WorkloadName, slot: u32) -> BTreeSet<NodeId> {
    let claims = cluster.peer_claims_on_host(host, RecordScope::DurableAndPending, name.as_str());
    claims.iter().filter(|(_, claim)| claim.at(slot).is_some()).map(|(holder, _)| *holder).collect()
}

/// Returns whether two apparently duplicate replicas are separate slots in different zones. This is the case
/// for a workload that runs on every node. It is also assumed for a deleted workload, because the deletion
/// record does not show the placement policy.
fn has_slots_per_zone(cluster: &Cluster, (name, _, a, b): &DuplicateReplica) -> bool {
    let is_on_each_node = |node: &Node| {
        node.workloads().iter().any(|w| w.name == *name && (w.spec.is_on_each_node() || w.spec.deleted))
    };
    let (a, b) = (&cluster.hosts[*a], &cluster.hosts[*b]);
    a.options.zone != b.options.zone && a.up().is_some_and(is_on_each_node)
}
