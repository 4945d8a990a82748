//! The table of links, which holds one connection per peer regardless of which side dialled.

use crate::hello::{Admitted, Features, close};
use crate::ip::canonical;
use crate::limit::{
    BLOB_FETCHES_PER_PEER_MAX, BLOB_SERVES_PER_PEER_MAX, INTERNAL_STREAMS_MAX, LINK_WINDOW_BYTES, LINKS_MAX,
    SIMULTANEOUS_WINDOW, STREAMS_PER_LINK_MAX,
};
use crate::{NetError, RecvStream, SendStream, StreamKind};
use orbweave_model::NodeId;
use quinn::ConnectionError;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// An admitted connection.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    pub(crate) connection: quinn::Connection,
    /// The connection's remote address at admission.
    pub(crate) home: SocketAddr,
    /// The peer's listen address, unless the handshake was relayed or tunnelled.
    pub(crate) address: Option<SocketAddr>,
    /// The peer's features, if both sides support path frames.
    pub(crate) features: Option<Features>,
    /// Permits for gossip messages being pushed to the peer.
    pub(crate) pushes: Arc<Semaphore>,
    /// Permits for gossip pushes and introductions being received from the peer.
    pub(crate) internal_streams: Arc<Semaphore>,
    /// Permits for blobs being served to the peer.
    pub(crate) blob_serves: Arc<Semaphore>,
    /// Permits for blobs being fetched from the peer.
    pub(crate) blob_fetches: Semaphore,
    origin: ConnectionOrigin,
    /// The connection that this one superseded, until it is closed.
    superseded: Mutex<Option<Arc<Link>>>,
}

impl Link {
    pub(crate) fn new(connection: quinn::Connection, admitted: Admitted, dialler: NodeId) -> Self {
        Self {
            peer: admitted.peer,
            home: canonical(connection.remote_address()),
            connection,
            address: admitted.address,
            features: admitted.features,
            pushes: Arc::new(Semaphore::new(INTERNAL_STREAMS_MAX)),
            internal_streams: Arc::new(Semaphore::new(INTERNAL_STREAMS_MAX)),
            blob_serves: Arc::new(Semaphore::new(BLOB_SERVES_PER_PEER_MAX)),
            blob_fetches: Semaphore::new(BLOB_FETCHES_PER_PEER_MAX),
            origin: ConnectionOrigin { boot: admitted.boot, dialler, established_at: Instant::now() },
            superseded: Mutex::default(),
        }
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Raises the minimal receive window and stream limit that applied before admission.
    pub(crate) fn raise_limits(&self) {
        self.connection.set_receive_window(LINK_WINDOW_BYTES.into());
        self.connection.set_max_concurrent_bi_streams(STREAMS_PER_LINK_MAX.into());
    }

    pub(crate) fn dialled_here(&self) -> bool {
        self.origin.dialler != self.peer
    }

    pub(crate) fn superseded(&self) -> MutexGuard<'_, Option<Arc<Link>>> {
        self.superseded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_same_connection(&self, other: &Link) -> bool {
        self.connection.stable_id() == other.connection.stable_id()
    }
}

/// The attributes of a connection that decide the tie-break between two connections to one peer.
#[derive(Debug, Clone, Copy)]
struct ConnectionOrigin {
    boot: u64,
    dialler: NodeId,
    established_at: Instant,
}

/// The outcome of the tie-break between a new connection and an existing one to the same peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TieBreak {
    /// Both sides dialled simultaneously, and the existing connection wins.
    KeepOld,
    /// Both sides dialled simultaneously, and the new connection wins. No event is emitted.
    Swap,
    /// The peer restarted or abandoned the existing connection. The link is reported as down and then up.
    Replace,
}

/// Decides between two connections to one peer. Both sides reach the same result, whichever connection each
/// saw first: of two simultaneous dials, the one by the lower node id wins.
fn tie_break(old: &ConnectionOrigin, new: &ConnectionOrigin) -> TieBreak {
    let is_simultaneous =
        new.established_at.saturating_duration_since(old.established_at) < SIMULTANEOUS_WINDOW;
    if old.boot != new.boot || old.dialler == new.dialler || !is_simultaneous {
        TieBreak::Replace
    } else if old.dialler < new.dialler {
        TieBreak::KeepOld
    } else {
        TieBreak::Swap
    }
}

/// The result of adding a connection to the link table, which determines the events to emit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InstallOutcome {
    /// The peer was not linked before.
    Up,
    /// The peer stays linked, over the new connection. The old connection is closed later.
    Swapped,
    /// The peer stays linked over the existing connection. It may use the new one until it learns of the
    /// existing one.
    Spare,
    /// The old link was closed and replaced by a new link.
    Replaced,
    /// The new connection was closed, because the peer is linked over another one or the table is full.
    Refused,
}

/// The table of all links. Reads are cheap. A writer holds `changes` until it has sent its events, so that
/// events are emitted in the order of the changes.
#[derive(Debug, Default)]
pub(crate) struct Links {
    table: RwLock<BTreeMap<NodeId, Arc<Link>>>,
    pub(crate) changes: tokio::sync::Mutex<()>,
    sent_by_closed: AtomicU64,
    received_by_closed: AtomicU64,
}

impl Links {
    /// Returns the link to a peer, if it is up.
    pub(crate) fn get(&self, peer: &NodeId) -> Option<Arc<Link>> {
        self.read().get(peer).filter(|link| link.is_alive()).cloned()
    }

    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.read().values().filter(|link| link.is_alive()).map(|link| link.peer).collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.read().values().cloned().collect()
    }

    /// Adds a link to the table, resolving a conflict with an existing one. The caller must hold `changes`.
    pub(crate) fn install(&self, link: &Arc<Link>) -> InstallOutcome {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        let outcome = match table.get(&link.peer) {
            None if table.len() >= LINKS_MAX => {
                link.connection.close(close::BUSY.into(), b"link limit reached");
                return InstallOutcome::Refused;
            }
            None => InstallOutcome::Up,
            Some(old) => match tie_break(&old.origin, &link.origin) {
                TieBreak::KeepOld if old.is_alive() && link.dialled_here() => {
                    self.supersede(old, Arc::clone(link));
                    return InstallOutcome::Spare;
                }
                TieBreak::KeepOld if old.is_alive() => {
                    // The peer is waiting for our verdict, so it has not used this connection.
                    link.connection.close(close::SUPERSEDED.into(), b"superseded");
                    return InstallOutcome::Refused;
                }
                TieBreak::KeepOld | TieBreak::Swap => InstallOutcome::Swapped,
                TieBreak::Replace => InstallOutcome::Replaced,
            },
        };
        match table.insert(link.peer, Arc::clone(link)) {
            Some(old) if outcome == InstallOutcome::Swapped => self.supersede(link, old),
            Some(old) => self.close(&old),
            None => {}
        }
        outcome
    }

    fn supersede(&self, link: &Link, old: Arc<Link>) {
        if let Some(before) = link.superseded().replace(old) {
            self.close(&before);
        }
    }

    /// Closes the connection that `link` superseded, if any.
    pub(crate) fn close_superseded(&self, link: &Link) {
        let old = link.superseded().take();
        if let Some(old) = old {
            self.close(&old);
        }
    }

    /// Closes a superseded connection, and adds its traffic to the totals.
    fn close(&self, link: &Link) {
        self.close_superseded(link);
        link.connection.close(close::SUPERSEDED.into(), b"superseded");
        self.add_to_totals(link);
    }

    /// Removes a link if it is still the current one for its peer. The caller must hold `changes`.
    pub(crate) fn remove(&self, link: &Link) -> bool {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        if !table.get(&link.peer).is_some_and(|current| current.is_same_connection(link)) {
            return false;
        }
        if let Some(link) = table.remove(&link.peer) {
            self.close_superseded(&link);
            self.add_to_totals(&link);
        }
        true
    }

    /// Returns the total UDP bytes sent and received on all links, including closed ones.
    pub(crate) fn total_bytes(&self) -> (u64, u64) {
        let mut sent = self.sent_by_closed.load(Ordering::Relaxed);
        let mut received = self.received_by_closed.load(Ordering::Relaxed);
        let mut add = |link: &Link| {
            let stats = link.connection.stats();
            sent = sent.saturating_add(stats.udp_tx.bytes);
            received = received.saturating_add(stats.udp_rx.bytes);
        };
        for link in self.read().values() {
            add(link);
            link.superseded().as_deref().into_iter().for_each(&mut add);
        }
        (sent, received)
    }

    fn add_to_totals(&self, link: &Link) {
        let stats = link.connection.stats();
        self.sent_by_closed.fetch_add(stats.udp_tx.bytes, Ordering::Relaxed);
        self.received_by_closed.fetch_add(stats.udp_rx.bytes, Ordering::Relaxed);
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, BTreeMap<NodeId, Arc<Link>>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the round-trip time measured by quinn.
pub(crate) fn rtt(link: &Link) -> Duration {
    link.connection.rtt()
}

pub(crate) async fn open_stream(link: &Link, kind: StreamKind) -> Result<(SendStream, RecvStream), NetError> {
    let broken = |e: ConnectionError| NetError::LinkBroken { peer: link.peer, why: e.to_string() };
    let (send, recv) = link.connection.open_bi().await.map_err(broken)?;
    Ok((SendStream::opened(send, kind), RecvStream::new(recv)))
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
