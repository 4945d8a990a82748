//! Gathers the network information that the checks in [`crate::doctor::paths`] and [`crate::doctor::pairs`]
//! evaluate.

use crate::doctor::pairs::{self, LinkSurvey, NodeLinkReport};
use crate::doctor::paths;
use crate::peers::network::{self, FIRST_LOOKUP_GRACE_PERIOD, NetworkHandle, PortMappingState};
use crate::peers::query;
use futures::future::join_all;
use orbweave_api::finding::Finding;
use orbweave_api::paths::{PathKind, Paths};
use orbweave_core::Node;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_model::limit::MEMBERS_MAX;
use orbweave_net::Net;
use orbweave_net::traversal;
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Maximum encoded size of a [`NodeLinkReport`]. Each node ID in the list takes 34 bytes.
pub const LINK_LIST_BYTES_MAX: usize = 34 * MEMBERS_MAX + 1_024;
/// Maximum number of peers whose link lists are fetched to find pairs of nodes that cannot reach each other.
const SURVEYED_PEERS_MAX: usize = 32;
const LINK_QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before checking again that two nodes have no path to each other. The pair is reported only if both
/// checks agree, because a node that has just joined may still be connecting.
const UNREACHABLE_PAIR_RECHECK_DELAY: Duration = Duration::from_secs(3);
/// Time for which a peer counts as alive after it was last seen, even if other members suspect it.
const RECENTLY_SEEN_WINDOW: Duration = Duration::from_secs(2);

/// Returns the network findings that need no queries to peers.
pub fn findings(handle: &NetworkHandle, view: &Paths) -> Vec<Finding> {
    let (network, own) = (&handle.state, handle.state.own_addresses());
    let port = handle.net.local_address().map_or(0, |address| address.port());
    let mut found = paths::indirect_path_findings(&view.peers);
    found.extend(paths::nat_finding(&view.network));
    let dropped = handle.net.path_report().relay_dropped_packets;
    let limit = network.relay_bytes_per_s.filter(|_| network.has_relay_dropped_recently(dropped));
    found.extend(limit.map(|limit| paths::relay_drops_finding(dropped, limit)));
    let is_overdue = network.started_at.elapsed() >= FIRST_LOOKUP_GRACE_PERIOD;
    for name in &own.advertised_addresses {
        if name.error.is_some() || (name.addresses.is_empty() && is_overdue) {
            found.push(paths::unresolved_name_finding(
                "advertise",
                &name.configured_address.to_string(),
                name.error.as_deref(),
            ));
        }
    }
    let advertised: Vec<_> =
        own.advertised_addresses.iter().flat_map(|name| name.addresses.iter().copied()).collect();
    found.extend(paths::advertised_ip_mismatch_finding(&advertised, &view.network.observed));
    for (peer, name, error) in network.unresolved_peers() {
        if error.is_some() || is_overdue {
            found.push(if view.path_to(peer).is_none_or(|path| path.kind == PathKind::None) {
                paths::unresolved_name_finding("peer", &name.to_string(), error.as_deref())
            } else {
                paths::unresolved_name_of_linked_peer_finding(&name.to_string())
            });
        }
    }
    found.extend(match &own.port_mapping {
        None | Some(PortMappingState::Pending) => None,
        Some(PortMappingState::Mapped { udp, tcp }) => {
            Some(paths::port_mapping_finding(Ok((*udp, *tcp)), port))
        }
        Some(PortMappingState::Failed(error)) => Some(paths::port_mapping_finding(Err(error), port)),
    });
    found
}

/// Builds this node's response to a query for its links.
pub async fn build_link_list(handle: &NetworkHandle) -> NodeLinkReport {
    let report = handle.net.path_report().peer_paths.into_iter();
    let with_path: BTreeSet<NodeId> = report
        .filter(|path| !matches!(path.path, traversal::PathKind::NoDataPath))
        .map(|path| path.peer)
        .collect();
    // The link to a killed node of an older version keeps its path until it times out.
    let alive = handle.actor.query_node(move |node| {
        let members =
            node.members().into_iter().filter(|member| member.linked && with_path.contains(&member.node));
        let alive = members.filter(|member| {
            member.state == MemberState::Alive || member.heard.is_some_and(|ago| ago < RECENTLY_SEEN_WINDOW)
        });
        alive.map(|member| member.node).collect()
    });
    NodeLinkReport {
        is_relay: handle.state.relay_bytes_per_s.is_some(),
        linked_peers: alive.await.unwrap_or_default(),
    }
}

/// Queries peers for their links, and returns findings for the pairs of members that have no path to each
/// other.
pub async fn find_unreachable_pairs(handle: &NetworkHandle) -> Vec<Finding> {
    let (me, names) =
        (handle.actor.id(), handle.actor.query_node(members_expected_to_be_linked).await.unwrap_or_default());
    if !names.contains_key(&me) || names.len() < 3 {
        return Vec::new();
    }
    let name = |node: NodeId| names.get(&node).cloned().unwrap_or_else(|| node.short());
    let first = collect_peer_link_lists(handle, &names).await;
    let suspected = first.unreachable_pairs();
    if suspected.is_empty() && first.older_version_peers_finding(me, name).is_none() {
        return Vec::new();
    }
    sleep(UNREACHABLE_PAIR_RECHECK_DELAY).await;
    let (second, view) = tokio::join!(collect_peer_link_lists(handle, &names), network::report_paths(handle));
    let mut confirmed = second.unreachable_pairs();
    // `findings` reports this node's own pairs where a relay refused.
    let is_refused = |peer: NodeId| view.path_to(peer).is_some_and(|path| path.refused_by.is_some());
    confirmed.retain(|&(a, b), _| {
        suspected.contains_key(&(a, b)) && !(a == me && is_refused(b)) && !(b == me && is_refused(a))
    });
    pairs::findings(&confirmed, me, name)
        .into_iter()
        .chain(second.older_version_peers_finding(me, name))
        .collect()
}

/// Returns the names of the members that should all be linked to each other.
fn members_expected_to_be_linked(node: &Node) -> BTreeMap<NodeId, String> {
    let members = node.members();
    let zone = members.iter().find(|member| member.node == node.id()).map(|own| own.info.zone.clone());
    let linkable = members.into_iter().filter(|member| {
        Some(&member.info.zone) == zone.as_ref()
            && !member.info.is_scheduled()
            && member.info.left != Some(true)
    });
    linkable.map(|member| (member.node, member.name)).collect()
}

async fn collect_peer_link_lists(handle: &NetworkHandle, members: &BTreeMap<NodeId, String>) -> LinkSurvey {
    let own = build_link_list(handle).await;
    let peers =
        own.linked_peers.iter().copied().filter(|peer| members.contains_key(peer)).take(SURVEYED_PEERS_MAX);
    let query = |peer: NodeId| async move {
        (peer, timeout(LINK_QUERY_TIMEOUT, query_links(&handle.net, peer)).await)
    };
    let mut survey = LinkSurvey { members: members.keys().copied().collect(), ..LinkSurvey::default() };
    for (peer, response) in join_all(peers.map(query)).await {
        match response {
            Ok(Ok(list)) => {
                survey.links_by_node.insert(peer, list);
            }
            // An older version responds with an abort marker, which is not a valid head.
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                survey.older_version_peers.insert(peer);
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
    survey.links_by_node.insert(handle.actor.id(), own);
    survey
}

/// Queries a node for its links.
async fn query_links(net: &Net, node: NodeId) -> io::Result<NodeLinkReport> {
    let mut recv = query::send_query(net, node, 10, None).await?;
    frame::read_sole_head("a node's list of links", &mut recv, LINK_LIST_BYTES_MAX).await
}
