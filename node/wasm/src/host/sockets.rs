//! Sockets. Runtimes of Python and C# import them whether or not a program uses them, so everybody can
//! make one. Where it may connect over TCP, the driver says ([`Network`]); UDP, listening and all other
//! addresses are denied, and only names that it may reach are looked up.
//!
//! Each takes an open file of the node's. Where the driver says that there are enough, or without one beyond
//! [`limit::SOCKETS_MAX`] of them over all guests, making one is denied too.
//!
//! [`Network`]: crate::Network

mod lookup;

use crate::instance::state::State;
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
pub(crate) fn link_with_limits(linker: &mut Linker<State>, concurrent: bool) -> Result<()> {
    linker.allow_shadowing(true);
    tcp_create_socket::add_to_linker::<_, WasiSockets>(linker, State::new_socket)?;
    udp_create_socket::add_to_linker::<_, WasiSockets>(linker, State::new_socket)?;
    if concurrent {
        // In WASI 0.3, the constructors share an interface with all other socket functions.
        let mut sockets = linker.instance("wasi:sockets/types@0.3.0")?;
        sockets.func_wrap("[static]tcp-socket.create", |mut store, (family,): (IpAddressFamily,)| {
            let created = HostTcpSocket::create(&mut store.data_mut().new_socket(), family);
            Ok((to_guest_result(store.data_mut(), created)?,))
        })?;
        sockets.func_wrap_async(
            "[static]udp-socket.create",
            |mut store, (family,): (IpAddressFamily,)| {
                Box::new(async move {
                    let created = HostUdpSocket::create(&mut store.data_mut().new_socket(), family).await;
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
    state: &mut State,
    created: std::result::Result<S, SocketError>,
) -> Result<std::result::Result<S, types::ErrorCode>> {
    match created {
        Ok(socket) => Ok(Ok(socket)),
        Err(error) => Ok(Err(state.sockets().convert_error_code(error)?)),
    }
}

impl State {
    /// Returns the context for creating a socket. Acquires a permit, or makes the context deny creation if
    /// none is available.
    pub(crate) fn new_socket(&mut self) -> WasiSocketsCtxView<'_> {
        let is_at_limit = self.socket_permits().0.len() >= limit::SOCKETS_PER_CALL_MAX;
        let service = self.service();
        let permit = match &service.providers.network {
            _ if is_at_limit => None,
            Some(network) => network.socket(),
            None => {
                let file = Arc::clone(&service.runtime.socket_permits).try_acquire_owned();
                file.ok().map(|file| Box::new(file) as SocketPlace)
            }
        };
        match permit {
            Some(permit) => self.socket_permits().0.push(permit),
            None => *self.ctx().ctx.sockets() = WasiSocketsCtx::default(),
        }
        self.sockets()
    }
}
