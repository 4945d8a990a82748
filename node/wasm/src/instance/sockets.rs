//! The address check and the socket limits of an instance.

use crate::limit;
use crate::providers::network::{Network, SocketPlace};
use crate::stdio::log::Logs;
use std::sync::Arc;
use tokio::sync::Semaphore;
use wasmtime_wasi::WasiCtxBuilder;
use wasmtime_wasi::sockets::SocketAddrUse;

/// Lets a guest connect where it may, and nothing else.
pub(crate) fn connect_only(wasi: &mut WasiCtxBuilder, network: Option<&Arc<dyn Network>>, logs: &Arc<Logs>) {
    // Without a check of our own every address is refused.
    let Some(network) = network else { return };
    let (network, logs) = (Arc::clone(network), Arc::clone(logs));
    wasi.socket_addr_check(move |address, asked_for| {
        let is_allowed = match asked_for {
            SocketAddrUse::TcpConnect => network.may_connect(address),
            // What the system does by itself before it connects.
            SocketAddrUse::TcpBind => address.ip().is_unspecified() && address.port() == 0,
            _ => false,
        };
        if !is_allowed {
            logs.host(format!(
                "{asked_for:?} of {address} was denied: a workload may connect over TCP to what `uses.tcp` of its manifest names, and to no private address unless the node allows it"
            ));
        }
        Box::pin(std::future::ready(is_allowed))
    });
}

/// The files that the sockets of one call take, until the call ends.
#[derive(Default)]
pub(crate) struct SocketFiles(pub Vec<SocketPlace>);

/// The files that sockets may take.
pub(crate) fn files() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(limit::SOCKETS_MAX))
}
