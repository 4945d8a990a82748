//! Workloads and data survive the expiry and the revocation of the keys that deployed them.

use crate::support::{Keys, Mesh, Node, Said, component, manifest, now_ms, secs, turn, until, web, web_put};
use orbweave_core::WorkloadSpec;
use orbweave_model::{Hlc, Wall};
use orbweave_node::state_dir::read_key_file;
use orbweave_state::record::{Record, RecordKind};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = secs(90);
const STORE: &str = "uses: { keyvalue: { default: mesh } }\n";

fn path(mesh: &Mesh, name: &str) -> String {
    mesh.root.path().join(name).to_str().unwrap().to_owned()
}

/// Returns the file of a new key, and its public key.
async fn grant(mesh: &Mesh, name: &str, roles: &str, life: &str) -> (String, String) {
    let file = path(mesh, name);
    let said = mesh.nodes[0].run(&["grant", "--key-file", &file, "--role", roles, "--for", life]).await.ok();
    (file, said.split(' ').next().unwrap().to_owned())
}

async fn deploy(mesh: &Mesh, text: &str, flags: &[&str]) -> Said {
    let file = path(mesh, "manifest.yaml");
    std::fs::write(&file, text).unwrap();
    mesh.nodes[0].run(&[&["deploy", "-f", &file], flags].concat()).await
}

async fn put(node: &Node, host: &str, value: &str) {
    until("a write", TIMEOUT, async || {
        let answer = web_put(node.ingress(), host, "/k", value.into()).await.ok()?;
        answer.status.is_success().then_some(())
    })
    .await;
}

async fn reads(node: &Node, host: &str, path: &str, value: &str) {
    until(&format!("{host}{path} is {value}"), TIMEOUT, async || {
        (web(node.ingress(), host, path, "").await.ok()?.text().trim() == value).then_some(())
    })
    .await;
}

async fn until_stopped(node: &Node, name: &str) {
    until(&format!("{} lists {name} as stopped", node.name), TIMEOUT, async || {
        let stopped: Value = node.get("/v1/stopped").await;
        let is_listed = stopped[name].as_str().is_some_and(|why| why.contains("was revoked"));
        (is_listed && node.holders(name).await.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workload_scales_and_fails_over_to_a_new_node_after_its_release_and_its_operator_expired() {
    let _turn = turn().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.found().await;
    let (release, wasm) = (path(&mesh, "release"), component("hello-http"));
    let (brief, _) = grant(&mesh, "brief.key", "operate", "6s").await;
    let sign =
        ["sign", wasm.to_str().unwrap(), "--name=web", "--version=1.0.0", "--expires=6s", "-o", &release];
    mesh.nodes[0].run(&sign).await.ok();
    let expired = now_ms() + 6_000;
    let text = manifest("web", "hello-http", "route: { host: web.mesh }\n");
    deploy(&mesh, &text, &["--release", &release, "--operator-key", &brief]).await.ok();
    let signed = Hlc { wall: Wall(now_ms()), count: 0 };
    until("both expire", TIMEOUT, async || (now_ms() > expired).then_some(())).await;

    let keys = Keys { operator: read_key_file(brief.as_ref()).unwrap(), ..Keys::of(&mesh.nodes[0]).await };
    let backdated = keys.record_at("web", &WorkloadSpec::deletion(2), signed);
    assert!(mesh.nodes[0].submit(backdated).await.unwrap_err().contains("delegation has expired"));

    mesh.join(1).await;
    mesh.nodes[1].answers("web.mesh", TIMEOUT).await;
    mesh.nodes[0].run(&["scale", "web", "2", "--wait"]).await.ok();
    mesh.settled("web", 2, &mesh.ids().await, TIMEOUT).await;
    mesh.nodes[0].run(&["scale", "web", "1", "--wait"]).await.ok();
    mesh.nodes[0].run(&["drain", "n1", "--wait"]).await.ok();
    mesh.nodes[0].kill();
    mesh.nodes[1].answers("web.mesh", TIMEOUT).await;

    mesh.nodes[0].up().await;
    mesh.nodes[0].run(&["delete", "web"]).await.ok();
    assert!(deploy(&mesh, &text, &["--release", &release]).await.failed().contains("has expired"));
    let keys = Keys::of(&mesh.nodes[0]).await;
    let stopped = keys.spec(9, std::fs::read(&release).unwrap()).stopped_by(keys.operator.public());
    assert!(mesh.nodes[0].submit(keys.record("web", &stopped)).await.unwrap_err().contains("not deployed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_stops_workloads_visibly_and_keeps_their_data() {
    let _turn = turn().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.found().await;
    let (file, key) = grant(&mesh, "leaver.key", "operate,publish", "30d").await;
    let as_leaver = ["--operator-key", &file, "--key", &file, "--wait"];
    // An older generation by a key that stays must not return.
    deploy(&mesh, &manifest("shop", "hello-http", "route: { host: shop.mesh }\n"), &[]).await.ok();
    let shop = manifest("shop", "keep-value", &format!("{STORE}route: {{ host: shop.mesh }}\n"));
    deploy(&mesh, &shop, &as_leaver).await.ok();
    let value = path(&mesh, "value");
    std::fs::write(&value, "sesame").unwrap();
    let n1 = &mesh.nodes[0];
    n1.run(&["secret", "set", "token", "--file", &value, "--operator-key", &file]).await.ok();
    n1.deploy(&manifest(
        "config",
        "read-config",
        "uses: { secrets: [token] }\nroute: { host: config.mesh }\n",
    ))
    .await;
    put(n1, "shop.mesh", "order").await;

    let plan: Value = n1.run(&["revoke", &key, "--dry-run", "-o", "json"]).await.json();
    let effects =
        plan["affected"].as_array().unwrap().iter().map(|a| json!([a["name"], a["roles"], a["action"]]));
    let expected =
        [json!(["shop", ["operator", "publisher"], "stop"]), json!(["token", ["operator"], "withhold"])];
    assert_eq!(effects.collect::<Vec<_>>(), expected);
    reads(n1, "shop.mesh", "/k", "order").await;

    // The holder of a root key may have no operator key.
    let (operator, aside) = (n1.dir.path().join("operator.key"), path(&mesh, "aside.key"));
    std::fs::rename(&operator, &aside).unwrap();
    let said = n1.run(&["revoke", &key]).await.ok();
    std::fs::rename(&aside, &operator).unwrap();
    assert!(said.contains("stopped; its data is kept") && said.contains("used by config"), "{said}");
    until_stopped(n1, "shop").await;
    reads(n1, "config.mesh", "/token", "there is no token").await;
    assert!(n1.run(&["secret", "ls"]).await.ok().contains("withheld"));
    assert!(n1.run(&["scale", "shop", "2"]).await.failed().contains("was revoked"));
    n1.run(&["delete", "shop", "--data", "--operator-key", &file]).await.failed();

    mesh.nodes[0].kill();
    mesh.nodes[0].up().await;
    mesh.join(1).await;
    for node in &mesh.nodes {
        until_stopped(node, "shop").await;
    }
    mesh.nodes[0].run(&["revoke", &key, "--resign"]).await.ok();
    reads(&mesh.nodes[1], "shop.mesh", "/k", "order").await;
    reads(&mesh.nodes[1], "config.mesh", "/token", "sesame").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resigned_workloads_cordons_and_quotas_outlive_the_key() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let (n1, (file, key)) =
        (&mesh.nodes[0], grant(&mesh, "leaver.key", "operate,publish,admit", "30d").await);
    n1.run(&["cordon", "n2", "--operator-key", &file]).await.ok();
    n1.run(&["quota", "set", "default", "--replicas=7", "--admission-key", &file]).await.ok();
    let web_service = manifest("web", "hello-http", "route: { host: web.mesh }\n");
    deploy(&mesh, &web_service, &["--operator-key", &file, "--key", &file, "--wait"]).await.ok();
    deploy(&mesh, &manifest("gone", "hello-http", ""), &[]).await.ok();
    n1.run(&["delete", "gone", "--operator-key", &file]).await.ok();

    let refused = n1.run(&["revoke", &key, "--resign", "--key", &file]).await.failed();
    assert!(refused.contains("may not publish after the revocation"), "{refused}");
    n1.run(&["revoke", &key, "--resign"]).await.ok();
    assert_eq!(web(n1.ingress(), "web.mesh", "/", "").await.unwrap().status, 200);
    assert!(n1.run(&["nodes"]).await.ok().contains("cordoned"));
    assert!(n1.run(&["quota", "ls"]).await.ok().contains("1/7"));
    let left: Value = n1.run(&["revoke", &key, "--dry-run", "-o", "json"]).await.json();
    assert_eq!(left["affected"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_by_a_released_command_keeps_the_workload_and_its_data() {
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let (file, key) = grant(&mesh, "leaver.key", "operate", "30d").await;
    let shop = manifest("shop", "keep-value", &format!("{STORE}route: {{ host: shop.mesh }}\n"));
    deploy(&mesh, &shop, &["--operator-key", &file, "--wait"]).await.ok();
    let n1 = &mut mesh.nodes[0];
    put(n1, "shop.mesh", "order").await;

    // Released commands submit the revocation alone.
    let (id, root) = (Keys::of(n1).await.mesh, read_key_file(&n1.dir.path().join("root.key")).unwrap());
    let document = orbweave_trust::TrustStatement::Revoke { key: key.parse().unwrap() }.sign(id, &[&root]);
    let (name, hlc) =
        (orbweave_model::Hash::of(&document).to_string(), Hlc { wall: Wall(now_ms()), count: 0 });
    n1.submit(Record::sign(&root, id, RecordKind::TRUST, &name, hlc, document)).await.unwrap();
    until_stopped(n1, "shop").await;
    n1.kill();
    n1.up().await;
    until_stopped(n1, "shop").await;
    n1.deploy(&shop).await;
    reads(n1, "shop.mesh", "/k", "order").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_refuses_a_name_of_another_namespace_until_its_data_is_deleted() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let (n1, keys) = (&mesh.nodes[0], Keys::of(&mesh.nodes[0]).await);
    let api = |team: &str| {
        let text = manifest("api", "keep-value", &format!("{STORE}route: {{ host: {team}.mesh }}\n"));
        text.replace("metadata:\n", &format!("metadata:\n  namespace: {team}\n"))
    };
    n1.deploy(&api("a")).await;
    put(n1, "a.mesh", "private").await;
    // A released command has no check of its own.
    let take_over = async || {
        let spec =
            WorkloadSpec { namespace: "b".parse().ok(), ..keys.spec(9, keys.release("api", "keep-value")) };
        n1.submit(keys.record("api", &spec)).await.unwrap_err()
    };
    assert!(take_over().await.contains("a workload in namespace a"));
    n1.run(&["delete", "api"]).await.ok();
    assert!(take_over().await.contains("deleted workload in namespace a"));
    n1.run(&["delete", "api", "--data"]).await.ok();
    n1.deploy(&api("b")).await;
    let status = until("a read", TIMEOUT, async || {
        Some(web(n1.ingress(), "b.mesh", "/k", "").await.ok()?.status).filter(|s| !s.is_server_error())
    });
    assert_eq!(status.await, 404);
}
