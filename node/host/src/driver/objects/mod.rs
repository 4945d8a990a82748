//! Admits other nodes' requests for objects. `orbweave-store` serves them.

#[cfg(test)]
mod tests;

use super::NodeHandle;
use super::shares::Shares;
use orbweave_model::NodeId;
use orbweave_net::{RecvStream, SendStream};

/// Concurrent requests of one peer.
const SERVES_EACH_MAX: usize = 128;

static SHARES: Shares = Shares::new(SERVES_EACH_MAX);

/// Serves a member's request.
pub async fn serve(handle: NodeHandle, peer: NodeId, send: SendStream, recv: RecvStream) {
    handle.stores().serve(peer, SHARES.of(peer), send, recv).await;
}
