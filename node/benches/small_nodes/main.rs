//! Fills a large store on three nodes whose control groups have 256 MiB each. The nodes then serve slow downloads,
//! restart, and replace a voter. Fails if the kernel kills one, or if a value is wrong.
//!
//! Run manually, as root, with `cargo bench -p orbweave --bench small_nodes [-- MEGABYTES]`.

#[allow(dead_code, reason = "likewise")]
#[path = "../support/process.rs"]
mod process;
#[allow(dead_code, unused_imports, reason = "this benchmark uses only part of the test support code")]
#[path = "../../tests/mesh/support/mod.rs"]
mod support;

use futures::StreamExt;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Instant;
use support::{Mesh, Node, http_put, http_request, manifest, secs, wait_for};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

const MEMORY_BYTES: u64 = 256 << 20;
const VALUE_BYTES: usize = 100_000;
const CLIENTS: usize = 8;
const DOWNLOADS: usize = 60;

/// A control group below this process's own, with a limit on memory.
struct Container {
    dir: PathBuf,
    is_version_1: bool,
}

impl Container {
    fn new(name: &str) -> Self {
        let own = std::fs::read_to_string("/proc/self/cgroup").expect("Linux");
        let version_1 = own.lines().find_map(|line| Some(line.split_once(":memory:/")?.1));
        // In version 2, a group with processes can have no limited children.
        let parent =
            version_1.map_or("/sys/fs/cgroup".into(), |path| Path::new("/sys/fs/cgroup/memory").join(path));
        let dir = parent.join(format!("orbweave-{}-{name}", std::process::id()));
        std::fs::create_dir(&dir).expect("root may create a control group");
        let container = Self { dir, is_version_1: version_1.is_some() };
        let limit = container.file("memory.limit_in_bytes", "memory.max");
        std::fs::write(limit, MEMORY_BYTES.to_string()).expect("the group has a memory controller");
        container
    }

    fn file(&self, in_version_1: &str, in_version_2: &str) -> PathBuf {
        self.dir.join(if self.is_version_1 { in_version_1 } else { in_version_2 })
    }

    fn kill_count(&self) -> u64 {
        process::read_counter(self.file("memory.oom_control", "memory.events"), "oom_kill ")
    }

    async fn start(&self, node: &mut Node, args: &[&str]) {
        let script = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", self.dir.display());
        let mut command = node.command(&["sh", "-c", &script, "sh"], args);
        command.args(["--listen", "127.0.0.1", "--no-mdns"]);
        node.spawn_command(command);
        wait_for("a start", secs(600), async || node.client.get::<Value>("/v1/status").await.ok()).await;
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.dir);
    }
}

fn value(key: usize) -> Vec<u8> {
    format!("{key:010}").repeat(VALUE_BYTES / 10).into_bytes()
}

/// Writes or verifies keys, and retries requests that fail.
async fn visit(node: &Node, keys: impl Iterator<Item = usize>, writes: bool) {
    let visit_key = async |key: usize| {
        let response = wait_for(&format!("key {key}"), secs(180), async || {
            let response = match writes {
                true => http_put(node.ingress(), "keep.mesh", &format!("/{key}"), value(key)).await,
                false => http_request(node.ingress(), "keep.mesh", &format!("/{key}"), "").await,
            };
            response.ok().filter(|response| !response.status.is_server_error())
        })
        .await;
        assert!(
            response.status.is_success() && (writes || response.body == value(key)),
            "key {key}: {}",
            response.status
        );
    };
    futures::stream::iter(keys).for_each_concurrent(CLIENTS, visit_key).await;
}

/// Reads the start of a large response slowly. Returns whether the node has served it.
async fn download_slowly(node: &Node) -> bool {
    let mut stream = TcpStream::connect(node.ingress()).await.expect("the ingress accepts connections");
    let request = b"GET /?bytes=20000000 HTTP/1.1\r\nhost: files.mesh\r\n\r\n";
    stream.write_all(request).await.expect("the request is sent");
    let mut buffer = [0; 16_384];
    let is_served = stream.read(&mut buffer).await.is_ok() && buffer.starts_with(b"HTTP/1.1 200");
    for _ in (0..16).filter(|_| is_served) {
        sleep(secs(1) / 2).await;
        let _ = stream.read(&mut buffer).await;
    }
    is_served
}

async fn wait_for_three_copies(node: &Node, without: &str) {
    wait_for("three copies", secs(3_600), async || {
        sleep(secs(1)).await;
        let voters: Value = node.run(&["voters", "keep", "-o", "json"]).await.json();
        let is_left = voters["group"]["voters"].as_array()?.iter().any(|voter| voter["name"] == without);
        (voters["group"]["copies"] == 3 && voters["before"].is_null() && !is_left).then_some(())
    })
    .await;
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let megabytes: usize = std::env::args().skip(1).find_map(|text| text.parse().ok()).unwrap_or(4_000);
    let key_count = megabytes * 1_000_000 / VALUE_BYTES;
    let names = ["n1", "n2", "n3", "n4"];
    let containers = names.map(Container::new);
    let mut mesh = Mesh::prepare(&names.map(|name| (name, &["--replace-voters-after=10s"][..])));
    let mut started = Instant::now();
    let mut report = |step: &str, mesh: &Mesh| {
        assert!(containers.iter().all(|container| container.kill_count() == 0), "a node was killed: {step}");
        let running = mesh.nodes.iter().filter(|node| node.pid() != 0);
        let mib: Vec<u64> = running.map(|node| process::anonymous_bytes(node.pid()) >> 20).collect();
        println!(
            "{step}: {:.0?}; anonymous MiB afterwards: {mib:?}",
            std::mem::replace(&mut started, Instant::now()).elapsed()
        );
    };
    let join = async |mesh: &mut Mesh, index: usize| {
        let ticket = mesh.ticket(1, secs(600)).await;
        containers[index].start(&mut mesh.nodes[index], &["join", &ticket, "--name", names[index]]).await;
    };
    mesh.nodes[0].run(&["init", "test", "--name", "n1"]).await.ok();
    containers[0].start(&mut mesh.nodes[0], &["up"]).await;
    join(&mut mesh, 1).await;
    join(&mut mesh, 2).await;
    let store = "replicas: each-node\nresources: { memory: 16Mi }\nroute: { host: keep.mesh }\nuses: { keyvalue: { default: { mesh: 4Gi } } }";
    mesh.nodes[0].deploy(&manifest("keep", "keep-value", store)).await;
    mesh.nodes[0]
        .deploy(&manifest("files", "answer-as-asked", "replicas: each-node\nroute: { host: files.mesh }"))
        .await;
    wait_for_three_copies(&mesh.nodes[0], "").await;
    report("start", &mesh);

    visit(&mesh.nodes[0], 0..key_count, true).await;
    report(&format!("write {key_count} values of {VALUE_BYTES} bytes"), &mesh);

    let downloads =
        futures::future::join_all((0..3 * DOWNLOADS).map(|number| download_slowly(&mesh.nodes[number % 3])));
    let (served, ()) = tokio::join!(downloads, visit(&mesh.nodes[1], (0..key_count).step_by(40), false));
    report(
        &format!(
            "serve {} of {} slow downloads, beside reads",
            served.iter().filter(|is| **is).count(),
            served.len()
        ),
        &mesh,
    );

    mesh.nodes.iter_mut().for_each(Node::kill);
    futures::future::join_all(
        containers.iter().zip(&mut mesh.nodes).take(3).map(|(of, node)| of.start(node, &["up"])),
    )
    .await;
    visit(&mesh.nodes[0], 0..1, false).await;
    report("restart all nodes", &mesh);

    join(&mut mesh, 3).await;
    mesh.nodes[2].kill();
    wait_for_three_copies(&mesh.nodes[0], "n3").await;
    report("replace a voter", &mesh);

    // Every quorum now includes the new voter.
    mesh.nodes[1].kill();
    visit(&mesh.nodes[3], 0..key_count, false).await;
    report("read all values", &mesh);
}
