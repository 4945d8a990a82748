//! The way out: from a host that a manifest names, over the check of its addresses, to a connection.

use crate::health::HealthRegistry;
use crate::limit;
use crate::policy::Policy;
use crate::resolve::Resolve;
use crate::secrets::Secrets;
use crate::share::{Limit, Place, Places, Share};
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_model::uses::Destination;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// Connects over TCP.
pub trait Connect: Send + Sync {
    /// Connects to an address that was checked.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>>;
}

/// Connects by the operating system.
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

/// What all workloads of a node share on their way out.
pub(crate) struct Ways {
    pub resolver: Arc<dyn Resolve>,
    pub connector: Arc<dyn Connect>,
    pub policy: Policy,
    pub places: Arc<Places>,
    pub secrets: Option<Arc<dyn Secrets>>,
}

/// The way out of one workload.
pub(crate) struct Exit {
    /// Who it is. Jobs are called `job/NAME`, as no workload can be.
    pub workload: String,
    pub share: Share,
    ways: Arc<Ways>,
    told: Mutex<Option<Instant>>,
    /// The state of the external providers that it has open.
    pub providers: HealthRegistry,
}

/// The task that reads and writes a connection. It ends with this.
pub(crate) struct Driver(pub AbortHandle);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Why there is no connection. Nothing was sent. Workloads may read all of it: what a name leads to stands in the
/// node's log alone.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the manifest does not name {host}:{port}: say `uses: {{ {field}: [\"{host}:{port}\"] }}` in it")]
    NotNamed { host: String, port: u16, field: &'static str },
    #[error(
        "{0} has no public address: start the node with --allow-network and its range. For a private \
         network, but not for loopback, naming the IP address in the manifest also works"
    )]
    Private(String),
    #[error("{host} has no address: {why}")]
    Unknown { host: String, why: String },
    #[error("the address of {0} was not found in time")]
    LookupTimeout(String),
    #[error("{0} did not answer in time")]
    Timeout(String),
    #[error("{0}")]
    Limit(Limit),
    #[error("{host} cannot be reached: {source}")]
    Failed { host: String, source: io::Error },
}

/// A host and a port as somebody asked for them, and what that is checked against.
#[derive(Clone, Copy)]
pub(crate) struct Asked<'a> {
    pub host: &'a str,
    pub port: u16,
    /// The port of a destination without one.
    pub usual: u16,
    /// What the manifest names.
    pub named: &'a [Destination],
    /// Where it does.
    pub field: &'static str,
}

impl Asked<'_> {
    /// That nothing in the manifest names it.
    pub fn refusal(&self) -> Refusal {
        Refusal::NotNamed { host: self.host.to_owned(), port: self.port, field: self.field }
    }
}

impl Exit {
    pub fn new(workload: String, ways: &Arc<Ways>) -> Self {
        let (share, told) = (Share::new(&ways.places), Mutex::default());
        Self { workload, share, ways: Arc::clone(ways), told, providers: HealthRegistry::default() }
    }

    /// The secrets of the mesh that this node has.
    pub fn secrets(&self) -> Option<&dyn Secrets> {
        self.ways.secrets.as_deref()
    }

    /// Tells the node's log what no guest is told. A guest may cause it as often as it likes.
    pub fn tell(&self, what: &str) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.is_none_or(|at| at.elapsed() >= limit::TOLD_AGAIN) {
            *told = Some(Instant::now());
            tracing::warn!(workload = %self.workload, "{what}");
        }
    }

    /// The addresses that may be connected to, the best first.
    pub async fn addresses(&self, asked: Asked<'_>, within: Duration) -> Result<Vec<IpAddr>, Refusal> {
        let Asked { host, port, usual, named, .. } = asked;
        if !named.iter().any(|destination| destination.is_host(host, port, usual)) {
            return Err(asked.refusal());
        }
        self.allowed(asked, self.found(host, within).await?)
    }

    /// The addresses of a host, whether they may be connected to or not.
    pub async fn found(&self, host: &str, within: Duration) -> Result<Vec<IpAddr>, Refusal> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(address) = bare.parse::<IpAddr>() {
            return Ok(vec![address]);
        }
        let unknown = |why: String| Refusal::Unknown { host: host.to_owned(), why };
        let looking_up = async {
            let turn = self.share.lookup().await.ok_or(io::ErrorKind::NotConnected)?;
            self.ways.resolver.resolve(host.to_owned(), turn).await
        };
        match timeout(within, looking_up).await {
            Err(_) => Err(Refusal::LookupTimeout(host.to_owned())),
            Ok(Err(error)) => Err(unknown(error.to_string())),
            Ok(Ok(found)) if found.is_empty() => Err(unknown("the answer is empty".to_owned())),
            Ok(Ok(found)) => Ok(found),
        }
    }

    /// Those of a host's addresses that may be connected to; an error if there is none.
    pub fn allowed(&self, asked: Asked<'_>, mut found: Vec<IpAddr>) -> Result<Vec<IpAddr>, Refusal> {
        let Asked { host, port, usual, named, .. } = asked;
        let refused = found.first().copied();
        found.retain(|address| {
            let is_named = named.iter().any(|destination| destination.is_address(*address, port, usual));
            self.may_reach(*address, is_named)
        });
        match refused.filter(|_| found.is_empty()) {
            Some(address) => {
                self.tell(&format!("{host:?} is at {address}, which workloads may not reach here"));
                Err(Refusal::Private(host.to_owned()))
            }
            None => Ok(found),
        }
    }

    /// Whether an address may be connected to, which the manifest itself names or not.
    pub fn may_reach(&self, address: IpAddr, is_named: bool) -> bool {
        let policy = &self.ways.policy;
        policy.allows(address) || (is_named && policy.allows_named(address))
    }

    /// Waits for the right to one more connection.
    pub async fn place(&self, within: Duration) -> Result<Place, Refusal> {
        let place = timeout(within, self.share.place()).await.ok().flatten();
        place.ok_or_else(|| Refusal::Limit(self.share.exhausted()))
    }

    /// Connects to the first of these checked addresses that accepts. `host` is for the error.
    pub async fn connect_to(
        &self,
        host: &str,
        addresses: &[IpAddr],
        port: u16,
    ) -> Result<TcpStream, Refusal> {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for address in addresses {
            match self.ways.connector.connect(SocketAddr::new(*address, port)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }
        Err(Refusal::Failed { host: host.to_owned(), source: last })
    }

    /// Connects to a host that the manifest names. The connection has its place for as long as it is open.
    pub async fn connect(
        &self,
        asked: Asked<'_>,
        deadline: tokio::time::Instant,
    ) -> Result<(TcpStream, Place), Refusal> {
        let left = || deadline - tokio::time::Instant::now();
        let addresses = self.addresses(asked, left()).await?;
        let place = self.place(left()).await?;
        let connected = timeout(left(), self.connect_to(asked.host, &addresses, asked.port)).await;
        Ok((connected.map_err(|_| Refusal::Timeout(asked.host.to_owned()))??, place))
    }
}
