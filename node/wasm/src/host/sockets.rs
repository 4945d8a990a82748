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

/// Counts the sockets that are made through interfaces that were linked before.
pub(crate) fn count(linker: &mut Linker<State>, concurrent: bool) -> Result<()> {
    linker.allow_shadowing(true);
    tcp_create_socket::add_to_linker::<_, WasiSockets>(linker, State::new_socket)?;
    udp_create_socket::add_to_linker::<_, WasiSockets>(linker, State::new_socket)?;
    if concurrent {
        // In 0.3 the functions that make sockets stand among all others.
        let mut sockets = linker.instance("wasi:sockets/types@0.3.0")?;
        sockets.func_wrap("[static]tcp-socket.create", |mut store, (family,): (IpAddressFamily,)| {
            let made = HostTcpSocket::create(&mut store.data_mut().new_socket(), family);
            Ok((told(store.data_mut(), made)?,))
        })?;
        sockets.func_wrap_async(
            "[static]udp-socket.create",
            |mut store, (family,): (IpAddressFamily,)| {
                Box::new(async move {
                    let made = HostUdpSocket::create(&mut store.data_mut().new_socket(), family).await;
                    Ok((told(store.data_mut(), made)?,))
                })
            },
        )?;
    }
    lookup::add_to_linker(linker, concurrent)?;
    linker.allow_shadowing(false);
    Ok(())
}

/// What the guest is told: a socket or an error of the interface.
fn told<S>(
    state: &mut State,
    made: std::result::Result<S, SocketError>,
) -> Result<std::result::Result<S, types::ErrorCode>> {
    match made {
        Ok(socket) => Ok(Ok(socket)),
        Err(error) => Ok(Err(state.sockets().convert_error_code(error)?)),
    }
}

impl State {
    /// Sockets for somebody who is about to make one.
    pub(crate) fn new_socket(&mut self) -> WasiSocketsCtxView<'_> {
        let has_enough = self.socket_files().0.len() >= limit::SOCKETS_PER_CALL_MAX;
        let service = self.service();
        let place = match &service.providers.network {
            _ if has_enough => None,
            Some(network) => network.socket(),
            None => {
                let file = Arc::clone(&service.runtime.sockets).try_acquire_owned();
                file.ok().map(|file| Box::new(file) as SocketPlace)
            }
        };
        match place {
            Some(place) => self.socket_files().0.push(place),
            None => *self.ctx().ctx.sockets() = WasiSocketsCtx::default(),
        }
        self.sockets()
    }
}
