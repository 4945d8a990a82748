//! Conditions that must hold once the mesh has converged. Each function returns an error that describes the
//! unmet condition. Each island (an independent mesh within the run) is checked separately.

use super::liveness::{agreed_holders, check_instances_match_holders};
use crate::cluster::Cluster;
use crate::host::Host;
use orbweave_core::Node;
use orbweave_core::node_info::{Life, NodeInfo};
use orbweave_core::zone::ZoneState;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind, Scope};
use std::collections::{BTreeMap, BTreeSet};

/// Checks that every running node has the same records as the rest of its zone, and the same mesh-wide
/// records as all other nodes.
///
/// Two versions of a node's record with the same content count as equal. Each node refreshes its record every
/// fifteen minutes and the refresh takes minutes to spread, so among 20 nodes one is always in transit.
pub fn converged(cluster: &Cluster) -> Result<(), String> {
    (0..cluster.islands()).try_for_each(|island| check_island_converged(cluster, island))
}

fn check_island_converged(cluster: &Cluster, island: usize) -> Result<(), String> {
    let mut first: Option<(&Host, &Node)> = None;
    for zone in cluster.zones_in(island) {
        let mut up = cluster.on_land_of(island, zone).filter_map(|(_, host)| Some((host, host.up()?)));
        let Some(one) = up.next() else { continue };
        up.try_for_each(|other| check_same_records(one, other, |_| true))?;
        let (host, node) = *first.get_or_insert(one);
        check_same_records((host, node), one, |record| record.id().kind.scope() == Scope::Mesh)?;
    }
    Ok(())
}

/// Checks that two nodes have the same records, among those that match `include`.
fn check_same_records(
    (host, node): (&Host, &Node),
    (other_host, other): (&Host, &Node),
    include: impl Fn(&&Record) -> bool,
) -> Result<(), String> {
    let (count, others) = (node.records().filter(&include).count(), other.records().filter(&include).count());
    let pairs = || node.records().filter(&include).zip(other.records().filter(&include));
    if count == others && pairs().all(|(a, b)| are_records_equivalent(a, b)) {
        return Ok(());
    }
    let (only_a, only_b) =
        (first_missing_record(node, other, &include), first_missing_record(other, node, &include));
    Err(format!(
        "{} has {count} records and {} has {others}, and their records differ: only the first node has \
         {only_a:?}, only the second node has {only_b:?}",
        host.name, other_host.name
    ))
}

/// Returns whether two records are equal, ignoring a node's refresh time and network coordinates.
fn are_records_equivalent(a: &Record, b: &Record) -> bool {
    a.digest() == b.digest()
        || a.id() == b.id()
            && match a.id().kind {
                RecordKind::NODE => {
                    let read = |record: &Record| NodeInfo::decode(record.body()).ok();
                    Life::decode(a.body()) == Life::decode(b.body())
                        && read(a).zip(read(b)).is_some_and(|(a, b)| a.differs_in_place_alone(&b))
                }
                RecordKind::SUMMARY => a.body() == b.body(),
                _ => false,
            }
}

/// Returns the first record of `node` for which `other` has no equivalent.
fn first_missing_record<'a>(
    node: &'a Node,
    other: &Node,
    include: impl Fn(&&Record) -> bool,
) -> Option<&'a Record> {
    let known: BTreeMap<&RecordId, &Record> = other.records().map(|record| (record.id(), record)).collect();
    node.records()
        .filter(include)
        .find(|record| known.get(record.id()).is_none_or(|held| !are_records_equivalent(record, held)))
}

/// Checks that every running node sees exactly the running hosts of its zone as alive.
pub fn members_agree(cluster: &Cluster) -> Result<(), String> {
    (0..cluster.islands()).try_for_each(|island| check_island_members_agree(cluster, island))
}

fn check_island_members_agree(cluster: &Cluster, island: usize) -> Result<(), String> {
    for (_, host) in cluster.on_land_in(island) {
        let Some(node) = host.up() else { continue };
        let is_of_zone = |i: usize| {
            cluster.island_by_host[i] == island && cluster.hosts[i].options.zone == host.options.zone
        };
        // A clone is not a separate member.
        let members =
            cluster.hosts_by_island[island].iter().filter(|i| is_of_zone(**i) && !cluster.is_clone(**i));
        let members = members.map(|i| &cluster.hosts[*i]);
        for other in members.filter(|other| !other.is_scheduled()) {
            if node.sees_alive(other.id) != other.is_up() {
                let seen = node.member_state(other.id);
                return Err(format!("{} sees {} as {seen:?}", host.name, other.name));
            }
        }
        let is_foreign_and_alive =
            |id: &NodeId| cluster.host_of(id).is_none_or(|i| !is_of_zone(i)) && node.sees_alive(*id);
        if let Some(id) = node.known().find(is_foreign_and_alive) {
            return Err(format!(
                "{} sees {} as alive, although that node is not in its zone",
                host.name,
                id.short()
            ));
        }
    }
    check_island_zones_agree(cluster, island)
}

/// Checks that every node sees each zone with a running host as alive, and that all nodes in a zone follow
/// the same leader.
fn check_island_zones_agree(cluster: &Cluster, island: usize) -> Result<(), String> {
    let alive: BTreeSet<&str> = cluster
        .zones_in(island)
        .into_iter()
        .filter(|zone| cluster.on_land_of(island, zone).next().is_some())
        .collect();
    if alive.len() < 2 {
        return Ok(());
    }
    for zone in &alive {
        let mut leader = None;
        for (_, host) in cluster.on_land_of(island, zone) {
            let Some(node) = host.up() else { continue };
            let sees: BTreeSet<String> = node
                .zones()
                .into_iter()
                .filter(|zone| zone.state == ZoneState::Alive && zone.leaders.len() == 1)
                .map(|zone| zone.name)
                .collect();
            if let Some(missed) = alive.iter().find(|zone| !sees.contains(**zone)) {
                return Err(format!("{} sees no leader, or several leaders, for zone {missed}", host.name));
            }
            if *leader.get_or_insert(node.followed_leader()) != node.followed_leader() {
                return Err(format!("{} follows a different leader than other nodes in its zone", host.name));
            }
        }
    }
    Ok(())
}

/// Checks that all running nodes see the same single running holder for each slot of a workload, and that the
/// hosts run exactly these slots. Only islands (independent meshes) in which some node has the workload are
/// checked.
pub fn placed(cluster: &Cluster, workload: &str, replicas: u32) -> Result<(), String> {
    let name: WorkloadName = workload.parse().map_err(|e| format!("{e}"))?;
    let concerned = |island: &usize| {
        cluster.up_in(*island).any(|(_, host)| {
            host.up().is_some_and(|node| node.wants(&name))
                || host.instances.values().any(|instance| instance.workload == name)
        })
    };
    let islands: Vec<usize> = (0..cluster.islands()).filter(concerned).collect();
    if islands.is_empty() && replicas > 0 {
        return Err("no node has the workload".into());
    }
    islands.into_iter().try_for_each(|island| check_all_slots_placed(cluster, island, &name, replicas))
}

fn check_all_slots_placed(
    cluster: &Cluster,
    island: usize,
    name: &WorkloadName,
    replicas: u32,
) -> Result<(), String> {
    for (_, host) in cluster.on_land_in(island) {
        let Some(node) = host.up() else { continue };
        let slots = node.slots(name);
        if let Some(vacant) = slots.iter().find(|report| report.holding.is_none() && report.zone.is_none()) {
            return Err(format!("{} sees slot {} vacant", host.name, vacant.slot));
        }
        if slots.len() != replicas as usize {
            return Err(format!("{} sees {} slots, expected {replicas}", host.name, slots.len()));
        }
    }
    let zones = cluster.zones_in(island);
    let agreed = agreed_holders(cluster, island, &zones, name)?;
    if agreed.len() != replicas as usize {
        return Err(format!("{} slots have a holder, expected {replicas}", agreed.len()));
    }
    check_instances_match_holders(cluster, island, &zones, name, &agreed)
}

/// Checks that no instance of the workload runs and that no node claims any of its slots.
pub fn gone(cluster: &Cluster, workload: &str) -> Result<(), String> {
    let name: WorkloadName = workload.parse().map_err(|e| format!("{e}"))?;
    for (_, host) in cluster.up() {
        if host.instances.values().any(|i| i.workload == name) {
            return Err(format!("{} still runs the workload", host.name));
        }
        if host.up().is_some_and(|node| node.slots(&name).iter().any(|s| s.holding.is_some())) {
            return Err(format!("{} still sees a claim on a slot of the workload", host.name));
        }
    }
    Ok(())
}

/// Checks that all nodes agree on the membership and have the same records, and that every slot of the
/// workload runs on exactly one holder.
pub fn healthy(cluster: &Cluster, workload: &str, replicas: u32) -> Result<(), String> {
    members_agree(cluster)?;
    placed(cluster, workload, replicas)?;
    converged(cluster)
}
