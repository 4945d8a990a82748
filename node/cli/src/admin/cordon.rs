//! `cordon`, `drain` and `uncordon`: take nodes out of service and back into it.

use super::drain;
use crate::args::{CordonArgs, DrainArgs};
use crate::client::get_json_if_supported;
use crate::client::interrupt::run_until_interrupted;
use crate::client::nodes::find_node_in_any_zone;
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::drain::CordonView;
use orbweave_api::types::{NodeState, NodeView, Service as ServiceView, Status, ZoneState, ZoneView};
use orbweave_core::cordon::{Cordon, Service};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;

/// Stops placing new work on a node.
pub async fn cordon(client: &Client, dir: &StateDir, args: CordonArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let (node, changed) =
        submit_cordon_record(client, &operator, &args.node, (Service::Cordoned, false)).await?;
    let name = &node.name;
    output::print(&match changed {
        true => format!("Cordoned {name}: no new work will be placed on it\n"),
        false => format!("{name} is already cordoned\n"),
    })
}

/// Uncordons a node, so that it accepts new work again.
pub async fn uncordon(client: &Client, dir: &StateDir, args: CordonArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let (node, changed) = submit_cordon_record(client, &operator, &args.node, (Service::Open, false)).await?;
    let name = &node.name;
    output::print(&match changed {
        true => format!("Uncordoned {name}: it accepts new work again\n"),
        false => format!("{name} is already in service\n"),
    })
}

/// Cordons a node and moves its replicas, messages and copies of data to other nodes.
pub async fn drain(client: &Client, dir: &StateDir, args: DrainArgs) -> Result<(), Failure> {
    let wanted = (Service::Drained, args.keep_data);
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let (node, changed) = submit_cordon_record(client, &operator, &args.node, wanted).await?;
    let name = &node.name;
    output::print(&match changed {
        true if args.keep_data => {
            format!("Draining {name}: its replicas move to other nodes, and its copies of data stay\n")
        }
        true => format!("Draining {name}: its replicas, messages and data move to other nodes\n"),
        false => format!("{name} is already drained\n"),
    })?;
    if !args.wait {
        return Ok(());
    }
    let hint = || format!("the drain of {name} continues; to cancel it: orbweave uncordon {name}");
    run_until_interrupted(drain::wait_until_safe_to_stop(client, &node, args.timeout.0), hint).await
}

/// Submits a cordon record unless the node already has the requested state. Returns the node and whether a
/// record was submitted.
pub(crate) async fn submit_cordon_record(
    client: &Client,
    operator: &SecretKey,
    node: &str,
    (service, keeps_data): (Service, bool),
) -> Result<(NodeView, bool), Failure> {
    let node = find_node_in_any_zone(client, node).await?;
    let listed = CordonView {
        service: node.service,
        generation: node.service_generation,
        since_ms: node.service_since_ms,
        keeps_data: false,
    };
    // A leaf does not have the cordons of other leaves.
    let stored: Option<CordonView> =
        get_json_if_supported(client, &format!("/v1/nodes/{}/cordon", node.id)).await?;
    let current = stored.filter(|stored| stored.generation >= listed.generation).unwrap_or(listed);
    let before = match current.service {
        ServiceView::Open => Service::Open,
        ServiceView::Cordoned => Service::Cordoned,
        ServiceView::Drained => Service::Drained,
    };
    if (before, current.keeps_data) == (service, keeps_data) {
        return Ok((node, false));
    }
    let status: Status = client.get("/v1/status").await?;
    let cordon = Cordon { generation: current.generation + 1, service };
    let body = if keeps_data { cordon.encode_keeping_data() } else { cordon.encode() };
    let hlc = crate::client::timestamps::after(client, Some(current.since_ms)).await?;
    let record = Record::sign(operator, status.mesh, RecordKind::CORDON, &node.id.to_string(), hlc, body);
    client.post_bytes("/v1/records", record.into()).await?;
    let zones: Vec<ZoneView> =
        if node.state == NodeState::Down { client.get("/v1/zones").await? } else { Vec::new() };
    if zones.iter().any(|zone| zone.name == node.zone && zone.state == ZoneState::Lost) {
        output::note(&format!("{} is out of reach, and learns of this when it returns", node.zone));
    }
    Ok((node, true))
}
