//! Incoming connections, and the life of a link from admission to its end.

use super::Shared;
use super::dispatch::accept_streams;
use super::introduction;
use crate::counters::count;
use crate::hello::{self, Accepted, Admitted, PendingVerdict, close, udp_address};
use crate::ip::canonical;
use crate::limit::{
    CLOSE_GRACE, HANDSHAKES_BEFORE_RETRY, HANDSHAKES_MAX, HELLO_DEADLINE, SUPERSEDED_GRACE, SUPERSEDED_LINGER,
};
use crate::link::{self, Installed, Link};
use crate::{NetError, NetEvent, tls};
use futures::FutureExt;
use orbweave_model::NodeId;
use orbweave_model::limit::DATAGRAM_BYTES_MAX;
use orbweave_paths::{LinkInfo, SessionInfo};
use quinn::ConnectionError;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

/// The TLS exporter label of the secret that authenticates path frames.
const SESSION_LABEL: &[u8] = b"EXPORTER-orbweave-paths-v1";

pub(crate) async fn accept_connections(shared: Arc<Shared>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Some(incoming) = shared.endpoint.accept().await {
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            count(&shared.counts.handshakes_refused);
            incoming.refuse();
            continue;
        };
        let under_way = HANDSHAKES_MAX - handshakes.available_permits();
        if under_way > HANDSHAKES_BEFORE_RETRY && incoming.may_retry() {
            // An error says that the packet was no first one: nothing to answer.
            let _ = incoming.retry();
            continue;
        }
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            accepted(&shared, incoming).await;
            drop(permit);
        });
    }
}

async fn accepted(shared: &Arc<Shared>, incoming: quinn::Incoming) {
    let remote = incoming.remote_address();
    let connection = match timeout(HELLO_DEADLINE, incoming.into_future()).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%remote, %error, "a handshake failed"),
        Err(_) => return debug!(%remote, "a handshake took too long"),
    };
    let Some(peer) = tls::peer_of(&connection) else {
        connection.close(close::PROTOCOL.into(), b"no key");
        return;
    };
    if peer == shared.id {
        connection.close(close::PROTOCOL.into(), b"this is yourself");
        return;
    }
    if let Some(links) = &shared.options.emulated {
        links.know(peer, None, udp_address(&connection).as_slice());
    }
    handshake_done(shared, peer, &connection);
    match hello::accept(&connection, peer, shared.me, &*shared.gate).await {
        Ok(Accepted::Link(admitted, verdict)) => {
            // Whatever was sent ahead of admission is not delivered.
            while let Some(Ok(_)) = connection.read_datagram().now_or_never() {}
            linked(shared, connection, admitted, peer, Some(verdict)).await;
        }
        Ok(Accepted::Joined) => debug!(peer = %peer.short(), "a stranger was answered"),
        Ok(Accepted::Introduction(request, verdict, recv)) => {
            let result = introduction::relay(shared, &connection, request, (verdict, recv)).await;
            debug!(peer = %peer.short(), ?result, "a joiner asked for an introduction");
        }
        Err(error) => refused(shared, peer, error).await,
    }
}

/// The peer has proven its key and its address, but is not admitted yet.
pub(crate) fn handshake_done(shared: &Shared, peer: NodeId, connection: &quinn::Connection) {
    let home = canonical(connection.remote_address());
    shared.socket.with_paths(|paths, now| paths.handle_handshake(now, peer, home));
}

pub(crate) async fn refused(shared: &Shared, peer: NodeId, error: NetError) {
    debug!(peer = %peer.short(), %error, "no link");
    if let NetError::Refused(reason) = error {
        let _ = shared.events.send(NetEvent::Refused { peer: Some(peer), reason }).await;
    }
}

/// Both sides admitted: the link enters the table, the node is told, and the tasks begin.
pub(crate) async fn linked(
    shared: &Arc<Shared>,
    connection: quinn::Connection,
    admitted: Admitted,
    dialler: NodeId,
    verdict: Option<PendingVerdict>,
) {
    let link = Arc::new(Link::new(connection, admitted, dialler));
    {
        let _order = shared.links.changes.lock().await;
        let peer = link.peer;
        let installed = shared.links.install(&link);
        start_paths(shared, &link, admitted.boot, &installed);
        if installed == Installed::Refused {
            return;
        }
        link.raise_limits();
        shared.tcp_only.forget(&peer);
        match installed {
            Installed::Refused => {}
            Installed::Swapped | Installed::Spare => {
                tokio::spawn(let_go(Arc::clone(shared), peer));
            }
            Installed::Up | Installed::Replaced => {
                if installed == Installed::Replaced {
                    let _ = shared.events.send(NetEvent::LinkDown { peer }).await;
                }
                let remote = link.address.unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
                let up = NetEvent::LinkUp { peer, remote, rtt: link::rtt(&link) };
                let _ = shared.events.send(up).await;
            }
        }
        if installed != Installed::Spare && shared.options.emulated.is_none() {
            let zone = shared.me.features.map(|own| own.zone);
            let takes_pushes = link.features.is_some_and(|peer| peer.gossips && Some(peer.zone) == zone);
            shared.discovery.admit(Arc::clone(&link), takes_pushes).await;
        }
    }
    tokio::spawn(receive_datagrams(Arc::clone(shared), Arc::clone(&link)));
    tokio::spawn(accept_streams(Arc::clone(shared), Arc::clone(&link)));
    if let Some(verdict) = verdict
        && let Err(error) = verdict.send().await
    {
        // The connection is broken; its tasks see that too.
        debug!(peer = %link.peer.short(), %error, "the verdict was not delivered");
    }
}

/// Gives the path machine the link, or only its keys if another connection is the link.
fn start_paths(shared: &Shared, link: &Link, boot: u64, installed: &Installed) {
    let (peer, home) = (link.peer, link.home);
    let session = link.features.and_then(|features| {
        let mut secret = [0; 32];
        link.connection.export_keying_material(&mut secret, SESSION_LABEL, b"").ok()?;
        let is_remote = shared.me.features.is_some_and(|own| own.zone != features.zone);
        Some(SessionInfo { secret, relays: features.relays, is_remote, observed: features.observed })
    });
    let info = LinkInfo { peer, boot, home, rtt: link::rtt(link), accepted: !link.dialled_here(), session };
    let known = shared.peer_addresses(peer);
    shared.socket.set_local_ip(home, link.connection.local_ip());
    shared.socket.with_paths(|paths, now| match (installed, &info.session) {
        (Installed::Spare, Some(session)) => paths.handle_spare_session(peer, &session.secret),
        (Installed::Spare | Installed::Refused, _) => {}
        _ => {
            paths.handle_link_up(now, info.clone());
            known.iter().for_each(|addresses| paths.set_peer_addresses(now, peer, addresses));
        }
    });
}

/// Closes the connection that another one took over from, once what was under way on it has
/// ended. Whoever dialled the one that stays does so: it alone knows that both sides use that.
async fn let_go(shared: Arc<Shared>, peer: NodeId) {
    let Some(link) = shared.links.get(&peer) else { return };
    let Some(old) = link.superseded().clone() else { return };
    let linger = if link.dialled_here() { SUPERSEDED_LINGER } else { 2 * SUPERSEDED_LINGER };
    let _ = timeout(linger, old.connection.closed()).await;
    shared.links.let_go(&link);
}

/// Also the one that notices the end of the link.
async fn receive_datagrams(shared: Arc<Shared>, link: Arc<Link>) {
    let peer = link.peer;
    let error = loop {
        match link.connection.read_datagram().await {
            // Sent after a change of path, only to be acknowledged.
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) if bytes.len() <= DATAGRAM_BYTES_MAX => {
                if shared.events.try_send(NetEvent::Datagram { peer, bytes }).is_err() {
                    count(&shared.counts.datagrams_dropped);
                }
            }
            Ok(_) => count(&shared.counts.datagrams_dropped),
            Err(error) => break error,
        }
    };
    debug!(peer = %peer.short(), %error, "a connection ended");
    if was_closed_with(&error, close::SUPERSEDED) {
        // The connection that superseded this one is on its way: no need to tell of a gap.
        tokio::time::sleep(SUPERSEDED_GRACE).await;
    } else if error == ConnectionError::LocallyClosed && link.features.is_some() {
        tokio::time::sleep(CLOSE_GRACE).await;
    }
    let _order = shared.links.changes.lock().await;
    if shared.links.remove(&link) {
        let is_final = error == ConnectionError::LocallyClosed || was_closed_with(&error, close::EVICTED);
        let local = shared.addresses.local();
        shared.socket.with_paths(|paths, now| match is_final {
            true => paths.handle_link_down(now, peer),
            false => paths.handle_link_lost(now, peer, &local),
        });
        shared.discovery.withdraw(peer).await;
        let _ = shared.events.send(NetEvent::LinkDown { peer }).await;
    }
}

fn was_closed_with(error: &ConnectionError, code: u32) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(c) if c.error_code == code.into())
}
