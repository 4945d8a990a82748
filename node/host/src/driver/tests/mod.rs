//! Containers of the mesh on real nodes, within this process.

#[path = "../../../../providers/tests/outside/container.rs"]
mod container;
mod mesh;
#[path = "../../../../tests/mesh/support/ports.rs"]
mod ports;

use bytes::Bytes;
use container::{ALL, chunks, get, is_a_container, names, put};
use futures::{StreamExt, stream};
use mesh::{Mesh, until, workload};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const MIB: usize = 1 << 20;

/// What this process has in memory.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")).unwrap();
    kib.trim().parse::<usize>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_of_the_mesh_is_one_like_others_on_all_nodes() {
    let mesh = Mesh::start(1 << 30).await;
    is_a_container(&mesh.container(0)).await;
    put(&mesh.container(1), "a", "from another node").await;
    assert_eq!(get(&mesh.container(2), "a", ALL).await.unwrap(), b"from another node");
    assert_eq!(names(&mesh.container(2)).await, ["a", "empty"]);

    // Whatever its length, little of an object is in memory.
    let (before, most) = (resident_bytes(), Arc::new(AtomicUsize::new(0)));
    let piece = Bytes::from((0..MIB).map(|n| (n % 251) as u8).collect::<Vec<_>>());
    let (sent, seen) = (piece.clone(), Arc::clone(&most));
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
        assert!(chunk[..] == piece[at % MIB..][..chunk.len()], "at {at}");
        at += chunk.len();
        most.fetch_max(resident_bytes(), Relaxed);
    }
    let grown = most.load(Relaxed).saturating_sub(before) / MIB;
    println!("{grown} MiB were in memory while three nodes wrote 300 MiB");
    assert!(at == 200 * MIB && grown < 150, "{at} {grown}");
    mesh.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_container_says_so_and_what_was_replaced_goes_from_all_disks() {
    let mut mesh = Mesh::start(4 * MIB as u64).await;
    let (images, text) = (mesh.container(0), vec![7; 3 * MIB]);
    images.put("a".into(), chunks(&[&text])).await.unwrap();
    let full = images.put("b".into(), chunks(&[&text])).await.unwrap_err();
    assert!(full.contains("grants it 4 MiB"), "{full}");
    images.put("a".into(), chunks(&[&text])).await.unwrap();
    images.delete(vec!["a".into()]).await.unwrap();
    images.put("b".into(), chunks(&[&text])).await.unwrap();
    let place = mesh.place();
    until("one object is left", async || {
        for node in &mesh.nodes {
            node.0.stores.sweep(&place).await.ok()?;
        }
        (0..3).all(|i| mesh.files(i).len() == 1).then_some(())
    })
    .await;
    assert_eq!(get(&mesh.container(1), "b", ALL).await.unwrap(), text);
    mesh.specify(None).await;
    until("nothing is left", async || {
        for node in &mesh.nodes {
            node.0.stores.sweep(&place).await.ok()?;
        }
        (0..3).all(|i| mesh.files(i).is_empty()).then_some(())
    })
    .await;
    let gone = mesh.container(0).info("b".into()).await;
    assert!(!matches!(gone, Ok(Some(_))), "{gone:?}");
    mesh.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_disk_lost_or_changed_is_read_from_others_and_copied_again() {
    let mesh = Mesh::start(64 * MIB as u64).await;
    let text: Vec<u8> = (0..2 * MIB + 1).map(|n| (n % 253) as u8).collect();
    mesh.container(0).put("a".into(), chunks(&[&text])).await.unwrap();
    let place = mesh.place();
    for i in 0..3 {
        // Two nodes have it at once, and the third a little later.
        until("the node has the object", async || {
            mesh.nodes[i].0.stores.sweep(&place).await.ok()?;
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
        assert!(get(&mesh.container(1), "a", ALL).await.unwrap() == text);
        mesh.nodes[1].0.stores.sweep(&place).await.unwrap();
        assert!(std::fs::read(&file).unwrap() == original);
    }
    let report = mesh.nodes[1].ask(|node| node.container(&workload(), "images")).await.flatten().unwrap();
    assert_eq!(report.read_time, mesh::CALL_TIME + Duration::from_secs(5));
    mesh.stop().await;
}
