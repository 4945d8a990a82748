//! Tests file access by guests from real toolchains: a C program, a Rust service, and a WASI 0.3 program.

use crate::support::{Bench, LIMITS, SECOND, bench, built_guest, verified};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use orbweave_trust::Component;
use orbweave_wasm::{FileSpace, Files, HostBindings, Mounts, Program, Service, pack_files};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

const MIB: u64 = 1 << 20;

/// The file access that a manifest grants.
struct GrantedFiles {
    mounts: Arc<Mounts>,
    space: Arc<FileSpace>,
}

impl Files for GrantedFiles {
    fn mounts(&self) -> Arc<Mounts> {
        Arc::clone(&self.mounts)
    }

    fn space(&self) -> Arc<FileSpace> {
        Arc::clone(&self.space)
    }
}

/// Reads a guest from `components/toolchains/dist`.
fn toolchain_guest(name: &str) -> Vec<u8> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../components/toolchains/dist");
    std::fs::read(dir.join(format!("{name}.wasm"))).unwrap()
}

fn with_assets(wasm: &[u8]) -> Component {
    let asset = |path: &str, text: &str| (path.to_owned(), Some(text.as_bytes().to_vec()));
    let assets = [asset("assets/logo.txt", "a logo"), asset("data/seed.txt", "a seed")];
    verified("files", pack_files(wasm, BTreeMap::from(assets)).unwrap())
}

fn mounts(scratch: &[&str], assets: &[&str]) -> Mounts {
    let mut mounts = Mounts::default();
    mounts.scratch = scratch.iter().map(|path| (*path).to_owned()).collect();
    mounts.assets = assets.iter().map(|path| (*path).to_owned()).collect();
    mounts.scratch_bytes_max = MIB;
    mounts
}

async fn start(bench: &Bench, component: &Component, mounts: Mounts, space: &Arc<FileSpace>) -> Service {
    let loaded = bench.runtime.load(component).await.unwrap();
    let mut bindings = HostBindings::default();
    let granted = GrantedFiles { mounts: Arc::new(mounts), space: Arc::clone(space) };
    bindings.providers.files = Some(Arc::new(granted));
    let service = bench.runtime.start_with(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), bindings).unwrap();
    service.unpack().await.unwrap();
    service
}

fn space(bench: &Bench) -> Arc<FileSpace> {
    Arc::new(FileSpace::new(bench.cache.path().join("files"), u64::MAX))
}

async fn run(service: &Service, args: &[&str]) -> String {
    let args = ["files"].iter().chain(args).map(|&arg| arg.to_owned()).collect();
    let ended = service.run(Program { args, output_max: 1 << 20, ..Program::default() }, 9 * SECOND).await;
    String::from_utf8(ended.unwrap().stdout.to_vec()).unwrap()
}

async fn send_request(service: &Service, method: &str, path: &str, body: &str) -> (u16, String) {
    let request = Request::builder().method(method).uri(path).header("host", "files.mesh");
    let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).unwrap();
    let response = service.http(request, 9 * SECOND).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

/// Waits until the directory has `expected` entries. Entries are removed by a background thread.
async fn wait_for_entry_count(dir: &Path, expected: usize) {
    let count = || std::fs::read_dir(dir).map_or(0, Iterator::count);
    let gone = async {
        while count() != expected {
            tokio::time::sleep(SECOND / 100).await;
        }
    };
    tokio::time::timeout(9 * SECOND, gone).await.unwrap_or_else(|_| panic!("{} entries remain", count()));
}

#[tokio::test(flavor = "multi_thread")]
async fn scratch_dir_is_shared_within_a_replica_and_isolated_between_replicas() {
    let bench = bench();
    let (space, component) = (space(&bench), with_assets(&toolchain_guest("rust-files")));
    let granted = || mounts(&["/tmp"], &["/assets"]);
    let one = start(&bench, &component, granted(), &space).await;
    let other = start(&bench, &component, granted(), &space).await;
    assert_eq!(send_request(&one, "PUT", "/tmp/a", "kept").await, (200, String::new()));
    assert_eq!(send_request(&one, "GET", "/tmp/a", "").await, (200, "kept".to_owned()));
    assert_eq!(send_request(&other, "GET", "/tmp/a", "").await.0, 404);
    for replica in [&one, &other] {
        assert_eq!(send_request(replica, "GET", "/assets/logo.txt", "").await, (200, "a logo".to_owned()));
        assert_eq!(send_request(replica, "PUT", "/assets/logo.txt", "mine").await.0, 403);
        assert_eq!(send_request(replica, "DELETE", "/assets/logo.txt", "").await.0, 403);
    }
    // Two scratch directories, and one shared copy of the assets.
    let dir = bench.cache.path().join("files");
    wait_for_entry_count(&dir, 3).await;
    drop((one, other));
    wait_for_entry_count(&dir, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_scratch_dir_rejects_writes_until_files_are_deleted() {
    let bench = bench();
    let component = verified("files", toolchain_guest("rust-files"));
    let service = start(&bench, &component, mounts(&["/tmp"], &[]), &space(&bench)).await;
    let half = "x".repeat(600 << 10);
    assert_eq!(send_request(&service, "PUT", "/tmp/a", &half).await.0, 200);
    assert_eq!(send_request(&service, "PUT", "/tmp/b", &half).await.0, 507);
    for file in ["/tmp/a", "/tmp/b"] {
        assert_eq!(send_request(&service, "DELETE", file, "").await.0, 200);
    }
    assert_eq!(send_request(&service, "PUT", "/tmp/c", &half).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_run_gets_a_fresh_scratch_dir_that_it_cannot_escape() {
    let bench = bench();
    let component = with_assets(&toolchain_guest("c-files"));
    let granted = mounts(&["/tmp", "/data"], &["/assets", "/data/seed.txt"]);
    let service = start(&bench, &component, granted, &space(&bench)).await;
    let output = run(&service, &["put", "/tmp/a", "one", "add", "/tmp/a", " two", "get", "/tmp/a"]).await;
    assert_eq!(output, "done\ndone\none two\n");
    assert_eq!(run(&service, &["get", "/tmp/a", "list", "/tmp"]).await, "No such file or directory\n\n");
    // Assets inside a scratch directory are copied there for each run.
    let change = ["get", "/data/seed.txt", "put", "/data/seed.txt", "mine", "get", "/data/seed.txt"];
    for _ in 0..2 {
        assert_eq!(run(&service, &change).await, "a seed\ndone\nmine\n");
    }
    // Symlinks, `..` and absolute paths cannot escape.
    let secret = bench.cache.path().join("secret");
    std::fs::write(&secret, "secret").unwrap();
    let out = ["link", "../../../secret", "/tmp/up", "get", "/tmp/up", "get", "/tmp/../../../secret"];
    let absolute = ["get", secret.to_str().unwrap(), "put", "/etc/out", "x", "put", "/out", "x"];
    for output in [run(&service, &out).await, run(&service, &absolute).await] {
        assert!(!output.contains("secret") && !output.lines().skip(1).any(|line| line == "done"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_cannot_write_more_than_its_scratch_limit() {
    let bench = bench();
    let component = verified("files", toolchain_guest("c-files"));
    let service = start(&bench, &component, mounts(&["/tmp"], &[]), &space(&bench)).await;
    let output =
        run(&service, &["fill", "/tmp/a", "9000000", "remove", "/tmp/a", "put", "/tmp/b", "x"]).await;
    let (written, rest) = output.split_once(" bytes: ").unwrap();
    assert_eq!(rest, "No space left on device\ndone\ndone\n");
    let written = written.parse::<u64>().unwrap();
    assert!((MIB * 9 / 10..=MIB).contains(&written), "{written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wasi_0_3_guests_have_the_same_files_and_limits() {
    let bench = bench();
    let (space, component) = (space(&bench), with_assets(&built_guest("run-async")));
    let service = start(&bench, &component, mounts(&["/data"], &["/data"]), &space).await;
    assert_eq!(run(&service, &["get", "seed.txt"]).await, "Ok(\"a seed\")");
    assert_eq!(run(&service, &["add", "seed.txt", "!"]).await, "Ok(())");
    assert_eq!(run(&service, &["list", "."]).await, "Ok([\"seed.txt\"])");
    assert_eq!(run(&service, &["put", "a", "text"]).await, "Ok(())");
    assert!(run(&service, &["fill", "a", "2000000"]).await.contains("InsufficientSpace"));
    let reader = start(&bench, &component, mounts(&[], &["/assets"]), &space).await;
    assert_eq!(run(&reader, &["get", "logo.txt"]).await, "Ok(\"a logo\")");
    assert!(run(&reader, &["put", "logo.txt", "mine"]).await.contains("NotPermitted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_directory_exists_without_a_grant_and_assets_do_not_cause_recompilation() {
    let bench = bench();
    let plain = verified("files", toolchain_guest("c-files"));
    let service = bench.serve(&plain, LIMITS).await;
    let output = run(&service, &["put", "/tmp/a", "x", "get", "/assets/logo.txt"]).await;
    assert!(!output.contains("done") && !output.contains("a logo"), "{output}");
    let loaded = bench.runtime.load(&with_assets(&toolchain_guest("c-files"))).await.unwrap();
    assert!(loaded.from_cache());
    assert_ne!(loaded.hash(), bench.runtime.load(&plain).await.unwrap().hash());
}

#[tokio::test(flavor = "multi_thread")]
async fn bundled_files_have_the_modification_time_of_their_release() {
    let (bench, component) = (bench(), with_assets(&toolchain_guest("rust-files")));
    let _service = start(&bench, &component, mounts(&[], &["/assets"]), &space(&bench)).await;
    let unpacked =
        std::fs::read_dir(bench.cache.path().join("files")).unwrap().map(|dir| dir.unwrap().path());
    let assets = unpacked.map(|dir| dir.join("assets")).find(|dir| dir.exists()).unwrap();
    for path in [assets.join("logo.txt"), assets] {
        let modified = path.metadata().unwrap().modified().unwrap().duration_since(std::time::UNIX_EPOCH);
        assert_eq!(modified.unwrap().as_millis(), component.release().statement().not_before.0.into());
    }
}
