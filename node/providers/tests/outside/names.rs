//! Fake resolver and recording connector for tests.

use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_model::uses::Uses;
use orbweave_providers::{Connect, NodeProviders, Options, Resolve, SystemConnector};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

/// A resolver that maps each name to one address. Lookups of `never.test` never complete and never release
/// their permit.
struct FakeResolver(Vec<(&'static str, IpAddr)>, Mutex<Vec<OwnedSemaphorePermit>>);

impl Resolve for FakeResolver {
    fn resolve(
        &self,
        host: String,
        permit: OwnedSemaphorePermit,
    ) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        if host == "never.test" {
            self.1.lock().unwrap().push(permit);
            return std::future::pending().boxed();
        }
        let found = self.0.iter().filter(|(name, _)| *name == host).map(|(_, address)| *address).collect();
        std::future::ready(Ok(found)).boxed()
    }
}

/// Records the address of every connection attempt. Addresses other than loopback are refused, so a faulty
/// policy check cannot cause real network traffic.
#[derive(Default)]
pub struct Recorder(Mutex<Vec<SocketAddr>>);

impl Recorder {
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.0.lock().unwrap().clone()
    }
}

/// A connector whose `Recorder` is shared with the test.
struct RecordingConnector(Arc<Recorder>);

impl Connect for RecordingConnector {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>> {
        self.0.0.lock().unwrap().push(address);
        if address.ip().is_loopback() {
            return SystemConnector.connect(address);
        }
        std::future::ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed()
    }
}

/// Creates a node that resolves `names` and allows its workloads to reach the IP ranges in `allowed`.
pub fn node(names: &[(&'static str, &str)], allowed: &[&str]) -> (NodeProviders, Arc<Recorder>) {
    node_with(names, allowed, |_| {})
}

pub fn node_with(
    names: &[(&'static str, &str)],
    allowed: &[&str],
    configure: impl FnOnce(&mut Options),
) -> (NodeProviders, Arc<Recorder>) {
    let recorder = Arc::<Recorder>::default();
    let mut options = Options::default();
    options.resolver = Arc::new(FakeResolver(
        names.iter().map(|(name, address)| (*name, address.parse().unwrap())).collect(),
        Mutex::default(),
    ));
    options.connector = Arc::new(RecordingConnector(Arc::clone(&recorder)));
    options.policy.allowed = allowed.iter().map(|range| range.parse().unwrap()).collect();
    configure(&mut options);
    (NodeProviders::new(options), recorder)
}

pub const LOOPBACK: &str = "127.0.0.0/8";

pub fn http(destinations: &[String]) -> Uses {
    let mut uses = Uses::default();
    uses.http = destinations.iter().map(|destination| destination.parse().unwrap()).collect();
    uses
}

pub fn tcp(destinations: &[String]) -> Uses {
    let mut uses = Uses::default();
    uses.tcp = destinations.iter().map(|destination| destination.parse().unwrap()).collect();
    uses
}
