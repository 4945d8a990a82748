//! The task that executes the outputs of the path state machine. It never blocks on anything else.

use super::SharedNetState;
use super::addresses;
use super::dial::{self, AllowedDialPaths};
use crate::hello::close;
use crate::ip::canonical_address;
use crate::limit::TUNNEL_DIALS_MAX;
use crate::{PeerAddress, congestion};
use bytes::Bytes;
use orbweave_model::NodeId;
use orbweave_paths::{Output, PathKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tracing::info;

const QUIC_MIGRATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run_path_selection_task(shared: Arc<SharedNetState>) {
    let tunnel_dials = Arc::new(Semaphore::new(TUNNEL_DIALS_MAX));
    loop {
        let mut addresses_changed = false;
        for output in shared.socket.wait_for_path_outputs().await {
            match output {
                Output::Dial(peer) => redial(&shared, peer),
                Output::OpenTunnel(peer) => open_tunnel(&shared, &tunnel_dials, peer),
                Output::PathChanged(peer) => handle_path_change(&shared, peer),
                Output::CloseLink(peer) => {
                    if let Some(link) = shared.links.get(&peer) {
                        link.connection.close(close::OUT_OF_CONTACT.into(), b"address taken by another node");
                    }
                }
                Output::PeerAliveWithoutDataPath { peer } => {
                    shared.authorizer.handle_peer_alive_without_link(peer)
                }
                Output::ObservedAddressesChanged => addresses_changed = true,
                // The socket has already sent these.
                Output::Send { .. } => {}
            }
        }
        if addresses_changed {
            addresses::refresh_own_addresses(&shared);
        }
    }
}

/// Polls for peers that QUIC migrated to a new address, and reports them to the path state machine. quinn has
/// no event for migration.
pub(crate) async fn watch_quic_address_migrations(shared: Arc<SharedNetState>) {
    loop {
        tokio::time::sleep(QUIC_MIGRATION_CHECK_INTERVAL).await;
        for link in shared
            .links
            .all_links()
            .iter()
            .filter(|link| link.features.is_some() && !link.is_dialled_locally())
        {
            let address = canonical_address(link.connection.remote_address());
            if address != link.initial_remote_address {
                shared.socket.with_paths(|paths, now| paths.handle_migration(now, link.peer, address));
            }
        }
    }
}

fn known_peer_address(shared: &SharedNetState, node: NodeId) -> PeerAddress {
    PeerAddress { node, addresses: shared.socket.with_paths(|paths, _| paths.addresses_of(node)) }
}

fn redial(shared: &Arc<SharedNetState>, peer: NodeId) {
    shared.relay_route_found.notify_waiters();
    // Do not redial scheduled links, because they are expected to be unresponsive. Peers on them have neither
    // path support nor known addresses.
    let may_be_scheduled = shared.links.get(&peer).is_some_and(|link| link.features.is_none())
        && shared.peer_addresses(peer).is_none();
    if !may_be_scheduled && !shared.options.is_on_scheduled_links {
        dial::start_dial(shared, known_peer_address(shared, peer), AllowedDialPaths::AnyPath);
    }
}

fn open_tunnel(shared: &Arc<SharedNetState>, dials: &Arc<Semaphore>, peer: NodeId) {
    // Without a permit, skip the attempt: the path state machine requests the tunnel again.
    let Ok(permit) = Arc::clone(dials).try_acquire_owned() else { return };
    let task = Arc::clone(shared);
    shared.spawn(async move {
        if let Some(tunnel) =
            dial::open_tunnel_to_fastest_address(&task, &known_peer_address(&task, peer)).await
        {
            let tunnel = tunnel.keep_open();
            task.socket.with_paths(|paths, now| paths.handle_tunnel_open(now, peer, tunnel));
        }
        drop(permit);
    });
}

fn handle_path_change(shared: &SharedNetState, peer: NodeId) {
    let Some(link) = shared.links.get(&peer) else { return };
    congestion::on_path_change(&link.connection);
    if link.features.is_some() {
        // The acknowledgement of this datagram lets quinn detect losses long before its backed-off timer
        // would.
        let _ = link.connection.send_datagram(Bytes::new());
    }
    let Some(path) = shared.socket.with_paths(|paths, now| paths.path_of(now, peer)) else { return };
    let (description, address) = match path.path {
        PathKind::Direct(address) => (format!("direct to {address}"), Some(address)),
        PathKind::Tcp => ("over TCP".to_owned(), None),
        PathKind::Relayed { first_relay: via, .. } => (format!("relayed by {}", via.short()), None),
        PathKind::NoDataPath => return,
    };
    info!("the link to {} is now {description}", peer.short());
    shared.discovery.reconnect(peer, address);
}
