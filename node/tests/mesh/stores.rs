//! A store that the replicas of a workload share, kept by nodes of the mesh.

use crate::support::{Mesh, Node, manifest, secs, turn, until, web};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const PATIENCE: Duration = secs(60);

/// Counts one visit; none where there is no answer.
async fn visit(node: &Node) -> Option<u64> {
    let answer = web(node.ingress(), "visits.mesh", "/", "").await.ok()?;
    (answer.status.as_u16() == 200).then(|| answer.text().trim().parse().ok())?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_share_a_store_that_survives_a_node_and_the_workload() {
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = "replicas: 3\nuses: { keyvalue: { default: mesh } }\nroute: { host: visits.mesh }\n";
    let text = manifest("visits", "counter", spec);
    mesh.nodes[0].deploy(&text).await;
    mesh.settled("visits", 3, &mesh.ids().await, PATIENCE).await;
    until("a first count", PATIENCE, async || visit(&mesh.nodes[0]).await).await;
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
        assert!(killed.elapsed() < PATIENCE, "{} were counted", counted.len());
    }
    println!("the first count {first:?} after the loss of a node, 100 after {:?}", killed.elapsed());
    mesh.nodes[2].up().await;
    // The data outlives the workload, unless it is deleted with it.
    let last = *counted.last().unwrap();
    mesh.nodes[0].run(&["delete", "visits"]).await.ok();
    mesh.nodes[0].deploy(&text).await;
    let next = until("a count", PATIENCE, async || visit(&mesh.nodes[0]).await).await;
    assert!(next > last, "{next} after {last}");
    mesh.nodes[0].run(&["delete", "visits"]).await.ok();
    mesh.nodes[0].run(&["delete", "visits", "--data"]).await.ok();
    mesh.nodes[0].deploy(&text).await;
    let anew = until("a count", PATIENCE, async || visit(&mesh.nodes[0]).await).await;
    assert!(anew < 10, "{anew}");
}
