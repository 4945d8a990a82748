//! The driver: connects the sans-IO node to the clock, disk, network and executor, and executes the node's
//! outputs. It makes no decisions itself.
//!
//! One task owns the node. That task handles an input, drains the outputs, and sleeps until the next input or
//! timeout. Slow operations run in separate tasks, which deliver their results as inputs.

mod backend;
mod compat;
mod handle;
mod options;
mod parts;
mod shutdown;
mod streams;
mod telemetry;
#[cfg(test)]
mod tests;

/// Network options and socket helpers for the command line.
#[doc(hidden)]
pub mod network {
    pub use crate::peers::network::{NetworkOptions, listen_tcp, resolve_host_port, wildcard_address};
}

pub use crate::disk::room_to_start;
pub use crate::executor::CompileOptions;
#[doc(hidden)]
pub use crate::peers::contacts_file::ContactsFile;
pub use crate::peers::emulation::LinksFile;
pub use crate::storage::{Storage, StorageError};
pub use handle::NodeHandle;
pub use options::{ListenerOptions, Setup, UpOptions};

use crate::actor::{Actor, ActorError};
use crate::admin::server::AdminServer;
use crate::clock::{MonotonicClock, wall_now};
use crate::diagnostics::{self, monitor};
use crate::executor::{compiling, reclaim};
use crate::inbox::ActorHandle;
use crate::ingress::{self, Front};
use crate::journal::Archive;
use crate::peers::gate::NodeGate;
use crate::peers::network::{Network, node_record_addresses};
use crate::state_dir::admission_grants::AdmissionGrants;
use crate::storage::{DatabaseFile, Writer, blob_index};
use crate::stores::InboxNodeAccess;
use crate::view::uses;
use crate::{disk, peers, secrets};
use futures::future::{BoxFuture, OptionFuture};
use orbweave_api::types::NodeSettings;
use orbweave_core::interface::Input;
use orbweave_core::{NodeConfig, StartError, WireVersion};
use orbweave_data::{Files, ProviderSwapPeerLookup, StoreDriver};
use orbweave_dir::{KeyFile, StateDir, StateDirError, random_bytes};
use orbweave_ingress::certificate::CertificateError;
use orbweave_ingress::redirect::HttpsRedirect;
use orbweave_model::{Now, Wall};
use orbweave_net::{Net, NetConfig, NetError};
use orbweave_providers::NodeProviders;
use orbweave_state::membership::Timing;
use orbweave_trust::{Genesis, GenesisError, Strict};
use orbweave_wasm::{FileSpace, RuntimeError};
use parts::{NodeParts, Resources};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The reason why a node failed to start, or stopped. In every case, all acknowledged writes are on disk.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// A file in the state directory is inaccessible or invalid.
    #[error(transparent)]
    Dir(#[from] StateDirError),
    /// The node's database failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The genesis document is invalid.
    #[error("the genesis document, which defines the mesh, cannot be used: {0}")]
    Genesis(#[from] GenesisError),
    /// The node cannot be created from its configuration and stored state.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The network layer failed to start.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The WebAssembly runtime failed to start.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The operator's TLS certificate for the ingress cannot be loaded.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The HTTP ingress cannot listen on the given address.
    #[error("cannot listen on {0}: {1}; {fix}", fix = advice_for_listen_error(.1))]
    Listen(SocketAddr, std::io::Error),
    /// The database file was deleted or replaced while its disk was failing. The original file contains all
    /// previously acknowledged writes.
    #[error(
        "state.redb was deleted or replaced while the node was running, so the node stopped; restore the \
         file, then start the node again"
    )]
    Disk,
    /// Duplicate identity: another process, started at the given time, runs with this node's key.
    #[error(
        "this node stopped because another process runs with this node's key and started earlier, at {0} \
         UTC; a cloned disk can cause this"
    )]
    Twin(Wall),
    /// The operating system cannot create a thread.
    #[error("cannot start a thread: {0}; raise the process limit (ulimit -u)")]
    Thread(std::io::Error),
    /// The operating system's random number generator failed.
    #[error("cannot generate random bytes: {0}")]
    Random(std::io::Error),
}

impl From<ActorError> for DriverError {
    fn from(error: ActorError) -> Self {
        match error {
            ActorError::DatabaseFileLost => Self::Disk,
            ActorError::DuplicateIdentity(began) => Self::Twin(began),
        }
    }
}

fn advice_for_listen_error(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrNotAvailable => {
            "this machine has no such address: correct --listen, or the flag that sets this address"
        }
        std::io::ErrorKind::PermissionDenied => {
            "ports below 1024 need a privilege: sudo setcap cap_net_bind_service=+ep \"$(command -v orbweave)\""
        }
        _ => "choose another --port (or --http-address and the like), or stop the process that uses the port",
    }
}

/// Runs the node until it is stopped. Sends the node's handle to `ready` once the node accepts requests. The
/// caller must hold the state directory's lock.
pub fn run(
    dir: StateDir,
    options: UpOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> BoxFuture<'static, Result<(), DriverError>> {
    run_with(dir, options, CompileOptions::default(), ready)
}

/// Runs the node like [`run`], with custom compilation limits or a custom cache.
pub fn run_with(
    dir: StateDir,
    options: UpOptions,
    compile: CompileOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> BoxFuture<'static, Result<(), DriverError>> {
    run_as(Setup { compile, ..Setup::default() }, dir, options, ready)
}

/// Runs the node like [`run`], with all settings configurable. With emulated links, local network discovery
/// and gossip are disabled, because they would bypass the emulation.
pub fn run_as(
    setup: Setup,
    dir: StateDir,
    options: UpOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> BoxFuture<'static, Result<(), DriverError>> {
    let has_real_links = setup.links.is_none();
    let options = UpOptions {
        mdns: options.mdns && has_real_links,
        gossip: options.gossip && has_real_links,
        ..options
    };
    // Boxed so that the node is compiled as part of this crate. An `async fn` is compiled in the crate that
    // awaits it, with that crate's settings: unoptimised, and again after every change.
    Box::pin(run_node(setup, dir, options, ready))
}

/// Serves a node's admin API until `stop` is cancelled. The future is boxed so that it is compiled as part of
/// this crate.
pub fn serve_admin(
    server: AdminServer,
    node: NodeHandle,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    let remote = node.0.remote_access();
    Box::pin(server.serve_with(node, Some(remote), stop))
}

async fn run_node(
    Setup {
        links,
        compile,
        policy,
        folders,
        scratch_bytes,
        network,
        voter_replacement_delay: replace_after,
        unused_blob_retention: reclaim_after,
        releases_idle_services,
        rejoin_timeout,
        listeners: front_options,
        contacts,
        plugins,
        telemetry,
        listen_ports,
        message_storage_bytes,
        trusts_system_clock,
    }: Setup,
    dir: StateDir,
    options: UpOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> Result<(), DriverError> {
    let started = std::time::Instant::now();
    let key = dir.read_key(KeyFile::Node)?;
    let genesis = dir.read(&dir.genesis())?;
    let certificate = dir.read(&dir.certificate())?;
    let (mesh, document) = Genesis::verify(&genesis, None, &Strict)?;
    let (storage, mut restored) = Storage::open_without_key_value_entries(&dir.database())?;
    let mut authority = orbweave_trust::Authority::new(mesh, document.clone());
    restored.records.extend(AdmissionGrants::load(&dir).apply_to(&mut authority));
    let store_file = DatabaseFile::open_at(&dir.database())?;
    let runtime = compiling::create_runtime(&dir, &key, compile, &options.capacity)?;
    let mut provider_options = orbweave_providers::Options::default();
    (provider_options.policy, provider_options.secrets, provider_options.folders) =
        (policy, dir.secrets(), folders.clone());
    provider_options.plugins = plugins.clone();
    provider_options.listen_ports = listen_ports.clone();
    provider_options.proxy = Some(orbweave_providers::ProxySettings::from_env());
    let has_files = scratch_bytes != Some(0);
    provider_options.files =
        has_files.then(|| FileSpace::new(dir.files(), scratch_bytes.unwrap_or(u64::MAX)));
    let (actor, receivers) = ActorHandle::new(key.node_id(), mesh);
    let store_host = InboxNodeAccess(actor.inbox().clone());
    provider_options.peers = Some(Arc::new(ProviderSwapPeerLookup(Arc::new(store_host.clone()))));
    let keyring = secrets::Keyring::open(dir.clone(), copy_key(&key));
    provider_options.sealed = Some(Arc::new(keyring.clone()));
    let descriptor_share = fd_limit_per_subsystem();
    provider_options.connections_max = provider_options.connections_max.min(descriptor_share);
    let ports = front_options.listen_addresses(&options);
    let redirect =
        HttpsRedirect { http_port: ports.http.port(), https_port: ports.https.map(|at| at.port()) };
    let redirect = front_options.redirect_to_https.then_some(redirect);
    let (http, tls) = (bind_tcp_listener(ports.http)?, front_options.load_tls(&options)?);
    let certificates = tls.certificates();
    let (https, on_demand) = match ports.https {
        Some(address) => (Some((bind_tcp_listener(address)?, tls)), None),
        None => (None, Some((tls, options.proxies.clone()))),
    };
    // A port that nobody asked for must expose the services no further than the HTTP port does.
    let https_default = SocketAddr::new(ports.http.ip(), options.port.saturating_add(3));
    let front = Front { http, https, proxies: options.proxies.clone() };

    let clock = MonotonicClock::start();
    let now = Now { mono: clock.now(), wall: wall_now() };
    let config = NodeConfig {
        key: copy_key(&key),
        genesis: genesis.clone(),
        certificate: certificate.clone(),
        admission: read_admission_key(&dir)?,
        seed: random_bytes().map_err(DriverError::Random)?,
        zone: options.zone.clone(),
        labels: uses::advertised_labels(
            (&options.labels, &options.zone),
            network.role_label(),
            has_files,
            folders.keys(),
            plugins.keys(),
            &listen_ports,
        ),
        capacity: options.capacity,
        // The network layer discovers the remaining addresses once it runs.
        addresses: Some(ports.mesh).into_iter().filter(|at| !at.ip().is_unspecified()).collect(),
        denies: options.denies.clone(),
        plan: contacts.as_ref().map(ContactsFile::plan).or(options.plan.as_ref()).cloned(),
        version: orbweave_api::version::current().to_owned(),
        speaks: WireVersion::Current,
        gossip: options.gossip,
        timing: Timing::default(),
        check: Arc::new(Strict),
    };
    let has_lost_database = restored.records.is_empty() && dir.blobs().exists();
    let mut node = storage.start_node(config, restored, now)??;
    node.set_message_options(options::message_options(message_storage_bytes, dir.path()));
    if trusts_system_clock {
        node.trust_system_clock();
    }
    if has_lost_database {
        node.await_forgotten_peers();
    }
    if let Some(contacts) = &contacts {
        contacts.apply_to(&mut node, now);
    }
    let reclaim_after = reclaim_after.unwrap_or(reclaim::UNUSED_BLOB_RETENTION_DEFAULT);
    node.set_job_expiry_grace_period(reclaim_after);
    if let Some(delay) = replace_after {
        node.set_voter_replacement_delay(delay);
    }

    let gate = NodeGate::new(dir.clone(), mesh, genesis, certificate, node.authority().clone());
    let net_config = NetConfig {
        secret: copy_key(&key),
        mesh,
        zone: options.zone.clone(),
        listen: ports.mesh,
        mdns: options.mdns,
        gossip: options.gossip,
        blob_dir: dir.blobs(),
        gate: gate.clone(),
    };
    let emulated = links.as_ref().map(|links| links.create_emulated_links(&node));
    let mut traversal = network.traversal_options(node.is_scheduled(node.id()), emulated);
    traversal.tcp_connections_max = fd_limit_per_subsystem() / 2;
    let network = Network::new(network, &options.peers, traversal.relay_bytes_per_s, dir.clone());
    blob_index::move_aside_if_damaged(&dir.blobs())
        .map_err(orbweave_dir::io_error("repair", &dir.blobs()))?;
    let (net, events) = Net::start_with_options(net_config, traversal).await?;
    if let Err(error) = blob_index::import_intact_blobs(&dir.blobs(), &net).await {
        tracing::warn!("cannot recover all blobs of the damaged blob store: {error}");
    }
    net.set_advertised_addresses(network.own_addresses().addresses());
    let advertised = net.watch_addresses().borrow().clone();
    let now = Now { mono: clock.now(), wall: wall_now() };
    let addresses = node_record_addresses(
        &network.options.advertised_addresses,
        network.options.fallback_port,
        &advertised,
    );
    node.handle_input(now, Input::Addresses { addresses });
    let files = Files::open(dir.objects(), |folder, bytes| Ok(disk::check_free_space(folder, bytes)?));
    let stores = StoreDriver::new(store_host, key.node_id(), net.clone(), files);
    let databases =
        orbweave_data::Databases::new(stores.clone(), dir.databases(), options.capacity.memory_bytes);
    provider_options.mesh = Some(Arc::new(orbweave_data::MeshProvider(databases.clone())));
    let providers = NodeProviders::new(provider_options);
    let mesh_name = document.name.clone();
    let parts = Arc::new(NodeParts::new(Resources {
        dir: dir.clone(),
        mesh_name,
        ports,
        certificates,
        client_connections_max: descriptor_share,
        settings: NodeSettings {
            links: links.as_ref().map(|links| links.path().to_owned()),
            ..options::node_settings(&options)
        },
        advertised_addresses: advertised,
        network,
        net: net.clone(),
        actor,
        authorizer: gate.clone(),
        started_at: started,
        load_balancer_seed: u64::from_le_bytes(random_bytes().map_err(DriverError::Random)?),
        store_driver: stores.clone(),
        databases: databases.clone(),
        telemetry: telemetry::create(telemetry, providers.clone(), keyring.clone()),
        keyring,
        providers,
    }));
    let archive = Archive::open(&dir.journal(), parts.events.clone(), parts.logs.clone());
    let handle = NodeHandle(Arc::clone(&parts));
    gate.serve_streams_for(handle.clone());
    // A peer that is known only by name is dialled once the name is resolved.
    for peer in options.peers.into_iter().filter(|peer| !peer.addresses.is_empty()) {
        let input = orbweave_core::interface::Input::Found { peer: peer.node, addresses: peer.addresses };
        parts.actor.send_input(input).await;
    }
    let writer = Writer::spawn(storage, store_file);
    reclaim::spawn_blob_maintenance(parts.blob_maintenance_context(), Arc::clone(&runtime), reclaim_after);
    tokio::spawn(diagnostics::memory::monitor(parts.diagnostics.clone(), Arc::clone(&runtime)));
    if releases_idle_services {
        let idle_time = reclaim_after.min(reclaim::IDLE_SERVICE_RETENTION_MAX);
        tokio::spawn(reclaim::release_idle_services(parts.replica_context(), idle_time));
    }
    let contexts = (parts.replica_context(), parts.job_context());
    let actor = Actor::new(node, parts.actor_context(), writer, runtime, contexts, clock)
        .map_err(DriverError::Thread)?;
    let ingress = tokio::spawn(ingress::serve_front(parts.ingress.clone(), front, redirect));
    let https = on_demand.map(|tls| {
        tokio::spawn(ingress::serve_https_on_demand(parts.ingress.clone(), tls, https_default, listen_tcp))
    });
    tokio::spawn(parts.diagnostics.certificates.clone().maintain(copy_key(&key)));
    tokio::spawn(ingress::maintain_websockets(parts.ingress.clone()));
    tokio::spawn(ingress::track_health(parts.ingress.clone(), rejoin_timeout));
    let port_mapping = peers::network::spawn_address_tasks(&parts.network, ports.mesh);
    let uplink = Arc::clone(&parts.network.state.uplink);
    let uplink = tokio::spawn(peers::uplink::maintain(
        uplink,
        parts.actor.clone(),
        net.clone(),
        gate,
        parts.clock.clone(),
    ));
    tokio::spawn(diagnostics::monitor_problems(parts.diagnostics.clone()));
    tokio::spawn(monitor::monitor_stores(parts.actor.clone(), parts.events.clone(), started));
    tokio::spawn(monitor::monitor_provider_outages(
        parts.provider_queries.clone(),
        parts.events.clone(),
        parts.logs.clone(),
    ));
    tokio::spawn(crate::queries::plugins::monitor(parts.provider_queries.clone()));
    tokio::spawn(secrets::maintain_keyring(parts.secrets.clone(), parts.routes.subscribe()));
    tokio::spawn(crate::keys::watch_held_keys(parts.actor.clone(), dir));
    tokio::spawn(stores.clone().run_scrubber());
    tokio::spawn(databases.maintain());
    tokio::spawn(stores.run_sweeper());
    tokio::spawn(parts.diagnostics.policies.clone().monitor(parts.actor.clone()));
    if let Some(links) = links {
        tokio::spawn(links.watch_for_changes(
            parts.actor.clone(),
            net.clone(),
            parts.link_emulation_fault.clone(),
        ));
    }
    if let Some(contacts) = contacts {
        let fault = parts.diagnostics.contacts_file_fault.clone();
        tokio::spawn(contacts.watch_for_changes(parts.actor.clone(), fault));
    }
    let stop_exports = CancellationToken::new();
    let telemetry = tokio::spawn(telemetry::run(handle.clone(), stop_exports.clone()));
    let archive =
        tokio::spawn(archive.save_until(stop_exports.clone(), parts.diagnostics.journal_fault.clone()));
    let stop_exports = stop_exports.drop_guard();
    let _ = ready.send(handle);
    let result = actor.run(receivers, events).await;
    let _ = tokio::join!(ingress, OptionFuture::from(https));
    drop(stop_exports);
    let _ = tokio::join!(net.shutdown(), port_mapping, uplink, telemetry, archive);
    Ok(result?)
}

/// Returns a quarter of the process's limit on open files. Client connections, guests' outgoing connections
/// and guests' files may each use that many, which reserves the rest for the mesh, the database and the admin
/// API.
fn fd_limit_per_subsystem() -> usize {
    let limit = orbweave_platform::open_files_max();
    limit.and_then(|limit| usize::try_from(limit / 4).ok()).unwrap_or(usize::MAX)
}

fn bind_tcp_listener(address: SocketAddr) -> Result<TcpListener, DriverError> {
    listen_tcp(address).map_err(|e| DriverError::Listen(address, e))
}

fn listen_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    network::listen_tcp(address).and_then(TcpListener::from_std)
}

/// Reads the admission key, if this node has one. A damaged key does not prevent the node from starting.
fn read_admission_key(dir: &StateDir) -> Result<Option<orbweave_trust::SecretKey>, StateDirError> {
    if !dir.has(&dir.key(KeyFile::Admission))? {
        return Ok(None);
    }
    match dir.read_key(KeyFile::Admission) {
        Err(error @ StateDirError::NoKey(_)) => {
            tracing::warn!("{error}; until the key is restored, this node cannot admit new members");
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// Copies a secret key. `SecretKey` deliberately does not implement `Clone`, so that every copy is explicit.
fn copy_key(key: &orbweave_trust::SecretKey) -> orbweave_trust::SecretKey {
    orbweave_trust::SecretKey::from_bytes(key.to_bytes())
}
