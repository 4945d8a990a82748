//! Tests object containers that are stored on the mesh's own nodes.

use crate::support::{
    Fleet, Mesh, Node, acquire_permit, http_request, http_with_method, manifest, secs, wait_for,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = secs(60);
const MIB: usize = 1 << 20;
/// Size of the large object that the guest generates.
const LARGE_MIB: usize = 200;

/// Returns the node's peak resident memory in MiB.
fn peak_mib(node: &Node) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")).unwrap();
    kib.trim().parse::<usize>().unwrap() >> 10
}

/// Returns the number of objects on the node's disk.
fn count_objects(node: &Node) -> usize {
    let dirs = std::fs::read_dir(node.dir.objects().join("objects")).into_iter().flatten();
    dirs.map(|dir| std::fs::read_dir(dir.unwrap().path()).map_or(0, Iterator::count)).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn object_survives_the_node_that_received_it_and_is_restored_to_a_wiped_disk() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = "replicas: 3\nuses: { blobstore: { objects: mesh } }\nlimits: { callTime: 60s }\n\
                route: { host: objects.mesh, deadline: 60s }\n";
    mesh.nodes[0].deploy(&manifest("objects", "keep-object", spec)).await;
    mesh.wait_for_replicas("objects", 3, &mesh.ids().await, TIMEOUT).await;
    let before = peak_mib(&mesh.nodes[0]);
    wait_for("an object of 200 MiB", TIMEOUT, async || {
        let put =
            http_with_method(mesh.nodes[0].ingress(), "objects.mesh", "PUT", "/large?mib=200").await.ok()?;
        (put.status == 200).then_some(())
    })
    .await;
    println!("{before} MiB before 200 MiB were written, at most {} then", peak_mib(&mesh.nodes[0]));
    assert!(peak_mib(&mesh.nodes[0]) < before + 100);
    mesh.nodes[0].kill();
    let killed = Instant::now();
    for node in &mesh.nodes[1..] {
        let object = wait_for("the object", TIMEOUT, async || {
            let response = http_request(node.ingress(), "objects.mesh", "/large", "").await.ok()?;
            (response.status == 200).then_some(response.body)
        })
        .await;
        println!("read through {} {:?} after the loss of another node", node.name, killed.elapsed());
        let expected: Vec<u8> = (0..MIB).map(|n| (n % 251) as u8).collect();
        assert_eq!(object.len(), LARGE_MIB * MIB);
        assert!(object.chunks(MIB).all(|chunk| *chunk == expected));
    }
    // Two of three voters are enough for a write.
    wait_for("a small one", TIMEOUT, async || {
        let put =
            http_with_method(mesh.nodes[1].ingress(), "objects.mesh", "PUT", "/small?mib=1").await.ok()?;
        (put.status == 200).then_some(())
    })
    .await;
    let lost = mesh.nodes[0].dir.clone();
    std::fs::remove_dir_all(lost.objects()).unwrap();
    std::fs::remove_file(lost.database()).unwrap();
    mesh.nodes[0].up().await;
    wait_for("both on the disk that was lost", TIMEOUT, async || {
        (count_objects(&mesh.nodes[0]) == 2).then_some(())
    })
    .await;
    // Deleting the workload's data frees the objects' disk space.
    mesh.nodes[0].run(&["delete", "objects", "--data"]).await.ok();
    wait_for("no files", TIMEOUT, async || {
        mesh.nodes.iter().all(|node| count_objects(node) == 0).then_some(())
    })
    .await;
}

/// The upload starts with one voter, and ends after the container has grown to three.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_follow_their_voters_even_during_an_upload() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("n1", &[]).await;
    let spec = "replicas: 1\nuses: { blobstore: { objects: mesh } }\n";
    fleet["n1"].deploy(&manifest("objects", "keep-object", spec)).await;
    let (client, chunk) = (fleet["n1"].client.clone(), Bytes::from(vec![7; MIB]));
    let path = |key: &str| format!("/v1/store-data/objects/object?store=objects&container=true&key={key}");
    client.post_bytes(&path("early"), chunk.clone()).await.unwrap();
    let (resume, resumed) = tokio::sync::oneshot::channel::<Bytes>();
    let body = stream::iter([Ok(chunk.clone())]).chain(stream::once(async { Ok(resumed.await.unwrap()) }));
    let upload = tokio::spawn(async move { client.post_stream(&path("slow"), body.boxed()).await });
    wait_for("the upload's file", TIMEOUT, async || (count_objects(&fleet["n1"]) == 2).then_some(())).await;
    for name in ["n2", "n3"] {
        fleet.join(name, &[]).await;
    }
    fleet.wait_for_three_copies("objects").await;
    resume.send(chunk.clone()).unwrap();
    upload.await.unwrap().unwrap();
    // With the first voter killed, the new voters must have both objects.
    fleet["n1"].kill();
    for (key, chunks) in [("early", 1), ("slow", 2)] {
        let read = fleet["n2"].run_raw(&["store", "get", "objects", key]).await;
        assert!(read.stdout == chunk.repeat(chunks), "{key}: {}", String::from_utf8_lossy(&read.stderr));
    }

    // A deleted workload's objects move too, and the replaced voter frees its disk.
    fleet["n1"].up().await;
    fleet.join("n4", &[]).await;
    // Until the restarted node has reconnected, the others see no spare node, and a drain would leave two
    // copies.
    fleet.wait_until_connected().await;
    fleet["n1"].run(&["delete", "objects"]).await.ok();
    fleet.drain("n1", &[]).await.ok();
    assert_eq!(count_objects(&fleet["n4"]), 2);
    wait_for("an empty disk", secs(30), async || (count_objects(&fleet["n1"]) == 0).then_some(())).await;
}
