//! Tests of object containers in a directory and on an S3 server. `components/toolchains/build` installs the
//! server; without it, the S3 tests are ignored.

use crate::container::{FULL_RANGE, assert_container_conformance, chunks, get, names, put};
use crate::names::{LOOPBACK, node_with};
use orbweave_model::uses::{ContainerUse, Uses};
use orbweave_requires::requires;
use orbweave_wasm::{Container, Providers};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An S3 server with one bucket and one login. Killed when dropped.
pub struct S3 {
    process: Child,
    pub port: u16,
    /// Temporary credentials, in the output format of `aws sts assume-role`.
    pub session: String,
    secrets: tempfile::TempDir,
}

impl Drop for S3 {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl S3 {
    pub fn start() -> Self {
        let dir = PathBuf::from(std::env::var_os("ORBWEAVE_TOOLCHAINS").expect("ORBWEAVE_TOOLCHAINS"));
        let mut server = Command::new(dir.join("s3-server"));
        let mut process =
            server.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let server_info: serde_json::Value = serde_json::from_str(&line).unwrap();
        let text = |field: &str| server_info[field].to_string().trim_matches('"').to_owned();
        let port = text("port").parse().unwrap();
        let secrets = tempfile::tempdir().unwrap();
        let login = format!("http://{}:{}@s3.test:{port}\nfor: shop\n", text("key"), text("secret"));
        write_login(secrets.path(), &login);
        Self { process, port, session: text("session"), secrets }
    }

    /// Returns the providers that a node grants to a workload whose manifest uses this server's bucket.
    pub fn grant(&self, allowed: &[&str], workload: &str) -> Providers {
        let (node, _) = node_with(&[("s3.test", "127.0.0.1")], allowed, |options| {
            options.secrets = self.secrets.path().to_owned();
        });
        let mut bucket = ContainerUse::default();
        bucket.s3 = Some(format!("http://s3.test:{}/photos", self.port));
        bucket.secret = Some("s3-key".to_owned());
        node.grant(workload, &uses_with_container(bucket))
    }
}

fn write_login(secrets: &Path, text: &str) {
    crate::process::write_private(&secrets.join("s3-key"), text);
}

/// Returns a `Uses` with a single container named `images`.
fn uses_with_container(container: ContainerUse) -> Uses {
    let mut uses = Uses::default();
    uses.containers.insert("images".to_owned(), container);
    uses
}

/// Returns providers whose `images` container is in the node's `photos` directory. If `path` is `None`, the
/// node has no such directory.
pub fn directory_providers(path: Option<&Path>) -> Providers {
    let (node, _) = node_with(&[], &[], |options| {
        options.folders = path.into_iter().map(|path| ("photos".to_owned(), path.to_owned())).collect();
    });
    let mut container = ContainerUse::default();
    container.folder = Some("photos".to_owned());
    node.grant("shop", &uses_with_container(container))
}

fn images(providers: &Providers) -> Arc<dyn Container> {
    providers.containers.as_ref().unwrap().open("images").unwrap()
}

#[tokio::test]
async fn objects_are_stored_as_files_and_cannot_escape_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (inside, outside) = (dir.path().join("photos"), dir.path().join("outside"));
    std::fs::create_dir_all(inside.join("old")).unwrap();
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(outside.join("key"), "secret").unwrap();
    // A temporary file left behind by a killed node.
    std::fs::write(inside.join(".orbweave-1-2-3"), "half").unwrap();
    let container = images(&directory_providers(Some(&inside)));
    assert_container_conformance(&container).await;
    let files =
        |path: &Path| std::fs::read_dir(path).unwrap().map(|e| e.unwrap().file_name()).collect::<Vec<_>>();
    let mut remaining = files(&inside);
    remaining.sort();
    assert_eq!(remaining, ["empty", "old"], "directories created for objects are removed");

    std::fs::write(inside.join("old/photo.jpg"), "by somebody else").unwrap();
    assert_eq!(get(&container, "old/photo.jpg", FULL_RANGE).await.unwrap(), b"by somebody else");
    for name in ["../outside/key", "..", "/etc/passwd", ".", "a/../../outside/key"] {
        assert_eq!(get(&container, name, FULL_RANGE).await, None, "{name}");
        put(&container, name, "mine").await;
        assert_eq!(get(&container, name, FULL_RANGE).await.unwrap(), b"mine", "{name}");
        container.delete(vec![name.to_owned()]).await.unwrap();
    }
    std::os::unix::fs::symlink(&outside, inside.join("link")).unwrap();
    std::os::unix::fs::symlink(outside.join("key"), inside.join("key")).unwrap();
    assert_eq!(get(&container, "link/key", FULL_RANGE).await, None);
    assert_eq!(get(&container, "key", FULL_RANGE).await, None);
    assert!(container.put("link/new".into(), chunks(&[b"x"])).await.is_err());
    container.delete(vec!["link/key".into()]).await.unwrap();
    assert_eq!(names(&container).await, ["empty", "old/photo.jpg"]);
    put(&container, "key", "mine").await;
    assert_eq!(std::fs::read_to_string(outside.join("key")).unwrap(), "secret");
    assert_eq!(files(&outside), ["key"]);

    put(&container, "a/b", "x").await;
    for (name, reason) in [("a", "is a directory that contains"), ("a/b/c", "another object as a directory")]
    {
        let error = container.put(name.into(), chunks(&[b"x"])).await.unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    let none = images(&directory_providers(None)).info("a".into()).await.unwrap_err();
    assert!(none.contains("--allow-folder photos=PATH"), "{none}");
    let gone =
        images(&directory_providers(Some(&dir.path().join("gone")))).info("a".into()).await.unwrap_err();
    assert!(gone.contains("cannot open the container's directory"), "{gone}");
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread")]
async fn bucket_stores_objects_only_for_workloads_with_its_login() {
    let s3 = S3::start();
    assert_container_conformance(&images(&s3.grant(&[LOOPBACK], "shop"))).await;
    let refused = async |providers: &Providers| images(providers).info("a".into()).await.unwrap_err();
    let unauthorized = refused(&s3.grant(&[LOOPBACK], "stranger")).await;
    assert_eq!(
        unauthorized, "the secret s3-key cannot be used on this node",
        "the error must reveal no details to the guest"
    );
    let private = refused(&s3.grant(&[], "shop")).await;
    assert!(private.contains("--allow-network"), "{private}");
    let unnamed = images(&s3.grant(&[LOOPBACK], "shop")).put("a//b".into(), chunks(&[])).await.unwrap_err();
    assert!(unnamed.contains("not a valid object name in a bucket"), "{unnamed}");
    let wrong = format!("http://me:battery@s3.test:{}\nfor: shop\n", s3.port);
    write_login(s3.secrets.path(), &wrong);
    let wrong = refused(&s3.grant(&[LOOPBACK], "shop")).await;
    assert!(wrong.contains("check the credentials") && !wrong.contains("battery"), "{wrong}");
}

#[tokio::test]
async fn unreachable_bucket_fails_quickly() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let (node, _) = node_with(&[("s3.test", "127.0.0.1")], &[LOOPBACK], |_| {});
    let mut bucket = ContainerUse::default();
    bucket.s3 = Some(format!("http://s3.test:{port}/photos"));
    let started = Instant::now();
    let error = images(&node.grant("shop", &uses_with_container(bucket))).info("a".into()).await.unwrap_err();
    assert!(error.contains("cannot be reached"), "{error}");
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}
