//! From what the core computes of places, orbits and passes to what the API says of them.

use crate::clock::MeshClock;
use crate::inbox::ActorHandle;
use orbweave_api::sky::{LinkView, Sky};
use orbweave_core::{Node, sky};

/// Of links that the answering node does not have itself, each node shows so many, the shortest.
const LINKS_SHOWN: usize = 4;

/// The sky as it is now. It takes tenths of a second in a large fleet, so that it is computed beside the node.
pub async fn sky(actor: &ActorHandle, clock: &MeshClock) -> Sky {
    let now = clock.corrected_wall();
    let plans = actor.ask(Node::link_plans).await.unwrap_or_default();
    let computed = tokio::task::spawn_blocking(move || sky::Sky::at(now, &plans)).await;
    Sky::of(now, computed.unwrap_or_default())
}

/// How far nodes are from one another.
pub fn links(node: &Node) -> Vec<LinkView> {
    node.round_trips(LINKS_SHOWN).into_iter().map(LinkView::of).collect()
}
