//! What each workload on a node may use now. A manifest that changes it changes it for what runs already.

mod outages;

use crate::blobs::Blobs;
use crate::connect::{Connect, Exit, SystemConnector, Ways};
use crate::http::{Client, placeholders};
use crate::limit;
use crate::mesh_stores::MeshStores;
use crate::network::Tcp;
use crate::policy::Policy;
use crate::resolve::{Resolve, SystemResolver};
use crate::secrets::{self, Secrets};
use crate::share::Places;
use crate::stores::memory::{Memory, Total};
use crate::stores::nats::Nats;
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

/// How a node provides. Begin with the default.
#[non_exhaustive]
pub struct Options {
    /// Which addresses may be reached.
    pub policy: Policy,
    /// Where the files of logins are that manifests name.
    pub secrets: PathBuf,
    /// Folders that workloads may use, by the names that manifests call them.
    pub folders: BTreeMap<String, PathBuf>,
    /// Where the files of guests are; without it they have none.
    pub files: Option<FileSpace>,
    /// Who looks names up.
    pub resolver: Arc<dyn Resolve>,
    /// Who connects.
    pub connector: Arc<dyn Connect>,
    /// The certificates that are trusted; those of the operating system if there are none.
    pub roots: Option<RootCertStore>,
    /// Connections that all workloads together may have.
    pub connections_max: usize,
    /// The stores of the mesh.
    pub mesh: Option<Arc<dyn MeshStores>>,
    /// The secrets of the mesh.
    pub sealed: Option<Arc<dyn Secrets>>,
    /// The other nodes, with which a store changes its provider.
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
    ways: Arc<Ways>,
    tls: Arc<Tls>,
    secrets: PathBuf,
    blobs: Blobs,
    files: Option<Arc<FileSpace>>,
    memory: Arc<Total>,
    mesh: Option<Arc<dyn MeshStores>>,
    peers: Option<Arc<dyn Peers>>,
    workloads: Mutex<BTreeMap<String, Arc<Workload>>>,
}

/// What one workload may use now.
struct Workload {
    granted: ArcSwap<Granted>,
    lasting: Lasting,
}

/// What outlives a change.
struct Lasting {
    exit: Arc<Exit>,
    stores: Mutex<BTreeMap<String, Binding>>,
    /// What its stores in memory hold.
    total: Arc<Total>,
}

struct Granted {
    uses: Uses,
    http: Client,
    tcp: Tcp,
    stores: BTreeMap<String, Arc<Switch>>,
    containers: BTreeMap<String, Arc<dyn Container>>,
    mounts: Arc<Mounts>,
    trial: Option<BucketTrial>,
}

impl NodeProviders {
    /// Nothing is granted yet.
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
        let places = Arc::new(Places::new(connections_max));
        let ways = Arc::new(Ways { resolver, connector, policy, places, secrets: sealed });
        let memory = Arc::new(Total::new(limit::MEMORY_BYTES_ALL_MAX, None));
        let (tls, blobs, workloads) = (Arc::new(Tls::new(roots)), Blobs::new(folders), Mutex::default());
        let files = files.map(Arc::new);
        Self(Arc::new(Shared { ways, tls, secrets, blobs, files, memory, mesh, peers, workloads }))
    }

    /// Grants this to a workload from now on, and no more what it had. Within a tokio runtime.
    pub fn grant(&self, workload: &str, uses: &Uses) -> Providers {
        let mut workloads = self.workloads();
        let workload = match workloads.get(workload) {
            Some(known) => {
                if known.granted.load().uses != *uses {
                    known.granted.store(Arc::new(self.granted(&known.lasting, uses)));
                }
                Arc::clone(known)
            }
            None => {
                let new = self.workload(workload.to_owned(), uses);
                workloads.insert(workload.to_owned(), Arc::clone(&new));
                new
            }
        };
        workload.providers(self.0.files.as_ref())
    }

    /// Grants this to a job, for as long as the providers are held. Whoever has the same name later begins
    /// without anything of it.
    pub fn grant_job(&self, job: &str, uses: &Uses) -> Providers {
        let mut uses = uses.clone();
        // Jobs have no stores in the mesh, and no namespace check has been made for them.
        uses.retain_shared(|_| false);
        self.workload(format!("job/{job}"), &uses).providers(self.0.files.as_ref())
    }

    fn workload(&self, name: String, uses: &Uses) -> Arc<Workload> {
        let exit = Arc::new(Exit::new(name, &self.0.ways));
        let total = Total::new(limit::MEMORY_BYTES_MAX, Some(Arc::clone(&self.0.memory)));
        let lasting = Lasting { exit, stores: Mutex::default(), total: Arc::new(total) };
        let granted = ArcSwap::from_pointee(self.granted(&lasting, uses));
        Arc::new(Workload { granted, lasting })
    }

    /// What a workload may use now.
    pub fn uses(&self, workload: &str) -> Option<Uses> {
        self.workloads().get(workload).map(|workload| workload.granted.load().uses.clone())
    }

    /// The secrets whose values a workload reads now.
    pub fn readable_secrets(&self, workload: &str) -> Vec<String> {
        let Some(granted) = self.workloads().get(workload).map(|known| known.granted.load()) else {
            return Vec::new();
        };
        granted
            .uses
            .secrets
            .iter()
            .filter(|(_, used)| used.hosts.is_empty())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// How far the migration of a workload's store is here.
    pub fn migration(&self, workload: &str) -> Option<Report> {
        let workload = Arc::clone(self.workloads().get(workload)?);
        let trial = workload.granted.load().trial.as_ref().map(BucketTrial::report);
        trial.or_else(|| workload.lasting.stores().values().find_map(Binding::report))
    }

    /// Looks again at what each workload may use: one for which there is nothing more has nothing, and
    /// what it had in memory is gone.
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

    fn granted(&self, lasting: &Lasting, uses: &Uses) -> Granted {
        let (Shared { tls, secrets, blobs, mesh, peers, .. }, Lasting { exit, total, .. }) =
            (&*self.0, lasting);
        let open = |name: &str, used: &StoreUse| -> Option<Arc<dyn Store>> {
            if let Some(shared) = used.shared() {
                return mesh.as_ref()?.open(shared.owner().as_str(), SHARED_STORE);
            }
            let StoreUse { url, secret, .. } = used;
            let Some(url) = url else { return Some(Arc::new(Memory::new(total))) };
            if url == MESH {
                return mesh.as_ref()?.open(&exit.workload, name);
            }
            // One that this node does not know is none: see `Stores::open`.
            let secret = secret.as_ref().map(|secret| (secrets.clone(), secret.clone()));
            match (url.parse(), url.parse()) {
                (Ok(redis), _) => Some(Arc::new(Redis::new((name, url), redis, secret, (exit, tls)))),
                (_, Ok(nats)) => Some(Arc::new(Nats::new((name, url), nats, secret, (exit, tls)))),
                _ => None,
            }
        };
        let mut stores = lasting.stores();
        let mut before = std::mem::take(&mut *stores);
        for (name, used) in &uses.stores {
            let migration = uses.migration.as_ref().filter(|migration| migration.store == *name);
            let around = (&open as _, exit.workload.as_str(), peers.as_ref());
            let binding = Binding::follow(before.remove(name), (name, used), migration, around);
            stores.extend(binding.map(|binding| (name.clone(), binding)));
        }
        let bucket = |used: &ContainerUse| blobs.bucket("", used, (exit, tls), secrets);
        Granted {
            trial: uses.trial.as_ref().map(|trial| BucketTrial::start(trial.id, bucket(&trial.container))),
            stores: stores
                .iter()
                .map(|(name, binding)| (name.clone(), Arc::clone(&binding.switch)))
                .collect(),
            containers: blobs.granted(&uses.containers, (exit, tls), secrets, mesh.as_deref()),
            http: Client::new(uses.http.clone(), exit, tls),
            tcp: Tcp::new(uses.tcp.clone(), exit),
            mounts: Arc::new(mounts(uses)),
            uses: uses.clone(),
        }
    }

    fn workloads(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Workload>>> {
        self.0.workloads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lasting {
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
        let mounted = files.map(|space| Mounted(Arc::clone(&self), Arc::clone(space)));
        providers.files = mounted.map(|mounted| Arc::new(mounted) as Arc<dyn Files>);
        providers.stores = Some(self as Arc<dyn Stores>);
        providers
    }
}

impl Config for Workload {
    fn get(&self, key: &str) -> Option<String> {
        let uses = &self.granted.load().uses;
        match uses.secrets.get(key) {
            Some(used) => secrets::read(self.lasting.exit.secrets()?, key, used),
            None => uses.config.get(key).cloned(),
        }
    }

    /// Without secrets: programs like to print this.
    fn all(&self) -> Vec<(String, String)> {
        self.granted.load().uses.config.clone().into_iter().collect()
    }
}

impl HttpClient for Workload {
    fn send(
        &self,
        mut request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Result<Response<HttpBody>, HttpFailure>> {
        let granted = self.granted.load();
        if let Some(secrets) = self.lasting.exit.secrets().filter(|_| !granted.uses.secrets.is_empty())
            && let Err(failure) = placeholders::fill(secrets, &granted.uses.secrets, &mut request)
        {
            return Box::pin(std::future::ready(Err(failure)));
        }
        granted.http.send(request, timeouts)
    }
}

impl Network for Workload {
    fn look_up(
        &self,
        host: String,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, LookupError>> {
        self.granted.load().tcp.look_up(host, within)
    }

    fn may_connect(&self, address: SocketAddr) -> bool {
        self.granted.load().tcp.may_connect(address)
    }

    fn socket(&self) -> Option<SocketPlace> {
        self.lasting.exit.share.place_now().map(|place| Box::new(place) as SocketPlace)
    }
}

impl Stores for Workload {
    fn open(&self, name: &str) -> Option<Arc<dyn Store>> {
        self.granted.load().stores.get(name).map(Switch::open)
    }
}

impl Containers for Workload {
    fn open(&self, name: &str) -> Option<Arc<dyn Container>> {
        self.granted.load().containers.get(name).cloned()
    }
}

/// The files of a workload, and where they are.
struct Mounted(Arc<Workload>, Arc<FileSpace>);

impl Files for Mounted {
    fn mounts(&self) -> Arc<Mounts> {
        Arc::clone(&self.0.granted.load().mounts)
    }

    fn space(&self) -> Arc<FileSpace> {
        Arc::clone(&self.1)
    }
}

fn mounts(uses: &Uses) -> Mounts {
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
