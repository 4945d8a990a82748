//! Tests the access to external resources that `uses` grants, with test servers on loopback.

use crate::support::{Mesh, Node, PASSWORD, Server, acquire_permit, http_request, manifest, secs, wait_for};
use orbweave_requires::requires;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = secs(60);

/// Starts an HTTP server that responds with "hello" and closes the connection. Returns its port.
fn start_hello_server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (mut stream, mut head) = (stream, [0; 4_096]);
            let _ = stream.read(&mut head);
            let _ =
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello");
        }
    });
    port
}

/// Waits until the service at `host` responds, and returns the status and body.
async fn fetch_when_ready(node: &Node, host: &str, path: &str) -> (u16, String) {
    wait_for(&format!("{host} answers"), TIMEOUT, async || {
        let response = http_request(node.ingress(), host, path, "").await.ok()?;
        // The ingress returns 404 or 503 until a replica is running.
        (!matches!(response.status.as_u16(), 404 | 503)).then(|| (response.status.as_u16(), response.text()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outgoing_requests_need_permission_from_the_manifest_and_the_node() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let port = start_hello_server();
    let fetch = |name: &str, uses: &str| {
        manifest(name, "fetch-url", &format!("uses: {{ {uses} }}\nroute: {{ host: {name}.mesh }}\n"))
    };
    let node = &mesh.nodes[0];
    node.deploy(&fetch("by-address", &format!("http: [\"127.0.0.1:{port}\"]"))).await;
    node.deploy(&fetch("by-name", &format!("http: [\"localhost:{port}\"]"))).await;
    let (here, other) = (format!("/http://127.0.0.1:{port}/"), format!("/http://127.0.0.1:{}/", port ^ 1));
    let denied = fetch_when_ready(node, "by-address.mesh", &other).await;
    assert!(denied.0 == 502 && denied.1.contains("HttpRequestDenied"), "{denied:?}");
    let by_name = format!("/http://localhost:{port}/");
    // Regardless of the manifest, loopback is reachable only if the node's operator allows it.
    for (host, path) in [("by-address.mesh", &here), ("by-name.mesh", &by_name)] {
        let private = fetch_when_ready(node, host, path).await;
        assert!(private.0 == 502 && private.1.contains("DestinationIpProhibited"), "{private:?}");
    }
    let described = node.run(&["describe", "by-address"]).await.ok();
    assert!(described.contains(&format!("May use      http 127.0.0.1:{port}\n")), "{described}");

    // The log names the flag with which the node's operator can allow the address.
    let logged = node.run(&["logs", "by-name"]).await.ok();
    assert!(logged.contains("--allow-network"), "{logged}");
    let node = &mut mesh.nodes[0];
    node.kill();
    node.flags.extend(["--allow-network=127.0.0.0/8", "--allow-network=::1"].map(str::to_owned));
    node.up().await;
    assert_eq!(fetch_when_ready(node, "by-name.mesh", &by_name).await, (200, "hello".to_owned()));
    assert_eq!(fetch_when_ready(node, "by-address.mesh", &here).await, (200, "hello".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_missing_from_uses_is_rejected_immediately_with_the_line_to_add() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let path = mesh.root.path().join("service.yaml");
    let (path_text, write) = (path.to_str().unwrap(), |text: String| std::fs::write(&path, text).unwrap());
    let route = "route: { host: config.mesh }\n";
    write(manifest("config", "read-config", route));
    let started = Instant::now();
    let refused = node.run(&["deploy", "-f", path_text]).await.failed();
    assert!(refused.contains("add `uses: { config: { region: eu-central } }`"), "{refused}");
    assert!(started.elapsed() < secs(1), "{:?}", started.elapsed());
    write(manifest("config", "hello-http", &format!("uses: {{ http: [a.example] }}\n{route}")));
    let unused = node.run(&["deploy", "-f", path_text]).await.failed();
    assert!(unused.contains("`uses.http` is set, but the component does not import"), "{unused}");

    write(manifest("config", "read-config", &format!("uses: {{ config: {{ region: here }} }}\n{route}")));
    let planned = node.run(&["plan", "-f", path_text]).await.stdout;
    assert!(planned.contains("spec.uses.config.region"), "{planned}");
    let deployed = node.run(&["deploy", "-f", path_text]).await.ok();
    assert!(deployed.contains("; may use config region\n"), "{deployed}");
    assert_eq!(fetch_when_ready(node, "config.mesh", "/region").await, (200, "here\n".to_owned()));
    // A configuration change reaches the running service.
    write(manifest("config", "read-config", &format!("uses: {{ config: {{ region: there }} }}\n{route}")));
    node.run(&["deploy", "-f", path_text]).await.ok();
    wait_for("the new value", TIMEOUT, async || {
        (fetch_when_ready(node, "config.mesh", "/region").await.1 == "there\n").then_some(())
    })
    .await;
    let logged = node.run(&["logs", "config"]).await.ok();
    assert!(logged.contains("INFO read-config: asked for /region"), "{logged}");
}

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_on_two_nodes_share_a_store_without_revealing_its_password() {
    let redis = Server::redis();
    let port = redis.port;
    let _permit = acquire_permit().await;
    let flags: &[&str] = &["--allow-network=127.0.0.0/8"];
    let mesh = Mesh::start(&[("n1", flags), ("n2", flags)]).await;
    for node in &mesh.nodes {
        std::fs::create_dir_all(node.dir.secrets()).unwrap();
        let login = node.dir.secrets().join("login");
        let text = format!("redis://:{PASSWORD}@127.0.0.1:{port}\nfor: visits\n");
        std::fs::write(&login, text).unwrap();
        std::fs::set_permissions(&login, std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    let node = &mesh.nodes[0];
    let uses = format!(
        "uses: {{ keyvalue: {{ default: {{ redis: \"redis://127.0.0.1:{port}\", secret: login }} }} }}"
    );
    let spec = format!("replicas: 2\n{uses}\nroute: {{ host: visits.mesh }}\n");
    node.deploy(&manifest("visits", "counter", &spec)).await;
    mesh.wait_for_replicas("visits", 2, &mesh.ids().await, TIMEOUT).await;
    let mut counted = 0;
    for n in 0..20 {
        let (_, text) = fetch_when_ready(&mesh.nodes[n % 2], "visits.mesh", "/").await;
        counted = text.trim().parse::<u64>().unwrap_or_else(|_| panic!("{text}"));
    }
    assert!(counted >= 20, "{counted}");
    let described = node.run(&["describe", "visits", "-o", "json"]).await.ok();
    let outputs = [described, node.run(&["logs", "visits"]).await.ok(), node.run(&["events"]).await.ok()];
    assert!(outputs[0].contains("\"login\""), "{}", outputs[0]);
    assert!(outputs.iter().all(|text| !text.contains(PASSWORD)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_tasks_can_use_the_stores_in_their_manifest() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-stores.wasm");
    let job = |uses: &str| {
        format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {{ name: sums }}\nspec:\n  jobs:\n    add:\n      \
             component: {program}\n      args: [\"1\", \"\", add, n, \"2\"]\n{uses}"
        )
    };
    let path = mesh.root.path().join("jobs.yaml");
    let path_text = path.to_str().unwrap();
    std::fs::write(&path, job("")).unwrap();
    let refused = mesh.nodes[0].run(&["job", "run", "-f", path_text]).await.failed();
    assert!(refused.contains("add `uses: { keyvalue: { default: memory } }`"), "{refused}");
    std::fs::write(&path, job("      uses: { keyvalue: { default: memory } }\n")).unwrap();
    assert_eq!(mesh.nodes[0].run(&["job", "run", "-f", path_text]).await.ok(), "2");
    // Another job with the same program starts with an empty store.
    assert_eq!(mesh.nodes[0].run(&["job", "run", "-f", path_text, "--name", "again"]).await.ok(), "2");
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_store_objects_in_a_directory_on_the_node_that_provides_it() {
    let _permit = acquire_permit().await;
    let photos = tempfile::tempdir().unwrap();
    let allowed = format!("--allow-folder=photos={}", photos.path().display());
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[&allowed])]).await;
    let path = mesh.root.path().join("jobs.yaml");
    let path_text = path.to_str().unwrap();
    let write = |name: &str, program: &std::path::Path, args: &str| {
        let program = program.display();
        let job = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {{ name: {name} }}\nspec:\n  jobs:\n    keep:\n      \
             component: {program}\n      args: [{args}]\n      uses: {{ blobstore: {{ images: {{ folder: photos }} }} }}\n"
        );
        std::fs::write(&path, job).unwrap();
    };
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-blobs.wasm");
    write("rust", program.as_ref(), "images, put, 2026/a.txt, hello");
    assert_eq!(mesh.nodes[0].run(&["job", "run", "-f", path_text]).await.ok(), "written");
    assert_eq!(std::fs::read_to_string(photos.path().join("2026/a.txt")).unwrap(), "hello");
    let built = crate::toolchains::built_dir();
    write("python", &built.join("python-objects.wasm"), "images, b.txt, from Python");
    let output = mesh.nodes[0].run(&["job", "run", "-f", path_text]).await.ok();
    assert!(output.starts_with("python: [") && output.trim_end().ends_with("] from Python"), "{output}");
    assert_eq!(std::fs::read_to_string(photos.path().join("b.txt")).unwrap(), "from Python");
}
