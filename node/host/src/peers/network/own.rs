//! Tracks this node's own addresses: resolves the names given with `--advertise`, and publishes changes in
//! the node record.

use super::{NetworkHandle, NetworkOptions, PortMappingState};
use futures::future::join_all;
use orbweave_core::interface::Input;
use orbweave_input::address::{HostPort, is_unicast};
use orbweave_model::limit::ADDRESSES_MAX;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Interval between DNS lookups of a name given with `--advertise`.
const LOOKUP_REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between DNS lookups of a name given with `--advertise`, after a lookup has failed.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a DNS lookup. Long enough for the system resolver to try a second name server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of addresses that are used from one DNS name, for each IP family.
const ADDRESSES_PER_FAMILY_MAX: usize = 4;
/// Maximum number of concurrent DNS lookups, each of which blocks a thread in the system resolver.
const CONCURRENT_LOOKUPS_MAX: usize = 16;

static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_LOOKUPS_MAX);

/// The addresses that the operator or the router assigned to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnAddresses {
    /// Each address given with `--advertise`, with the result of resolving it.
    pub advertised_addresses: Vec<AdvertisedAddress>,
    /// The state of the port mapping, or `None` without `--port-mapping`.
    pub port_mapping: Option<PortMappingState>,
}

/// An advertised address and the result of resolving it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedAddress {
    pub configured_address: HostPort,
    /// The addresses from the last successful lookup. A DNS outage does not withdraw them.
    pub addresses: Vec<SocketAddr>,
    /// The error of the last DNS lookup, or `None` if that lookup did not fail.
    pub error: Option<String>,
}

impl OwnAddresses {
    pub(super) fn new(options: &NetworkOptions) -> Self {
        let unresolved = |target: &HostPort| AdvertisedAddress {
            configured_address: target.clone(),
            addresses: target.socket_addr().into_iter().collect(),
            error: None,
        };
        Self {
            advertised_addresses: options.advertised_addresses.iter().map(unresolved).collect(),
            port_mapping: options.port_mapping.then_some(PortMappingState::Pending),
        }
    }

    /// Returns this node's advertised addresses, followed by the addresses that the router has mapped.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let advertised =
            self.advertised_addresses.iter().flat_map(|resolution| resolution.addresses.iter().copied());
        let mut all = Vec::new();
        for address in advertised.chain(self.port_mapping.iter().flat_map(PortMappingState::addresses)) {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }

    /// Returns whether every DNS lookup and the port mapping have succeeded or failed at least once.
    pub(super) fn is_initial_discovery_complete(&self) -> bool {
        self.port_mapping != Some(PortMappingState::Pending)
            && self.advertised_addresses.iter().all(|name| !name.addresses.is_empty() || name.error.is_some())
    }
}

/// Applies `change` to this node's own addresses, and passes the result to the network layer if the addresses
/// changed.
pub(super) fn update_own_addresses(handle: &NetworkHandle, change: impl FnOnce(&mut OwnAddresses)) {
    handle.state.own_addresses.send_modify(|own| {
        let before = own.addresses();
        change(own);
        if own.addresses() != before {
            handle.net.set_advertised_addresses(own.addresses());
        }
    });
}

/// Returns the addresses that this node publishes in its node record. Advertised DNS names come first, so
/// that the limit on the number of addresses does not remove them.
pub fn node_record_addresses(
    advertise: &[HostPort],
    fallback_port: Option<u16>,
    addresses: &[SocketAddr],
) -> Vec<String> {
    let names = advertise.iter().filter_map(|target| {
        let HostPort::DnsName(name, port) = target else { return None };
        let ports = [*port].into_iter().chain(fallback_port.filter(|other| other != port));
        Some(ports.map(move |port| format!("{name}:{port}")))
    });
    names.flatten().chain(addresses.iter().map(ToString::to_string)).take(ADDRESSES_MAX).collect()
}

/// Reports each change of this node's addresses to the core, until the node stops.
pub(super) async fn publish_address_changes(handle: NetworkHandle) {
    let mut addresses = handle.net.watch_addresses();
    loop {
        let options = &handle.state.options;
        let entries = node_record_addresses(
            &options.advertised_addresses,
            options.fallback_port,
            &addresses.borrow_and_update(),
        );
        if handle.actor.report_sender().send(Input::Addresses { addresses: entries }).await.is_err() {
            return;
        }
        tokio::select! {
            changed = addresses.changed() => if changed.is_err() { return },
            () = handle.actor.wait_until_stopped() => return,
        }
    }
}

/// Resolves the DNS names given with `--advertise` periodically, until the node stops.
pub(super) async fn resolve_advertised_names_periodically(handle: NetworkHandle, listen: SocketAddr) {
    let targets = &handle.state.options.advertised_addresses;
    let follow = async |index: usize, target: &HostPort| {
        while target.socket_addr().is_none() {
            let result = look_up(target).await.and_then(|found| without_loopback(found, listen));
            let pause = if result.is_ok() { LOOKUP_REFRESH_INTERVAL } else { LOOKUP_RETRY_INTERVAL };
            update_own_addresses(&handle, |own| {
                let Some(resolution) = own.advertised_addresses.get_mut(index) else { return };
                resolution.error = result.as_ref().err().map(ToString::to_string);
                if let Ok(addresses) = result {
                    resolution.addresses = addresses;
                }
            });
            sleep(pause).await;
        }
    };
    tokio::select! {
        _ = join_all(targets.iter().enumerate().map(|(index, target)| follow(index, target))) => {}
        () = handle.actor.wait_until_stopped() => {}
    }
}

/// Removes loopback addresses unless the node listens on loopback. `/etc/hosts` often maps a machine's own
/// name to 127.0.1.1, which is useless to other machines.
fn without_loopback(mut addresses: Vec<SocketAddr>, listen: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    addresses.retain(|address| listen.ip().is_loopback() || !address.ip().is_loopback());
    if addresses.is_empty() {
        return Err(io::Error::other(
            "the name resolves only to loopback addresses on this machine (see /etc/hosts)",
        ));
    }
    Ok(addresses)
}

/// Resolves a peer's host and port to socket addresses, which are sorted and never empty. A name that this machine
/// cannot resolve is left to the proxy, if there is one.
pub async fn resolve_host_port(target: &HostPort) -> io::Result<Vec<SocketAddr>> {
    look_up(target).await.or_else(|error| {
        let HostPort::DnsName(name, port) = target else { return Err(error) };
        orbweave_net::traversal::address_for_proxied_name(name, *port)
            .map(|address| vec![address])
            .ok_or(error)
    })
}

/// Resolves a host and port with the system resolver.
async fn look_up(target: &HostPort) -> io::Result<Vec<SocketAddr>> {
    let name = match target {
        HostPort::Socket(address) => return Ok(vec![*address]),
        HostPort::DnsName(name, port) => (name.clone(), *port),
    };
    let host = name.0.clone();
    let lookup = async {
        let permit = LOOKUP_PERMITS.acquire().await.map_err(io::Error::other)?;
        // The thread holds the permit, because a lookup cannot be cancelled.
        let blocking = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            name.to_socket_addrs()
        });
        blocking.await.map_err(io::Error::other)?
    };
    let found = timeout(LOOKUP_TIMEOUT, lookup).await;
    let found = found.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out"))??;
    let mut found: Vec<SocketAddr> = found.filter(|address| is_unicast(address.ip())).collect();
    // Name servers rotate their records, which must not count as a change.
    found.sort_unstable();
    found.dedup();
    let family = |is_ipv4: bool| {
        found
            .iter()
            .copied()
            .filter(move |address| address.is_ipv4() == is_ipv4)
            .take(ADDRESSES_PER_FAMILY_MAX)
    };
    let addresses: Vec<SocketAddr> = family(true).chain(family(false)).collect();
    addresses.iter().for_each(|address| orbweave_net::traversal::remember_host_name(address.ip(), &host));
    if addresses.is_empty() {
        return Err(io::Error::other("the name has no usable address"));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_names_stay_in_a_full_record() {
        let advertise = ["192.0.2.1:8081", "seed.example:443"].map(|text| text.parse().unwrap());
        let addresses: Vec<SocketAddr> = (1..=16).map(|last| ([192, 0, 2, last], 8081).into()).collect();
        let entries = node_record_addresses(&advertise, Some(8443), &addresses);
        assert_eq!(entries.len(), ADDRESSES_MAX);
        assert_eq!(entries[..3], ["seed.example:443", "seed.example:8443", "192.0.2.1:8081"]);
    }

    #[test]
    fn a_name_that_resolves_to_loopback_is_advertised_only_by_a_node_on_loopback() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (local, public) = (at("127.0.1.1:8081"), at("192.0.2.1:8081"));
        assert_eq!(without_loopback(vec![local, public], at("[::]:8081")).unwrap(), [public]);
        assert!(without_loopback(vec![local], at("[::]:8081")).is_err());
        assert_eq!(without_loopback(vec![local], local).unwrap(), [local]);
    }
}
