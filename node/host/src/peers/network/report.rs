//! Reports the paths of this node's links to the admin API.

use super::NetworkHandle;
use super::node_record_addresses;
use orbweave_api::paths::{Nat, NetworkView, PathKind, PathReason, PathView, Paths, PeerPathView};
use orbweave_core::Node;
use orbweave_model::NodeId;
use orbweave_net::traversal::{self, PeerPath, Reason};
use std::collections::{BTreeMap, BTreeSet};

/// Returns this node's addresses, and the path to every member that has not left.
pub async fn report_paths(handle: &NetworkHandle) -> Paths {
    let report = handle.net.path_report();
    let (network, found) = (&handle.state, report.peer_paths);
    let own = network.own_addresses();
    let unresolved = own.advertised_addresses.iter().filter(|name| name.addresses.is_empty());
    let view = NetworkView {
        addresses: node_record_addresses(
            &network.options.advertised_addresses,
            network.options.fallback_port,
            &handle.net.watch_addresses().borrow(),
        ),
        observed: report.observed_addresses,
        nat: match report.nat_type {
            traversal::NatType::Unknown => Nat::Unknown,
            traversal::NatType::NoNat => Nat::None,
            traversal::NatType::ConsistentMapping => Nat::Consistent,
            traversal::NatType::PresentButUnclassified => Nat::Undetermined,
            traversal::NatType::Symmetric => Nat::Symmetric,
        },
        relay_bytes_per_second: network.relay_bytes_per_s,
        fallback_port: network.options.fallback_port,
        mapped: own.port_mapping.as_ref().map(|mapping| mapping.addresses()),
        proxy: traversal::configured_proxy_url(),
        unresolved: unresolved.map(|name| name.configured_address.to_string()).collect(),
    };
    let peers = handle.actor.query_node(move |node| peer_paths(node, &found)).await.unwrap_or_default();
    Paths { network: view, peers }
}

/// Returns the linked peers that have a working path. This excludes some linked peers, because a link whose
/// path has failed stays open until it times out.
pub fn peers_with_working_path(handle: &NetworkHandle) -> Vec<NodeId> {
    let lost = handle
        .net
        .path_report()
        .peer_paths
        .into_iter()
        .filter(|path| path.path == traversal::PathKind::NoDataPath);
    let lost: BTreeSet<NodeId> = lost.map(|path| path.peer).collect();
    handle.net.peers().into_iter().filter(|peer| !lost.contains(peer)).collect()
}

fn peer_paths(node: &Node, found: &[PeerPath]) -> Vec<PeerPathView> {
    let mut paths = BTreeMap::new();
    let members = node.members();
    for member in &members {
        if member.node != node.id() && member.info.left != Some(true) {
            let is_scheduled = member.info.is_scheduled() || node.is_scheduled(node.id());
            let (reason, why) = if is_scheduled {
                (PathReason::OutOfContact, "the link is scheduled, and there is no contact now")
            } else if member.info.zone != node.zone() {
                (PathReason::OtherZone, "the peer is in another zone, and only gateways link zones")
            } else {
                (PathReason::NoLink, "there is no link")
            };
            paths.insert(member.node, PathView::new(PathKind::None, reason, why));
        }
    }
    paths.extend(found.iter().map(|path| (path.peer, path_view(path, |id| node.name(id)))));
    let mut peers: Vec<PeerPathView> =
        paths.into_iter().map(|(peer, path)| PeerPathView { peer, name: node.name(peer), path }).collect();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    peers
}

fn path_view(path: &PeerPath, name: impl Fn(NodeId) -> String) -> PathView {
    let (reason, why) = match &path.selection_reason {
        Reason::UdpDialSucceeded => (PathReason::Dialled, "UDP worked when the link was opened".to_owned()),
        Reason::FoundByProbing => {
            (PathReason::Upgraded, "found by hole punching or at a new address".to_owned())
        }
        Reason::UdpFailed => (PathReason::UdpFailed, "no response over UDP".to_owned()),
        Reason::NoDirectPath => (PathReason::NoDirectPath, "no response to direct probes".to_owned()),
        Reason::RelayingDisabledOnPath { first_relay: by } => {
            (PathReason::RelayRefused, format!("no direct path, and {} does not relay", name(*by)))
        }
        Reason::NoResponse => (PathReason::Silent, "no response on any path".to_owned()),
    };
    let mut view = PathView::new(PathKind::None, reason, &why);
    if let Reason::RelayingDisabledOnPath { first_relay: by } = &path.selection_reason {
        view.refused_by = Some(name(*by));
    }
    match &path.path {
        traversal::PathKind::Direct(address) => {
            (view.kind, view.address) = (PathKind::Direct, Some(*address))
        }
        traversal::PathKind::Tcp => view.kind = PathKind::Tcp,
        traversal::PathKind::Relayed { first_relay: via, relay_count: hops } => {
            (view.kind, view.hops) = (PathKind::Relayed, Some(*hops));
            (view.via, view.via_name) = (Some(*via), Some(name(*via)));
        }
        traversal::PathKind::NoDataPath => {}
    }
    view
}
