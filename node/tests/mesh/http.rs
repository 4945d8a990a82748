//! Tests how the ingress routes, retries and rejects requests.

use crate::support::{
    HttpResponse, Mesh, Node, acquire_permit, component_bytes, http_expect_continue, http_post_chunked,
    http_request, manifest, secs, wait_for,
};
use bytes::Bytes;
use orbweave_model::NodeId;
use orbweave_model::limit::BODY_BYTES_MAX;
use orbweave_node::api::types::Status;
use orbweave_node::ingress::{ATTEMPTS_HEADER, REPLICA_HEADER, in_flight_key};
use tokio::task::JoinHandle;

fn spawn_request(
    node: &Node,
    host: &'static str,
    path: &'static str,
) -> JoinHandle<Result<HttpResponse, String>> {
    let at = node.ingress();
    tokio::spawn(async move { http_request(at, host, path, "").await })
}

/// Waits until `entry` has at least `count` requests in flight to the node `at`.
async fn wait_for_in_flight(entry: &Node, at: NodeId, count: u64) {
    wait_for("a request in flight", secs(10), async || {
        let status: Status = entry.get("/v1/status").await;
        (status.counters.get(&in_flight_key(at)).copied().unwrap_or(0) >= count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_whose_replica_dies_is_retried_only_on_an_idempotent_route() {
    let _permit = acquire_permit().await;
    let worker: &[&str] = &["--label=role=worker"];
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", worker), ("n3", worker)]).await;
    let ids = mesh.ids().await;
    for (name, idempotent, deadline) in [("again", true, "40s"), ("once", false, "60s")] {
        let spec = format!(
            "placement: {{ requires: [role=worker] }}\nlimits: {{ callTime: 30s }}\n\
             route: {{ host: {name}.mesh, idempotent: {idempotent}, deadline: {deadline} }}\n"
        );
        mesh.nodes[0].deploy(&manifest(name, "sleep-then-answer", &spec)).await;
    }
    for (name, host) in [("again", "again.mesh"), ("once", "once.mesh")] {
        let holder = mesh.nodes[0].holders(name).await[0];
        let victim = ids.iter().position(|id| *id == holder).unwrap();
        let request = spawn_request(&mesh.nodes[0], host, "/?ms=4000");
        wait_for_in_flight(&mesh.nodes[0], holder, 1).await;
        mesh.nodes[victim].kill();
        let response = request.await.unwrap().unwrap();
        if name == "again" {
            assert_eq!((response.status.as_u16(), response.text().as_str()), (200, "slept 4000 ms\n"));
            assert_ne!(response.header(ATTEMPTS_HEADER), "1");
            let other = ids.iter().find(|id| response.header(REPLICA_HEADER).starts_with(&id.short()));
            assert!(other.is_some_and(|id| *id != holder && *id != ids[0]), "{response:?}");
        } else {
            // The guest may or may not have finished, so the request is not retried. The client gets the
            // error when the node is declared down, not at the deadline.
            let (status, error_code) = (response.status.as_u16(), response.header("orbweave-error"));
            assert_eq!((status, error_code), (502, "indeterminate"), "{response:?}");
            assert!(response.text().contains("it may already have been executed"), "{response:?}");
            assert_eq!(response.header(ATTEMPTS_HEADER), "1");
        }
        mesh.nodes[victim].up().await;
        mesh.wait_until_connected(secs(60)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_of_sixteen_mebibytes_pass_and_longer_ones_are_refused() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=role=worker"]), ("n2", &[])]).await;
    for (name, idempotent) in [("held", true), ("passed", false)] {
        let spec = format!(
            "placement: {{ requires: [role=worker] }}\nresources: {{ memory: 64Mi }}\n\
             route: {{ host: {name}.mesh, idempotent: {idempotent}, deadline: 30s }}\n"
        );
        mesh.nodes[0].deploy(&manifest(name, "echo-body", &spec)).await;
    }
    let largest: Bytes = component_bytes("sea-watch").into_iter().cycle().take(BODY_BYTES_MAX).collect();
    let oversized: Bytes = largest.iter().copied().chain([0]).collect();
    // Send to the node that runs the guest, and through another node.
    for node in &mesh.nodes {
        for host in ["held.mesh", "passed.mesh"] {
            node.wait_for_response(host, secs(20)).await;
            let echoed = http_request(node.ingress(), host, "/", largest.clone()).await.unwrap();
            assert_eq!(echoed.status, 200, "{} at {}", host, node.name);
            assert!(echoed.body == largest, "{host} at {}: {} bytes back", node.name, echoed.body.len());
            let echoed = http_post_chunked(node.ingress(), host, "/", largest.clone()).await.unwrap();
            assert!(echoed.body == largest, "{host} at {}: {} bytes back", node.name, echoed.body.len());

            let refused = http_expect_continue(node.ingress(), host, oversized.len()).await;
            assert!(refused.starts_with("HTTP/1.1 413 "), "{host} at {}: {refused}", node.name);
            assert!(refused.contains("exceeds the limit of 16777216 bytes"), "{refused}");
        }
        let refused = http_post_chunked(node.ingress(), "held.mesh", "/", oversized.clone()).await.unwrap();
        assert_eq!(refused.status, 413, "{}", refused.text());
        // This route streams the body, so the response may have started, but it never completes successfully.
        if let Ok(response) = http_post_chunked(node.ingress(), "passed.mesh", "/", oversized.clone()).await {
            assert!(!response.status.is_success(), "{} bytes back", response.body.len());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unrouted_request_gets_404_with_a_hint_to_list_the_routes() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh, path: /api }\n")).await;
    let found = http_request(node.ingress(), "HELLO.mesh:8080", "/api/x?y=1", "").await.unwrap();
    assert_eq!(found.text(), "Hello from the mesh: GET /api/x?y=1\n");
    for (host, path) in [("nobody.mesh", "/api"), ("hello.mesh", "/other"), ("", "/")] {
        let response = http_request(node.ingress(), host, path, "").await.unwrap();
        assert_eq!(response.status, 404, "{host}{path}: {response:?}");
        assert!(response.text().contains("orbweave get"), "{}", response.text());
    }
}
