//! The state that a healed mesh must converge to. It is polled until reached, and required at the end of a
//! run.

use super::knowledge::RecordScope;
use super::settled::{converged, members_agree};
use super::yielding::HostView;
use crate::cluster::Cluster;
use crate::hooks::Checker;
use crate::host::Host;
use orbweave_core::WorkloadSpec;
use orbweave_core::cordon::Service;
use orbweave_core::report::SlotReport;
use orbweave_model::{NodeId, Resources, WorkloadName};
use orbweave_scheduler::policy::OVER_NODES;
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_trust::{Authority, Release, RollbackGuard};
use std::collections::{BTreeMap, BTreeSet};

/// A checker that requires the mesh to have fully converged (see [`whole`]) at the end of a run.
#[derive(Debug)]
pub struct Liveness;

impl Checker for Liveness {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn observe(&mut self, _: &Cluster, _: usize, _: &crate::hooks::Observed<'_>) -> Result<(), String> {
        Ok(())
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        whole(cluster)
    }
}

/// Checks that the mesh has fully converged: members agree, records are equal, and for each workload:
///
/// - every slot has one running holder, the same in all views. A slot may be vacant or misplaced only if no
///   live node would admit it: no node has the labels and capacity within the placement rules, the release is
///   not accepted, or no node has the component;
/// - executors run exactly these slots;
/// - exclusive work can reach its data.
pub fn whole(cluster: &Cluster) -> Result<(), String> {
    members_agree(cluster)?;
    converged(cluster)?;
    cluster.check_exclusive_data_reachable()?;
    cluster.check_stores_reachable()?;
    (0..cluster.islands()).try_for_each(|island| check_island_converged(cluster, island))
}

fn check_island_converged(cluster: &Cluster, island: usize) -> Result<(), String> {
    let Some((first, _)) = cluster.on_land_in(island).next() else { return Ok(()) };
    let Some(node) = cluster.hosts[first].up() else { return Ok(()) };
    let mut names: BTreeSet<WorkloadName> = node.workloads().into_iter().map(|w| w.name).collect();
    let instances = cluster.up_in(island).flat_map(|(_, host)| host.instances.values());
    names.extend(instances.map(|instance| instance.workload.clone()));
    let Some(authority) = cluster.authority_on_host(first, RecordScope::DurableAndPending) else {
        return Ok(());
    };
    for name in names {
        let spec =
            cluster.effective_spec_on_host(first, RecordScope::DurableAndPending, name.as_str(), &authority);
        let all = cluster.zones_in(island);
        if spec.as_ref().is_some_and(|spec| spec.is_on_each_node()) {
            // Each zone has slots of its own.
            for zone in all {
                let Some((first, _)) = cluster.on_land_of(island, zone).next() else { continue };
                check_workload_converged(
                    cluster,
                    island,
                    first,
                    &BTreeSet::from([zone]),
                    &name,
                    spec.as_ref(),
                    &authority,
                )?;
            }
        } else {
            check_workload_converged(cluster, island, first, &all, &name, spec.as_ref(), &authority)?;
        }
    }
    Ok(())
}

/// Checks that one workload has converged across `zones`, which share its slots.
fn check_workload_converged(
    cluster: &Cluster,
    island: usize,
    first: usize,
    zones: &BTreeSet<&str>,
    name: &WorkloadName,
    spec: Option<&WorkloadSpec>,
    authority: &Authority,
) -> Result<(), String> {
    let wanted = spec.filter(|spec| !spec.deleted).map_or(0, |spec| spec.replicas);
    let holders = agreed_holders(cluster, island, zones, name)?;
    if let Some((slot, _)) = holders.range(wanted..).next() {
        return Err(format!("{name}/{slot} is held, but the workload has only {wanted} slots"));
    }
    check_instances_match_holders(cluster, island, zones, name, &holders)?;
    let Some(spec) = spec else { return Ok(()) };
    check_rollout_complete(cluster, first, name, spec, &holders)?;
    check_running_revisions(cluster, island, name, spec)?;
    // Placement rules between replicas are enforced per zone, using the records of that zone's nodes.
    let zones: Vec<ZoneSlots<'_>> =
        zones.iter().filter_map(|zone| ZoneSlots::new(cluster, island, zone, &holders)).collect();
    let misplaced = |slot: &u32| match holders.get(slot) {
        None => true,
        Some(holder) => {
            let part = zones.iter().find(|part| part.holders_by_slot.contains_key(slot));
            part.is_some_and(|part| {
                part.host_view(authority).should_yield(name.as_str(), *slot, *holder, spec)
            })
        }
    };
    let now = cluster.corrected_wall_time(first);
    let guard = RollbackGuard::new();
    let release =
        Release::verify_for_resume(&spec.release, authority, &guard, now, &*cluster.signature_cache);
    let component = release.ok().map(|release| release.statement().blake3);
    let somewhere = |hash| cluster.up_in(island).any(|(_, host)| host.stored_blobs.contains(&hash));
    if !component.is_some_and(somewhere) {
        return Ok(());
    }
    for slot in (0..wanted).filter(misplaced) {
        let admits = |part: &ZoneSlots<'_>| {
            let view = part.host_view(authority);
            let hosts = cluster.on_land_of(island, part.zone);
            let mut hosts = hosts.map(|(_, host)| host);
            let admits = |host: &&Host| {
                view.move_request(name.as_str(), host.id).is_none()
                    && would_admit_replica(&view, host, name, spec, slot, &part.holders_by_slot)
            };
            hosts.find(admits).map(|host| host.name.clone())
        };
        if let Some(host) = zones.iter().find_map(admits) {
            return Err(format!("{name}/{slot} is vacant or misplaced, although {host} would admit it"));
        }
    }
    Ok(())
}

/// The slots of a workload that one zone holds. The records of one representative host serve as the zone's
/// view of the mesh.
struct ZoneSlots<'a> {
    cluster: &'a Cluster,
    zone: &'a str,
    representative_host: usize,
    holders_by_slot: BTreeMap<u32, NodeId>,
}

impl<'a> ZoneSlots<'a> {
    fn new(
        cluster: &'a Cluster,
        island: usize,
        zone: &'a str,
        holders: &BTreeMap<u32, NodeId>,
    ) -> Option<Self> {
        let (first, _) = cluster.on_land_of(island, zone).next()?;
        let is_here =
            |id: &NodeId| cluster.host_of(id).is_some_and(|i| cluster.hosts[i].options.zone == zone);
        let holders = holders.iter().filter(|(_, id)| is_here(id)).map(|(slot, id)| (*slot, *id)).collect();
        Some(Self { cluster, zone, representative_host: first, holders_by_slot: holders })
    }

    fn host_view<'b>(&'b self, authority: &'b Authority) -> HostView<'b> {
        HostView {
            cluster: self.cluster,
            host_index: self.representative_host,
            record_scope: RecordScope::DurableAndPending,
            authority,
        }
    }
}

/// Checks that a rollout, unless reported as failed, has reached every slot whose holder has the required
/// labels and capacity. Other holders keep their current revision, and their slots count as unavailable for
/// the later ones.
fn check_rollout_complete(
    cluster: &Cluster,
    host: usize,
    name: &WorkloadName,
    spec: &WorkloadSpec,
    holders: &BTreeMap<u32, NodeId>,
) -> Result<(), String> {
    let Some(node) = cluster.hosts[host].up() else { return Ok(()) };
    let failed = node.progress(name).is_some_and(|progress| progress.failed.is_some());
    let accepted = node.workload(name).is_some_and(|workload| workload.release.is_ok());
    if spec.deleted || failed || !accepted || cluster.hosts[host].node.is_none() {
        return Ok(());
    }
    let is_outdated = |slot: &SlotReport| {
        slot.generation.is_some_and(|generation| generation != spec.generation)
            && holders.get(&slot.slot).is_some_and(|holder| {
                cluster.has_required_labels(holder, spec)
                    && has_capacity_for_update(cluster, holder, (name, slot.slot), spec)
            })
    };
    let slots = node.slots(name);
    let max_unavailable = spec.rollout.as_ref().map_or(usize::MAX, |r| r.max_unavailable.max(1) as usize);
    let is_vacant = |slot: &&SlotReport| slot.holding.is_none() && slot.zone.is_none();
    let vacant = slots.iter().filter(is_vacant).count().min(max_unavailable - 1);
    let is_stuck = |slot: &&SlotReport| {
        !is_vacant(slot) && slot.generation != Some(spec.generation) && !is_outdated(slot)
    };
    let last_reachable =
        slots.iter().filter(is_stuck).nth(max_unavailable - 1 - vacant).map(|slot| slot.slot);
    match slots.iter().find(|slot| is_outdated(slot) && last_reachable.is_none_or(|last| slot.slot < last)) {
        Some(slot) => {
            let (slot, actual) = (slot.slot, slot.generation);
            let describe = |report: &SlotReport| {
                let holder = holders.get(&report.slot).and_then(|id| cluster.host_of(id));
                format!("{:?} on {}", report.generation, holder.map_or("no node", |i| &cluster.hosts[i].name))
            };
            let all: Vec<String> = slots.iter().map(describe).collect();
            Err(format!(
                "{name}/{slot} runs generation {actual:?}, expected {}; {} sees {}",
                spec.generation,
                cluster.hosts[host].name,
                all.join(", ")
            ))
        }
        None => Ok(()),
    }
}

/// Checks that each slot reported at the desired generation actually runs the desired release and
/// environment.
fn check_running_revisions(
    cluster: &Cluster,
    island: usize,
    name: &WorkloadName,
    spec: &WorkloadSpec,
) -> Result<(), String> {
    let Ok(release) = Release::read(&spec.release, &*cluster.signature_cache) else { return Ok(()) };
    for (_, host) in cluster.up_in(island) {
        let Some(node) = host.up() else { continue };
        let wanted: BTreeSet<u32> = node
            .slots(name)
            .into_iter()
            .filter(|slot| slot.generation == Some(spec.generation))
            .filter(|slot| slot.holding.as_ref().is_some_and(|holding| holding.holder == host.id))
            .map(|slot| slot.slot)
            .collect();
        let here = host.instances.values().filter(|instance| instance.workload == *name);
        for instance in here.filter(|instance| wanted.contains(&instance.slot)) {
            let same = (instance.component, instance.sequence) == (release.blake3, release.sequence)
                && instance.env.iter().map(|(name, value)| (name, value)).eq(&spec.env);
            if !same || !instance.running {
                let slot = instance.slot;
                return Err(format!(
                    "{} reports that {name}/{slot} runs generation {}, but its executor runs {instance:?}",
                    host.name, spec.generation
                ));
            }
        }
    }
    Ok(())
}

/// Returns the holder of each slot. Fails unless all nodes in a zone see the same running holder, and no two
/// of `zones` hold the same slot.
pub(super) fn agreed_holders(
    cluster: &Cluster,
    island: usize,
    zones: &BTreeSet<&str>,
    name: &WorkloadName,
) -> Result<BTreeMap<u32, NodeId>, String> {
    let mut all = BTreeMap::new();
    for zone in zones {
        for (slot, holder) in agreed_holders_in_zone(cluster, island, zone, name)? {
            if all.insert(slot, holder).is_some() {
                return Err(format!("{name}/{slot} is held in two zones"));
            }
        }
    }
    Ok(all)
}

fn agreed_holders_in_zone(
    cluster: &Cluster,
    island: usize,
    zone: &str,
    name: &WorkloadName,
) -> Result<BTreeMap<u32, NodeId>, String> {
    let mut agreed: Option<(&str, BTreeMap<u32, NodeId>)> = None;
    for (_, host) in cluster.on_land_of(island, zone) {
        let Some(node) = host.up() else { continue };
        let mut holders: BTreeMap<u32, NodeId> = BTreeMap::new();
        for report in node.slots(name) {
            let Some(Holding { holder, phase, .. }) = report.holding else { continue };
            if phase != Phase::Running {
                return Err(format!("{} sees {name}/{} in phase {phase:?}", host.name, report.slot));
            }
            if holders.insert(report.slot, holder).is_some() {
                return Err(format!("{} sees conflicting claims on {name}/{}", host.name, report.slot));
            }
        }
        match &agreed {
            Some((other, seen)) if *seen != holders => {
                return Err(format!("{other} and {} see different holders of {name}", host.name));
            }
            _ => agreed = Some((&host.name, holders)),
        }
    }
    Ok(agreed.map(|(_, holders)| holders).unwrap_or_default())
}

/// Checks that, in `zones`, each slot of a workload runs on its holder and nowhere else, and that no slot
/// without a holder runs.
pub(super) fn check_instances_match_holders(
    cluster: &Cluster,
    island: usize,
    zones: &BTreeSet<&str>,
    name: &WorkloadName,
    holders: &BTreeMap<u32, NodeId>,
) -> Result<(), String> {
    let mut running = BTreeMap::new();
    for (_, host) in cluster.up_in(island).filter(|(_, host)| zones.contains(&*host.options.zone)) {
        for instance in host.instances.values().filter(|instance| instance.workload == *name) {
            if running.insert(instance.slot, host.id).is_some() {
                return Err(format!("{name}/{} runs twice", instance.slot));
            }
        }
    }
    let differs = |(slot, holder): &(&u32, &NodeId)| running.get(slot) != Some(holder);
    if let Some((slot, _)) = holders.iter().find(differs) {
        return Err(format!("{name}/{slot} is not running on its holder"));
    }
    match running.keys().find(|slot| !holders.contains_key(slot)) {
        Some(slot) => Err(format!("{name}/{slot} is running, but has no holder")),
        None => Ok(()),
    }
}

/// Returns whether a host has the labels and capacity for one more replica, given its running instances, and
/// is able to start it.
fn would_admit_replica(
    view: &HostView<'_>,
    host: &Host,
    name: &WorkloadName,
    spec: &WorkloadSpec,
    slot: u32,
    holders: &BTreeMap<u32, NodeId>,
) -> bool {
    let cluster = view.cluster;
    let Some(node) = host.up() else { return false };
    let previous = |spec: &WorkloadSpec| spec.rollout.as_ref().and_then(|rollout| rollout.previous.clone());
    let Some(free) = free_capacity(cluster, host, None) else { return false };
    let is_rolled_back = node.progress(name).is_some_and(|progress| {
        progress.failed.is_some() || node.workload(name).is_some_and(|workload| workload.release.is_err())
    });
    let need = previous(spec).filter(|_| is_rolled_back).map_or(spec.need, |old| old.need);
    let is_malicious = cluster.host_of(&host.id).is_some_and(|i| cluster.is_controlled(i));
    // A satellite accepts slots only during a contact.
    !host.is_scheduled()
        && cluster.cordon_state_on_host(view.host_index, view.record_scope, host.id, view.authority)
            == Service::Open
        && view.conflicting_workload(name.as_str(), host.id, spec).is_none()
        && satisfies_spread(cluster, host, spec, slot, holders)
        && !host.options.broken
        && !is_malicious
        && spec.requires.matches(&host.options.labels)
        && free.fits(&with_instance(need))
}

fn with_instance(need: Resources) -> Resources {
    Resources { instances: need.instances.max(1), ..need }
}

/// Returns the capacity that a host's slots other than `except` leave. Each uses that of the revision that it runs.
fn free_capacity(cluster: &Cluster, host: &Host, except: Option<(&WorkloadName, u32)>) -> Option<Resources> {
    let need_of = |(name, slot): &(&WorkloadName, u32)| {
        let generation = host.up()?.slots(name).into_iter().find(|report| report.slot == *slot)?.generation?;
        cluster.replica_needs.get(&(name.to_string(), generation)).copied().map(with_instance)
    };
    let slots = host.instances.values().map(|instance| (&instance.workload, instance.slot));
    let slots: BTreeSet<_> = slots.filter(|slot| Some(*slot) != except).collect();
    let used = slots.iter().try_fold(Resources::default(), |sum, slot| Some(sum.plus(&need_of(slot)?)))?;
    Some(host.options.capacity.minus(&used))
}

fn has_capacity_for_update(
    cluster: &Cluster,
    holder: &NodeId,
    slot: (&WorkloadName, u32),
    spec: &WorkloadSpec,
) -> bool {
    let free = cluster.host_of(holder).and_then(|i| free_capacity(cluster, &cluster.hosts[i], Some(slot)));
    free.is_none_or(|free| free.fits(&with_instance(spec.need)))
}

/// Returns whether one more replica on a host would satisfy the workload's spread constraints.
fn satisfies_spread(
    cluster: &Cluster,
    host: &Host,
    spec: &WorkloadSpec,
    slot: u32,
    holders: &BTreeMap<u32, NodeId>,
) -> bool {
    let domain = |over: &str, host: &Host| match over {
        OVER_NODES => Some(host.id.to_string()),
        _ => host.options.labels.get(over).map(str::to_owned),
    };
    spec.policy().spread.iter().all(|spread| {
        if spread.at_most.is_none() && spread.max_skew.is_none() {
            return true;
        }
        let Some(here) = domain(&spread.over, host) else { return false };
        let mut replicas: BTreeMap<String, u32> = BTreeMap::new();
        let near = cluster.up().filter(|(_, other)| other.options.zone == host.options.zone);
        for (_, other) in near.filter(|(_, other)| spec.requires.matches(&other.options.labels)) {
            replicas.extend(domain(&spread.over, other).map(|value| (value, 0)));
        }
        let others = holders.iter().filter(|(other, _)| **other != slot);
        for holder in others.filter_map(|(_, id)| cluster.host_of(id)) {
            if let Some(value) = domain(&spread.over, &cluster.hosts[holder]) {
                *replicas.entry(value).or_default() += 1;
            }
        }
        let there = replicas.get(&here).copied().unwrap_or(0);
        let fewest = replicas.values().min().copied().unwrap_or(0);
        spread.at_most.is_none_or(|max| there < max)
            && spread.max_skew.is_none_or(|skew| there - fewest.min(there) < skew)
    })
}
