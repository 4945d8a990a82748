//! What gets through to an address: a firewall may let TCP pass and UDP not, or the reverse.
//!
//! A node is asked as a stranger would ask it, from new sockets, so that nothing on the way
//! remembers an earlier packet. Whatever it answers will do: nobody is admitted by it.

use crate::limit::{DIAL_DEADLINE, REACH_AGAIN};
use crate::tls::{self, Tls};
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

/// The first words of libp2p on a connection, said by both sides (multistream-select).
const LIBP2P_GREETING: &[u8; 20] = b"\x13/multistream/1.0.0\n";

/// Which transports of a node answered at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reach {
    /// quinn.
    pub udp: bool,
    /// libp2p.
    pub tcp: bool,
}

/// Asks both transports at once. Takes [`DIAL_DEADLINE`] at most.
pub async fn reach(address: SocketAddr) -> Reach {
    tls::install_crypto_provider();
    let (udp, tcp) = tokio::join!(answers_on_udp(address), answers_on_tcp(address));
    Reach { udp, tcp }
}

async fn answers_on_udp(address: SocketAddr) -> bool {
    let nobody = SecretKey::from_bytes(endpoint::random_seed());
    let Ok((endpoint, _)) = Tls::new(&nobody).and_then(|tls| endpoint::client(&nobody, &tls)) else {
        return false;
    };
    // Nobody has this name, so the handshake fails: that it fails is an answer.
    let Ok(connecting) = endpoint.connect(address, &tls::server_name(&nobody.node_id())) else {
        return false;
    };
    match timeout(DIAL_DEADLINE, connecting).await {
        Ok(Err(ConnectionError::TimedOut | ConnectionError::LocallyClosed)) | Err(_) => false,
        Ok(_) => true,
    }
}

async fn answers_on_tcp(address: SocketAddr) -> bool {
    let greeted = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(LIBP2P_GREETING).await?;
        let mut answer = [0; LIBP2P_GREETING.len()];
        stream.read_exact(&mut answer).await?;
        Ok::<_, io::Error>(answer == *LIBP2P_GREETING)
    };
    matches!(timeout(DIAL_DEADLINE, greeted).await, Ok(Ok(true)))
}

/// Peers that quinn did not reach and libp2p would: those to which UDP does not pass.
#[derive(Debug, Default)]
pub(crate) struct TcpOnly {
    /// When each was looked at, and where it answered over TCP alone.
    looked: Mutex<BTreeMap<NodeId, (Instant, Vec<SocketAddr>)>>,
    turn: tokio::sync::Mutex<()>,
}

impl TcpOnly {
    /// A dial of this peer failed. One is looked at at a time, and each once in a while.
    pub(crate) async fn look(&self, to: &PeerAddress) {
        let Ok(_turn) = self.turn.try_lock() else { return };
        if self.table().get(&to.node).is_some_and(|(at, _)| at.elapsed() < REACH_AGAIN) {
            return;
        }
        // Who is dead answers nowhere, and costs no more than the first packet of a connection.
        let look = |address: SocketAddr| async move {
            (answers_on_tcp(address).await && !answers_on_udp(address).await).then_some(address)
        };
        let found = join_all(to.addresses.iter().copied().take(ADDRESSES_MAX).map(look)).await;
        let mut table = self.table();
        if table.len() >= MEMBERS_MAX {
            table.clear();
        }
        table.insert(to.node, (Instant::now(), found.into_iter().flatten().collect()));
    }

    /// There is a link to this peer now.
    pub(crate) fn forget(&self, peer: &NodeId) {
        self.table().remove(peer);
    }

    pub(crate) fn peers(&self) -> Vec<PeerAddress> {
        let table = self.table();
        let found = table.iter().filter(|(_, (_, addresses))| !addresses.is_empty());
        found
            .map(|(node, (_, addresses))| PeerAddress { node: *node, addresses: addresses.clone() })
            .collect()
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, Vec<SocketAddr>)>> {
        self.looked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
