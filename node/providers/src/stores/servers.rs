//! Tracks the servers of one store: those listed in its URL, and those that the listed servers announce. The
//! node's address policy applies to both.

use super::link::Fault;
use crate::connect::{ConnectError, ConnectRequest, Egress};
use crate::limit;
use crate::login::{self, Login, SecretRef};
use crate::share::ConnectionPermit;
use crate::tls::Tls;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use orbweave_model::Server;
use orbweave_model::uses::Destination;
use std::future::Future;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Maximum number of announced servers remembered for later connections.
const ANNOUNCED_MAX: usize = 32;
/// Time to wait for a connection attempt before starting the next one in parallel.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(300);

pub(super) struct Servers {
    pub exit: Arc<Egress>,
    pub tls: Arc<Tls>,
    /// The servers listed in the store's URL. Never empty.
    listed: Vec<Server>,
    destinations: Vec<Destination>,
    announced: Mutex<Vec<Server>>,
    secret: Option<SecretRef>,
}

impl Servers {
    pub fn new(
        listed: Vec<Server>,
        secret: Option<SecretRef>,
        (exit, tls): (&Arc<Egress>, &Arc<Tls>),
    ) -> Self {
        Self {
            exit: Arc::clone(exit),
            tls: Arc::clone(tls),
            destinations: listed.iter().filter_map(Server::destination).collect(),
            listed,
            announced: Mutex::default(),
            secret,
        }
    }

    pub fn first(&self) -> &Server {
        &self.listed[0]
    }

    /// Reads the store's login, if it has one. Called again for every connection.
    pub async fn login(&self) -> Result<Option<Login>, Fault> {
        let Some(secret) = &self.secret else { return Ok(None) };
        login::read(secret, &self.listed, &self.exit).await.map(Some).map_err(Fault::Unusable)
    }

    /// Builds a `Server` from a host and port that another server announced.
    pub fn announced_server(&self, host: &str, port: u16) -> Server {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
        Server { scheme: self.first().scheme, host, port }
    }

    /// Replaces the set of announced servers that later connection attempts may use.
    pub fn set_announced(&self, servers: impl Iterator<Item = Server>) {
        let is_useful = |server: &Server| !self.listed.contains(server) && server.destination().is_some();
        *self.announced() = servers.filter(is_useful).take(ANNOUNCED_MAX).collect();
    }

    /// Returns the name to verify the server's certificate against. Clusters announce bare IP addresses and
    /// share one certificate name, so those servers use the first listed host name.
    pub fn tls_name<'a>(&'a self, server: &'a Server) -> &'a str {
        let is_address = |server: &Server| server.host.parse::<IpAddr>().is_ok();
        let uses_listed_name =
            is_address(server) && !self.listed.contains(server) && !is_address(self.first());
        if uses_listed_name { &self.first().host } else { &server.host }
    }

    /// Like `tls_name`, but for protocols whose announcements are not authenticated. Only listed host names
    /// are trusted.
    pub fn listed_tls_name<'a>(&'a self, server: &'a Server) -> &'a str {
        if self.listed.contains(server) { &server.host } else { &self.first().host }
    }

    /// Resolves a server, and returns the addresses that the address policy allows.
    pub async fn addresses(&self, server: &Server) -> Result<Vec<IpAddr>, Fault> {
        let found = self.exit.resolve(&server.host, limit::STORE_CONNECT).await.map_err(refusal_to_fault)?;
        let Server { host, port, .. } = server;
        let target = ConnectRequest {
            host,
            port: *port,
            default_port: *port,
            destinations: &self.destinations,
            field: "keyvalue",
        };
        self.exit.filter_allowed(target, found).map_err(refusal_to_fault)
    }

    /// Acquires a permit for one connection.
    pub async fn acquire_permit(&self) -> Result<ConnectionPermit, Fault> {
        self.exit.acquire_connection(limit::STORE_CONNECT / 2).await.map_err(refusal_to_fault)
    }

    /// Connects over TCP, to an address that the policy allows.
    pub async fn connect(&self, server: &Server) -> Result<(TcpStream, ConnectionPermit), Fault> {
        let addresses = self.addresses(server).await?;
        let permit = self.acquire_permit().await?;
        let connect = |address| async move {
            self.exit.connect_to(&server.authority(), &[address], server.port).await.map_err(refusal_to_fault)
        };
        Ok((first_success(addresses, connect).await?, permit))
    }

    /// Returns the listed servers, followed by the announced ones.
    pub fn all(&self) -> Vec<Server> {
        self.listed.iter().chain(&*self.announced()).cloned().collect()
    }

    fn announced(&self) -> MutexGuard<'_, Vec<Server>> {
        self.announced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tries the candidates in order, with staggered parallel attempts so that an unresponsive candidate does not
/// block the rest.
///
/// If all fail, returns the error of the earliest candidate whose failure is retryable, or else that of the
/// first candidate.
pub(super) async fn first_success<C, T, F: Future<Output = Result<T, Fault>>>(
    candidates: Vec<C>,
    attempt: impl Fn(C) -> F,
) -> Result<T, Fault> {
    let (mut waiting, mut running) = (candidates.into_iter().enumerate(), FuturesUnordered::new());
    let mut faults = Vec::new();
    loop {
        if let Some((position, candidate)) = waiting.next() {
            let attempt = attempt(candidate);
            running.push(async move { (position, attempt.await) });
        }
        match timeout(NEXT_ATTEMPT_DELAY, running.next()).await {
            Ok(Some((_, Ok(success)))) => return Ok(success),
            Ok(Some((position, Err(fault)))) => faults.push((position, fault)),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    let best = faults.into_iter().min_by_key(|(at, fault)| (!matches!(fault, Fault::Unavailable(_)), *at));
    Err(best.map_or_else(|| Fault::Unusable("no server is configured".to_owned()), |(_, fault)| fault))
}

fn refusal_to_fault(refusal: ConnectError) -> Fault {
    match refusal {
        ConnectError::NotInManifest { .. } | ConnectError::NoPublicAddress(_) => {
            Fault::Unusable(refusal.to_string())
        }
        _ => Fault::Unavailable(refusal.to_string()),
    }
}
