//! Applies a workload's grants to its sockets.

use super::WorkloadProviders;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use orbweave_model::uses::ListenPort;
use orbweave_wasm::{LookupError, Network, SocketPlace};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

impl Network for WorkloadProviders {
    /// A lookup does not name a protocol, so it serves both.
    fn look_up(
        &self,
        host: String,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, LookupError>> {
        let grants = self.granted_resources.load();
        let filters = [&grants.tcp_filter, &grants.udp_filter].into_iter().filter(|it| it.lists_host(&host));
        let lookups: Vec<_> = filters.map(|filter| filter.resolve_host(host.clone(), within)).collect();
        let merged = join_all(lookups).map(|results| {
            let merged = results.into_iter().reduce(|tcp, udp| match (tcp, udp) {
                // The guest may use an address with either protocol, so those permitted for both come first.
                (Ok(mut tcp), Ok(mut udp)) => {
                    tcp.sort_by_key(|address| !udp.contains(address));
                    udp.retain(|address| !tcp.contains(address));
                    Ok([tcp, udp].concat())
                }
                (tcp, udp) => tcp.or(udp),
            });
            merged.unwrap_or(Err(LookupError::Denied))
        });
        merged.boxed()
    }

    fn may_connect(&self, address: SocketAddr) -> bool {
        self.granted_resources.load().tcp_filter.may_connect(address)
    }

    fn socket(&self) -> Option<SocketPlace> {
        let permit = self.retained_state.egress.resource_quota.try_acquire_connection()?;
        Some(Box::new(permit))
    }

    fn has_udp_destinations(&self) -> bool {
        !self.granted_resources.load().declared_uses.udp.is_empty()
    }

    fn is_udp_destination(&self, address: SocketAddr) -> bool {
        self.granted_resources.load().udp_filter.may_connect(address)
    }

    fn check_listen(&self, port: ListenPort) -> Result<(), String> {
        if !self.granted_resources.load().declared_uses.listen.contains(&port) {
            return Err(format!("the manifest does not list the port: add `uses: {{ listen: [{port}] }}`"));
        }
        if !self.retained_state.egress.node_allows_listening(port) {
            return Err(format!("this node does not allow the port: start it with --allow-listen {port}"));
        }
        Ok(())
    }
}
