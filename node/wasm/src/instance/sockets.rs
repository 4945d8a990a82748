//! The address check and the socket limits of an instance.

use crate::limit;
use crate::providers::network::{Network, SocketPlace};
use crate::stdio::log::ServiceLog;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;
use wasmtime_wasi::WasiCtx;
use wasmtime_wasi::sockets::{SocketAddrUse, WasiSocketsCtx};

/// Returns the context in which to create one socket. The socket may connect to permitted TCP addresses, and
/// is denied all other use. It keeps a copy of the context's address check, and thereby holds `permit` until it
/// is dropped.
pub(crate) fn context_for_socket(
    permit: Arc<SocketPlace>,
    network: Option<Arc<dyn Network>>,
    logs: Arc<ServiceLog>,
) -> WasiSocketsCtx {
    let mut wasi = WasiCtx::builder();
    wasi.allow_tcp(true).allow_udp(true).socket_addr_check(move |address, usage| {
        let _permit = &permit;
        let is_allowed = network.as_ref().is_some_and(|network| match usage {
            SocketAddrUse::TcpConnect => network.may_connect(address),
            // The implicit bind before a connect.
            SocketAddrUse::TcpBind => address.ip().is_unspecified() && address.port() == 0,
            _ => false,
        });
        if !is_allowed && network.is_some() {
            logs.log_host_message(format!(
                "{usage:?} to {address} was denied: a workload may connect only over TCP, only to the \
                 hosts in `uses.tcp` of its manifest, and to private addresses only if the node allows it"
            ));
        }
        Box::pin(std::future::ready(is_allowed))
    });
    wasi.build().sockets().clone()
}

/// The permits of an instance's sockets, each with the socket's handle, oldest first.
#[derive(Default)]
pub(crate) struct SocketPermits(pub Vec<(u32, Weak<SocketPlace>)>);

impl SocketPermits {
    /// Returns the number of sockets that are still open.
    pub(crate) fn count_open(&mut self) -> usize {
        self.0.retain(|(_, permit)| permit.strong_count() > 0);
        self.0.len()
    }

    /// Returns the permit of the socket that has `handle` now. Older sockets may have had the same handle.
    pub(crate) fn find(&self, handle: u32) -> Option<Arc<SocketPlace>> {
        self.0.iter().rfind(|(known, _)| *known == handle)?.1.upgrade()
    }
}

/// Creates the semaphore that limits the total number of guest sockets.
pub(crate) fn new_socket_semaphore() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(limit::SOCKETS_MAX))
}
