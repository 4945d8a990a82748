//! A container of objects that nodes of the mesh keep.

use crate::support::{Fleet, Mesh, Node, manifest, secs, turn, until, web, web_method};
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::time::{Duration, Instant};

const PATIENCE: Duration = secs(60);
const MIB: usize = 1 << 20;
/// What the guest writes by itself.
const LARGE_MIB: usize = 200;

/// What a node had in memory at most.
fn peak_mib(node: &Node) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")).unwrap();
    kib.trim().parse::<usize>().unwrap() >> 10
}

/// How many objects a node has on its disk.
fn files(node: &Node) -> usize {
    let folders = std::fs::read_dir(node.dir.objects().join("objects")).into_iter().flatten();
    folders.map(|folder| std::fs::read_dir(folder.unwrap().path()).map_or(0, Iterator::count)).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_outlives_the_node_that_took_it_and_comes_back_to_a_lost_disk() {
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = "replicas: 3\nuses: { blobstore: { objects: mesh } }\nlimits: { callTime: 60s }\n\
                route: { host: objects.mesh, deadline: 60s }\n";
    mesh.nodes[0].deploy(&manifest("objects", "keep-object", spec)).await;
    mesh.settled("objects", 3, &mesh.ids().await, PATIENCE).await;
    let before = peak_mib(&mesh.nodes[0]);
    until("an object of 200 MiB", PATIENCE, async || {
        let kept = web_method(mesh.nodes[0].ingress(), "objects.mesh", "PUT", "/large?mib=200").await.ok()?;
        (kept.status == 200).then_some(())
    })
    .await;
    println!("{before} MiB before 200 MiB were written, at most {} then", peak_mib(&mesh.nodes[0]));
    assert!(peak_mib(&mesh.nodes[0]) < before + 100);
    mesh.nodes[0].kill();
    let killed = Instant::now();
    for node in &mesh.nodes[1..] {
        let object = until("the object", PATIENCE, async || {
            let answer = web(node.ingress(), "objects.mesh", "/large", "").await.ok()?;
            (answer.status == 200).then_some(answer.body)
        })
        .await;
        println!("read through {} {:?} after the loss of another node", node.name, killed.elapsed());
        let piece: Vec<u8> = (0..MIB).map(|n| (n % 251) as u8).collect();
        assert_eq!(object.len(), LARGE_MIB * MIB);
        assert!(object.chunks(MIB).all(|chunk| *chunk == piece));
    }
    // Two of three are enough to write.
    until("a small one", PATIENCE, async || {
        let kept = web_method(mesh.nodes[1].ingress(), "objects.mesh", "PUT", "/small?mib=1").await.ok()?;
        (kept.status == 200).then_some(())
    })
    .await;
    let lost = mesh.nodes[0].dir.clone();
    std::fs::remove_dir_all(lost.objects()).unwrap();
    std::fs::remove_file(lost.database()).unwrap();
    mesh.nodes[0].up().await;
    until("both on the disk that was lost", PATIENCE, async || (files(&mesh.nodes[0]) == 2).then_some(()))
        .await;
    // What they take goes with the workload's data.
    mesh.nodes[0].run(&["delete", "objects", "--data"]).await.ok();
    until("no files", PATIENCE, async || mesh.nodes.iter().all(|node| files(node) == 0).then_some(())).await;
}

/// The upload starts with one voter, and ends after the container has grown to three.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_follow_their_voters_even_during_an_upload() {
    let _turn = turn().await;
    let mut fleet = Fleet::found("n1", &[]).await;
    let spec = "replicas: 1\nuses: { blobstore: { objects: mesh } }\n";
    fleet["n1"].deploy(&manifest("objects", "keep-object", spec)).await;
    let (client, piece) = (fleet["n1"].client.clone(), Bytes::from(vec![7; MIB]));
    let path = |key: &str| format!("/v1/store-data/objects/object?store=objects&container=true&key={key}");
    client.post_bytes(&path("early"), piece.clone()).await.unwrap();
    let (resume, resumed) = tokio::sync::oneshot::channel::<Bytes>();
    let body = stream::iter([Ok(piece.clone())]).chain(stream::once(async { Ok(resumed.await.unwrap()) }));
    let upload = tokio::spawn(async move { client.post_stream(&path("slow"), body.boxed()).await });
    until("the upload's file", PATIENCE, async || (files(&fleet["n1"]) == 2).then_some(())).await;
    for name in ["n2", "n3"] {
        fleet.join(name, &[]).await;
    }
    fleet.three_copies("objects").await;
    resume.send(piece.clone()).unwrap();
    upload.await.unwrap().unwrap();
    // Without the first voter, the new ones must have both.
    fleet["n1"].kill();
    for (key, pieces) in [("early", 1), ("slow", 2)] {
        let read = fleet["n2"].output_of(&["store", "get", "objects", key]).await;
        assert!(read.stdout == piece.repeat(pieces), "{key}: {}", String::from_utf8_lossy(&read.stderr));
    }

    // A deleted workload's objects move too, and the replaced voter frees its disk.
    fleet["n1"].up().await;
    fleet.join("n4", &[]).await;
    // Until the restarted node has reconnected, the others know of no spare, and a drain leaves two copies.
    fleet.until_connected().await;
    fleet["n1"].run(&["delete", "objects"]).await.ok();
    fleet.drain("n1", &[]).await.ok();
    assert_eq!(files(&fleet["n4"]), 2);
    until("an empty disk", secs(30), async || (files(&fleet["n1"]) == 0).then_some(())).await;
}
