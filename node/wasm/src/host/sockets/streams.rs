//! Makes the streams of a WASI 0.3 TCP socket hold its permit, because they keep the file descriptor open after
//! the socket has been dropped.

use crate::instance::state::InstanceState;
use crate::providers::network::SocketPlace;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::oneshot;
use wasmtime::component::{Access, FutureConsumer, FutureReader, Linker, Resource, Source, StreamReader};
use wasmtime::{AsContextMut, Result, StoreContextMut};
use wasmtime_wasi::p3::bindings::sockets::types::{ErrorCode, HostTcpSocketWithStore};
use wasmtime_wasi::sockets::{TcpSocket, WasiSockets, WasiSocketsView};

/// The result of a stream, which is available once the stream has released the file descriptor.
type StreamEnd = std::result::Result<(), ErrorCode>;

/// Overrides the already linked functions that create streams.
pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    let mut sockets = linker.instance("wasi:sockets/types@0.3.0")?;
    sockets.func_wrap(
        "[method]tcp-socket.send",
        |mut store, (socket, data): (Resource<TcpSocket>, StreamReader<u8>)| {
            let permit = store.data_mut().socket_permits().find(socket.rep());
            let access = Access::<_, WasiSockets>::new(store.as_context_mut(), InstanceState::sockets);
            let end = <WasiSockets as HostTcpSocketWithStore<InstanceState>>::send(access, socket, data)?;
            Ok((hold_until_end(store, permit, end)?,))
        },
    )?;
    sockets.func_wrap("[method]tcp-socket.receive", |mut store, (socket,): (Resource<TcpSocket>,)| {
        let permit = store.data_mut().socket_permits().find(socket.rep());
        let access = Access::<_, WasiSockets>::new(store.as_context_mut(), InstanceState::sockets);
        let (data, end) = <WasiSockets as HostTcpSocketWithStore<InstanceState>>::receive(access, socket)?;
        Ok(((data, hold_until_end(store, permit, end)?),))
    })
}

/// Holds `permit` until `end` resolves. Returns a future with the same result, which the guest may drop.
fn hold_until_end(
    mut store: StoreContextMut<'_, InstanceState>,
    permit: Option<Arc<SocketPlace>>,
    end: FutureReader<StreamEnd>,
) -> Result<FutureReader<StreamEnd>> {
    let (sender, receiver) = oneshot::channel();
    end.pipe(&mut store, PermitHolder { permit, sender: Some(sender) })?;
    FutureReader::new(&mut store, receiver)
}

struct PermitHolder {
    permit: Option<Arc<SocketPlace>>,
    sender: Option<oneshot::Sender<StreamEnd>>,
}

impl FutureConsumer<InstanceState> for PermitHolder {
    type Item = StreamEnd;

    fn poll_consume(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        store: StoreContextMut<'_, InstanceState>,
        mut source: Source<'_, StreamEnd>,
        _finish: bool,
    ) -> Poll<Result<()>> {
        let mut end: Option<StreamEnd> = None;
        source.read(store, &mut end)?;
        if let Some(end) = end
            && let Some(sender) = self.sender.take()
        {
            drop(self.permit.take());
            // The guest may have dropped its future.
            let _ = sender.send(end);
        }
        Poll::Ready(Ok(()))
    }
}
