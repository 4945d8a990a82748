//! Tests that secrets reach the nodes that may run their workloads, and never appear in plain text.

use crate::support::{
    CommandOutput, Fleet, Mesh, Node, PASSWORD, Server, acquire_permit, http_request, manifest, secs,
    wait_for,
};
use orbweave_requires::requires;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::path::Path;

const FIRST: &str = "first-battery-staple";
const SECOND: &str = "second-battery-staple";

async fn wait_for_secret(node: &Node, text: &str) {
    wait_for(&format!("{} reads {text}", node.name), secs(90), async || {
        let response = http_request(node.ingress(), "shop.mesh", "/token", "").await.ok()?;
        (response.text().trim() == text).then_some(())
    })
    .await;
}

async fn run_job(mesh: &Mesh, job: Value) -> CommandOutput {
    let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: { name: all }";
    let path = mesh.root.path().join("jobs.yaml");
    std::fs::write(&path, format!("{head}\nspec: {{ jobs: {{ one: {job} }} }}\n")).unwrap();
    mesh.nodes[0].run(&["job", "run", "-f", path.to_str().unwrap()]).await
}

fn count_sealed_secrets(node: &Node) -> usize {
    std::fs::read_dir(node.dir.sealed()).map_or(0, Iterator::count)
}

fn assert_no_plaintext(dir: &Path) {
    let found = std::process::Command::new("grep").args(["-rl", PASSWORD]).arg(dir).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_crosses_zones_rotates_and_reaches_later_nodes_without_its_origin() {
    let _permit = acquire_permit().await;
    let (other, worker): (&[&str], &[&str]) = (&["--zone=south"], &["--zone=south", "--label=role=worker"]);
    let mut mesh = Mesh::prepare(&[("origin", &["--zone=north"]), ("other", other), ("worker", worker)]);
    mesh.init().await;
    mesh.join(1).await;
    mesh.join(2).await;
    let [origin, other, worker] = &mut mesh.nodes[..] else { unreachable!() };
    let spec =
        "uses: { secrets: [token] }\nplacement: { requires: [role=worker] }\nroute: { host: shop.mesh }\n";
    let (text, file) = (manifest("shop", "read-config", spec), mesh.root.path().join("shop.yaml"));
    std::fs::write(&file, &text).unwrap();
    let refused = origin.run(&["deploy", "-f", file.to_str().unwrap()]).await.failed();
    assert!(refused.contains("secret set token"), "{refused}");
    origin.set_secret("token", FIRST).await;
    origin.deploy(&text).await;
    wait_for_secret(worker, FIRST).await;
    origin.set_secret("token", SECOND).await;
    wait_for_secret(worker, SECOND).await;

    // The guest logs the requested name, so this would put the secret's value in the log.
    http_request(worker.ingress(), "shop.mesh", &format!("/{SECOND}"), "").await.unwrap();
    assert!(worker.run(&["logs", "shop"]).await.ok().contains("asked for /[secret]"));
    assert_eq!(
        http_request(worker.ingress(), "shop.mesh", "/", "").await.unwrap().text(),
        "",
        "all of its configuration"
    );
    for command in
        [&["logs", "shop"][..], &["describe", "shop", "-o", "json"], &["secret", "ls"], &["events"]]
    {
        assert!(!worker.run(command).await.ok().contains(PASSWORD), "{command:?}");
    }
    assert_no_plaintext(mesh.root.path());

    [&mut *origin, other, worker].into_iter().for_each(Node::kill);
    worker.up().await;
    wait_for_secret(worker, SECOND).await;
    std::fs::remove_dir_all(other.dir.sealed()).unwrap();
    other.flags.push("--label=role=worker".to_owned());
    other.up().await;
    wait_for("a node that qualifies now has it", secs(90), async || {
        (count_sealed_secrets(other) == 1).then_some(())
    })
    .await;

    origin.up().await;
    assert!(origin.run(&["secret", "rm", "token"]).await.failed().contains("used by shop"));
    origin.run(&["secret", "rm", "token", "--force"]).await.ok();
    wait_for_secret(worker, "there is no token").await;
    wait_for("no node has it", secs(90), async || {
        mesh.nodes.iter().all(|node| count_sealed_secrets(node) == 0).then_some(())
    })
    .await;
}

/// Waits until all nodes report a lost change, or none does.
async fn wait_for_conflict(fleet: &Fleet, is_reported: bool) {
    for node in fleet.running() {
        wait_for(&format!("secret-conflict on {} is {is_reported}", node.name), secs(60), async || {
            let status: Value = node.get("/v1/status").await;
            (status["findings"].to_string().contains("secret-conflict") == is_reported).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_another_overrides_is_reported_until_the_secret_is_set_again() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    fleet.join("b", &[]).await;
    fleet.wait_until_connected().await;
    fleet["a"].set_secret("token", FIRST).await;
    fleet.down("b").await;
    fleet["a"].set_secret("token", SECOND).await;
    fleet.down("a").await;
    fleet["b"].up().await;
    fleet["b"].run_line("secret rm token").await.ok();
    fleet["a"].up().await;
    wait_for_conflict(&fleet, true).await;
    fleet.down("a").await;
    fleet.down("b").await;
    fleet["b"].up().await;
    let listed = fleet["b"].run_line("secret ls -o json").await;
    let text = format!("{listed:?}{:?}", fleet["b"].run_line("doctor").await);
    assert_eq!(text.matches("is in effect, and not version 2 on a").count(), 2, "{text}");
    assert!(!text.contains("battery"), "{text}");
    assert_eq!(listed.json::<Value>()[0]["lostChanges"][0]["setOn"], "a");
    fleet["a"].up().await;
    fleet["b"].set_secret("token", FIRST).await;
    wait_for_conflict(&fleet, false).await;
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_worker_receives_a_secret_without_storing_it_on_disk() {
    let _permit = acquire_permit().await;
    let redis = Server::redis();
    let worker: &[&str] = &["--label=role=worker", "--allow-network=127.0.0.0/8"];
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    // The three copies exist before the worker joins.
    mesh.nodes[0].set_secret("login", PASSWORD).await;
    mesh.nodes.push(Node::new(mesh.root.path(), "worker", worker));
    mesh.join(3).await;
    mesh.wait_until_connected(secs(60)).await;
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-stores.wasm");
    let store = json!({ "redis": format!("redis://127.0.0.1:{}", redis.port), "secret": "login" });
    let job = json!({
        "component": program, "args": ["1", "", "add", "n", "2"], "requires": ["role=worker"],
        "uses": { "keyvalue": { "default": store } },
    });
    assert_eq!(run_job(&mesh, job).await.ok(), "2");
    assert_eq!(count_sealed_secrets(&mesh.nodes[3]), 0);
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_program_authenticates_with_a_token_that_it_never_sees() {
    let built = crate::toolchains::built_dir();
    let _permit = acquire_permit().await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut head = [0; 4_096];
            let length = stream.read(&mut head).unwrap();
            let status = if String::from_utf8_lossy(&head[..length]).contains(FIRST) { 200 } else { 401 };
            stream.write_all(format!("HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n").as_bytes()).unwrap();
        }
    });
    let mesh = Mesh::start(&[("n1", &["--allow-network=127.0.0.0/8"])]).await;
    mesh.nodes[0].set_secret("token", FIRST).await;
    let uses = json!({
        "config": { "port": address.port() }, "http": [address], "tcp": [address],
        "secrets": [{ "name": "token", "hosts": [address], "plainHttp": true }],
    });
    let output =
        run_job(&mesh, json!({ "component": built.join("python-outside.wasm"), "uses": uses })).await;
    assert!(output.stderr.contains("WARN python: Bearer ~secret~token~"), "{}", output.stderr);
    assert_eq!(output.ok(), "http: 200\ntcp: 401\n");
}

/// Waits until `secret ls` lists exactly the nodes `names` as holders, and each has the secret on disk.
async fn wait_until_held_by(fleet: &Fleet, names: &[&str]) {
    wait_for(&format!("copies on {names:?}"), secs(90), async || {
        let listed: Value = fleet.any().run(&["secret", "ls", "-o", "json"]).await.json();
        let on_disk = names.iter().all(|name| count_sealed_secrets(&fleet[name]) == 1);
        (on_disk && listed[0]["nodes"] == json!(names) && listed[0]["copies"] == names.len()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unused_secret_keeps_three_copies_through_growth_a_drain_a_revocation_and_the_loss_of_its_zone() {
    let _permit = acquire_permit().await;
    let (north, south): (&[&str], &[&str]) = (&["--zone=north"], &["--zone=south"]);
    let mut fleet = Fleet::create("a", north).await;
    let file = fleet.mesh.root.path().join("value");
    let set = async |fleet: &Fleet, value: &str| {
        std::fs::write(&file, value).unwrap();
        let output =
            fleet.any().run(&["secret", "set", "token", "--file", file.to_str().unwrap()]).await.ok();
        std::fs::remove_file(&file).unwrap();
        output
    };
    assert!(set(&fleet, FIRST).await.contains("1 copy on a"));
    fleet.join("b", north).await;
    fleet.join("c", south).await;
    wait_until_held_by(&fleet, &["a", "b", "c"]).await;
    assert!(set(&fleet, SECOND).await.contains("3 copies on a, b, c"));

    fleet.join("d", south).await;
    fleet.drain("a", &[]).await.ok();
    assert_eq!(count_sealed_secrets(&fleet["d"]), 1, "`drain --wait` waits for the copy");
    fleet.destroy("a");
    fleet.join("e", south).await;
    fleet.destroy("b");
    wait_until_held_by(&fleet, &["c", "d", "e"]).await;
    fleet.join("f", &["--zone=south", "--label=role=worker"]).await;
    fleet["c"].run(&["revoke", "d"]).await.ok();
    wait_until_held_by(&fleet, &["c", "e", "f"]).await;
    assert_no_plaintext(fleet.mesh.root.path());

    let spec =
        "uses: { secrets: [token] }\nplacement: { requires: [role=worker] }\nroute: { host: shop.mesh }\n";
    fleet["c"].deploy(&manifest("shop", "read-config", spec)).await;
    wait_for_secret(&fleet["c"], SECOND).await;
}
