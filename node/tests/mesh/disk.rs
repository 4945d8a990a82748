//! Tests that files on a node's disk are verified before use.

use crate::support::{Keys, Mesh, acquire_permit, component_bytes, corrupt_file, secs, wait_for};
use orbweave_model::Hash;
use orbweave_node::api::event::{NodeEvent, NodeEventKind};
use std::path::{Path, PathBuf};

fn files_with_suffix(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with_suffix(&path, suffix));
        } else if path.to_string_lossy().ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

fn compile_messages(events: &[NodeEvent]) -> Vec<&str> {
    events.iter().filter(|e| e.kind == NodeEventKind::Compiled).map(|e| e.text.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_node_verifies_its_files_before_restarting_its_replicas() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &["--label=role=worker"])]).await;
    let keys = Keys::load(&mesh.nodes[0]).await;
    mesh.nodes[0].upload(&component_bytes("hello-http")).await.unwrap();
    let requires = "role=worker".parse().unwrap();
    let spec = keys.spec(1, keys.release("hello", "hello-http"));
    let spec = orbweave_core::workload::WorkloadSpec { requires, ..spec };
    mesh.nodes[0].submit(keys.record("hello", &spec)).await.unwrap();
    mesh.nodes[1].wait_for_response("hello.mesh", secs(30)).await;

    // From here on, the holder has no peer to fetch anything from.
    mesh.nodes[0].kill();
    let holder = &mut mesh.nodes[1];
    holder.kill();
    holder.up().await;
    holder.wait_for_response("hello.mesh", secs(20)).await;
    assert_eq!(
        compile_messages(&holder.events().await),
        ["the component of hello was loaded from the cache"]
    );

    // Corrupted machine code is not used: the component is recompiled.
    holder.kill();
    let cached = files_with_suffix(&holder.cache(), ".cwasm");
    assert_eq!(cached.len(), 1);
    corrupt_file(&cached[0]);
    let damaged = std::fs::read(&cached[0]).unwrap();
    holder.up().await;
    holder.wait_for_response("hello.mesh", secs(30)).await;
    assert_eq!(compile_messages(&holder.events().await), ["the component of hello is compiled"]);
    assert_ne!(std::fs::read(&cached[0]).unwrap(), damaged, "the file was replaced");

    // A corrupted component does not run, even if it was compiled before.
    holder.kill();
    let hash = Hash::of(&component_bytes("hello-http")).to_string();
    let blobs: Vec<_> = files_with_suffix(&holder.dir.blobs(), ".data");
    let blob = blobs.iter().find(|path| path.to_string_lossy().contains(&hash));
    corrupt_file(blob.unwrap_or_else(|| panic!("{hash} is not among {blobs:?}")));
    holder.up().await;
    let failed = wait_for("the refusal of a damaged component", secs(20), async || {
        let refused = [NodeEventKind::Failed, NodeEventKind::FetchFailed, NodeEventKind::ReleaseRefused];
        holder.events().await.into_iter().find(|e| refused.contains(&e.kind))
    })
    .await;
    println!("a damaged component: {}", failed.cause.unwrap_or_default());
    let response = crate::support::http_request(holder.ingress(), "hello.mesh", "/", "").await.unwrap();
    assert_eq!(response.status, 503, "{response:?}");
}
