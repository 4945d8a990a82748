//! Tracks the resources currently granted to each workload on a node. Manifest changes also apply to running
//! instances.

mod outages;

use crate::blobs::Blobs;
use crate::connect::{Connect, Egress, NodeEgress, SystemConnector};
use crate::http::{Client, placeholders};
use crate::limit;
use crate::mesh_stores::MeshStores;
use crate::network::Tcp;
use crate::policy::Policy;
use crate::resolve::{Resolve, SystemResolver};
use crate::secrets::{self, Secrets};
use crate::share::ConnectionLimiter;
use crate::stores::memory::{MemoryBudget, MemoryStore};
use crate::stores::nats::NatsStore;
use crate::stores::redis::Redis;
use crate::swap::{Binding, Peers, Switch};
use crate::tls::Tls;
use crate::trial::BucketTrial;
use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use http::{Request, Response};
use orbweave_core::migration::Report;
use orbweave_model::uses::{ContainerUse, MESH, SHARED_STORE, StoreUse, Uses, is_guest_path};
use orbweave_wasm::{
    Config, Container, Containers, FileSpace, Files, HttpBody, HttpClient, HttpFailure, LookupError, Mounts,
    Network, Providers, SocketPlace, Store, Stores, Timeouts,
};
use rustls::RootCertStore;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The configuration of a node's providers. Start from the default value.
#[non_exhaustive]
pub struct Options {
    /// The policy that determines which addresses workloads may reach.
    pub policy: Policy,
    /// The directory of the login files that manifests refer to.
    pub secrets: PathBuf,
    /// The directories that workloads may use, keyed by their names in manifests.
    pub folders: BTreeMap<String, PathBuf>,
    /// The storage for guests' files. If `None`, guests have no files.
    pub files: Option<FileSpace>,
    /// The DNS resolver.
    pub resolver: Arc<dyn Resolve>,
    /// The TCP connector.
    pub connector: Arc<dyn Connect>,
    /// The trusted root certificates. If `None`, those of the operating system are used.
    pub roots: Option<RootCertStore>,
    /// Maximum number of connections across all workloads.
    pub connections_max: usize,
    /// Access to `mesh` stores and containers.
    pub mesh: Option<Arc<dyn MeshStores>>,
    /// Access to the mesh's secrets.
    pub sealed: Option<Arc<dyn Secrets>>,
    /// Access to the other nodes, for coordinating a store's migration to another provider.
    pub peers: Option<Arc<dyn Peers>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            policy: Policy::default(),
            secrets: PathBuf::from("secrets"),
            folders: BTreeMap::new(),
            files: None,
            resolver: Arc::new(SystemResolver::default()),
            connector: Arc::new(SystemConnector),
            roots: None,
            connections_max: limit::CONNECTIONS_MAX,
            mesh: None,
            sealed: None,
            peers: None,
        }
    }
}

/// The providers of a node.
#[derive(Clone)]
pub struct NodeProviders(Arc<Shared>);

struct Shared {
    egress: Arc<NodeEgress>,
    tls: Arc<Tls>,
    secrets: PathBuf,
    blobs: Blobs,
    files: Option<Arc<FileSpace>>,
    memory: Arc<MemoryBudget>,
    mesh: Option<Arc<dyn MeshStores>>,
    peers: Option<Arc<dyn Peers>>,
    workloads: Mutex<BTreeMap<String, Arc<Workload>>>,
}

/// One workload's current grants and long-lived state.
struct Workload {
    grants: ArcSwap<Grants>,
    retained: RetainedState,
}

/// The state of a workload that is retained when its grants change.
struct RetainedState {
    egress: Arc<Egress>,
    stores: Mutex<BTreeMap<String, Binding>>,
    /// The total size of the workload's in-memory stores.
    memory_usage: Arc<MemoryBudget>,
}

struct Grants {
    uses: Uses,
    http: Client,
    tcp: Tcp,
    stores: BTreeMap<String, Arc<Switch>>,
    containers: BTreeMap<String, Arc<dyn Container>>,
    mounts: Arc<Mounts>,
    trial: Option<BucketTrial>,
}

impl NodeProviders {
    /// Creates the providers of a node, with no grants.
    pub fn new(options: Options) -> Self {
        let Options {
            policy,
            secrets,
            folders,
            files,
            resolver,
            connector,
            roots,
            connections_max,
            mesh,
            sealed,
            peers,
        } = options;
        let connections = Arc::new(ConnectionLimiter::new(connections_max));
        let egress = Arc::new(NodeEgress { resolver, connector, policy, connections, secrets: sealed });
        let memory = Arc::new(MemoryBudget::new(limit::MEMORY_BYTES_ALL_MAX, None));
        let (tls, blobs, workloads) = (Arc::new(Tls::new(roots)), Blobs::new(folders), Mutex::default());
        let files = files.map(Arc::new);
        Self(Arc::new(Shared { egress, tls, secrets, blobs, files, memory, mesh, peers, workloads }))
    }

    /// Grants `uses` to a workload, replacing its previous grants. Must be called within a tokio runtime.
    pub fn grant(&self, workload: &str, uses: &Uses) -> Providers {
        let mut workloads = self.workloads();
        let workload = match workloads.get(workload) {
            Some(known) => {
                if known.grants.load().uses != *uses {
                    known.grants.store(Arc::new(self.build_grants(&known.retained, uses)));
                }
                Arc::clone(known)
            }
            None => {
                let new = self.new_workload(workload.to_owned(), uses);
                workloads.insert(workload.to_owned(), Arc::clone(&new));
                new
            }
        };
        workload.providers(self.0.files.as_ref())
    }

    /// Grants `uses` to a job for as long as the returned providers are held. A later job with the same name
    /// inherits no state.
    pub fn grant_job(&self, job: &str, uses: &Uses) -> Providers {
        let mut uses = uses.clone();
        // Jobs cannot have `mesh` stores, and their access to shared stores was not checked against a
        // namespace.
        uses.retain_shared(|_| false);
        self.new_workload(format!("job/{job}"), &uses).providers(self.0.files.as_ref())
    }

    fn new_workload(&self, name: String, uses: &Uses) -> Arc<Workload> {
        let egress = Arc::new(Egress::new(name, &self.0.egress));
        let total = MemoryBudget::new(limit::MEMORY_BYTES_MAX, Some(Arc::clone(&self.0.memory)));
        let retained = RetainedState { egress, stores: Mutex::default(), memory_usage: Arc::new(total) };
        let grants = ArcSwap::from_pointee(self.build_grants(&retained, uses));
        Arc::new(Workload { grants, retained })
    }

    /// Returns the resources currently granted to a workload.
    pub fn uses(&self, workload: &str) -> Option<Uses> {
        self.workloads().get(workload).map(|workload| workload.grants.load().uses.clone())
    }

    /// Returns the names of the secrets whose values a workload can currently read.
    pub fn readable_secrets(&self, workload: &str) -> Vec<String> {
        let Some(grants) = self.workloads().get(workload).map(|known| known.grants.load()) else {
            return Vec::new();
        };
        grants
            .uses
            .secrets
            .iter()
            .filter(|(_, used)| used.hosts.is_empty())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns the progress of a workload's store migration on this node.
    pub fn migration(&self, workload: &str) -> Option<Report> {
        let workload = Arc::clone(self.workloads().get(workload)?);
        let trial = workload.grants.load().trial.as_ref().map(BucketTrial::report);
        trial.or_else(|| workload.retained.stores().values().find_map(Binding::report))
    }

    /// Refreshes the grants of each workload from `uses_of`. If that returns `None`, the workload loses all
    /// grants and its in-memory stores.
    pub fn review(&self, uses_of: impl Fn(&str) -> Option<Uses>) {
        let names: Vec<String> = self.workloads().keys().cloned().collect();
        for name in names {
            match uses_of(&name) {
                Some(uses) => drop(self.grant(&name, &uses)),
                None => {
                    self.grant(&name, &Uses::default());
                    self.workloads().remove(&name);
                }
            }
        }
    }

    fn build_grants(&self, retained: &RetainedState, uses: &Uses) -> Grants {
        let (
            Shared { tls, secrets, blobs, mesh, peers, .. },
            RetainedState { egress, memory_usage: total, .. },
        ) = (&*self.0, retained);
        let open = |name: &str, used: &StoreUse| -> Option<Arc<dyn Store>> {
            if let Some(shared) = used.shared() {
                return mesh.as_ref()?.open(shared.owner().as_str(), SHARED_STORE);
            }
            let StoreUse { url, secret, .. } = used;
            let Some(url) = url else { return Some(Arc::new(MemoryStore::new(total))) };
            if url == MESH {
                return mesh.as_ref()?.open(&egress.workload, name);
            }
            // A store of a type that this node does not support is omitted: see `Stores::open`.
            let secret = secret.as_ref().map(|secret| (secrets.clone(), secret.clone()));
            match (url.parse(), url.parse()) {
                (Ok(redis), _) => Some(Arc::new(Redis::new((name, url), redis, secret, (egress, tls)))),
                (_, Ok(nats)) => Some(Arc::new(NatsStore::new((name, url), nats, secret, (egress, tls)))),
                _ => None,
            }
        };
        let mut stores = retained.stores();
        let mut previous = std::mem::take(&mut *stores);
        for (name, used) in &uses.stores {
            let migration = uses.migration.as_ref().filter(|migration| migration.store == *name);
            let context = (&open as _, egress.workload.as_str(), peers.as_ref());
            let binding = Binding::update(previous.remove(name), (name, used), migration, context);
            stores.extend(binding.map(|binding| (name.clone(), binding)));
        }
        let bucket = |used: &ContainerUse| blobs.open_bucket("", used, (egress, tls), secrets);
        Grants {
            trial: uses.trial.as_ref().map(|trial| BucketTrial::start(trial.id, bucket(&trial.container))),
            stores: stores
                .iter()
                .map(|(name, binding)| (name.clone(), Arc::clone(&binding.switch)))
                .collect(),
            containers: blobs.open_containers(&uses.containers, (egress, tls), secrets, mesh.as_deref()),
            http: Client::new(uses.http.clone(), egress, tls),
            tcp: Tcp::new(uses.tcp.clone(), egress),
            mounts: Arc::new(build_mounts(uses)),
            uses: uses.clone(),
        }
    }

    fn workloads(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Workload>>> {
        self.0.workloads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RetainedState {
    fn stores(&self) -> MutexGuard<'_, BTreeMap<String, Binding>> {
        self.stores.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Workload {
    fn providers(self: Arc<Self>, files: Option<&Arc<FileSpace>>) -> Providers {
        let mut providers = Providers::default();
        providers.config = Some(Arc::clone(&self) as Arc<dyn Config>);
        providers.http = Some(Arc::clone(&self) as Arc<dyn HttpClient>);
        providers.network = Some(Arc::clone(&self) as Arc<dyn Network>);
        providers.containers = Some(Arc::clone(&self) as Arc<dyn Containers>);
        let mounted = files.map(|space| WorkloadFiles(Arc::clone(&self), Arc::clone(space)));
        providers.files = mounted.map(|mounted| Arc::new(mounted) as Arc<dyn Files>);
        providers.stores = Some(self as Arc<dyn Stores>);
        providers
    }
}

impl Config for Workload {
    fn get(&self, key: &str) -> Option<String> {
        let uses = &self.grants.load().uses;
        match uses.secrets.get(key) {
            Some(used) => secrets::value_for_guest(self.retained.egress.secrets()?, key, used),
            None => uses.config.get(key).cloned(),
        }
    }

    /// Omits secrets, because programs often print their whole configuration.
    fn all(&self) -> Vec<(String, String)> {
        self.grants.load().uses.config.clone().into_iter().collect()
    }
}

impl HttpClient for Workload {
    fn send(
        &self,
        mut request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Result<Response<HttpBody>, HttpFailure>> {
        let grants = self.grants.load();
        if let Some(secrets) = self.retained.egress.secrets().filter(|_| !grants.uses.secrets.is_empty())
            && let Err(failure) =
                placeholders::substitute_placeholders(secrets, &grants.uses.secrets, &mut request)
        {
            return Box::pin(std::future::ready(Err(failure)));
        }
        grants.http.send(request, timeouts)
    }
}

impl Network for Workload {
    fn look_up(
        &self,
        host: String,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, LookupError>> {
        self.grants.load().tcp.look_up(host, within)
    }

    fn may_connect(&self, address: SocketAddr) -> bool {
        self.grants.load().tcp.may_connect(address)
    }

    fn socket(&self) -> Option<SocketPlace> {
        self.retained.egress.share.try_acquire_connection().map(|place| Box::new(place) as SocketPlace)
    }
}

impl Stores for Workload {
    fn open(&self, name: &str) -> Option<Arc<dyn Store>> {
        self.grants.load().stores.get(name).map(Switch::open)
    }
}

impl Containers for Workload {
    fn open(&self, name: &str) -> Option<Arc<dyn Container>> {
        self.grants.load().containers.get(name).cloned()
    }
}

/// A workload's mounts, and the storage that backs them.
struct WorkloadFiles(Arc<Workload>, Arc<FileSpace>);

impl Files for WorkloadFiles {
    fn mounts(&self) -> Arc<Mounts> {
        Arc::clone(&self.0.grants.load().mounts)
    }

    fn space(&self) -> Arc<FileSpace> {
        Arc::clone(&self.1)
    }
}

fn build_mounts(uses: &Uses) -> Mounts {
    let mut mounts = Mounts::default();
    for (path, used) in uses.files.iter().filter(|(path, _)| is_guest_path(path)) {
        match used.bytes_max {
            Some(bytes) => {
                mounts.scratch.push(path.clone());
                mounts.scratch_bytes_max = mounts.scratch_bytes_max.saturating_add(bytes);
            }
            None => mounts.assets.push(path.clone()),
        }
    }
    mounts
}
