//! `describe`: shows the details of a workload, shared store or node, including placement reasons.

use super::list::{generation_text, instance_cells, route_text, state_text, stop_reasons};
use super::paths::{self, NodeWithPath};
use super::preferences::{self, SpecSummary};
use crate::args::DescribeArgs;
use crate::client::naming::{match_node, name_not_found, node_not_found};
use crate::client::workloads::{describe_everywhere, fetch_spec_if_allowed};
use crate::logs::follow::{NodeNames, fetch_node_names, format_event};
use crate::output::{self, Format, Paint, cell, name_or, printable, table};
use crate::store::listing::{self, belongs_to};
use crate::workload::{provider, rollout, uses};
use orbweave_api::Client;
use orbweave_api::paths::PathView;
use orbweave_api::types::{Describe, InstanceView, NodeView, ReleaseView};
use orbweave_api::uses::OutageView;
use orbweave_api::voters::GroupView;
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_host::doctor::mesh::conflict_text;
use orbweave_input::manifest::quantity::{Cpu, Memory, Power, Span};
use orbweave_model::uses::SharedName;
use orbweave_model::{NodeId, Resources};
use orbweave_scheduler::contract::Replace;
use serde::Serialize;
use std::time::Duration;

/// Describes the shared store or workload with the given name, or else the node.
pub async fn run(client: &Client, args: DescribeArgs) -> Result<(), Failure> {
    if !args.node
        && let Ok(shared) = args.name.parse::<SharedName>()
    {
        let missing = || Failure::new(format!("no store is called {shared}")).fix("see `orbweave store ls`");
        let group = GroupView::fetch(client, shared.owner()).await?.ok_or_else(missing)?;
        return match args.output.format {
            Format::Json => output::print_json(&group),
            Format::Text => output::print(&format!("Store {shared}: {}", listing::details(&group))),
        };
    }
    let mut data = GroupView::fetch_all(client).await?;
    if !args.node
        && let Ok(name) = args.name.parse()
        && crate::client::naming::find_workload(client, &name).await?.is_some()
        && let Some(details) = describe_everywhere(client, &name).await?
    {
        let spec = fetch_spec_if_allowed(client, &name).await?;
        let stopped = stop_reasons(client).await?.remove(&name);
        data.retain(|group| belongs_to(group, &name));
        let (wishes, failing) =
            (spec.as_ref().map(SpecSummary::from_spec), provider::outages(client, &name).await?);
        let described = DescribedWorkload { known: &details, wishes, data, stopped, failing };
        return match args.output.format {
            Format::Json => output::print_json(&described),
            Format::Text => {
                output::print(&format_workload(&described, spec.as_ref(), &fetch_node_names(client).await?))
            }
        };
    }
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let node = match match_node(&nodes, &args.name)? {
        Some(node) => node,
        None if args.node => return Err(node_not_found(&nodes, &args.name)),
        None => return Err(name_not_found(client, &nodes, &args.name).await),
    };
    let instances: Vec<InstanceView> = client.get("/v1/instances?everywhere=true").await?;
    let held: Vec<_> = instances.into_iter().filter(|i| i.node == Some(node.id)).collect();
    let next = |group: &GroupView| {
        group.change.iter().flat_map(|change| &change.to).any(|voter| voter.id == node.id)
    };
    data.retain(|group| group.voters.iter().any(|voter| voter.id == node.id) || next(group));
    let paths = paths::get(client).await?;
    let with_path = NodeWithPath::new(node, paths.as_ref());
    match args.output.format {
        Format::Json => output::print_json(&DescribedNode { node: with_path, instances: &held, data }),
        Format::Text => output::print(&format_node(node, with_path.path, &held, &data)),
    }
}

#[derive(Serialize)]
struct DescribedWorkload<'a> {
    #[serde(flatten)]
    known: &'a Describe,
    /// Omitted for clients with read-only access.
    #[serde(flatten)]
    wishes: Option<SpecSummary<'a>>,
    /// The stored data that the workload owns or uses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    data: Vec<GroupView>,
    /// The reason, if a revocation stopped the workload.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<String>,
    /// The workload's external providers that are failing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failing: Vec<OutageView>,
}

#[derive(Serialize)]
struct DescribedNode<'a> {
    node: NodeWithPath<'a>,
    instances: &'a [InstanceView],
    /// The stored data for which the node is a voter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    data: Vec<GroupView>,
}

struct TextReport(String);

impl TextReport {
    fn line(&mut self, label: &str, value: impl std::fmt::Display) {
        self.0.push_str(&format!("{label:<13}{value}\n"));
    }

    fn section(&mut self, title: &str, body: &str) {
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
    described: &DescribedWorkload<'_>,
    spec: Option<&WorkloadSpec>,
    names: &NodeNames,
) -> String {
    let DescribedWorkload { known: d, data, stopped, .. } = described;
    let w = &d.workload;
    let mut page = TextReport(String::new());
    page.line("Workload", w.name.as_str());
    page.line(
        "State",
        match stopped {
            _ if w.deleted => "deleted".to_owned(),
            Some(reason) => printable(reason),
            None => format!("{} of {} replicas running", w.running, w.replicas),
        },
    );
    page.line("Generation", format!("{}, created {} UTC", generation_text(w), output::moment(w.created_ms)));
    if let Some(runs) = spec.and_then(|spec| rollout::describe_rollback(w, spec)) {
        page.line("Runs", format!("{runs}. The fields below show the desired state"));
    }
    page.line("Namespace", w.namespace.as_str());
    page.line("Component", w.component);
    page.line("Requires", if d.requires.is_empty() { "nothing".to_owned() } else { d.requires.to_string() });
    page.line("Needs", format!("{} per replica", format_resources(&d.need)));
    let call_time = Span(Duration::from_millis(d.call_time_ms));
    page.line("Limits", format!("{call_time} per call, {} concurrent calls per replica", d.concurrency));
    if let Some(route) = &w.route {
        let retry_note = if route.idempotent { ", retried on another replica if one fails" } else { "" };
        let deadline = Span(Duration::from_millis(route.deadline_ms));
        page.line("Route", format!("{} within {deadline}{retry_note}", route_text(Some(route))));
    }
    for (what, text) in spec.map(preferences::format_rows).unwrap_or_default() {
        page.line(what, text);
    }
    let topics = d.messages.clone().unwrap_or_default();
    for (what, topics) in [("Publishes", topics.publish), ("Subscribes", topics.subscribe)] {
        if !topics.is_empty() {
            page.line(what, topics.join(", "));
        }
    }
    for line in d.uses.iter().flat_map(uses::format_lines) {
        page.line("May use", line);
    }
    let mut failing = described.failing.clone();
    failing.sort_by(|one, other| one.name.cmp(&other.name));
    for outages in failing.chunk_by(|one, other| one.name == other.name) {
        let text = provider::failure_text(outages).unwrap_or_default();
        page.line("Provider", format!("{} is {text}", outages[0].name));
    }
    if let Some(partition) = partition_text(d, names) {
        page.line("Partition", partition);
    }
    if !w.rivals.is_empty() {
        let mut names: Vec<_> = w.rivals.iter().chain([&w.name]).cloned().collect();
        names.sort();
        page.line("Conflict", conflict_text(&route_text(w.route.as_ref()), &names));
    }
    for (name, value) in &d.env {
        page.line("Environment", format!("{name}={value}"));
    }
    if let Some(release) = &d.release {
        page.section("Release", &release_text(release));
    }
    let rows: Vec<_> = d.instances.iter().map(instance_cells).collect();
    if !rows.is_empty() {
        page.section("Replicas", &table(&["SLOT", "PHASE", "NODE", "EPOCH", "SINCE", "NOTE"], rows));
    }
    for group in data {
        page.section(&format!("Data of {}", group.name), &listing::details(group));
    }
    if !d.functions.is_empty() {
        let functions: Vec<String> = d.functions.iter().map(|function| printable(function)).collect();
        page.section("Functions", &functions.join("\n"));
    }
    let rows = d.verdicts.iter().map(|v| {
        let paint = if v.eligible { Paint::Green } else { Paint::Yellow };
        let slot = v.slot.map_or("any".to_owned(), |slot| slot.to_string());
        vec![
            cell(name_or(&v.node_name, &v.node.short()), None),
            cell(slot, None),
            cell(&*v.text, Some(paint)),
        ]
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        page.section("Why", &table(&["NODE", "SLOT", "VERDICT"], rows));
    }
    if !d.events.is_empty() {
        let colour = output::colour_on_stdout();
        let lines: Vec<_> = d.events.iter().map(|e| format_event(e, names, colour)).collect();
        page.section("Events on this node", &lines.join("\n"));
    }
    page.0
}

/// Describes how the workload's replicas behave during a partition. Returns `None` for the default behaviour.
fn partition_text(d: &Describe, names: &NodeNames) -> Option<String> {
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

fn release_text(r: &ReleaseView) -> String {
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
    node: &NodeView,
    path: Option<&PathView>,
    held: &[InstanceView],
    data: &[GroupView],
) -> String {
    let mut page = TextReport(String::new());
    page.line("Node", &node.name);
    page.line("Id", node.id);
    page.line("State", format!("{}{}", state_text(node), if node.this { ", this node" } else { "" }));
    page.line("Generation", node.generation);
    page.line("Zone", &node.zone);
    page.line("Labels", if node.labels.is_empty() { "none".to_owned() } else { node.labels.to_string() });
    for address in &node.addresses {
        page.line("Address", address);
    }
    page.line(
        "Capacity",
        format!("{}, {} replicas", format_resources(&node.capacity), node.capacity.instances),
    );
    page.line("Free", format!("{}, {} replicas", format_resources(&node.free), node.free.instances));
    if let Some(path) = path {
        page.line("Path", printable(&path.text()));
    }
    if let Some(rtt) = node.rtt_us {
        page.line("Round trip", output::round_trip(rtt));
    }
    if let Some(last_seen_ms) = node.last_heard_ms {
        page.line("Last seen", format!("{} ago", output::age(last_seen_ms)));
    }
    let rows = held.iter().map(|i| {
        let mut row = vec![cell(i.workload.as_str(), None)];
        row.extend(instance_cells(i));
        row
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        page.section(
            "Replicas",
            &table(&["WORKLOAD", "SLOT", "PHASE", "NODE", "EPOCH", "SINCE", "NOTE"], rows),
        );
    }
    if !data.is_empty() {
        let row = |group: &GroupView| {
            vec![cell(&*group.name, None), cell(listing::state(group), Some(listing::paint(group.health)))]
        };
        page.section("Stored data", &table(&["OWNER", "STATE"], data.iter().map(row).collect()));
    }
    page.0
}
