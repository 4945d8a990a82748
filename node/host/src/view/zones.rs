//! Converts the node's zone reports into API views.

use orbweave_api::types::{NodeRef, ZoneState, ZoneView};
use orbweave_core::{Node, zone};
use orbweave_model::NodeId;

/// Returns a view of every zone, starting with the local zone.
pub fn zone_views(node: &Node) -> Vec<ZoneView> {
    let absent = node.absent_zones().into_iter().map(|zone| ZoneView {
        name: zone.name,
        own: false,
        state: ZoneState::Lost,
        leaders: Vec::new(),
        gateways: node_refs(node, &zone.gateways),
        members: zone.node_count,
        replicas: 0,
        running: 0,
    });
    node.zones().into_iter().map(|report| zone_view(node, report)).chain(absent).collect()
}

fn zone_view(node: &Node, report: zone::ZoneReport) -> ZoneView {
    ZoneView {
        name: report.name,
        own: report.own,
        state: match report.state {
            zone::ZoneState::Alive => ZoneState::Alive,
            zone::ZoneState::Split => ZoneState::Split,
            zone::ZoneState::Lost => ZoneState::Lost,
        },
        leaders: node_refs(node, &report.leaders),
        gateways: node_refs(node, &report.gateways),
        members: report.members,
        replicas: report.replicas,
        running: report.running,
    }
}

fn node_refs(node: &Node, ids: &[NodeId]) -> Vec<NodeRef> {
    ids.iter().map(|&id| NodeRef { id, name: node.name(id) }).collect()
}
