//! Turns a node's settings into the options of the driver.

use super::network;
use super::settings::Settings;
use orbweave_api::types::ZONE_DEFAULT;
use orbweave_core::node_info::DENIES_MAX;
use orbweave_failure::Failure;
use orbweave_host::api::AdminServer;
use orbweave_host::driver::network::{listen_tcp, wildcard_address};
use orbweave_host::driver::{self, LinksFile, Setup, UpOptions};
use orbweave_host::platform;
use orbweave_host::state_dir::StateDir;
use orbweave_ingress::certificate::CertificateFiles;
use orbweave_ingress::proxies::{TRUSTED_PROXIES_MAX, TrustedProxies};
use orbweave_ingress::tls::Tls;
use orbweave_input::manifest::contacts;
use orbweave_model::{Resources, limit};
use orbweave_net::PeerAddress;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// Maximum number of peers read from the `peers` file.
const SAVED_PEERS_MAX: usize = 64;
/// Default value of `--port`, the first of the node's four consecutive ports.
const DEFAULT_PORT: u16 = 8080;
/// Default for the maximum number of replicas on a node.
const DEFAULT_REPLICAS_MAX: u32 = 256;

/// Builds the driver's options from the settings, with defaults for unset values.
pub(super) fn build_driver_options(dir: &StateDir, settings: &Settings) -> Result<UpOptions, Failure> {
    let labels = settings.labels.clone().unwrap_or_default();
    if labels.len() > limit::LABELS_MAX {
        let (given, max) = (labels.len(), limit::LABELS_MAX);
        return Err(Failure::new(format!("too many labels: {given}, the limit is {max}")));
    }
    let denied = settings.denies.as_ref().map_or(0, Vec::len);
    if denied > DENIES_MAX {
        return Err(Failure::new(format!("too many denied interfaces: {denied}, the limit is {DENIES_MAX}"))
            .fix("deny packages instead, such as wasi:sockets"));
    }
    let proxies = settings.trusted_proxies.clone().unwrap_or_default();
    if proxies.len() > TRUSTED_PROXIES_MAX {
        let given = proxies.len();
        return Err(Failure::new(format!(
            "too many trusted proxies: {given}, the limit is {TRUSTED_PROXIES_MAX}"
        ))
        .fix("use address ranges instead, such as 10.0.0.0/8"));
    }
    let listen = settings.listen.unwrap_or_else(wildcard_address);
    let port = settings.port.unwrap_or(DEFAULT_PORT);
    let loopback = match listen {
        IpAddr::V6(ip) if ip.is_loopback() => listen,
        _ => IpAddr::V4(Ipv4Addr::LOCALHOST),
    };
    let mut peers: Vec<PeerAddress> = Vec::new();
    let configured = settings.peers.iter().flatten().cloned().chain(load_saved_peers(dir));
    for peer in configured {
        // Host names are resolved by the driver.
        let address = peer.address.socket_addr();
        match peers.iter_mut().find(|p| p.node == peer.node) {
            Some(known) => known.addresses.extend(address.filter(|at| !known.addresses.contains(at))),
            None => peers.push(PeerAddress { node: peer.node, addresses: Vec::from_iter(address) }),
        }
    }
    Ok(UpOptions {
        labels: labels.into_iter().collect(),
        zone: settings.zone.as_ref().map_or_else(|| ZONE_DEFAULT.to_owned(), ToString::to_string),
        listen,
        port,
        peers,
        mdns: settings.mdns.unwrap_or(true),
        gossip: settings.gossip.unwrap_or(true),
        capacity: Resources {
            cpu_milli: settings.cpu.map_or_else(platform::cpu_milli, |cpu| cpu.0),
            memory_bytes: settings.memory.map_or_else(|| platform::memory_bytes() / 2, |memory| memory.0),
            instances: settings.instances.unwrap_or(DEFAULT_REPLICAS_MAX),
            accelerator_milli: settings.accelerators.map_or(0, |n| n.0),
            power_milliwatt: settings.power.map(|power| power.0),
        },
        denies: settings.denies.iter().flatten().map(ToString::to_string).collect(),
        plan: settings.contacts.as_deref().map(contacts::read).transpose().map_err(|error| {
            Failure::new(error).fix("correct the contact file, or: orbweave up -d --forget contacts")
        })?,
        admin: settings.admin_tcp.unwrap_or(false).then(|| SocketAddr::new(loopback, port + 2)),
        certificate: certificate_files(settings)?,
        proxies: TrustedProxies(proxies),
    })
}

/// Returns the TLS certificate and key files. The certificate file may also contain the key; a key without a
/// certificate is an error.
fn certificate_files(settings: &Settings) -> Result<Option<CertificateFiles>, Failure> {
    let (certificate, key) = (settings.tls_cert.clone(), settings.tls_key.clone());
    match (certificate, key) {
        (Some(certificate), key) => {
            Ok(Some(CertificateFiles { key: key.unwrap_or_else(|| certificate.clone()), certificate }))
        }
        (None, None) => Ok(None),
        (None, Some(key)) => {
            Err(Failure::new(format!("the TLS key {} is configured without a certificate", key.display()))
                .fix("specify the certificate with --tls-cert FILE, or remove the key with --forget tls-key"))
        }
    }
}

/// Returns the peers saved from the join ticket, which let a restarted node find the mesh again.
fn load_saved_peers(dir: &StateDir) -> Vec<crate::args::PeerArg> {
    let text = dir.read(&dir.peers()).unwrap_or_default();
    String::from_utf8_lossy(&text)
        .lines()
        .filter_map(|line| line.trim().parse().ok())
        .take(SAVED_PEERS_MAX)
        .collect()
}

/// Builds the options that the released [`UpOptions`] has no field for.
pub(super) fn build_setup(settings: &Settings, options: &UpOptions) -> Result<Setup, Failure> {
    let mut setup = Setup::default();
    (setup.links, setup.compile) = (load_emulated_links(settings)?, settings.compile_options());
    setup.policy.allowed = settings.allowed_networks.clone().unwrap_or_default();
    let folders = settings.allowed_folders.iter().flatten();
    setup.folders = folders.map(|folder| (folder.name.clone(), folder.path.clone())).collect();
    setup.scratch_bytes = settings.scratch.map(|size| size.0);
    setup.voter_replacement_delay = settings.replace_voters_after.map(|delay| delay.0.0);
    setup.unused_blob_retention = settings.reclaim_after.map(|delay| delay.0.0);
    setup.network = network::build_network_options(settings, options)?;
    Ok(setup)
}

/// Loads the emulated links file, if the settings specify one.
fn load_emulated_links(settings: &Settings) -> Result<Option<LinksFile>, Failure> {
    let read = settings.links.as_deref().map(LinksFile::read).transpose();
    read.map_err(|error| {
        Failure::new(error).fix("correct the link emulation file, or: orbweave up -d --forget links")
    })
}

/// Binds the admin API's socket, and its TCP address if there is one.
pub(super) async fn bind_admin_server(dir: &StateDir, options: &UpOptions) -> Result<AdminServer, Failure> {
    Ok(AdminServer::bind(dir, options.admin).await?)
}

/// Checks that the settings are valid, that their files can be read, and that their ports are free.
pub(super) fn check_settings(dir: &StateDir, settings: &Settings) -> Result<(), Failure> {
    load_emulated_links(settings)?;
    let options = build_driver_options(dir, settings)?;
    network::build_network_options(settings, &options)?;
    let listen_error = |address| move |e| Failure::new(driver::DriverError::Listen(address, e));
    let (http, mesh) = (options.http(), options.mesh());
    listen_tcp(http).map_err(listen_error(http))?;
    if let Some((https, files)) = options.https() {
        listen_tcp(https).map_err(listen_error(https))?;
        Tls::load(files.clone()).map_err(Failure::new)?;
    }
    listen_tcp(mesh).map_err(listen_error(mesh))?;
    UdpSocket::bind(mesh).map_err(listen_error(mesh))?;
    if let Some(admin) = options.admin {
        listen_tcp(admin).map_err(listen_error(admin))?;
    }
    Ok(())
}
