//! Outbound connections: checks a host against the manifest, resolves it, checks its addresses and connects.

use crate::health::HealthRegistry;
use crate::limit;
use crate::mesh_routes::MeshRoutes;
use crate::policy::{Policy, is_foreign_and_public};
use crate::resolve::Resolve;
use crate::secrets::Secrets;
use crate::share::{ConnectionLimit, ConnectionLimiter, ConnectionPermit, WorkloadResourceQuota};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use orbweave_model::uses::{Destination, ListenPort};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// A connector that opens outbound TCP connections for workloads.
pub trait Connect: Send + Sync {
    /// Connects to an address that has passed the policy check.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>>;
}

/// A connector that uses the operating system's sockets.
#[derive(Default)]
pub struct SystemConnector;

impl Connect for SystemConnector {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>> {
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        }
        .boxed()
    }
}

/// The resolver, connector, policy, connection limit and secrets that all workloads on a node share.
pub(crate) struct NodeEgress {
    pub resolver: Arc<dyn Resolve>,
    pub connector: Arc<dyn Connect>,
    pub proxy: Option<Matcher>,
    pub address_policy: Policy,
    pub listen_ports: Vec<ListenPort>,
    pub connection_limiter: Arc<ConnectionLimiter>,
    pub secrets: Option<Arc<dyn Secrets>>,
    /// Set once the node's ingress exists.
    pub mesh_routes: OnceLock<Arc<dyn MeshRoutes>>,
}

/// One workload's access to the network, which enforces its address checks and connection limits.
pub(crate) struct WorkloadEgress {
    /// The workload's name. Jobs use `job/NAME`, which is not a valid workload name and so cannot collide
    /// with one.
    pub workload_name: String,
    pub resource_quota: WorkloadResourceQuota,
    node_egress: Arc<NodeEgress>,
    last_warning_logged_at: Mutex<Option<Instant>>,
    /// The health trackers of the workload's open external providers.
    pub provider_health: HealthRegistry,
}

/// A handle to a background task, typically one that drives a connection. Dropping the handle aborts the
/// task.
pub(crate) struct AbortOnDropTask(pub AbortHandle);

impl Drop for AbortOnDropTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An error from opening a connection. No data was sent.
///
/// The messages are safe to show to workloads: resolved addresses appear only in the node's log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(
        "the manifest does not list {host}:{port}: add `uses: {{ {manifest_field}: [\"{host}:{port}\"] }}` to the \
         manifest"
    )]
    NotInManifest { host: String, port: u16, manifest_field: &'static str },
    #[error(
        "{0} has no public address, and this node blocks the host's non-public addresses: start the node \
         with --allow-network and the host's address range. A private IP address other than loopback can be \
         listed in the manifest instead"
    )]
    NoPublicAddress(String),
    #[error("{0} has no public address, and `*` allows only public hosts: name the host in `uses.http`")]
    NotPublic(String),
    #[error("cannot resolve {host}: {reason}")]
    LookupFailed { host: String, reason: String },
    #[error("timed out resolving {0}")]
    LookupTimeout(String),
    #[error("timed out connecting to {0}")]
    ConnectTimeout(String),
    #[error("{0}")]
    LimitReached(ConnectionLimit),
    #[error("{host} cannot be reached: {source}")]
    ConnectFailed { host: String, source: io::Error },
}

/// A request to connect to a host and port, together with the destinations that the manifest allows.
#[derive(Clone, Copy)]
pub(crate) struct ConnectRequest<'a> {
    pub host: &'a str,
    pub port: u16,
    /// The port assumed for destinations that specify none.
    pub default_port: u16,
    /// The destinations that the manifest allows.
    pub destinations: &'a [Destination],
    /// The field of `uses` that lists the destinations, for error messages.
    pub manifest_field: &'static str,
}

impl ConnectRequest<'_> {
    /// Returns the error for a destination that the manifest does not list.
    pub fn not_in_manifest_error(&self) -> ConnectError {
        ConnectError::NotInManifest {
            host: self.host.to_owned(),
            port: self.port,
            manifest_field: self.manifest_field,
        }
    }
}

impl WorkloadEgress {
    pub fn new(workload: String, node: &Arc<NodeEgress>) -> Self {
        let (share, last_warning) = (WorkloadResourceQuota::new(&node.connection_limiter), Mutex::default());
        Self {
            workload_name: workload,
            resource_quota: share,
            node_egress: Arc::clone(node),
            last_warning_logged_at: last_warning,
            provider_health: HealthRegistry::default(),
        }
    }

    /// Returns the mesh secrets available on this node.
    pub fn secrets(&self) -> Option<&dyn Secrets> {
        self.node_egress.secrets.as_deref()
    }

    /// Returns the interface through which requests reach the mesh's own services.
    pub fn mesh_routes(&self) -> Option<&dyn MeshRoutes> {
        self.node_egress.mesh_routes.get().map(|routes| &**routes)
    }

    /// Returns the proxy that this node's environment specifies for a URI.
    pub fn proxy_for(&self, uri: &http::Uri) -> Option<Intercept> {
        self.node_egress.proxy.as_ref()?.intercept(uri)
    }

    /// Logs a warning with details that are withheld from the guest. Warnings are rate-limited, because a
    /// guest can trigger them at will.
    pub fn log_warning(&self, message: &str) {
        let mut last_warning = self.last_warning_logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if last_warning.is_none_or(|at| at.elapsed() >= limit::TOLD_AGAIN) {
            *last_warning = Some(Instant::now());
            tracing::warn!(workload = %self.workload_name, "{message}");
        }
    }

    /// Checks the host against the manifest and resolves it. Returns the permitted addresses, best first.
    pub async fn resolve_allowed_addresses(
        &self,
        request: ConnectRequest<'_>,
        time_limit: Duration,
    ) -> Result<Vec<IpAddr>, ConnectError> {
        let ConnectRequest { host, port, default_port, destinations, .. } = request;
        if !destinations.iter().any(|destination| destination.is_host(host, port, default_port)) {
            return Err(request.not_in_manifest_error());
        }
        self.filter_allowed_addresses(request, self.resolve(host, time_limit).await?)
    }

    /// Resolves `host` without checking whether its addresses are permitted.
    pub async fn resolve(&self, host: &str, time_limit: Duration) -> Result<Vec<IpAddr>, ConnectError> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(address) = bare.parse::<IpAddr>() {
            return Ok(vec![address]);
        }
        let unknown = |reason: String| ConnectError::LookupFailed { host: host.to_owned(), reason };
        let lookup = async {
            let permit =
                self.resource_quota.acquire_lookup_permit().await.ok_or(io::ErrorKind::NotConnected)?;
            self.node_egress.resolver.resolve(host.to_owned(), permit).await
        };
        match timeout(time_limit, lookup).await {
            Err(_) => Err(ConnectError::LookupTimeout(host.to_owned())),
            Ok(Err(error)) => Err(unknown(error.to_string())),
            Ok(Ok(found)) if found.is_empty() => Err(unknown("the lookup returned no addresses".to_owned())),
            Ok(Ok(found)) => Ok(found),
        }
    }

    /// Filters a host's addresses to the permitted ones. Fails if all of them are denied.
    pub fn filter_allowed_addresses(
        &self,
        request: ConnectRequest<'_>,
        mut found: Vec<IpAddr>,
    ) -> Result<Vec<IpAddr>, ConnectError> {
        let ConnectRequest { host, port, default_port, destinations, .. } = request;
        let mut matching = destinations
            .iter()
            .filter(|destination| destination.is_host(host, port, default_port))
            .peekable();
        // The ranges that the operator allows are meant for hosts that a manifest names.
        if matching.peek().is_some() && matching.all(Destination::is_any_host) {
            found.retain(|address| is_foreign_and_public(*address));
            return if found.is_empty() { Err(ConnectError::NotPublic(host.to_owned())) } else { Ok(found) };
        }
        let refused = found.first().copied();
        found.retain(|address| {
            let is_named =
                destinations.iter().any(|destination| destination.is_address(*address, port, default_port));
            self.may_reach(*address, is_named)
        });
        match refused.filter(|_| found.is_empty()) {
            Some(address) => {
                self.log_warning(&format!(
                    "{host:?} resolves to {address}, which workloads may not reach from this node"
                ));
                Err(ConnectError::NoPublicAddress(host.to_owned()))
            }
            None => Ok(found),
        }
    }

    /// Returns whether the node's network policy permits connecting to `address`. Set `is_listed_in_manifest`
    /// if the workload's manifest lists this exact address.
    pub fn may_reach(&self, address: IpAddr, is_listed_in_manifest: bool) -> bool {
        let policy = &self.node_egress.address_policy;
        policy.allows(address) || (is_listed_in_manifest && policy.allows_named(address))
    }

    /// Returns whether the node's operator allows workloads to listen on `port`.
    pub fn node_allows_listening(&self, port: ListenPort) -> bool {
        self.node_egress.listen_ports.contains(&port)
    }

    /// Waits up to `time_limit` for a connection permit.
    pub async fn acquire_connection(&self, time_limit: Duration) -> Result<ConnectionPermit, ConnectError> {
        let permit = timeout(time_limit, self.resource_quota.acquire_connection()).await.ok().flatten();
        permit.ok_or_else(|| ConnectError::LimitReached(self.resource_quota.exhausted_connection_limit()))
    }

    /// Connects to each of `addresses` in order, and returns the first connection that succeeds. The
    /// addresses must already have passed the policy check. `host` is used only in the error.
    pub async fn connect_to(
        &self,
        host: &str,
        addresses: &[IpAddr],
        port: u16,
    ) -> Result<TcpStream, ConnectError> {
        let mut last_error = io::Error::from(io::ErrorKind::NotFound);
        for address in addresses {
            match self.node_egress.connector.connect(SocketAddr::new(*address, port)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = error,
            }
        }
        Err(ConnectError::ConnectFailed { host: host.to_owned(), source: last_error })
    }

    /// Connects to a host that the manifest lists. The returned permit must be held while the connection is
    /// open.
    pub async fn connect(
        &self,
        request: ConnectRequest<'_>,
        deadline: tokio::time::Instant,
    ) -> Result<(TcpStream, ConnectionPermit), ConnectError> {
        let time_left = || deadline - tokio::time::Instant::now();
        let addresses = self.resolve_allowed_addresses(request, time_left()).await?;
        let permit = self.acquire_connection(time_left()).await?;
        let connected = timeout(time_left(), self.connect_to(request.host, &addresses, request.port)).await;
        Ok((connected.map_err(|_| ConnectError::ConnectTimeout(request.host.to_owned()))??, permit))
    }
}
