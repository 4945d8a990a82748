//! Implements `--port-mapping`: requests that the router forward the mesh port, using PCP, NAT-PMP or UPnP.

use super::NetworkHandle;
use super::own;
use orbweave_input::address::is_private;
use portmapper::{Client, Config, Protocol};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout for the router to grant a port mapping.
const MAPPING_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between attempts to get a port mapping, and between checks of whether this machine has moved to
/// another network.
const MAPPING_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum time for which a stopping node waits for the router to remove its port mappings.
const MAPPING_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const MAPPING_EXPIRED_MESSAGE: &str = "the port mapping expired";

/// The state of this node's port mapping on the router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortMappingState {
    /// The first request for a port mapping is still in progress.
    Pending,
    /// The router forwards these external addresses to this node. It may choose a different port for each
    /// transport.
    Mapped { udp: Option<SocketAddr>, tcp: Option<SocketAddr> },
    /// There is no port mapping, for the given reason.
    Failed(String),
}

impl PortMappingState {
    pub fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Mapped { udp, tcp } => udp.iter().chain(tcp).copied().collect(),
            Self::Pending | Self::Failed(_) => Vec::new(),
        }
    }
}

/// Keeps the port mapped until the node stops, if port mapping is enabled.
pub(super) async fn maintain_port_mapping(handle: NetworkHandle, listen: SocketAddr) {
    let Some(port) = NonZeroU16::new(listen.port()).filter(|_| handle.state.options.port_mapping) else {
        return;
    };
    let ip = listen.ip().to_canonical();
    if ip.is_loopback() || (ip.is_ipv6() && !ip.is_unspecified()) {
        let why = format!("the node listens only on {ip}, to which a router cannot forward IPv4");
        return own::update_own_addresses(&handle, |own| {
            own.port_mapping = Some(PortMappingState::Failed(why))
        });
    }
    let [udp, tcp] =
        [Protocol::Udp, Protocol::Tcp].map(|protocol| Client::new(Config { protocol, ..Config::default() }));
    tokio::select! {
        () = track_mappings(&handle, &udp, &tcp, port) => {}
        () = handle.actor.wait_until_stopped() => {}
    }
    let _ = timeout(MAPPING_RELEASE_TIMEOUT, async {
        tokio::join!(release_mapping(&udp), release_mapping(&tcp))
    })
    .await;
}

/// Requests port mappings, publishes their state, and releases them when the local network changes. The port
/// mapping clients renew their mappings themselves.
async fn track_mappings(handle: &NetworkHandle, udp: &Client, tcp: &Client, port: NonZeroU16) {
    let (mut udp_address, mut tcp_address) = (udp.watch_external_address(), tcp.watch_external_address());
    let mut network = lan_addresses(handle);
    loop {
        let (udp_result, tcp_result) = tokio::join!(request_mapping(udp, port), request_mapping(tcp, port));
        let mapping = match (*udp_address.borrow_and_update(), *tcp_address.borrow_and_update()) {
            (None, None) => PortMappingState::Failed(
                udp_result.and(tcp_result).err().unwrap_or(MAPPING_EXPIRED_MESSAGE).to_owned(),
            ),
            (udp, tcp) => PortMappingState::Mapped { udp: udp.map(Into::into), tcp: tcp.map(Into::into) },
        };
        own::update_own_addresses(handle, |own| own.port_mapping = Some(mapping));
        tokio::select! {
            Ok(()) = udp_address.changed() => {}
            Ok(()) = tcp_address.changed() => {}
            () = sleep(MAPPING_RETRY_INTERVAL) => {}
        }
        let now = lan_addresses(handle);
        if std::mem::replace(&mut network, now) != network {
            tokio::join!(release_mapping(udp), release_mapping(tcp));
        }
    }
}

/// Requests a port mapping from the router, unless the client already has a mapping.
async fn request_mapping(client: &Client, port: NonZeroU16) -> Result<(), &'static str> {
    let mut address = client.watch_external_address();
    if address.borrow().is_some() {
        return Ok(());
    }
    // Without a probe the client tries only UPnP.
    let Ok(Ok(protocols)) = client.probe().await else { return Err("this machine has no IPv4 gateway") };
    if !(protocols.upnp || protocols.pcp || protocols.nat_pmp) {
        return Err("the router does not respond to UPnP, NAT-PMP or PCP");
    }
    client.update_local_port(port);
    match timeout(MAPPING_REQUEST_TIMEOUT, address.wait_for(Option::is_some)).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err("the router refused the port mapping request"),
    }
}

async fn release_mapping(client: &Client) {
    let is_mapped = client.watch_external_address().borrow().is_some();
    client.deactivate();
    if is_mapped {
        // The client handles commands in order, so the probe ends after the release.
        let _ = client.probe().await;
    }
}

/// Returns the private IPv4 addresses of this machine. A port mapping is useless once these addresses change.
fn lan_addresses(handle: &NetworkHandle) -> BTreeSet<IpAddr> {
    // Behind two routers the mapped address is private too.
    let assigned: Vec<IpAddr> = handle.state.own_addresses().addresses().iter().map(SocketAddr::ip).collect();
    let all = handle.net.watch_addresses().borrow().clone();
    all.iter()
        .map(SocketAddr::ip)
        .filter(|ip| ip.is_ipv4() && is_private(*ip) && !assigned.contains(ip))
        .collect()
}
