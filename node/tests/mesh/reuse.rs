//! Tests that a manifest turns the reuse of instances on and off, and that changes discard them.

use crate::support::{Mesh, acquire_permit, component_path, manifest, secs, wait_for};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_is_reused_until_its_configuration_a_secret_or_its_revision_changes() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, dir) = (&mesh.nodes[0], tempfile::tempdir().unwrap());
    let component = dir.path().join("counter.wasm");
    std::fs::write(&component, wat::parse_str(COUNTER).unwrap()).unwrap();
    let deploy = async |spec: &str| {
        let text = manifest("count", "greeter", spec);
        node.deploy(&text.replace(component_path("greeter").to_str().unwrap(), component.to_str().unwrap()))
            .await;
    };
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
