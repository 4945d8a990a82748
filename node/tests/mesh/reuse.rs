//! Tests the reuse of instances on a node: its settings, isolation, messages, outgoing requests and fallback.

use crate::support::{Mesh, Node, acquire_permit, component_path, http_request, manifest, secs, wait_for};
use std::collections::BTreeSet;

/// A component whose function `next` counts the calls of its instance.
const COUNTER: &str = r#"
(component
  (import "wasi:config/store@0.2.0-draft" (instance
    (type $variants (variant (case "upstream" string) (case "io" string)))
    (export "error" (type $error (eq $variants)))
    (export "get" (func (param "key" string) (result (result (option string) (error $error)))))))
  (core module $m
    (global $calls (mut i32) (i32.const 0))
    (func (export "next") (result i32)
      (global.set $calls (i32.add (global.get $calls) (i32.const 1)))
      (global.get $calls)))
  (core instance $i (instantiate $m))
  (func (export "next") (result u32) (canon lift (core func $i "next")))
)"#;

/// Deploys [`COUNTER`] as the workload `name`.
async fn deploy_counter(node: &Node, name: &str, spec: &str) {
    let dir = tempfile::tempdir().unwrap();
    let component = dir.path().join("counter.wasm");
    std::fs::write(&component, wat::parse_str(COUNTER).unwrap()).unwrap();
    let text = manifest(name, "greeter", spec);
    node.deploy(&text.replace(component_path("greeter").to_str().unwrap(), component.to_str().unwrap()))
        .await;
}

/// Deploys `desk`, which publishes each request's body to `orders`.
async fn deploy_publisher(node: &Node) {
    let spec = "reuse: true\nmessages: { publish: [orders] }\nroute: { host: desk.mesh }\n";
    node.deploy(&manifest("desk", "publish-request", spec)).await;
}

/// Deploys `kitchen`, which handles the messages of `orders` one at a time.
async fn deploy_subscriber(node: &Node, reuse: &str) {
    let spec = format!(
        "reuse: {reuse}\nlimits: {{ concurrency: 1 }}\nenv: {{ REFUSES: bad }}\n\
         messages: {{ subscribe: [orders] }}\n"
    );
    node.deploy(&manifest("kitchen", "print-message", &spec)).await;
}

/// Publishes `order 0` to `order 3`, with `failing` between them, so that `failing` is an instance's second
/// call unless its instance is kept. Returns the subscriber's log once it has handled all orders.
async fn publish_orders_between(node: &Node, failing: &str) -> String {
    for text in ["order 0", failing, "order 1", failing, "order 2", failing, "order 3"] {
        let response = http_request(node.ingress(), "desk.mesh", "/orders", text.to_owned()).await.unwrap();
        assert_eq!(response.status, 202, "{}", response.text());
    }
    wait_for("all orders", secs(60), async || {
        Some(log(node, "kitchen").await).filter(|log| log.matches(" orders order ").count() >= 4)
    })
    .await
}

async fn log(node: &Node, workload: &str) -> String {
    node.run(&["logs", workload]).await.ok()
}

/// Returns whether the node's metrics report a fallback to fresh instances.
async fn has_reuse_failed(node: &Node) -> bool {
    let metrics = node.client.get_bytes("/metrics").await.unwrap();
    String::from_utf8_lossy(&metrics).contains(r#"orbweave_findings{code="reuse-failed",level="warning"} 1"#)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_is_reused_until_its_configuration_a_secret_or_its_revision_changes() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let deploy = async |spec: &str| deploy_counter(node, "count", spec).await;
    let next = async || node.run(&["call", "count", "next"]).await.ok().trim().to_owned();
    let expect_new_instance = async |reason: &str| {
        wait_for(reason, secs(30), async || (next().await == "1").then_some(())).await;
    };
    let uses = |region: &str| format!("uses: {{ config: {{ region: {region} }}, secrets: [token] }}\n");
    node.set_secret("token", "first-value").await;

    deploy(&uses("north")).await;
    assert_eq!([next().await, next().await], ["1", "1"]);
    deploy(&format!("reuse: {{ idle: 1h }}\n{}", uses("north"))).await;
    wait_for("reuse", secs(30), async || (next().await == "2").then_some(())).await;

    node.set_secret("token", "second-value").await;
    expect_new_instance("the new secret").await;
    assert_eq!(next().await, "2");
    deploy(&format!("reuse: {{ idle: 1h }}\n{}", uses("south"))).await;
    expect_new_instance("the new configuration").await;
    assert_eq!(next().await, "2");
    deploy(&format!("reuse: {{ idle: 1h }}\nenv: {{ A: b }}\n{}", uses("south"))).await;
    expect_new_instance("the new revision").await;

    deploy(&format!("reuse: false\nenv: {{ A: b }}\n{}", uses("south"))).await;
    expect_new_instance("the end of reuse").await;
    assert_eq!(next().await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_limits_are_rejected_with_their_field() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("service.yaml");
    for (reuse, message) in [
        ("{ instances: 0 }", "0 is out of bounds: 1 to 1024"),
        ("{ idle: 2d }", "1ms to 1d"),
        ("{ request: 5 }", "requests"),
        ("16", "must be true, false, or a map"),
    ] {
        std::fs::write(&file, manifest("hello", "hello-http", &format!("reuse: {reuse}\n"))).unwrap();
        let error = mesh.nodes[0].run(&["deploy", "-f", file.to_str().unwrap()]).await.failed();
        assert!(error.contains("spec.reuse") && error.contains(message), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workloads_with_the_same_component_share_no_instance() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    for name in ["left", "right"] {
        deploy_counter(node, name, "reuse: { idle: 1h }\nuses: { config: { region: north } }\n").await;
    }
    for (name, count) in [("left", "1"), ("left", "2"), ("right", "1"), ("left", "3"), ("right", "2")] {
        assert_eq!(node.run(&["call", name, "next"]).await.ok().trim(), count, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_messages_do_not_end_reuse_and_each_message_has_its_own_id() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    deploy_publisher(node).await;
    deploy_subscriber(node, "{ idle: 1h }").await;
    let text = publish_orders_between(node, "bad").await;
    assert!(text.contains("bad is refused here") && !text.contains("reuse"), "{text}");
    let ids = text.lines().filter_map(|line| line.split_once(" orders order ")?.0.rsplit(' ').next());
    assert_eq!(ids.collect::<BTreeSet<_>>().len(), 4, "{text}");
    assert!(!log(node, "desk").await.contains("reuse"));
    assert!(!has_reuse_failed(node).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fallback_to_fresh_instances_is_a_finding_until_reuse_is_turned_off() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    deploy_publisher(node).await;
    deploy_subscriber(node, "{ idle: 1h }").await;
    publish_orders_between(node, "trap").await;
    assert!(has_reuse_failed(node).await);
    // The dashboard lists the findings of the status.
    for args in [&["status", "-o", "json"][..], &["doctor"]] {
        let text = node.run(args).await.stdout;
        assert!(text.contains("kitchen does not survive reuse"), "{text}");
    }
    deploy_subscriber(node, "false").await;
    wait_for("the end of the finding", secs(30), async || (!has_reuse_failed(node).await).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outgoing_requests_leave_nothing_behind_and_lose_a_withdrawn_permission() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let deploy_front = async |allowed: &str| {
        let spec = format!("reuse: true\nroute: {{ host: front.mesh }}\nuses: {{ http: [{allowed}] }}\n");
        node.deploy(&manifest("front", "fetch-url", &spec)).await;
    };
    let fetch = async |body: &str| {
        http_request(node.ingress(), "front.mesh", "/http://echo.mesh/", body.to_owned()).await.unwrap()
    };
    node.deploy(&manifest("echo", "echo-body", "reuse: true\nroute: { host: echo.mesh }\n")).await;
    deploy_front("echo.mesh").await;
    for round in 0..10 {
        let body = format!("request {round}\n").repeat(1 + round * 1_000);
        assert!(fetch(&body).await.text() == body, "round {round}");
    }
    for workload in ["front", "echo"] {
        let text = log(node, workload).await;
        assert!(!text.contains("reuse"), "{text}");
    }
    deploy_front("other.mesh").await;
    let is_denied = async || fetch("again").await.text().contains("HttpRequestDenied").then_some(());
    wait_for("the denial", secs(30), is_denied).await;
}
