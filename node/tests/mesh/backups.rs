//! Tests the export and import of stores.

use crate::support::{
    Mesh, Node, acquire_permit, component_bytes, component_path, http_put, http_request, is_nightly,
    manifest, secs, wait_for,
};
use orbweave_data::archive::{Reader, Record, Writer};
use serde_json::{Value, json};
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = secs(60);
const MIB: usize = 1 << 20;
const THREE_NODES: &[(&str, &[&str])] = &[("n1", &[]), ("n2", &[]), ("n3", &[])];

/// Deploys `keep-value` or `keep-object` with two stores and a container. `limit` is the size limit of the
/// default store.
async fn deploy(node: &Node, name: &str, guest: &str, limit: &str) {
    // Granting a capability requires a matching import, so append an unused import of an empty instance.
    let import = if guest == "keep-value" { "blobstore/blobstore" } else { "keyvalue/store" };
    let (import, mut bytes) = (format!("wasi:{import}@0.2.0-draft"), component_bytes(guest));
    let types = wasmparser::Validator::new().validate_all(&bytes).unwrap().as_ref().component_type_count();
    let length = import.len() as u8;
    bytes.extend([7, 3, 1, 0x42, 0, 10, length + 6, 1, 0, length]);
    bytes.extend(import.bytes().chain([5, types as u8 | 0x80, (types >> 7) as u8]));
    let file = node.dir.path().join("guest.wasm");
    std::fs::write(&file, bytes).unwrap();
    let spec = format!(
        "replicas: 1\nroute: {{ host: data.mesh }}\nuses:\n  \
         keyvalue: {{ default: {{ mesh: {limit} }}, large: mesh }}\n  blobstore: {{ objects: {{ mesh: 2Gi }} }}\n"
    );
    let text = manifest(name, guest, &spec);
    node.deploy(&text.replace(component_path(guest).to_str().unwrap(), file.to_str().unwrap())).await;
}

/// Returns `length` bytes that depend on `seed` and on their position.
fn pattern(seed: usize, length: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> =
        (0..251).map(|n| (n * 7 + seed) as u8).collect::<Vec<_>>().repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

fn write_backup(path: &Path, records: impl IntoIterator<Item = Record>) {
    let mut file = File::create(path).unwrap();
    let mut writer = Writer::new(&mut file).unwrap();
    writer.write(&Record::Header { created_ms: 0, workload_name: "test".into() }).unwrap();
    records.into_iter().chain([Record::End]).for_each(|record| writer.write(&record).unwrap());
}

/// Returns the records of a backup file, with each value and object replaced by its digest.
fn summarize_backup(path: &Path) -> Vec<String> {
    let mut reader = Reader::open(File::open(path).unwrap()).unwrap();
    let (mut lines, mut object) = (Vec::new(), None::<Vec<u8>>);
    let digest = |bytes: &[u8]| orbweave_model::Hash::of(bytes).to_string();
    loop {
        let record = reader.read_record().unwrap();
        if let Record::ObjectChunk(bytes) = &record {
            object.get_or_insert_default().extend_from_slice(bytes);
            continue;
        }
        lines.extend(object.take().map(|bytes| digest(&bytes)));
        match record {
            Record::Header { .. } => {}
            Record::End => return lines,
            Record::Entry(key, value) => lines.push(format!("{key:?} = {}", digest(&value))),
            other => lines.push(format!("{other:?}")),
        }
    }
}

fn assert_same(found: &Path, expected: &Path) {
    let (found, expected) = (summarize_backup(found), summarize_backup(expected));
    assert_eq!(found.iter().zip(&expected).find(|(a, b)| a != b), None);
    assert_eq!(found.len(), expected.len());
}

fn peak_mib(pid: u32) -> Option<usize> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"))?;
    Some(kib.trim().parse::<usize>().ok()? >> 10)
}

fn store_command(node: &Node, args: &[&str]) -> Command {
    let mut command = Command::new(&node.program);
    command.env_remove("ORBWEAVE_ADMIN").arg("--dir").arg(node.dir.path()).arg("store").args(args);
    command
}

/// Runs an export or an import, and checks the peak memory of the command and of the nodes.
async fn run_and_check_memory(mesh: &Mesh, node: usize, verb: &str, name: &str, file: &Path) {
    let peaks = || mesh.nodes.iter().map(|node| peak_mib(node.pid()).unwrap()).collect::<Vec<_>>();
    let (before, started, mut peak) = (peaks(), Instant::now(), 0);
    let mut command = tokio::process::Command::from(store_command(&mesh.nodes[node], &[verb, name]));
    let mut child = command.arg(file).kill_on_drop(true).spawn().unwrap();
    let pid = child.id().unwrap();
    let status = wait_for(verb, secs(1_800), async || {
        peak = peak.max(peak_mib(pid).unwrap_or(0));
        child.try_wait().unwrap()
    })
    .await;
    assert!(status.success(), "{verb}: {status}");
    let after = peaks();
    println!("{verb}: {:.1?}, {peak} MiB; nodes from {before:?} to {after:?} MiB", started.elapsed());
    assert!(peak < 160, "{peak} MiB");
    // Voters hold keys and values in memory, but no objects.
    let growth_max = if verb == "import" { 512 } else { 192 };
    // The kernel counts pages approximately, so the reported peak can also fall.
    assert!(before.iter().zip(&after).all(|(before, after)| *after < before + growth_max));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_restores_into_a_new_mesh() {
    let _permit = acquire_permit().await;
    // The nightly run uses 200,000 keys, and 1 GiB in 4 large and 1,000 small objects.
    let (keys, large_mib, small) = if is_nightly() { (200_000, 256, 1_000) } else { (1_200, 1, 20) };
    let dir = tempfile::tempdir().unwrap();
    let [seed, first, second] = ["seed", "first", "second"].map(|name| dir.path().join(name));
    let entry = |n: usize| Record::Entry(format!("/key-{n:06}"), format!("value {n:0100}").into_bytes());
    let odd = |key: &str, value: &[u8]| Record::Entry(key.into(), value.into());
    let default =
        [Record::Store("default".into()), odd("", b"empty key")].into_iter().chain((0..keys).map(entry));
    let default = default.chain([odd("empty value", b""), odd("ü &=+%\n", b"\0\xff")]);
    // More data than fits in one response from the core.
    let large = (0..36).map(|n| Record::Entry(format!("{n:02}"), pattern(n, MIB / 2)));
    let large_object = |n: usize| {
        let data = (0..large_mib).map(move |mib| Record::ObjectChunk(pattern(n + mib, MIB)));
        [Record::Object(format!("large-{n}"))].into_iter().chain(data)
    };
    let small_object =
        |n: usize| [Record::Object(format!("small/{n:04}")), Record::ObjectChunk(pattern(n, 999))];
    let objects = [Record::Container("objects".into()), Record::Object("empty".into())].into_iter();
    let objects = objects.chain((0..4).flat_map(large_object)).chain((0..small).flat_map(small_object));
    write_backup(&seed, default.chain([Record::Store("large".into())]).chain(large).chain(objects));

    let mesh = Mesh::start(THREE_NODES).await;
    deploy(&mesh.nodes[0], "shop", "keep-value", "128Mi").await;
    run_and_check_memory(&mesh, 0, "import", "shop", &seed).await;
    let value = wait_for("a value", TIMEOUT, async || {
        let response = http_request(mesh.nodes[1].ingress(), "data.mesh", "/key-000007", "").await.ok()?;
        (response.status == 200).then(|| response.text())
    });
    assert_eq!(value.await, format!("value {:0100}", 7));
    // The kept data of a deleted workload can be exported.
    mesh.nodes[0].run(&["delete", "shop"]).await.ok();
    run_and_check_memory(&mesh, 0, "export", "shop", &first).await;
    assert_eq!(first.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_same(&first, &seed);
    drop(mesh);

    let mesh = Mesh::start(THREE_NODES).await;
    deploy(&mesh.nodes[0], "restored", "keep-object", "128Mi").await;
    run_and_check_memory(&mesh, 0, "import", "restored", &first).await;
    let object = wait_for("an object", TIMEOUT, async || {
        let response = http_request(mesh.nodes[1].ingress(), "data.mesh", "/small/0003", "").await.ok()?;
        (response.status == 200).then_some(response.body)
    });
    assert_eq!(object.await, pattern(3, 999));
    run_and_check_memory(&mesh, 2, "export", "restored", &second).await;
    assert_same(&second, &seed);
    let listed: Value = mesh.nodes[1].run(&["store", "keys", "restored/default", "-o", "json"]).await.json();
    assert_eq!(listed.as_array().unwrap().len(), keys + 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_import_or_export_changes_nothing() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let store = async |args: &[&str]| node.run(&[&["store"], args].concat()).await;
    let dir = tempfile::tempdir().unwrap();
    let [good, bad] = ["good", "bad"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    deploy(node, "shop", "keep-value", "1Mi").await;
    let put = async |key: &str, value: &str| {
        wait_for("a write", TIMEOUT, async || {
            let response = http_put(node.ingress(), "data.mesh", key, value.into()).await.ok()?;
            (response.status == 200).then_some(())
        })
        .await
    };
    put("/a", "first").await;
    put("/b", "second").await;
    let exported: Value = store(&["export", "shop", &good, "-o", "json"]).await.json();
    assert_eq!(exported[0], json!({ "store": "shop/default", "container": false, "keys": 2, "bytes": 11 }));
    put("/a", "changed").await;
    put("/c", "added").await;
    let assert_fails = async |args: &[&str], expected: &str| {
        let error = store(args).await.failed();
        assert!(error.contains(expected), "{args:?}: {error}");
    };

    // The corruption comes after the entries, so an import that did not verify the file first would write
    // them.
    let bytes = std::fs::read(&good).unwrap();
    let mut flipped = bytes.clone();
    flipped[bytes.len() - 40] ^= 1;
    for (bytes, expected) in [
        (&bytes[..bytes.len() - 37], "truncated"),
        (&flipped[..], "checksum"),
        (&b""[..], "truncated"),
        (&b"key,value\n"[..], "was not created by"),
    ] {
        std::fs::write(&bad, bytes).unwrap();
        assert_fails(&["import", "shop", &bad, "--replace"], expected).await;
    }
    let large = (0..3).map(|n| Record::Entry(n.to_string(), pattern(n, MIB / 2)));
    write_backup(Path::new(&bad), [Record::Store("default".into())].into_iter().chain(large));
    assert_fails(&["import", "shop", &bad, "--replace"], "{ mesh: 2Mi }").await;
    write_backup(Path::new(&bad), [Record::Store("other".into()), Record::Entry("k".into(), vec![1])]);
    assert_fails(&["import", "shop", &bad], "stores nothing under that name").await;
    assert_fails(&["import", "shop", &good], "--replace").await;
    assert_fails(&["import", "absent", &good], "not deployed").await;
    assert_fails(&["export", "shop/absent", &good], "shop/default").await;
    assert_fails(&["export", "shop", dir.path().to_str().unwrap()], "not a regular file").await;
    let manifest_file = node.dir.path().join("shop.yaml");
    assert_fails(&["export", "shop", manifest_file.to_str().unwrap()], "not a backup").await;
    assert_fails(&["keys", "shop"], "several stores").await;
    assert_fails(&["get", "shop/default", "/absent"], "has no key").await;
    assert_eq!(std::fs::read(&good).unwrap(), bytes);
    assert_eq!(store(&["keys", "shop/default"]).await.ok(), "/a\n/b\n/c\n");
    assert_eq!(store(&["keys", "shop/default", "--prefix", "/b"]).await.ok(), "/b\n");
    assert_eq!(store(&["get", "shop/default", "/a"]).await.ok(), "changed");

    // Pipe an export into a store with a different name.
    let mut export =
        store_command(node, &["export", "shop/default", "-"]).stdout(Stdio::piped()).spawn().unwrap();
    let import =
        store_command(node, &["import", "shop/large", "-"]).stdin(export.stdout.take().unwrap()).status();
    assert!(import.unwrap().success() && export.wait().unwrap().success());
    assert_eq!(store(&["get", "shop/large", "/c"]).await.ok(), "added");

    store(&["import", "shop", &good, "--replace"]).await.ok();
    assert_eq!(store(&["keys", "shop/default"]).await.ok(), "/a\n/b\n");
    assert_eq!(store(&["get", "shop/default", "/a"]).await.ok(), "first");
    assert_eq!(store(&["keys", "shop/large", "-o", "json"]).await.ok(), "[]\n");

    // An object that no node has is skipped only with `--skip-unreadable`.
    let object =
        [Record::Container("objects".into()), Record::Object("lost".into()), Record::ObjectChunk(vec![1])];
    write_backup(Path::new(&bad), object);
    store(&["import", "shop", &bad]).await.ok();
    std::fs::remove_dir_all(node.dir.objects()).unwrap();
    let exported: Value =
        store(&["export", "shop/objects", &bad, "--skip-unreadable", "-o", "json"]).await.json();
    assert_eq!((&exported[0]["keys"], &exported[0]["skipped"]), (&json!(0), &json!(1)));
    let mut export = store_command(node, &["export", "shop", &good]).spawn().unwrap();
    let files = || std::fs::read_dir(dir.path()).unwrap().count();
    wait_for("the temporary file", TIMEOUT, async || (files() == 3).then_some(())).await;
    let pid = rustix::process::Pid::from_child(&export);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert_eq!(export.wait().unwrap().code(), Some(143));
    assert_eq!((files(), std::fs::read(&good).unwrap()), (2, bytes));
}
