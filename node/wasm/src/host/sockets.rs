//! Limits guests' use of `wasi:sockets`. Every guest may create sockets, because the Python and C# runtimes
//! import the interfaces whether or not a program uses them. The [`Network`] provider decides which
//! addresses a guest may reach, and on which ports it may listen. Only permitted host names are resolved.
//!
//! Each socket uses one of the node's file descriptors. Creating a socket is denied if the provider has no
//! permit left or, without a provider, if all guests together already have [`limit::SOCKETS_MAX`] sockets.
//! An accepted connection needs a permit too, and is reset if there is none. A permit is released when its
//! socket is closed.
//!
//! [`Network`]: crate::Network

mod lookup;
mod streams;

use crate::instance::sockets::SocketCheck;
use crate::instance::state::InstanceState;
use crate::limit;
use crate::providers::network::SocketPlace;
use std::sync::Arc;
use wasmtime::Result;
use wasmtime::component::{Linker, Resource, ResourceType};
use wasmtime_wasi::p2;
use wasmtime_wasi::p2::bindings::sockets::{network, tcp_create_socket, udp_create_socket};
use wasmtime_wasi::p3::bindings::sockets::types::{self, HostTcpSocket, HostUdpSocket};
use wasmtime_wasi::sockets::{TcpSocket, WasiSocketsCtx, WasiSocketsCtxView, WasiSocketsView};

/// Overrides the already linked socket functions, so that each new socket counts against the limits.
pub(crate) fn link_socket_functions_with_limits(
    linker: &mut Linker<InstanceState>,
    concurrent: bool,
) -> Result<()> {
    linker.allow_shadowing(true);
    link_wasi_0_2_constructors(linker)?;
    link_tcp_destructor::<p2::TcpSocket>(linker, "wasi:sockets/tcp@0.2.12")?;
    if concurrent {
        link_tcp_destructor::<TcpSocket>(linker, "wasi:sockets/types@0.3.0")?;
        link_wasi_0_3_constructors(linker)?;
        streams::add_to_linker(linker)?;
    }
    lookup::add_to_linker(linker, concurrent)?;
    linker.allow_shadowing(false);
    Ok(())
}

fn link_wasi_0_2_constructors(linker: &mut Linker<InstanceState>) -> Result<()> {
    let mut tcp = linker.instance("wasi:sockets/tcp-create-socket@0.2.12")?;
    tcp.func_wrap("create-tcp-socket", |mut store, (family,): (network::IpAddressFamily,)| {
        let mut new = NewSocket::acquire_permit(store.data_mut());
        let created = tcp_create_socket::Host::create_tcp_socket(&mut new.view(), family);
        Ok((
            new.finish(created, Protocol::Tcp, |view, error| network::Host::convert_error_code(view, error))?,
        ))
    })?;
    let mut udp = linker.instance("wasi:sockets/udp-create-socket@0.2.12")?;
    udp.func_wrap_async("create-udp-socket", |mut store, (family,): (network::IpAddressFamily,)| {
        Box::new(async move {
            let mut new = NewSocket::acquire_permit(store.data_mut());
            let created = udp_create_socket::Host::create_udp_socket(&mut new.view(), family).await;
            Ok((new.finish(created, Protocol::Udp, |view, error| {
                network::Host::convert_error_code(view, error)
            })?,))
        })
    })
}

fn link_wasi_0_3_constructors(linker: &mut Linker<InstanceState>) -> Result<()> {
    let mut sockets = linker.instance("wasi:sockets/types@0.3.0")?;
    sockets.func_wrap("[static]tcp-socket.create", |mut store, (family,): (types::IpAddressFamily,)| {
        let mut new = NewSocket::acquire_permit(store.data_mut());
        let created = HostTcpSocket::create(&mut new.view(), family);
        Ok((new.finish(created, Protocol::Tcp, |view, error| types::Host::convert_error_code(view, error))?,))
    })?;
    sockets.func_wrap_async("[static]udp-socket.create", |mut store, (family,): (types::IpAddressFamily,)| {
        Box::new(async move {
            let mut new = NewSocket::acquire_permit(store.data_mut());
            let created = HostUdpSocket::create(&mut new.view(), family).await;
            Ok((new.finish(created, Protocol::Udp, |view, error| {
                types::Host::convert_error_code(view, error)
            })?,))
        })
    })
}

/// Makes dropping a TCP socket release its permit.
fn link_tcp_destructor<S: 'static>(linker: &mut Linker<InstanceState>, interface: &str) -> Result<()> {
    linker.instance(interface)?.resource("tcp-socket", ResourceType::host::<S>(), |mut store, handle| {
        let state = store.data_mut();
        let _permit = state.socket_permits().remove(handle);
        state.resource_table().delete(Resource::<S>::new_own(handle))?;
        Ok(())
    })
}

#[derive(PartialEq)]
enum Protocol {
    Tcp,
    Udp,
}

/// A socket that is being created. It has its own WASI context, which denies the creation if no permit was
/// available.
struct NewSocket<'a> {
    state: &'a mut InstanceState,
    context: WasiSocketsCtx,
    permit: Option<Arc<SocketPlace>>,
}

impl<'a> NewSocket<'a> {
    fn acquire_permit(state: &'a mut InstanceState) -> Self {
        let is_at_limit = state.socket_permits().count_open() >= limit::SOCKETS_PER_CALL_MAX;
        let accepted = state.socket_permits().accepted();
        let service = state.service();
        let permit = match &service.providers.network {
            _ if is_at_limit => None,
            Some(network) => network.socket(),
            None => {
                let file = Arc::clone(&service.runtime_resources.socket_permits).try_acquire_owned();
                file.ok().map(|file| Box::new(file) as SocketPlace)
            }
        };
        let permit = permit.map(Arc::new);
        let context = permit.clone().map_or_else(WasiSocketsCtx::default, |permit| {
            let (network, logs) = (service.providers.network.clone(), Arc::clone(&service.logs));
            SocketCheck { network, logs, accepted }.into_context(permit)
        });
        Self { state, context, permit }
    }

    fn view(&mut self) -> WasiSocketsCtxView<'_> {
        WasiSocketsCtxView { ctx: &mut self.context, table: self.state.resource_table() }
    }

    /// Records the socket's permit, and returns the result for the guest: the socket or an error code.
    fn finish<S: 'static, E, C>(
        self,
        created: std::result::Result<Resource<S>, E>,
        protocol: Protocol,
        to_error_code: impl FnOnce(&mut WasiSocketsCtxView<'_>, E) -> Result<C>,
    ) -> Result<std::result::Result<Resource<S>, C>> {
        match created {
            Ok(socket) => {
                if let Some(permit) = self.permit {
                    self.state
                        .socket_permits()
                        .add(permit, (protocol == Protocol::Tcp).then(|| socket.rep()));
                }
                Ok(Ok(socket))
            }
            Err(error) => Ok(Err(to_error_code(&mut self.state.sockets(), error)?)),
        }
    }
}
