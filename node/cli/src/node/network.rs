//! The network settings of `up` and `join`, validated for the driver.

use super::settings::Settings;
use orbweave_failure::Failure;
use orbweave_host::driver::UpOptions;
use orbweave_host::driver::network::{NetworkOptions, listen_tcp};
use std::io::ErrorKind;
use std::net::SocketAddr;

/// Maximum number of `--advertise` addresses. A node record can hold twice as many, which leaves space for
/// automatically discovered addresses.
const ADVERTISED_ADDRESSES_MAX: usize = 8;

/// Builds the driver's network options from the settings, and checks that the fallback port can be opened.
pub fn build_network_options(settings: &Settings, up: &UpOptions) -> Result<NetworkOptions, Failure> {
    let mut options = NetworkOptions::default();
    for address in
        settings.advertise.iter().flatten().map(|address| address.with_default_port(up.mesh().port()))
    {
        if !options.advertised_addresses.contains(&address) {
            options.advertised_addresses.push(address);
        }
    }
    if options.advertised_addresses.len() > ADVERTISED_ADDRESSES_MAX {
        let given = options.advertised_addresses.len();
        return Err(Failure::new(format!(
            "{given} advertised addresses exceed the limit of {ADVERTISED_ADDRESSES_MAX}"
        ))
        .fix("advertise a DNS name that has several addresses"));
    }
    let named = settings.peers.iter().flatten().filter(|peer| peer.address.socket_addr().is_none());
    options.dns_named_peers = named.map(|peer| (peer.node, peer.address.clone())).collect();
    options.no_relay = settings.relay == Some(false);
    options.relay_bytes_per_s = settings.relay_limit.map(|limit| limit.0);
    // The mesh port accepts the fallback anyway.
    options.fallback_port = settings.fallback_port.filter(|port| *port != up.mesh().port());
    options.port_mapping = settings.port_mapping == Some(true);
    if let Some(port) = options.fallback_port {
        check_fallback_port(port, up)?;
    }
    Ok(options)
}

fn check_fallback_port(port: u16, up: &UpOptions) -> Result<(), Failure> {
    const OTHER_PORT_HINT: &str = "choose another --fallback-port, or remove it with --forget fallback-port";
    let used = [
        (up.port, "HTTP ingress"),
        (up.port + 2, "dashboard"),
        (up.https().map_or(0, |(address, _)| address.port()), "HTTPS ingress"),
    ];
    if let Some((_, user)) = used.iter().find(|(used, _)| *used == port) {
        return Err(Failure::new(format!("--fallback-port {port} is the port of this node's {user}"))
            .fix(OTHER_PORT_HINT));
    }
    let address = SocketAddr::new(up.listen, port);
    let Err(error) = listen_tcp(address) else { return Ok(()) };
    let fix = match error.kind() {
        ErrorKind::PermissionDenied => {
            "ports below 1024 need a privilege: sudo setcap cap_net_bind_service=+ep \"$(command -v orbweave)\""
        }
        ErrorKind::AddrNotAvailable => "this machine has no such address: correct --listen",
        _ => OTHER_PORT_HINT,
    };
    Err(Failure::new(format!("cannot listen on {address} (--fallback-port): {error}")).fix(fix))
}
