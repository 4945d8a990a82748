//! Accepts incoming connections, and manages the lifecycle of a link from admission to close.

use super::Shared;
use super::dispatch::accept_streams;
use super::introduction;
use crate::counters::increment;
use crate::hello::{self, AcceptOutcome, Admitted, PendingVerdict, close, udp_address};
use crate::ip::canonical;
use crate::limit::{
    CLOSE_GRACE, HANDSHAKES_BEFORE_RETRY, HANDSHAKES_MAX, HELLO_DEADLINE, SUPERSEDED_GRACE, SUPERSEDED_LINGER,
};
use crate::link::{self, InstallOutcome, Link};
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
            increment(&shared.counts.handshakes_refused);
            incoming.refuse();
            continue;
        };
        let in_progress = HANDSHAKES_MAX - handshakes.available_permits();
        if in_progress > HANDSHAKES_BEFORE_RETRY && incoming.may_retry() {
            // An error means that the packet was not a first Initial packet, which needs no response.
            let _ = incoming.retry();
            continue;
        }
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            handle_incoming(&shared, incoming).await;
            drop(permit);
        });
    }
}

async fn handle_incoming(shared: &Arc<Shared>, incoming: quinn::Incoming) {
    let remote = incoming.remote_address();
    let connection = match timeout(HELLO_DEADLINE, incoming.into_future()).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%remote, %error, "a handshake failed"),
        Err(_) => return debug!(%remote, "a handshake timed out"),
    };
    let Some(peer) = tls::connection_peer(&connection) else {
        connection.close(close::PROTOCOL.into(), b"no key");
        return;
    };
    if peer == shared.id {
        connection.close(close::PROTOCOL.into(), b"connection to self");
        return;
    }
    if let Some(links) = &shared.options.emulated {
        links.know(peer, None, udp_address(&connection).as_slice());
    }
    handle_handshake(shared, peer, &connection);
    match hello::accept(&connection, peer, shared.local_info, &*shared.gate).await {
        Ok(AcceptOutcome::Link(admitted, verdict)) => {
            // Discard datagrams that were sent before admission.
            while let Some(Ok(_)) = connection.read_datagram().now_or_never() {}
            establish_link(shared, connection, admitted, peer, Some(verdict)).await;
        }
        Ok(AcceptOutcome::Joined) => debug!(peer = %peer.short(), "responded to a join request"),
        Ok(AcceptOutcome::Introduction(request, verdict, recv)) => {
            let result = introduction::relay(shared, &connection, request, (verdict, recv)).await;
            debug!(peer = %peer.short(), ?result, "a joining node requested an introduction");
        }
        Err(error) => report_link_failure(shared, peer, error).await,
    }
}

/// Notifies path selection of a completed handshake. The peer has proven its key and its address, but is not
/// admitted yet.
pub(crate) fn handle_handshake(shared: &Shared, peer: NodeId, connection: &quinn::Connection) {
    let home = canonical(connection.remote_address());
    shared.socket.with_paths(|paths, now| paths.handle_handshake(now, peer, home));
}

pub(crate) async fn report_link_failure(shared: &Shared, peer: NodeId, error: NetError) {
    debug!(peer = %peer.short(), %error, "cannot establish a link");
    if let NetError::Refused(reason) = error {
        let _ = shared.events.send(NetEvent::Refused { peer: Some(peer), reason }).await;
    }
}

/// Establishes a link after both sides have admitted each other: adds it to the table, notifies the node and
/// starts its tasks.
pub(crate) async fn establish_link(
    shared: &Arc<Shared>,
    connection: quinn::Connection,
    admitted: Admitted,
    dialler: NodeId,
    verdict: Option<PendingVerdict>,
) {
    let link = Arc::new(Link::new(connection, admitted, dialler));
    {
        let _changes_guard = shared.links.changes.lock().await;
        let peer = link.peer;
        let installed = shared.links.install(&link);
        register_with_paths(shared, &link, admitted.boot, &installed);
        if installed == InstallOutcome::Refused {
            return;
        }
        link.raise_limits();
        shared.tcp_only.forget(&peer);
        match installed {
            InstallOutcome::Refused => {}
            InstallOutcome::Swapped | InstallOutcome::Spare => {
                tokio::spawn(close_superseded_later(Arc::clone(shared), peer));
            }
            InstallOutcome::Up | InstallOutcome::Replaced => {
                if installed == InstallOutcome::Replaced {
                    let _ = shared.events.send(NetEvent::LinkDown { peer }).await;
                }
                let remote = link.address.unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
                let up = NetEvent::LinkUp { peer, remote, rtt: link::rtt(&link) };
                let _ = shared.events.send(up).await;
            }
        }
        if installed != InstallOutcome::Spare && shared.options.emulated.is_none() {
            let zone = shared.local_info.features.map(|own| own.zone);
            let accepts_pushes = link.features.is_some_and(|peer| peer.gossips && Some(peer.zone) == zone);
            shared.discovery.admit(Arc::clone(&link), accepts_pushes).await;
        }
    }
    tokio::spawn(receive_datagrams(Arc::clone(shared), Arc::clone(&link)));
    tokio::spawn(accept_streams(Arc::clone(shared), Arc::clone(&link)));
    if let Some(verdict) = verdict
        && let Err(error) = verdict.send().await
    {
        // The connection has failed. Its tasks detect that too.
        debug!(peer = %link.peer.short(), %error, "failed to send the admission verdict");
    }
}

/// Registers the link with path selection. If another connection won the tie-break, registers only this one's
/// session keys.
fn register_with_paths(shared: &Shared, link: &Link, boot: u64, installed: &InstallOutcome) {
    let (peer, home) = (link.peer, link.home);
    let session = link.features.and_then(|features| {
        let mut secret = [0; 32];
        link.connection.export_keying_material(&mut secret, SESSION_LABEL, b"").ok()?;
        let is_remote = shared.local_info.features.is_some_and(|own| own.zone != features.zone);
        Some(SessionInfo { secret, relays: features.relays, is_remote, observed: features.observed })
    });
    let info = LinkInfo { peer, boot, home, rtt: link::rtt(link), accepted: !link.dialled_here(), session };
    let known = shared.peer_addresses(peer);
    shared.socket.set_local_ip(home, link.connection.local_ip());
    shared.socket.with_paths(|paths, now| match (installed, &info.session) {
        (InstallOutcome::Spare, Some(session)) => paths.handle_spare_session(peer, &session.secret),
        (InstallOutcome::Spare | InstallOutcome::Refused, _) => {}
        _ => {
            paths.handle_link_up(now, info.clone());
            known.iter().for_each(|addresses| paths.set_peer_addresses(now, peer, addresses));
        }
    });
}

/// Closes a superseded connection after its open streams have had time to finish. The dialler of the winning
/// connection closes first, because only it can be sure that both sides use that connection.
async fn close_superseded_later(shared: Arc<Shared>, peer: NodeId) {
    let Some(link) = shared.links.get(&peer) else { return };
    let Some(old) = link.superseded().clone() else { return };
    let linger = if link.dialled_here() { SUPERSEDED_LINGER } else { 2 * SUPERSEDED_LINGER };
    let _ = timeout(linger, old.connection.closed()).await;
    shared.links.close_superseded(&link);
}

/// Forwards a link's datagrams to the node, and removes the link when its connection closes.
async fn receive_datagrams(shared: Arc<Shared>, link: Arc<Link>) {
    let peer = link.peer;
    let error = loop {
        match link.connection.read_datagram().await {
            // An empty datagram is sent after a path change, only to elicit an acknowledgement.
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) if bytes.len() <= DATAGRAM_BYTES_MAX => {
                if shared.events.try_send(NetEvent::Datagram { peer, bytes }).is_err() {
                    increment(&shared.counts.datagrams_dropped);
                }
            }
            Ok(_) => increment(&shared.counts.datagrams_dropped),
            Err(error) => break error,
        }
    };
    debug!(peer = %peer.short(), %error, "a connection ended");
    if was_closed_with(&error, close::SUPERSEDED) {
        // Wait for the replacement connection, to avoid reporting the link as down.
        tokio::time::sleep(SUPERSEDED_GRACE).await;
    } else if error == ConnectionError::LocallyClosed && link.features.is_some() {
        tokio::time::sleep(CLOSE_GRACE).await;
    }
    let _changes_guard = shared.links.changes.lock().await;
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
