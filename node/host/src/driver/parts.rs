//! Creates the subsystems of a node, and gives each its dependencies.

use crate::actor::ActorContext;
use crate::admin::query_server::QueryServer;
use crate::admin::routes::access::AccessState;
use crate::admin::routes::drain::DrainQueries;
use crate::admin::scope::Grants;
use crate::admin::sessions::RemoteAccess;
use crate::audit::AuditLog;
use crate::certificates::CertificatesHandle;
use crate::clock::MeshClock;
use crate::diagnostics::Diagnostics;
use crate::executor::ReplicaContext;
use crate::executor::jobs::JobContext;
use crate::executor::reclaim::BlobMaintenanceContext;
use crate::inbox::ActorHandle;
use crate::ingress::{IngressHandle, LocalReplicaRegistry, SharedRouteTable};
use crate::journal::{EventLog, GuestLogBuffer, SharedFailureReason};
use crate::peers::gate::NodeGate;
use crate::peers::network::{Network, NetworkHandle};
use crate::policy::Policies;
use crate::queries::ProviderQueries;
use crate::queries::activity::ActivityQueries;
use crate::queries::jobs::JobQueries;
use crate::queries::logs::LogQueries;
use crate::queries::replicas::ReplicaQueries;
use crate::queries::zones::ZoneQueries;
use crate::secrets::{Keyring, SecretsHandle};
use crate::spares::SpareTransfers;
use orbweave_api::types::{NodeSettings, Ports};
use orbweave_data::{Databases, StoreDriver};
use orbweave_dir::StateDir;
use orbweave_ingress::Traffic;
use orbweave_ingress::tls::Certificates;
use orbweave_net::Net;
use orbweave_providers::NodeProviders;
use orbweave_telemetry::{JOBS, ReplicaTelemetry, Telemetry};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// Maximum number of bytes of guest log output that a node retains.
const RETAINED_LOG_BYTES_MAX: usize = 32 << 20;

/// The resources that are opened at startup, from which [`NodeParts`] are built.
pub struct Resources {
    pub dir: StateDir,
    pub actor: ActorHandle,
    pub net: Net,
    pub authorizer: Arc<NodeGate>,
    pub network: Network,
    pub store_driver: StoreDriver,
    pub databases: Databases,
    pub keyring: Keyring,
    pub providers: NodeProviders,
    pub mesh_name: String,
    pub ports: Ports,
    pub settings: NodeSettings,
    /// The node's addresses at startup.
    pub advertised_addresses: Vec<SocketAddr>,
    pub started_at: Instant,
    /// The seed for the load balancer's random choices.
    pub load_balancer_seed: u64,
    pub certificates: Arc<Certificates>,
    pub client_connections_max: usize,
    pub telemetry: Arc<Telemetry>,
}

/// All subsystems of a running node. Only the driver has access to all of them.
pub struct NodeParts {
    pub actor: ActorHandle,
    pub net: Net,
    pub authorizer: Arc<NodeGate>,
    pub network: NetworkHandle,
    pub store_driver: StoreDriver,
    pub secrets: SecretsHandle,
    pub providers: NodeProviders,
    pub clock: MeshClock,
    pub events: EventLog,
    pub logs: Arc<GuestLogBuffer>,
    pub disk_fault: SharedFailureReason,
    pub link_emulation_fault: SharedFailureReason,
    pub routes: SharedRouteTable,
    pub local_replicas: LocalReplicaRegistry,
    pub ingress: IngressHandle,
    pub job_queries: JobQueries,
    pub replica_queries: ReplicaQueries,
    pub zone_queries: ZoneQueries,
    pub provider_queries: ProviderQueries,
    pub log_queries: LogQueries,
    pub drain_queries: DrainQueries,
    pub diagnostics: Diagnostics,
    pub mesh_name: String,
    pub ports: Ports,
    pub advertised_addresses: Vec<SocketAddr>,
    pub started_at: Instant,
    /// A lock that is held while a submitted record is validated and persisted, so that submissions are
    /// processed one at a time.
    pub submission_lock: Mutex<()>,
}

impl NodeParts {
    pub fn new(resources: Resources) -> Self {
        let Resources {
            actor,
            net,
            authorizer: gate,
            network,
            store_driver: stores,
            keyring,
            providers,
            settings,
            ..
        } = resources;
        let (clock, routes, events) =
            (MeshClock::default(), SharedRouteTable::default(), EventLog::new(actor.id()));
        let (disk_fault, links_fault) = (SharedFailureReason::default(), SharedFailureReason::default());
        let observer = events.clone();
        let services = LocalReplicaRegistry::new(Traffic::with_connection_limit(
            resources.client_connections_max,
            Arc::clone(&resources.telemetry),
            resources.load_balancer_seed,
            move |event| observer.record_traffic_event(event),
        ));
        let ingress = IngressHandle::new(
            actor.clone(),
            net.clone(),
            routes.clone(),
            services.clone(),
            resources.certificates,
        );
        providers.connect_mesh_routes(Arc::new(ingress.clone()));
        let network = NetworkHandle { actor: actor.clone(), net: net.clone(), state: Arc::new(network) };
        let secrets = SecretsHandle { actor: actor.clone(), net: net.clone(), keyring };
        let provider_queries =
            ProviderQueries { actor: actor.clone(), net: net.clone(), providers: providers.clone() };
        let replicas = ReplicaQueries {
            actor: actor.clone(),
            net: net.clone(),
            events: events.clone(),
            local_replicas: services.clone(),
        };
        let zones = ZoneQueries {
            actor: actor.clone(),
            net: net.clone(),
            clock: clock.clone(),
            replica_queries: replicas.clone(),
            own_zone_name: settings.zone.clone(),
            remote_zone_cache: Arc::default(),
        };
        let diagnostics = Diagnostics {
            certificates: CertificatesHandle {
                secrets: secrets.clone(),
                ingress: ingress.clone(),
                providers: providers.clone(),
                clock: clock.clone(),
                local: Arc::default(),
            },
            actor: actor.clone(),
            net: net.clone(),
            network: network.clone(),
            ingress: ingress.clone(),
            secrets: secrets.clone(),
            providers: provider_queries.clone(),
            activity: ActivityQueries::new(zones.clone(), resources.telemetry),
            events: events.clone(),
            routes: routes.clone(),
            clock: clock.clone(),
            policies: Policies::new(Arc::clone(gate.authority())),
            audit: AuditLog::new(gate.folder()),
            state_dir: gate.folder().to_owned(),
            settings,
            disk_fault: disk_fault.clone(),
            link_emulation_fault: links_fault.clone(),
            contacts_file_fault: SharedFailureReason::default(),
            journal_fault: SharedFailureReason::default(),
            memory_findings: Arc::default(),
            databases: resources.databases.clone(),
        };
        Self {
            ingress,
            job_queries: JobQueries { actor: actor.clone(), net: net.clone(), authorizer: gate.clone() },
            log_queries: LogQueries { zones: zones.clone(), routes: routes.clone() },
            drain_queries: DrainQueries {
                actor: actor.clone(),
                net: net.clone(),
                secrets: secrets.clone(),
                zones: zones.clone(),
                dir: resources.dir,
                databases: resources.databases.clone(),
            },
            logs: Arc::new(GuestLogBuffer::new(RETAINED_LOG_BYTES_MAX)),
            mesh_name: resources.mesh_name,
            ports: resources.ports,
            advertised_addresses: resources.advertised_addresses,
            started_at: resources.started_at,
            submission_lock: Mutex::new(()),
            actor,
            net,
            authorizer: gate,
            network,
            store_driver: stores,
            secrets,
            providers,
            clock,
            events,
            disk_fault,
            link_emulation_fault: links_fault,
            routes,
            local_replicas: services,
            replica_queries: replicas,
            zone_queries: zones,
            provider_queries,
            diagnostics,
        }
    }

    pub fn actor_context(&self) -> ActorContext {
        ActorContext {
            actor: self.actor.clone(),
            net: self.net.clone(),
            authorizer: self.authorizer.clone(),
            network: self.network.state.clone(),
            routes: self.routes.clone(),
            local_replicas: self.local_replicas.clone(),
            providers: self.providers.clone(),
            store_driver: self.store_driver.clone(),
            events: self.events.clone(),
            clock: self.clock.clone(),
            disk_fault: self.disk_fault.clone(),
            spares: self.spare_transfers(),
        }
    }

    fn spare_transfers(&self) -> SpareTransfers {
        let (gate, audit) = (Arc::clone(&self.authorizer), Arc::clone(&self.diagnostics.audit));
        let uplink = Arc::clone(&self.network.state.uplink);
        SpareTransfers { actor: self.actor.clone(), net: self.net.clone(), gate, audit, uplink }
    }

    pub fn remote_access(&self) -> (RemoteAccess, AccessState) {
        let Diagnostics { network, clock, policies, .. } = self.diagnostics.clone();
        let (gate, zones) = (Arc::clone(&self.authorizer), self.zone_queries.clone());
        let grants = Grants { authority: Arc::clone(gate.authority()), clock: clock.clone() };
        (
            RemoteAccess { grants, gate: Arc::clone(&gate), zones },
            AccessState {
                network,
                gate,
                clock,
                policies,
                spares: self.spare_transfers(),
                drain: self.drain_queries.clone(),
            },
        )
    }

    pub fn replica_context(&self) -> ReplicaContext {
        ReplicaContext {
            policies: self.diagnostics.policies.clone(),
            actor: self.actor.clone(),
            net: self.net.clone(),
            providers: self.providers.clone(),
            secrets: self.secrets.clone(),
            local_replicas: self.local_replicas.clone(),
            ingress: self.ingress.clone(),
            logs: self.logs.clone(),
            databases: self.diagnostics.databases.clone(),
            uplink: Arc::clone(&self.network.state.uplink),
            blob_dir: self.authorizer.large_files(),
        }
    }

    pub fn job_context(&self) -> JobContext {
        JobContext {
            policies: self.diagnostics.policies.clone(),
            telemetry: ReplicaTelemetry::new(self.local_replicas.telemetry().workload(JOBS)),
            actor: self.actor.clone(),
            net: self.net.clone(),
            providers: self.providers.clone(),
            secrets: self.secrets.clone(),
            blob_dir: self.authorizer.large_files(),
        }
    }

    pub fn blob_maintenance_context(&self) -> BlobMaintenanceContext {
        BlobMaintenanceContext {
            actor: self.actor.clone(),
            net: self.net.clone(),
            blob_dir: self.authorizer.large_files(),
        }
    }

    pub fn query_server(&self) -> QueryServer {
        QueryServer {
            logs: self.logs.clone(),
            events: self.events.clone(),
            clock: self.clock.clone(),
            network: self.network.clone(),
            activity: self.diagnostics.activity.clone(),
            jobs: self.job_queries.clone(),
            replicas: self.replica_queries.clone(),
            zones: self.zone_queries.clone(),
            providers: self.provider_queries.clone(),
            drain_queries: self.drain_queries.clone(),
            spares: self.spare_transfers(),
        }
    }
}
