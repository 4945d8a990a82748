//! The public entry points of the ingress, which take a [`NodeHandle`].

use crate::driver::NodeHandle;
use crate::ingress;
use orbweave_ingress::listener::{self, Door};
use orbweave_ingress::mesh::Mesh;
use orbweave_ingress::{CallFailure, RouteTable, Traffic, serving};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::{RecvStream, SendStream, StreamKind};
use orbweave_wasm::Service;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub use crate::ingress::Front;

/// Serves HTTP on a listener until `shutdown` completes, then lets in-flight requests finish.
pub async fn serve(handle: NodeHandle, listener: TcpListener, shutdown: impl Future<Output = ()> + Send) {
    listener::serve(handle, listener, Door::default(), shutdown).await;
}

/// Serves all ingress ports until the node stops, then lets in-flight requests finish.
pub async fn serve_front(handle: NodeHandle, front: Front) {
    ingress::serve_front(handle.ingress().clone(), front, None).await;
}

/// Serves a stream of kind `Http` or `Invoke` that a peer opened.
pub async fn serve_stream(
    handle: NodeHandle,
    peer: NodeId,
    kind: StreamKind,
    send: SendStream,
    recv: RecvStream,
) {
    serving::serve_stream(handle, peer, kind, send, recv).await;
}

/// Calls an exported function of a workload on the live replica that the load balancer selects. The arguments
/// and the result are in WAVE, the text format for component values.
pub async fn call(
    handle: &NodeHandle,
    workload: &WorkloadName,
    function: &str,
    wave_args: &str,
    deadline: Duration,
) -> Result<(String, NodeId), CallFailure> {
    ingress::call(handle.ingress(), workload, function, wave_args, deadline).await
}

/// Calls an exported function with binary-encoded values, as sent by a component that imports the function.
pub async fn call_encoded(
    handle: &NodeHandle,
    workload: &WorkloadName,
    function: &str,
    params: Vec<u8>,
    deadline: Duration,
) -> Result<Vec<u8>, CallFailure> {
    ingress::call_encoded(handle.ingress(), workload, function, params, deadline).await
}

impl Mesh for NodeHandle {
    type Send = SendStream;
    type Recv = RecvStream;
    type Service = Service;

    fn id(&self) -> NodeId {
        NodeHandle::id(self)
    }

    fn routes(&self) -> Arc<RouteTable> {
        NodeHandle::routes(self)
    }

    fn route_changes(&self) -> watch::Receiver<u64> {
        NodeHandle::route_changes(self)
    }

    fn local(&self, workload: &WorkloadName) -> Option<Service> {
        self.local_service(workload)
    }

    async fn open(&self, peer: NodeId, kind: StreamKind) -> Result<(SendStream, RecvStream), String> {
        self.ingress().open(peer, kind).await
    }

    fn traffic(&self) -> &Arc<Traffic> {
        NodeHandle::traffic(self)
    }
}
