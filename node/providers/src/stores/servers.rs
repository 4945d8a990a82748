//! Tracks the servers of one store: those listed in its URL, and those that the listed servers announce. The
//! node's address policy applies to both.

use super::link::StoreRequestError;
use crate::connect::{ConnectError, ConnectRequest, WorkloadEgress};
use crate::limit;
use crate::login::{self, CredentialsRef, LoginCredentials};
use crate::policy::is_on_site;
use crate::proxy;
use crate::share::ConnectionPermit;
use crate::tls::TlsClient;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper_util::client::proxy::matcher::Intercept;
use orbweave_model::uses::Destination;
use orbweave_model::{Scheme, Server};
use std::future::Future;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Maximum number of discovered servers that are remembered for later connections. A server is discovered
/// when another server of the store announces it.
const ANNOUNCED_SERVERS_MAX: usize = 32;
/// Time to wait for a connection attempt before starting the next one in parallel.
const NEXT_CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// A way to a server.
#[derive(Clone)]
pub(super) enum Route {
    Direct(IpAddr),
    Proxy(Box<Intercept>),
}

pub(super) struct StoreServers {
    pub egress: Arc<WorkloadEgress>,
    pub tls_client: Arc<TlsClient>,
    /// The servers listed in the store's URL. Never empty.
    configured_servers: Vec<Server>,
    destinations: Vec<Destination>,
    announced_servers: Mutex<Vec<Server>>,
    credentials_ref: Option<CredentialsRef>,
}

impl StoreServers {
    pub fn new(
        listed: Vec<Server>,
        secret: Option<CredentialsRef>,
        (egress, tls): (&Arc<WorkloadEgress>, &Arc<TlsClient>),
    ) -> Self {
        Self {
            egress: Arc::clone(egress),
            tls_client: Arc::clone(tls),
            destinations: listed.iter().filter_map(Server::destination).collect(),
            configured_servers: listed,
            announced_servers: Mutex::default(),
            credentials_ref: secret,
        }
    }

    pub fn first_configured_server(&self) -> &Server {
        &self.configured_servers[0]
    }

    /// Reads the store's login from its secret, if the store has one. The secret is read again for every new
    /// connection.
    pub async fn read_login(&self) -> Result<Option<LoginCredentials>, StoreRequestError> {
        let Some(secret) = &self.credentials_ref else { return Ok(None) };
        login::read_credentials(secret, &self.configured_servers, &self.egress)
            .await
            .map(Some)
            .map_err(StoreRequestError::ServerUnusable)
    }

    /// Builds a `Server` from a host and port that another server announced.
    pub fn server_from_announcement(&self, host: &str, port: u16) -> Server {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
        Server { scheme: self.first_configured_server().scheme, host, port }
    }

    /// Replaces the set of announced servers that later connection attempts may use.
    pub fn set_announced_servers(&self, servers: impl Iterator<Item = Server>) {
        let is_useful =
            |server: &Server| !self.configured_servers.contains(server) && server.destination().is_some();
        *self.lock_announced_servers() = servers.filter(is_useful).take(ANNOUNCED_SERVERS_MAX).collect();
    }

    /// Returns the name to verify the server's TLS certificate against. For a server that was announced by IP
    /// address only, returns the first host name in the store's URL. Clusters announce bare IP addresses, but
    /// share one certificate name.
    pub fn tls_server_name<'a>(&'a self, server: &'a Server) -> &'a str {
        let is_address = |server: &Server| server.host.parse::<IpAddr>().is_ok();
        let uses_listed_name = is_address(server)
            && !self.configured_servers.contains(server)
            && !is_address(self.first_configured_server());
        if uses_listed_name { &self.first_configured_server().host } else { &server.host }
    }

    /// Returns the name to verify the server's certificate against, for protocols whose server announcements
    /// are not authenticated. Only host names in the store's URL are trusted.
    pub fn tls_server_name_from_url<'a>(&'a self, server: &'a Server) -> &'a str {
        if self.configured_servers.contains(server) {
            &server.host
        } else {
            &self.first_configured_server().host
        }
    }

    /// Returns the ways to a server that the address policy allows, best first.
    pub async fn routes_to(&self, server: &Server) -> Result<Vec<Route>, StoreRequestError> {
        let uri = format!("https://{}", server.authority()).parse().ok();
        let proxy =
            uri.and_then(|uri| self.egress.proxy_for(&uri)).map(|proxy| Route::Proxy(Box::new(proxy)));
        let time_limit = if proxy.is_some() { proxy::LOOKUP_TIMEOUT } else { limit::STORE_CONNECT };
        let found = match self.egress.resolve(&server.host, time_limit).await {
            Ok(found) => found,
            // An announced name could be any host, which takes a lookup to check.
            Err(_) if proxy.is_some() && self.configured_servers.contains(server) => {
                return Ok(proxy.into_iter().collect());
            }
            Err(error) => return Err(connect_error_to_fault(error)),
        };
        let Server { host, port, .. } = server;
        let target = ConnectRequest {
            host,
            port: *port,
            default_port: *port,
            destinations: &self.destinations,
            manifest_field: "keyvalue",
        };
        let allowed = self.egress.filter_allowed_addresses(target, found).map_err(connect_error_to_fault)?;
        let proxy = proxy.filter(|_| !allowed.iter().any(|address| is_on_site(*address)));
        // Many proxies allow only port 443, and close idle tunnels, so a direct connection gets a head start.
        let mut direct = allowed.into_iter().map(Route::Direct);
        Ok(direct.next().into_iter().chain(proxy).chain(direct).collect())
    }

    /// Acquires a permit for one connection.
    pub async fn acquire_connection_permit(&self) -> Result<ConnectionPermit, StoreRequestError> {
        self.egress.acquire_connection(limit::STORE_CONNECT / 2).await.map_err(connect_error_to_fault)
    }

    /// Connects over TCP, on a route that the policy allows.
    pub async fn connect(&self, server: &Server) -> Result<(TcpStream, ConnectionPermit), StoreRequestError> {
        let routes = self.routes_to(server).await?;
        let permit = self.acquire_connection_permit().await?;
        Ok((race_staggered_attempts(routes, |route| self.connect_on(server, route)).await?, permit))
    }

    pub async fn connect_on(&self, server: &Server, route: Route) -> Result<TcpStream, StoreRequestError> {
        let stream = match route {
            Route::Direct(address) => {
                self.egress.connect_to(&server.authority(), &[address], server.port).await
            }
            Route::Proxy(via) => proxy::open(&self.egress, &via, (&server.host, server.port), true).await,
        };
        stream.map_err(connect_error_to_fault)
    }

    /// Returns the servers in the store's URL, followed by those that other servers announced.
    pub fn all_servers(&self) -> Vec<Server> {
        self.configured_servers.iter().chain(&*self.lock_announced_servers()).cloned().collect()
    }

    fn lock_announced_servers(&self) -> MutexGuard<'_, Vec<Server>> {
        self.announced_servers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reaches the servers of a protocol that has no [`Scheme`] on the same routes as those of a store.
pub(crate) struct TcpRoutes(StoreServers);

impl TcpRoutes {
    pub fn new<'a>(
        listed: impl Iterator<Item = (&'a str, u16)>,
        network: (&Arc<WorkloadEgress>, &Arc<TlsClient>),
    ) -> Self {
        Self(StoreServers::new(listed.map(Self::server).collect(), None, network))
    }

    pub async fn connect(&self, host: &str, port: u16) -> Result<(TcpStream, ConnectionPermit), String> {
        self.0.connect(&Self::server((host, port))).await.map_err(|fault| fault.reason().to_owned())
    }

    /// Routes do not depend on the scheme.
    fn server((host, port): (&str, u16)) -> Server {
        Server { scheme: Scheme::Https, host: host.to_owned(), port }
    }
}

/// Tries the candidates in order, with staggered parallel attempts so that an unresponsive candidate does not
/// block the rest.
///
/// If all fail, returns the error of the earliest candidate whose failure is retryable, or else that of the
/// first candidate.
pub(super) async fn race_staggered_attempts<C, T, F: Future<Output = Result<T, StoreRequestError>>>(
    candidates: Vec<C>,
    attempt: impl Fn(C) -> F,
) -> Result<T, StoreRequestError> {
    let (mut waiting, mut running) = (candidates.into_iter().enumerate(), FuturesUnordered::new());
    let mut faults = Vec::new();
    loop {
        if let Some((position, candidate)) = waiting.next() {
            let attempt = attempt(candidate);
            running.push(async move { (position, attempt.await) });
        }
        match timeout(NEXT_CONNECT_ATTEMPT_DELAY, running.next()).await {
            Ok(Some((_, Ok(success)))) => return Ok(success),
            Ok(Some((position, Err(fault)))) => faults.push((position, fault)),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    let best = faults
        .into_iter()
        .min_by_key(|(at, fault)| (!matches!(fault, StoreRequestError::Unavailable(_)), *at));
    Err(best.map_or_else(
        || StoreRequestError::ServerUnusable("no server is configured".to_owned()),
        |(_, fault)| fault,
    ))
}

fn connect_error_to_fault(refusal: ConnectError) -> StoreRequestError {
    match refusal {
        ConnectError::NotInManifest { .. } | ConnectError::NoPublicAddress(_) => {
            StoreRequestError::ServerUnusable(refusal.to_string())
        }
        _ => StoreRequestError::Unavailable(refusal.to_string()),
    }
}
