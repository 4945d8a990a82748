//! The socket's table of open [tunnels](crate::tunnel), each with its send queue.

use crate::limit::TUNNELS_PER_PEER_MAX;
use bytes::Bytes;
use orbweave_model::NodeId;
use orbweave_paths::tunnel_placeholder_address;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::mpsc;

/// The table of open TCP tunnels. Removing a tunnel from the table closes it.
#[derive(Default)]
pub(crate) struct TunnelTable {
    open_tunnels: Mutex<BTreeMap<SocketAddr, (NodeId, mpsc::Sender<Bytes>)>>,
    next_tunnel_number: AtomicU64,
    pins: Mutex<BTreeMap<SocketAddr, Weak<()>>>,
}

impl TunnelTable {
    /// Keeps a tunnel that carries a user's session, and so no link, open until the result is dropped.
    pub(crate) fn pin(&self, tunnel: SocketAddr) -> Arc<()> {
        let (pin, mut pins) = (Arc::new(()), self.pins.lock().unwrap_or_else(PoisonError::into_inner));
        pins.retain(|_, pin| pin.strong_count() > 0);
        pins.insert(tunnel, Arc::downgrade(&pin));
        pin
    }

    pub(crate) fn is_pinned(&self, tunnel: &SocketAddr) -> bool {
        self.pins
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(tunnel)
            .is_some_and(|pin| pin.strong_count() > 0)
    }

    /// Queues datagrams to be sent through `tunnel`. A full queue drops them, so that QUIC's congestion
    /// control sees the loss.
    pub(crate) fn send<'a>(&self, tunnel: SocketAddr, datagrams: impl Iterator<Item = &'a [u8]>) {
        if let Some((_, queue)) = self.lock_open_tunnels().get(&tunnel) {
            datagrams.for_each(|datagram| drop(queue.try_send(Bytes::copy_from_slice(datagram))));
        }
    }

    pub(crate) fn close_all(&self) {
        self.lock_open_tunnels().clear();
    }

    pub(crate) fn insert(&self, peer: NodeId, queue: mpsc::Sender<Bytes>) -> SocketAddr {
        let address = tunnel_placeholder_address(self.next_tunnel_number.fetch_add(1, Ordering::Relaxed));
        let mut open = self.lock_open_tunnels();
        let peer_tunnels: Vec<_> = open
            .iter()
            .filter(|(at, (node, _))| *node == peer && !self.is_pinned(at))
            .map(|(at, _)| *at)
            .collect();
        if peer_tunnels.len() >= TUNNELS_PER_PEER_MAX {
            open.remove(&peer_tunnels[0]);
        }
        open.insert(address, (peer, queue));
        address
    }

    pub(crate) fn lock_open_tunnels(
        &self,
    ) -> MutexGuard<'_, BTreeMap<SocketAddr, (NodeId, mpsc::Sender<Bytes>)>> {
        self.open_tunnels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
