//! Tests of mesh containers on real nodes that run in this process.

#[path = "../../../../providers/tests/outside/container.rs"]
mod container;
mod mesh;
#[path = "../../../../tests/mesh/support/ports.rs"]
mod ports;

use bytes::Bytes;
use container::{FULL_RANGE, assert_container_conformance, chunks, get, names, put};
use futures::{StreamExt, stream};
use mesh::{Mesh, wait_until, workload};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Returns the resident memory of this process in bytes.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")).unwrap();
    kib.trim().parse::<usize>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread")]
async fn mesh_container_behaves_like_other_containers_on_all_nodes() {
    let mesh = Mesh::start(1 << 30).await;
    assert_container_conformance(&mesh.container(0)).await;
    put(&mesh.container(1), "a", "from another node").await;
    assert_eq!(get(&mesh.container(2), "a", FULL_RANGE).await.unwrap(), b"from another node");
    assert_eq!(names(&mesh.container(2)).await, ["a", "empty"]);

    // Only a small part of an object is in memory, regardless of its size.
    let (before, peak) = (resident_bytes(), Arc::new(AtomicUsize::new(0)));
    let block = Bytes::from((0..MIB).map(|n| (n % 251) as u8).collect::<Vec<_>>());
    let (sent, seen) = (block.clone(), Arc::clone(&peak));
    let long = stream::iter(0..300).map(move |_| {
        seen.fetch_max(resident_bytes(), Relaxed);
        Ok(sent.clone())
    });
    let long = long.boxed();
    mesh.container(0).put("long".into(), long).await.unwrap();
    let object = mesh.container(1).get("long".into(), 100 * MIB as u64..u64::MAX).await.unwrap().unwrap();
    assert_eq!(object.size_bytes, 200 * MIB as u64);
    let (mut chunks, mut at) = (object.chunks, 0);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.unwrap();
        assert!(chunk[..] == block[at % MIB..][..chunk.len()], "at {at}");
        at += chunk.len();
        peak.fetch_max(resident_bytes(), Relaxed);
    }
    let grown = peak.load(Relaxed).saturating_sub(before) / MIB;
    println!("{grown} MiB were in memory while three nodes wrote 300 MiB");
    assert!(at == 200 * MIB && grown < 150, "{at} {grown}");
    mesh.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_container_rejects_writes_and_replaced_objects_are_deleted_from_all_disks() {
    let mut mesh = Mesh::start(4 * MIB as u64).await;
    let (images, text) = (mesh.container(0), vec![7; 3 * MIB]);
    images.put("a".into(), chunks(&[&text])).await.unwrap();
    let full = images.put("b".into(), chunks(&[&text])).await.unwrap_err();
    assert!(full.contains("limits it to 4 MiB"), "{full}");
    images.put("a".into(), chunks(&[&text])).await.unwrap();
    images.delete(vec!["a".into()]).await.unwrap();
    images.put("b".into(), chunks(&[&text])).await.unwrap();
    let place = mesh.place();
    wait_until("one object is left", async || {
        for node in &mesh.nodes {
            node.0.store_driver.sweep_container(&place).await.ok()?;
        }
        (0..3).all(|i| mesh.files(i).len() == 1).then_some(())
    })
    .await;
    assert_eq!(get(&mesh.container(1), "b", FULL_RANGE).await.unwrap(), text);
    mesh.submit_spec(None).await;
    wait_until("nothing is left", async || {
        for node in &mesh.nodes {
            node.0.store_driver.sweep_container(&place).await.ok()?;
        }
        (0..3).all(|i| mesh.files(i).is_empty()).then_some(())
    })
    .await;
    let gone = mesh.container(0).info("b".into()).await;
    assert!(!matches!(gone, Ok(Some(_))), "{gone:?}");
    mesh.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_or_corrupt_object_is_read_from_other_nodes_and_repaired() {
    let mesh = Mesh::start(64 * MIB as u64).await;
    let text: Vec<u8> = (0..2 * MIB + 1).map(|n| (n % 253) as u8).collect();
    mesh.container(0).put("a".into(), chunks(&[&text])).await.unwrap();
    let place = mesh.place();
    for i in 0..3 {
        // Two nodes have the object immediately, and the third a little later.
        wait_until("the node has the object", async || {
            mesh.nodes[i].0.store_driver.sweep_container(&place).await.ok()?;
            (mesh.files(i).len() == 1).then_some(())
        })
        .await;
    }
    let file = mesh.files(1).pop().unwrap();
    let original = std::fs::read(&file).unwrap();
    let (mut changed, mut short) = (original.clone(), original.clone());
    changed[MIB + 9] ^= 1;
    short.truncate(MIB);
    for damage in [Some(changed), Some(short), None] {
        match damage {
            Some(bytes) => std::fs::write(&file, bytes).unwrap(),
            None => std::fs::remove_file(&file).unwrap(),
        }
        assert!(get(&mesh.container(1), "a", FULL_RANGE).await.unwrap() == text);
        mesh.nodes[1].0.store_driver.sweep_container(&place).await.unwrap();
        assert!(std::fs::read(&file).unwrap() == original);
    }
    let report = mesh.nodes[1].ask(|node| node.container(&workload(), "images")).await.flatten().unwrap();
    assert_eq!(report.read_time, mesh::CALL_TIME + Duration::from_secs(5));
    mesh.stop().await;
}
