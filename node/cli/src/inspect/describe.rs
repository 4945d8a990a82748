//! `describe`: shows the details of a workload, shared store or node, including placement reasons.

use super::list::{
    count_replicas, fetch_workload_stop_reasons, format_generation, replica_table_cells, site_counts,
};
use super::nodes::{Knowledge, format_node_state};
use super::paths::{self, NodeWithPath};
use super::preferences::{self, SpecSummary};
use super::{routes, top};
use crate::args::DescribeArgs;
use crate::client::fleet::{fetch_named_site, format_age, format_counts, warn_if_partial};
use crate::client::naming::{match_node, node_not_found_error, workload_or_node_not_found_error};
use crate::client::nodes::fetch_nodes_of_all_zones;
use crate::client::workloads::{
    fetch_spec_if_allowed, fetch_workload_details_from_all_holders, fetch_workload_options,
};
use crate::logs::follow::{NodeNames, fetch_node_names, format_event};
use crate::output::{self, Format, TextColour, cell, format_table, name_or_fallback, sanitise_for_terminal};
use crate::store::listing::{self, is_used_by_workload};
use crate::workload::{changes, messaging, provider, rollout, uses};
use orbweave_api::Client;
use orbweave_api::activity::{Degraded, Load};
use orbweave_api::fleet::SiteCounts;
use orbweave_api::paths::PathView;
use orbweave_api::types::{
    InstanceView, NodeView, ReleaseView, RouteConflict, RouteDetails, Status, WorkloadDetails,
};
use orbweave_api::uses::OutageView;
use orbweave_api::voters::GroupView;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_host::doctor::mesh::conflict_text;
use orbweave_input::manifest::quantity::{Cpu, Memory, Power, Span};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{NodeId, Resources};
use orbweave_scheduler::contract::Replace;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Runs `orbweave describe`, which shows the shared store or workload with the given name. If there is none,
/// shows the node with that name.
pub async fn run(client: &Client, args: DescribeArgs) -> Result<(), Failure> {
    if !args.node
        && let Ok(shared) = args.name.parse::<SharedStoreName>()
    {
        let missing = || Failure::new(format!("no store is called {shared}")).fix("see `orbweave store ls`");
        let mut group = GroupView::fetch(client, shared.owner_workload()).await?.ok_or_else(missing)?;
        listing::add_database_sizes(client, std::slice::from_mut(&mut group)).await;
        return match args.output.format {
            Format::Json => output::print_json(&group),
            Format::Text => {
                output::print(&format!("Store {shared}: {}", listing::format_group_details(&group)))
            }
        };
    }
    let mut data = GroupView::fetch_all(client).await?;
    if !args.node
        && let Ok(name) = args.name.parse()
        && crate::client::naming::find_workload(client, &name).await?.is_some()
        && let Some(details) = fetch_workload_details_from_all_holders(client, &name).await?
    {
        let spec = fetch_spec_if_allowed(client, &name).await?;
        let stopped = fetch_workload_stop_reasons(client).await?.remove(&name);
        data.retain(|group| is_used_by_workload(group, &name));
        listing::add_database_sizes(client, &mut data).await;
        let (wishes, failing) =
            (spec.as_ref().map(SpecSummary::from_spec), provider::fetch_outages(client, &name).await?);
        let activity = top::fetch_activity(client).await?.unwrap_or_default();
        let activity = activity.workload(&name);
        let (load, degraded) = (activity.map(|a| &a.load), activity.and_then(|a| a.degraded.as_ref()));
        let options = match &spec {
            Some(_) => fetch_workload_options(client, &name).await?,
            None => WorkloadOptions::default(),
        };
        let autoscale = spec.as_ref().zip(options.uses.as_ref()).and_then(|(spec, uses)| {
            let (autoscale, min) =
                (uses.autoscale?, uses.per_site.as_ref().map_or(spec.replicas, |of| of.replicas));
            Some(ReplicaRange {
                min,
                max: autoscale.replicas_max,
                target_load: autoscale.target_load_percent,
            })
        });
        let fleet = client.fleet_summary().await?.unwrap_or_default();
        warn_if_partial(&fleet);
        let mut routes = routes::fetch(client, std::slice::from_ref(&details.workload)).await?;
        let conflicts = match details.workload.rivals.is_empty() {
            true => Vec::new(),
            false => client.get::<Status>("/v1/status").await?.conflicts,
        };
        let described = WorkloadDescription {
            routes: routes.remove(&name).unwrap_or_default(),
            conflicts,
            fleet: site_counts(&fleet, &details.workload),
            known: &details,
            wishes,
            data,
            stopped,
            failing,
            load,
            degraded,
            autoscale,
            settings: settings_by_field(&options),
            options: &options,
        };
        return match args.output.format {
            Format::Json => output::print_json(&described),
            Format::Text => {
                output::print(&format_workload(&described, spec.as_ref(), &fetch_node_names(client).await?))
            }
        };
    }
    let mut nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let is_remote = match_node(&nodes, &args.name)?.is_none();
    if is_remote {
        nodes = fetch_nodes_of_all_zones(client).await?;
    }
    let node = match match_node(&nodes, &args.name)? {
        Some(node) => node,
        None if args.node => return Err(node_not_found_error(&nodes, &args.name)),
        None => return Err(workload_or_node_not_found_error(client, &nodes, &args.name).await),
    };
    let zone = if is_remote { fetch_named_site(client, &node.zone).await? } else { None };
    let report = zone.as_ref().map(Knowledge::from);
    super::list::note_truncated_zones(zone.as_slice());
    let node = zone.iter().flat_map(|zone| &zone.nodes).find(|current| current.id == node.id).unwrap_or(node);
    let instances: Vec<InstanceView> = match &zone {
        Some(zone) => zone.instances.clone(),
        None => client.get("/v1/instances?everywhere=true").await?,
    };
    let held: Vec<_> = instances.into_iter().filter(|i| i.node == Some(node.id)).collect();
    let next = |group: &GroupView| {
        group.change.iter().flat_map(|change| &change.to).any(|voter| voter.id == node.id)
    };
    data.retain(|group| group.voters.iter().any(|voter| voter.id == node.id) || next(group));
    let paths = paths::fetch_paths(client).await?;
    let with_path = NodeWithPath::new(node, paths.as_ref());
    match args.output.format {
        Format::Json => {
            output::print_json(&NodeDescription { node: with_path, instances: &held, data, report })
        }
        Format::Text => output::print(&format_node((node, report), with_path.path, &held, &data)),
    }
}

#[derive(Serialize)]
struct WorkloadDescription<'a> {
    #[serde(flatten)]
    known: &'a WorkloadDetails,
    /// The placement preferences and other settings from the workload's specification. Omitted for clients
    /// with read-only access.
    #[serde(flatten)]
    wishes: Option<SpecSummary<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<RouteDetails>,
    #[serde(skip)]
    conflicts: Vec<RouteConflict>,
    /// The stored data that the workload owns or uses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    data: Vec<GroupView>,
    /// The reason why the workload is stopped, if a revocation stopped it.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<String>,
    /// The workload's external providers that are failing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failing: Vec<OutageView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<&'a Load>,
    /// Present if many recent requests failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    degraded: Option<&'a Degraded>,
    #[serde(skip_serializing_if = "Option::is_none")]
    autoscale: Option<ReplicaRange>,
    /// The sums over all sites, if it runs in each site or on each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    fleet: Option<&'a SiteCounts>,
    /// The settings of messages, sockets, databases and a bridge, by their path in the manifest.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<String, String>,
    #[serde(skip)]
    options: &'a WorkloadOptions,
}

fn settings_by_field(options: &WorkloadOptions) -> BTreeMap<String, String> {
    const SHOWN: [&str; 6] = [
        "spec.messages.",
        "spec.mqtt.",
        "spec.uses.udp",
        "spec.uses.listen",
        "spec.uses.sqlite.",
        "spec.uses.postgres.",
    ];
    // The topics themselves are in `messages`.
    const OMITTED: [&str; 2] = ["spec.messages.publish", "spec.messages.subscribe"];
    let none = WorkloadOptions::default();
    let all = changes::of_topics(&none, options).into_iter().chain(uses::changed_fields(&none, options));
    let is_shown =
        |field: &str| SHOWN.iter().any(|prefix| field.starts_with(prefix)) && !OMITTED.contains(&field);
    all.filter(|of| is_shown(&of.field)).filter_map(|of| Some((of.field, of.to?))).collect()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReplicaRange {
    min: u32,
    max: u32,
    target_load: u32,
}

#[derive(Serialize)]
struct NodeDescription<'a> {
    node: NodeWithPath<'a>,
    instances: &'a [InstanceView],
    /// The stored data for which the node is a voter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    data: Vec<GroupView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Knowledge>,
}

struct TextReport(String);

impl TextReport {
    fn push_line(&mut self, label: &str, value: impl std::fmt::Display) {
        self.0.push_str(&format!("{label:<13}{value}\n"));
    }

    fn push_section(&mut self, title: &str, body: &str) {
        self.0.push_str(&format!("\n{title}\n"));
        for line in body.lines() {
            self.0.push_str(&format!("  {line}\n"));
        }
    }
}

/// Formats CPU, memory and power amounts.
pub fn format_resources(r: &Resources) -> String {
    let power = r.power_milliwatt.map(|milliwatt| format!(", {}", Power(milliwatt)));
    // A machine's memory is seldom a round number, and the exact value would be hard to read.
    let memory = match r.memory_bytes.is_multiple_of(1 << 20) {
        true => Memory(r.memory_bytes).to_string(),
        false => output::bytes(r.memory_bytes),
    };
    format!("{} CPU, {memory} memory{}", Cpu(r.cpu_milli), power.unwrap_or_default())
}

fn format_workload(
    described: &WorkloadDescription<'_>,
    spec: Option<&WorkloadSpec>,
    names: &NodeNames,
) -> String {
    let WorkloadDescription { known: d, data, stopped, .. } = described;
    let w = &d.workload;
    let (running, wanted) = count_replicas(w, described.fleet);
    let mut page = TextReport(String::new());
    page.push_line("Workload", w.name.as_str());
    page.push_line(
        "State",
        match stopped {
            _ if w.deleted => "deleted".to_owned(),
            Some(reason) => sanitise_for_terminal(reason),
            None => format!("{running} of {wanted} replicas running"),
        },
    );
    if let Some(counts) = described.fleet.filter(|counts| counts.sites > 1 || d.instances.is_empty()) {
        page.push_line("Sites", format_counts(counts));
    }
    if let Some(ReplicaRange { min, max, target_load }) = described.autoscale {
        page.push_line("Scaling", format!("{min} to {max} replicas, for a load of {target_load} %"));
    }
    if let Some(evidence) = described.degraded {
        page.push_line("Health", sanitise_for_terminal(&format!("degraded: {evidence}")));
    }
    if let Some(load) = described.load.filter(|load| load.requests_per_second > 0.0) {
        page.push_line("Traffic", top::format_traffic(load));
    }
    page.push_line(
        "Generation",
        format!("{}, created {} UTC", format_generation(w), output::moment(w.created_ms)),
    );
    if let Some(runs) = spec.and_then(|spec| rollout::describe_rollback(w, spec)) {
        page.push_line("Runs", format!("{runs}. The fields below show the desired state"));
    }
    page.push_line("Namespace", w.namespace.as_str());
    page.push_line("Component", w.component);
    page.push_line(
        "Requires",
        if d.requires.is_empty() { "nothing".to_owned() } else { d.requires.to_string() },
    );
    page.push_line("Needs", format!("{} per replica", format_resources(&d.need)));
    let call_time = Span(Duration::from_millis(d.call_time_ms));
    page.push_line("Limits", format!("{call_time} per call, {} concurrent calls per replica", d.concurrency));
    for route in &described.routes {
        page.push_line("Route", routes::format_details(route));
    }
    for (what, text) in spec.map(preferences::format_spec_rows).unwrap_or_default() {
        page.push_line(what, text);
    }
    let topics = d.messages.clone().unwrap_or_default();
    for (what, topics) in [("Publishes", topics.publish), ("Subscribes", topics.subscribe)] {
        if !topics.is_empty() {
            page.push_line(what, topics.join(", "));
        }
    }
    for (what, text) in messaging::format_rows(described.options) {
        page.push_line(what, sanitise_for_terminal(&text));
    }
    let sockets = described.options.uses.iter().flat_map(uses::format_socket_and_database_lines);
    for line in d.uses.iter().flat_map(uses::format_uses_lines).chain(sockets) {
        page.push_line("May use", line);
    }
    let mut failing = described.failing.clone();
    failing.sort_by(|one, other| one.name.cmp(&other.name));
    for outages in failing.chunk_by(|one, other| one.name == other.name) {
        let text = provider::format_outages(outages).unwrap_or_default();
        page.push_line("Provider", format!("{} is {text}", outages[0].name));
    }
    if let Some(partition) = format_partition_behaviour(d, names) {
        page.push_line("Partition", partition);
    }
    let conflicts: Vec<_> = described.conflicts.iter().filter(|of| of.workloads.contains(&w.name)).collect();
    for conflict in &conflicts {
        page.push_line(
            "Conflict",
            sanitise_for_terminal(&conflict_text(&conflict.route, &conflict.workloads)),
        );
    }
    // The status that a user of one namespace gets lacks the conflicts.
    if conflicts.is_empty() && !w.rivals.is_empty() {
        let mut names: Vec<_> = w.rivals.iter().chain([&w.name]).cloned().collect();
        names.sort();
        page.push_line("Conflict", conflict_text("one of these", &names));
    }
    for (name, value) in &d.env {
        if name == orbweave_input::manifest::program::ARGUMENTS_VARIABLE {
            page.push_line("Arguments", value.clone());
        } else {
            page.push_line("Environment", format!("{name}={value}"));
        }
    }
    if let Some(release) = &d.release {
        page.push_section("Release", &format_release(release));
    }
    let rows: Vec<_> = d.instances.iter().map(replica_table_cells).collect();
    if !rows.is_empty() {
        page.push_section(
            "Replicas",
            &format_table(&["SLOT", "PHASE", "NODE", "EPOCH", "SINCE", "NOTE"], rows),
        );
    }
    for group in data {
        page.push_section(&format!("Data of {}", group.name), &listing::format_group_details(group));
    }
    if !d.functions.is_empty() {
        let functions: Vec<String> =
            d.functions.iter().map(|function| sanitise_for_terminal(function)).collect();
        page.push_section("Functions", &functions.join("\n"));
    }
    let rows = d.verdicts.iter().map(|v| {
        let paint = if v.eligible { TextColour::Green } else { TextColour::Yellow };
        let slot = v.slot.map_or("any".to_owned(), |slot| slot.to_string());
        vec![
            cell(name_or_fallback(&v.node_name, &v.node.short()), None),
            cell(slot, None),
            cell(&*v.text, Some(paint)),
        ]
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        page.push_section("Why", &format_table(&["NODE", "SLOT", "VERDICT"], rows));
    }
    if !d.events.is_empty() {
        let colour = output::colour_on_stdout();
        let lines: Vec<_> = d.events.iter().map(|e| format_event(e, names, colour)).collect();
        page.push_section("Events on this node", &lines.join("\n"));
    }
    page.0
}

/// Describes how the workload's replicas behave during a partition. Returns `None` for the default behaviour.
fn format_partition_behaviour(d: &WorkloadDetails, names: &NodeNames) -> Option<String> {
    let span = |ms| Span(Duration::from_millis(ms));
    if let Some(exclusive) = &d.exclusive {
        let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.short());
        let voters: Vec<_> = exclusive.voters.iter().map(name).collect();
        let lease = span(exclusive.lease_ms);
        let changing = if exclusive.before.is_empty() { "" } else { " (being changed)" };
        return Some(format!(
            "on one node at a time, with a lease of {lease} granted by {}{changing}",
            voters.join(", ")
        ));
    }
    let contract = d.partition?;
    let after = match contract.lost_after_ms {
        0 => "immediately".to_owned(),
        ms => format!("after {}", span(ms)),
    };
    let replacement = match contract.replace {
        Replace::Lost => format!("a lost node's replicas are replaced {after}"),
        Replace::Never => "replicas stay with their node".to_owned(),
        Replace::Surrogate => format!("a surrogate starts on another node {after}"),
    };
    let stops = contract.stop_after_ms.map(|ms| format!("; a replica stops after {} of isolation", span(ms)));
    Some(format!("{replacement}{}", stops.unwrap_or_default()))
}

fn format_release(r: &ReleaseView) -> String {
    let list = |names: &[String]| if names.is_empty() { "nothing".to_owned() } else { names.join(", ") };
    format!(
        "{} {} ({}), sequence {}\npublisher {}\nvalid from {} to {} UTC\nimports {}\nexports {}",
        r.name,
        r.version,
        output::bytes(r.size),
        r.sequence,
        r.publisher,
        output::moment(r.not_before_ms),
        output::moment(r.expires_ms),
        list(&r.imports),
        list(&r.exports),
    )
}

fn format_node(
    (node, report): (&NodeView, Option<Knowledge>),
    path: Option<&PathView>,
    held: &[InstanceView],
    data: &[GroupView],
) -> String {
    let mut page = TextReport(String::new());
    page.push_line("Node", sanitise_for_terminal(&node.name));
    page.push_line("Id", node.id);
    page.push_line(
        "State",
        format!("{}{}", format_node_state(node, report), if node.this { ", this node" } else { "" }),
    );
    let is_detailed = report.is_none_or(|report| report.detailed);
    if let Some(report) = report {
        let source = if is_detailed { "" } else { ", from the site's status, without capacity and replicas" };
        page.push_line("As of", format!("{}{source}", format_age(report.as_of_ms, report.in_reach)));
    }
    if is_detailed {
        page.push_line("Generation", node.generation);
    }
    page.push_line("Zone", &node.zone);
    page.push_line(
        "Labels",
        if node.labels.is_empty() { "none".to_owned() } else { node.labels.to_string() },
    );
    for address in &node.addresses {
        page.push_line("Address", address);
    }
    if is_detailed {
        page.push_line(
            "Capacity",
            format!("{}, {} replicas", format_resources(&node.capacity), node.capacity.instances),
        );
        page.push_line("Free", format!("{}, {} replicas", format_resources(&node.free), node.free.instances));
    }
    if let Some(path) = path {
        page.push_line("Path", sanitise_for_terminal(&path.format_details()));
    }
    if let Some(rtt) = node.rtt_us {
        page.push_line("Round trip", output::round_trip(rtt));
    }
    if let Some(last_seen_ms) = node.last_heard_ms {
        page.push_line("Last seen", format!("{} ago", output::age(last_seen_ms)));
    }
    let rows = held.iter().map(|i| {
        let mut row = vec![cell(i.workload.as_str(), None)];
        row.extend(replica_table_cells(i));
        row
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        page.push_section(
            "Replicas",
            &format_table(&["WORKLOAD", "SLOT", "PHASE", "NODE", "EPOCH", "SINCE", "NOTE"], rows),
        );
    }
    if !data.is_empty() {
        let row = |group: &GroupView| {
            vec![
                cell(&*group.name, None),
                cell(listing::format_group_state(group), Some(listing::health_colour(group.health))),
            ]
        };
        page.push_section("Stored data", &format_table(&["OWNER", "STATE"], data.iter().map(row).collect()));
    }
    page.0
}
