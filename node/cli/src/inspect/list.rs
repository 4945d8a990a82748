//! The listing commands `ps` and `get`, which list replicas and workloads.

use super::nodes::Knowledge;
use super::routes;
use crate::args::{GetArgs, PsArgs};
use crate::client::fleet::{
    fetch_named_site, fetch_zone_reports, format_age, format_counts, note_zones, warn_if_partial,
};
use crate::client::naming::{
    fetch_application_workloads, find_workload, is_in_application, workload_not_found_error,
};
use crate::client::workloads::fetch_spec_if_allowed;
use crate::output::{
    self, Format, TextColour, cell, format_table, hints, name_or_fallback, phase_colour,
    sanitise_for_terminal,
};
use crate::store::listing::{self, is_used_by_workload};
use crate::workload::rollout::describe_rollback;
use comfy_table::Cell;
use orbweave_api::activity::{Activity, Degraded};
use orbweave_api::backend::RevocationStopReasons;
use orbweave_api::fleet::{Fleet, SiteCounts, SiteStage};
use orbweave_api::types::{InstanceView, NodeView, Phase, RouteDetails, WorkloadView, ZoneView};
use orbweave_api::voters::GroupView;
use orbweave_api::zone_reports::{Coverage, ReportedWorkload, ZoneReport, is_named};
use orbweave_api::{Client, ClientError};
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use orbweave_model::uses::{SharedStoreName, workload_at_site};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};

/// Number of sites up to which the table of `get` has a row for each site of a `perSite` service.
const LISTED_SITES_MAX: u32 = 16;

/// A replica as `ps -o json` prints it.
#[derive(Serialize)]
struct ReplicaRow<'a> {
    #[serde(flatten)]
    instance: InstanceView,
    /// The replica's zone, if that is another.
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Knowledge>,
    /// Present if the row stands for all replicas of a zone that was not queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<&'a ReportedWorkload>,
}

/// Lists the slots and their holders, for all workloads, one workload, or one application.
pub async fn list_replicas(client: &Client, args: PsArgs) -> Result<(), Failure> {
    let mut names = Vec::new();
    if let Some(name) = &args.name {
        names = match find_workload(client, name).await? {
            Some(details) => vec![details.workload.name],
            None => fetch_application_workloads(client, name).await?,
        };
        if names.is_empty() {
            return Err(workload_not_found_error(client, name).await);
        }
    }
    let zones = match (&args.site, &names[..]) {
        (Some(site), _) => fetch_named_site(client, site).await?.into_iter().collect(),
        (None, [name]) => fetch_zone_reports(client, &Coverage::LeavesOf(name.clone())).await?,
        (None, _) => fetch_zone_reports(client, &Coverage::Hubs).await?,
    };
    let mut own: Vec<InstanceView> = client.get("/v1/instances?everywhere=true").await?;
    own.retain(|of| args.site.is_none() || (zones.is_empty() && of.phase != Phase::Elsewhere));
    let mut rows = replica_rows(own, &zones);
    if !names.is_empty() {
        let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
        let own_zone = nodes.first().map_or("", |node| &node.zone);
        let is_selected =
            |row: &ReplicaRow<'_>, name| is_named(&row.instance.workload, name, row.zone.unwrap_or(own_zone));
        rows.retain(|row| names.iter().any(|name| is_selected(row, name)));
    }
    rows.sort_by_cached_key(|ReplicaRow { instance: i, zone, .. }| {
        (i.workload.clone(), *zone, i.slot, i.node)
    });
    if args.output.format == Format::Json {
        output::print_json(&rows)?;
    } else if rows.is_empty() {
        output::note(&match (&args.name, &args.site) {
            (_, Some(site)) => format!("No such replicas are known in {site}"),
            (Some(name), None) => hints::with_dir_flag(&format!(
                "No replicas of {name} are running; see `orbweave describe {name}` for its state"
            )),
            (None, None) => {
                "No replicas are running in this mesh; deploy a workload with `orbweave deploy -f FILE`"
                    .to_owned()
            }
        });
    } else {
        let header = ["WORKLOAD", "SLOT", "PHASE", "NODE", "EPOCH", "SINCE", "NOTE"];
        output::print(&format_table(&header, rows.iter().map(format_replica_row).collect()))?;
    }
    let is_unknown =
        |zone: &ZoneReport| !zone.detailed && (!zone.leaf || (args.site.is_some() && zone.in_reach));
    note_zones(&zones, is_unknown, "Replicas may be missing, because there is no response from {}");
    note_truncated_zones(&zones);
    Ok(())
}

pub(super) fn note_truncated_zones(zones: &[ZoneReport]) {
    let text = "The list is incomplete, because a zone reports at most 2,000 replicas: run the command on a node of {}";
    note_zones(zones, |zone| zone.truncated, text);
}

/// Replaces the slots that are assigned to other zones by what those zones report.
fn replica_rows(mut own: Vec<InstanceView>, zones: &[ZoneReport]) -> Vec<ReplicaRow<'_>> {
    let mut rows = Vec::new();
    for zone in zones {
        let row = |instance, summary| ReplicaRow {
            instance,
            zone: Some(&zone.zone),
            report: Some(zone.into()),
            summary,
        };
        rows.extend(zone.instances.iter().map(|instance| row(instance.clone(), None)));
        let summaries = zone.workloads.iter().filter(|_| !zone.detailed);
        rows.extend(summaries.map(|summary| row(summary_instance(zone, summary), Some(summary))));
    }
    let holder = |zone: &str| format!("zone {zone}");
    let reported: BTreeSet<(String, &WorkloadName)> =
        rows.iter().filter_map(|row| Some((holder(row.zone?), &row.instance.workload))).collect();
    own.retain(|of| {
        of.phase != Phase::Elsewhere || !reported.contains(&(of.node_name.clone(), &of.workload))
    });
    // The slots of a site that is out of reach are assigned to no zone.
    let of_sites = zones.iter().flat_map(|zone| &zone.workloads).filter(|of| of.name != of.workload);
    let of_sites: BTreeSet<&WorkloadName> = of_sites.map(|of| &of.workload).collect();
    own.retain(|of| of.node.is_some() || !of_sites.contains(&of.workload));
    let zone_by_holder: BTreeMap<String, &str> =
        zones.iter().map(|of| (holder(&of.zone), &*of.zone)).collect();
    rows.extend(own.into_iter().map(|instance| {
        let zone = zone_by_holder.get(&instance.node_name).copied().filter(|_| instance.node.is_none());
        ReplicaRow { instance, zone, report: None, summary: None }
    }));
    rows
}

fn summary_instance(zone: &ZoneReport, summary: &ReportedWorkload) -> InstanceView {
    InstanceView {
        workload: summary.workload.clone(),
        slot: 0,
        node: None,
        node_name: format!("zone {}", zone.zone),
        phase: Phase::Elsewhere,
        elsewhere_runs: zone.in_reach && summary.running > 0,
        epoch: 0,
        since_ms: 0,
        generation: None,
        instance: None,
        note: format!("{} of {} running", summary.running, summary.wanted),
    }
}

fn format_replica_row(ReplicaRow { instance, zone, report, summary }: &ReplicaRow<'_>) -> Vec<Cell> {
    let mut instance = instance.clone();
    if let Some((zone, report)) = zone.zip(*report) {
        let age = Some(format_age(report.as_of_ms, report.in_reach))
            .filter(|age| age != "now")
            .map(|age| format!("as of {age}"));
        let notes = [
            summary.is_none().then(|| format!("in zone {zone}")),
            Some(instance.note).filter(|note| !note.is_empty()),
            age,
            (!report.in_reach).then(|| "out of reach".to_owned()),
        ];
        instance.note = notes.into_iter().flatten().collect::<Vec<_>>().join(", ");
    }
    let mut cells = replica_table_cells(&instance);
    if summary.is_some() {
        cells[0] = cell("-", None);
    }
    [vec![cell(instance.workload.as_str(), None)], cells].concat()
}

/// Returns a replica's table cells: slot, phase, node, epoch, age and note.
pub fn replica_table_cells(i: &InstanceView) -> Vec<Cell> {
    let node = name_or_fallback(&i.node_name, &i.node.map_or_else(|| "-".to_owned(), |id| id.short()));
    let (epoch, since) = match i.node {
        // The replica's node did not report the age.
        Some(_) if i.since_ms == 0 => (i.epoch.to_string(), "unknown".to_owned()),
        Some(_) => (i.epoch.to_string(), output::age(i.since_ms)),
        None => ("-".to_owned(), "-".to_owned()),
    };
    vec![
        cell(i.slot.to_string(), None),
        cell(format!("{:?}", i.phase), Some(phase_colour(i.phase))),
        cell(sanitise_for_terminal(&node), None),
        cell(epoch, None),
        cell(since, None),
        cell(sanitise_for_terminal(&i.note), Some(TextColour::Dim)),
    ]
}

/// A workload with the stored data that it owns or uses.
#[derive(Serialize)]
struct WorkloadRow<'a> {
    #[serde(flatten)]
    workload: &'a WorkloadView,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<RouteDetails>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    data: Vec<&'a GroupView>,
    /// The reason why the workload is stopped, if a revocation stopped it.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<&'a String>,
    /// Present if many recent requests failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    degraded: Option<&'a Degraded>,
    /// The sums over all sites, if it runs in each site or on each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    fleet: Option<&'a SiteCounts>,
}

impl<'a> WorkloadRow<'a> {
    fn new(
        (workload, routes): (&'a WorkloadView, Vec<RouteDetails>),
        groups: &'a [GroupView],
        stopped: &'a RevocationStopReasons,
        (activity, fleet): (&'a Activity, &'a Fleet),
    ) -> Self {
        let data = groups.iter().filter(|group| is_used_by_workload(group, &workload.name)).collect();
        let degraded = activity.workload(&workload.name).and_then(|activity| activity.degraded.as_ref());
        Self {
            workload,
            routes,
            data,
            stopped: stopped.get(&workload.name),
            degraded,
            fleet: site_counts(fleet, workload),
        }
    }
}

/// Returns the sums over a workload's sites.
pub fn site_counts<'a>(fleet: &'a Fleet, workload: &WorkloadView) -> Option<&'a SiteCounts> {
    fleet.workload(&workload.name).map(|of| &of.counts).filter(|counts| counts.sites > 0 && !workload.deleted)
}

/// Returns the running and the desired replicas in all zones. The node knows its own zone sooner than a hub does.
pub fn count_replicas(workload: &WorkloadView, counts: Option<&SiteCounts>) -> (u32, u32) {
    let (running, wanted) = counts.map_or((0, 0), |counts| (counts.running, counts.wanted));
    (workload.running.max(running), workload.replicas.max(wanted))
}

/// Fetches the workloads that a key revocation stopped, each with the reason. The result is empty if the node
/// runs an earlier Orbweave version.
pub async fn fetch_workload_stop_reasons(client: &Client) -> Result<RevocationStopReasons, Failure> {
    fetch_or_default(client, "/v1/stopped").await
}

/// Fetches a resource that earlier Orbweave versions do not have.
pub async fn fetch_or_default<T: DeserializeOwned + Default>(
    client: &Client,
    path: &str,
) -> Result<T, Failure> {
    match client.get(path).await {
        Err(ClientError::Refused(error)) if error.status == http::StatusCode::NOT_FOUND => Ok(T::default()),
        response => Ok(response?),
    }
}

/// Lists all workloads, one workload, or those of one application.
pub async fn list_workloads(client: &Client, args: GetArgs) -> Result<(), Failure> {
    let mut workloads: Vec<WorkloadView> = client.get("/v1/workloads").await?;
    let fleet = client.fleet_summary().await?.unwrap_or_default();
    warn_if_partial(&fleet);
    if fleet.via.is_some() {
        workloads.extend(client.get::<Vec<WorkloadView>>("/v1/fleet/workloads").await?);
    }
    // `store ls` lists the records that own shared stores.
    workloads.retain(|w| !w.deleted || SharedStoreName::from_owner_workload(&w.name).is_none());
    workloads.sort_by(|a, b| a.name.cmp(&b.name));
    let is_application = |name: &WorkloadName| workloads.iter().any(|w| is_in_application(w, name));
    let is_one =
        |w: &WorkloadView, name: &WorkloadName| w.name == *name && !(w.deleted && is_application(name));
    let one = args.name.as_ref().filter(|name| workloads.iter().any(|w| is_one(w, name)));
    match (&args.name, one) {
        (_, Some(name)) => workloads.retain(|w| w.name == *name),
        (Some(application), None) => workloads.retain(|w| is_in_application(w, application)),
        (None, None) => workloads.retain(|w| args.all || !w.deleted),
    }
    if args.name.is_none() && !args.all && args.output.format == Format::Text {
        fold_large_fleets(client, &fleet, &mut workloads).await?;
    }
    let mut groups = GroupView::fetch_all(client).await?;
    groups.retain(|group| workloads.iter().any(|w| is_used_by_workload(group, &w.name)));
    let stopped = fetch_workload_stop_reasons(client).await?;
    let activity = super::top::fetch_activity(client).await?.unwrap_or_default();
    let mut routes = routes::fetch(client, &workloads).await?;
    let listed: Vec<WorkloadRow<'_>> = workloads
        .iter()
        .map(|workload| (workload, routes.remove(&workload.name).unwrap_or_default()))
        .map(|workload| WorkloadRow::new(workload, &groups, &stopped, (&activity, &fleet)))
        .collect();
    match (&args.name, listed.first()) {
        (Some(name), None) => Err(workload_not_found_error(client, name).await),
        (Some(_), Some(workload)) if one.is_some() && args.output.format == Format::Json => {
            output::print_json(workload)
        }
        _ if args.output.format == Format::Json => output::print_json(&listed),
        (None, None) => {
            output::note("No workloads in this mesh; deploy one with `orbweave deploy -f FILE`");
            Ok(())
        }
        _ => {
            output::print(&format_workload_table(&listed))?;
            for (name, reason) in listed.iter().filter_map(|l| Some((&l.workload.name, l.stopped?))) {
                output::warn(&format!("{name} is {}", sanitise_for_terminal(reason)));
            }
            for (name, evidence) in listed.iter().filter_map(|l| Some((&l.workload.name, l.degraded?))) {
                output::warn(&sanitise_for_terminal(&format!("{name} is degraded: {evidence}")));
            }
            for (name, counts) in listed.iter().filter_map(|l| Some((&l.workload.name, l.fleet?))) {
                if counts
                    .stages
                    .keys()
                    .any(|stage| !matches!(stage, SiteStage::Updated | SiteStage::Updating))
                {
                    output::note(&hints::with_dir_flag(&format!(
                        "{name}: {}; the table has the newest revision, and `orbweave rollout status {name}` what each \
                         site runs",
                        format_counts(counts)
                    )));
                } else if counts.in_reach < counts.sites || counts.unreported > 0 {
                    let sites = format_counts(counts);
                    output::note(&hints::with_dir_flag(&format!("{name}: {sites}; see `orbweave sites`")));
                }
            }
            listing::print_group_warnings(&groups);
            print_rollback_notes(client, &workloads).await
        }
    }
}

/// Leaves out the workloads that a service with many sites has in each.
async fn fold_large_fleets(
    client: &Client,
    fleet: &Fleet,
    workloads: &mut Vec<WorkloadView>,
) -> Result<(), Failure> {
    let large = || fleet.workloads.iter().filter(|of| of.per_site && of.counts.sites > LISTED_SITES_MAX);
    if large().next().is_none() {
        return Ok(());
    }
    let (zones, before) = (client.get::<Vec<ZoneView>>("/v1/zones").await?, workloads.len());
    let of_sites = large().flat_map(|of| zones.iter().map(|zone| workload_at_site(&of.name, &zone.name)));
    let of_sites: BTreeSet<WorkloadName> = of_sites.collect();
    workloads.retain(|workload| !of_sites.contains(&workload.name));
    if let folded @ 1.. = before - workloads.len() {
        output::note(&format!(
            "{folded} workloads of single sites are summed up in their services; --all lists them"
        ));
    }
    Ok(())
}

/// Prints a note for each rolled-back workload, because the table shows the desired generation even if it
/// failed.
async fn print_rollback_notes(client: &Client, workloads: &[WorkloadView]) -> Result<(), Failure> {
    for workload in workloads.iter().filter(|workload| workload.rolled_back_to.is_some()) {
        let (name, spec) = (&workload.name, fetch_spec_if_allowed(client, &workload.name).await?);
        if let Some(runs) = spec.and_then(|spec| describe_rollback(workload, &spec)) {
            let why = format!("see `orbweave events {name}` for the reason");
            output::note(&hints::with_dir_flag(&format!("{name} runs {runs}; {why}")));
        }
    }
    Ok(())
}

fn format_workload_table(listed: &[WorkloadRow<'_>]) -> String {
    let now = output::now_ms();
    let has_data = listed.iter().any(|listed| !listed.data.is_empty());
    let has_namespaces = listed.iter().any(|listed| listed.workload.namespace != Default::default());
    let rows =
        listed.iter().map(|&WorkloadRow { workload: w, ref routes, ref data, stopped, degraded, fleet }| {
            let (up, wanted) = count_replicas(w, fleet);
            let (running, paint) = match w {
                _ if w.deleted => ("deleted".to_owned(), TextColour::Dim),
                _ if stopped.is_some() => ("stopped".to_owned(), TextColour::Red),
                _ if degraded.is_some() => (format!("{up}/{wanted} degraded"), TextColour::Red),
                _ if up >= wanted => (format!("{up}/{wanted}"), TextColour::Green),
                _ => (format!("{up}/{wanted}"), TextColour::Yellow),
            };
            let mut row = vec![
                cell(w.name.as_str(), None),
                cell(running, Some(paint)),
                cell(&*w.version, None),
                cell(format_generation(w), None),
                cell(routes::format_summary(routes), None),
                cell(if w.deleted { "-".to_owned() } else { w.component.short() }, None),
                cell(output::age(now.saturating_sub(w.created_ms)), None),
            ];
            row.extend(has_data.then(|| {
                match data.iter().max_by_key(|group| (group.health, group.change.is_some())) {
                    Some(worst) => {
                        cell(listing::format_group_state(worst), Some(listing::health_colour(worst.health)))
                    }
                    None => cell("-", None),
                }
            }));
            row.extend(has_namespaces.then(|| cell(w.namespace.as_str(), None)));
            row
        });
    let mut header = vec!["NAME", "RUNNING", "VERSION", "GENERATION", "ROUTE", "COMPONENT", "CHANGED"];
    header.extend(has_data.then_some("DATA"));
    header.extend(has_namespaces.then_some("NAMESPACE"));
    format_table(&header, rows.collect())
}

/// Formats a workload's desired generation and, after a rollback, the generation that is actually running.
pub fn format_generation(workload: &WorkloadView) -> String {
    match workload.rolled_back_to {
        Some(runs) => format!("{}, rolled back to {runs}", workload.generation),
        None => workload.generation.to_string(),
    }
}
