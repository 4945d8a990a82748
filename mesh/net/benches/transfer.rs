//! Measures a blob transfer between real nodes over emulated links, with concurrent calls and heartbeats.
//!
//! `cargo bench -p orbweave-net --bench transfer -- [MODE]`
//!
//! Without a mode, runs six high-latency links and fails if any stays below 60 % of its line rate.
//! `RTT_MS MBIT_PER_S LOSS_PPM` runs one link. `relayed` compares a direct and a relayed path on loopback.

use bytes::Bytes;
use orbweave_links::dice::Dice;
use orbweave_links::{Class, LinkLine, Member, Plan};
use orbweave_model::{Hash, MeshId, NodeId, Wall};
use orbweave_net::traversal::Options;
use orbweave_net::{
    BoxFuture, EmulatedLinks, Gate, IncomingStream, Net, NetConfig, NetEvent, PeerAddress, StreamKind,
};
use orbweave_trust::SecretKey;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BLOB_BYTES: usize = 100_000_000;
const UTILIZATION_MIN: f64 = 0.6;
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);
const CALL_PERIOD: Duration = Duration::from_millis(20);
const IDLE_CALLS: usize = 5;
const RELAYED_ROUNDS: usize = 3;
const LINK_DEADLINE: Duration = Duration::from_secs(30);
const PAYLOAD: [u8; 64] = [7; 64];

#[tokio::main]
async fn main() -> ExitCode {
    orbweave_net::install_crypto_provider();
    // `cargo bench` passes `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    let numbers: Result<Vec<u32>, _> = arguments.iter().map(|word| word.parse()).collect();
    let links = match numbers.as_deref() {
        Ok([]) => [(100, 100), (600, 20)]
            .into_iter()
            .flat_map(|(rtt_ms, mbit_per_s)| {
                [0, 1_000, 10_000].map(|loss_ppm| (rtt_ms, mbit_per_s, loss_ppm))
            })
            .collect(),
        Ok(&[rtt_ms, mbit_per_s, loss_ppm]) if mbit_per_s > 0 => vec![(rtt_ms, mbit_per_s, loss_ppm)],
        _ if arguments == ["relayed"] => {
            compare_direct_and_relayed().await;
            return ExitCode::SUCCESS;
        }
        _ => {
            eprintln!("usage: transfer [relayed | RTT_MS MBIT_PER_S LOSS_PPM]");
            return ExitCode::FAILURE;
        }
    };
    println!("   RTT        line    loss     time   share  idle call  call p50  call p99  heartbeat gap");
    let mut code = ExitCode::SUCCESS;
    for (rtt_ms, mbit_per_s, loss_ppm) in links {
        if measure_link(rtt_ms, mbit_per_s, loss_ppm).await < UTILIZATION_MIN {
            eprintln!("below {:.0} % of the line rate", 100.0 * UTILIZATION_MIN);
            code = ExitCode::FAILURE;
        }
    }
    code
}

/// Measures one link, prints its row, and returns the achieved fraction of the line rate.
async fn measure_link(rtt_ms: u32, mbit_per_s: u32, loss_ppm: u32) -> f64 {
    let default = LinkLine {
        class: Some(Class::Wan),
        delay_ms: Some((rtt_ms / 2).into()),
        jitter_ms: Some(0),
        bits_per_s: Some(u64::from(mbit_per_s) * 1_000_000),
        loss_ppm: Some(loss_ppm),
        ..LinkLine::default()
    };
    let plan = Plan { default, ..Plan::default() };
    let (fetcher, provider) = (Node::start(1, &plan).await, Node::start(2, &plan).await);
    fetcher.link(&provider).await;
    let hash = provider.net.add_blob(random_blob()).await.expect("a stored blob");
    let mut idle = Vec::new();
    for _ in 0..IDLE_CALLS {
        idle.push(time_call(fetcher.net.clone(), provider.net.id()).await);
    }

    // Heartbeats travel in the direction of the blob, and calls in both.
    let mut calls = Vec::new();
    let background_traffic = async {
        let (mut heartbeat_due, mut call_due) = (interval(HEARTBEAT_PERIOD), interval(CALL_PERIOD));
        loop {
            tokio::select! {
                _ = heartbeat_due.tick() => {
                    assert!(provider.net.send_datagram(fetcher.net.id(), Bytes::from_static(&PAYLOAD)));
                }
                _ = call_due.tick() => calls.push(tokio::spawn(time_call(fetcher.net.clone(), provider.net.id()))),
            }
        }
    };
    let time = tokio::select! {
        time = fetcher.fetch(hash, &provider) => time,
        () = background_traffic => unreachable!("the loop never ends"),
    };
    let mut heartbeats = std::mem::take(&mut *fetcher.heartbeats.lock().expect("no panic"));
    heartbeats.push(Instant::now());
    let gap = heartbeats.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(time);
    let mut calls = futures::future::try_join_all(calls).await.expect("completed calls");

    let share = throughput_mbit_per_s(time) / f64::from(mbit_per_s);
    println!(
        "{rtt_ms:3} ms  {mbit_per_s:3} Mbit/s  {:4.1} %  {:5.1} s  {:4.1} %  {:6} ms  {:5} ms  {:5} ms  {:10} ms",
        f64::from(loss_ppm) / 1e4,
        time.as_secs_f64(),
        100.0 * share,
        percentile(&mut idle, 50).as_millis(),
        percentile(&mut calls, 50).as_millis(),
        percentile(&mut calls, 99).as_millis(),
        gap.as_millis(),
    );
    fetcher.net.shutdown().await;
    provider.net.shutdown().await;
    share
}

async fn compare_direct_and_relayed() {
    let default = LinkLine {
        delay_ms: Some(0),
        jitter_ms: Some(0),
        bits_per_s: Some(100_000_000_000),
        loss_ppm: Some(0),
        ..LinkLine::default()
    };
    let closed =
        LinkLine { between: vec![node_name(1), node_name(3)], contacts: Some(Vec::new()), ..default.clone() };
    let plan = Plan { default, links: vec![closed], ..Plan::default() };
    let (mut direct, mut relayed) = (Vec::new(), Vec::new());
    for _ in 0..RELAYED_ROUNDS {
        let nodes = [Node::start(1, &plan).await, Node::start(2, &plan).await, Node::start(3, &plan).await];
        for (node, (n, other)) in nodes.iter().flat_map(|node| (1..).zip(&nodes).map(move |o| (node, o))) {
            if node.net.id() != other.net.id() {
                node.links.know(other.net.id(), Some(&node_name(n)), &other.address().addresses);
            }
        }
        let [a, b, c] = &nodes;
        a.link(b).await;
        c.link(b).await;
        a.link(c).await;
        let hash = c.net.add_blob(random_blob()).await.expect("a stored blob");
        direct.push(b.fetch(hash, c).await);
        relayed.push(a.fetch(hash, c).await);
        assert!(
            b.net.path_report().relayed_bytes >= BLOB_BYTES as u64,
            "the blob did not go through the relay"
        );
        for node in nodes {
            node.net.shutdown().await;
        }
    }
    let [direct, relayed] =
        [direct, relayed].map(|mut times| throughput_mbit_per_s(percentile(&mut times, 50)));
    println!("direct   {direct:6.0} Mbit/s");
    println!("relayed  {relayed:6.0} Mbit/s  {:.2}x", relayed / direct);
}

struct Node {
    net: Net,
    links: EmulatedLinks,
    /// The arrival time of each datagram.
    heartbeats: Arc<Mutex<Vec<Instant>>>,
    _dir: tempfile::TempDir,
}

impl Node {
    async fn start(n: u8, plan: &Plan) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let secret = SecretKey::from_bytes([n; 32]);
        let links =
            EmulatedLinks::new(Member { id: secret.node_id(), name: node_name(n) }, plan.clone(), Wall(0));
        let config = NetConfig {
            secret,
            mesh: MeshId([1; 32]),
            zone: "default".into(),
            listen: "127.0.0.1:0".parse().expect("an address"),
            mdns: false,
            gossip: false,
            blob_dir: dir.path().to_owned(),
            gate: Arc::new(EchoGate),
        };
        let mut options = Options::default();
        options.relay_bytes_per_s = Some(u64::MAX);
        options.emulated_links = Some(links.clone());
        let (net, mut events) = Net::start_with_options(config, options).await.expect("a network");
        let heartbeats = Arc::<Mutex<Vec<Instant>>>::default();
        let arrivals = Arc::clone(&heartbeats);
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if matches!(event, NetEvent::Datagram { .. }) {
                    arrivals.lock().expect("no panic").push(Instant::now());
                }
            }
        });
        Self { net, links, heartbeats, _dir: dir }
    }

    fn address(&self) -> PeerAddress {
        PeerAddress { node: self.net.id(), addresses: vec![self.net.local_address().expect("an address")] }
    }

    /// Dials until the link is up on both sides, because a handshake on a lossy link can time out.
    async fn link(&self, other: &Self) {
        let start = Instant::now();
        while !(self.net.is_up(other.net.id()) && other.net.is_up(self.net.id())) {
            assert!(start.elapsed() < LINK_DEADLINE, "no link within {LINK_DEADLINE:?}");
            self.net.dial(other.address());
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn fetch(&self, hash: Hash, provider: &Self) -> Duration {
        let start = Instant::now();
        self.net.fetch_blob(hash, BLOB_BYTES as u64, &[provider.net.id()]).await.expect("a fetched blob");
        start.elapsed()
    }
}

/// A gate that admits every node, serves every blob and echoes every call.
struct EchoGate;

impl Gate for EchoGate {
    fn hello(&self) -> Vec<u8> {
        Vec::new()
    }

    fn admit(&self, _: NodeId, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn join(&self, _: NodeId, _: &[u8]) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async { Err("the benchmark issues no tickets".into()) })
    }

    fn may_get(&self, _: NodeId, _: Hash) -> bool {
        true
    }

    fn take_stream(&self, mut stream: IncomingStream) -> Option<IncomingStream> {
        if stream.kind != StreamKind::Invoke {
            return Some(stream);
        }
        tokio::spawn(async move {
            let bytes = stream.recv.read_to_end(PAYLOAD.len()).await.expect("a request");
            stream.send.write_all(&bytes).await.expect("a written response");
        });
        None
    }
}

async fn time_call(net: Net, peer: NodeId) -> Duration {
    let start = Instant::now();
    let (mut send, mut recv) = net.open(peer, StreamKind::Invoke).await.expect("a stream");
    send.write_all(&PAYLOAD).await.expect("a written request");
    send.finish().expect("a finished request");
    assert_eq!(recv.read_to_end(PAYLOAD.len()).await.expect("a response"), PAYLOAD);
    start.elapsed()
}

fn node_name(n: u8) -> String {
    format!("node-{n}")
}

fn random_blob() -> Bytes {
    let mut dice = Dice::new(1);
    (0..BLOB_BYTES / 8).flat_map(|_| dice.roll().to_le_bytes()).collect()
}

fn throughput_mbit_per_s(time: Duration) -> f64 {
    BLOB_BYTES as f64 * 8e-6 / time.as_secs_f64()
}

fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    times[(times.len() - 1) * percent / 100]
}
