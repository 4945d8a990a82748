//! Fake in-process nodes, connected by pipes, that can fail, hang or drop connections.

use crate::body::{self, BodyError, IngressBody};
use crate::failure::CallFailure;
use crate::frame::{self, HEAD_BYTES_MAX, ResponseHead};
use crate::mesh::{Cancelled, LocalService, Mesh};
use crate::serving;
use crate::table::{HttpRoute, Replica, RouteEntry, RouteTable};
use crate::traffic::Traffic;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::StreamKind;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

/// The behavior of a fake node when it receives a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behavior {
    /// Responds after the given delay.
    Responds(Duration),
    /// Cannot be reached.
    Dead,
    /// Accepts the request and never responds.
    Frozen,
    /// Sends half of a response and then hangs.
    Stalls,
    /// Sends half of a response and then closes the stream.
    Disconnects,
    /// The guest traps before responding.
    Traps,
    /// The guest traps in the middle of the response body.
    TrapsInBody,
    /// The guest sends one chunk with the given content type and never ends the body.
    Streams(&'static str),
    /// Does not run the workload.
    Absent,
}

pub struct FakeMesh {
    behaviors: Mutex<BTreeMap<NodeId, Behavior>>,
    table: Mutex<Arc<RouteTable>>,
    /// Zone-specific route tables, which override the shared table for individual nodes.
    zone_tables: Mutex<BTreeMap<NodeId, Arc<RouteTable>>>,
    version: watch::Sender<u64>,
    hung_streams: Mutex<Vec<(DuplexStream, DuplexStream)>>,
    disconnects: Arc<AtomicUsize>,
    pub handled_by: Mutex<Vec<NodeId>>,
}

#[derive(Clone)]
pub struct FakeNode {
    id: NodeId,
    pub mesh: Arc<FakeMesh>,
    pub traffic: Arc<Traffic>,
}

pub struct FakeService {
    id: NodeId,
    behavior: Behavior,
    mesh: Arc<FakeMesh>,
}

pub const RESPONDS: Behavior = Behavior::Responds(Duration::from_millis(1));
pub const DEADLINE: Duration = Duration::from_secs(3);

pub fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

/// Creates a mesh in which the workload `hello` has replicas on nodes 1, 2, … with the given behaviors.
/// Returns node 0, which has no replica.
pub fn new_mesh(idempotent: bool, behaviors: &[Behavior]) -> FakeNode {
    let ids = (1_u8..).map(node);
    let mesh = Arc::new(FakeMesh {
        behaviors: Mutex::new(ids.zip(behaviors.iter().copied()).collect()),
        table: Mutex::default(),
        zone_tables: Mutex::default(),
        version: watch::Sender::new(0),
        hung_streams: Mutex::default(),
        disconnects: Arc::default(),
        handled_by: Mutex::default(),
    });
    let all: Vec<u8> = (1..=u8::try_from(behaviors.len()).unwrap()).collect();
    mesh.set_routes(idempotent, &all);
    FakeNode { id: node(0), mesh, traffic: Traffic::new(7, |_| ()) }
}

impl FakeMesh {
    /// Replaces the route table with one in which `nodes` run the workload.
    pub fn set_routes(&self, idempotent: bool, nodes: &[u8]) {
        *self.table.lock().unwrap() = table(idempotent, nodes, &[]);
        self.version.send_modify(|v| *v += 1);
    }

    /// Gives node `at` its own route table, with replicas on `nodes` and other zones reachable through
    /// `relays`.
    pub fn set_zone_routes(&self, at: u8, idempotent: bool, nodes: &[u8], relays: &[u8]) {
        self.zone_tables.lock().unwrap().insert(node(at), table(idempotent, nodes, relays));
        self.version.send_modify(|v| *v += 1);
    }

    /// Declares `nodes` down without changing the routes.
    pub fn declare_down(&self, nodes: &[u8]) {
        let mut table = self.table.lock().unwrap();
        *table = Arc::new(RouteTable::clone(&table).with_down(nodes.iter().map(|&n| node(n)).collect()));
        drop(table);
        self.version.send_modify(|v| *v += 1);
    }

    pub fn set_behavior(&self, n: u8, behavior: Behavior) {
        self.behaviors.lock().unwrap().insert(node(n), behavior);
    }

    /// Returns the number of requests that frozen or stalled nodes have accepted.
    pub fn hung_count(&self) -> usize {
        self.hung_streams.lock().unwrap().len()
    }

    /// Returns the number of requests whose stream was closed midway.
    pub fn disconnect_count(&self) -> usize {
        self.disconnects.load(Relaxed)
    }

    fn behavior(&self, id: NodeId) -> Behavior {
        self.behaviors.lock().unwrap().get(&id).copied().unwrap_or(Behavior::Absent)
    }
}

impl Mesh for FakeNode {
    type Send = DuplexStream;
    type Recv = DuplexStream;
    type Service = FakeService;

    fn id(&self) -> NodeId {
        self.id
    }

    fn routes(&self) -> Arc<RouteTable> {
        let own = self.mesh.zone_tables.lock().unwrap().get(&self.id).cloned();
        own.unwrap_or_else(|| self.mesh.table.lock().unwrap().clone())
    }

    fn route_changes(&self) -> watch::Receiver<u64> {
        self.mesh.version.subscribe()
    }

    fn local(&self, _: &WorkloadName) -> Option<FakeService> {
        let behavior = self.mesh.behavior(self.id);
        let service = FakeService { id: self.id, behavior, mesh: self.mesh.clone() };
        (behavior != Behavior::Absent).then_some(service)
    }

    async fn open(&self, peer: NodeId, kind: StreamKind) -> Result<(DuplexStream, DuplexStream), String> {
        let behavior = self.mesh.behavior(peer);
        if behavior == Behavior::Dead {
            return Err("no link".to_owned());
        }
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let (their_response, our_response) = tokio::io::duplex(64 * 1024);
        match behavior {
            Behavior::Stalls => drop(tokio::spawn(stall(theirs, their_response, self.mesh.clone()))),
            Behavior::Frozen => self.mesh.hung_streams.lock().unwrap().push((theirs, their_response)),
            Behavior::Disconnects => {
                drop(tokio::spawn(disconnect(theirs, their_response, self.mesh.disconnects.clone())))
            }
            _ => {
                let remote = Self { id: peer, mesh: self.mesh.clone(), traffic: Traffic::new(1, |_| ()) };
                drop(tokio::spawn(serve(remote, self.id, kind, their_response, theirs)));
            }
        }
        Ok((ours, our_response))
    }

    fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }
}

/// Serves a stream in a boxed future. A relay opens a stream while serving one, so the future's type would
/// otherwise be recursive.
fn serve(
    remote: FakeNode,
    peer: NodeId,
    kind: StreamKind,
    response: DuplexStream,
    request: DuplexStream,
) -> BoxFuture<'static, ()> {
    Box::pin(serving::serve_stream(remote, peer, kind, response, request))
}

fn table(idempotent: bool, nodes: &[u8], relays: &[u8]) -> Arc<RouteTable> {
    let http = HttpRoute { host: Some("hello.mesh".to_owned()), path: None, idempotent };
    let replicas = nodes.iter().map(|&n| Replica { node: node(n), slot: n.into(), rtt_us: 200 });
    Arc::new(RouteTable::new([RouteEntry {
        name: "hello".parse().unwrap(),
        http: Some(http),
        deadline: DEADLINE,
        replicas: replicas.collect(),
        beyond: relays.iter().copied().map(node).collect(),
    }]))
}

/// Returns a body that yields the chunk `first` followed by `rest`.
fn streaming_body(rest: impl Stream<Item = Result<Bytes, BodyError>> + Send + 'static) -> IngressBody {
    let first = stream::iter([Ok(Bytes::from_static(b"first"))]);
    StreamBody::new(first.chain(rest).map_ok(Frame::data)).boxed_unsync()
}

async fn stall(request: DuplexStream, mut response: DuplexStream, mesh: Arc<FakeMesh>) {
    send_partial_response(&mut response).await;
    mesh.hung_streams.lock().unwrap().push((request, response));
}

async fn disconnect(_request: DuplexStream, mut response: DuplexStream, count: Arc<AtomicUsize>) {
    send_partial_response(&mut response).await;
    count.fetch_add(1, Relaxed);
}

async fn send_partial_response(response: &mut DuplexStream) {
    let head = ResponseHead { status: Some(200), ..ResponseHead::default() };
    response.write_all(&frame::head_bytes(&head, HEAD_BYTES_MAX).unwrap()).await.unwrap();
    frame::write_chunk(response, b"half an ans").await.unwrap();
}

impl Cancelled for DuplexStream {
    async fn cancelled(&mut self) {
        std::future::pending().await
    }
}

impl LocalService for FakeService {
    async fn http(
        &self,
        request: Request<IngressBody>,
        _: Duration,
    ) -> Result<Response<IngressBody>, CallFailure> {
        self.mesh.handled_by.lock().unwrap().push(self.id);
        match self.behavior {
            Behavior::Responds(after) => tokio::time::sleep(after).await,
            Behavior::Traps => return Err(CallFailure::Trapped("unreachable code".to_owned())),
            Behavior::TrapsInBody => {
                let trapped = Err(CallFailure::Trapped("unreachable code".to_owned()).into());
                return Ok(Response::new(streaming_body(stream::iter([trapped]))));
            }
            Behavior::Streams(content_type) => {
                let echoed = Response::builder().header("content-type", content_type);
                return Ok(echoed.body(streaming_body(stream::pending())).unwrap());
            }
            _ => std::future::pending().await,
        }
        let request_line = format!("{} {} ", request.method(), request.uri());
        let body = request.into_body().collect().await.map_err(|e| CallFailure::Trapped(e.to_string()))?;
        let echoed = [request_line.as_bytes(), &body.to_bytes()].concat();
        let mut response = Response::new(body::full(echoed));
        response.headers_mut().insert("connection", http::HeaderValue::from_static("close"));
        response.headers_mut().insert("x-guest", http::HeaderValue::from_static("yes"));
        Ok(response)
    }

    async fn call(&self, function: &str, args: &str, _: Duration) -> Result<String, CallFailure> {
        match (self.behavior, function) {
            (Behavior::Traps, _) => Err(CallFailure::Trapped("unreachable code".to_owned())),
            (_, "echo") => Ok(args.to_owned()),
            _ => Err(CallFailure::BadRequest(format!("there is no function {function}"))),
        }
    }

    async fn call_encoded(&self, _: &str, args: &[u8], _: Duration) -> Result<Vec<u8>, CallFailure> {
        Ok(args.to_vec())
    }
}
