//! Tests a `mesh` store that the replicas of a workload share.

use crate::support::{Mesh, Node, acquire_permit, http_request, manifest, secs, wait_for};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = secs(60);

/// Increments the visit counter. Returns its value, or `None` if the request fails.
async fn visit(node: &Node) -> Option<u64> {
    let response = http_request(node.ingress(), "visits.mesh", "/", "").await.ok()?;
    (response.status.as_u16() == 200).then(|| response.text().trim().parse().ok())?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_share_a_store_that_survives_a_node_and_the_workload() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = "replicas: 3\nuses: { keyvalue: { default: mesh } }\nroute: { host: visits.mesh }\n";
    let text = manifest("visits", "counter", spec);
    mesh.nodes[0].deploy(&text).await;
    mesh.wait_for_replicas("visits", 3, &mesh.ids().await, TIMEOUT).await;
    wait_for("a first count", TIMEOUT, async || visit(&mesh.nodes[0]).await).await;
    let mut counted = BTreeSet::new();
    for n in 0..60 {
        let number = visit(&mesh.nodes[n % 3]).await;
        counted.extend(number.inspect(|number| assert!(!counted.contains(number), "{number} came twice")));
    }
    assert_eq!(counted.len(), 60);
    mesh.nodes[2].kill();
    let killed = Instant::now();
    let mut first = None;
    while counted.len() < 160 {
        if let Some(number) = visit(&mesh.nodes[counted.len() % 2]).await {
            assert!(counted.insert(number), "{number} came twice");
            first.get_or_insert(killed.elapsed());
        }
        assert!(killed.elapsed() < TIMEOUT, "{} were counted", counted.len());
    }
    println!("the first count {first:?} after the loss of a node, 100 after {:?}", killed.elapsed());
    mesh.nodes[2].up().await;
    // The data survives deleting the workload, unless `--data` is given.
    let last = *counted.last().unwrap();
    mesh.nodes[0].run(&["delete", "visits"]).await.ok();
    mesh.nodes[0].deploy(&text).await;
    let next = wait_for("a count", TIMEOUT, async || visit(&mesh.nodes[0]).await).await;
    assert!(next > last, "{next} after {last}");
    mesh.nodes[0].run(&["delete", "visits"]).await.ok();
    mesh.nodes[0].run(&["delete", "visits", "--data"]).await.ok();
    mesh.nodes[0].deploy(&text).await;
    let after_reset = wait_for("a count", TIMEOUT, async || visit(&mesh.nodes[0]).await).await;
    assert!(after_reset < 10, "{after_reset}");
}
