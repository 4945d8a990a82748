//! Converts the ground station sites, orbits and passes that the core computes into API views.

use crate::clock::MeshClock;
use crate::inbox::ActorHandle;
use orbweave_api::sky::{LinkView, Sky};
use orbweave_core::{Node, sky};

/// Number of links shown for each node, the shortest first, in addition to the responding node's own links.
const LINKS_SHOWN: usize = 4;

/// Returns the current sites, orbits and passes. The computation takes tenths of a second in a large fleet,
/// so it runs outside the node's task.
pub async fn sky(actor: &ActorHandle, clock: &MeshClock) -> Sky {
    let now = clock.corrected_wall();
    let plans = actor.ask(Node::link_plans).await.unwrap_or_default();
    let computed = tokio::task::spawn_blocking(move || sky::Sky::at(now, &plans)).await;
    Sky::of(now, computed.unwrap_or_default())
}

/// Returns the round-trip times between nodes.
pub fn links(node: &Node) -> Vec<LinkView> {
    node.round_trips(LINKS_SHOWN).into_iter().map(LinkView::of).collect()
}
