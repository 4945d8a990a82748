//! Carries out the outputs of the path machine. It never waits for anything else.

use super::Shared;
use super::addresses;
use super::dial::{self, Via};
use crate::hello::close;
use crate::ip::canonical;
use crate::limit::TUNNEL_DIALS_MAX;
use crate::{PeerAddress, congestion};
use bytes::Bytes;
use orbweave_model::NodeId;
use orbweave_paths::{Output, PathKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tracing::info;

const MIGRATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(shared: Arc<Shared>) {
    let tunnel_dials = Arc::new(Semaphore::new(TUNNEL_DIALS_MAX));
    loop {
        let mut is_observed = false;
        for output in shared.socket.next_outputs().await {
            match output {
                Output::Dial(peer) => redial(&shared, peer),
                Output::OpenTunnel(peer) => open_tunnel(&shared, &tunnel_dials, peer),
                Output::PathChanged(peer) => path_changed(&shared, peer),
                Output::Close(peer) => {
                    if let Some(link) = shared.links.get(&peer) {
                        link.connection.close(close::OUT_OF_CONTACT.into(), b"another node has its address");
                    }
                }
                Output::Heard { peer } => shared.gate.heard_indirectly(peer),
                Output::Observed => is_observed = true,
                // The socket sent these.
                Output::Send { .. } => {}
            }
        }
        if is_observed {
            addresses::refresh(&shared);
        }
    }
}

/// Tells the path machine of peers that quinn followed to a new address. quinn has no event for that.
pub(crate) async fn watch_migrations(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(MIGRATION_CHECK_INTERVAL).await;
        for link in shared.links.all().iter().filter(|link| link.features.is_some() && !link.dialled_here()) {
            let address = canonical(link.connection.remote_address());
            if address != link.home {
                shared.socket.with_paths(|paths, now| paths.handle_migration(now, link.peer, address));
            }
        }
    }
}

fn target(shared: &Shared, node: NodeId) -> PeerAddress {
    PeerAddress { node, addresses: shared.socket.with_paths(|paths, _| paths.addresses_of(node)) }
}

fn redial(shared: &Arc<Shared>, peer: NodeId) {
    shared.route_found.notify_waiters();
    // Silence is normal on scheduled links. Their peers have neither paths nor known addresses.
    let may_be_scheduled = shared.links.get(&peer).is_some_and(|link| link.features.is_none())
        && shared.peer_addresses(peer).is_none();
    if !may_be_scheduled && !shared.options.is_scheduled {
        dial::start(shared, target(shared, peer), Via::AnyPath);
    }
}

fn open_tunnel(shared: &Arc<Shared>, dials: &Arc<Semaphore>, peer: NodeId) {
    // The machine asks again.
    let Ok(permit) = Arc::clone(dials).try_acquire_owned() else { return };
    let task = Arc::clone(shared);
    shared.spawn(async move {
        if let Some(tunnel) = dial::first_tunnel(&task, &target(&task, peer)).await {
            let tunnel = tunnel.keep();
            task.socket.with_paths(|paths, now| paths.handle_tunnel_open(now, peer, tunnel));
        }
        drop(permit);
    });
}

fn path_changed(shared: &Shared, peer: NodeId) {
    let Some(link) = shared.links.get(&peer) else { return };
    congestion::on_path_change(&link.connection);
    if link.features.is_some() {
        // Its acknowledgement tells quinn what was lost, long before a backed-off timer would.
        let _ = link.connection.send_datagram(Bytes::new());
    }
    let Some(path) = shared.socket.with_paths(|paths, now| paths.path_of(now, peer)) else { return };
    let (description, address) = match path.path {
        PathKind::Direct(address) => (format!("direct to {address}"), Some(address)),
        PathKind::Tcp => ("over TCP".to_owned(), None),
        PathKind::Relayed { via, .. } => (format!("relayed by {}", via.short()), None),
        PathKind::None => return,
    };
    info!("the link to {} is now {description}", peer.short());
    shared.discovery.reconnect(peer, address);
}
