//! Tracks the addresses at which this node may be reachable: advertised ones, those observed by peers, and
//! those of its interfaces.

use super::SharedNetState;
use crate::ip::is_private;
use futures::StreamExt;
use if_watch::IfEvent;
use orbweave_model::NodeId;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_paths::PathKind;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};

/// Delay between an interface change event and reading the host's interfaces. The delay is needed because
/// events come in bursts, and routes are updated after addresses.
const INTERFACE_DEBOUNCE_DELAY: Duration = Duration::from_millis(100);
/// Interval at which the host's network interfaces are read even without a change event.
const INTERFACE_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of relaying members listed in a ticket.
const RELAYS_PER_TICKET_MAX: usize = 3;
const TICKET_ADDRESSES_PER_RELAY_MAX: usize = 3;

pub(crate) struct OwnAddresses {
    listen_address: SocketAddr,
    fallback_port: Option<u16>,
    sources: Mutex<AddressSources>,
    pub(crate) published_addresses: watch::Sender<Vec<SocketAddr>>,
}

struct AddressSources {
    advertised_addresses: Vec<SocketAddr>,
    interface_ips: Vec<IpAddr>,
}

impl OwnAddresses {
    pub(crate) fn new(listen: SocketAddr, fallback_port: Option<u16>) -> Self {
        let sources = Mutex::new(AddressSources {
            advertised_addresses: Vec::new(),
            interface_ips: interface_addresses(listen.ip()),
        });
        Self { listen_address: listen, fallback_port, sources, published_addresses: watch::Sender::default() }
    }

    /// Returns the address of the mesh port on each interface.
    pub(crate) fn interface_socket_addresses(&self) -> Vec<SocketAddr> {
        self.lock_sources()
            .interface_ips
            .iter()
            .map(|ip| SocketAddr::new(*ip, self.listen_address.port()))
            .collect()
    }

    pub(crate) fn set_advertised(&self, addresses: Vec<SocketAddr>) {
        self.lock_sources().advertised_addresses = addresses;
    }

    fn lock_sources(&self) -> MutexGuard<'_, AddressSources> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Recomputes this node's addresses, best first.
pub(crate) fn refresh_own_addresses(shared: &SharedNetState) {
    let SharedNetState { own_addresses: addresses, socket, .. } = shared;
    addresses.published_addresses.send_if_modified(|published| {
        let (local, advertised) =
            (addresses.interface_socket_addresses(), addresses.lock_sources().advertised_addresses.clone());
        let mut public = socket.with_paths(|paths, _| paths.public_addresses(&local));
        public.sort_unstable();
        let udp = dedup_addresses(advertised.into_iter().chain(public).chain(local));
        socket.with_paths(|paths, _| paths.set_own_addresses(&udp));
        let with_fallback = |address: &SocketAddr| {
            [Some(*address), addresses.fallback_port.map(|port| SocketAddr::new(address.ip(), port))]
        };
        let all = dedup_addresses(udp.iter().flat_map(with_fallback).flatten());
        all != std::mem::replace(published, all.clone())
    });
}

/// Returns the addresses to put in a ticket: this node's own, then those of neighbours that can relay a join
/// request to it.
pub(crate) fn ticket_addresses(
    shared: &SharedNetState,
    published: &BTreeMap<NodeId, Vec<SocketAddr>>,
) -> Vec<SocketAddr> {
    let own = shared.own_addresses.published_addresses.borrow().clone();
    let paths = shared.socket.with_paths(|paths, now| paths.peer_paths(now));
    let relays = paths.into_iter().filter_map(|path| {
        let link = shared.links.get(&path.peer).filter(|link| link.features.is_some_and(|f| f.is_relay))?;
        let reached = match path.path {
            PathKind::Direct(address) if link.is_dialled_locally() => Some(address),
            PathKind::Direct(_) | PathKind::Tcp => None,
            PathKind::Relayed { .. } | PathKind::NoDataPath => return None,
        };
        // The record of a member that has just joined may not have arrived yet.
        let others = published.get(&path.peer).map_or(link.listen_address.as_slice(), Vec::as_slice);
        let known = reached.into_iter().chain(others.iter().copied());
        let mut addresses =
            dedup_addresses(known.filter(|address| !address.ip().is_loopback() || Some(*address) == reached));
        addresses.sort_by_key(|address| is_private(address.ip()));
        addresses.truncate(TICKET_ADDRESSES_PER_RELAY_MAX);
        // A member that accepted this node's dial on a public address will accept the joiner's.
        Some(((is_private(addresses.first()?.ip()), !link.is_dialled_locally()), addresses))
    });
    let mut relays: Vec<_> = relays.collect();
    relays.sort_by_key(|(rank, _)| *rank);
    let relays: Vec<_> = relays.into_iter().take(RELAYS_PER_TICKET_MAX).flat_map(|(_, all)| all).collect();
    dedup_addresses(own.into_iter().take(ADDRESSES_MAX - relays.len()).chain(relays))
}

/// Watches the host's network interfaces, and refreshes this node's addresses when they change.
pub(crate) async fn watch_interfaces(shared: Arc<SharedNetState>) {
    let mut events = match if_watch::tokio::IfWatcher::new() {
        Ok(watcher) => watcher.take_while(|event| std::future::ready(event.is_ok())).boxed(),
        Err(error) => {
            warn!(%error, "cannot watch network interfaces; an address change is noticed within 30 s");
            futures::stream::empty::<std::io::Result<IfEvent>>().boxed()
        }
    }
    .chain(futures::stream::pending());
    loop {
        let _ = tokio::time::timeout(INTERFACE_POLL_INTERVAL, events.next()).await;
        tokio::time::sleep(INTERFACE_DEBOUNCE_DELAY).await;
        while futures::FutureExt::now_or_never(events.next()).is_some() {}
        let current = interface_addresses(shared.own_addresses.listen_address.ip());
        let before =
            std::mem::replace(&mut shared.own_addresses.lock_sources().interface_ips, current.clone());
        if current == before {
            continue;
        }
        info!(addresses = ?current, "the host's addresses changed");
        refresh_own_addresses(&shared);
        let removed: Vec<_> = before.into_iter().filter(|ip| !current.contains(ip)).collect();
        shared.socket.handle_interface_change(&current, &removed);
    }
}

/// Returns the host's addresses that a socket bound to `listen` serves, public ones first and loopback last.
fn interface_addresses(listen: IpAddr) -> Vec<IpAddr> {
    if !listen.is_unspecified() {
        return vec![listen];
    }
    let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter().map(|interface| interface.ip());
    let usable = all.filter(|ip| match ip {
        IpAddr::V4(ip) => !ip.is_link_local(),
        // A link-local address is meaningless on another host.
        IpAddr::V6(ip) => listen.is_ipv6() && !ip.is_unicast_link_local(),
    });
    let mut found: Vec<IpAddr> = usable.collect();
    found.sort_by_key(|ip| (ip.is_loopback(), is_private(*ip), ip.is_ipv6(), *ip));
    if found.is_empty() {
        found.push(Ipv4Addr::LOCALHOST.into());
    }
    found
}

fn dedup_addresses(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    for address in addresses {
        if all.len() < ADDRESSES_MAX && !all.contains(&address) {
            all.push(address);
        }
    }
    all
}
