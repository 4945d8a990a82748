//! The `nodes` command: lists the nodes of all zones.

use super::list::fetch_or_default;
use super::paths::{self, NodeWithPath};
use crate::args::NodesArgs;
use crate::client::fleet::{fetch_named_site, fetch_zone_reports, format_age, note_zones};
use crate::output::{self, Format, TextColour, cell, format_table, node_state_colour, sanitise_for_terminal};
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::types::{NodeState, NodeView, Service};
use orbweave_api::zone_reports::{Coverage, ZoneReport};
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Cpu;
use orbweave_model::NodeId;
use serde::Serialize;
use std::collections::BTreeMap;

/// A node as `nodes -o json` prints it.
#[derive(Serialize)]
struct NodeRow<'a> {
    #[serde(flatten)]
    node: NodeWithPath<'a>,
    #[serde(skip)]
    view: &'a NodeView,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Knowledge>,
}

/// How well another zone is known.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Knowledge {
    pub in_reach: bool,
    /// Without it, capacities are zero, and addresses and replicas are missing.
    pub detailed: bool,
    pub as_of_ms: Option<u64>,
    /// Whether the zone may have replicas that its report leaves out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

impl From<&ZoneReport> for Knowledge {
    fn from(zone: &ZoneReport) -> Self {
        Self {
            in_reach: zone.in_reach,
            detailed: zone.detailed,
            as_of_ms: zone.as_of_ms,
            truncated: zone.truncated,
        }
    }
}

/// Lists the nodes with their state, path and free capacity, those of this zone first.
pub async fn run(client: &Client, args: NodesArgs) -> Result<(), Failure> {
    let zones = match &args.site {
        Some(site) => fetch_named_site(client, site).await?.into_iter().collect(),
        None => fetch_zone_reports(client, &Coverage::Hubs).await?,
    };
    let mut own: Vec<NodeView> = client.get("/v1/nodes").await?;
    own.retain(|_| args.site.is_none() || zones.is_empty());
    let paths = paths::fetch_paths(client).await?;
    let versions: BTreeMap<NodeId, String> = fetch_or_default(client, "/v1/versions").await?;
    let row = |view, version, report| NodeRow {
        node: NodeWithPath::new(view, paths.as_ref()),
        view,
        version,
        report,
    };
    let mut rows: Vec<NodeRow<'_>> = own.iter().map(|node| row(node, versions.get(&node.id), None)).collect();
    for zone in &zones {
        rows.extend(zone.nodes.iter().map(|node| row(node, zone.versions.get(&node.id), Some(zone.into()))));
    }
    rows.sort_by_key(|row| (row.report.map(|_| &row.view.zone), &row.view.name, row.view.id));
    if args.output.format == Format::Json {
        output::print_json(&rows)?;
    } else {
        output::print(&format_nodes(&rows, !zones.is_empty()))?;
        if own.iter().any(|node| node.state == NodeState::Down && node.service != Service::Drained) {
            output::note(
                "Some nodes are down as seen from this node: `orbweave doctor` shows the addresses that were \
                 tried, and suggests fixes",
            );
        }
        let is_brief =
            |zone: &ZoneReport| zone.leaf && zone.in_reach && !zone.detailed && args.site.is_none();
        note_zones(
            &zones,
            is_brief,
            "Leaves ({}) are shown from their status; `orbweave nodes --site ZONE` queries one",
        );
    }
    note_zones(&zones, |zone| zone.nodes.is_empty(), "The nodes of {} are unknown; see `orbweave zones`");
    Ok(())
}

fn format_nodes(rows: &[NodeRow<'_>], has_zones: bool) -> String {
    let mut header = vec!["NAME", "ID", "STATE", "RTT", "PATH", "CPU FREE/ALL", "MEMORY FREE/ALL"];
    header.extend(["SLOTS FREE/ALL", "LABELS", "ADDRESS", "VERSION"]);
    header.extend(["ZONE", "AS OF"].into_iter().filter(|_| has_zones));
    format_table(&header, rows.iter().map(|row| format_row(row, has_zones)).collect())
}

fn format_row(NodeRow { node, view: n, version, report }: &NodeRow<'_>, has_zones: bool) -> Vec<Cell> {
    let rtt = if n.this { "self".to_owned() } else { n.rtt_us.map_or("-".to_owned(), output::round_trip) };
    let address = node.path.and_then(|path| path.address).or(n.addresses.first().copied());
    let amount =
        |text: String| cell(if report.is_none_or(|of| of.detailed) { text } else { "-".to_owned() }, None);
    let paint =
        if report.is_none_or(|of| of.in_reach) { node_state_colour(n.state) } else { TextColour::Yellow };
    let mut row = vec![
        cell(sanitise_for_terminal(&n.name), None),
        cell(n.id.short(), None),
        cell(format_node_state(n, *report), Some(paint)),
        cell(rtt, None),
        paths::path_cell(node.path),
        amount(format!("{}/{}", Cpu(n.free.cpu_milli), Cpu(n.capacity.cpu_milli))),
        amount(format!("{}/{}", output::bytes(n.free.memory_bytes), output::bytes(n.capacity.memory_bytes))),
        amount(format!("{}/{}", n.free.instances, n.capacity.instances)),
        cell(n.labels.to_string(), None),
        cell(address.map_or("-".to_owned(), |address| address.to_string()), None),
        cell(sanitise_for_terminal(version.map_or("-", String::as_str)), None),
    ];
    if has_zones {
        let age = report.map_or("now".to_owned(), |report| format_age(report.as_of_ms, report.in_reach));
        row.extend([cell(sanitise_for_terminal(&n.zone), None), cell(age, None)]);
    }
    row
}

/// Formats a node's state, with a note if the node accepts no new work: because it is cordoned or drained,
/// its disk is full, or its capacity is used up. `report` is present for a node of another zone.
pub fn format_node_state(node: &NodeView, report: Option<Knowledge>) -> String {
    let is_full = node.state == NodeState::Alive && node.free.instances == 0;
    let service = match node.service {
        Service::Open if is_full && report.is_none_or(|of| of.detailed) => ", not accepting new work",
        Service::Open => "",
        Service::Cordoned => ", cordoned",
        Service::Drained => ", drained",
    };
    match report.is_none_or(|of| of.in_reach) {
        true => format!("{:?}{service}", node.state),
        false => format!("Out of reach{service}"),
    }
}
