//! Carries ledger offers and forwarded join requests to the admitting nodes, over `Admin` streams.
//!
//! Admitting nodes of different zones usually have no link, so gateways forward offers. A forwarding node needs no
//! trust: it can withhold an offer or a reply, but cannot alter or forge one.

use crate::peers::query::{self};
use crate::peers::uplink::leaf_zones;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::Node;
use orbweave_model::NodeId;
use orbweave_net::Net;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The kinds of [`Request`] that are followed by an [`Offer`] and by a [`ForwardedJoin`].
pub const OFFER_QUERY: u8 = 14;
pub const JOIN_QUERY: u8 = 15;
/// Time for one node to store an offer and reply. Each forwarding step adds [`FORWARDING_TIMEOUT`].
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before an offer also goes to a zone's next gateway. The link to a failed gateway stays up for a while.
const NEXT_GATEWAY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of gateways on the path of an offer to a leaf.
const GATEWAYS_MAX: u8 = 4;
/// Maximum number of unreached nodes and zones that are taken from one response.
const UNREACHED_RECIPIENTS_MAX: usize = 1_024;

/// The nodes to which the recipient of an offer passes it on. Each step narrows the scope or leads from a leaf to a hub, so
/// offers cannot loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Scope {
    #[n(0)]
    RecipientOnly,
    /// The admitting nodes of the recipient's zone.
    #[n(1)]
    Zone,
    /// A gateway of every other zone.
    #[n(2)]
    OtherZones,
}

#[derive(Encode, Decode)]
#[cbor(map)]
pub struct Offer {
    #[n(0)]
    pub forwarding_scope: Scope,
    #[n(1)]
    pub signed_update: ByteVec,
    /// Set if the offer is for a leaf to which the sender has no link.
    #[n(2)]
    pub destination: Option<Destination>,
}

/// The leaf towards which gateways pass an offer on, without merging it.
#[derive(Debug, Clone, Encode, Decode)]
#[cbor(map)]
pub struct Destination {
    #[n(0)]
    pub zone: String,
    /// Number of gateways that may follow the receiver.
    #[n(1)]
    pub remaining_gateways: u8,
}

/// The response to an [`Offer`].
#[derive(Default, Encode, Decode)]
#[cbor(map)]
pub struct OfferReplies {
    #[n(0)]
    pub signed_replies: Vec<ByteVec>,
    #[n(1)]
    pub unreached_recipients: Vec<UnreachedRecipient>,
}

impl OfferReplies {
    pub fn and(mut self, other: Self) -> Self {
        self.signed_replies.extend(other.signed_replies);
        self.unreached_recipients
            .extend(other.unreached_recipients.into_iter().take(UNREACHED_RECIPIENTS_MAX));
        self
    }
}

/// An admitting node, or a zone if `node` is `None`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct UnreachedRecipient {
    #[n(0)]
    pub node: Option<NodeId>,
    #[n(1)]
    pub name: String,
}

/// A join request with a ticket proof, which a member that may not admit passes on.
#[derive(Encode, Decode)]
#[cbor(map)]
pub struct ForwardedJoin {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub request: ByteVec,
}

/// The response to a [`ForwardedJoin`]. `response` is empty if the request was refused.
#[derive(Encode, Decode)]
#[cbor(map)]
pub struct JoinVerdict {
    #[n(0)]
    pub response: ByteVec,
    #[n(1)]
    pub refusal: Option<String>,
}

/// One recipient of an offer.
pub struct Route {
    /// The linked nodes to send to, of which one must respond.
    pub next_hops: Vec<NodeId>,
    forwarding_scope: Scope,
    destination: Option<Destination>,
    /// The nodes or zones that depend on this route.
    final_recipients: Vec<UnreachedRecipient>,
}

/// Returns the routes to the other admitting nodes of this zone. A node that has received its key since it
/// started does not publish that yet, but appears in `holders`.
pub fn routes_within_zone(node: &Node, net: &Net, holders: &BTreeSet<NodeId>) -> Vec<Route> {
    let down = node.down();
    let admits = |id: &NodeId| node.has_admission_key(*id) == Some(true) || holders.contains(id);
    let is_other = |id: &NodeId| *id != node.id() && !node.authority().is_revoked(&(*id).into());
    let route = |id: NodeId| Route {
        next_hops: (net.is_up(id) && !down.contains(&id)).then_some(id).into_iter().collect(),
        forwarding_scope: Scope::RecipientOnly,
        destination: None,
        final_recipients: vec![UnreachedRecipient { node: Some(id), name: node.name(id) }],
    };
    node.known().filter(admits).filter(is_other).map(route).collect()
}

/// Returns the routes to the other hubs. If `may_delegate` is set and this node is not a gateway, the only route
/// is through a gateway of its own zone.
pub fn routes_to_other_zones(node: &Node, net: &Net, may_delegate: bool) -> Vec<Route> {
    let (own, mut others): (Vec<_>, Vec<_>) = node.zones().into_iter().partition(|zone| zone.own);
    let leaves = leaf_zones(node);
    others.retain(|zone| !leaves.contains(&zone.name));
    let down = node.down();
    let linked = |gateways: &[NodeId]| {
        gateways.iter().copied().filter(|id| net.is_up(*id) && !down.contains(id)).collect()
    };
    let routes = others.into_iter().map(|zone| Route {
        next_hops: linked(&zone.gateways),
        forwarding_scope: Scope::Zone,
        destination: None,
        final_recipients: vec![UnreachedRecipient { node: None, name: zone.name }],
    });
    let mut routes: Vec<Route> = routes.collect();
    if let Some(carrier) = node.uplink_report().and_then(|report| report.gateway) {
        let beyond = routes.extract_if(.., |route| !route.next_hops.contains(&carrier));
        let final_recipients: Vec<_> = beyond.flat_map(|route| route.final_recipients).collect();
        if !final_recipients.is_empty() {
            routes.push(Route {
                next_hops: vec![carrier],
                forwarding_scope: Scope::OtherZones,
                destination: None,
                final_recipients,
            });
        }
    }
    let own_gateways = own.first().map_or(&[][..], |zone| &zone.gateways);
    if !may_delegate || routes.is_empty() || own_gateways.contains(&node.id()) {
        return routes;
    }
    let covers = routes.into_iter().flat_map(|route| route.final_recipients).collect();
    vec![Route {
        next_hops: linked(own_gateways),
        forwarding_scope: Scope::OtherZones,
        destination: None,
        final_recipients: covers,
    }]
}

/// Returns the routes to the leaves that have one of `holders`. Without `may_delegate`, only linked ones are reached.
pub fn routes_to_leaves(
    node: &Node,
    net: &Net,
    holders: &BTreeSet<NodeId>,
    may_delegate: bool,
) -> Vec<Route> {
    let statuses = node.zone_statuses().into_iter().filter(|(zone, (_, status))| {
        status.is_leaf && zone != node.zone() && status.nodes.iter().any(|of| holders.contains(&of.id))
    });
    let routes = statuses.map(|(zone, (_, status))| {
        let next_hops: Vec<NodeId> =
            status.nodes.iter().map(|of| of.id).filter(|id| net.is_up(*id)).collect();
        if next_hops.is_empty() && may_delegate {
            return route_towards(node, net, Destination { zone, remaining_gateways: GATEWAYS_MAX });
        }
        // Holders that do not reply are reported by name.
        Route { next_hops, forwarding_scope: Scope::Zone, destination: None, final_recipients: Vec::new() }
    });
    routes.collect()
}

/// Returns the route to the next gateway on the path to a leaf.
pub fn route_towards(node: &Node, net: &Net, Destination { zone, remaining_gateways }: Destination) -> Route {
    let remaining = remaining_gateways.min(GATEWAYS_MAX).checked_sub(1);
    let hops = node.next_hops_to_zone(&zone).into_iter().filter(|id| remaining.is_some() && net.is_up(*id));
    Route {
        next_hops: hops.take(1).collect(),
        forwarding_scope: Scope::Zone,
        destination: remaining.map(|remaining_gateways| Destination { zone, remaining_gateways }),
        final_recipients: Vec::new(),
    }
}

/// Sends an offer along all routes concurrently, and returns the replies of each, which are not verified yet.
pub async fn send_offer(net: &Net, routes: Vec<Route>, signed: &[u8]) -> Vec<OfferReplies> {
    let send = |route: Route| async move {
        let Route { next_hops: via, forwarding_scope: scope, destination, final_recipients: covers } = route;
        let offer = &Offer { forwarding_scope: scope, signed_update: signed.to_vec().into(), destination };
        let attempt = |(index, peer): (u32, NodeId)| async move {
            sleep(NEXT_GATEWAY_DELAY * index).await;
            match query::call::<OfferReplies>(net, peer, OFFER_QUERY, offer).await.ok()? {
                Some(replies) => {
                    (scope != Scope::RecipientOnly || !replies.signed_replies.is_empty()).then_some(replies)
                }
                // An older version accepts only its own tickets, and does not forward.
                None => (scope == Scope::RecipientOnly).then(OfferReplies::default),
            }
        };
        let attempts: FuturesUnordered<_> = (0..).zip(via).map(attempt).collect();
        let mut responses = attempts.filter_map(std::future::ready);
        let first = timeout(REPLY_TIMEOUT + FORWARDING_TIMEOUT * scope as u32, responses.next()).await;
        first
            .ok()
            .flatten()
            .unwrap_or(OfferReplies { signed_replies: Vec::new(), unreached_recipients: covers })
    };
    join_all(routes.into_iter().map(send)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_golden::pinned;
    use orbweave_model::wire;

    #[test]
    fn message_encodings_are_stable() {
        let (node, bytes) = (NodeId([1; 32]), || ByteVec::from(vec![2, 3]));
        let unreached =
            [Some(node), None].map(|node| UnreachedRecipient { node, name: "north".to_owned() }).to_vec();
        let offers = [Scope::RecipientOnly, Scope::Zone, Scope::OtherZones].map(|scope| Offer {
            forwarding_scope: scope,
            signed_update: bytes(),
            destination: None,
        });
        let messages = (
            offers,
            OfferReplies { signed_replies: vec![bytes()], unreached_recipients: unreached },
            ForwardedJoin { node, request: bytes() },
            JoinVerdict { response: bytes(), refusal: Some("no".to_owned()) },
        );
        pinned!("ticket-messages", &wire::encode(&messages));
        let destination = Some(Destination { zone: "ship".to_owned(), remaining_gateways: 3 });
        let offer = Offer { forwarding_scope: Scope::Zone, signed_update: bytes(), destination };
        pinned!("ticket-offer-for-leaf", &wire::encode(&offer));
    }
}
