//! Checks that a host starts only replicas that may run on it, based on its records at that time and on its
//! running instances:
//!
//! - its claim on the slot is durable;
//! - an operator has requested that slot and that exact release;
//! - the host has the required labels;
//! - the publisher is authorized and not revoked;
//! - all running instances fit within the host's capacity. An instance that replaces another in the same slot
//!   is not counted twice. If a new revision needs more resources, the slot counts with the resources it
//!   needed when the host accepted it;
//! - a host accepts no slot if it is cordoned, holds a workload that must be kept apart, or already holds the
//!   maximum number of replicas per node.

use super::knowledge::RecordScope;
use super::rollouts;
use super::yielding::HostView;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::WorkloadSpec;
use orbweave_core::claim::Claim;
use orbweave_core::cordon::Service;
use orbweave_core::interface::Output;
use orbweave_core::io::{Start, Write};
use orbweave_model::{InstanceId, NodeId, Resources, WorkloadName};
use orbweave_scheduler::policy::OVER_NODES;
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::RecordKind;
use orbweave_trust::{Release, RollbackGuard};
use std::collections::{BTreeMap, BTreeSet};

/// Checks that a host starts only replicas that may run on it. See the [module](self).
#[derive(Debug, Default)]
pub struct Placement {
    /// Instance starts that have not been checked yet. They are checked once the node has emitted all its
    /// outputs.
    unchecked_instance_starts: Vec<Start>,
    /// Workloads in which the host is claiming new slots, each with the number of slots that the host already
    /// holds. They are checked once the node has emitted all its outputs.
    workloads_being_claimed: Vec<(String, u32)>,
    /// The resources that each running instance uses, by host index and instance id.
    resources_by_instance: BTreeMap<(usize, InstanceId), Resources>,
    /// The resources that each slot needed when its host accepted the slot. They are kept because a slot is
    /// not evicted when its needs grow; it restarts on the same host. The map is keyed by node id instead of
    /// host index, so a cloned host shares the entries of its original.
    admitted_resources_by_slot: BTreeMap<(NodeId, String, u32), Resources>,
    /// Slots that were claimed in the same batch of writes as their workload's first record, which was therefore
    /// not on the disk yet. Their resources are looked up once the node has emitted all its outputs.
    slots_of_unwritten_workloads: Vec<(NodeId, String, u32)>,
}

impl Checker for Placement {
    fn name(&self) -> &'static str {
        "placement"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Start(start)) => {
                self.unchecked_instance_starts.push(Start::clone(start))
            }
            Observed::Output(Output::Stop { instance }) => {
                self.resources_by_instance.remove(&(host, *instance));
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                self.record_claims(cluster, host, writes);
                if !cluster.is_controlled(host) {
                    self.workloads_being_claimed.extend(workloads_with_new_slots(cluster, host, writes));
                }
            }
            Observed::Killed => self.resources_by_instance.retain(|(i, _), _| *i != host),
            Observed::Settled
                if !(self.unchecked_instance_starts.is_empty()
                    && self.slots_of_unwritten_workloads.is_empty()
                    && self.workloads_being_claimed.is_empty()) =>
            {
                for slot in std::mem::take(&mut self.slots_of_unwritten_workloads) {
                    let need = min_requested_resources(cluster, host, &slot.1);
                    self.admitted_resources_by_slot.extend(need.map(|need| (slot, need)));
                }
                for (name, held_count) in std::mem::take(&mut self.workloads_being_claimed) {
                    let refusal = |record_set| rejection_reason(cluster, host, record_set, &name, held_count);
                    if let (Some(why), Some(_)) =
                        (refusal(RecordScope::DurableAndPending), refusal(RecordScope::Durable))
                    {
                        return Err(format!("the host claimed a slot of {name}, but {why}"));
                    }
                }
                for start in std::mem::take(&mut self.unchecked_instance_starts) {
                    if !cluster.is_controlled(host) {
                        self.check_instance_start(cluster, host, &start).map_err(|why| {
                            format!("{}/{} was started, but {why}", start.workload, start.slot)
                        })?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Placement {
    fn record_claims(&mut self, cluster: &Cluster, host: usize, writes: &[Write]) {
        for write in writes {
            if let Write::PutRecord { value, .. } = write
                && let Some(record) = cluster.read(value)
                && record.id().kind == RecordKind::CLAIM
                && cluster.is_author(host, &record)
                && let Ok(claim) = Claim::decode(record.body())
            {
                let id = cluster.hosts[host].id;
                let key = (id, record.id().key.clone());
                // A restored backup or a duplicate identity may bring a slot back with its original
                // resources.
                let is_kept = cluster.hosts[host].backup.is_some()
                    || cluster.hosts[host].disk.is_rolled_back()
                    || cluster.has_running_duplicate(host);
                self.admitted_resources_by_slot.retain(|(holder, workload, slot), _| {
                    is_kept
                        || (*holder, workload.as_str()) != (id, key.1.as_str())
                        || claim.at(*slot).is_some()
                });
                let slots = claim.ranges.iter().flat_map(|range| range.slots.start..range.slots.end);
                for slot in slots.map(|slot| (id, key.1.clone(), slot)) {
                    if self.admitted_resources_by_slot.contains_key(&slot) {
                        continue;
                    }
                    match min_requested_resources(cluster, host, &key.1) {
                        Some(need) => drop(self.admitted_resources_by_slot.insert(slot, need)),
                        None => self.slots_of_unwritten_workloads.push(slot),
                    }
                }
            }
        }
    }

    fn check_instance_start(&mut self, cluster: &Cluster, host: usize, start: &Start) -> Result<(), String> {
        let (name, slot) = (start.workload.as_str(), start.slot);
        if cluster.durable_claim(host, name).is_none_or(|claim| claim.at(slot).is_none()) {
            return Err("the host has no durable claim on the slot".into());
        }
        let wanted = self.spec_permitting_start(cluster, host, start, RecordScope::DurableAndPending);
        let spec = wanted.or_else(|why| {
            self.spec_permitting_start(cluster, host, start, RecordScope::Durable).or(Err(why))
        })?;
        let need = instance_resources(&spec, start);
        let admitted = self
            .admitted_resources_by_slot
            .entry((cluster.hosts[host].id, name.to_owned(), slot))
            .or_insert(need);
        // The host may accept other slots for the resources that a smaller revision frees.
        *admitted = min_per_resource(&need, admitted);
        self.resources_by_instance.insert((host, start.instance), *admitted);
        self.check_capacity(cluster, host, &start.workload, slot, start.instance)
    }

    /// Returns the workload's specification if it permits `start`: the specification requests this slot and
    /// release, and the release may run on this host.
    fn spec_permitting_start(
        &self,
        cluster: &Cluster,
        host: usize,
        start: &Start,
        record_set: RecordScope,
    ) -> Result<WorkloadSpec, String> {
        let (name, slot) = (start.workload.as_str(), start.slot);
        let authority =
            cluster.authority_on_host(host, record_set).ok_or("cannot read the genesis document")?;
        let spec = cluster
            .effective_spec_on_host(host, record_set, name, &authority)
            .ok_or("no operator requested the workload")?;
        if spec.deleted || slot >= spec.replicas {
            return Err(format!(
                "the slot is not in the specification (replicas: {}, deleted: {})",
                spec.replicas, spec.deleted
            ));
        }
        let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let releases = [Some(&spec.release), previous.map(|previous| &previous.release)];
        if !releases.into_iter().flatten().any(|release| start.release.bytes() == release) {
            return Err("the specification requests a different release".into());
        }
        if let Some(unmet) = spec.requires.first_unmet(&cluster.hosts[host].options.labels) {
            return Err(format!("the labels of this host do not satisfy `{unmet}`"));
        }
        let (now, bytes) = (cluster.corrected_wall_time(host), start.release.bytes());
        Release::verify_for_resume(bytes, &authority, &RollbackGuard::new(), now, &*cluster.signature_cache)
            .map_err(|why| why.to_string())?;
        Ok(spec)
    }

    /// Checks that all running slots fit within the host's capacity, unless `instance` replaces another
    /// instance in its slot.
    fn check_capacity(
        &self,
        cluster: &Cluster,
        host: usize,
        workload: &WorkloadName,
        slot: u32,
        instance: InstanceId,
    ) -> Result<(), String> {
        let HostLoad { capacity, running_instances: running } = HostLoad::new(cluster, host);
        let same = |(id, other, n): &(InstanceId, &WorkloadName, u32)| {
            *id != instance && *other == workload && *n == slot
        };
        if running.iter().any(same) {
            return Ok(());
        }
        let (mut seen, mut used) = (BTreeSet::new(), Resources::default());
        for (id, workload, slot) in running.iter().rev() {
            if seen.insert((*workload, *slot))
                && let Some(need) = self.resources_by_instance.get(&(host, *id))
            {
                used = used.plus(need);
            }
        }
        if capacity.fits(&used) {
            Ok(())
        } else {
            Err(format!(
                "the resources of the running instances, {used:?}, do not fit into the host's capacity, \
             {capacity:?}"
            ))
        }
    }
}

/// Returns the resources that an instance needs, according to the revision it was started from. If the
/// current and the previous revision differ only in resources, the instance could belong to either, so the
/// smaller values apply.
fn instance_resources(spec: &WorkloadSpec, start: &Start) -> Resources {
    let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
    let need = match (previous, rollouts::is_new_revision(spec, start)) {
        (Some(previous), Some(false)) => previous.need,
        (Some(previous), None) => min_per_resource(&spec.need, &previous.need),
        _ => spec.need,
    };
    Resources { instances: need.instances.max(1), ..need }
}

/// Returns the smallest resource requirements of a replica among the workload's revisions that a host may
/// have seen. Several revisions are considered because the requested revision can change between accepting a
/// replica and starting it.
fn min_requested_resources(cluster: &Cluster, host: usize, name: &str) -> Option<Resources> {
    let authority = cluster.authority_on_host(host, RecordScope::DurableAndPending)?;
    let specs = [RecordScope::DurableAndPending, RecordScope::Durable]
        .map(|record_set| cluster.effective_spec_on_host(host, record_set, name, &authority));
    let needs = specs.iter().flatten().flat_map(|spec| {
        let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        [Some(spec.need), previous.map(|previous| previous.need)].into_iter().flatten()
    });
    needs.reduce(|one, other| min_per_resource(&one, &other))
}

fn min_per_resource(one: &Resources, other: &Resources) -> Resources {
    Resources {
        cpu_milli: one.cpu_milli.min(other.cpu_milli),
        memory_bytes: one.memory_bytes.min(other.memory_bytes),
        instances: one.instances.min(other.instances),
        accelerator_milli: one.accelerator_milli.min(other.accelerator_milli),
        power_milliwatt: one.power_milliwatt.min(other.power_milliwatt),
    }
}

/// Returns the workloads in which `writes` claim new slots, each with the number of slots that the host
/// already holds. Slots released by the same record are not counted.
fn workloads_with_new_slots(cluster: &Cluster, host: usize, writes: &[Write]) -> Vec<(String, u32)> {
    let mut claimed = Vec::new();
    let mut last: BTreeMap<String, Claim> = BTreeMap::new();
    for write in writes {
        if let Write::PutRecord { value, .. } = write
            && let Some(record) = cluster.read(value)
            && record.id().kind == RecordKind::CLAIM
            && cluster.is_author(host, &record)
            && let Ok(claim) = Claim::decode(record.body())
        {
            let name = record.id().key.clone();
            let before = last.insert(name.clone(), claim.clone());
            let before = before.or_else(|| cluster.latest_own_claim(host, &name)).unwrap_or_default();
            let mut slots = claim.ranges.iter().flat_map(|range| range.slots.start..range.slots.end);
            if slots.any(|slot| before.at(slot).is_none()) {
                let held = before.ranges.iter().filter(|range| range.phase != Phase::Draining);
                let held = held.flat_map(|range| range.slots.start..range.slots.end);
                claimed.push((name, held.filter(|slot| claim.at(*slot).is_some()).count() as u32));
            }
        }
    }
    claimed
}

/// Returns the reason why a host may not accept another slot of a workload, if any: it is cordoned, holds a
/// workload that must be kept apart, or holds the maximum number of replicas per node.
fn rejection_reason(
    cluster: &Cluster,
    host: usize,
    record_set: RecordScope,
    name: &str,
    held_count: u32,
) -> Option<String> {
    let authority = cluster.authority_on_host(host, record_set)?;
    let me = cluster.hosts[host].id;
    if cluster.cordon_state_on_host(host, record_set, me, &authority) != Service::Open {
        return Some("the host is cordoned".into());
    }
    let spec = cluster.effective_spec_on_host(host, record_set, name, &authority)?;
    let view = HostView { cluster, host_index: host, record_scope: record_set, authority: &authority };
    if let Some(other) = view.conflicting_workload(name, me, &spec) {
        return Some(format!("the host holds {other}, which must be kept apart from the claimed workload"));
    }
    let on_a_node = spec.policy().spread.iter().filter(|spread| spread.over == OVER_NODES);
    let max = on_a_node.filter_map(|spread| spread.at_most).min()?;
    (held_count >= max)
        .then(|| format!("the host already holds {held_count} replicas, and the limit per node is {max}"))
}

/// A host's capacity and the slots that its executor runs.
struct HostLoad<'a> {
    capacity: Resources,
    running_instances: Vec<(InstanceId, &'a WorkloadName, u32)>,
}

impl<'a> HostLoad<'a> {
    fn new(cluster: &'a Cluster, host: usize) -> Self {
        let host = &cluster.hosts[host];
        let running = host.instances.iter().map(|(id, i)| (*id, &i.workload, i.slot)).collect();
        Self { capacity: host.options.capacity, running_instances: running }
    }
}
