//! Checks that no leader assigns a slot to its zone while its records show that another zone holds the slot.
//!
//! The check uses the zone assignments on the leader's disk, from the leaders that it recognizes. A leader
//! may inherit its predecessor's slots unchanged, and may adopt a slot that runs in its zone if no other zone
//! holds it. Records from an incarnation that its disk has lost, which peers send back to it, do not count as
//! taking slots. Two processes with one key are not checked: their records replace each other, so no disk
//! shows which of them took a slot.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::allotment::Allotment;
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_state::record::RecordKind;

/// Checks that no zone leader assigns a slot to its own zone while another zone holds the slot. See the
/// [module](self).
#[derive(Debug, Default)]
pub struct Allotments {
    /// Slots that a zone leader has just assigned to its zone. They are checked once the node has emitted all
    /// its outputs.
    newly_assigned_slots: Vec<(String, u32)>,
}

impl Checker for Allotments {
    fn name(&self) -> &'static str {
        "allotments"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Persist { writes, .. })
                if !cluster.is_controlled(host) && !cluster.has_running_duplicate(host) =>
            {
                self.record_new_slots(cluster, host, writes);
                Ok(())
            }
            Observed::Settled => self.newly_assigned_slots.drain(..).try_for_each(|(name, slot)| {
                // For a workload that runs on every node, each zone has its own slots.
                let on_each_node = |known| {
                    let authority = cluster.authority_on_host(host, known);
                    let spec = authority.and_then(|a| cluster.effective_spec_on_host(host, known, &name, &a));
                    spec.is_some_and(|spec| spec.is_on_each_node())
                };
                if on_each_node(RecordScope::DurableAndPending) || on_each_node(RecordScope::Durable) {
                    return Ok(());
                }
                let holds = |known| {
                    let elsewhere = cluster.remote_assignments_on_host(host, known, &name).into_iter();
                    elsewhere.filter(|(_, a)| a.keeps(slot)).map(|(leader, _)| leader).collect::<Vec<_>>()
                };
                let latest_holders = holds(RecordScope::DurableAndPending);
                match holds(RecordScope::Durable).into_iter().find(|leader| latest_holders.contains(leader)) {
                    None => Ok(()),
                    Some(leader) => {
                        let leader =
                            cluster.host_of(&leader).map_or("an unknown node", |i| &cluster.hosts[i].name);
                        Err(format!(
                            "the leader assigned {name}/{slot} to its own zone, but that is a slot that \
                             {leader} holds for another zone"
                        ))
                    }
                }
            }),
            _ => Ok(()),
        }
    }
}

impl Allotments {
    fn record_new_slots(&mut self, cluster: &Cluster, host: usize, writes: &[Write]) {
        let is_known = |key: &[u8], value: &[u8]| {
            let mut others = cluster.hosts.iter().enumerate().filter(|(i, _)| *i != host);
            others.any(|(_, other)| other.disk.newest(key) == Some(value))
        };
        let assignments = || {
            writes.iter().filter_map(|write| {
                let Write::PutRecord { key, value } = write else { return None };
                let record =
                    cluster.read(value).filter(|record| record.id().kind == RecordKind::ALLOTMENT)?;
                let allotment = Allotment::decode(record.body()).ok()?;
                Some((key, value, record, allotment))
            })
        };
        for (key, value, record, allotment) in assignments() {
            if !cluster.is_author(host, &record) || is_known(key, value) {
                continue;
            }
            let name = &record.id().key;
            // The zone's earlier assignments, from any of its leaders. A predecessor's can arrive in the same input
            // that makes this node take them over, and is then among these writes.
            let mut before = cluster.claims_assigned_to_zone(host, &allotment.zone, name);
            before.extend(assignments().filter_map(|(_, _, other, theirs)| {
                let is_related = other.id().key == *name && theirs.zone == allotment.zone;
                (is_related && !cluster.is_author(host, &other)).then_some(theirs.claim)
            }));
            let slots = allotment.claim.ranges.iter().flat_map(|range| range.slots.start..range.slots.end);
            let taken = slots.filter(|slot| before.iter().all(|claim| claim.at(*slot).is_none()));
            self.newly_assigned_slots.extend(taken.map(|slot| (name.clone(), slot)));
        }
    }
}
