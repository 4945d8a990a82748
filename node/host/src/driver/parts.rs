//! Creates the parts of a node, and gives each one its dependencies.

use crate::actor::ActorContext;
use crate::admin::query_server::QueryServer;
use crate::admin::routes::drain::DrainQueries;
use crate::clock::MeshClock;
use crate::diagnostics::Diagnostics;
use crate::executor::ReplicaContext;
use crate::executor::jobs::JobContext;
use crate::executor::reclaim::Reclaimer;
use crate::inbox::ActorHandle;
use crate::ingress::{IngressHandle, Routes, Services};
use crate::journal::{EventLog, Fault, Journal};
use crate::peers::gate::NodeGate;
use crate::peers::network::{Network, NetworkHandle};
use crate::queries::ProviderQueries;
use crate::queries::jobs::JobQueries;
use crate::queries::logs::LogQueries;
use crate::queries::replicas::ReplicaQueries;
use crate::queries::zones::ZoneQueries;
use crate::secrets::{Keyring, SecretsHandle};
use orbweave_api::types::{NodeSettings, Ports};
use orbweave_data::Driver;
use orbweave_ingress::Traffic;
use orbweave_net::Net;
use orbweave_providers::NodeProviders;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// The amount of guest log output that a node retains.
const LOG_BYTES_KEPT: usize = 32 << 20;

/// The resources that are opened at startup, from which [`NodeParts`] are built.
pub struct Resources {
    pub actor: ActorHandle,
    pub net: Net,
    pub gate: Arc<NodeGate>,
    pub network: Network,
    pub stores: Driver,
    pub keyring: Keyring,
    pub providers: NodeProviders,
    pub mesh_name: String,
    pub ports: Ports,
    pub settings: NodeSettings,
    /// The node's addresses at startup.
    pub advertised: Vec<SocketAddr>,
    pub started: Instant,
    /// Seeds the load balancer.
    pub seed: u64,
}

/// All parts of a running node. Only the driver has access to all of them.
pub struct NodeParts {
    pub actor: ActorHandle,
    pub net: Net,
    pub gate: Arc<NodeGate>,
    pub network: NetworkHandle,
    pub stores: Driver,
    pub secrets: SecretsHandle,
    pub providers: NodeProviders,
    pub clock: MeshClock,
    pub events: EventLog,
    pub logs: Arc<Journal>,
    pub disk_fault: Fault,
    pub links_fault: Fault,
    pub routes: Routes,
    pub services: Services,
    pub ingress: IngressHandle,
    pub jobs: JobQueries,
    pub replicas: ReplicaQueries,
    pub zones: ZoneQueries,
    pub provider_queries: ProviderQueries,
    pub log_queries: LogQueries,
    pub drain: DrainQueries,
    pub diagnostics: Diagnostics,
    pub mesh_name: String,
    pub ports: Ports,
    pub advertised: Vec<SocketAddr>,
    pub started: Instant,
    /// Held while a submitted record is validated and persisted.
    pub submitting: Mutex<()>,
}

impl NodeParts {
    pub fn new(resources: Resources) -> Self {
        let Resources { actor, net, gate, network, stores, keyring, providers, settings, .. } = resources;
        let (clock, routes, events) = (MeshClock::default(), Routes::default(), EventLog::new(actor.id()));
        let (disk_fault, links_fault) = (Fault::default(), Fault::default());
        let observer = events.clone();
        let services =
            Services::new(Traffic::new(resources.seed, move |event| observer.record_traffic_event(event)));
        let network = NetworkHandle { actor: actor.clone(), net: net.clone(), state: Arc::new(network) };
        let secrets = SecretsHandle { actor: actor.clone(), net: net.clone(), keyring };
        let provider_queries =
            ProviderQueries { actor: actor.clone(), net: net.clone(), providers: providers.clone() };
        let replicas = ReplicaQueries {
            actor: actor.clone(),
            net: net.clone(),
            events: events.clone(),
            services: services.clone(),
        };
        let zones = ZoneQueries {
            actor: actor.clone(),
            net: net.clone(),
            clock: clock.clone(),
            replicas: replicas.clone(),
            zone: settings.zone.clone(),
            beyond: Arc::default(),
        };
        let diagnostics = Diagnostics {
            actor: actor.clone(),
            net: net.clone(),
            network: network.clone(),
            secrets: secrets.clone(),
            providers: provider_queries.clone(),
            events: events.clone(),
            routes: routes.clone(),
            clock: clock.clone(),
            folder: gate.folder().to_owned(),
            settings,
            disk_fault: disk_fault.clone(),
            links_fault: links_fault.clone(),
        };
        Self {
            ingress: IngressHandle::new(actor.clone(), net.clone(), routes.clone(), services.clone()),
            jobs: JobQueries { actor: actor.clone(), net: net.clone(), gate: gate.clone() },
            log_queries: LogQueries { actor: actor.clone(), net: net.clone(), routes: routes.clone() },
            drain: DrainQueries {
                actor: actor.clone(),
                net: net.clone(),
                secrets: secrets.clone(),
                zones: zones.clone(),
            },
            logs: Arc::new(Journal::new(LOG_BYTES_KEPT)),
            mesh_name: resources.mesh_name,
            ports: resources.ports,
            advertised: resources.advertised,
            started: resources.started,
            submitting: Mutex::new(()),
            actor,
            net,
            gate,
            network,
            stores,
            secrets,
            providers,
            clock,
            events,
            disk_fault,
            links_fault,
            routes,
            services,
            replicas,
            zones,
            provider_queries,
            diagnostics,
        }
    }

    pub fn for_actor(&self) -> ActorContext {
        ActorContext {
            actor: self.actor.clone(),
            net: self.net.clone(),
            gate: self.gate.clone(),
            network: self.network.state.clone(),
            routes: self.routes.clone(),
            services: self.services.clone(),
            providers: self.providers.clone(),
            stores: self.stores.clone(),
            events: self.events.clone(),
            clock: self.clock.clone(),
            disk_fault: self.disk_fault.clone(),
        }
    }

    pub fn for_replicas(&self) -> ReplicaContext {
        ReplicaContext {
            actor: self.actor.clone(),
            net: self.net.clone(),
            providers: self.providers.clone(),
            secrets: self.secrets.clone(),
            services: self.services.clone(),
            ingress: self.ingress.clone(),
            logs: self.logs.clone(),
            blob_dir: self.gate.large_files(),
        }
    }

    pub fn for_jobs(&self) -> JobContext {
        JobContext {
            actor: self.actor.clone(),
            net: self.net.clone(),
            providers: self.providers.clone(),
            secrets: self.secrets.clone(),
            blob_dir: self.gate.large_files(),
        }
    }

    pub fn reclaimer(&self) -> Reclaimer {
        Reclaimer {
            actor: self.actor.clone(),
            net: self.net.clone(),
            routes: self.routes.clone(),
            blob_dir: self.gate.large_files(),
        }
    }

    pub fn query_server(&self) -> QueryServer {
        QueryServer {
            logs: self.logs.clone(),
            events: self.events.clone(),
            clock: self.clock.clone(),
            network: self.network.clone(),
            jobs: self.jobs.clone(),
            replicas: self.replicas.clone(),
            zones: self.zones.clone(),
            providers: self.provider_queries.clone(),
            drain: self.drain.clone(),
        }
    }
}
