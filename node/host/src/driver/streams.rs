//! Dispatches each stream that a peer opens to the subsystem that serves that kind of stream.

use super::NodeHandle;
use super::parts::NodeParts;
use crate::admin::query_server::{self, QueryServer};
use crate::peers::gate::{AuthorizerHandles, NodeGate};
use crate::peers::messages;
use crate::peers::tickets::TicketService;
use crate::{secrets, stores};
use orbweave_ingress::serving;
use orbweave_net::{IncomingStream, StreamKind};
use std::sync::Arc;

impl NodeGate {
    /// Connects this authorizer to a running node, which then serves the streams that peers open.
    pub fn serve_streams_for(&self, handle: NodeHandle) {
        let NodeHandle(parts) = handle;
        let queries = Arc::new(parts.query_server());
        let tickets = self.start_tickets(parts.actor.clone(), parts.net.clone(), parts.clock.clone());
        self.attach_node_handles(AuthorizerHandles {
            actor: parts.actor.clone(),
            clock: parts.clock.clone(),
            emulated_links: parts.net.emulated().cloned(),
            tickets: Arc::clone(&tickets),
            dispatch_stream: Box::new(move |stream| dispatch_stream(&parts, &queries, &tickets, stream)),
        });
    }
}

/// Serves a peer's stream in a new task, or returns the stream if the actor has to handle it.
fn dispatch_stream(
    parts: &NodeParts,
    queries: &Arc<QueryServer>,
    tickets: &Arc<TicketService>,
    stream: IncomingStream,
) -> Option<IncomingStream> {
    let IncomingStream { peer, kind, .. } = stream;
    match kind {
        StreamKind::Http | StreamKind::Invoke => {
            tokio::spawn(serving::serve_stream(parts.ingress.clone(), peer, kind, stream.send, stream.recv))
        }
        StreamKind::Admin => {
            let (queries, tickets) = (Arc::clone(queries), Arc::clone(tickets));
            tokio::spawn(query_server::serve(queries, tickets, peer, stream.send, stream.recv))
        }
        StreamKind::Letter => tokio::spawn(messages::receive(parts.actor.inbox().clone(), peer, stream.recv)),
        StreamKind::Secret => tokio::spawn(secrets::serve(parts.secrets.clone(), stream)),
        StreamKind::Object => tokio::spawn(stores::serve_object_request(
            parts.store_driver.clone(),
            peer,
            stream.send,
            stream.recv,
        )),
        _ => return Some(stream),
    };
    None
}
