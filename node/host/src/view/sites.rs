//! Views of sites, their workloads and mirrors.

use super::zones::zone_views;
use crate::clock::wall_now;
use orbweave_api::sites::{MirrorView, SiteView, SiteWorkloadView, Sites};
use orbweave_api::types::{ZoneState, ZoneView};
use orbweave_core::rollout::Progress;
use orbweave_core::{MirrorReport, Node, SiteReport};
use orbweave_model::WorkloadName;
use orbweave_model::uses::{SharedStoreName, SiteOf};
use std::collections::{BTreeMap, BTreeSet};

pub fn all(node: &Node) -> Sites {
    Sites { sites: site_views(node), workloads: site_workload_views(node), mirrors: mirror_views(node) }
}

pub fn site_views(node: &Node) -> Vec<SiteView> {
    let (contacts, now) = (node.last_contacts(), node.corrected(wall_now()));
    let view = |zone: ZoneView| {
        let in_reach = zone.state != ZoneState::Lost;
        let last_contact = if in_reach { Some(&now) } else { contacts.get(&zone.name) };
        let last_contact_ms = last_contact.map(|time| time.0);
        SiteView { name: zone.name, own: zone.own, in_reach, last_contact_ms, nodes: zone.members }
    };
    zone_views(node).into_iter().map(view).collect()
}

/// Returns the workloads that sites have, and those that sites in reach are about to create.
pub fn site_workload_views(node: &Node) -> Vec<SiteWorkloadView> {
    let in_reach: BTreeSet<String> =
        site_views(node).into_iter().filter(|site| site.in_reach).map(|site| site.name).collect();
    let expected = |site: &SiteOf| SiteWorkloadView {
        site: site.zone.clone(),
        in_reach: in_reach.contains(&site.zone),
        template: site.template.clone(),
        workload: site.name(),
        created: false,
        data_only: false,
        version: None,
        current: false,
        replicas: 0,
        running: 0,
    };
    let mut views = BTreeMap::new();
    for report in node.site_reports() {
        let Some(workload) = node.workload(&report.site.name()) else { continue };
        let (replicas, running) = super::count_replicas(node, &workload);
        let (data_only, version, current) = (workload.spec.deleted, report.version, report.is_current);
        let view = SiteWorkloadView {
            created: true,
            data_only,
            version,
            current,
            replicas,
            running,
            ..expected(&report.site)
        };
        if !data_only || node.workload_has_data(&view.workload) {
            views.insert(report.site, view);
        }
    }
    for template in
        node.templates().iter().filter_map(|name| node.workload(name)).filter(|of| !of.spec.deleted)
    {
        for zone in node.zones_matching(&template.spec.requires) {
            let site = SiteOf { template: template.name.clone(), zone };
            views.entry(site).or_insert_with_key(expected);
        }
    }
    views.into_values().collect()
}

/// Returns the desired and running replicas of a template, over all sites.
pub(super) fn count_replicas_of_sites(node: &Node, template: &WorkloadName) -> (u32, u32) {
    let sites = node.site_reports().into_iter().filter(|report| report.site.template == *template);
    let counts =
        sites.filter_map(|report| Some(super::count_replicas(node, &node.workload(&report.site.name())?)));
    counts.fold((0, 0), |all, one| (all.0.saturating_add(one.0), all.1.saturating_add(one.1)))
}

/// Returns the progress of a template's rollout. It has failed if it has in any site, and is over once it is in all
/// sites in reach, of which there must be one.
pub(super) fn progress_of_sites(node: &Node, template: &WorkloadName) -> Option<Progress> {
    if !node.is_template(template) {
        return None;
    }
    let of_site = |report: SiteReport| {
        let name = report.site.name();
        node.workload(&name).filter(|of| report.site.template == *template && !of.spec.deleted)?;
        Some((report.site.zone, node.progress(&name)?))
    };
    let sites: BTreeMap<String, Progress> = node.site_reports().into_iter().filter_map(of_site).collect();
    let views = site_views(node).into_iter().filter(|site| site.in_reach);
    let in_reach: Vec<&Progress> = views.filter_map(|site| sites.get(&site.name)).collect();
    let sum = |count: fn(&Progress) -> u32| sites.values().map(count).fold(0, u32::saturating_add);
    (!sites.is_empty()).then(|| Progress {
        updated: sum(|of| of.updated),
        settled: sum(|of| of.settled),
        is_over: !in_reach.is_empty() && in_reach.iter().all(|of| of.is_over),
        failed: sites.values().find_map(|of| of.failed),
    })
}

pub fn mirror_views(node: &Node) -> Vec<MirrorView> {
    let lost: BTreeSet<String> =
        site_views(node).into_iter().filter(|of| !of.in_reach).map(|of| of.name).collect();
    let view = |report: MirrorReport| MirrorView {
        in_sync: report.is_in_sync
            && node.home_zone(&report.workload).is_none_or(|home| !lost.contains(&home)),
        name: SharedStoreName::format_workload_or_store_name(&report.workload),
        restoring: node.is_being_restored(&report.workload),
        workload: report.workload,
        site: report.zone,
        node: report.node,
        node_name: report.node_name,
        data_id: report.data_id.0,
        current: report.is_of_current_data,
        as_of_ms: report.as_of.map(|time| time.0),
        keys: report.key_count,
        bytes: report.size_bytes,
    };
    node.mirror_reports().into_iter().map(view).collect()
}
