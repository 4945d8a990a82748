//! The table of links: one connection a pair, whoever dialled.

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
    /// Where the peer listens, unless the handshake was relayed or tunnelled.
    pub(crate) address: Option<SocketAddr>,
    /// The peer's, if both sides exchange path frames.
    pub(crate) features: Option<Features>,
    /// Records being pushed to the peer.
    pub(crate) pushes: Arc<Semaphore>,
    /// Pushes and introductions being received from it.
    pub(crate) internal_streams: Arc<Semaphore>,
    /// Blobs that this peer may be served at once.
    pub(crate) blob_serves: Arc<Semaphore>,
    /// Blobs that may be fetched from it at once.
    pub(crate) blob_fetches: Semaphore,
    facts: Facts,
    /// The connection that this one took over from, until it is let go.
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
            facts: Facts { boot: admitted.boot, dialler, since: Instant::now() },
            superseded: Mutex::default(),
        }
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Until now the peer was a stranger and had next to nothing.
    pub(crate) fn raise_limits(&self) {
        self.connection.set_receive_window(LINK_WINDOW_BYTES.into());
        self.connection.set_max_concurrent_bi_streams(STREAMS_PER_LINK_MAX.into());
    }

    pub(crate) fn dialled_here(&self) -> bool {
        self.facts.dialler != self.peer
    }

    pub(crate) fn superseded(&self) -> MutexGuard<'_, Option<Arc<Link>>> {
        self.superseded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is(&self, other: &Link) -> bool {
        self.connection.stable_id() == other.connection.stable_id()
    }
}

/// What the tie-break looks at.
#[derive(Debug, Clone, Copy)]
struct Facts {
    boot: u64,
    dialler: NodeId,
    since: Instant,
}

/// What becomes of a new connection when there is one already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TieBreak {
    /// Both dialled at once, and the old one wins.
    KeepOld,
    /// Both dialled at once, and the new one wins: nobody needs to know.
    Swap,
    /// The peer restarted, or gave the old one up: down, and up again.
    Replace,
}

/// Both sides decide alike, whichever connection each of them saw first: at once
/// dialled connections differ in their dialler, and the lower one's stays.
fn tie_break(old: &Facts, new: &Facts) -> TieBreak {
    let at_once = new.since.saturating_duration_since(old.since) < SIMULTANEOUS_WINDOW;
    if old.boot != new.boot || old.dialler == new.dialler || !at_once {
        TieBreak::Replace
    } else if old.dialler < new.dialler {
        TieBreak::KeepOld
    } else {
        TieBreak::Swap
    }
}

/// What an installation changed, in the order in which it is to be told.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Installed {
    /// The peer was not linked.
    Up,
    /// The peer is linked as before, over this connection; the other one is let go later.
    Swapped,
    /// The peer is linked as before, over the other connection. It may not know of that yet, and
    /// use this one until then.
    Spare,
    /// The old link is gone, this is a new one.
    Replaced,
    /// This connection was closed; the peer is linked over another, or the table is full.
    Refused,
}

/// All links. Reads are cheap; whoever changes the table holds `changes` until the
/// events are sent, so that they are told in the order in which they happened.
#[derive(Debug, Default)]
pub(crate) struct Links {
    table: RwLock<BTreeMap<NodeId, Arc<Link>>>,
    pub(crate) changes: tokio::sync::Mutex<()>,
    sent_by_closed: AtomicU64,
    received_by_closed: AtomicU64,
}

impl Links {
    /// The link to a peer, if it is up.
    pub(crate) fn get(&self, peer: &NodeId) -> Option<Arc<Link>> {
        self.read().get(peer).filter(|link| link.is_alive()).cloned()
    }

    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.read().values().filter(|link| link.is_alive()).map(|link| link.peer).collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.read().values().cloned().collect()
    }

    /// Puts a link in. The caller holds `changes`.
    pub(crate) fn install(&self, link: &Arc<Link>) -> Installed {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        let verdict = match table.get(&link.peer) {
            None if table.len() >= LINKS_MAX => {
                link.connection.close(close::BUSY.into(), b"this node takes no more links");
                return Installed::Refused;
            }
            None => Installed::Up,
            Some(old) => match tie_break(&old.facts, &link.facts) {
                TieBreak::KeepOld if old.is_alive() && link.dialled_here() => {
                    self.supersede(old, Arc::clone(link));
                    return Installed::Spare;
                }
                TieBreak::KeepOld if old.is_alive() => {
                    // The peer waits for our verdict, and has not used it.
                    link.connection.close(close::SUPERSEDED.into(), b"superseded");
                    return Installed::Refused;
                }
                TieBreak::KeepOld | TieBreak::Swap => Installed::Swapped,
                TieBreak::Replace => Installed::Replaced,
            },
        };
        match table.insert(link.peer, Arc::clone(link)) {
            Some(old) if verdict == Installed::Swapped => self.supersede(link, old),
            Some(old) => self.close(&old),
            None => {}
        }
        verdict
    }

    fn supersede(&self, link: &Link, old: Arc<Link>) {
        if let Some(before) = link.superseded().replace(old) {
            self.close(&before);
        }
    }

    /// Closes what a link took over from.
    pub(crate) fn let_go(&self, link: &Link) {
        let old = link.superseded().take();
        if let Some(old) = old {
            self.close(&old);
        }
    }

    /// Closes a connection that another took over from, and counts what went over it.
    fn close(&self, link: &Link) {
        self.let_go(link);
        link.connection.close(close::SUPERSEDED.into(), b"superseded");
        self.account(link);
    }

    /// Takes a link out if it is still the one in the table. The caller holds `changes`.
    pub(crate) fn remove(&self, link: &Link) -> bool {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        if !table.get(&link.peer).is_some_and(|current| current.is(link)) {
            return false;
        }
        if let Some(link) = table.remove(&link.peer) {
            self.let_go(&link);
            self.account(&link);
        }
        true
    }

    /// UDP bytes sent and received by all links so far.
    pub(crate) fn bytes(&self) -> (u64, u64) {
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

    fn account(&self, link: &Link) {
        let stats = link.connection.stats();
        self.sent_by_closed.fetch_add(stats.udp_tx.bytes, Ordering::Relaxed);
        self.received_by_closed.fetch_add(stats.udp_rx.bytes, Ordering::Relaxed);
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, BTreeMap<NodeId, Arc<Link>>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The round-trip time as quinn measured it.
pub(crate) fn rtt(link: &Link) -> Duration {
    link.connection.rtt()
}

pub(crate) async fn open_on(link: &Link, kind: StreamKind) -> Result<(SendStream, RecvStream), NetError> {
    let broken = |e: ConnectionError| NetError::LinkBroken { peer: link.peer, why: e.to_string() };
    let (send, recv) = link.connection.open_bi().await.map_err(broken)?;
    Ok((SendStream::opened(send, kind), RecvStream::new(recv)))
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
