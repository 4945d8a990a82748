//! Tests that unused data is deleted from disk, that needed components stay in the mesh, and that corrupted
//! ones are fetched again.

use crate::support::{
    Mesh, Node, acquire_permit, component_bytes, component_path, corrupt_file, faketime, http_put,
    http_request, is_nightly, manifest, secs, up_with_fake_clock, wait_for,
};
use orbweave_model::Hash;
use orbweave_requires::requires;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;
/// Space that a state directory may use in addition to 110 % of its live data (see docs/internals/NET.md).
const OVERHEAD_BYTES: u64 = 32 * MIB;
const VALUE_BYTES: u64 = 250_000;
const STORE: &str = "uses: { keyvalue: { default: { mesh: 1Gi } } }";

/// Returns the disk usage of a file or directory, as `du` counts it.
fn disk_usage(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let own = path.symlink_metadata().map_or(0, |metadata| metadata.blocks() * 512);
    own + entries.map(|entry| disk_usage(&entry.path())).sum::<u64>()
}

fn files_in(directory: &Path, extension: &str) -> BTreeSet<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

fn blob_file(node: &Node, bytes: &[u8]) -> PathBuf {
    node.dir.blobs().join(format!("data/{}.data", Hash::of(bytes)))
}

fn peak_memory(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024
}

/// Returns `hello-http` with a 1 MiB custom section that differs in each version.
fn component_version(number: u8) -> Vec<u8> {
    let mut bytes = component_bytes("hello-http");
    // Section 0, its length in LEB128, and the name "v".
    bytes.extend([0, 0x80, 0x80, 0x40, 1, b'v']);
    bytes.extend(vec![number; MIB as usize - 2]);
    bytes
}

async fn deploy_version(mesh: &Mesh, number: u8) {
    let file = mesh.root.path().join("version.wasm");
    std::fs::write(&file, component_version(number)).unwrap();
    let manifest = manifest("hello", "hello-http", "route: { host: hello.mesh }")
        .replace(component_path("hello-http").to_str().unwrap(), file.to_str().unwrap())
        .replace("1.0.0", &format!("1.0.{number}"));
    mesh.nodes[0].deploy(&manifest).await;
}

fn value(key: u64) -> Vec<u8> {
    vec![key as u8; VALUE_BYTES as usize]
}

async fn deploy_store(node: &Node, name: &str) {
    node.deploy(&manifest(name, "keep-value", &format!("{STORE}\nroute: {{ host: {name}.mesh }}"))).await;
}

async fn fill(node: &Node, host: &str, keys: u64) {
    for key in 0..keys {
        wait_for("a write", secs(60), async || {
            http_put(node.ingress(), host, &format!("/{key}"), value(key))
                .await
                .ok()?
                .status
                .is_success()
                .then_some(())
        })
        .await;
    }
}

async fn assert_filled(node: &Node, host: &str, keys: u64) {
    for key in 0..keys {
        let response = wait_for("a read", secs(60), async || {
            let response = http_request(node.ingress(), host, &format!("/{key}"), "").await.ok()?;
            (!response.status.is_server_error()).then_some(response)
        })
        .await;
        assert!(response.body == value(key), "key {key} of {host}: {}", response.status);
    }
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_usage_returns_to_the_live_data_after_deploys_jobs_and_a_deleted_store() {
    let faketime = faketime();
    let _permit = acquire_permit().await;
    let (versions, jobs, deleted_keys, kept_keys) =
        if is_nightly() { (100, 200, 2_000, 400) } else { (4, 3, 200, 8) };
    let mut mesh = Mesh::start(&[("n1", &["--reclaim-after=3s"])]).await;
    let node = &mesh.nodes[0];
    for (name, keys) in [("deleted", deleted_keys), ("kept", kept_keys)] {
        deploy_store(node, name).await;
        fill(node, &format!("{name}.mesh"), keys).await;
    }
    let program = component_path("write-output");
    for job in 0..jobs {
        let (name, bytes) = (format!("job-{job}"), (MIB + job).to_string());
        let input = mesh.root.path().join("input");
        std::fs::write(&input, format!("{name}\n").repeat(10_000)).unwrap();
        let flags = ["--name", &name, "--deadline", "10m", "--input", input.to_str().unwrap()];
        let run = ["job", "run", program.to_str().unwrap()];
        node.run(&[&run[..], &flags, &["--", "stdout", &bytes, "flat"]].concat()).await.ok();
    }
    for number in 0..versions {
        deploy_version(&mesh, number).await;
    }
    let full = disk_usage(node.dir.path());

    // A running node collects old versions and a deleted store. The jobs have not expired.
    node.run(&["delete", "deleted", "--data"]).await.ok();
    let stored = kept_keys * VALUE_BYTES;
    // The previous revision is the last one that completed its rollout, so it may be any version.
    let mut live: Vec<Vec<u8>> = (0..versions).map(component_version).collect();
    wait_for("the deletion of old versions", secs(60), async || {
        live.retain(|bytes| blob_file(node, bytes).exists());
        (live.len() <= 2).then_some(())
    })
    .await;
    assert!(live.len() == 2 && live[1] == component_version(versions - 1));
    wait_for("the compaction", secs(180), async || {
        (disk_usage(&node.dir.database()) <= stored * 11 / 10 + 24 * MIB).then_some(())
    })
    .await;
    assert_eq!(node.run(&["job", "logs", "job-0"]).await.ok().len() as u64, MIB);

    // Results expire a day after the deadline.
    let node = &mut mesh.nodes[0];
    node.kill();
    up_with_fake_clock(node, &faketime, "+2d").await;
    live.push(component_bytes("keep-value"));
    let live_files: BTreeSet<PathBuf> = live.iter().map(|bytes| blob_file(node, bytes)).collect();
    wait_for("the deletion of expired jobs", secs(60), async || {
        (files_in(&node.dir.blobs().join("data"), "data") == live_files).then_some(())
    })
    .await;
    // Since the restart, the node has needed machine code only for the two running components.
    wait_for("the cleanup of the cache", secs(60), async || {
        (files_in(&node.cache(), "cwasm").len() == 2).then_some(())
    })
    .await;

    let live = stored + live.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
    let used = disk_usage(node.dir.path()) + disk_usage(&node.cache());
    println!("{} MiB at first, then {} MiB for {} MiB of live data", full / MIB, used / MIB, live / MIB);
    assert!(used <= live * 11 / 10 + OVERHEAD_BYTES);
    assert_filled(node, "kept.mesh", kept_keys).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_hold_a_store_in_memory_twice() {
    let _permit = acquire_permit().await;
    let keys = if is_nightly() { 1_600 } else { 300 };
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mut mesh.nodes[0];
    deploy_store(node, "large").await;
    let mut peaks = Vec::new();
    for keys in [1, keys] {
        fill(node, "large.mesh", keys).await;
        node.kill();
        node.up().await;
        assert_filled(node, "large.mesh", 1).await;
        peaks.push(peak_memory(node));
    }
    let (growth, stored) = (peaks[1].saturating_sub(peaks[0]), keys * VALUE_BYTES);
    println!("a store of {} MiB adds {} MiB to a peak of {} MiB", stored / MIB, growth / MIB, peaks[0] / MIB);
    assert!(growth <= stored * 5 / 4 + 16 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_component_outlives_its_origin_and_is_fetched_again_when_damaged() {
    let _permit = acquire_permit().await;
    let mut mesh =
        Mesh::start(&[("origin", &[]), ("other", &[]), ("worker", &["--label=role=worker"])]).await;
    let bytes = component_bytes("hello-http");
    let is_intact = |node: &Node| std::fs::read(blob_file(node, &bytes)).is_ok_and(|stored| stored == bytes);

    // No node can run the workload, so none is a holder or a standby.
    mesh.nodes[2].run(&["down"]).await.ok();
    mesh.nodes[2].kill();
    let file = mesh.root.path().join("hello.yaml");
    let spec = "placement: { requires: [role=worker] }\nroute: { host: hello.mesh }";
    std::fs::write(&file, manifest("hello", "hello-http", spec)).unwrap();
    mesh.nodes[0].run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
    wait_for("a spare copy", secs(30), async || is_intact(&mesh.nodes[1]).then_some(())).await;
    mesh.nodes[0].kill();
    let worker = &mut mesh.nodes[2];
    worker.up().await;
    worker.wait_for_response("hello.mesh", secs(60)).await;

    worker.kill();
    corrupt_file(&blob_file(worker, &bytes));
    worker.up().await;
    worker.wait_for_response("hello.mesh", secs(60)).await;
    assert!(is_intact(worker));

    // A spare copy is repaired too, although nothing runs it.
    let other = &mut mesh.nodes[1];
    other.kill();
    std::fs::remove_file(blob_file(other, &bytes)).unwrap();
    other.up().await;
    wait_for("the repair of the spare copy", secs(60), async || is_intact(other).then_some(())).await;
}
