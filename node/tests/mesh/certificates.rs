//! Tests the TLS certificates of the mesh: orders, renewals, failures, and certificates that users supply.

mod authorities;

use crate::support::{
    Mesh, Node, User, acquire_permit, http_request, manifest, now_ms, released_program, secs, wait_for,
};
use authorities::{ALLOW_LOOPBACK, Pebble, directory_flags, start_refusing_ca};
use orbweave_node::api::types::Status;
use orbweave_requires::requires;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpStream;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge";

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(name)
}

/// Returns the flags of `cert add` for a fixture.
fn file_flags(mesh: &Mesh, certificate: &str) -> String {
    let key = mesh.root.path().join("own.key");
    std::fs::copy(fixture("service.key"), &key).unwrap();
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
    format!("--tls-cert {} --tls-key {}", fixture(certificate).display(), key.display())
}

/// Returns the certificate that a node presents for `host`, if a client that trusts only `root` accepts it.
async fn presented(node: &Node, host: &'static str, root: &Path) -> Option<CertificateDer<'static>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(root).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = Arc::new(config.unwrap().with_root_certificates(roots).with_no_client_auth());
    let socket = TcpStream::connect(("127.0.0.1", node.port + 3)).await.ok()?;
    let stream =
        tokio_rustls::TlsConnector::from(config).connect(ServerName::try_from(host).unwrap(), socket);
    stream.await.ok()?.get_ref().1.peer_certificates()?.first().cloned()
}

async fn wait_for_certificate(node: &Node, host: &'static str, root: &Path) -> CertificateDer<'static> {
    let what = format!("{} presents a certificate for {host}", node.name);
    wait_for(&what, secs(90), async || presented(node, host, root).await).await
}

async fn wait_for_listing(node: &Node, field: &str, expected: &str) -> Value {
    wait_for(
        &format!("{} lists a certificate whose {field} is {expected}", node.name),
        secs(90),
        async || {
            let all: Vec<Value> = node.client.get("/v1/certificates").await.ok()?;
            all.into_iter().find(|certificate| certificate[field] == expected)
        },
    )
    .await
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[requires("pebble", "curl")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_obtain_one_certificate_and_renew_it_after_the_ordering_node_is_lost() {
    let _permit = acquire_permit().await;
    let mut mesh =
        Mesh::prepare(&[("a", &[ALLOW_LOOPBACK]), ("b", &[ALLOW_LOOPBACK]), ("c", &[ALLOW_LOOPBACK])]);
    let https = format!("--https-address=127.0.0.1:{}", mesh.nodes[2].port + 3);
    mesh.nodes[2].flags.extend([https, "--redirect-to-https".to_owned()]);
    let ca =
        Pebble::start(mesh.root.path(), mesh.nodes[2].port, json!({ "certificateValidityPeriod": 36 })).await;
    mesh.init_and_join().await;
    let order = format!("cert order shop --host shop.test --host WWW.shop.test --agree-tos {}", ca.flags);
    assert_has(&mesh.nodes[0].run_line(&order).await.ok(), "shop.test and www.shop.test is valid until");
    let first = wait_for_certificate(&mesh.nodes[0], "shop.test", &ca.root).await;
    for node in &mesh.nodes[1..] {
        assert_eq!(wait_for_certificate(node, "www.shop.test", &ca.root).await, first);
        wait_for_listing(node, "orderedBy", "a").await;
    }
    assert_eq!(ca.counts(), (1, 1));

    // The only operator key is lost with it.
    mesh.nodes[0].kill();
    let mut renewed = Vec::new();
    for node in &mesh.nodes[1..] {
        let is_new = async || presented(node, "shop.test", &ca.root).await.filter(|now| *now != first);
        renewed.push(wait_for(&format!("{} presents the renewal", node.name), secs(120), is_new).await);
    }
    assert_eq!((&renewed[0], ca.counts()), (&renewed[1], (2, 2)));
    assert_eq!(http_request(mesh.nodes[2].ingress(), "shop.test", "/", "").await.unwrap().status, 308);
}

#[requires("pebble", "curl")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_orders_are_reported_with_their_reason_and_a_backup_keeps_the_certificate() {
    const BINDING_KEY: &str = "YS1rZXktb2YtdGhlLWV4dGVybmFsLWFjY291bnQtYmluZGluZw";
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[ALLOW_LOOPBACK]), ("b", &[ALLOW_LOOPBACK]), ("restored", &[])]);
    let [key, backup, backup_key] = ["eab", "backup", "backup.key"].map(|name| mesh.root.path().join(name));
    std::fs::write(&key, BINDING_KEY).unwrap();
    let settings =
        json!({ "externalAccountBindingRequired": true, "externalAccountMACKeys": { "team": BINDING_KEY } });
    // The challenges go to a node that does not run yet.
    let ca = Pebble::start(mesh.root.path(), mesh.nodes[1].port, settings).await;
    mesh.init().await;
    let order = format!("cert order shop --host shop.test --email ada@shop.test {}", ca.flags);
    let with_binding = format!("--agree-tos --eab-id team --eab-key-file {}", key.display());
    for (flags, reason) in [
        ("--host *.shop.test", "cert add"),
        ("", "terms of service: read data:"),
        ("--agree-tos", "requires an external account"),
        (&with_binding, "the CA reports connection"),
    ] {
        assert_has(&mesh.nodes[0].run_line(&format!("{order} {flags}")).await.failed(), reason);
    }
    let failed = wait_for_listing(&mesh.nodes[0], "state", "failing").await;
    mesh.nodes[0].kill();
    mesh.nodes[0].up().await;
    mesh.join(1).await;
    let (a, b) = (&mesh.nodes[0], &mesh.nodes[1]);
    for node in [a, b] {
        assert_eq!(wait_for_listing(node, "state", "failing").await["nextOrderMs"], failed["nextOrderMs"]);
    }
    for command in ["cert ls", "status", "doctor"] {
        // `status` shows one problem, which at first may be that b lacks its copy of the keys.
        wait_for(&format!("{command} shows the reason"), secs(60), async || {
            let output = b.run_line(command).await;
            let text = output.stdout + &output.stderr;
            text.contains("could not be obtained by a: the CA reports connection").then_some(())
        })
        .await;
    }
    let metrics = b.client.get_bytes("/metrics").await.unwrap();
    assert_has(&String::from_utf8_lossy(&metrics), "orbweave_tls_failed_orders{certificate=\"shop\"} 1");
    assert_eq!(ca.counts(), (1, 0));

    a.deploy(&manifest("greedy", "hello-http", &format!("route: {{ path: {CHALLENGE_PATH} }}"))).await;
    let get = async |host, token| {
        http_request(b.ingress(), host, &format!("{CHALLENGE_PATH}/{token}"), "").await.unwrap()
    };
    wait_for("the route", secs(60), async || {
        get("other.test", "t").await.text().contains("Hello").then_some(())
    })
    .await;
    assert!(get("Shop.test:80", "t").await.text().starts_with("t."));
    assert_eq!(get("shop.test", "t/%3Cb%3E").await.status, 404);
    a.run_line("cert renew shop").await.ok();
    let issued = wait_for_certificate(b, "shop.test", &ca.root).await;
    a.run_line(&format!("{order} {with_binding}")).await.ok();
    assert_eq!(ca.counts(), (2, 1));
    assert!(b.get::<Status>("/v1/status").await.findings.iter().all(|found| !found.code.starts_with("tls-")));
    assert_has(&a.run_line("audit").await.ok(), "cert renew");

    let root = ca.root.clone();
    drop(ca);
    assert_has(
        &a.run_line("cert renew shop").await.failed(),
        "could not be renewed by a: the request to 127.0.0.1",
    );
    assert_eq!(presented(a, "shop.test", &root).await.as_ref(), Some(&issued));
    let files = format!("{} --key {}", backup.display(), backup_key.display());
    a.run_line(&format!("backup {files}")).await.ok();
    mesh.nodes[..2].iter_mut().for_each(Node::kill);
    let restored = &mesh.nodes[2];
    restored
        .run_line(&format!("restore {files} --port {} --listen 127.0.0.1 --no-mdns", restored.port))
        .await
        .ok();
    assert_eq!(wait_for_certificate(restored, "shop.test", &root).await, issued);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_honours_rate_limits_and_its_network_policy_and_survives_a_faulty_ca() {
    let _permit = acquire_permit().await;
    let (mut mesh, port) = (Mesh::start(&[("a", &[])]).await, start_refusing_ca().await);
    let order = |path| format!("cert order shop --host shop.test {}", directory_flags(port, path));
    let node = &mut mesh.nodes[0];
    assert_has(&node.run_line(&order("limited")).await.failed(), "--allow-network");
    node.kill();
    node.flags.push(ALLOW_LOOPBACK.to_owned());
    node.up().await;
    for (path, reason) in [
        ("other", "no ACME directory"),
        ("malformed", "is not an https:// URL"),
        ("limited", "the CA reports rateLimited: too many  orders"),
    ] {
        assert_has(&node.run_line(&order(path)).await.failed(), reason);
    }
    let next = wait_for_listing(node, "state", "failing").await["nextOrderMs"].as_u64().unwrap();
    assert_eq!((next - now_ms()) / 3_600_000, 7 * 24 - 1, "hours until the next order");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_certificates_change_without_a_restart_and_stay_within_their_namespace() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &["--zone=far"])]);
    mesh.init().await;
    mesh.join(1).await;
    let (a, b) = (&mesh.nodes[0], &mesh.nodes[1]);
    let [wildcard, exact] = ["wildcard.pem", "exact.pem"].map(fixture);
    let add = |name: &str, file: &str| format!("cert add {name} {}", file_flags(&mesh, file));
    assert_has(&a.run_line(&add("old", "expired.pem")).await.failed(), "is valid only from");
    assert_has(
        &a.run_line(&(add("web", "exact.pem") + " --host a.test")).await.failed(),
        "not valid for a.test",
    );
    // A workload names the secret before it holds a certificate.
    let thief = manifest("thief", "read-config", "uses: { secrets: [web.tls] }\nroute: { host: thief.mesh }");
    let read = async || http_request(a.ingress(), "thief.mesh", "/web.tls", "").await.unwrap().text();
    a.set_secret("web.tls", "battery-staple").await;
    a.deploy(&thief).await;
    assert_has(&read().await, "battery-staple");
    assert_has(&a.run_line(&add("web", "exact.pem")).await.failed(), "is no certificate");
    a.run_line("secret rm web.tls --force").await.ok();

    assert!(b.get::<Status>("/v1/status").await.ports.https.is_none());
    let occupied = std::net::TcpListener::bind(("127.0.0.1", a.port + 3)).unwrap();
    assert_has(&a.run_line(&add("web", "exact.pem")).await.failed(), "cannot listen on");
    drop(occupied);
    for node in [a, b] {
        wait_for_certificate(node, "www.shop.example", &exact).await;
    }
    assert!(b.get::<Status>("/v1/status").await.ports.https.is_some());
    a.run_line(&add("web", "wildcard.pem")).await.ok();
    assert!(presented(a, "api.shop.example", &wildcard).await.is_some());
    wait_for_certificate(b, "www.shop.example", &wildcard).await;

    assert!(!read().await.contains("PRIVATE KEY"));
    let file = mesh.root.path().join("thief.yaml");
    std::fs::write(&file, &thief).unwrap();
    assert_has(&a.run_line(&format!("deploy -f {}", file.display())).await.failed(), "no workload can read");
    assert_has(
        &a.run_line(&format!("secret set web.tls -f {}", file.display())).await.failed(),
        "holds a certificate",
    );
    a.run_line("delete thief").await.ok();
    a.run_line("cert rm web").await.ok();
    wait_for("b deletes the keys", secs(60), async || {
        let is_gone = std::fs::read_dir(b.dir.sealed()).unwrap().count() == 0;
        (is_gone && presented(b, "www.shop.example", &wildcard).await.is_none()).then_some(())
    })
    .await;

    a.run_line("namespace set red --host *.shop.example").await.ok();
    a.run_line("namespace set blue --host www.shop.example").await.ok();
    let red = User::new("ada").invited(a, "-n red --role deployer").await;
    let blue = User::new("bob").invited(a, "-n blue --role viewer").await;
    assert_has(&red.run(&add("web", "exact.pem")).await.failed(), "belongs to the namespace blue");
    assert_has(&blue.run(&add("web", "exact.pem")).await.failed(), "needs the role deployer");
    red.run(&add("web", "wildcard.pem")).await.ok();
    wait_for_certificate(a, "api.shop.example", &wildcard).await;
    assert!(presented(a, "www.shop.example", &wildcard).await.is_none());
    assert_has(&red.run("cert ls").await.ok(), "red--web");
    assert_eq!(blue.run("cert ls -o json").await.json::<Value>(), json!([]));
    assert_has(&a.run_line("audit -n red").await.ok(), "cert add");

    let revoke = format!("revoke {}", red.key().public());
    a.run_line(&revoke).await.ok();
    wait_for_listing(a, "state", "withheld").await;
    let is_withheld = async || presented(a, "api.shop.example", &wildcard).await.is_none().then_some(());
    wait_for("the certificate is withheld", secs(60), is_withheld).await;
    a.run_line(&format!("{revoke} --resign")).await.ok();
    wait_for_certificate(a, "api.shop.example", &wildcard).await;
}

#[requires("pebble", "curl")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_a_revoked_node_may_have_is_reported_until_it_is_replaced() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[ALLOW_LOOPBACK]), ("b", &[])]);
    let ca = Pebble::start(mesh.root.path(), mesh.nodes[0].port, json!({})).await;
    mesh.init_and_join().await;
    let a = &mesh.nodes[0];
    let order = |name: &str| format!("cert order {name} --host shop.test --agree-tos {}", ca.flags);
    let add = format!("cert add own {}", file_flags(&mesh, "exact.pem"));
    let exposed = async || {
        let all: Vec<Value> = a.get("/v1/certificates").await;
        let is_exposed = |view: &&Value| view["problems"].to_string().contains("tls-key-exposed");
        all.iter()
            .filter(is_exposed)
            .map(|view| view["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let user = User::new("ada").invited(a, "--role viewer").await;
    for line in [&order("shop"), &add, &format!("revoke {}", user.key().public())] {
        a.run_line(line).await.ok();
    }
    assert_eq!(exposed().await, [""; 0], "a user's key is no node");

    a.run_line("revoke b").await.ok();
    assert_eq!(exposed().await, ["own", "shop"]);
    assert_has(&a.run_line("doctor").await.stdout, "has a private key that the revoked node");
    for line in ["cert renew shop", &order("shop"), &add] {
        a.run_line(line).await.ok();
    }
    assert_eq!(exposed().await, ["own", "shop"], "the keys are the same");

    let new_key = mesh.root.path().join("own.key");
    std::fs::write(&new_key, std::fs::read(fixture("renewed.key")).unwrap()).unwrap();
    let replace = add.replace("exact.pem", "renewed.pem");
    for line in [&order("store"), "cert rm shop", &replace] {
        a.run_line(line).await.ok();
    }
    assert_eq!(exposed().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaf_gets_the_keys_only_if_it_is_selected_and_serves_them_while_cut_off() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("hub", &[]), ("ship", &["--zone=ship", "--leaf"])]);
    mesh.init().await;
    mesh.join(1).await;
    let (add, root) = (format!("cert add web {}", file_flags(&mesh, "exact.pem")), fixture("exact.pem"));
    mesh.nodes[0].run_line(&add).await.ok();
    wait_for_listing(&mesh.nodes[1], "here", "excluded").await;
    assert!(!mesh.nodes[1].dir.sealed().exists());
    mesh.nodes[0].run_line(&format!("{add} --requires orbweave.dev/site")).await.ok();
    wait_for_certificate(&mesh.nodes[1], "www.shop.example", &root).await;
    let is_saved = async || {
        std::fs::read_dir(mesh.nodes[1].dir.sealed())
            .ok()?
            .flatten()
            .find(|file| file.file_name().len() == 64)
    };
    wait_for("the keys are on disk", secs(60), is_saved).await;
    mesh.nodes.iter_mut().for_each(Node::kill);
    mesh.nodes[1].up().await;
    wait_for_certificate(&mesh.nodes[1], "www.shop.example", &root).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn a_released_node_gets_no_keys_and_keeps_working() {
    let _permit = acquire_permit().await;
    for release in ["051bea8", "414e7c5", "fb974a9"] {
        let mut mesh = Mesh::prepare(&[("new", &[ALLOW_LOOPBACK]), ("old", &[])]);
        mesh.nodes[1].program = released_program(release);
        let ca = Pebble::start(mesh.root.path(), mesh.nodes[0].port, json!({})).await;
        mesh.init_and_join().await;
        let (new, old) = (&mesh.nodes[0], &mesh.nodes[1]);
        new.run_line(&format!("cert order shop --host shop.test --agree-tos {}", ca.flags)).await.ok();
        new.deploy(&manifest("web", "hello-http", "replicas: 2\nroute: { host: shop.test }")).await;
        old.wait_for_response("shop.test", secs(60)).await;
        assert!(!old.dir.sealed().exists(), "{release}");
        assert!(!old.output().contains("refused"), "{release}: {}", old.output());
    }
}
