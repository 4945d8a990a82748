//! Carries queries for logs, events, activity, drains and messages to other zones, through the gateways.

use super::coverage;
use super::zones::{self, ZoneQueries};
use crate::peers::query::{self, QUERY_STEP_TIMEOUT, REQUEST_BYTES_MAX, Request};
use crate::view::zone_reports::Leaves;
use minicbor::{Decode, Encode};
use orbweave_api::types::{NodeState, NodeView, ZoneContent};
use orbweave_api::zone_reports::Coverage;
use orbweave_core::Node;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_net::{RecvStream, SendStream, StreamKind};
use std::io;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub const FORWARD_QUERY: u8 = 23;
/// The kinds of query that are passed on. None of them depends on the identity of the requester.
const FORWARDED_KINDS: [u8; 10] = [1, 2, 11, 21, 22, 27, 28, 29, 31, 32];
/// Between two leaves: the gateway of each, and the two gateways that carry them.
pub const GATEWAYS_MAX: u8 = 4;
/// Half of the streams of a link, so that the other half stays free for requests between zones.
static FORWARD_PERMITS: Semaphore = Semaphore::const_new(128);

/// A node to query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub node: NodeId,
    pub name: String,
    /// The node's zone, if that is not this node's.
    pub remote_zone: Option<String>,
}

impl Target {
    pub fn in_this_zone(node: &Node, id: NodeId) -> Self {
        Self { node: id, name: node.name(id), remote_zone: None }
    }

    pub fn is_covered(&self, zones: &ZoneQueries, coverage: &Coverage) -> bool {
        coverage::includes(coverage, self.remote_zone.as_ref().unwrap_or(&zones.own_zone_name))
    }
}

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct ForwardedQuery {
    #[n(0)]
    request: Request,
    #[n(1)]
    zone: String,
    /// Number of gateways that may follow the receiver.
    #[n(2)]
    remaining_gateways: u8,
}

/// Returns the live nodes of other hubs that `is_wanted` selects, and a gateway of each hub whose nodes are
/// unknown. For leaves, see [`coverage`](super::coverage).
pub async fn remote_targets(
    zones: &ZoneQueries,
    is_wanted: impl Fn(&ZoneContent, &NodeView) -> bool,
) -> (Vec<Target>, Vec<Target>) {
    // The reports of zones are too large for scheduled links.
    let others = zones
        .actor
        .query_node(|node| if node.is_scheduled(node.id()) { Vec::new() } else { zones::own_and_hubs(node) });
    let mut others = others.await.unwrap_or_default();
    others.retain(|zone| !zone.own);
    let reports =
        if others.is_empty() { Vec::new() } else { zones::current_remote_zone_reports(zones).await };
    let (mut targets, mut unknown) = (Vec::new(), Vec::new());
    for zone in others {
        let target = |node, name: &str| Target {
            node,
            name: name.replace(char::is_control, " "),
            remote_zone: Some(zone.name.clone()),
        };
        match reports.iter().find(|report| report.zone == zone.name) {
            Some(report) => {
                let nodes = report
                    .nodes
                    .iter()
                    .filter(|node| node.state == NodeState::Alive && is_wanted(report, node));
                targets.extend(nodes.map(|node| target(node.id, &node.name)));
            }
            None => unknown
                .extend(zone.gateways.first().map(|node| target(*node, &format!("zone {}", zone.name)))),
        }
    }
    (targets, unknown)
}

/// Returns the zone of a node of another zone.
pub async fn zone_of(zones: &ZoneQueries, target: NodeId) -> Option<String> {
    let (mut in_hubs, _) = remote_targets(zones, |_, node| node.id == target).await;
    if let Some(found) = in_hubs.pop() {
        return found.remote_zone;
    }
    let mut all = coverage::known_zones(zones, Leaves::All).await.zones.into_iter();
    Some(all.find(|zone| zone.nodes.iter().any(|node| node.id == target))?.zone)
}

/// Sends a query to a node of any zone, and returns the response stream.
pub async fn send_request(zones: &ZoneQueries, target: &Target, request: &Request) -> io::Result<RecvStream> {
    let Some(zone) = target.remote_zone.clone() else {
        return query::send_request(&zones.net, target.node, request).await;
    };
    route(
        zones,
        target.node,
        ForwardedQuery { request: request.clone(), zone, remaining_gateways: GATEWAYS_MAX },
    )
    .await
}

async fn route(zones: &ZoneQueries, node: NodeId, mut query: ForwardedQuery) -> io::Result<RecvStream> {
    if zones.net.is_up(node) || query.zone == zones.own_zone_name {
        return query::send_request(&zones.net, node, &query.request).await;
    }
    let gateway = next_gateway(zones, &query.zone).await;
    let Some((gateway, remaining)) = gateway.zip(query.remaining_gateways.min(GATEWAYS_MAX).checked_sub(1))
    else {
        return Err(io::Error::other(format!("no gateway to zone {} is reachable", query.zone)));
    };
    query.remaining_gateways = remaining;
    let outer = Request { kind: FORWARD_QUERY, node: Some(node), ..query.request.clone() };
    let heads =
        frame::head_bytes(&outer, REQUEST_BYTES_MAX).zip(frame::head_bytes(&query, REQUEST_BYTES_MAX));
    let (outer, inner) = heads.ok_or_else(|| io::Error::other("the request is too long"))?;
    let (mut send, recv) = zones.net.open(gateway, StreamKind::Admin).await.map_err(io::Error::other)?;
    send.write_all(&[outer, inner].concat()).await?;
    send.finish()?;
    Ok(recv)
}

/// Returns the linked node through which a zone is reached.
pub async fn next_gateway(zones: &ZoneQueries, name: &str) -> Option<NodeId> {
    let zone = name.to_owned();
    let hops = zones.actor.query_node(move |node| node.next_hops_to_zone(&zone)).await?;
    if let Some(hop) = hops.into_iter().find(|hop| zones.net.is_up(*hop)) {
        return Some(hop);
    }
    // A node that is no gateway may have a link all the same.
    let zone = zones.actor.query_node(Node::zones).await?.into_iter().find(|zone| zone.name == name)?;
    zone.gateways.into_iter().find(|gateway| zones.net.is_up(*gateway))
}

/// Passes a member's query on towards `node`, and the response back.
pub async fn serve(
    zones: &ZoneQueries,
    node: NodeId,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> io::Result<()> {
    let opening = async {
        let query: ForwardedQuery =
            frame::read_sole_head("a forwarded query", recv, REQUEST_BYTES_MAX).await?;
        match FORWARDED_KINDS.contains(&query.request.kind) {
            true => route(zones, node, query).await,
            false => Err(io::Error::other("this kind of query is not forwarded")),
        }
    };
    relay(send, opening).await
}

/// Opens the stream of a response, and copies it to `send`.
pub async fn relay(
    send: &mut SendStream,
    opening: impl Future<Output = io::Result<RecvStream>>,
) -> io::Result<()> {
    let _permit = FORWARD_PERMITS.try_acquire().map_err(io::Error::other)?;
    let mut response = timeout(QUERY_STEP_TIMEOUT, opening).await??;
    let mut buffer = vec![0; 16 * 1024];
    loop {
        let length = tokio::select! {
            length = AsyncReadExt::read(&mut response, &mut buffer) => length?,
            stopped = send.stopped() => return stopped.map(drop),
        };
        if length == 0 {
            return send.finish();
        }
        timeout(QUERY_STEP_TIMEOUT, send.write_all(&buffer[..length])).await??;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let request = Request { follow: true, since_ms: Some(7), ..Request::new(1, "shop".parse().unwrap()) };
        let query = ForwardedQuery { request, zone: "south".to_owned(), remaining_gateways: 1 };
        let bytes = orbweave_golden::pinned!("forwarded-query", &orbweave_model::wire::encode(&query));
        assert_eq!(minicbor::decode::<ForwardedQuery>(&bytes).unwrap(), query);
    }
}
