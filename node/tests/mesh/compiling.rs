//! Tests that nodes on the same machine compile a component only once.

use crate::support::{Keys, Mesh, Node, acquire_permit, compile_bomb, manifest, secs, wait_for};
use orbweave_core::workload::WorkloadSpec;
use orbweave_node::api::event::NodeEventKind;
use std::fs;

/// Deploys a component with `blocks` code blocks to both nodes.
async fn deploy(mesh: &Mesh, blocks: u64) {
    let keys = Keys::load(&mesh.nodes[0]).await;
    let wasm = compile_bomb(blocks);
    mesh.nodes[0].upload(&wasm).await.unwrap();
    let release = keys.statement("large", &wasm).sign(&keys.publisher);
    let spec = WorkloadSpec { replicas: 2, ..keys.spec(1, release) };
    mesh.nodes[0].submit(keys.record("large", &spec)).await.unwrap();
}

/// Returns whether the node has a compiler child process.
fn is_compiling(node: &Node) -> bool {
    let pid = node.dir.running_pid().unwrap();
    let children = fs::read_dir("/proc").unwrap().flatten().filter(|process| {
        let stat = fs::read_to_string(process.path().join("stat")).unwrap_or_default();
        // The process name is followed by the state and the parent's PID.
        let parent = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(1));
        parent.is_some_and(|parent| parent == pid.to_string())
    });
    children.into_iter().any(|child| {
        let cmdline = fs::read(child.path().join("cmdline")).unwrap_or_default();
        cmdline.split(|b| *b == 0).nth(1) == Some(orbweave_wasm::COMPILE_ARGUMENT.as_bytes())
    })
}

/// Returns whether the node holds or is waiting for the compilation lock.
fn holds_or_awaits_lock(node: &Node) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", node.dir.running_pid().unwrap())).unwrap().flatten();
    let mut files = open.filter_map(|fd| fs::read_link(fd.path()).ok());
    files.any(|file| file.starts_with(node.cache()) && file.to_string_lossy().contains(".lock"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_compiles_and_the_other_reuses_the_result() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    deploy(&mesh, 4_000).await;
    let mut messages = Vec::new();
    for node in &mesh.nodes {
        let text = wait_for("the component is there", secs(60), async || {
            node.events().await.into_iter().find(|e| e.kind == NodeEventKind::Compiled).map(|e| e.text)
        });
        messages.push(text.await);
    }
    messages.sort_unstable();
    assert_eq!(
        messages,
        ["the component of large is compiled", "the component of large was loaded from the cache"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_killed_while_compiling_releases_the_lock_to_the_next() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    deploy(&mesh, 100_000).await;
    wait_for("both nodes want to compile", secs(60), async || {
        let want = mesh.nodes.iter().all(holds_or_awaits_lock) && mesh.nodes.iter().any(is_compiling);
        want.then_some(())
    })
    .await;
    let first = mesh.nodes.iter().position(is_compiling).unwrap();
    assert!(!is_compiling(&mesh.nodes[1 - first]), "both compile");
    mesh.nodes[first].kill();
    wait_for("the other compiles", secs(10), async || is_compiling(&mesh.nodes[1 - first]).then_some(()))
        .await;
}

/// An allocator that reserves a lot of memory up front would exhaust the limit before compilation starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_component_compiles_within_a_small_memory_limit() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--compile-memory=256Mi"])]).await;
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh }\n")).await;
    mesh.nodes[0].wait_for_response("hello.mesh", secs(20)).await;
}
