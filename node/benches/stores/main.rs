//! Compares the `mesh` store with etcd. Each runs in turn on three nodes on loopback, with disk syncs and TLS
//! between members. 64 external clients write and read 10,000 keys with 256-byte values, through an HTTP
//! service for Orbweave and over gRPC for etcd. Then all clients write a single key.
//!
//! Run manually with `cargo bench -p orbweave --bench stores [-- SECONDS]`. Requires `etcd`, from Debian's
//! etcd-server package.

mod etcd;
#[allow(dead_code, reason = "likewise")]
#[path = "../support/process.rs"]
mod process;
#[allow(dead_code, unused_imports, reason = "this benchmark uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use support::{Mesh, Node, manifest, secs, wait_for};
use tokio::net::TcpStream;

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLIENTS: usize = 64;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
const HOST: &str = "keep.mesh";

/// The access pattern of the clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessPattern {
    /// Writes each key once, without a time limit.
    Fill,
    /// Writes all keys repeatedly.
    Put,
    /// Reads all keys repeatedly.
    Get,
    /// All clients write the same key.
    PutOne,
}

/// One client's connection to a store.
pub trait Client: Send + Sized + 'static {
    /// Connects to the server at `to`.
    fn connect(to: SocketAddr) -> impl Future<Output = Self> + Send;
    /// Writes `value` to `key`, or reads `key` if `value` is `None`. Panics on failure.
    fn put_or_get(&mut self, key: String, value: Option<Vec<u8>>) -> impl Future<Output = ()> + Send;
}

struct Service(SendRequest<Full<Bytes>>);

impl Client for Service {
    async fn connect(to: SocketAddr) -> Self {
        let stream = TcpStream::connect(to).await.expect("the ingress accepts connections");
        stream.set_nodelay(true).expect("a socket");
        let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        Self(sender)
    }

    async fn put_or_get(&mut self, key: String, value: Option<Vec<u8>>) {
        let (status, body) = self.send(key, value).await;
        assert!(status.is_success(), "{status}: {}", String::from_utf8_lossy(&body));
    }
}

impl Service {
    async fn send(&mut self, key: String, value: Option<Vec<u8>>) -> (StatusCode, Bytes) {
        let method = if value.is_some() { Method::PUT } else { Method::GET };
        let request = Request::builder().method(method).uri(format!("/{key}")).header("host", HOST);
        let request = request.body(Full::from(value.unwrap_or_default())).expect("a request");
        self.0.ready().await.expect("an open connection");
        let response = self.0.send_request(request).await.expect("a response");
        let status = response.status();
        (status, response.into_body().collect().await.expect("a complete response").to_bytes())
    }
}

/// Throughput and latency of all clients during one measurement.
struct Measurement {
    per_second: f64,
    median: Duration,
    p99: Duration,
}

async fn run<C: Client>(to: &[SocketAddr], work: AccessPattern, time: Duration) -> Measurement {
    let next = Arc::new(AtomicU64::new(0));
    let mut clients = Vec::new();
    for i in 0..CLIENTS {
        let (to, next) = (to[i % to.len()], Arc::clone(&next));
        clients.push(tokio::spawn(async move {
            let mut client = C::connect(to).await;
            let (end, mut latencies) = (Instant::now() + time, Vec::new());
            loop {
                let count = next.fetch_add(1, Relaxed);
                if if work == AccessPattern::Fill { count >= KEYS } else { Instant::now() >= end } {
                    break;
                }
                // Visit every key once before repeating any, in a scattered order that defeats disk locality.
                let number = count.wrapping_mul(7_919) % KEYS;
                let key =
                    if work == AccessPattern::PutOne { "one".to_owned() } else { format!("key-{number}") };
                let started = Instant::now();
                client.put_or_get(key, (work != AccessPattern::Get).then(|| vec![b'x'; VALUE_BYTES])).await;
                latencies.push(started.elapsed());
            }
            latencies
        }));
    }
    let mut latencies = Vec::new();
    for client in clients {
        latencies.extend(client.await.expect("all requests of the client succeed"));
    }
    latencies.sort_unstable();
    let quantile = |part: f64| latencies[((latencies.len() - 1) as f64 * part) as usize];
    Measurement {
        per_second: latencies.len() as f64 / time.as_secs_f64(),
        median: quantile(0.5),
        p99: quantile(0.99),
    }
}

/// Fills the store, and returns the requests per second for `Put`, `Get` and `PutOne`.
async fn measure<C: Client>(name: &str, (to, pids): (&[SocketAddr], &[u32]), time: Duration) -> [f64; 3] {
    run::<C>(to, AccessPattern::Fill, time).await;
    let mut rates = [0.0; 3];
    for (rate, work) in rates.iter_mut().zip([AccessPattern::Put, AccessPattern::Get, AccessPattern::PutOne])
    {
        let written = || pids.iter().map(|pid| process::written_bytes(*pid)).sum::<u64>();
        let before = written();
        let Measurement { per_second, median, p99 } = run::<C>(to, work, time).await;
        let bytes = (written() - before) as f64 / (per_second * time.as_secs_f64()) / pids.len() as f64;
        println!(
            "{name:8} {work:?}: {per_second:8.0}/s, median {median:?}, p99 {p99:?}, {bytes:.0} bytes written per request and node"
        );
        *rate = per_second;
    }
    rates
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
    let time = secs(args.next().map_or(10, |text| text.parse().expect("seconds")));
    let etcd_rates = {
        let cluster = etcd::Cluster::start().await;
        measure::<etcd::Grpc>("etcd", (&cluster.clients, &cluster.pids()), time).await
    };
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = format!(
        "replicas: 3\nlimits: {{ concurrency: 64 }}\nuses: {{ keyvalue: {{ default: mesh }} }}\nroute: {{ host: {HOST} }}\n"
    );
    mesh.nodes[0].deploy(&manifest("keep", "keep-value", &spec)).await;
    mesh.wait_for_replicas("keep", 3, &mesh.ids().await, secs(60)).await;
    let to: Vec<SocketAddr> = mesh.nodes.iter().map(Node::ingress).collect();
    for node in &to {
        let mut client = Service::connect(*node).await;
        wait_for("a first write", secs(60), async || {
            client.send("ready".to_owned(), Some(vec![1])).await.0.is_success().then_some(())
        })
        .await;
    }
    let pids: Vec<u32> = mesh.nodes.iter().map(Node::pid).collect();
    let orbweave_rates = measure::<Service>("orbweave", (&to, &pids), time).await;
    for (work, (orbweave_rates, etcd_rates)) in
        ["put", "get", "put to one key"].iter().zip(orbweave_rates.iter().zip(etcd_rates))
    {
        println!("{work}: {:.2} times etcd", orbweave_rates / etcd_rates);
    }
}
