//! Probes which transports reach an address. A firewall may allow TCP and block UDP, or the reverse.
//!
//! Probes are unauthenticated and use new sockets, so that no firewall or NAT has state from earlier packets.
//! Any response counts, and no admission takes place.

use crate::limit::{DIAL_DEADLINE, REACH_AGAIN};
use crate::tls::{self, TlsConfigs};
use crate::{PeerAddress, endpoint};
use futures::future::join_all;
use orbweave_model::NodeId;
use orbweave_model::limit::{ADDRESSES_MAX, MEMBERS_MAX};
use orbweave_trust::SecretKey;
use quinn::ConnectionError;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The multistream-select header, which both sides of a libp2p connection send first.
const LIBP2P_GREETING: &[u8; 20] = b"\x13/multistream/1.0.0\n";

/// The transports on which a node responded at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reach {
    /// Whether QUIC responded over UDP.
    pub udp: bool,
    /// Whether libp2p responded over TCP.
    pub tcp: bool,
}

/// Probes whether a node responds at `address` over UDP and over TCP. The two probes run concurrently and
/// take at most [`DIAL_DEADLINE`].
pub async fn reach(address: SocketAddr) -> Reach {
    tls::install_crypto_provider();
    let (udp, tcp) = tokio::join!(responds_on_udp(address), responds_on_tcp(address));
    Reach { udp, tcp }
}

async fn responds_on_udp(address: SocketAddr) -> bool {
    let throwaway_key = SecretKey::from_bytes(endpoint::random_seed());
    let Ok((endpoint, _)) = TlsConfigs::new(&throwaway_key)
        .and_then(|tls| endpoint::create_client_endpoint(&throwaway_key, &tls))
    else {
        return false;
    };
    // No node has this name, so the handshake fails. A rejection still counts as a response.
    let Ok(connecting) = endpoint.connect(address, &tls::server_name(&throwaway_key.node_id())) else {
        return false;
    };
    match timeout(DIAL_DEADLINE, connecting).await {
        Ok(Err(ConnectionError::TimedOut | ConnectionError::LocallyClosed)) | Err(_) => false,
        Ok(_) => true,
    }
}

async fn responds_on_tcp(address: SocketAddr) -> bool {
    let greeted = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(LIBP2P_GREETING).await?;
        let mut response = [0; LIBP2P_GREETING.len()];
        stream.read_exact(&mut response).await?;
        Ok::<_, io::Error>(response == *LIBP2P_GREETING)
    };
    matches!(timeout(DIAL_DEADLINE, greeted).await, Ok(Ok(true)))
}

/// Tracks the peers that respond over TCP but not over QUIC, which indicates that UDP to them is blocked.
#[derive(Debug, Default)]
pub(crate) struct TcpOnlyPeers {
    /// For each peer, the time of the last probe and the addresses that responded over TCP only.
    probe_results: Mutex<BTreeMap<NodeId, (Instant, Vec<SocketAddr>)>>,
    probe_lock: tokio::sync::Mutex<()>,
}

impl TcpOnlyPeers {
    /// Probes a peer after a failed dial. Does nothing if another probe is running or this peer was probed
    /// recently.
    pub(crate) async fn probe(&self, to: &PeerAddress) {
        let Ok(_guard) = self.probe_lock.try_lock() else { return };
        if self.lock_probe_results().get(&to.node).is_some_and(|(at, _)| at.elapsed() < REACH_AGAIN) {
            return;
        }
        // Try TCP first: a peer that is down then costs only the first packet of a connection.
        let probe = |address: SocketAddr| async move {
            (responds_on_tcp(address).await && !responds_on_udp(address).await).then_some(address)
        };
        let found = join_all(to.addresses.iter().copied().take(ADDRESSES_MAX).map(probe)).await;
        let mut table = self.lock_probe_results();
        if table.len() >= MEMBERS_MAX {
            table.clear();
        }
        table.insert(to.node, (Instant::now(), found.into_iter().flatten().collect()));
    }

    /// Removes a peer's entry once a link to it is up.
    pub(crate) fn remove_peer(&self, peer: &NodeId) {
        self.lock_probe_results().remove(peer);
    }

    pub(crate) fn peers(&self) -> Vec<PeerAddress> {
        let table = self.lock_probe_results();
        let found = table.iter().filter(|(_, (_, addresses))| !addresses.is_empty());
        found
            .map(|(node, (_, addresses))| PeerAddress { node: *node, addresses: addresses.clone() })
            .collect()
    }

    fn lock_probe_results(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, Vec<SocketAddr>)>> {
        self.probe_results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
