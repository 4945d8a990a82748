//! The driver: gives the sans-IO node its clock, its disk, its network and its
//! executor, and carries out what it decides. Nothing is decided here.
//!
//! One task owns the node. It takes an input, drains the outputs, and sleeps until
//! the next input or timeout. All that takes long happens in tasks beside it, which
//! report back as inputs.

mod backend;
mod handle;
mod options;
mod parts;
mod streams;
#[cfg(test)]
mod tests;

/// Network options and socket helpers for the command line.
#[doc(hidden)]
pub mod network {
    pub use crate::peers::network::{NetworkOptions, listen_tcp, resolve, wildcard};
}

pub use crate::disk::room_to_start;
pub use crate::executor::CompileOptions;
pub use crate::peers::emulation::LinksFile;
pub use crate::storage::{Storage, StorageError};
pub use handle::NodeHandle;
pub use options::{Setup, UpOptions};

use crate::actor::{Actor, ActorError};
use crate::admin::server::AdminServer;
use crate::clock::{Clock, wall_now};
use crate::diagnostics::{self, monitor};
use crate::executor::{compiling, reclaim};
use crate::inbox::ActorHandle;
use crate::ingress::{self, Front};
use crate::peers::gate::NodeGate;
use crate::peers::network::{Network, record_entries};
use crate::storage::{StoreFile, Writer};
use crate::stores::StoreHost;
use crate::view::uses;
use crate::{disk, peers, secrets};
use futures::future::BoxFuture;
use orbweave_api::types::NodeSettings;
use orbweave_core::{NodeConfig, StartError, WireVersion};
use orbweave_data::{Driver, Files, SwapPeers};
use orbweave_dir::{KeyFile, StateDir, StateDirError, random_bytes};
use orbweave_ingress::certificate::CertificateError;
use orbweave_ingress::tls::Tls;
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

/// Why the node did not come up, or ended. What was acknowledged is on the disk.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// A file of the state directory.
    #[error(transparent)]
    Dir(#[from] StateDirError),
    /// The store.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The genesis document.
    #[error("the genesis document cannot be used: {0}")]
    Genesis(#[from] GenesisError),
    /// What the node is made of.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The network.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The runtime.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The operator's certificate for the ingress.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The HTTP ingress.
    #[error("cannot listen on {0}: {1}; {fix}", fix = way_to_listen(.1))]
    Listen(SocketAddr, std::io::Error),
    /// The store's file went away while its disk failed. What was acknowledged before is in it.
    #[error(
        "state.redb was deleted or replaced while the node ran, so the node stopped; put it back, then start it again"
    )]
    Disk,
    /// Two processes cannot be one node.
    #[error(
        "another process runs with this node's key, as on a cloned disk; it began before this one, at {0} UTC, so this one ended"
    )]
    Twin(Wall),
    /// The operating system gives no thread.
    #[error("cannot begin a thread: {0}; raise the limit of processes (ulimit -u)")]
    Thread(std::io::Error),
    /// The operating system's source of randomness.
    #[error("cannot draw random bytes: {0}")]
    Random(std::io::Error),
}

impl From<ActorError> for DriverError {
    fn from(error: ActorError) -> Self {
        match error {
            ActorError::Disk => Self::Disk,
            ActorError::Twin(began) => Self::Twin(began),
        }
    }
}

fn way_to_listen(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrNotAvailable => "this machine has no such address: correct --listen",
        _ => "choose another --port or stop what holds it",
    }
}

/// Runs the node until it is told to stop. `ready` gets its handle once it answers.
/// The caller holds the directory's lock.
pub fn run(
    dir: StateDir,
    options: UpOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> BoxFuture<'static, Result<(), DriverError>> {
    run_with(dir, options, CompileOptions::default(), ready)
}

/// The same, with other bounds on compiling, or another cache.
pub fn run_with(
    dir: StateDir,
    options: UpOptions,
    compile: CompileOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> BoxFuture<'static, Result<(), DriverError>> {
    run_as(Setup { compile, ..Setup::default() }, dir, options, ready)
}

/// The same with all that can be set. Over emulated links the node looks for nobody on the local network
/// and has no gossip, which would not go over them.
pub fn run_as(
    setup: Setup,
    dir: StateDir,
    options: UpOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> BoxFuture<'static, Result<(), DriverError>> {
    let real = setup.links.is_none();
    let options = UpOptions { mdns: options.mdns && real, gossip: options.gossip && real, ..options };
    // In a box, so that the node is compiled with this crate. An `async fn` is compiled with
    // whichever crate awaits it, as that one is: without optimisation, and anew with every change.
    Box::pin(run_node(setup, dir, options, ready))
}

/// Serves a node's admin API until `stop`; in a box for the same reason.
pub fn serve_admin(
    server: AdminServer,
    node: NodeHandle,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(server.serve(node, stop))
}

async fn run_node(
    Setup { links, compile, policy, folders, scratch_bytes, network, replace_after, reclaim_after }: Setup,
    dir: StateDir,
    options: UpOptions,
    ready: oneshot::Sender<NodeHandle>,
) -> Result<(), DriverError> {
    let started = std::time::Instant::now();
    let key = dir.read_key(KeyFile::Node)?;
    let genesis = dir.read(&dir.genesis())?;
    let certificate = dir.read(&dir.certificate())?;
    let (mesh, document) = Genesis::verify(&genesis, None, &Strict)?;
    let (storage, restored) = Storage::open_without_entries(&dir.database())?;
    let store_file = StoreFile::at(&dir.database())?;
    let runtime = compiling::runtime(&dir, &key, compile)?;
    let mut provide = orbweave_providers::Options::default();
    (provide.policy, provide.secrets, provide.folders) = (policy, dir.secrets(), folders.clone());
    let has_files = scratch_bytes != Some(0);
    provide.files = has_files.then(|| FileSpace::new(dir.files(), scratch_bytes.unwrap_or(u64::MAX)));
    let (actor, receivers) = ActorHandle::new(key.node_id(), mesh);
    let store_host = StoreHost(actor.inbox().clone());
    provide.peers = Some(Arc::new(SwapPeers(Arc::new(store_host.clone()))));
    let keyring = secrets::Keyring::open(dir.clone(), key_again(&key));
    provide.sealed = Some(Arc::new(keyring.clone()));
    let front = Front {
        http: listen(options.http())?,
        https: match options.https() {
            Some((address, files)) => Some((listen(address)?, Tls::load(files.clone())?)),
            None => None,
        },
        proxies: options.proxies.clone(),
    };

    let clock = Clock::start();
    let now = Now { mono: clock.now(), wall: wall_now() };
    let config = NodeConfig {
        key: key_again(&key),
        genesis: genesis.clone(),
        certificate: certificate.clone(),
        admission: admission_key(&dir)?,
        seed: random_bytes().map_err(DriverError::Random)?,
        zone: options.zone.clone(),
        labels: uses::announced(&options.labels, has_files, folders.keys()),
        capacity: options.capacity,
        // The network layer finds the others once it runs.
        addresses: Some(options.mesh()).into_iter().filter(|at| !at.ip().is_unspecified()).collect(),
        denies: options.denies.clone(),
        plan: options.plan.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        speaks: WireVersion::Current,
        gossip: options.gossip,
        timing: Timing::default(),
        check: Arc::new(Strict),
    };
    let mut node = storage.start_node(config, restored, now)??;
    let reclaim_after = reclaim_after.unwrap_or(reclaim::GRACE_DEFAULT);
    node.set_reclaim_after(reclaim_after);
    if let Some(delay) = replace_after {
        node.set_replace_after(delay);
    }

    let gate = NodeGate::new(dir.clone(), mesh, genesis, certificate, node.authority().clone());
    let net_config = NetConfig {
        secret: key_again(&key),
        mesh,
        zone: options.zone.clone(),
        listen: options.mesh(),
        mdns: options.mdns,
        gossip: options.gossip,
        blob_dir: dir.blobs(),
        gate: gate.clone(),
    };
    let emulated = links.as_ref().map(|links| links.links_of(&node));
    let traversal = network.traversal(node.is_scheduled(node.id()), emulated);
    let network = Network::new(network, &options.peers, traversal.relay_bytes_per_s);
    let (net, events) = Net::start_with(net_config, traversal).await?;
    net.set_advertised(network.own().addresses());
    let advertised = net.addresses().borrow().clone();
    let now = Now { mono: clock.now(), wall: wall_now() };
    node.set_addresses(
        now,
        record_entries(&network.options.advertise, network.options.fallback_port, &advertised),
    );
    let files = Files::open(dir.objects(), |folder, bytes| Ok(disk::room_for(folder, bytes)?));
    let stores = Driver::new(store_host, key.node_id(), net.clone(), files);
    provide.mesh = Some(Arc::new(stores.clone()));
    let providers = NodeProviders::new(provide);
    let mesh_name = document.name.clone();
    let parts = Arc::new(NodeParts::new(Resources {
        mesh_name,
        ports: options::ports(&options),
        settings: NodeSettings {
            links: links.as_ref().map(|links| links.path().to_owned()),
            ..options::settings(&options)
        },
        advertised,
        network,
        net: net.clone(),
        actor,
        gate: gate.clone(),
        started,
        seed: u64::from_le_bytes(random_bytes().map_err(DriverError::Random)?),
        stores: stores.clone(),
        keyring,
        providers,
    }));
    let handle = NodeHandle(Arc::clone(&parts));
    gate.serve_streams_for(handle.clone());
    let mesh_address = options.mesh();
    // A peer that is known only by name is dialled once the name is resolved.
    for peer in options.peers.into_iter().filter(|peer| !peer.addresses.is_empty()) {
        let input = orbweave_core::Input::Found { peer: peer.node, addresses: peer.addresses };
        parts.actor.input(input).await;
    }
    let writer = Writer::spawn(storage, store_file);
    reclaim::start(parts.reclaimer(), Arc::clone(&runtime), reclaim_after);
    let contexts = (parts.for_replicas(), parts.for_jobs());
    let actor =
        Actor::new(node, parts.for_actor(), writer, runtime, contexts, clock).map_err(DriverError::Thread)?;
    let ingress = tokio::spawn(ingress::serve_front(parts.ingress.clone(), front));
    let port_mapping = peers::network::start(&parts.network, mesh_address);
    tokio::spawn(diagnostics::watch(parts.diagnostics.clone()));
    tokio::spawn(monitor::stores(parts.actor.clone(), parts.events.clone(), started));
    tokio::spawn(monitor::outages(parts.provider_queries.clone(), parts.events.clone(), parts.logs.clone()));
    tokio::spawn(secrets::watch(parts.secrets.clone(), parts.routes.changes()));
    tokio::spawn(stores.watch());
    if let Some(links) = links {
        tokio::spawn(links.follow(parts.actor.clone(), net.clone(), parts.links_fault.clone()));
    }
    let _ = ready.send(handle);
    let ended = actor.run(receivers, events).await;
    let _ = ingress.await;
    let _ = tokio::join!(net.shutdown(), port_mapping);
    Ok(ended?)
}

fn listen(address: SocketAddr) -> Result<TcpListener, DriverError> {
    network::listen_tcp(address).and_then(TcpListener::from_std).map_err(|e| DriverError::Listen(address, e))
}

/// The key that lets nodes in, where this node has it. A damaged one keeps nobody from running.
fn admission_key(dir: &StateDir) -> Result<Option<orbweave_trust::SecretKey>, StateDirError> {
    if !dir.has(&dir.key(KeyFile::Admission))? {
        return Ok(None);
    }
    match dir.read_key(KeyFile::Admission) {
        Err(error @ StateDirError::NoKey(_)) => {
            tracing::warn!("{error}; until then this node lets nobody in");
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// A key is not `Clone` on purpose: each copy is a decision.
fn key_again(key: &orbweave_trust::SecretKey) -> orbweave_trust::SecretKey {
    orbweave_trust::SecretKey::from_bytes(key.to_bytes())
}
