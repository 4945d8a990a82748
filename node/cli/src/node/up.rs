//! `up`: the node in the foreground. The driver runs it; here it is locked, announced,
//! attended and stopped.

use super::settings::Settings;
use super::{network, repair};
use crate::args::{NodeArgs, NodeFlags, UpArgs};
use crate::output::{self, hints};
use orbweave_api::Backend;
use orbweave_api::types::{Status, ZONE_DEFAULT};
use orbweave_core::node_info::DENIES_MAX;
use orbweave_failure::Failure;
use orbweave_host::api::AdminServer;
use orbweave_host::driver::network::{listen_tcp, wildcard};
use orbweave_host::driver::{self, LinksFile, NodeHandle, Setup, Storage};
use orbweave_host::state_dir::{StateDir, last_words, membership};
use orbweave_ingress::certificate::CertificateFiles;
use orbweave_ingress::proxies::{TRUSTED_PROXIES_MAX, TrustedProxies};
use orbweave_ingress::tls::Tls;
use orbweave_input::manifest::contacts;
use orbweave_model::{Resources, Wall, limit};
use orbweave_net::PeerAddress;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub use orbweave_host::driver::UpOptions;

/// What requests under way may still take once the node has stopped.
const GRACE: Duration = Duration::from_secs(3);
/// Peers that the `peers` file may name.
const PEERS_MAX: usize = 64;
/// Files that the process would have open at once.
const OPEN_FILES_WANTED: u64 = 16_384;

/// The first port, where none is given.
const PORT: u16 = 8080;
/// Replicas that a node holds at most, where it is not told.
const INSTANCES: u32 = 256;

/// What the driver is told: the settings, with a default for what they lack.
fn options(dir: &StateDir, settings: &Settings) -> Result<UpOptions, Failure> {
    let labels = settings.labels.clone().unwrap_or_default();
    if labels.len() > limit::LABELS_MAX {
        let (given, max) = (labels.len(), limit::LABELS_MAX);
        return Err(Failure::new(format!("{given} labels are more than the {max} allowed")));
    }
    let denied = settings.denies.as_ref().map_or(0, Vec::len);
    if denied > DENIES_MAX {
        return Err(Failure::new(format!(
            "{denied} denied interfaces are more than the {DENIES_MAX} allowed"
        ))
        .fix("deny packages instead, such as wasi:sockets"));
    }
    let proxies = settings.trusted_proxies.clone().unwrap_or_default();
    if proxies.len() > TRUSTED_PROXIES_MAX {
        let given = proxies.len();
        return Err(Failure::new(format!(
            "{given} trusted proxies are more than the {TRUSTED_PROXIES_MAX} allowed"
        ))
        .fix("name ranges of addresses instead, such as 10.0.0.0/8"));
    }
    let listen = settings.listen.unwrap_or_else(wildcard);
    let port = settings.port.unwrap_or(PORT);
    let loopback = match listen {
        IpAddr::V6(ip) if ip.is_loopback() => listen,
        _ => IpAddr::V4(Ipv4Addr::LOCALHOST),
    };
    let mut peers: Vec<PeerAddress> = Vec::new();
    let asked = settings.peers.iter().flatten().cloned().chain(kept_peers(dir));
    for peer in asked {
        // The driver resolves names.
        let address = peer.address.socket();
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
            cpu_milli: settings.cpu.map_or_else(all_cores, |cpu| cpu.0),
            memory_bytes: settings.memory.map_or_else(half_of_memory, |memory| memory.0),
            instances: settings.instances.unwrap_or(INSTANCES),
            accelerator_milli: settings.accelerators.map_or(0, |n| n.0),
            power_milliwatt: settings.power.map(|power| power.0),
        },
        denies: settings.denies.iter().flatten().map(ToString::to_string).collect(),
        plan: settings.contacts.as_deref().map(contacts::read).transpose().map_err(|error| {
            Failure::new(error).fix("correct the file, or: orbweave up -d --forget contacts")
        })?,
        admin: settings.admin_tcp.unwrap_or(false).then(|| SocketAddr::new(loopback, port + 2)),
        certificate: certificate(settings)?,
        proxies: TrustedProxies(proxies),
    })
}

/// A file may hold both; a key alone is for nothing.
fn certificate(settings: &Settings) -> Result<Option<CertificateFiles>, Failure> {
    let (certificate, key) = (settings.tls_cert.clone(), settings.tls_key.clone());
    match (certificate, key) {
        (Some(certificate), key) => {
            Ok(Some(CertificateFiles { key: key.unwrap_or_else(|| certificate.clone()), certificate }))
        }
        (None, None) => Ok(None),
        (None, Some(key)) => Err(Failure::new(format!("{} is the key of no certificate", key.display()))
            .fix(
                "give the certificate too, with --tls-cert FILE, or take the key back with --forget tls-key",
            )),
    }
}

/// Says which folder of workloads is missing, and what is of no use any more in the contacts.
pub fn warn_of_files(dir: &StateDir, args: &NodeArgs) {
    let settings = Settings::remembered(dir).map(|settings| settings.told(args, &NodeFlags::default()));
    let Ok(Settings { contacts, allowed_folders, .. }) = settings else { return };
    // It may be mounted later.
    for folder in allowed_folders.iter().flatten().filter(|folder| !folder.path.is_dir()) {
        output::warn(&format!("--allow-folder {folder}: there is no such folder, and workloads need it"));
    }
    let Some(path) = contacts else { return };
    // What cannot be read stops the start, with an error of its own.
    let Ok(plan) = contacts::read(&path) else { return };
    for remark in contacts::remarks(&plan, Wall(output::now_ms())) {
        output::warn(&format!("{}: {remark}", path.display()));
    }
}

/// Those that a ticket named, so that a node which was restarted finds the mesh again.
fn kept_peers(dir: &StateDir) -> Vec<crate::args::PeerArg> {
    let text = dir.read(&dir.peers()).unwrap_or_default();
    String::from_utf8_lossy(&text)
        .lines()
        .filter_map(|line| line.trim().parse().ok())
        .take(PEERS_MAX)
        .collect()
}

fn all_cores() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u32::try_from(cores).unwrap_or(u32::MAX).saturating_mul(1_000)
}

fn half_of_memory() -> u64 {
    const FALLBACK: u64 = 1 << 30;
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB"));
    total.and_then(|kib| kib.trim().parse::<u64>().ok()).map_or(FALLBACK, |kib| kib.saturating_mul(1024) / 2)
}

/// Runs the node until it is stopped.
pub async fn foreground(dir: StateDir, args: UpArgs) -> Result<(), Failure> {
    foreground_with(dir, args, &NodeFlags::default()).await
}

pub(crate) async fn foreground_with(dir: StateDir, args: UpArgs, flags: &NodeFlags) -> Result<(), Failure> {
    if args.detached {
        // Its own session: the terminal that it came from may close.
        rustix::process::setsid().map_err(|e| Failure::new(format!("cannot leave the terminal: {e}")))?;
    }
    membership::require_mesh(&dir)?;
    dir.create()?;
    driver::room_to_start(dir.path()).map_err(Failure::new)?;
    let _lock = dir.lock()?;
    let _watch = last_words::Watch::over(&dir);
    start_tracing();
    raise_open_files();
    serve(&dir, &args, flags).await.inspect_err(|failure| last_words::keep(&dir, failure))
}

/// Lets this process have more files open where the system allows it: each connection takes one, and each file of a guest.
fn raise_open_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(u64::MAX).min(OPEN_FILES_WANTED);
    if current.is_some_and(|current| current < wanted) {
        // It runs with fewer too.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
}

/// Does what can be done before a start: a lost certificate is taken back, and a store put
/// aside if that is wished. An error is what only a person can mend. The caller holds the lock.
pub fn put_in_order(dir: &StateDir, args: &UpArgs) -> Result<(), Failure> {
    if let Some(lack) = membership::mend(dir)? {
        return Err(lack.failure(dir));
    }
    Settings::remembered(dir)?;
    if Settings::are_taken_back(dir) {
        let path = dir.settings();
        output::note(&format!("{} was empty; the node starts as it was told the last time", path.display()));
    }
    if args.fresh_store { repair::put_store_aside(dir) } else { Ok(()) }
}

async fn serve(dir: &StateDir, args: &UpArgs, flags: &NodeFlags) -> Result<(), Failure> {
    put_in_order(dir, args)?;
    warn_of_files(dir, &args.node);
    let settings = Settings::remembered(dir)?.told(&args.node, flags);
    let options = options(dir, &settings)?;
    let mut setup = Setup::default();
    (setup.links, setup.compile) = (links_of(&settings)?, settings.compile_options());
    setup.policy.allowed = settings.allowed_networks.clone().unwrap_or_default();
    let folders = settings.allowed_folders.iter().flatten();
    setup.folders = folders.map(|folder| (folder.name.clone(), folder.path.clone())).collect();
    setup.scratch_bytes = settings.scratch.map(|size| size.0);
    setup.replace_after = settings.replace_voters_after.map(|delay| delay.0.0);
    setup.reclaim_after = settings.reclaim_after.map(|delay| delay.0.0);
    setup.network = network::options(&settings, &options)?;
    let admin = AdminServer::bind(dir, options.admin).await?;
    let stop = CancellationToken::new();
    let (ready, came_up) = oneshot::channel();
    let remember = {
        let dir = dir.clone();
        move || {
            last_words::forget(&dir);
            settings.remember(&dir)
        }
    };
    let attending = tokio::spawn(attend(came_up, admin, remember, stop.clone(), args.detached));
    let ended = driver::run_as(setup, dir.clone(), options, ready).await;
    stop.cancel();
    let _ = tokio::time::timeout(GRACE, attending).await;
    ended.map_err(|error| repair::of(dir, error))
}

/// The emulated links, where the settings name any.
fn links_of(settings: &Settings) -> Result<Option<LinksFile>, Failure> {
    let read = settings.links.as_deref().map(LinksFile::read).transpose();
    read.map_err(|error| Failure::new(error).fix("correct the file, or: orbweave up -d --forget links"))
}

/// Refuses where the node could not start as it is told, with this store or with a new one.
pub fn can_start(dir: &StateDir, args: &UpArgs, anew: bool) -> Result<(), Failure> {
    can_start_with(dir, args, &NodeFlags::default(), anew)
}

pub(crate) fn can_start_with(
    dir: &StateDir,
    args: &UpArgs,
    flags: &NodeFlags,
    anew: bool,
) -> Result<(), Failure> {
    dir.socket_checked()?;
    let settings = Settings::remembered(dir)?.told(&args.node, flags);
    links_of(&settings)?;
    let options = options(dir, &settings)?;
    network::options(&settings, &options)?;
    let refused = |address| move |e| Failure::new(driver::DriverError::Listen(address, e));
    let (http, mesh) = (options.http(), options.mesh());
    listen_tcp(http).map_err(refused(http))?;
    if let Some((https, files)) = options.https() {
        listen_tcp(https).map_err(refused(https))?;
        Tls::load(files.clone()).map_err(Failure::new)?;
    }
    listen_tcp(mesh).map_err(refused(mesh))?;
    UdpSocket::bind(mesh).map_err(refused(mesh))?;
    if let Some(admin) = options.admin {
        listen_tcp(admin).map_err(refused(admin))?;
    }
    if !anew && dir.has(&dir.database())? {
        Storage::open_without_entries(&dir.database()).map_err(|error| repair::of_store(dir, &error))?;
    }
    Ok(())
}

/// Announces the node once it is up, serves its admin API, and stops it on a signal.
async fn attend(
    came_up: oneshot::Receiver<NodeHandle>,
    admin: AdminServer,
    remember: impl FnOnce() -> Result<(), Failure> + Send,
    stop: CancellationToken,
    detached: bool,
) {
    // A driver that fails before it is up drops the sender; its error is the command's.
    let Ok(node) = came_up.await else { return };
    // Not before: flags with which a node cannot run are not worth remembering.
    if let Err(error) = remember() {
        tracing::warn!(%error, "the flags are not remembered");
    }
    let status = node.status().await;
    let serving = tokio::spawn(driver::serve_admin(admin, node.clone(), stop.clone()));
    announce(&status, detached);
    tokio::select! {
        () = signalled() => {
            tracing::info!("stopping");
            tokio::spawn(async {
                signalled().await;
                std::process::exit(130);
            });
            Backend::shutdown(&node).await;
        }
        () = stop.cancelled() => {}
    }
    stop.cancelled().await;
    match serving.await {
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => tracing::warn!(%error, "the admin API ended"),
    }
}

async fn signalled() {
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        // Without handlers the signals end the process, as they do by default.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

fn announce(status: &Status, detached: bool) {
    if detached {
        super::daemon::tell_parent(status);
    } else {
        let _ = std::io::stderr().lock().write_all(told(status).as_bytes());
    }
}

/// The node for people.
pub fn told(status: &Status) -> String {
    let Status { name, node, mesh_name, ports, .. } = status;
    let mut text = format!(
        "{name} ({node}) is up in the mesh {mesh_name}\n  HTTP ingress  http://{}\n",
        to_open(ports.http)
    );
    if let Some(https) = ports.https {
        text.push_str(&format!("  HTTPS ingress https://{}\n", to_open(https)));
    }
    text.push_str(&format!("  mesh          {} (UDP and TCP)\n", ports.mesh));
    if let Some(admin) = ports.admin {
        text.push_str(&format!("  admin API     http://{} (token in admin.token)\n", to_open(admin)));
    }
    text.push_str(&format!("  dashboard     {}\n", hints::typed("orbweave ui")));
    text
}

/// The address at which this machine reaches what listens there. All addresses are none to open.
fn to_open(listens: SocketAddr) -> SocketAddr {
    // `::` accepts IPv4 too, and many containers have no `::1`.
    let ip = if listens.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { listens.ip() };
    SocketAddr::new(ip, listens.port())
}

fn start_tracing() {
    // The clients of Redis and NATS would log every failed attempt. The node reports each outage once.
    let default =
        "warn,orbweave=info,orbweave_core=info,orbweave_net=info,orbweave_wasm=info,redis=off,async_nats=off";
    let filter = tracing_subscriber::EnvFilter::try_from_env("ORBWEAVE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(default));
    let colour = std::io::stderr().is_terminal() && output::colour_on_stderr();
    // Fails only where a subscriber is already there, as in tests.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(colour)
        // It would be told where logging just failed, and end the node.
        .log_internal_errors(false)
        .try_init();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_is_shown_can_be_opened() {
        let shown = |listens: &str| to_open(listens.parse().unwrap()).to_string();
        assert_eq!(shown("0.0.0.0:8080"), "127.0.0.1:8080");
        assert_eq!(shown("[::]:8080"), "127.0.0.1:8080");
        assert_eq!(shown("10.0.0.7:8080"), "10.0.0.7:8080");
    }
}
