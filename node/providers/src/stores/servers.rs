//! The servers of one store: those in its address, and those that they announce. The node's address policy
//! applies to both.

use super::link::Fault;
use crate::connect::{Asked, Exit, Refusal};
use crate::limit;
use crate::login::{self, Login, Secret};
use crate::share::Place;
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

/// Announced servers that are remembered for the next connection.
const ANNOUNCED_MAX: usize = 32;
/// If a server has not responded after this, the next one is tried beside it.
const TRY_NEXT_AFTER: Duration = Duration::from_millis(300);

pub(super) struct Servers {
    pub exit: Arc<Exit>,
    pub tls: Arc<Tls>,
    /// Those in the address. At least one.
    listed: Vec<Server>,
    destinations: Vec<Destination>,
    announced: Mutex<Vec<Server>>,
    secret: Option<Secret>,
}

impl Servers {
    pub fn new(listed: Vec<Server>, secret: Option<Secret>, (exit, tls): (&Arc<Exit>, &Arc<Tls>)) -> Self {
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

    /// The login, read again for every connection.
    pub async fn login(&self) -> Result<Option<Login>, Fault> {
        let Some(secret) = &self.secret else { return Ok(None) };
        login::read(secret, &self.listed, &self.exit).await.map(Some).map_err(Fault::Unusable)
    }

    /// A server that another one has announced.
    pub fn announced_at(&self, host: &str, port: u16) -> Server {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
        Server { scheme: self.first().scheme, host, port }
    }

    /// Replaces the announced servers that later connections may start from.
    pub fn remember(&self, servers: impl Iterator<Item = Server>) {
        let is_useful = |server: &Server| !self.listed.contains(server) && server.destination().is_some();
        *self.announced() = servers.filter(is_useful).take(ANNOUNCED_MAX).collect();
    }

    /// The name that a server's certificate must have. Clusters announce bare addresses, and share one name.
    pub fn tls_name<'a>(&'a self, server: &'a Server) -> &'a str {
        let is_address = |server: &Server| server.host.parse::<IpAddr>().is_ok();
        let borrows = is_address(server) && !self.listed.contains(server) && !is_address(self.first());
        if borrows { &self.first().host } else { &server.host }
    }

    /// The same where announcements are not authenticated, so that only listed names can be trusted.
    pub fn listed_tls_name<'a>(&'a self, server: &'a Server) -> &'a str {
        if self.listed.contains(server) { &server.host } else { &self.first().host }
    }

    /// The addresses of a server that the policy allows.
    pub async fn addresses(&self, server: &Server) -> Result<Vec<IpAddr>, Fault> {
        let found = self.exit.found(&server.host, limit::STORE_CONNECT).await.map_err(fault)?;
        let Server { host, port, .. } = server;
        let asked = Asked { host, port: *port, usual: *port, named: &self.destinations, field: "keyvalue" };
        self.exit.allowed(asked, found).map_err(fault)
    }

    /// The right to one more connection.
    pub async fn place(&self) -> Result<Place, Fault> {
        self.exit.place(limit::STORE_CONNECT / 2).await.map_err(fault)
    }

    /// Connects over TCP, to an address that the policy allows.
    pub async fn connect(&self, server: &Server) -> Result<(TcpStream, Place), Fault> {
        let addresses = self.addresses(server).await?;
        let place = self.place().await?;
        let connect = |address| async move {
            self.exit.connect_to(&server.authority(), &[address], server.port).await.map_err(fault)
        };
        Ok((first_success(addresses, connect).await?, place))
    }

    /// The listed servers, and then the announced ones.
    pub fn all(&self) -> Vec<Server> {
        self.listed.iter().chain(&*self.announced()).cloned().collect()
    }

    fn announced(&self) -> MutexGuard<'_, Vec<Server>> {
        self.announced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tries candidates in order, and does not let a silent one hold up the rest. The error is the earliest
/// candidate's that a retry could overcome, or else the first candidate's.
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
        match timeout(TRY_NEXT_AFTER, running.next()).await {
            Ok(Some((_, Ok(success)))) => return Ok(success),
            Ok(Some((position, Err(fault)))) => faults.push((position, fault)),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    let best = faults.into_iter().min_by_key(|(at, fault)| (!matches!(fault, Fault::Unavailable(_)), *at));
    Err(best.map_or_else(|| Fault::Unusable("it has no server".to_owned()), |(_, fault)| fault))
}

fn fault(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::NotNamed { .. } | Refusal::Private(_) => Fault::Unusable(refusal.to_string()),
        _ => Fault::Unavailable(refusal.to_string()),
    }
}
