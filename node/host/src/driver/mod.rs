//! The driver: gives the sans-IO node its clock, its disk, its network and its
//! executor, and carries out what it decides. Nothing is decided here.
//!
//! One task owns the node. It takes an input, drains the outputs, and sleeps until
//! the next input or timeout. All that takes long happens in tasks beside it, which
//! report back as inputs.

mod actor;
mod asking;
mod beyond;
mod clock;
mod compiling;
mod data;
mod disk;
mod doctor;
mod emulation;
mod executor;
mod explain;
mod gate;
mod handle;
mod health;
mod history;
mod holders;
mod jobs;
mod journal;
mod leases;
mod letters;
mod links;
mod messaging;
mod migration;
#[doc(hidden)]
pub mod network;
mod objects;
mod options;
mod outages;
mod queues;
mod reclaim;
mod relay;
mod routes;
mod secrets;
mod shares;
mod sky;
mod storage;
mod stores;
mod streams;
mod submission;
mod uses;
mod view;
mod zones;

pub use compiling::CompileOptions;
pub use disk::room_to_start;
pub use emulation::LinksFile;
pub use handle::NodeHandle;
pub use options::{Setup, UpOptions};
pub use storage::{Storage, StorageError};

use crate::api::AdminServer;
use crate::api::types::NodeSettings;
use crate::front::{self, Front};
use crate::state_dir::{KeyFile, StateDir, StateDirError, random_bytes};
use actor::{Actor, ActorInput, wall_now};
use clock::Clock;
use futures::future::BoxFuture;
use gate::NodeGate;
use handle::HandleParts;
use network::Network;
use orbweave_core::{NodeConfig, StartError, WireVersion};
use orbweave_ingress::certificate::CertificateError;
use orbweave_ingress::tls::Tls;
use orbweave_model::{Now, Wall};
use orbweave_net::{Net, NetConfig, NetError};
use orbweave_providers::NodeProviders;
use orbweave_state::membership::Timing;
use orbweave_store::{Driver, Files};
use orbweave_trust::{Genesis, GenesisError, Strict};
use orbweave_wasm::{FileSpace, RuntimeError};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use storage::{StoreFile, Writer};
use stores::StoreHost;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Inputs that wait for the node; a driver that outruns it waits in turn.
const INBOX: usize = 4_096;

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
    let (inbox, messages) = mpsc::channel(INBOX);
    provide.peers = Some(Arc::new(StoreHost(inbox.clone())));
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
    let mut node = storage.start_node(config, restored, now)?;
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
        network::record_entries(&network.options.advertise, network.options.fallback_port, &advertised),
    );
    let files = Files::open(dir.objects(), disk::room_for);
    let stores = Driver::new(StoreHost(inbox.clone()), key.node_id(), net.clone(), files);
    provide.mesh = Some(Arc::new(stores.clone()));
    let providers = NodeProviders::new(provide);
    let mesh_name = document.name.clone();
    let handle = NodeHandle::new(HandleParts {
        id: key.node_id(),
        mesh,
        mesh_name,
        ports: view::ports(&options),
        settings: NodeSettings {
            links: links.as_ref().map(|links| links.path().to_owned()),
            ..view::settings(&options)
        },
        advertised,
        network,
        net: net.clone(),
        inbox: inbox.clone(),
        gate: gate.clone(),
        started,
        seed: u64::from_le_bytes(random_bytes().map_err(DriverError::Random)?),
        stores: stores.clone(),
        keyring,
        providers,
    });
    gate.serve_streams_for(handle.clone());
    let mesh_address = options.mesh();
    // A peer that is known only by name is dialled once the name is resolved.
    for peer in options.peers.into_iter().filter(|peer| !peer.addresses.is_empty()) {
        let input = orbweave_core::Input::Found { peer: peer.node, addresses: peer.addresses };
        let _ = inbox.send(ActorInput::Input(input)).await;
    }
    let writer = Writer::spawn(storage, store_file);
    reclaim::start(&handle, Arc::clone(&runtime), reclaim_after);
    let actor = Actor::new(node, handle.clone(), writer, runtime, clock).map_err(DriverError::Thread)?;
    let ingress = tokio::spawn(front::serve_front(handle.clone(), front));
    let port_mapping = network::start(&handle, mesh_address);
    tokio::spawn(doctor::watch(handle.clone()));
    tokio::spawn(outages::watch(handle.clone()));
    tokio::spawn(secrets::watch(handle.clone()));
    tokio::spawn(stores.watch());
    if let Some(links) = links {
        tokio::spawn(links.follow(handle.clone()));
    }
    let _ = ready.send(handle);
    let ended = actor.run(messages, events).await;
    let _ = ingress.await;
    let _ = tokio::join!(net.shutdown(), port_mapping);
    ended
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
