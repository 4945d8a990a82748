//! Decides which zones a command covers, and describes them. A leaf is queried only if the user has named it, or a
//! workload that few leaves run. Otherwise its replicated status stands for it.

use super::forward::Target;
use super::hub;
use super::zone_query::{self, Topic};
use super::zones::{self, ZoneQueries};
use crate::clock::wall_now;
use crate::view::zone_reports::{Leaves, apply_newer_cordon, stored_reports};
use futures::future::join_all;
use orbweave_api::finding::format_names;
use orbweave_api::types::{NodeState, ZoneContent};
use orbweave_api::zone_reports::{Coverage, QUERIED_LEAVES_MAX, ZoneReport, ZoneReports};
use orbweave_core::Node;
use orbweave_input::words::age;
use std::collections::{BTreeMap, BTreeSet};

/// Returns whether a zone that is no leaf, or is this one, is covered.
pub fn includes(coverage: &Coverage, zone: &str) -> bool {
    !matches!(coverage, Coverage::Site(site) if site != zone)
}

/// Returns the other zones from their replicated status, which a leaf gets from its hub.
async fn stored(handle: &ZoneQueries, leaves: Leaves) -> ZoneReports {
    let (of_hub, partial) = match handle.is_in_leaf().await {
        true => hub::query(handle, Topic::StoredReports(leaves.clone())).await,
        false => (None, None),
    };
    let mut zones: Vec<ZoneReport> = match of_hub {
        Some(zones) => zones,
        None => handle.actor.query_node(move |node| stored_reports(node, &leaves)).await.unwrap_or_default(),
    };
    zones.retain(|zone| zone.zone != handle.own_zone_name);
    zones.iter_mut().filter(|_| partial.is_some()).for_each(|zone| zone.in_reach = false);
    ZoneReports { partial, zones }
}

/// Returns the other zones without querying any leaf. The hubs have the details that were last fetched.
pub async fn known_zones(handle: &ZoneQueries, leaves: Leaves) -> ZoneReports {
    let mut reports = stored(handle, leaves).await;
    let contents = zones::cached_remote_zone_reports(handle).into_iter();
    let mut contents: BTreeMap<String, ZoneContent> = contents.map(|of| (of.zone.clone(), of)).collect();
    for zone in &mut reports.zones {
        if let Some(content) = contents.remove(&zone.zone).filter(|_| !zone.leaf) {
            add_details(zone, content);
        }
        zone.nodes.iter_mut().filter(|_| !zone.in_reach).for_each(|node| node.state = NodeState::Down);
    }
    let with_cordons = move |node: &Node| {
        reports
            .zones
            .iter_mut()
            .flat_map(|zone| &mut zone.nodes)
            .for_each(|view| apply_newer_cordon(node, view));
        reports
    };
    handle.actor.query_node(with_cordons).await.unwrap_or_default()
}

/// Returns the covered zones, with current details of those that may be queried.
pub async fn current_zones(handle: &ZoneQueries, coverage: &Coverage) -> ZoneReports {
    if !matches!(coverage, Coverage::Site(_)) {
        zones::refresh_zone_cache(handle).await;
    }
    let mut reports = known_zones(handle, leaves_of(coverage)).await;
    reports.zones.retain(|zone| includes(coverage, &zone.zone));
    let may_query_leaves = may_query_leaves(coverage, &reports.zones);
    let local: &BTreeSet<_> =
        &handle.actor.query_node(|node| node.known().collect()).await.unwrap_or_default();
    let is_named = matches!(coverage, Coverage::Site(_));
    let queried =
        reports.zones.iter_mut().filter(|of| of.in_reach && (is_named || (of.leaf && may_query_leaves)));
    let queries = queried.map(|zone| {
        let name = zone.zone.clone();
        async move {
            let content = zone_query::query::<ZoneContent>(handle, &name, Topic::OwnContent).await;
            // A zone of an earlier release responds only to the query that fills the cache.
            let content = match content {
                Err(_) if !zone.leaf => {
                    zones::current_remote_zone_reports(handle).await.into_iter().find(|of| of.zone == name)
                }
                content => content.ok().filter(|content| content.zone == name),
            };
            if let Some(content) = content {
                add_details(zone, zones::sanitize_report(content, local, wall_now().0));
            }
        }
    });
    join_all(queries.collect::<Vec<_>>()).await;
    reports
}

fn add_details(zone: &mut ZoneReport, content: ZoneContent) {
    (zone.detailed, zone.as_of_ms) = (true, Some(content.at_ms));
    (zone.nodes, zone.instances, zone.truncated) = (content.nodes, content.instances, content.truncated);
}

fn leaves_of(coverage: &Coverage) -> Leaves {
    match coverage {
        Coverage::Hubs => Leaves::All,
        Coverage::LeavesOf(workload) => Leaves::Running(workload.clone()),
        Coverage::Site(zone) => Leaves::Named(zone.clone()),
    }
}

fn may_query_leaves(coverage: &Coverage, zones: &[ZoneReport]) -> bool {
    *coverage != Coverage::Hubs
        && zones.iter().filter(|of| of.leaf && of.in_reach).count() <= QUERIED_LEAVES_MAX
}

/// The nodes to query in leaves, and a sentence for each group of covered sites that is left out.
#[derive(Default)]
pub struct LeafTargets {
    pub targets: Vec<Target>,
    pub omitted: Vec<String>,
    /// The names of the leaves among those sites.
    pub omitted_zones: Vec<String>,
    /// Whether further leaves may be unknown, because this node is in a leaf that reaches no hub.
    pub is_partial: bool,
}

pub async fn leaf_targets(handle: &ZoneQueries, coverage: &Coverage) -> LeafTargets {
    if *coverage == Coverage::Hubs || *coverage == Coverage::Site(handle.own_zone_name.clone()) {
        return LeafTargets::default();
    }
    let mut reports = stored(handle, leaves_of(coverage)).await;
    reports.zones.retain(|zone| match coverage {
        Coverage::LeavesOf(workload) => zone.workload(workload).is_some(),
        _ => includes(coverage, &zone.zone),
    });
    select_targets(coverage, reports, wall_now().0)
}

fn select_targets(
    coverage: &Coverage,
    ZoneReports { partial, zones }: ZoneReports,
    now_ms: u64,
) -> LeafTargets {
    let mut found = LeafTargets { is_partial: partial.is_some(), ..LeafTargets::default() };
    let (mut in_reach, absent): (Vec<_>, Vec<_>) = zones.into_iter().partition(|zone| zone.in_reach);
    let names =
        |zones: &[ZoneReport]| format_names(&zones.iter().map(|of| of.zone.clone()).collect::<Vec<_>>());
    found.omitted.extend(match (partial, &absent[..], coverage) {
        (Some(partial), ..) => Some(format!("other sites are omitted: {}", partial.reason)),
        (None, [], Coverage::Site(zone)) if in_reach.is_empty() => Some(format!("no site is called {zone}")),
        (None, [], _) => None,
        (None, [ZoneReport { zone, as_of_ms: Some(at), .. }], _) => {
            Some(format!("{zone} is omitted: its last contact was {} ago", age(now_ms.saturating_sub(*at))))
        }
        (None, absent, _) => Some(format!("sites that are out of reach are omitted: {}", names(absent))),
    });
    in_reach.retain(|zone| zone.leaf);
    found.omitted_zones.extend(absent.into_iter().filter(|zone| zone.leaf).map(|zone| zone.zone));
    if !may_query_leaves(coverage, &in_reach) {
        let count = in_reach.len();
        found
            .omitted
            .push(format!("{count} leaves are omitted to spare their uplinks: select one with --site"));
        found.omitted_zones.extend(in_reach.into_iter().map(|zone| zone.zone));
        return found;
    }
    for ZoneReport { zone, nodes, .. } in in_reach {
        let alive = nodes.into_iter().filter(|node| node.state == NodeState::Alive);
        let targets =
            alive.map(|node| Target { node: node.id, name: node.name, remote_zone: Some(zone.clone()) });
        found.targets.extend(targets);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::{NodeId, Resources};

    fn leaves(count: u8) -> ZoneReports {
        let leaf = |index: u8| {
            let (zone, resources) = (format!("ship-{index}"), Resources::default());
            let node = serde_json::json!({
                "id": NodeId([index; 32]), "name": zone, "state": "Alive", "labels": {}, "addresses": [],
                "capacity": resources, "free": resources, "generation": 0,
            });
            let nodes = vec![serde_json::from_value(node).unwrap()];
            ZoneReport {
                zone,
                leaf: true,
                in_reach: index > 0,
                as_of_ms: Some(0),
                nodes,
                ..ZoneReport::default()
            }
        };
        ZoneReports { partial: None, zones: (0..count).map(leaf).collect() }
    }

    #[test]
    fn a_workload_wakes_few_leaves_or_none_and_the_others_are_named() {
        let coverage = Coverage::LeavesOf("till".parse().unwrap());
        let few = select_targets(&coverage, leaves(17), 60_000);
        assert_eq!(few.targets.len(), QUERIED_LEAVES_MAX);
        assert!(few.omitted.concat().starts_with("ship-0 is omitted: its last contact was "));
        let many = select_targets(&coverage, leaves(18), 60_000);
        assert!(many.targets.is_empty() && many.omitted[1].starts_with("17 leaves are omitted"));
    }
}
