//! Tests durability: a node that is killed while writing records still has every acknowledged record after a
//! restart.

use crate::support::{Keys, Mesh, Node, SeededRng, acquire_permit, component_bytes, now_ms, secs, wait_for};
use orbweave_core::workload::WorkloadSpec;
use orbweave_model::{Hlc, Wall};
use orbweave_node::api::types::WorkloadView;
use orbweave_node::api::{Client, ClientError};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const KILLS: u64 = 100;
/// Workload names that each have one writer, which submits records sequentially.
const SEQUENTIAL_NAMES: [&str; 2] = ["calm-one", "calm-two"];
/// Workload name for which two records are submitted concurrently, the newer one first.
const CONCURRENT_NAME: &str = "hasty";
/// Maximum time for which a node writes before it is killed.
const KILL_DELAY_MS_MAX: u64 = 120;

/// Highest sent and acknowledged generation of each workload, tracked outside the node.
#[derive(Default)]
struct Ledger {
    sent: BTreeMap<String, u64>,
    acknowledged: BTreeMap<String, u64>,
    count: u64,
}

struct Writer {
    client: Client,
    keys: Keys,
    release: Vec<u8>,
    since_ms: u64,
    ledger: Mutex<Ledger>,
}

impl Writer {
    async fn new(node: &Node) -> Arc<Self> {
        let keys = Keys::load(node).await;
        node.upload(&component_bytes("hello-http")).await.unwrap();
        Arc::new(Self {
            client: node.client.clone(),
            release: keys.release("written", "hello-http"),
            keys,
            since_ms: now_ms(),
            ledger: Mutex::default(),
        })
    }

    /// Writes records for `names`, kills the node after a random delay, restarts it, and checks that no
    /// acknowledged record is lost.
    async fn write_and_kill(self: &Arc<Self>, node: &mut Node, names: &[&'static str], rng: &mut SeededRng) {
        let tasks: Vec<_> =
            names.iter().map(|&name| tokio::spawn(self.clone().write_until_killed(name))).collect();
        tokio::time::sleep(Duration::from_millis(rng.below(KILL_DELAY_MS_MAX))).await;
        node.kill();
        for task in tasks {
            task.await.unwrap();
        }
        node.up().await;
        let views: Vec<WorkloadView> = node.get("/v1/workloads").await;
        let ledger = self.ledger.lock().unwrap();
        for (name, acknowledged) in &ledger.acknowledged {
            let found = views.iter().find(|w| w.name.as_str() == name).map_or(0, |w| w.generation);
            assert!(
                (*acknowledged..=ledger.sent[name]).contains(&found),
                "{name} was acknowledged up to {acknowledged}, and {found} is there"
            );
        }
    }

    /// Returns a deletion or a deployment that no node can run, so that the record starts no replica.
    fn record(&self, name: &str, generation: u64) -> Vec<u8> {
        let spec = if generation.is_multiple_of(3) {
            WorkloadSpec::deletion(generation)
        } else {
            let requires = "nowhere=true".parse().unwrap();
            WorkloadSpec { requires, ..self.keys.spec(generation, self.release.clone()) }
        };
        let hlc = Hlc { wall: Wall(self.since_ms), count: u32::try_from(generation).unwrap() };
        self.keys.record_at(name, &spec, hlc)
    }

    fn next_generation(&self, name: &str) -> u64 {
        let mut ledger = self.ledger.lock().unwrap();
        let sent = ledger.sent.entry(name.to_owned()).or_default();
        *sent += 1;
        *sent
    }

    /// Submits one record. Returns `false` if the node is unreachable.
    async fn write(&self, name: &str, generation: u64) -> bool {
        match self.client.post_bytes("/v1/records", self.record(name, generation).into()).await {
            Ok(_) => {
                let mut ledger = self.ledger.lock().unwrap();
                ledger.count += 1;
                let highest = ledger.acknowledged.entry(name.to_owned()).or_default();
                *highest = generation.max(*highest);
                true
            }
            Err(ClientError::Refused(refused)) => {
                let superseded = name == CONCURRENT_NAME && refused.error.contains("newer specification");
                assert!(superseded, "{name}, generation {generation}: {refused}");
                true
            }
            Err(_) => false,
        }
    }

    async fn write_until_killed(self: Arc<Self>, name: &'static str) {
        loop {
            let earlier = self.next_generation(name);
            let alive = if name == CONCURRENT_NAME {
                let later = self.next_generation(name);
                let (one, two) = tokio::join!(self.write(name, later), self.write(name, earlier));
                one && two
            } else {
                self.write(name, earlier).await
            };
            if !alive {
                return;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_killed_a_hundred_times_has_every_record_that_it_acknowledged() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mut mesh.nodes[0];
    let writer = Writer::new(node).await;
    let mut rng = SeededRng(2);
    for kill in 1..=KILLS {
        // In every tenth round, kill the node during startup.
        if kill.is_multiple_of(10) {
            node.kill();
            node.spawn(&["up"]);
            tokio::time::sleep(Duration::from_millis(rng.below(KILL_DELAY_MS_MAX))).await;
            node.kill();
            node.up().await;
            continue;
        }
        writer.write_and_kill(node, &SEQUENTIAL_NAMES, &mut rng).await;
    }
    // A busy machine acknowledges fewer records before each kill, so it needs more rounds.
    for _ in 0..3 * KILLS {
        if writer.ledger.lock().unwrap().count <= 2 * KILLS {
            writer.write_and_kill(node, &SEQUENTIAL_NAMES, &mut rng).await;
        }
    }
    let count = writer.ledger.lock().unwrap().count;
    assert!(count > 2 * KILLS, "only {count} records were acknowledged in all");
    println!("{KILLS} kills, {count} records acknowledged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_of_two_concurrent_records_survives_a_kill() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let writer = Writer::new(&mesh.nodes[0]).await;
    let mut rng = SeededRng(3);
    for _ in 0..20 {
        writer.write_and_kill(&mut mesh.nodes[0], &[CONCURRENT_NAME], &mut rng).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_survives_a_kill() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mut mesh.nodes[0];
    let keys = Keys::load(node).await;
    node.upload(&component_bytes("hello-http")).await.unwrap();
    let spec = keys.spec(1, keys.release("hello", "hello-http"));
    node.submit(keys.record("hello", &spec)).await.unwrap();
    node.wait_for_response("hello.mesh", secs(20)).await;
    node.submit(keys.record("hello", &WorkloadSpec::deletion(2))).await.unwrap();
    node.kill();
    node.up().await;
    let gone = async || {
        let views: Vec<WorkloadView> = node.get("/v1/workloads").await;
        views.iter().any(|w| w.deleted && w.generation == 2).then_some(())
    };
    wait_for("the deletion", secs(5), gone).await;
    // The restarted node releases its old claim once its startup wait is over.
    wait_for("nobody to hold it", secs(5), async || node.holders("hello").await.is_empty().then_some(()))
        .await;
}
