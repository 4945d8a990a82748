//! Tests `orbweave convert`, and runs what it produces.

use crate::support::{Mesh, Node, acquire_permit, component_path, secs};
use serde_json::Value;
use std::path::Path;

/// A guest of Spin's interfaces. `variable` returns a variable, `add` sets a key and returns all keys, and
/// `query` calls an interface that nodes lack.
const SPIN_GUEST: &str = r#"
(component
  (import "fermyon:spin/variables@2.0.0" (instance $variables
    (type $v (variant (case "invalid-name" string) (case "undefined" string) (case "provider" string)
      (case "other" string)))
    (export "error" (type $error (eq $v)))
    (export "get" (func (param "name" string) (result (result string (error $error)))))))
  (import "fermyon:spin/key-value@2.0.0" (instance $kv
    (export "store" (type $store (sub resource)))
    (type $v (variant (case "store-table-full") (case "no-such-store") (case "access-denied") (case "other" string)))
    (export "error" (type $error (eq $v)))
    (export "[static]store.open" (func (param "label" string) (result (result (own $store) (error $error)))))
    (export "[method]store.set" (func (param "self" (borrow $store)) (param "key" string) (param "value" (list u8))
      (result (result (error $error)))))
    (export "[method]store.get-keys" (func (param "self" (borrow $store))
      (result (result (list string) (error $error)))))))
  (import "fermyon:spin/sqlite@2.0.0" (instance (export "connection" (type (sub resource)))))
  (import "fermyon:spin/mysql@2.0.0" (instance $mysql (export "open" (func))))
  (core module $heap
    (memory (export "memory") 1)
    (global $next (mut i32) (i32.const 1024))
    (func (export "realloc") (param i32 i32 i32 i32) (result i32)
      (global.get $next)
      (global.set $next (i32.add (global.get $next) (i32.const 1024)))))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (alias core export $heap "realloc" (core func $realloc))
  (core func $get (canon lower (func $variables "get") (memory $memory) (realloc $realloc)))
  (core func $open (canon lower (func $kv "[static]store.open") (memory $memory) (realloc $realloc)))
  (core func $set (canon lower (func $kv "[method]store.set") (memory $memory) (realloc $realloc)))
  (core func $keys (canon lower (func $kv "[method]store.get-keys") (memory $memory) (realloc $realloc)))
  (core func $query (canon lower (func $mysql "open")))
  (core module $m
    (import "" "memory" (memory 1))
    (import "" "get" (func $get (param i32 i32 i32)))
    (import "" "open" (func $open (param i32 i32 i32)))
    (import "" "set" (func $set (param i32 i32 i32 i32 i32 i32)))
    (import "" "keys" (func $keys (param i32 i32)))
    (import "" "query" (func $query))
    (func $expect-ok (if (i32.load8_u (i32.const 16)) (then (unreachable))))
    (func (export "variable") (param i32 i32) (result i32)
      (call $get (local.get 0) (local.get 1) (i32.const 16))
      (call $expect-ok)
      (i32.const 20))
    (func (export "add") (param i32 i32 i32 i32) (result i32)
      (local $store i32)
      (call $open (local.get 0) (local.get 1) (i32.const 16))
      (call $expect-ok)
      (local.set $store (i32.load (i32.const 20)))
      (call $set (local.get $store) (local.get 2) (local.get 3) (i32.const 0) (i32.const 1) (i32.const 16))
      (call $expect-ok)
      (call $keys (local.get $store) (i32.const 16))
      (call $expect-ok)
      (i32.const 20))
    (func (export "query") (call $query)))
  (core instance $i (instantiate $m (with "" (instance
    (export "memory" (memory $memory)) (export "get" (func $get)) (export "open" (func $open))
    (export "set" (func $set)) (export "keys" (func $keys)) (export "query" (func $query))))))
  (func (export "variable") (param "name" string) (result string)
    (canon lift (core func $i "variable") (memory $memory) (realloc $realloc)))
  (func (export "add") (param "store" string) (param "key" string) (result (list string))
    (canon lift (core func $i "add") (memory $memory) (realloc $realloc)))
  (func (export "query") (canon lift (core func $i "query"))))"#;

const SPIN_APPLICATION: &str = r#"
spin_manifest_version = 2
application = { name = "My Shop", version = "1.10" }

[variables]
city = { default = "Oslo: # \"north\"" }
token = { default = "hidden-default", secret = true }

[[trigger.http]]
route = "/..."
component = "web"

[[trigger.http]]
route = { private = true }
component = "one"

[[trigger.http]]
route = { private = true }
component = "two"

[[trigger.http]]
route = { private = true }
component = "bare"

[[trigger.redis]]
channel = "orders"
component = "one"

[component.web]
source = "web.wasm"
allowed_outbound_hosts = ["https://unused.example"]

[component.one]
source = "guest.wasm"
key_value_stores = ["my_cart"]
sqlite_databases = ["default"]
variables = { greeting = "Hello, {{ city }}", api_token = "{{ token }}" }

[component.two]
source = "async.wasm"
key_value_stores = ["my_cart"]
variables = { city = "{{city}}" }

[component.bare]
source = "guest.wasm"
"#;

/// Converts `source`, and returns the manifest and the differences, one per line.
pub async fn convert(node: &Node, file: &Path, source: &str, flags: &[&str]) -> (String, String) {
    std::fs::write(file, source).unwrap();
    let args = [&["convert", file.to_str().unwrap(), "-o", "json"], flags].concat();
    let conversion: Value = node.run(&args).await.json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let differences = conversion["differences"].as_array().unwrap().iter();
    let lines = differences.map(|entry| format!("{}: {}\n", text(&entry["field"]), text(&entry["message"])));
    (text(&conversion["manifest"]), lines.collect())
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn converted_spin_application_has_its_variables_and_shared_store() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, dir) = (&mesh.nodes[0], tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("guest.wasm"), wat::parse_str(SPIN_GUEST).unwrap()).unwrap();
    let async_guest = SPIN_GUEST
        .replace("fermyon:spin/variables@2.0.0", "spin:variables/variables@3.0.0")
        .replace(r#"(param "name" string)"#, r#"async (param "name" string)"#);
    std::fs::write(dir.path().join("async.wasm"), wat::parse_str(async_guest).unwrap()).unwrap();
    std::fs::copy(component_path("hello-http"), dir.path().join("web.wasm")).unwrap();
    let file = dir.path().join("spin.toml");
    let (manifest, differences) = convert(node, &file, SPIN_APPLICATION, &[]).await;
    assert!(!manifest.contains("hidden-default") && manifest.contains("sqlite:"), "{manifest}");
    assert_contains(
        &differences,
        &[
            "component.one.sqlite_databases: the databases start empty",
            "component.one.variables.api_token: is secret",
            "component.one: these imports are stubs that fail when called: fermyon:spin/mysql@2.0.0\n",
            "component.bare: the manifest grants nothing to these imports: fermyon:spin/variables@2.0.0, ",
            "trigger.redis: has no equivalent",
        ],
    );
    assert_contains(
        &node.run(&["deploy", "-f", file.to_str().unwrap()]).await.failed(),
        &["orbweave convert"],
    );

    node.set_secret("api_token", "opensesame").await;
    node.deploy(&manifest).await;
    assert_contains(&node.wait_for_response("any.example", secs(30)).await, &["Hello"]);
    let call = async |workload: &str, function: &str, arguments: &str| {
        node.run(&["call", workload, function, arguments]).await
    };
    assert_contains(
        &call("my-shop-one", "variable", r#""greeting""#).await.ok(),
        &["Hello, Oslo: # ", "north"],
    );
    assert_contains(&call("my-shop-one", "variable", r#""api_token""#).await.ok(), &["opensesame"]);
    assert_contains(&call("my-shop-two", "variable", r#""city""#).await.ok(), &["Oslo"]);
    call("my-shop-bare", "variable", r#""api_token""#).await.failed();
    call("my-shop-one", "add", r#""my_cart", "apple""#).await.ok();
    assert_contains(&call("my-shop-two", "add", r#""my_cart", "pear""#).await.ok(), &["apple", "pear"]);
    call("my-shop-bare", "add", r#""my_cart", "pear""#).await.failed();
    assert_contains(&call("my-shop-one", "query", "").await.failed(), &["fermyon:spin/mysql@2.0.0#open"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn converted_workload_deployment_links_its_components() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, dir) = (&mesh.nodes[0], tempfile::tempdir().unwrap());
    let source = "
apiVersion: v1
kind: Service
---
apiVersion: runtime.wasmcloud.dev/v1alpha1
kind: WorkloadDeployment
metadata: { name: welcome }
spec:
  replicas: 1
  template:
    spec:
      hostSelector: { hostgroup: default }
      hostInterfaces:
        - { namespace: wasi, package: http, interfaces: [incoming-handler], config: { host: welcome.example } }
        - { namespace: wasmcloud, package: postgres, interfaces: [query] }
      components:
        - { name: greeter, image: 'registry.invalid/greeter:1', poolSize: 2, imagePullPolicy: Always }
        - { name: web, image: 'registry.invalid/web:1' }
";
    let file = dir.path().join("workload.yaml");
    let (_, differences) = convert(node, &file, source, &[]).await;
    assert_contains(&differences, &["components[1]: the component was not read", "`--component web=FILE`"]);

    let [greeter, web] = [("greeter", "greeter"), ("web", "welcome")]
        .map(|(name, guest)| format!("--component={name}={}", component_path(guest).display()));
    let (manifest, differences) = convert(node, &file, source, &[&greeter, &web]).await;
    let expected = ["document 1: this Service", "imagePullPolicy: has no", "names no server and database"];
    assert_contains(&differences, &expected);
    assert_eq!(differences.lines().count(), expected.len(), "{differences}");
    node.deploy(&manifest).await;
    node.wait_for_response("welcome.example", secs(30)).await;
}

#[tokio::test]
async fn wadm_links_become_grants_and_invalid_input_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(dir.path(), "a", &[]);
    let source = "
apiVersion: core.oam.dev/v1beta1
kind: Application
metadata: { name: Counter, annotations: { version: v0.2.0 } }
spec:
  components:
    - name: counter
      type: component
      properties:
        image: registry.invalid/counter:1
        config: [{ name: own, properties: { country: no, '': x } }, { name: elsewhere }]
      traits:
        - { type: spreadscaler, properties: { instances: 50, spread: [{ requirements: { zone: eu } }] } }
        - { type: link, properties: { target: redis, namespace: wasi, package: keyvalue, interfaces: [store] } }
        - { type: link, properties: { target: { name: client }, namespace: wasi, package: http } }
    - name: server
      type: capability
      properties: { image: 'registry.invalid/server:1' }
      traits:
        - type: link
          properties:
            target: { name: counter }
            namespace: wasi
            package: http
            source: { config: [{ name: http, properties: { address: '0.0.0.0:8000', path: /count } }] }
        - type: link
          properties:
            target: counter
            namespace: wasmcloud
            package: messaging
            source_config: [{ name: nats, properties: { subscriptions: 'a.*, b.>' } }]
";
    let file = dir.path().join("wadm.yaml");
    let (manifest, differences) = convert(&node, &file, source, &["--host=count.example"]).await;
    let directory = dir.path().to_str().unwrap();
    assert_eq!(node.run(&["convert", directory, "--host=count.example"]).await.ok(), manifest);
    assert!(node.run(&["convert", directory, "--host=count.example:80"]).await.failed().contains("--host"));
    assert_contains(
        &manifest,
        &[
            "kind: Service\nmetadata:\n  name: counter\n",
            "version: v0.2.0\n",
            "country: \"no\"\n",
            "concurrency: 50\n",
            "requires: [\"zone=eu\"]\n",
            "default: mesh\n",
            "http: [\"*\"]\n",
            "host: count.example\n    path: /count\n",
            "subscribe: [\"a.*\", \"b.>\"]\n",
        ],
    );
    assert_contains(
        &differences,
        &["properties.: was left out", "config[1]: is defined outside", "address: has no"],
    );

    for (source, expected) in [
        (manifest.as_str(), "this is not a wadm application"),
        ("spin_manifest_version = 3", "only the versions 1 and 2"),
        ("spin_manifest_version = 2\n[[trigger.http]]\ncomponent = \"a\"", "no component named \"a\""),
        ("spin_manifest_version = 2", "no component that can run"),
        ("a: b\n---\nc: [\n", "wadm.yaml:"),
    ] {
        std::fs::write(&file, source).unwrap();
        assert_contains(&node.run(&["convert", file.to_str().unwrap()]).await.failed(), &[expected]);
    }
}
