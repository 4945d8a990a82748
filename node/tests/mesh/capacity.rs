//! Tests that a node fits the memory and address space that it is given.

use crate::support::{Mesh, acquire_permit, async_guest, component_path, http_request, manifest};
use orbweave_requires::requires;
use serde_json::Value;

#[requires("prlimit")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_engines_serve_more_requests_than_fit_a_short_address_space() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mut mesh.nodes[0];
    node.kill();
    let limit = format!("--as={}", 256u64 << 30);
    node.spawn_command(node.command(&["prlimit", &limit], &["up", "--listen=127.0.0.1", "--no-mdns"]));
    node.wait_until_ready().await;
    node.deploy(&manifest("plain", "hello-http", "replicas: 1\nroute: { host: plain }\n")).await;
    let text = manifest("concurrent", "hello-http", "replicas: 1\nroute: { host: concurrent }\n");
    let [plain, concurrent] = [component_path("hello-http"), async_guest("serve-async")];
    node.deploy(&text.replace(plain.to_str().unwrap(), concurrent.to_str().unwrap())).await;

    for host in ["plain", "concurrent"] {
        let requests = (0..50).map(|_| http_request(node.ingress(), host, "/", ""));
        for response in futures::future::join_all(requests).await {
            assert_eq!(response.unwrap().status, 200);
        }
    }
    let findings = node.get::<Value>("/v1/doctor").await.to_string();
    assert!(findings.contains("21 calls can run concurrently"), "{findings}");
    let nodes: Value = node.run(&["nodes", "-o", "json"]).await.json();
    assert_eq!(nodes[0]["version"], env!("ORBWEAVE_VERSION"));
}
