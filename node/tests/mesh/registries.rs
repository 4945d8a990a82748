//! Tests components from an OCI registry, and core modules that must be adapted into components. The registry
//! is Debian's `docker-registry`, on loopback.

use crate::support::{
    CommandOutput, Mesh, Node, ORBWEAVE, acquire_permit, allocate_four, component_path, manifest, secs,
    wait_for,
};
use orbweave_requires::requires;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// An htpasswd file for the user `ada` with the password `correct horse`, as `htpasswd -B` writes it.
const PASSWORDS: &str = "ada:$2b$04$b3zYxdxiciNy1VJ9H0ltOOWLe4h02RuPiA.vRTz3HbkLLzAIFS6ba\n";
const PASSWORD: &str = "correct horse";

/// A registry process with its own directory. It is killed on drop.
struct Registry {
    process: Child,
    host: String,
}

impl Registry {
    /// Starts a registry.
    async fn start(dir: &Path, passwords: Option<&str>) -> Self {
        Self::start_with(dir, passwords, Value::Null).await
    }

    async fn start_with(dir: &Path, passwords: Option<&str>, tls: Value) -> Self {
        let port = allocate_four();
        let host = format!("127.0.0.1:{port}");
        std::fs::create_dir_all(dir).unwrap();
        let auth = passwords.map(|passwords| {
            std::fs::write(dir.join("passwords"), passwords).unwrap();
            json!({ "htpasswd": { "realm": "test", "path": dir.join("passwords") } })
        });
        let config = json!({
            "version": 0.1,
            "storage": { "filesystem": { "rootdirectory": dir.join("images") } },
            "http": { "addr": host, "tls": tls },
            "auth": auth,
        });
        let file = dir.join("config.yml");
        std::fs::write(&file, config.to_string()).unwrap();
        let log = std::fs::File::create(dir.join("log")).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(&file).stdout(Stdio::null()).stderr(log);
        let process = command.spawn().unwrap();
        let registry = Self { process, host };
        let address: std::net::SocketAddr = registry.host.parse().unwrap();
        wait_for("an answer of the registry", secs(20), async || {
            tokio::net::TcpStream::connect(address).await.ok().map(drop)
        })
        .await;
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes a manifest whose component is `reference`, and returns its path.
fn write_manifest(mesh: &Mesh, guest: &str, reference: &str, spec: &str) -> String {
    let text = manifest("hello", guest, spec).replace(component_path(guest).to_str().unwrap(), reference);
    let file = mesh.root.path().join("hello.yaml");
    std::fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

fn guest_path(guest: &str) -> String {
    component_path(guest).to_str().unwrap().to_owned()
}

#[requires("docker-registry")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn component_is_pulled_from_a_registry_once_and_then_fetched_from_the_mesh() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    let registry = Registry::start(&mesh.root.path().join("registry"), None).await;
    mesh.init().await;
    let node = &mesh.nodes[0];
    let tagged = format!("{}/team/hello:1.0", registry.host);

    let pushed: Value = node.run(&["push", &guest_path("hello-http"), &tagged, "-o", "json"]).await.json();
    let digest = pushed["digest"].as_str().unwrap().to_owned();
    assert_eq!(pushed["reference"], tagged);
    let again = node.run(&["push", &guest_path("hello-http"), &tagged]).await.ok();
    assert_eq!(again, format!("Pushed {}/team/hello@{digest}\n", registry.host), "nothing has changed");

    let spec = "replicas: each-node\nroute: { host: hello.mesh }\n";
    let by_tag = write_manifest(&mesh, "hello-http", &tagged, spec);
    let output = node.run(&["deploy", "-f", &by_tag, "--wait"]).await;
    assert!(output.stderr.contains(&format!("{tagged} resolved to {digest}")), "{}", output.stderr);
    assert!(output.ok().contains("Deployed hello, generation 1"));
    let by_digest =
        write_manifest(&mesh, "hello-http", &format!("{}/team/hello@{digest}", registry.host), spec);
    assert!(node.run(&["deploy", "-f", &by_digest]).await.ok().contains("hello is unchanged, generation 1"));

    let unknown = write_manifest(&mesh, "hello-http", &tagged.replace(":1.0", ":2.0"), spec);
    let output = node.run(&["deploy", "-f", &unknown]).await.failed();
    assert!(output.contains(" was not found") && output.contains("available tags: 1.0"), "{output}");

    drop(registry);
    let output = node.run(&["deploy", "-f", &by_tag]).await.failed();
    assert!(output.contains("cannot reach the registry") && output.contains("refused"), "{output}");
    let ticket = mesh.ticket(1, secs(600)).await;
    mesh.nodes[1].spawn(&["join", &ticket, "--name", "n2"]);
    mesh.nodes[1].wait_until_ready().await;
    let later = mesh.ids().await[1];
    wait_for("the node that came later runs it", secs(60), async || {
        mesh.nodes[1].holders("hello").await.contains(&later).then_some(())
    })
    .await;
}

/// Runs a command with its Docker configuration in `dir`, and with `dir` prepended to the PATH.
async fn run_with_docker_config(
    node: &Node,
    dir: &Path,
    configuration: &Value,
    args: &[&str],
) -> CommandOutput {
    std::fs::write(dir.join("config.json"), configuration.to_string()).unwrap();
    let search_path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = tokio::process::Command::new(ORBWEAVE);
    command.arg("--dir").arg(node.dir.path()).args(args).env("DOCKER_CONFIG", dir).env("PATH", search_path);
    let output = command.stdin(Stdio::null()).output().await.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

#[requires("docker-registry")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registry_login_uses_docker_credentials_without_printing_them() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mesh.nodes[0];
    let registry = Registry::start(&mesh.root.path().join("registry"), Some(PASSWORDS)).await;
    let dir = mesh.root.path().join("docker");
    std::fs::create_dir(&dir).unwrap();
    let helper = dir.join("docker-credential-test");
    let credentials = json!({ "ServerURL": registry.host, "Username": "ada", "Secret": PASSWORD });
    std::fs::write(&helper, format!("#!/bin/sh\ncat >/dev/null\necho '{credentials}'\n")).unwrap();
    std::fs::set_permissions(&helper, std::fs::Permissions::from_mode(0o700)).unwrap();

    let (program, reference) = (guest_path("hash-input"), format!("{}/hash:1", registry.host));
    let push = ["push", &program, &reference];
    let auth = |password: &str| {
        let auth = data_encoding::BASE64.encode(format!("ada:{password}").as_bytes());
        json!({ "auths": { &registry.host: { "auth": auth } } })
    };
    let output = run_with_docker_config(node, &dir, &json!({}), &push).await.failed();
    assert!(output.contains(&format!("docker login {}", registry.host)), "{output}");
    let output = run_with_docker_config(node, &dir, &auth("wrong battery"), &push).await.failed();
    assert!(output.contains("were not sufficient") && !output.contains("wrong battery"), "{output}");
    for configuration in [auth(PASSWORD), json!({ "credHelpers": { &registry.host: "test" } })] {
        let output = run_with_docker_config(node, &dir, &configuration, &push).await;
        assert!(!output.stderr.contains(PASSWORD) && !output.stdout.contains(PASSWORD));
        assert!(output.ok().starts_with("Pushed "));
    }
}

#[requires("docker-registry")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_on_localhost_may_use_tls_and_podmans_login() {
    let (mesh, certificates) =
        (Mesh::prepare(&[]), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates"));
    let tls =
        json!({ "certificate": certificates.join("service.pem"), "key": certificates.join("service.key") });
    let root = mesh.root.path();
    let registry = Registry::start_with(&root.join("registry"), Some(PASSWORDS), tls).await;
    let host = registry.host.replace("127.0.0.1", "localhost");
    let auth = |password: &str| json!({ "auth": data_encoding::BASE64.encode(format!("ada:{password}").as_bytes()) });
    let logins = json!({ "auths": { &host: auth("wrong"), format!("{host}/team"): auth(PASSWORD) } });
    std::fs::create_dir(root.join("containers")).unwrap();
    std::fs::write(root.join("containers/auth.json"), logins.to_string()).unwrap();
    let mut push = tokio::process::Command::new(ORBWEAVE);
    push.args(["push", &guest_path("hello-http"), &format!("{host}/team/hello:1")])
        .env_remove("REGISTRY_AUTH_FILE");
    push.env("DOCKER_CONFIG", root)
        .env("XDG_RUNTIME_DIR", root)
        .env("SSL_CERT_FILE", certificates.join("root.pem"));
    let output = push.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[requires("docker-registry")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_may_take_longer_than_the_idle_timeout() {
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let registry = Registry::start(&mesh.root.path().join("registry"), None).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (reference, target) = (format!("{}/slow:1", listener.local_addr().unwrap()), registry.host.clone());
    let component = guest_path("hello-http");
    // At this rate, uploading the component takes 35 s.
    let chunk_bytes = std::fs::metadata(&component).unwrap().len() as usize / 350;
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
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
    assert!(!pushed.stderr.contains("retrying"), "{}", pushed.stderr);
    assert!(pushed.ok().starts_with("Pushed "));
}

/// Runs an unmodified C program, and a program built for the older `wasi_unstable` snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preview_1_program_runs_unmodified() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let (count, lines) = (guest_path("word-count"), mesh.root.path().join("lines"));
    std::fs::write(&lines, "one two\nthree\n").unwrap();
    let lines = lines.to_str().unwrap();
    let output =
        node.run(&["job", "run", &count, "--name", "words", "--lines", lines, "--", "--sleep", "20"]).await;
    assert!(
        output.stderr.contains("word-count.wasm is a program for WASI preview 1: adapted"),
        "{}",
        output.stderr
    );
    assert_eq!(output.ok(), "1 2 8 words\n1 1 6 words\n");
    let output = node.run(&["job", "run", &count, "--", "--exit", "3"]).await.failed();
    assert!(output.contains("1 of 1 tasks"), "{output}");
    assert_eq!(node.run(&["job", "run", &guest_path("unstable-snapshot")]).await.ok(), "ok\n");

    // The release covers the adapted component, and the adaptation is deterministic.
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

    let file = write_manifest(&mesh, "word-count", &count, "replicas: 1\n");
    assert!(node.run(&["deploy", "-f", &file]).await.ok().contains("Deployed hello"));
}
