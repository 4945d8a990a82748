//! Limits guests' use of `wasi:sockets`. Every guest may create sockets, because the Python and C# runtimes
//! import the interfaces whether or not a program uses them. The [`Network`] provider decides which TCP
//! addresses a guest may connect to. UDP, listening and all other addresses are denied, and only permitted
//! host names are resolved.
//!
//! Each socket uses one of the node's file descriptors. Creating a socket is denied if the provider has no
//! permit left or, without a provider, if all guests together already have [`limit::SOCKETS_MAX`] sockets.
//!
//! [`Network`]: crate::Network

mod lookup;

use crate::instance::leftovers::Leftover;
use crate::instance::state::InstanceState;
use crate::limit;
use crate::providers::network::SocketPlace;
use std::sync::Arc;
use wasmtime::Result;
use wasmtime::component::Linker;
use wasmtime_wasi::WasiView;
use wasmtime_wasi::p2::bindings::sockets::{tcp_create_socket, udp_create_socket};
use wasmtime_wasi::p3::bindings::sockets::types::{
    self, Host, HostTcpSocket, HostUdpSocket, IpAddressFamily,
};
use wasmtime_wasi::p3::sockets::SocketError;
use wasmtime_wasi::sockets::{WasiSockets, WasiSocketsCtx, WasiSocketsCtxView, WasiSocketsView};

/// Overrides the already linked socket functions, so that each new socket counts against the limits.
pub(crate) fn link_socket_functions_with_limits(
    linker: &mut Linker<InstanceState>,
    concurrent: bool,
) -> Result<()> {
    linker.allow_shadowing(true);
    // In WASI 0.3, a stream keeps the file descriptor open after its socket has been dropped.
    let context: fn(&mut InstanceState) -> WasiSocketsCtxView<'_> = if concurrent {
        InstanceState::context_for_new_socket
    } else {
        InstanceState::context_after_releasing_closed_sockets
    };
    tcp_create_socket::add_to_linker::<_, WasiSockets>(linker, context)?;
    udp_create_socket::add_to_linker::<_, WasiSockets>(linker, context)?;
    if concurrent {
        // In WASI 0.3, the constructors share an interface with all other socket functions.
        let mut sockets = linker.instance("wasi:sockets/types@0.3.0")?;
        sockets.func_wrap("[static]tcp-socket.create", |mut store, (family,): (IpAddressFamily,)| {
            let created = HostTcpSocket::create(&mut store.data_mut().context_for_new_socket(), family);
            Ok((to_guest_result(store.data_mut(), created)?,))
        })?;
        sockets.func_wrap_async(
            "[static]udp-socket.create",
            |mut store, (family,): (IpAddressFamily,)| {
                Box::new(async move {
                    let created =
                        HostUdpSocket::create(&mut store.data_mut().context_for_new_socket(), family).await;
                    Ok((to_guest_result(store.data_mut(), created)?,))
                })
            },
        )?;
    }
    lookup::add_to_linker(linker, concurrent)?;
    linker.allow_shadowing(false);
    Ok(())
}

/// Converts the result of creating a socket into the result for the guest: a socket or an error code.
fn to_guest_result<S>(
    state: &mut InstanceState,
    created: std::result::Result<S, SocketError>,
) -> Result<std::result::Result<S, types::ErrorCode>> {
    match created {
        Ok(socket) => Ok(Ok(socket)),
        Err(error) => Ok(Err(state.sockets().convert_error_code(error)?)),
    }
}

impl InstanceState {
    /// Like [`Self::context_for_new_socket`], but first releases the permits of dropped WASI 0.2 sockets.
    fn context_after_releasing_closed_sockets(&mut self) -> WasiSocketsCtxView<'_> {
        use wasmtime_wasi::p2::{TcpSocket, UdpSocket};
        let resources = self.resource_table().iter_mut();
        let open =
            resources.filter(|resource| resource.is::<TcpSocket>() || resource.is::<UdpSocket>()).count();
        self.socket_permits().0.truncate(open);
        self.context_for_new_socket()
    }

    /// Acquires a permit for a new socket, and returns the WASI context in which to create the socket. If no
    /// permit is available, the returned context denies socket creation.
    pub(crate) fn context_for_new_socket(&mut self) -> WasiSocketsCtxView<'_> {
        let is_at_limit = self.socket_permits().0.len() >= limit::SOCKETS_PER_CALL_MAX;
        let service = self.service();
        let permit = match &service.providers.network {
            _ if is_at_limit => None,
            Some(network) => network.socket(),
            None => {
                let file = Arc::clone(&service.runtime_resources.socket_permits).try_acquire_owned();
                file.ok().map(|file| Box::new(file) as SocketPlace)
            }
        };
        match permit {
            Some(permit) => self.socket_permits().0.push(permit),
            None => {
                *self.ctx().ctx.sockets() = WasiSocketsCtx::default();
                self.prevent_reuse(Leftover::Socket);
            }
        }
        self.sockets()
    }
}
