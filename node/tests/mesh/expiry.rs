//! Tests that workloads and data survive the expiry and revocation of the keys that deployed them.

use crate::support::{
    CommandOutput, Keys, Mesh, Node, acquire_permit, component_path, http_put, http_request, manifest,
    now_ms, secs, wait_for,
};
use orbweave_core::WorkloadSpec;
use orbweave_model::{Hlc, Wall};
use orbweave_node::state_dir::read_key_file;
use orbweave_state::record::{Record, RecordKind};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = secs(90);
const STORE: &str = "uses: { keyvalue: { default: mesh } }\n";

fn temp_path(mesh: &Mesh, name: &str) -> String {
    mesh.root.path().join(name).to_str().unwrap().to_owned()
}

/// Grants `roles` to a new key for `ttl`. Returns the path of the key file and the public key.
async fn grant(mesh: &Mesh, name: &str, roles: &str, ttl: &str) -> (String, String) {
    let file = temp_path(mesh, name);
    let output = mesh.nodes[0].run(&["grant", "--key-file", &file, "--role", roles, "--for", ttl]).await.ok();
    (file, output.split(' ').next().unwrap().to_owned())
}

async fn deploy(mesh: &Mesh, text: &str, flags: &[&str]) -> CommandOutput {
    let file = temp_path(mesh, "manifest.yaml");
    std::fs::write(&file, text).unwrap();
    mesh.nodes[0].run(&[&["deploy", "-f", &file], flags].concat()).await
}

async fn put(node: &Node, host: &str, value: &str) {
    wait_for("a write", TIMEOUT, async || {
        let response = http_put(node.ingress(), host, "/k", value.into()).await.ok()?;
        response.status.is_success().then_some(())
    })
    .await;
}

async fn wait_for_value(node: &Node, host: &str, path: &str, value: &str) {
    wait_for(&format!("{host}{path} is {value}"), TIMEOUT, async || {
        (http_request(node.ingress(), host, path, "").await.ok()?.text().trim() == value).then_some(())
    })
    .await;
}

async fn wait_until_stopped(node: &Node, name: &str) {
    wait_for(&format!("{} lists {name} as stopped", node.name), TIMEOUT, async || {
        let stopped: Value = node.get("/v1/stopped").await;
        let is_listed = stopped[name].as_str().is_some_and(|reason| reason.contains("was revoked"));
        (is_listed && node.holders(name).await.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workload_scales_and_fails_over_to_a_new_node_after_its_release_and_its_operator_expired() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.init().await;
    let (release, wasm) = (temp_path(&mesh, "release"), component_path("hello-http"));
    let (short_lived_key, _) = grant(&mesh, "brief.key", "operate", "6s").await;
    let sign =
        ["sign", wasm.to_str().unwrap(), "--name=web", "--version=1.0.0", "--expires=6s", "-o", &release];
    mesh.nodes[0].run(&sign).await.ok();
    let expired = now_ms() + 6_000;
    let text = manifest("web", "hello-http", "route: { host: web.mesh }\n");
    deploy(&mesh, &text, &["--release", &release, "--operator-key", &short_lived_key]).await.ok();
    let signed = Hlc { wall: Wall(now_ms()), count: 0 };
    wait_for("both expire", TIMEOUT, async || (now_ms() > expired).then_some(())).await;

    let keys = Keys {
        operator: read_key_file(short_lived_key.as_ref()).unwrap(),
        ..Keys::load(&mesh.nodes[0]).await
    };
    let backdated = keys.record_at("web", &WorkloadSpec::deletion(2), signed);
    assert!(mesh.nodes[0].submit(backdated).await.unwrap_err().contains("delegation has expired"));

    mesh.join(1).await;
    mesh.nodes[1].wait_for_response("web.mesh", TIMEOUT).await;
    mesh.nodes[0].run(&["scale", "web", "2", "--wait"]).await.ok();
    mesh.wait_for_replicas("web", 2, &mesh.ids().await, TIMEOUT).await;
    mesh.nodes[0].run(&["scale", "web", "1", "--wait"]).await.ok();
    let drained = mesh.nodes[0].run(&["drain", "n1", "--wait"]).await;
    assert!(
        drained.stderr.contains("does not move keys: copy root.key, admission.key"),
        "{}",
        drained.stderr
    );
    drained.ok();
    mesh.nodes[0].kill();
    mesh.nodes[1].wait_for_response("web.mesh", TIMEOUT).await;

    mesh.nodes[0].up().await;
    mesh.nodes[0].run(&["delete", "web"]).await.ok();
    assert!(deploy(&mesh, &text, &["--release", &release]).await.failed().contains("has expired"));
    let keys = Keys::load(&mesh.nodes[0]).await;
    let stopped =
        keys.spec(9, std::fs::read(&release).unwrap()).to_stopped_by_revocation(keys.operator.public());
    assert!(
        mesh.nodes[0]
            .submit(keys.record("web", &stopped))
            .await
            .unwrap_err()
            .contains("not the deployed one")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_stops_workloads_visibly_and_keeps_their_data() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.init().await;
    let (file, key) = grant(&mesh, "leaver.key", "operate,publish", "30d").await;
    let as_leaver = ["--operator-key", &file, "--key", &file, "--wait"];
    // This older generation, signed by a key that stays valid, must not take effect again.
    deploy(&mesh, &manifest("shop", "hello-http", "route: { host: shop.mesh }\n"), &[]).await.ok();
    let shop = manifest("shop", "keep-value", &format!("{STORE}route: {{ host: shop.mesh }}\n"));
    deploy(&mesh, &shop, &as_leaver).await.ok();
    let value = temp_path(&mesh, "value");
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
    wait_for_value(n1, "shop.mesh", "/k", "order").await;

    // The holder of a root key may have no operator key.
    let (operator, aside) = (n1.dir.path().join("operator.key"), temp_path(&mesh, "aside.key"));
    std::fs::rename(&operator, &aside).unwrap();
    let output = n1.run(&["revoke", &key]).await.ok();
    std::fs::rename(&aside, &operator).unwrap();
    assert!(output.contains("stopped; its data is kept") && output.contains("used by config"), "{output}");
    wait_until_stopped(n1, "shop").await;
    wait_for_value(n1, "config.mesh", "/token", "there is no token").await;
    assert!(n1.run(&["secret", "ls"]).await.ok().contains("withheld"));
    assert!(n1.run(&["scale", "shop", "2"]).await.failed().contains("was revoked"));
    n1.run(&["delete", "shop", "--data", "--operator-key", &file]).await.failed();

    mesh.nodes[0].kill();
    mesh.nodes[0].up().await;
    mesh.join(1).await;
    for node in &mesh.nodes {
        wait_until_stopped(node, "shop").await;
    }
    mesh.nodes[0].run(&["revoke", &key, "--resign"]).await.ok();
    wait_for_value(&mesh.nodes[1], "shop.mesh", "/k", "order").await;
    wait_for_value(&mesh.nodes[1], "config.mesh", "/token", "sesame").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resigned_workloads_cordons_and_quotas_outlive_the_key() {
    let _permit = acquire_permit().await;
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
    assert_eq!(http_request(n1.ingress(), "web.mesh", "/", "").await.unwrap().status, 200);
    assert!(n1.run(&["nodes"]).await.ok().contains("cordoned"));
    assert!(n1.run(&["quota", "ls"]).await.ok().contains("1/7"));
    let remaining: Value = n1.run(&["revoke", &key, "--dry-run", "-o", "json"]).await.json();
    assert_eq!(remaining["affected"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_by_a_released_command_keeps_the_workload_and_its_data() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let (file, key) = grant(&mesh, "leaver.key", "operate", "30d").await;
    let shop = manifest("shop", "keep-value", &format!("{STORE}route: {{ host: shop.mesh }}\n"));
    deploy(&mesh, &shop, &["--operator-key", &file, "--wait"]).await.ok();
    let n1 = &mut mesh.nodes[0];
    put(n1, "shop.mesh", "order").await;

    // The command line of earlier releases submits only the revocation.
    let (id, root) = (Keys::load(n1).await.mesh, read_key_file(&n1.dir.path().join("root.key")).unwrap());
    let document = orbweave_trust::TrustStatement::Revoke { key: key.parse().unwrap() }.sign(id, &[&root]);
    let (name, hlc) =
        (orbweave_model::Hash::of(&document).to_string(), Hlc { wall: Wall(now_ms()), count: 0 });
    n1.submit(Record::sign(&root, id, RecordKind::TRUST, &name, hlc, document)).await.unwrap();
    wait_until_stopped(n1, "shop").await;
    n1.kill();
    n1.up().await;
    wait_until_stopped(n1, "shop").await;
    n1.deploy(&shop).await;
    wait_for_value(n1, "shop.mesh", "/k", "order").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_refuses_a_name_of_another_namespace_until_its_data_is_deleted() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let (n1, keys) = (&mesh.nodes[0], Keys::load(&mesh.nodes[0]).await);
    let api = |team: &str| {
        let text = manifest("api", "keep-value", &format!("{STORE}route: {{ host: {team}.mesh }}\n"));
        text.replace("metadata:\n", &format!("metadata:\n  namespace: {team}\n"))
    };
    n1.deploy(&api("a")).await;
    put(n1, "a.mesh", "private").await;
    // The command line of earlier releases does not check this, so the node must.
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
    let status = wait_for("a read", TIMEOUT, async || {
        Some(http_request(n1.ingress(), "b.mesh", "/k", "").await.ok()?.status)
            .filter(|s| !s.is_server_error())
    });
    assert_eq!(status.await, 404);
}
