//! Tests exclusive work with a counter that keeps its value in the slot store and survives the loss of its
//! node.

use crate::support::{Mesh, Node, acquire_permit, http_request, manifest, secs, wait_for};
use orbweave_node::api::types::ExclusiveView;
use std::net::SocketAddr;

const SPEC: &str = "partition: { class: exclusive, lease: 2s }\nroute: { host: counter.mesh }\n";

/// Sends one request, and returns the counter's value, or the response if it has none.
async fn increment_counter(node: &Node) -> Result<u64, String> {
    let response = http_request(node.ingress(), "counter.mesh", "/", "").await?;
    let text = response.text();
    let value = text.trim().parse().ok().filter(|_| response.status.is_success());
    value.ok_or_else(|| format!("{}: {text}", response.status))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counter_continues_after_its_voters_change_and_its_node_is_killed() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[]), ("n4", &[])]).await;
    let ids = mesh.ids().await;
    mesh.nodes[0].deploy(&manifest("counter", "counter", SPEC)).await;
    mesh.wait_for_replicas("counter", 1, &ids, secs(30)).await;
    let mut last =
        wait_for("a first number", secs(30), async || increment_counter(&mesh.nodes[0]).await.ok()).await;
    for _ in 0..20 {
        let next = increment_counter(&mesh.nodes[1]).await.unwrap();
        assert_eq!(next, last + 1);
        last = next;
    }
    for (before, after, reason) in [
        ("lease: 2s", "lease: 5s", "counter has a lease of 2000ms, which cannot be changed"),
        ("class: exclusive, lease: 2s", "", "counter is exclusive and must remain so"),
    ] {
        let file = mesh.root.path().join("other.yaml");
        std::fs::write(&file, manifest("counter", "counter", &SPEC.replace(before, after))).unwrap();
        let plan = mesh.nodes[0].run(&["plan", "-f", file.to_str().unwrap()]).await;
        assert!(
            plan.stdout.contains(&format!("The deployment would be rejected: {reason}")),
            "{}{}",
            plan.stdout,
            plan.stderr
        );
    }
    let voters = async |args: &[&str]| {
        let args = [&["voters", "counter", "-o", "json"], args].concat();
        mesh.nodes[0].run(&args).await.json::<ExclusiveView>()
    };
    let first = voters(&[]).await;
    assert_eq!((first.voters.len(), first.before.len()), (3, 0));
    // Replace the first voter with the fourth node.
    let new: Vec<String> = ids.iter().filter(|id| **id != first.voters[0]).map(ToString::to_string).collect();
    voters(&["--to", &new.join(",")]).await;
    // No increment is lost during the change of voters.
    for _ in 0..20 {
        let next = increment_counter(&mesh.nodes[2]).await.unwrap();
        assert_eq!(next, last + 1);
        last = next;
    }
    wait_for("the new voters lend", secs(30), async || voters(&[]).await.before.is_empty().then_some(()))
        .await;
    for _ in 0..20 {
        let next = increment_counter(&mesh.nodes[1]).await.unwrap();
        assert_eq!(next, last + 1);
        last = next;
    }
    let holder = mesh.nodes[0].holders("counter").await[0];
    let holder = ids.iter().position(|id| *id == holder).unwrap();
    mesh.nodes[holder].kill();
    let other = (holder + 1) % 4;
    let next = wait_for("a number after the kill", secs(60), async || {
        increment_counter(&mesh.nodes[other]).await.ok()
    })
    .await;
    assert!(next > last, "{next} after {last}");
    // An interrupted request may still have incremented the counter.
    assert!(next <= last + 100, "{next} after {last}");
}

/// Sends a request that takes `ms` milliseconds, and returns the response status.
async fn request_sleep(at: SocketAddr, ms: u32) -> Result<u16, String> {
    http_request(at, "slow.mesh", &format!("/?ms={ms}"), "").await.map(|response| response.status.as_u16())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_flight_request_is_aborted_when_its_instance_is_replaced() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let spec = |place: &str| {
        let spec = format!(
            "partition: {{ class: exclusive, lease: 2s }}\nlimits: {{ callTime: 5m }}\n\
             env: {{ PLACE: {place} }}\nroute: {{ host: slow.mesh, deadline: 5m }}\n"
        );
        manifest("slow", "sleep-then-answer", &spec)
    };
    node.deploy(&spec("here")).await;
    let at = node.ingress();
    wait_for("it answers", secs(30), async || (request_sleep(at, 1).await == Ok(200)).then_some(())).await;
    let long = tokio::spawn(request_sleep(at, 240_000));
    // These requests follow the long one, so it has reached the instance when they complete.
    for _ in 0..20 {
        assert_eq!(request_sleep(at, 1).await, Ok(200));
    }
    node.deploy(&spec("there")).await;
    let result = tokio::time::timeout(secs(60), long).await.expect("it goes on").unwrap();
    assert_ne!(result, Ok(200));
    assert_eq!(request_sleep(at, 1).await, Ok(200));
}
