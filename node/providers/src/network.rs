//! Controls one workload's TCP connections and UDP datagrams. It may reach only the hosts that its manifest lists, at the
//! addresses that they resolved to.

use crate::connect::{ConnectError, ConnectRequest, WorkloadEgress};
use crate::limit;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_model::uses::Destination;
use orbweave_wasm::LookupError;
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

#[derive(Clone)]
pub(crate) struct DestinationFilter(Arc<DestinationFilterState>);

struct DestinationFilterState {
    destinations: Vec<Destination>,
    /// The field of `uses` that lists the destinations.
    manifest_field: &'static str,
    egress: Arc<WorkloadEgress>,
    /// The permitted addresses that the workload has resolved, oldest first.
    resolved_addresses: Mutex<VecDeque<SocketAddr>>,
    runtime: Handle,
}

impl DestinationFilter {
    /// Creates a filter that allows only `destinations`. Must be called within a tokio runtime.
    pub fn new(
        destinations: Vec<Destination>,
        manifest_field: &'static str,
        egress: &Arc<WorkloadEgress>,
    ) -> Self {
        let (egress, resolved) = (Arc::clone(egress), Mutex::default());
        Self(Arc::new(DestinationFilterState {
            destinations,
            manifest_field,
            egress,
            resolved_addresses: resolved,
            runtime: Handle::current(),
        }))
    }

    /// Returns whether a destination has the name `host`.
    pub fn lists_host(&self, host: &str) -> bool {
        self.0.destinations.iter().any(|destination| destination.is_named(host))
    }

    pub fn resolve_host(
        &self,
        host: String,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, LookupError>> {
        let shared = Arc::clone(&self.0);
        // Dropping the returned future drops the `JoinSet`, which aborts the lookup.
        let mut tasks = JoinSet::new();
        tasks.spawn_on(async move { shared.resolve_host(&host, time_limit).await }, &self.0.runtime);
        async move { tasks.join_next().await.and_then(Result::ok).unwrap_or(Err(LookupError::Unavailable)) }
            .boxed()
    }

    pub fn may_connect(&self, address: SocketAddr) -> bool {
        let DestinationFilterState { destinations, egress, .. } = &*self.0;
        // The default port is 0, so a destination without a port matches nothing.
        let (ip, port) = (address.ip(), address.port());
        let is_named = destinations.iter().any(|destination| destination.is_address(ip, port, 0));
        port != 0
            && ((is_named && egress.may_reach(ip, true))
                || self.0.lock_resolved_addresses().contains(&SocketAddr::new(ip.to_canonical(), port)))
    }
}

impl DestinationFilterState {
    /// Resolves `host`, and remembers its permitted addresses for each port that the manifest lists with it.
    async fn resolve_host(&self, host: &str, time_limit: Duration) -> Result<Vec<IpAddr>, LookupError> {
        let ports: Vec<u16> = self
            .destinations
            .iter()
            .filter(|destination| destination.is_named(host))
            .filter_map(Destination::port)
            .collect();
        if ports.is_empty() {
            return Err(LookupError::Denied);
        }
        let all = self.egress.resolve(host, time_limit).await.map_err(|error| match error {
            ConnectError::LookupTimeout(_) => LookupError::Unavailable,
            _ => LookupError::Unknown,
        })?;
        let mut permitted = Vec::new();
        for port in ports {
            let request = ConnectRequest {
                host,
                port,
                default_port: 0,
                destinations: &self.destinations,
                manifest_field: self.manifest_field,
            };
            for address in self.egress.filter_allowed_addresses(request, all.clone()).unwrap_or_default() {
                self.remember_address(SocketAddr::new(address.to_canonical(), port));
                if !permitted.contains(&address) {
                    permitted.push(address);
                }
            }
        }
        // The host resolves, but this workload may not reach any of its addresses.
        if permitted.is_empty() { Err(LookupError::Denied) } else { Ok(permitted) }
    }

    fn remember_address(&self, address: SocketAddr) {
        let mut resolved = self.lock_resolved_addresses();
        resolved.retain(|other| *other != address);
        if resolved.len() >= limit::ADDRESSES_MAX {
            resolved.pop_front();
        }
        resolved.push_back(address);
    }

    fn lock_resolved_addresses(&self) -> MutexGuard<'_, VecDeque<SocketAddr>> {
        self.resolved_addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
