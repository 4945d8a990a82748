//! Tracks the resources currently granted to each workload on a node. Manifest changes also apply to running
//! instances.

mod databases;
mod network;
mod outages;
mod plugins;
pub(crate) mod server_client;

use crate::blobs::ContainerBackends;
use crate::connect::{Connect, NodeEgress, SystemConnector, WorkloadEgress};
use crate::http::{WorkloadHttpClient, placeholders};
use crate::limit;
use crate::mesh_routes::MeshRoutes;
use crate::mesh_stores::{MeshStores, shared_entry_name};
use crate::network::DestinationFilter;
use crate::plugins::Plugins;
use crate::policy::Policy;
use crate::postgres::PostgresDatabases;
use crate::resolve::{Resolve, SystemResolver};
use crate::secrets::{self, Secrets};
use crate::share::ConnectionLimiter;
use crate::stores::memory::{MemoryBudget, MemoryStore};
use crate::stores::nats::NatsStore;
use crate::stores::redis::RedisStore;
use crate::swap::{Peers, StoreBinding, StoreProviderSwitch};
use crate::tls::TlsClient;
use crate::trial::BucketAccessCheck;
use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper_util::client::proxy::matcher::Matcher as ProxySettings;
use orbweave_core::migration::Report;
use orbweave_model::isolation::{JOB_PREFIX, SEPARATOR, full_name};
use orbweave_model::uses::{
    ContainerUse, DatabaseKind, ListenPort, MESH, PluginInterface, StoreUse, Uses, is_guest_path,
    name_at_site,
};
use orbweave_wasm::{
    Config, Container, Containers, FileSpace, Files, HttpBody, HttpClient, HttpFailure, Mounts, Network,
    Providers, ReusePolicy, ReuseSettings, Store, Stores, Timeouts,
};
use rustls::RootCertStore;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The configuration of a node's providers. Create it with `Options::default()`, then set the fields that you
/// need.
#[non_exhaustive]
pub struct Options {
    /// The policy that determines which addresses workloads may reach.
    pub policy: Policy,
    /// The directory that contains the login files (credentials for external servers) that manifests refer
    /// to.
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
    /// The interface for opening stores and containers that are replicated on the mesh's nodes.
    pub mesh: Option<Arc<dyn MeshStores>>,
    /// Access to the secrets that the mesh stores.
    pub sealed: Option<Arc<dyn Secrets>>,
    /// The interface for querying other nodes during a store's migration to another provider.
    pub peers: Option<Arc<dyn Peers>>,
    /// The socket of each plugin.
    #[doc(hidden)]
    pub plugins: BTreeMap<PluginInterface, PathBuf>,
    /// The proxy for HTTP requests.
    #[doc(hidden)]
    pub proxy: Option<ProxySettings>,
    /// The ports on which workloads may listen, if their manifests list them.
    #[doc(hidden)]
    pub listen_ports: Vec<ListenPort>,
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
            proxy: None,
            listen_ports: Vec::new(),
            roots: None,
            connections_max: limit::CONNECTIONS_MAX,
            mesh: None,
            sealed: None,
            peers: None,
            plugins: BTreeMap::new(),
        }
    }
}

/// The providers of a node, which give its workloads access to HTTP, TCP, stores, containers and files.
#[derive(Clone)]
pub struct NodeProviders(Arc<NodeProvidersInner>);

struct NodeProvidersInner {
    egress: Arc<NodeEgress>,
    tls_client: Arc<TlsClient>,
    credential_files_dir: PathBuf,
    container_backends: ContainerBackends,
    file_space: Option<Arc<FileSpace>>,
    memory_store_budget: Arc<MemoryBudget>,
    mesh_stores: Option<Arc<dyn MeshStores>>,
    migration_peers: Option<Arc<dyn Peers>>,
    plugins: Plugins,
    job_outages: Arc<outages::JobOutages>,
    workloads_by_name: Mutex<BTreeMap<String, Arc<WorkloadProviders>>>,
}

/// The resources currently granted to one workload, and the state that persists when those grants change.
struct WorkloadProviders {
    granted_resources: ArcSwap<GrantedResources>,
    retained_state: RetainedWorkloadState,
    /// For a batch of a job, where its outages are kept when it ends.
    job_outages: OnceLock<Arc<outages::JobOutages>>,
}

/// The state of a workload that is retained when its grants change.
struct RetainedWorkloadState {
    egress: Arc<WorkloadEgress>,
    mesh_stores: Option<Arc<dyn MeshStores>>,
    store_bindings: Mutex<BTreeMap<String, StoreBinding>>,
    /// The total size of the workload's in-memory stores.
    memory_store_usage: Arc<MemoryBudget>,
    next_generation: AtomicU64,
}

struct GrantedResources {
    declared_uses: Uses,
    /// A number that differs from that of all earlier grants of the workload.
    generation: u64,
    http_client: WorkloadHttpClient,
    tcp_filter: DestinationFilter,
    udp_filter: DestinationFilter,
    stores: BTreeMap<String, Arc<StoreProviderSwitch>>,
    containers: BTreeMap<String, Arc<dyn Container>>,
    postgres: PostgresDatabases,
    mounts: Arc<Mounts>,
    bucket_access_check: Option<BucketAccessCheck>,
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
            plugins,
            proxy,
            listen_ports,
        } = options;
        let connections = Arc::new(ConnectionLimiter::new(connections_max));
        let egress = Arc::new(NodeEgress {
            resolver,
            connector,
            proxy,
            address_policy: policy,
            listen_ports,
            connection_limiter: connections,
            secrets: sealed,
            mesh_routes: OnceLock::new(),
        });
        let memory = Arc::new(MemoryBudget::new(limit::MEMORY_BYTES_ALL_MAX, None));
        let (tls, blobs, workloads) =
            (Arc::new(TlsClient::new(roots)), ContainerBackends::new(folders), Mutex::default());
        let files = files.map(Arc::new);
        Self(Arc::new(NodeProvidersInner {
            egress,
            tls_client: tls,
            credential_files_dir: secrets,
            container_backends: blobs,
            file_space: files,
            memory_store_budget: memory,
            mesh_stores: mesh,
            migration_peers: peers,
            plugins: Plugins::new(plugins),
            job_outages: Arc::default(),
            workloads_by_name: workloads,
        }))
    }

    /// Lets workloads send HTTP requests to the mesh's own services. Only the first call has an effect.
    #[doc(hidden)]
    pub fn connect_mesh_routes(&self, routes: Arc<dyn MeshRoutes>) {
        self.0.egress.mesh_routes.get_or_init(|| routes);
    }

    /// Grants `uses` to a workload, replacing its previous grants. Must be called within a tokio runtime.
    pub fn grant(&self, workload: &str, uses: &Uses) -> Providers {
        let mut workloads = self.lock_workloads();
        let workload = match workloads.get(workload) {
            Some(known) => {
                if known.granted_resources.load().declared_uses != *uses {
                    known
                        .granted_resources
                        .store(Arc::new(self.build_granted_resources(&known.retained_state, uses)));
                }
                Arc::clone(known)
            }
            None => {
                let new = self.new_workload(workload.to_owned(), uses);
                workloads.insert(workload.to_owned(), Arc::clone(&new));
                new
            }
        };
        workload.into_providers(self.0.file_space.as_ref())
    }

    /// Grants `uses` to a job for as long as the returned providers are held. A later job with the same name
    /// inherits no state.
    pub fn grant_job(&self, job: &str, uses: &Uses) -> Providers {
        let mut uses = uses.clone();
        // The access to shared stores was not checked against a namespace.
        uses.retain_shared_stores(|_| false);
        self.grant_checked_job(job, &uses)
    }

    /// Like [`Self::grant_job`], including shared stores. The caller has checked that the job may open them.
    #[doc(hidden)]
    pub fn grant_checked_job(&self, job: &str, uses: &Uses) -> Providers {
        let providers = self.new_workload(format!("{JOB_PREFIX}{job}"), uses);
        self.0.job_outages.watch(&providers);
        providers.into_providers(self.0.file_space.as_ref())
    }

    /// Opens the directory that the operator allows as `name`. If there is none, every operation fails.
    #[doc(hidden)]
    pub fn open_folder(&self, name: &str) -> Arc<dyn Container> {
        self.0.container_backends.open_dir(name)
    }

    fn new_workload(&self, name: String, uses: &Uses) -> Arc<WorkloadProviders> {
        let egress = Arc::new(WorkloadEgress::new(name, &self.0.egress));
        let total = MemoryBudget::new(limit::MEMORY_BYTES_MAX, Some(Arc::clone(&self.0.memory_store_budget)));
        let retained = RetainedWorkloadState {
            egress,
            mesh_stores: self.0.mesh_stores.clone(),
            store_bindings: Mutex::default(),
            memory_store_usage: Arc::new(total),
            next_generation: AtomicU64::new(0),
        };
        let grants = ArcSwap::from_pointee(self.build_granted_resources(&retained, uses));
        Arc::new(WorkloadProviders {
            granted_resources: grants,
            retained_state: retained,
            job_outages: OnceLock::new(),
        })
    }

    /// Returns the resources currently granted to a workload.
    pub fn uses(&self, workload: &str) -> Option<Uses> {
        self.lock_workloads()
            .get(workload)
            .map(|workload| workload.granted_resources.load().declared_uses.clone())
    }

    /// Returns the names of the secrets whose values a workload can currently read.
    pub fn readable_secrets(&self, workload: &str) -> Vec<String> {
        let Some(grants) = self.lock_workloads().get(workload).map(|known| known.granted_resources.load())
        else {
            return Vec::new();
        };
        grants
            .declared_uses
            .secrets
            .iter()
            .filter(|(_, used)| used.hosts.is_empty())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns the progress of a workload's store migration on this node.
    pub fn migration(&self, workload: &str) -> Option<Report> {
        let workload = Arc::clone(self.lock_workloads().get(workload)?);
        let trial =
            workload.granted_resources.load().bucket_access_check.as_ref().map(BucketAccessCheck::to_report);
        trial.or_else(|| {
            workload.retained_state.lock_store_bindings().values().find_map(StoreBinding::migration_report)
        })
    }

    /// Refreshes the grants of every workload by calling `uses_of` with its name. If `uses_of` returns
    /// `None`, the workload loses all grants and its in-memory stores.
    pub fn review(&self, uses_of: impl Fn(&str) -> Option<Uses>) {
        let names: Vec<String> = self.lock_workloads().keys().cloned().collect();
        names.iter().for_each(|name| self.review_one(name, &uses_of));
    }

    /// Like [`Self::review`], for one workload.
    #[doc(hidden)]
    pub fn review_one(&self, name: &str, uses_of: impl Fn(&str) -> Option<Uses>) {
        if !self.lock_workloads().contains_key(name) {
            return;
        }
        match uses_of(name) {
            Some(uses) => drop(self.grant(name, &uses)),
            None => {
                self.grant(name, &Uses::default());
                self.lock_workloads().remove(name);
            }
        }
    }

    fn build_granted_resources(&self, retained: &RetainedWorkloadState, uses: &Uses) -> GrantedResources {
        let (
            NodeProvidersInner {
                tls_client: tls,
                credential_files_dir: secrets,
                container_backends: blobs,
                mesh_stores: mesh,
                migration_peers: peers,
                ..
            },
            RetainedWorkloadState { egress, memory_store_usage: total, .. },
        ) = (&*self.0, retained);
        let open = |name: &str, used: &StoreUse| -> Option<Arc<dyn Store>> {
            if let Some(shared) = used.shared_store_name() {
                let entry = shared_entry_name(used.is_mirror());
                return mesh.as_ref()?.open(shared.owner_workload().as_str(), &entry);
            }
            let StoreUse { url, secret, .. } = used;
            let Some(url) = url else { return Some(Arc::new(MemoryStore::new(total))) };
            if url == MESH {
                return mesh.as_ref()?.open(&egress.workload_name, name);
            }
            // A store of a type that this node does not support is omitted: see `Stores::open`.
            let secret = secret.as_ref().map(|secret| (secrets.clone(), secret.clone()));
            match (url.parse(), url.parse()) {
                (Ok(redis), _) => Some(Arc::new(RedisStore::new((name, url), redis, secret, (egress, tls)))),
                (_, Ok(nats)) => Some(Arc::new(NatsStore::new((name, url), nats, secret, (egress, tls)))),
                _ => None,
            }
        };
        let mut stores = retained.lock_store_bindings();
        let mut previous = std::mem::take(&mut *stores);
        for (name, used) in uses.keyvalue_stores() {
            let migration = uses.migration.as_ref().filter(|migration| migration.store == *name);
            let context = (&open as _, egress.workload_name.as_str(), peers.as_ref());
            let binding =
                StoreBinding::create_or_update(previous.remove(name), (name, used), migration, context);
            stores.extend(binding.map(|binding| (name.clone(), binding)));
        }
        let bucket = |used: &ContainerUse| blobs.open_bucket("", used, (egress, tls), secrets);
        let postgres = uses.databases(DatabaseKind::Postgres);
        let postgres =
            postgres.filter_map(|(name, of)| Some((name, of.url.as_deref()?, of.secret.as_deref())));
        GrantedResources {
            postgres: PostgresDatabases::new(postgres, (egress, tls), secrets),
            bucket_access_check: uses
                .provider_trial
                .as_ref()
                .map(|trial| BucketAccessCheck::start(trial.id, bucket(&trial.container))),
            stores: stores
                .iter()
                .map(|(name, binding)| (name.clone(), Arc::clone(&binding.provider_switch)))
                .collect(),
            containers: blobs.open_containers(&uses.containers, (egress, tls), secrets, mesh.as_deref()),
            http_client: WorkloadHttpClient::new(uses.http.clone(), egress, tls),
            tcp_filter: DestinationFilter::new(uses.tcp.clone(), "tcp", egress),
            udp_filter: DestinationFilter::new(uses.udp.clone(), "udp", egress),
            mounts: Arc::new(build_mounts(uses)),
            declared_uses: uses.clone(),
            generation: retained.next_generation.fetch_add(1, Relaxed),
        }
    }

    fn lock_workloads(&self) -> MutexGuard<'_, BTreeMap<String, Arc<WorkloadProviders>>> {
        self.0.workloads_by_name.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RetainedWorkloadState {
    fn lock_store_bindings(&self) -> MutexGuard<'_, BTreeMap<String, StoreBinding>> {
        self.store_bindings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WorkloadProviders {
    fn into_providers(self: Arc<Self>, files: Option<&Arc<FileSpace>>) -> Providers {
        let mut providers = Providers::default();
        providers.config = Some(Arc::clone(&self) as Arc<dyn Config>);
        providers.http = Some(Arc::clone(&self) as Arc<dyn HttpClient>);
        providers.network = Some(Arc::clone(&self) as Arc<dyn Network>);
        providers.containers = Some(Arc::clone(&self) as Arc<dyn Containers>);
        let mounted = files.map(|space| WorkloadFiles(Arc::clone(&self), Arc::clone(space)));
        providers.files = mounted.map(|mounted| Arc::new(mounted) as Arc<dyn Files>);
        providers.reuse = Some(Arc::clone(&self) as Arc<dyn ReusePolicy>);
        providers.sqlite = Some(Arc::clone(&self) as _);
        providers.postgres = Some(Arc::clone(&self) as _);
        providers.stores = Some(self as Arc<dyn Stores>);
        providers
    }
}

/// The configuration key under which a guest finds the workload that called it.
const CALLER_CONFIG_KEY: &str = "orbweave.caller";

impl Config for WorkloadProviders {
    fn get(&self, key: &str) -> Option<String> {
        let uses = &self.granted_resources.load().declared_uses;
        if key == CALLER_CONFIG_KEY {
            return orbweave_wasm::current_caller().map(|caller| caller.to_string());
        }
        let secret = |name: &str| {
            let of_site = || uses.secrets.get_key_value(&name_at_site(name, &uses.site.as_ref()?.zone));
            uses.secrets
                .get_key_value(name)
                .or_else(|| of_site().filter(|(_, used)| used.is_per_site == Some(true)))
        };
        let by_full_name = || {
            uses.has_full_secret_names?;
            let workload = self.retained_state.egress.workload_name.trim_start_matches(JOB_PREFIX);
            let (namespace, _) = workload.split_once(SEPARATOR).filter(|_| !uses.config.contains_key(key))?;
            secret(&full_name(namespace, key))
        };
        match by_full_name().or_else(|| secret(key)) {
            Some((name, used)) => secrets::value_for_guest(self.retained_state.egress.secrets()?, name, used),
            None => uses.config.get(key).cloned(),
        }
    }

    /// Returns all configuration values. Secrets are omitted, because programs often print their whole
    /// configuration.
    fn all(&self) -> Vec<(String, String)> {
        self.granted_resources.load().declared_uses.config.clone().into_iter().collect()
    }
}

impl ReusePolicy for WorkloadProviders {
    fn current(&self) -> Option<ReuseSettings> {
        let grants = self.granted_resources.load();
        let limits = grants.declared_uses.reuse?;
        let mut configuration = DefaultHasher::new();
        grants.generation.hash(&mut configuration);
        if let Some(secrets) = self.retained_state.egress.secrets() {
            for name in grants.declared_uses.secrets.keys() {
                secrets.version(name).hash(&mut configuration);
            }
        }
        Some(ReuseSettings { limits, configuration_id: configuration.finish() })
    }
}

impl HttpClient for WorkloadProviders {
    fn send(
        &self,
        mut request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Result<Response<HttpBody>, HttpFailure>> {
        let grants = self.granted_resources.load();
        if let Some(secrets) =
            self.retained_state.egress.secrets().filter(|_| !grants.declared_uses.secrets.is_empty())
            && let Err(failure) =
                placeholders::substitute_placeholders(secrets, &grants.declared_uses.secrets, &mut request)
        {
            return Box::pin(std::future::ready(Err(failure)));
        }
        grants.http_client.send(request, timeouts)
    }
}

impl Stores for WorkloadProviders {
    fn open(&self, name: &str) -> Option<Arc<dyn Store>> {
        self.granted_resources.load().stores.get(name).map(StoreProviderSwitch::open_handle)
    }
}

impl Containers for WorkloadProviders {
    fn open(&self, name: &str) -> Option<Arc<dyn Container>> {
        self.granted_resources.load().containers.get(name).cloned()
    }
}

/// A workload's mounts, and the storage that backs them.
struct WorkloadFiles(Arc<WorkloadProviders>, Arc<FileSpace>);

impl Files for WorkloadFiles {
    fn mounts(&self) -> Arc<Mounts> {
        Arc::clone(&self.0.granted_resources.load().mounts)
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
