//! Converts the ground station sites, orbits and passes that the core computes into API views.

use crate::clock::MeshClock;
use crate::inbox::ActorHandle;
use orbweave_api::sky::{LinkView, Sky};
use orbweave_core::{Node, sky};

/// Number of links that are shown for each node; the links with the lowest round-trip times are chosen. The
/// local node's own links are shown in addition.
const LINKS_SHOWN_PER_NODE: usize = 4;

/// Returns the current ground station sites, satellite orbits and passes. The computation runs outside the
/// node's task, because it takes tenths of a second in a large fleet.
pub async fn compute_orbital_view(actor: &ActorHandle, clock: &MeshClock) -> Sky {
    let now = clock.corrected_wall_time();
    let plans = actor.query_node(Node::link_plans).await.unwrap_or_default();
    let computed = tokio::task::spawn_blocking(move || sky::Sky::at(now, &plans)).await;
    Sky::from_core(now, computed.unwrap_or_default())
}

/// Returns the round-trip times between nodes.
pub fn link_views(node: &Node) -> Vec<LinkView> {
    node.round_trips(LINKS_SHOWN_PER_NODE).into_iter().map(LinkView::from_round_trip).collect()
}
