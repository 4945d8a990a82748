//! The listing commands `ps`, `get` and `nodes`, which list replicas, workloads and nodes.

use super::paths::{self, NodeWithPath};
use crate::args::{GetArgs, ListArgs, PsArgs};
use crate::client::naming::{
    fetch_application_workloads, find_workload, is_in_application, workload_not_found_error,
};
use crate::client::workloads::fetch_spec_if_allowed;
use crate::output::{
    self, Format, TextColour, cell, format_table, hints, name_or_fallback, node_state_colour, phase_colour,
    sanitise_for_terminal,
};
use crate::store::listing::{self, is_used_by_workload};
use crate::workload::rollout::describe_rollback;
use comfy_table::Cell;
use orbweave_api::activity::{Activity, Degraded};
use orbweave_api::backend::RevocationStopReasons;
use orbweave_api::types::{InstanceView, NodeState, NodeView, RouteView, Service, WorkloadView};
use orbweave_api::voters::GroupView;
use orbweave_api::{Client, ClientError};
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Cpu;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{NodeId, WorkloadName};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Lists the slots and their holders, for all workloads, one workload, or one application.
pub async fn list_replicas(client: &Client, args: PsArgs) -> Result<(), Failure> {
    let mut instances: Vec<InstanceView> = client.get("/v1/instances?everywhere=true").await?;
    if let Some(name) = &args.name {
        let names = match find_workload(client, name).await? {
            Some(details) => vec![details.workload.name],
            None => fetch_application_workloads(client, name).await?,
        };
        if names.is_empty() {
            return Err(workload_not_found_error(client, name).await);
        }
        instances.retain(|instance| names.contains(&instance.workload));
    }
    instances.sort_by(|a, b| (&a.workload, a.slot, a.node).cmp(&(&b.workload, b.slot, b.node)));
    if args.output.format == Format::Json {
        return output::print_json(&instances);
    }
    if instances.is_empty() {
        output::note(&match &args.name {
            Some(name) => hints::with_dir_flag(&format!(
                "No replicas of {name} are running; see `orbweave describe {name}` for its state"
            )),
            None => "No replicas are running in this mesh; deploy a workload with `orbweave deploy -f FILE`"
                .to_owned(),
        });
        return Ok(());
    }
    let rows = instances.iter().map(|i| {
        let mut row = vec![cell(i.workload.as_str(), None)];
        row.extend(replica_table_cells(i));
        row
    });
    output::print(&format_table(
        &["WORKLOAD", "SLOT", "PHASE", "NODE", "EPOCH", "SINCE", "NOTE"],
        rows.collect(),
    ))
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
        cell(node, None),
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
    data: Vec<&'a GroupView>,
    /// The reason why the workload is stopped, if a revocation stopped it.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<&'a String>,
    /// Present if many recent requests failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    degraded: Option<&'a Degraded>,
}

impl<'a> WorkloadRow<'a> {
    fn new(
        workload: &'a WorkloadView,
        groups: &'a [GroupView],
        stopped: &'a RevocationStopReasons,
        activity: &'a Activity,
    ) -> Self {
        let data = groups.iter().filter(|group| is_used_by_workload(group, &workload.name)).collect();
        let degraded = activity.workload(&workload.name).and_then(|activity| activity.degraded.as_ref());
        Self { workload, data, stopped: stopped.get(&workload.name), degraded }
    }
}

/// Fetches the workloads that a key revocation stopped, each with the reason. The result is empty if the node
/// runs an earlier Orbweave version.
pub async fn fetch_workload_stop_reasons(client: &Client) -> Result<RevocationStopReasons, Failure> {
    fetch_or_default(client, "/v1/stopped").await
}

/// Fetches a resource that earlier Orbweave versions do not have.
async fn fetch_or_default<T: DeserializeOwned + Default>(client: &Client, path: &str) -> Result<T, Failure> {
    match client.get(path).await {
        Err(ClientError::Refused(error)) if error.status == http::StatusCode::NOT_FOUND => Ok(T::default()),
        response => Ok(response?),
    }
}

/// Lists all workloads, one workload, or those of one application.
pub async fn list_workloads(client: &Client, args: GetArgs) -> Result<(), Failure> {
    let mut workloads: Vec<WorkloadView> = client.get("/v1/workloads").await?;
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
    let mut groups = GroupView::fetch_all(client).await?;
    groups.retain(|group| workloads.iter().any(|w| is_used_by_workload(group, &w.name)));
    let stopped = fetch_workload_stop_reasons(client).await?;
    let activity = super::top::fetch_activity(client).await?.unwrap_or_default();
    let listed: Vec<WorkloadRow<'_>> =
        workloads.iter().map(|workload| WorkloadRow::new(workload, &groups, &stopped, &activity)).collect();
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
            listing::print_group_warnings(&groups);
            print_rollback_notes(client, &workloads).await
        }
    }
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
    let rows = listed.iter().map(|&WorkloadRow { workload: w, ref data, stopped, degraded }| {
        let (running, paint) = match w {
            _ if w.deleted => ("deleted".to_owned(), TextColour::Dim),
            _ if stopped.is_some() => ("stopped".to_owned(), TextColour::Red),
            _ if degraded.is_some() => (format!("{}/{} degraded", w.running, w.replicas), TextColour::Red),
            _ if w.running >= w.replicas => (format!("{}/{}", w.running, w.replicas), TextColour::Green),
            _ => (format!("{}/{}", w.running, w.replicas), TextColour::Yellow),
        };
        let mut row = vec![
            cell(w.name.as_str(), None),
            cell(running, Some(paint)),
            cell(&*w.version, None),
            cell(format_generation(w), None),
            cell(format_route(w.route.as_ref()), None),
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

/// Formats a route as host and path, such as `hello.mesh/api`.
pub fn format_route(route: Option<&RouteView>) -> String {
    let Some(route) = route else { return "-".to_owned() };
    let host = route.host.as_deref().unwrap_or("*");
    format!("{host}{}", route.path.as_deref().unwrap_or("/"))
}

/// Formats a node's state, with a note if the node accepts no new work: because it is cordoned or drained,
/// its disk is full, or its capacity is used up.
pub fn format_node_state(node: &NodeView) -> String {
    let service = match node.service {
        Service::Open if node.state == NodeState::Alive && node.free.instances == 0 => {
            ", not accepting new work"
        }
        Service::Open => "",
        Service::Cordoned => ", cordoned",
        Service::Drained => ", drained",
    };
    format!("{:?}{service}", node.state)
}

/// A node as `nodes -o json` prints it.
#[derive(Serialize)]
struct NodeRow<'a> {
    #[serde(flatten)]
    node: NodeWithPath<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a String>,
}

/// Lists the nodes of the mesh with their state, path and free capacity.
pub async fn list_nodes(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let mut nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    let paths = paths::fetch_paths(client).await?;
    let with_path = |node| NodeWithPath::new(node, paths.as_ref());
    let versions: BTreeMap<NodeId, String> = fetch_or_default(client, "/v1/versions").await?;
    if args.output.format == Format::Json {
        let rows =
            nodes.iter().map(|node| NodeRow { node: with_path(node), version: versions.get(&node.id) });
        return output::print_json(&rows.collect::<Vec<_>>());
    }
    let rows = nodes.iter().map(|n| {
        let rtt =
            if n.this { "self".to_owned() } else { n.rtt_us.map_or("-".to_owned(), output::round_trip) };
        let address = with_path(n).path.and_then(|path| path.address).or(n.addresses.first().copied());
        vec![
            cell(&*n.name, None),
            cell(n.id.short(), None),
            cell(format_node_state(n), Some(node_state_colour(n.state))),
            cell(rtt, None),
            paths::path_cell(with_path(n).path),
            cell(format!("{}/{}", Cpu(n.free.cpu_milli), Cpu(n.capacity.cpu_milli)), None),
            cell(
                format!("{}/{}", output::bytes(n.free.memory_bytes), output::bytes(n.capacity.memory_bytes)),
                None,
            ),
            cell(format!("{}/{}", n.free.instances, n.capacity.instances), None),
            cell(n.labels.to_string(), None),
            cell(address.map_or("-".to_owned(), |address| address.to_string()), None),
            cell(sanitise_for_terminal(versions.get(&n.id).map_or("-", String::as_str)), None),
        ]
    });
    let header = [
        "NAME",
        "ID",
        "STATE",
        "RTT",
        "PATH",
        "CPU FREE/ALL",
        "MEMORY FREE/ALL",
        "SLOTS FREE/ALL",
        "LABELS",
        "ADDRESS",
        "VERSION",
    ];
    output::print(&format_table(&header, rows.collect()))?;
    if nodes.iter().any(|n| n.state == NodeState::Down && n.service != orbweave_api::types::Service::Drained)
    {
        output::note(
            "Some nodes are down as seen from this node: `orbweave doctor` shows the addresses that were \
             tried, and suggests fixes",
        );
    }
    Ok(())
}
