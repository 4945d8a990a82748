//! What services use of the world outside the mesh, with servers of the tests' own on loopback.

use crate::support::{Mesh, Node, PASSWORD, Server, manifest, secs, turn, until, web};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

const PATIENCE: Duration = secs(60);

/// Answers "hello" to every request, over one connection each.
fn server() -> u16 {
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

/// The answer of a service once it has one.
async fn answer(node: &Node, host: &str, path: &str) -> (u16, String) {
    until(&format!("{host} answers"), PATIENCE, async || {
        let answer = web(node.ingress(), host, path, "").await.ok()?;
        // Until it runs somewhere, the ingress has no answer.
        (!matches!(answer.status.as_u16(), 404 | 503)).then(|| (answer.status.as_u16(), answer.text()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_sends_requests_where_its_manifest_and_its_node_allow() {
    let _turn = turn().await;
    let mut mesh = Mesh::start(&[("n1", &[])]).await;
    let port = server();
    let fetch = |name: &str, uses: &str| {
        manifest(name, "fetch-url", &format!("uses: {{ {uses} }}\nroute: {{ host: {name}.mesh }}\n"))
    };
    let node = &mesh.nodes[0];
    node.deploy(&fetch("by-address", &format!("http: [\"127.0.0.1:{port}\"]"))).await;
    node.deploy(&fetch("by-name", &format!("http: [\"localhost:{port}\"]"))).await;
    let (here, other) = (format!("/http://127.0.0.1:{port}/"), format!("/http://127.0.0.1:{}/", port ^ 1));
    let denied = answer(node, "by-address.mesh", &other).await;
    assert!(denied.0 == 502 && denied.1.contains("HttpRequestDenied"), "{denied:?}");
    let by_name = format!("/http://localhost:{port}/");
    // Whatever a manifest names, the node itself is reached only where its operator allows it.
    for (host, path) in [("by-address.mesh", &here), ("by-name.mesh", &by_name)] {
        let private = answer(node, host, path).await;
        assert!(private.0 == 502 && private.1.contains("DestinationIpProhibited"), "{private:?}");
    }
    let described = node.run(&["describe", "by-address"]).await.ok();
    assert!(described.contains(&format!("May use      http 127.0.0.1:{port}\n")), "{described}");

    // The log says what to write, and the node's operator may allow it.
    let logged = node.run(&["logs", "by-name"]).await.ok();
    assert!(logged.contains("--allow-network"), "{logged}");
    let node = &mut mesh.nodes[0];
    node.kill();
    node.flags.extend(["--allow-network=127.0.0.0/8", "--allow-network=::1"].map(str::to_owned));
    node.up().await;
    assert_eq!(answer(node, "by-name.mesh", &by_name).await, (200, "hello".to_owned()));
    assert_eq!(answer(node, "by-address.mesh", &here).await, (200, "hello".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_needs_a_line_in_uses_is_refused_at_once_with_that_line() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let path = mesh.root.path().join("service.yaml");
    let (path_text, write) = (path.to_str().unwrap(), |text: String| std::fs::write(&path, text).unwrap());
    let route = "route: { host: config.mesh }\n";
    write(manifest("config", "read-config", route));
    let begun = Instant::now();
    let refused = node.run(&["deploy", "-f", path_text]).await.failed();
    assert!(refused.contains("say `uses: { config: { region: eu-central } }`"), "{refused}");
    assert!(begun.elapsed() < secs(1), "{:?}", begun.elapsed());
    write(manifest("config", "hello-http", &format!("uses: {{ http: [a.example] }}\n{route}")));
    let idle = node.run(&["deploy", "-f", path_text]).await.failed();
    assert!(idle.contains("`uses.http` is for a component that imports"), "{idle}");

    write(manifest("config", "read-config", &format!("uses: {{ config: {{ region: here }} }}\n{route}")));
    let planned = node.run(&["plan", "-f", path_text]).await.out;
    assert!(planned.contains("spec.uses.config.region"), "{planned}");
    let deployed = node.run(&["deploy", "-f", path_text]).await.ok();
    assert!(deployed.contains("; may use config region\n"), "{deployed}");
    assert_eq!(answer(node, "config.mesh", "/region").await, (200, "here\n".to_owned()));
    // A change reaches what runs.
    write(manifest("config", "read-config", &format!("uses: {{ config: {{ region: there }} }}\n{route}")));
    node.run(&["deploy", "-f", path_text]).await.ok();
    until("the new value", PATIENCE, async || {
        (answer(node, "config.mesh", "/region").await.1 == "there\n").then_some(())
    })
    .await;
    let logged = node.run(&["logs", "config"]).await.ok();
    assert!(logged.contains("INFO read-config: asked for /region"), "{logged}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_on_two_nodes_share_a_store_and_nobody_is_told_its_password() {
    let Some(redis) = Server::redis() else { return };
    let port = redis.port;
    let _turn = turn().await;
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
    mesh.settled("visits", 2, &mesh.ids().await, PATIENCE).await;
    let mut counted = 0;
    for n in 0..20 {
        let (_, text) = answer(&mesh.nodes[n % 2], "visits.mesh", "/").await;
        counted = text.trim().parse::<u64>().unwrap_or_else(|_| panic!("{text}"));
    }
    assert!(counted >= 20, "{counted}");
    let described = node.run(&["describe", "visits", "-o", "json"]).await.ok();
    let told = [described, node.run(&["logs", "visits"]).await.ok(), node.run(&["events"]).await.ok()];
    assert!(told[0].contains("\"login\""), "{}", told[0]);
    assert!(told.iter().all(|text| !text.contains(PASSWORD)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tasks_of_a_job_use_what_its_manifest_names() {
    let _turn = turn().await;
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
    assert!(refused.contains("say `uses: { keyvalue: { default: memory } }`"), "{refused}");
    std::fs::write(&path, job("      uses: { keyvalue: { default: memory } }\n")).unwrap();
    assert_eq!(mesh.nodes[0].run(&["job", "run", "-f", path_text]).await.ok(), "2");
    // Another job of the same program begins with an empty store.
    assert_eq!(mesh.nodes[0].run(&["job", "run", "-f", path_text, "--name", "again"]).await.ok(), "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_keep_objects_in_a_folder_of_the_node_that_has_it() {
    let _turn = turn().await;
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
    let Some(built) = crate::toolchains::built() else { return };
    write("python", &built.join("python-objects.wasm"), "images, b.txt, from Python");
    let answer = mesh.nodes[0].run(&["job", "run", "-f", path_text]).await.ok();
    assert!(answer.starts_with("python: [") && answer.trim_end().ends_with("] from Python"), "{answer}");
    assert_eq!(std::fs::read_to_string(photos.path().join("b.txt")).unwrap(), "from Python");
}
