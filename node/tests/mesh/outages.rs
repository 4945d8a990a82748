//! Tests how failures of external providers are reported to operators.

use crate::support::{
    Mesh, PASSWORD, Server, acquire_permit, http_put, http_request, manifest, secs, wait_for,
};
use orbweave_requires::requires;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const LOOPBACK: &str = "--allow-network=127.0.0.0/8";

#[requires("redis-server")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_outage_is_reported_once_on_every_node_and_recovery_is_detected_without_a_request() {
    let _permit = acquire_permit().await;
    let mut redis = Server::redis();
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[LOOPBACK, "--label=runs=shop"])]).await;
    let (other, holder) = (&mesh.nodes[0], &mesh.nodes[1]);
    other.set_secret("login", PASSWORD).await;
    let store = format!("{{ redis: \"redis://127.0.0.1:{}\", secret: login }}", redis.port);
    let spec = format!(
        "placement: {{ requires: [runs=shop] }}\nuses: {{ keyvalue: {{ default: {store} }} }}\nroute: {{ host: shop.mesh }}\n"
    );
    other.deploy(&manifest("shop", "keep-value", &spec)).await;
    wait_for("a write", secs(60), async || {
        http_put(holder.ingress(), "shop.mesh", "/k", b"1".to_vec())
            .await
            .ok()
            .filter(|response| response.status == 200)
    })
    .await;

    redis.kill();
    for _ in 0..20 {
        assert_eq!(http_request(holder.ingress(), "shop.mesh", "/k", "").await.unwrap().status, 503);
    }
    let output = async |args: &[&str]| other.run(args).await.stdout;
    for args in [&["logs", "shop"][..], &["describe", "shop"], &["doctor"], &["provider", "ls", "shop"]] {
        let parts = ["keyvalue.default", "failing on n2 since 20", "refused"];
        wait_for(&args.join(" "), secs(30), async || {
            let text = output(args).await;
            parts.iter().all(|part| text.contains(part)).then_some(())
        })
        .await;
    }
    assert!(holder.run(&["status"]).await.stdout.contains("has been failing"));

    redis.restart();
    wait_for("the recovery", secs(30), async || {
        output(&["logs", "shop"]).await.contains("no longer fails").then_some(())
    })
    .await;
    let rows: Value = other.run(&["provider", "ls", "shop", "-o", "json"]).await.json();
    assert_eq!(rows[0]["failing"], serde_json::json!([]));
    assert_eq!(output(&["logs", "shop"]).await.matches("has been failing").count(), 1);
    let events = holder.events().await;
    assert_eq!(events.iter().filter(|event| event.text.contains("has been failing")).count(), 1);
}

/// Starts a mock S3 server that can only list the empty bucket `photos`, and returns its origin.
async fn bucket_server() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 4_096];
            let len = stream.read(&mut head).await.unwrap();
            let head = String::from_utf8_lossy(&head[..len]);
            let response = match head.starts_with("GET /photos?") && head.contains("Credential=KEY/") {
                true => "200 OK\r\nconnection: close\r\n\r\n<ListBucketResult/>",
                false => "404 Not Found\r\nconnection: close\r\n\r\n<Error><Code>NoSuchBucket</Code></Error>",
            };
            stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
        }
    });
    origin
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_check_a_bucket_before_it_becomes_the_provider() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[LOOPBACK]), ("n2", &[LOOPBACK])]).await;
    let (node, origin) = (&mesh.nodes[0], bucket_server().await);
    node.set_secret("keys", "KEY:SECRET").await;
    node.deploy(&manifest(
        "shop",
        "keep-object",
        "replicas: each-node\nuses: { blobstore: { objects: mesh } }\n",
    ))
    .await;
    mesh.wait_for_replicas("shop", 2, &mesh.ids().await, secs(60)).await;
    let set = async |bucket: &str| {
        node.run(&["provider", "set", "shop", &format!("blobstore={origin}/{bucket}"), "--secret=keys"]).await
    };
    let refused = set("fotos").await.failed();
    assert!(refused.contains("has no bucket") && refused.contains("was not changed"), "{refused}");
    assert!(!node.run(&["provider", "ls", "shop"]).await.ok().contains("fotos"));
    let accepted = set("photos").await;
    assert!(
        ["not tested", "timed out waiting for node"].iter().all(|text| !accepted.stderr.contains(text)),
        "{}",
        accepted.stderr
    );
    assert!(accepted.ok().contains("/photos"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_that_fails_in_a_job_is_reported_on_every_node() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[LOOPBACK, "--label=runs=jobs"])]).await;
    let closed_port = tokio::net::TcpSocket::new_v4().unwrap();
    closed_port.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (program, address) = (
        concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-stores.wasm"),
        closed_port.local_addr().unwrap(),
    );
    let file = mesh.root.path().join("jobs.yaml");
    let job = format!(
        "component: {program}, args: ['1', '', add, n, '2'], requires: [runs=jobs], \
         uses: {{ keyvalue: {{ default: {{ redis: 'redis://{address}' }} }} }}"
    );
    let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: { name: sums }";
    std::fs::write(&file, format!("{head}\nspec: {{ jobs: {{ add: {{ {job} }} }} }}\n")).unwrap();
    let run = mesh.nodes[0].run(&["job", "run", "-f", file.to_str().unwrap()]).await;
    for node in &mesh.nodes {
        let text = node.run(&["doctor"]).await.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains("has been failing on n2") && text.contains("(in a job)"),
            "{text}\n{}",
            run.stderr
        );
    }
}
