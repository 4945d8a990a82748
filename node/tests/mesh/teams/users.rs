//! The life of a grant, the audit log, and teams in a mesh with other zones or earlier releases.

use super::{assert_has, expect_output, expect_response, two_namespaces, user};
use crate::support::{Browser, Mesh, User, acquire_permit, manifest, released_program, secs, wait_for};
use orbweave_requires::requires;
use serde_json::Value;

fn hello(name: &str) -> String {
    manifest(name, "hello-http", &format!("route: {{ host: {name}.mesh }}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_end_open_streams_and_every_change_is_in_a_verifiable_log() {
    let _permit = acquire_permit().await;
    let mut mesh = two_namespaces().await;
    let (node, admin) = (&mesh.nodes[0], user(&mesh, "red", "admin").await);
    let (invitation, mut ci) = (admin.run("invite ci --role deployer").await.ok(), User::new("ci"));
    ci.variables.clone_from(&admin.variables);
    ci.variables.push(("ORBWEAVE_CREDENTIALS", ci.run(&format!("accept {invitation} --print")).await.ok()));
    assert_has(&ci.run(&format!("accept {invitation}")).await.failed(), "already been accepted");
    ci.deploy(&hello("api")).await.ok();
    admin.run("scale api 2").await.ok();
    ci.deploy(&hello("web")).await.ok();
    ci.write("value", "battery-staple");
    ci.run("secret set token --file value").await.ok();

    for (ending, reason) in
        [("access rm ci".to_owned(), "withdrawn"), (format!("revoke {}", admin.key().public()), "revoked")]
    {
        admin.run("access renew ci").await.ok();
        let mut events = ci.follow("events -f");
        events.wait_for("red--web").await;
        expect_response(node, "red--web.mesh/", "Hello").await;
        node.run_line(&ending).await.ok();
        assert_has(&events.failure().await, &format!("the grant of ci was {reason}"));
    }
    expect_output(&mesh.nodes[1], "get red--web", "stopped").await;
    node.run_line(&format!("revoke {} --resign", admin.key().public())).await.ok();
    expect_response(node, "red--web.mesh/", "Hello").await;

    let short = User::new("short").invited(node, "-n red --role viewer --for 15s").await;
    let mut events = short.follow("events -f");
    events.wait_for("red--web").await;
    assert_has(&events.failure().await, "the grant of short expired");

    mesh.nodes[0].kill();
    let id = mesh.nodes[0].up().await.mesh;
    let history = mesh.nodes[0].run_line("rollout history api -n red").await.ok();
    ["deploy by ci", "scale by red-admin", "spec.replicas: 1 -> 2"]
        .iter()
        .for_each(|part| assert_has(&history, part));
    let export = mesh.nodes[0].run_line("audit -n red -o json").await.ok();
    drop(mesh);
    let verify = async |text: &str| {
        short.write("audit.json", text);
        short.run(&format!("audit --verify audit.json --mesh {id} -o json")).await
    };
    let mut verified: Value = verify(&export).await.json();
    let entries = verified["entries"].as_array().unwrap().iter();
    let entries: String = entries
        .map(|e| format!("{} {} {}\n", e["author"], e["action"], e["subject"]).replace('"', ""))
        .collect();
    for entry in
        ["red-admin invite ci", "ci secret set red--token", "(root) access rm ci", "(root) revoke red-admin"]
    {
        assert_has(&entries, entry);
    }
    assert!(!entries.contains("blue"), "{entries}");
    assert_has(&verify(&export.replace("\"scale\"", "\"deploy\"")).await.failed(), "was altered");
    verified["entries"].as_array_mut().unwrap().remove(3);
    assert_has(&verify(&verified.to_string()).await.failed(), "was altered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_context_reaches_other_zones_and_outlives_the_inviting_node() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[]), ("far", &["--zone=far"])]);
    mesh.init().await;
    mesh.nodes[0].deploy(&hello("taken--api")).await;
    assert_has(&mesh.nodes[0].run_line("namespace set taken").await.failed(), "taken--api already uses");
    mesh.nodes[0].run_line("namespace set red").await.ok();
    let ada = User::new("ada").invited(&mesh.nodes[0], "-n red --role deployer").await;
    ada.deploy(&hello("api")).await.ok();
    for index in [1, 2] {
        mesh.join(index).await;
        expect_response(&mesh.nodes[index], "red--api.mesh/", "Hello").await;
    }
    let status = wait_for("a session with far", secs(60), async || {
        Some(ada.run("--via far status -o json").await).filter(|out| out.code == Some(0))
    })
    .await;
    assert_eq!(status.json::<Value>()["name"], "far");
    ada.run("get").await.ok();
    mesh.nodes[0].kill();
    ada.run("scale api 2").await.ok();
    mesh.nodes[0].up().await;
    expect_output(&mesh.nodes[0], "get red--api", "2/2").await;
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_dashboard_shows_only_the_users_namespace() {
    let _permit = acquire_permit().await;
    let mut page = Browser::start().await;
    let mesh = two_namespaces().await;
    user(&mesh, "blue", "deployer").await.deploy(&hello("api")).await.ok();
    let red = user(&mesh, "red", "deployer").await;
    red.deploy(&hello("api")).await.ok();
    let mut ui = red.follow("ui --no-open");
    ui.wait_for("#token=").await;
    page.open(&ui.lines[0]).await;
    page.wait_for("document.querySelector('[data-workload=red--api]')?.innerText.includes('1 of 1')").await;
    assert_eq!(page.evaluate("document.body.innerHTML.includes('blue-')").await, false);

    let (address, token) = ui.lines[0].trim_start_matches("http://").split_once("/#token=").unwrap();
    let anonymous =
        crate::support::http_request(address.parse().unwrap(), "localhost", "/v1/status", "").await;
    assert_eq!(anonymous.unwrap().status, 401);
    let client = orbweave_node::api::Client::over_tcp(address.parse().unwrap(), token.to_owned());
    for path in [
        "workloads/blue--api",
        "workloads/blue%2D-api",
        "logs?workload=blue--api",
        "workloads/red--api/spec",
        "tickets",
    ] {
        assert_has(&client.get_bytes(&format!("/v1/{path}")).await.unwrap_err().to_string(), "you may not");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn a_released_node_gives_a_scoped_key_nothing_and_passes_on_no_forged_caller() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("new", &["--label=at=1"]), ("old", &[])]);
    mesh.nodes[1].program = released_program("414e7c5");
    mesh.init_and_join().await;
    let (new, old) = (&mesh.nodes[0], &mesh.nodes[1]);
    assert_has(&new.run_line("namespace set red").await.stderr, "upgrade old");
    let red = user(&mesh, "red", "admin").await;
    red.deploy(&hello("api")).await.ok();
    let keys = super::records::keys_of(&red, crate::support::Keys::load(new).await.mesh);
    for name in ["api", "red--api"] {
        let spec = orbweave_core::WorkloadSpec::deletion(9);
        old.submit(keys.record(name, &spec)).await.unwrap_err();
    }
    new.deploy(&manifest("private", "show-request", "route: { host: private.mesh, internal: true }")).await;
    new.deploy(&manifest(
        "public",
        "show-request",
        "route: { host: public.mesh }\nplacement: { requires: [at=1] }",
    ))
    .await;
    new.deploy(&manifest(
        "plain",
        "hello-http",
        "route: { host: plain.mesh }\nplacement: { requires: ['!at'] }",
    ))
    .await;
    expect_response(new, "plain.mesh/", "Hello").await;
    expect_response(old, "public.mesh/", "200 GET").await;
    assert!(!super::permissions::pose_as_workload(old, "public.mesh").await.contains("caller"));
    assert!(!super::permissions::pose_as_workload(old, "private.mesh").await.contains("200 OK"));
}
