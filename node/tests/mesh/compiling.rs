//! Several nodes on one machine compile a component once.

use crate::support::{Keys, Mesh, Node, compile_bomb, manifest, secs, turn, until};
use orbweave_core::workload::WorkloadSpec;
use orbweave_node::api::event::EventKind;
use std::fs;

/// Deploys a component of so many blocks to both nodes.
async fn deploy(mesh: &Mesh, blocks: u64) {
    let keys = Keys::of(&mesh.nodes[0]).await;
    let wasm = compile_bomb(blocks);
    mesh.nodes[0].upload(&wasm).await.unwrap();
    let release = keys.statement("large", &wasm).sign(&keys.publisher);
    let spec = WorkloadSpec { replicas: 2, ..keys.spec(1, release) };
    mesh.nodes[0].submit(keys.record("large", &spec)).await.unwrap();
}

/// Whether a node has a process that compiles.
fn compiles(node: &Node) -> bool {
    let pid = node.dir.running_pid().unwrap();
    let children = fs::read_dir("/proc").unwrap().flatten().filter(|process| {
        let stat = fs::read_to_string(process.path().join("stat")).unwrap_or_default();
        // After the name: the state, and the parent.
        let parent = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(1));
        parent.is_some_and(|parent| parent == pid.to_string())
    });
    children.into_iter().any(|child| {
        let words = fs::read(child.path().join("cmdline")).unwrap_or_default();
        words.split(|b| *b == 0).nth(1) == Some(orbweave_wasm::COMPILE_ARGUMENT.as_bytes())
    })
}

/// Whether a node has a turn to compile, or waits for one.
fn has_a_turn_or_waits(node: &Node) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", node.dir.running_pid().unwrap())).unwrap().flatten();
    let mut files = open.filter_map(|fd| fs::read_link(fd.path()).ok());
    files.any(|file| file.starts_with(node.cache()) && file.to_string_lossy().contains(".lock"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_nodes_compiles_and_the_other_takes_what_it_made() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    deploy(&mesh, 4_000).await;
    let mut said = Vec::new();
    for node in &mesh.nodes {
        let text = until("the component is there", secs(60), async || {
            node.events().await.into_iter().find(|e| e.kind == EventKind::Compiled).map(|e| e.text)
        });
        said.push(text.await);
    }
    said.sort_unstable();
    assert_eq!(said, ["the component of large is compiled", "the component of large was found compiled"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_killed_while_it_compiles_leaves_the_turn_to_the_next() {
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    deploy(&mesh, 100_000).await;
    until("both nodes want to compile", secs(60), async || {
        let want = mesh.nodes.iter().all(has_a_turn_or_waits) && mesh.nodes.iter().any(compiles);
        want.then_some(())
    })
    .await;
    let first = mesh.nodes.iter().position(compiles).unwrap();
    assert!(!compiles(&mesh.nodes[1 - first]), "both compile");
    mesh.nodes[first].kill();
    until("the other compiles", secs(10), async || compiles(&mesh.nodes[1 - first]).then_some(())).await;
}

/// An allocator that reserves much at once would use the bound up before anything is compiled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_component_compiles_within_a_small_bound_of_memory() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &["--compile-memory=256Mi"])]).await;
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh }\n")).await;
    mesh.nodes[0].answers("hello.mesh", secs(20)).await;
}
