//! Components that come from a registry, and programs that are no components yet. The registry is
//! Debian's `docker-registry`, on loopback.

use crate::support::{Mesh, Node, ORBWEAVE, Said, component, manifest, secs, turn, until};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// `ada` with the password `correct horse`, as `htpasswd -B` writes it.
const PASSWORDS: &str = "ada:$2b$04$b3zYxdxiciNy1VJ9H0ltOOWLe4h02RuPiA.vRTz3HbkLLzAIFS6ba\n";
const PASSWORD: &str = "correct horse";

/// A registry with a folder of its own; gone with this value.
struct Registry {
    process: Child,
    host: String,
}

impl Registry {
    /// None where it is not installed; there nothing is tested, except in CI, which must have it.
    async fn start(folder: &Path, passwords: Option<&str>) -> Option<Self> {
        Self::start_with(folder, passwords, Value::Null).await
    }

    async fn start_with(folder: &Path, passwords: Option<&str>, tls: Value) -> Option<Self> {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let host = format!("127.0.0.1:{port}");
        std::fs::create_dir_all(folder).unwrap();
        let auth = passwords.map(|passwords| {
            std::fs::write(folder.join("passwords"), passwords).unwrap();
            json!({ "htpasswd": { "realm": "test", "path": folder.join("passwords") } })
        });
        let config = json!({
            "version": 0.1,
            "storage": { "filesystem": { "rootdirectory": folder.join("images") } },
            "http": { "addr": host, "tls": tls },
            "auth": auth,
        });
        let file = folder.join("config.yml");
        std::fs::write(&file, config.to_string()).unwrap();
        let log = std::fs::File::create(folder.join("log")).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(&file).stdout(Stdio::null()).stderr(log);
        let process =
            orbweave_golden::require_program("docker-registry").then(|| command.spawn().unwrap())?;
        let registry = Self { process, host };
        let address: std::net::SocketAddr = registry.host.parse().unwrap();
        until("an answer of the registry", secs(20), async || {
            tokio::net::TcpStream::connect(address).await.ok().map(drop)
        })
        .await;
        Some(registry)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes a manifest whose component is what `named` says.
fn manifest_of(mesh: &Mesh, guest: &str, named: &str, spec: &str) -> String {
    let text = manifest("hello", guest, spec).replace(component(guest).to_str().unwrap(), named);
    let file = mesh.root.path().join("hello.yaml");
    std::fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

fn path(guest: &str) -> String {
    component(guest).to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_component_comes_from_a_registry_once_and_then_from_the_mesh() {
    let _turn = turn().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    let Some(registry) = Registry::start(&mesh.root.path().join("registry"), None).await else { return };
    mesh.found().await;
    let node = &mesh.nodes[0];
    let tagged = format!("{}/team/hello:1.0", registry.host);

    let pushed: Value = node.run(&["push", &path("hello-http"), &tagged, "-o", "json"]).await.json();
    let digest = pushed["digest"].as_str().unwrap().to_owned();
    assert_eq!(pushed["reference"], tagged);
    let again = node.run(&["push", &path("hello-http"), &tagged]).await.ok();
    assert_eq!(again, format!("Pushed {}/team/hello@{digest}\n", registry.host), "nothing has changed");

    let spec = "replicas: each-node\nroute: { host: hello.mesh }\n";
    let by_tag = manifest_of(&mesh, "hello-http", &tagged, spec);
    let said = node.run(&["deploy", "-f", &by_tag, "--wait"]).await;
    assert!(said.err.contains(&format!("{tagged} is {digest}")), "{}", said.err);
    assert!(said.ok().contains("Deployed hello, generation 1"));
    let by_digest = manifest_of(&mesh, "hello-http", &format!("{}/team/hello@{digest}", registry.host), spec);
    assert!(node.run(&["deploy", "-f", &by_digest]).await.ok().contains("hello is unchanged, generation 1"));

    let unknown = manifest_of(&mesh, "hello-http", &tagged.replace(":1.0", ":2.0"), spec);
    let said = node.run(&["deploy", "-f", &unknown]).await.failed();
    assert!(said.contains("there is no ") && said.contains("it has the tags 1.0"), "{said}");

    drop(registry);
    let said = node.run(&["deploy", "-f", &by_tag]).await.failed();
    assert!(said.contains("cannot be asked") && said.contains("refused"), "{said}");
    let ticket = mesh.ticket(1, secs(600)).await;
    mesh.nodes[1].spawn(&["join", &ticket, "--name", "n2"]);
    mesh.nodes[1].ready().await;
    let later = mesh.ids().await[1];
    until("the node that came later runs it", secs(60), async || {
        mesh.nodes[1].holders("hello").await.contains(&later).then_some(())
    })
    .await;
}

/// A command with Docker's configuration in `folder`, and with that folder's programs.
async fn run_with(node: &Node, folder: &Path, configuration: &Value, args: &[&str]) -> Said {
    std::fs::write(folder.join("config.json"), configuration.to_string()).unwrap();
    let programs = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = tokio::process::Command::new(ORBWEAVE);
    command.arg("--dir").arg(node.dir.path()).args(args).env("DOCKER_CONFIG", folder).env("PATH", programs);
    let output = command.stdin(Stdio::null()).output().await.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Said { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_with_passwords_takes_those_of_docker_and_nobody_sees_them() {
    let _turn = turn().await;
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mesh.nodes[0];
    let Some(registry) = Registry::start(&mesh.root.path().join("registry"), Some(PASSWORDS)).await else {
        return;
    };
    let folder = mesh.root.path().join("docker");
    std::fs::create_dir(&folder).unwrap();
    let helper = folder.join("docker-credential-test");
    let answer = json!({ "ServerURL": registry.host, "Username": "ada", "Secret": PASSWORD });
    std::fs::write(&helper, format!("#!/bin/sh\ncat >/dev/null\necho '{answer}'\n")).unwrap();
    std::fs::set_permissions(&helper, std::fs::Permissions::from_mode(0o700)).unwrap();

    let (program, reference) = (path("hash-input"), format!("{}/hash:1", registry.host));
    let push = ["push", &program, &reference];
    let auth = |password: &str| {
        let auth = data_encoding::BASE64.encode(format!("ada:{password}").as_bytes());
        json!({ "auths": { &registry.host: { "auth": auth } } })
    };
    let said = run_with(node, &folder, &json!({}), &push).await.failed();
    assert!(said.contains(&format!("docker login {}", registry.host)), "{said}");
    let said = run_with(node, &folder, &auth("wrong battery"), &push).await.failed();
    assert!(said.contains("were not enough") && !said.contains("wrong battery"), "{said}");
    for configuration in [auth(PASSWORD), json!({ "credHelpers": { &registry.host: "test" } })] {
        let said = run_with(node, &folder, &configuration, &push).await;
        assert!(!said.err.contains(PASSWORD) && !said.out.contains(PASSWORD));
        assert!(said.ok().starts_with("Pushed "));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_on_localhost_may_use_tls_and_podmans_login() {
    let (mesh, certificates) =
        (Mesh::prepare(&[]), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates"));
    let tls =
        json!({ "certificate": certificates.join("service.pem"), "key": certificates.join("service.key") });
    let root = mesh.root.path();
    let Some(registry) = Registry::start_with(&root.join("registry"), Some(PASSWORDS), tls).await else {
        return;
    };
    let host = registry.host.replace("127.0.0.1", "localhost");
    let auth = |password: &str| json!({ "auth": data_encoding::BASE64.encode(format!("ada:{password}").as_bytes()) });
    let logins = json!({ "auths": { &host: auth("wrong"), format!("{host}/team"): auth(PASSWORD) } });
    std::fs::create_dir(root.join("containers")).unwrap();
    std::fs::write(root.join("containers/auth.json"), logins.to_string()).unwrap();
    let mut push = tokio::process::Command::new(ORBWEAVE);
    push.args(["push", &path("hello-http"), &format!("{host}/team/hello:1")])
        .env_remove("REGISTRY_AUTH_FILE");
    push.env("DOCKER_CONFIG", root)
        .env("XDG_RUNTIME_DIR", root)
        .env("SSL_CERT_FILE", certificates.join("root.pem"));
    let output = push.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_may_take_longer_than_the_timeout_for_silence() {
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let Some(registry) = Registry::start(&mesh.root.path().join("registry"), None).await else { return };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (reference, target) = (format!("{}/slow:1", listener.local_addr().unwrap()), registry.host.clone());
    let component = path("hello-http");
    // At this rate the component takes 35 s.
    let chunk_bytes = std::fs::metadata(&component).unwrap().len() as usize / 350;
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = near.into_split();
            let (mut from_server, mut to_server) =
                tokio::net::TcpStream::connect(&target).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
            tokio::spawn(async move {
                let mut chunk = vec![0; chunk_bytes];
                while let Ok(len @ 1..) = from_client.read(&mut chunk).await {
                    to_server.write_all(&chunk[..len]).await.unwrap();
                    tokio::time::sleep(secs(1) / 10).await;
                }
            });
        }
    });
    let pushed = mesh.nodes[0].run(&["push", &component, &reference]).await;
    assert!(!pushed.err.contains("retrying"), "{}", pushed.err);
    assert!(pushed.ok().starts_with("Pushed "));
}

/// A program of C's as its compiler made it, and one that is older than what it was made for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_for_preview_1_runs_as_it_is() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let (count, lines) = (path("word-count"), mesh.root.path().join("lines"));
    std::fs::write(&lines, "one two\nthree\n").unwrap();
    let lines = lines.to_str().unwrap();
    let said =
        node.run(&["job", "run", &count, "--name", "words", "--lines", lines, "--", "--sleep", "20"]).await;
    assert!(said.err.contains("word-count.wasm is a program for WASI preview 1: adapted"), "{}", said.err);
    assert_eq!(said.ok(), "1 2 8 words\n1 1 6 words\n");
    let said = node.run(&["job", "run", &count, "--", "--exit", "3"]).await.failed();
    assert!(said.contains("1 of 1 tasks"), "{said}");
    assert_eq!(node.run(&["job", "run", &path("unstable-snapshot")]).await.ok(), "ok\n");

    // What is signed is what runs, and is the same each time.
    let releases: [PathBuf; 2] = ["one", "two"].map(|name| mesh.root.path().join(name));
    for release in &releases {
        let release = release.to_str().unwrap();
        node.run(&["sign", &count, "--name", "words", "--version", "1", "-o", release]).await.ok();
    }
    let [one, two] = releases.map(|release| {
        let release = std::fs::read(release).unwrap();
        orbweave_trust::Release::read(&release, &orbweave_trust::Strict).unwrap()
    });
    assert_eq!((one.blake3, one.size), (two.blake3, two.size));
    assert!(one.exports.iter().any(|export| export.starts_with("wasi:cli/run@0.2.")), "{:?}", one.exports);

    let file = manifest_of(&mesh, "word-count", &count, "replicas: 1\n");
    let said = node.run(&["deploy", "-f", &file]).await.failed();
    assert!(said.contains(" job run ") && !said.contains("Signed"), "{said}");
}
