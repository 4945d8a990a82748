//! A Kademlia wrapper that reports the addresses that Kademlia tries to dial.
//!
//! A query finds peers that are not admitted, and the allow-list prevents Kademlia from dialling them. The
//! node needs their addresses so that it can dial them over QUIC, where admission happens.

use crate::limit::FOUND_MAX;
use libp2p::core::{Endpoint, Multiaddr, transport::PortUse};
use libp2p::kad::{self, store::MemoryStore};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent,
    ToSwarm,
};
use libp2p::{PeerId, kad::store::MemoryStoreConfig};
use std::collections::VecDeque;
use std::task::{Context, Poll};

pub(crate) type Kad = kad::Behaviour<MemoryStore>;

/// A libp2p behaviour that wraps Kademlia to report the addresses that Kademlia tries to dial. It precedes
/// the allow-list among the behaviours, so it also sees the dials that the allow-list rejects.
pub(crate) struct RoutingBehaviour {
    pub(crate) kad: Kad,
    discovered_peers_to_report: VecDeque<(PeerId, Vec<Multiaddr>)>,
}

#[derive(Debug)]
pub(crate) enum RoutingEvent {
    /// Kademlia has addresses for this peer.
    AddressesFound(PeerId, Vec<Multiaddr>),
    /// Any other Kademlia event. These are ignored.
    Other,
}

impl RoutingBehaviour {
    /// Creates a Kademlia server that stores no records.
    pub(crate) fn new(peer: PeerId, config: kad::Config) -> Self {
        let store = MemoryStoreConfig {
            max_records: 1,
            max_value_bytes: 64,
            max_provided_keys: 1,
            max_providers_per_key: 1,
        };
        let mut kad = kad::Behaviour::with_config(peer, MemoryStore::with_config(peer, store), config);
        kad.set_mode(Some(kad::Mode::Server));
        Self { kad, discovered_peers_to_report: VecDeque::new() }
    }
}

impl NetworkBehaviour for RoutingBehaviour {
    type ConnectionHandler = <Kad as NetworkBehaviour>::ConnectionHandler;
    type ToSwarm = RoutingEvent;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.kad.handle_pending_inbound_connection(connection, local, remote)
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.kad.handle_established_inbound_connection(connection, peer, local, remote)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        let known = self.kad.handle_pending_outbound_connection(connection, peer, addresses, role)?;
        if let Some(peer) = peer
            && !known.is_empty()
            && self.discovered_peers_to_report.len() < FOUND_MAX
        {
            self.discovered_peers_to_report.push_back((peer, known.clone()));
        }
        Ok(known)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.kad.handle_established_outbound_connection(connection, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        self.kad.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.kad.on_connection_handler_event(peer, connection, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        if let Some((peer, addresses)) = self.discovered_peers_to_report.pop_front() {
            return Poll::Ready(ToSwarm::GenerateEvent(RoutingEvent::AddressesFound(peer, addresses)));
        }
        self.kad.poll(cx).map(|event| event.map_out(|_| RoutingEvent::Other))
    }
}
