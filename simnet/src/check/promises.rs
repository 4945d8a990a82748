//! Checks that a node makes data durable before acknowledging it, both when it replies to a submitted record
//! and when it accepts an offer of a slot (`Fits`). Also checks that acknowledged data survives a crash: a
//! restarted node has every record that it ever acknowledged, or a newer version.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::cluster::record_reader::record_precedence;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::Output;
use orbweave_core::message::Datagram;
use orbweave_model::{Hash, Hlc, NodeId, wire};
use orbweave_scheduler::verdict::Verdict;
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};

type WorkloadSlot = (String, u32);

/// Checks that acknowledged data is durable and survives a crash. See the [module](self).
#[derive(Debug, Default)]
pub struct PromisesKept {
    /// The slots of each offer, by placer, candidate and offer id. One id can map to several slots, because a
    /// restarted placer reuses ids while responses to its earlier offers may still arrive.
    slots_by_offer: BTreeMap<(NodeId, NodeId, u64), BTreeSet<WorkloadSlot>>,
    /// The newest version of each record that each host acknowledged, by encoded record id.
    acknowledged_records_by_host: BTreeMap<usize, BTreeMap<Vec<u8>, (Hlc, Hash)>>,
    /// Hosts that have started and have not yet emitted all their initial outputs.
    starting_hosts: BTreeSet<usize>,
}

impl Checker for PromisesKept {
    fn name(&self) -> &'static str {
        "promises-kept"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Said { to, message: Ok(message) } if !cluster.is_controlled(host) => {
                return self.check_accepted_offer_durable(cluster, host, *to, message);
            }
            Observed::Output(Output::Reply { id, result: Ok(()) }) => {
                return self.check_acknowledged_record_durable(cluster, host, id.0);
            }
            Observed::Started => drop(self.starting_hosts.insert(host)),
            Observed::Settled if self.starting_hosts.remove(&host) => {
                return self.check_records_survived_restart(cluster, host);
            }
            _ => {}
        }
        Ok(())
    }
}

impl PromisesKept {
    fn check_acknowledged_record_durable(
        &mut self,
        cluster: &Cluster,
        host: usize,
        command: u64,
    ) -> Result<(), String> {
        let submitted = cluster.hosts[host].submission(command);
        let Some(record) = submitted.and_then(|bytes| cluster.read(bytes)) else { return Ok(()) };
        if record.id().kind == RecordKind::JOB {
            // Jobs are stored by their coordinators instead.
            return Ok(());
        }
        if !cluster.is_durable(host, &record) {
            return Err(format!("{record:?} was acknowledged, but is not durable"));
        }
        let newest =
            self.acknowledged_records_by_host.entry(host).or_default().entry(wire::encode(record.id()));
        let newest = newest.or_insert_with(|| record_precedence(&record));
        *newest = record_precedence(&record).max(*newest);
        Ok(())
    }

    fn check_accepted_offer_durable(
        &mut self,
        cluster: &Cluster,
        host: usize,
        to: NodeId,
        message: &Datagram,
    ) -> Result<(), String> {
        match message {
            Datagram::Offer(offer) => {
                let slot = (offer.workload.as_str().to_owned(), offer.slot);
                self.slots_by_offer.entry((cluster.hosts[host].id, to, offer.id)).or_default().insert(slot);
            }
            Datagram::Answer(response) if response.verdict == Verdict::Fits => {
                let is_malicious = cluster.host_of(&to).is_none_or(|placer| cluster.is_controlled(placer));
                let offer = (to, cluster.hosts[host].id, response.id);
                let Some(slots) = self.slots_by_offer.get(&offer).filter(|_| !is_malicious) else {
                    return Ok(());
                };
                let claims = |(name, slot): &WorkloadSlot| {
                    cluster.durable_claim(host, name).is_some_and(|claim| claim.at(*slot).is_some())
                };
                if !slots.iter().any(claims) {
                    return Err(format!(
                        "the node accepted an offer of {slots:?}, but its claim is not durable"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a restarted node has the records that it acknowledged in earlier incarnations.
    fn check_records_survived_restart(&mut self, cluster: &Cluster, host: usize) -> Result<(), String> {
        let Some(all) = self.acknowledged_records_by_host.get_mut(&host) else { return Ok(()) };
        let disk = &cluster.hosts[host].disk;
        if disk.is_blank() || disk.is_rolled_back() {
            // The disk itself was lost, so losing records stored only there is expected.
            all.clear();
            return Ok(());
        }
        let in_memory: BTreeSet<Hash> =
            cluster.hosts[host].node.iter().flat_map(|node| node.digests()).collect();
        let authority = cluster.authority_on_host(host, RecordScope::DurableAndPending);
        for (key, (hlc, digest)) in all {
            let held = cluster.hosts[host].disk.record(key).and_then(|bytes| cluster.read(bytes));
            let Some(held) = held else {
                return Err(format!(
                    "an acknowledged record with timestamp {} is missing from the disk",
                    hlc.wall.0
                ));
            };
            let revoked = authority.as_ref().is_some_and(|a| a.is_revoked(&held.id().author));
            if record_precedence(&held) < (*hlc, *digest) || !(revoked || in_memory.contains(&held.digest()))
            {
                return Err(format!(
                    "{held:?} or a newer version was acknowledged, but the node does not have it after \
                     restarting"
                ));
            }
        }
        Ok(())
    }
}
