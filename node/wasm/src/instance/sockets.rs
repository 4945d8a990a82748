//! The address check and the socket limits of an instance.

use crate::limit;
use crate::providers::network::{Network, SocketPlace};
use crate::stdio::log::ServiceLog;
use std::sync::Arc;
use tokio::sync::Semaphore;
use wasmtime_wasi::WasiCtxBuilder;
use wasmtime_wasi::sockets::SocketAddrUse;

/// Allows a guest to connect to permitted TCP addresses, and denies all other socket use.
pub(crate) fn restrict_socket_addresses(
    wasi: &mut WasiCtxBuilder,
    network: Option<&Arc<dyn Network>>,
    logs: &Arc<ServiceLog>,
) {
    // Without a custom check, every address is denied.
    let Some(network) = network else { return };
    let (network, logs) = (Arc::clone(network), Arc::clone(logs));
    wasi.socket_addr_check(move |address, usage| {
        let is_allowed = match usage {
            SocketAddrUse::TcpConnect => network.may_connect(address),
            // The implicit bind before a connect.
            SocketAddrUse::TcpBind => address.ip().is_unspecified() && address.port() == 0,
            _ => false,
        };
        if !is_allowed {
            logs.log_host_message(format!(
                "{usage:?} to {address} was denied: a workload may connect only over TCP, only to the \
                 hosts in `uses.tcp` of its manifest, and to private addresses only if the node allows it"
            ));
        }
        Box::pin(std::future::ready(is_allowed))
    });
}

/// The permits for the sockets of one call, held until the call ends.
#[derive(Default)]
pub(crate) struct SocketPermits(pub Vec<SocketPlace>);

/// Creates the semaphore that limits the total number of guest sockets.
pub(crate) fn new_socket_semaphore() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(limit::SOCKETS_MAX))
}
