//! Tests stores that several workloads share, and the names and data of deleted workloads.

use crate::support::{
    CommandOutput, Keys, Mesh, Node, acquire_permit, component_path, http_put, http_request, now_ms, secs,
    wait_for,
};
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::{Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use std::time::Duration;

const TIMEOUT: Duration = secs(60);

/// Returns the specification of a service at `host` that stores values or objects under their request paths.
fn spec(host: &str, uses: &str) -> String {
    let guest = component_path(if uses.starts_with("blobstore") { "keep-object" } else { "keep-value" });
    format!(
        "{{ component: {}, version: 1.0.0, route: {{ host: {host} }}, uses: {{ {uses} }} }}",
        guest.display()
    )
}

fn manifest(kind: &str, (namespace, name): (&str, &str), spec: &str) -> String {
    let metadata = format!("{{ name: {name}, namespace: {namespace} }}");
    format!("apiVersion: orbweave.dev/v1alpha1\nkind: {kind}\nmetadata: {metadata}\nspec: {spec}\n")
}

fn service(namespace: &str, name: &str, store: &str) -> String {
    manifest("Service", (namespace, name), &spec(name, &format!("keyvalue: {{ default: {store} }}")))
}

fn application(namespace: &str, name: &str, parts: &[(&str, &str)]) -> String {
    let parts: Vec<_> = parts.iter().map(|(part, uses)| format!("{part}: {}", spec(part, uses))).collect();
    manifest("Application", (namespace, name), &format!("{{ components: {{ {} }} }}", parts.join(", ")))
}

/// Runs `deploy` or `plan`.
async fn apply(node: &Node, command: &str, manifest: &str) -> CommandOutput {
    let file = node.dir.path().join("manifest.yaml");
    std::fs::write(&file, manifest).unwrap();
    node.run(&[command, "-f", file.to_str().unwrap()]).await
}

async fn put(node: &Node, host: &str, path: &str, value: &str) {
    wait_for(&format!("a write to {host}"), TIMEOUT, async || {
        (http_put(node.ingress(), host, path, value.into()).await.ok()?.status == 200).then_some(())
    })
    .await;
}

/// Waits until the guest can read its store, and returns the stored value, if any.
async fn get(node: &Node, host: &str, path: &str) -> Option<String> {
    wait_for(&format!("a read from {host}"), TIMEOUT, async || {
        let response = http_request(node.ingress(), host, path, "").await.ok()?;
        match response.status.as_u16() {
            200 => Some(Some(response.text())),
            404 if response.text().starts_with("nothing is kept") => Some(None),
            _ => None,
        }
    })
    .await
}

async fn fetch_spec(node: &Node, name: &str) -> (WorkloadSpec, WorkloadOptions) {
    let body = node.client.get_bytes(&format!("/v1/workloads/{name}/spec")).await.unwrap();
    (WorkloadSpec::decode(&body).unwrap(), WorkloadOptions::decode(&body).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_shares_a_store_and_a_container_until_they_are_deleted_by_name() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let [node, other, _] = &mesh.nodes[..] else { unreachable!() };
    let (values, objects) =
        ("keyvalue: { default: { shared: true } }", "blobstore: { objects: { shared: photos } }");
    let parts = [("api", values), ("worker", values), ("upload", objects), ("thumbs", objects)];
    let shop = application("default", "shop", &parts);
    let plan = apply(node, "plan", &shop).await.stdout;
    assert_eq!(plan.matches("shared:shop-default keyvalue").count(), 1, "{plan}");
    let output = apply(node, "deploy", &shop).await.ok();
    assert!(output.contains("Created shared:photos: blobstore mesh"), "{output}");

    put(node, "api", "/order", "seven").await;
    put(node, "upload", "/cat", "a picture").await;
    assert_eq!(get(other, "worker", "/order").await.as_deref(), Some("seven"));
    assert_eq!(get(other, "thumbs", "/cat").await.as_deref(), Some("a picture"));
    let again = apply(node, "deploy", &shop).await.ok();
    assert!(again.lines().all(|line| line.contains("is unchanged")), "{again}");
    assert_eq!(fetch_spec(node, "shared--default--photos").await.0.generation, 1);
    let error = node.run(&["provider", "set", "shop-api", "keyvalue=mesh"]).await.failed();
    assert!(error.contains("shared store cannot be swapped"), "{error}");
    let listed = node.run(&["get", "--all"]).await.ok();
    assert!(!listed.contains("shared--"), "{listed}");
    assert!(node.events().await.iter().all(|event| !format!("{event:?}").contains("is deleted")));

    let deleted = node.run(&["delete", "shop-api", "--data"]).await;
    assert!(deleted.stderr.contains("still used by shop-worker"), "{deleted:?}");
    let error = node.run(&["delete", "shared:shop-default", "--data"]).await.failed();
    assert!(error.contains("is used by shop-worker"), "{error}");
    assert_eq!(get(node, "worker", "/order").await.as_deref(), Some("seven"));

    node.run(&["delete", "shop"]).await.ok();
    assert!(node.run(&["delete", "shared:shop-default"]).await.failed().contains("add --data"));
    node.run(&["delete", "shared:shop-default", "--data"]).await.ok();
    apply(node, "deploy", &shop).await.ok();
    assert_eq!(get(node, "api", "/order").await, None);
    assert_eq!(get(node, "thumbs", "/cat").await.as_deref(), Some("a picture"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_used_by_other_workloads_cannot_shrink_or_change_its_ttl() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let deploy = async |name, store| apply(node, "deploy", &service("team", name, store)).await;
    let limits = async || {
        let store = &fetch_spec(node, "shared--team--db").await.1.uses.unwrap().stores["default"];
        (store.bytes_max.unwrap() >> 20, store.lifetime_ms)
    };
    deploy("a", "{ shared: db, mesh: 8Mi, ttl: 1h }").await.ok();
    deploy("b", "{ shared: db }").await.ok();
    assert!(deploy("b", "{ shared: db, mesh: 4Mi }").await.stderr.contains("keeps its larger size"));
    assert!(deploy("b", "{ shared: db, ttl: 1s }").await.failed().contains("also used by a"));
    assert_eq!(limits().await, (8, Some(3_600_000)));
    deploy("b", "{ shared: db, mesh: 16Mi }").await.ok();
    assert_eq!(limits().await, (16, Some(3_600_000)));
    node.run(&["delete", "a"]).await.ok();
    deploy("b", "{ shared: db, mesh: 1Mi }").await.ok();
    assert_eq!(limits().await, (1, None));

    let value = "x".repeat(400 << 10);
    put(node, "b", "/1", &value).await;
    put(node, "b", "/2", &value).await;
    let third = http_put(node.ingress(), "b", "/3", value.into()).await.unwrap();
    assert!(third.text().contains("full"), "{} {}", third.status, third.text());

    let sized = |size| format!("keyvalue: {{ default: {{ shared: x, mesh: {size} }} }}");
    let conflict = application("team", "app", &[("p", &sized("1Mi")), ("q", &sized("2Mi"))]);
    assert!(apply(node, "deploy", &conflict).await.failed().contains("different values of `mesh`"));
    assert!(deploy("shared--team--y", "mesh").await.failed().contains("reserved"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_open_the_store_of_another_namespace() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    apply(node, "deploy", &service("red", "a", "{ shared: db }")).await.ok();
    apply(node, "deploy", &service("blue", "b", "{ shared: db }")).await.ok();
    put(node, "a", "/key", "private").await;
    assert_eq!(get(node, "b", "/key").await, None);

    // Forge a reference to another namespace's store, which no manifest can express.
    let (keys, (spec, mut options)) = (Keys::load(node).await, fetch_spec(node, "b").await);
    options.uses = fetch_spec(node, "a").await.1.uses;
    let body = WorkloadSpec { generation: spec.generation + 1, ..spec }.encode_with(&options);
    let hlc = Hlc { wall: Wall(now_ms() + 1), count: 0 };
    node.submit(Record::sign(&keys.operator, keys.mesh, RecordKind::WORKLOAD, "b", hlc, body)).await.unwrap();
    let response = wait_for("the new generation", TIMEOUT, async || {
        http_request(node.ingress(), "b", "/key", "").await.ok().filter(|response| response.status != 404)
    })
    .await;
    assert!(response.status.is_server_error(), "{} {}", response.status, response.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kept_data_reserves_the_workload_name_until_it_is_deleted() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let own = "keyvalue: { default: { mesh: 8Mi, acrossZones: true } }";
    apply(node, "deploy", &application("red", "shop", &[("web", own)])).await.ok();
    put(node, "web", "/key", "private").await;
    node.run(&["scale", "shop-web", "2"]).await.ok();

    // `shop-api` would be submitted first.
    let blue = application("blue", "shop", &[("api", own), ("web", own)]);
    let error = apply(node, "deploy", &blue).await.failed();
    assert!(error.contains("a workload in the namespace red"), "{error}");
    let file = node.dir.path().join("manifest.yaml");
    let error = node.run(&["delete", "-f", file.to_str().unwrap(), "--data"]).await.failed();
    assert!(error.contains("belongs to the namespace red"), "{error}");
    let error = apply(node, "deploy", &application("blue", "shop", &[("api", own)])).await.failed();
    assert!(error.contains("belongs to the namespace red"), "{error}");
    node.run(&["delete", "shop"]).await.ok();
    let (spec, kept) = fetch_spec(node, "shop-web").await;
    assert_eq!((spec.namespace().as_str(), kept.spread_voters_across_zones), ("red", Some(true)));
    assert_eq!(kept.uses.unwrap().stores["default"].bytes_max, Some(8 << 20));
    let error = apply(node, "deploy", &blue).await.failed();
    assert!(error.contains("`orbweave delete shop-web --data`"), "{error}");
    assert!(!node.run(&["get", "--all"]).await.ok().contains("shop-api"));

    assert_eq!(node.run(&["delete", "shop", "--data"]).await.ok(), "Deleted shop-web\n");
    apply(node, "deploy", &blue).await.ok();
    assert_eq!(get(node, "web", "/key").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn released_node_runs_no_workload_that_uses_a_shared_store() {
    let released = crate::support::released_program("414e7c5");
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[]), ("old", &[])]);
    mesh.nodes[2].program = released;
    mesh.init_and_join().await;
    let (node, ids) = (&mesh.nodes[0], mesh.ids().await);
    apply(node, "deploy", &service("default", "a", "{ shared: db }")).await.ok();
    node.run(&["scale", "a", "6"]).await.ok();
    mesh.wait_for_replicas("a", 6, &ids[..2], TIMEOUT).await;
    put(&mesh.nodes[2], "a", "/key", "value").await;
    assert_eq!(get(node, "a", "/key").await.as_deref(), Some("value"));
}
