//! Tests that the output of standard toolchains can be deployed unmodified, and responds both on the node
//! that runs it and through another node. The sources are in `components/toolchains`.

use crate::support::{
    Mesh, ROUTES, acquire_all_permits, acquire_permit, component_bytes, http_post_form, http_put,
    http_request, http_with_method, secs, wait_for,
};
use orbweave_requires::requires;
use std::path::{Path, PathBuf};
use wasmparser::{Parser, Payload};
use wit_component::{DecodedWasm, StringEncoding};

/// Environment variable with the directory of the components that are too large to check in.
const DIR_ENV_VAR: &str = "ORBWEAVE_TOOLCHAINS";
const BUILD_COMMAND: &str = "components/toolchains/build DIR";
/// Size of the test body, which is larger than a stream accepts in one write.
const BODY_BYTES: usize = 300_000;

/// Returns the directory of the small, checked-in components.
fn checked_in_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../components/toolchains/dist")
}

/// Returns the directory of the large components.
pub fn built_dir() -> PathBuf {
    let dir = std::env::var_os(DIR_ENV_VAR).map(PathBuf::from);
    dir.unwrap_or_else(|| panic!("run `{BUILD_COMMAND}`, and set {DIR_ENV_VAR} to the absolute path of DIR"))
}

/// Deploys the service of each language, and checks its responses through both nodes.
async fn check_services(dir: &Path, languages: &[&str]) {
    let mesh = start_two_nodes().await;
    let body: Vec<u8> = (0..BODY_BYTES).map(|i| (i % 251) as u8).collect();
    for language in languages {
        let host = format!("{language}.mesh");
        let manifest = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: {language}\nspec:\n  \
             component: {}\n  version: 1.0.0\n  placement: {{ requires: [role=worker] }}\n  \
             route: {{ host: {host} }}\n",
            dir.join(format!("{language}-service.wasm")).display()
        );
        mesh.nodes[0].deploy(&manifest).await;
        for node in &mesh.nodes {
            node.wait_for_response(&host, secs(20)).await;
            let response = http_request(node.ingress(), &host, "/some/path?a=b%20c", "").await.unwrap();
            let text = format!("{language}: GET /some/path?a=b%20c\n");
            assert_eq!((response.status.as_u16(), response.text()), (200, text), "through {}", node.name);
            assert_eq!(response.header("content-type"), "text/plain");
            let echoed = http_request(node.ingress(), &host, "/", body.clone()).await.unwrap();
            assert_eq!(echoed.status, 200, "{language} through {}: {}", node.name, echoed.text());
            assert!(echoed.body == body, "{language} through {}: {} bytes", node.name, echoed.body.len());
        }
    }
}

/// A program's file prefix, the language name that it prints, and its exit status when it has no input.
type Program = (&'static str, &'static str, i32);

/// Runs programs as jobs on the worker node, submitting them through the other node.
async fn check_programs(dir: &Path, programs: &[Program]) {
    let mesh = start_two_nodes().await;
    let input = mesh.root.path().join("input");
    std::fs::write(&input, "one\ntwo\nthree\n").unwrap();
    for (program, language, status) in programs {
        let file = dir.join(format!("{program}-program.wasm"));
        let run = ["job", "run", file.to_str().unwrap(), "--requires", "role=worker", "--env", "GREETING=Hi"];
        let with_input = [&run[..], &["--input", input.to_str().unwrap(), "--", "a", "b c"]].concat();
        let output = mesh.nodes[0].run(&with_input).await;
        assert_eq!(output.ok(), format!("{language}: Hi a b c\n3 lines\n"), "{program}");
        let output = mesh.nodes[0].run(&run).await;
        assert_eq!(output.stdout, format!("{language}: Hi\n"), "{program}: {}", output.stderr);
        let reason = output.failed();
        let expected = [format!("{language}: no input\n"), format!("exited with status {status}\n")];
        assert!(expected.iter().all(|line| reason.contains(line)), "{program}: {reason}");
    }
}

/// Deploys programs, given by file prefix and printed language, as services, and waits for their output.
async fn check_programs_as_services(dir: &Path, programs: &[(&str, &str)]) {
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    for (program, language) in programs {
        let manifest = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: {{ name: {program} }}\nspec: {{ \
             component: {}, version: 1.0.0, args: [poller], resources: {{ memory: 256Mi }} }}\n",
            dir.join(format!("{program}-program.wasm")).display()
        );
        let file = mesh.root.path().join(format!("{program}.yaml"));
        std::fs::write(&file, manifest).unwrap();
        // These programs exit without input, so they may never count as running.
        node.run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
        wait_for(&format!("the output of {program}"), secs(240), async || {
            node.run(&["logs", program])
                .await
                .stdout
                .contains(&format!("{language}: Hello poller"))
                .then_some(())
        })
        .await;
        node.run(&["delete", program]).await.ok();
    }
}

/// Starts one node that receives the commands, and one worker node that runs the components.
async fn start_two_nodes() -> Mesh {
    Mesh::start(&[("n1", &[]), ("n2", &["--label=role=worker"])]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_and_c_services_respond_unmodified() {
    let _permit = acquire_permit().await;
    check_services(&checked_in_dir(), &["rust", "c"]).await;
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_and_javascript_services_respond_unmodified() {
    let dir = built_dir();
    let _permit = acquire_permit().await;
    check_services(&dir, &["python", "javascript"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_c_and_preview_1_programs_run_unmodified() {
    let _permit = acquire_permit().await;
    // Rust and C components report only success or failure, not the exact exit status.
    check_programs(&checked_in_dir(), &[("rust", "rust", 1), ("c", "c", 1), ("preview1", "c", 3)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "compiles an interpreter, which takes minutes: .ci/night projects"]
async fn python_and_javascript_programs_run_unmodified() {
    let dir = built_dir();
    let _permit = acquire_permit().await;
    check_programs(&dir, &[("python", "python", 3), ("javascript", "javascript", 3)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_c_and_preview_1_programs_run_as_services() {
    let _permit = acquire_permit().await;
    check_programs_as_services(&checked_in_dir(), &[("rust", "rust"), ("c", "c"), ("preview1", "c")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "compiles an interpreter, which takes minutes: .ci/night projects"]
async fn python_and_javascript_programs_run_as_services() {
    let dir = built_dir();
    // The wait includes compilation, which takes several times as long beside other interpreters.
    let _permit = acquire_all_permits().await;
    check_programs_as_services(&dir, &[("python", "python"), ("javascript", "javascript")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "compiles an interpreter, which takes minutes: .ci/night projects"]
async fn todo_example_shows_an_item_added_through_another_node() {
    let dir = built_dir();
    let _permit = acquire_permit().await;
    let mesh = start_two_nodes().await;
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/todo/todo.yaml");
    let component = dir.join("python-todo.wasm");
    let text = std::fs::read_to_string(manifest).unwrap();
    mesh.nodes[0].deploy(&text.replace("target/todo.wasm", component.to_str().unwrap())).await;
    let added = http_request(mesh.nodes[0].ingress(), "localhost", "/todo", "add=%3Cb%3Emilk").await.unwrap();
    assert_eq!((added.status.as_u16(), added.header("location")), (303, "/todo"), "{}", added.text());
    wait_for("the item on the other node, escaped", secs(20), async || {
        let page = http_request(mesh.nodes[1].ingress(), "localhost", "/todo", "").await.ok()?;
        page.text().contains("<span>&lt;b&gt;milk</span>").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "compiles an interpreter, which takes minutes: .ci/night projects"]
async fn image_example_serves_images_through_another_node_and_rejects_other_files() {
    let dir = built_dir();
    let _permit = acquire_permit().await;
    let mesh = start_two_nodes().await;
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/images/images.yaml");
    let component = dir.join("javascript-images.wasm");
    let text = std::fs::read_to_string(manifest).unwrap();
    mesh.nodes[0].deploy(&text.replace("target/images.wasm", component.to_str().unwrap())).await;
    let (here, there) = (mesh.nodes[0].ingress(), mesh.nodes[1].ingress());
    let picture = [&b"\x89PNG\r\n\x1a\n"[..], &vec![7; 3 << 20]].concat();
    // Upload with PUT, as curl does.
    let stored = http_put(here, "localhost", "/images/%3Cb%3Ecat.png", picture.clone()).await.unwrap();
    assert_eq!(stored.status, 201, "{}", stored.text());
    let shown = http_request(there, "localhost", "/images/%3Cb%3Ecat.png", "").await.unwrap();
    assert!(shown.status == 200 && shown.body == picture, "{} {}", shown.status, shown.body.len());
    assert_eq!(
        (shown.header("content-type"), shown.header("x-content-type-options")),
        ("image/png", "nosniff")
    );
    let page = http_request(there, "localhost", "/images", "").await.unwrap();
    assert!(
        page.text().contains("<b title=\"&#60;b&#62;cat.png\">&#60;b&#62;cat.png</b>"),
        "{}",
        page.text()
    );
    assert!(page.header("content-security-policy").contains("default-src 'none'"));
    // Upload with a form, as a browser does.
    let form = |name: &str, content: &[u8]| {
        let head =
            format!("--x\r\ncontent-disposition: form-data; name=\"picture\"; filename=\"{name}\"\r\n\r\n");
        [head.as_bytes(), content, b"\r\n--x--\r\n"].concat()
    };
    let sent =
        http_post_form(here, "localhost", "/images", "x", form("dog.gif", b"GIF89a...")).await.unwrap();
    assert_eq!((sent.status.as_u16(), sent.header("location")), (303, "/images"), "{}", sent.text());
    let script =
        http_post_form(here, "localhost", "/images", "x", form("dog.gif", b"<script>alert(1)</script>"))
            .await;
    assert_eq!(script.unwrap().status, 415);
    assert!(
        http_request(there, "localhost", "/images/dog.gif", "").await.unwrap().text().starts_with("GIF89a")
    );
    let deleted = http_with_method(there, "localhost", "DELETE", "/images/dog.gif").await.unwrap();
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    assert_eq!(http_request(here, "localhost", "/images/dog.gif", "").await.unwrap().status, 404);
}

/// Extracts a guest's core module, and embeds its component type as `wasm-tools component embed` does.
fn module_with_embedded_type(guest: &[u8]) -> Vec<u8> {
    let DecodedWasm::Component(resolve, world) = wit_component::decode(guest).unwrap() else {
        panic!("no component")
    };
    let modules = Parser::new(0).parse_all(guest).filter_map(|payload| match payload.unwrap() {
        Payload::ModuleSection { unchecked_range, .. } => Some(&guest[unchecked_range]),
        _ => None,
    });
    let mut module = modules.max_by_key(|module| module.len()).unwrap().to_vec();
    wit_component::embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();
    module
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn core_module_with_an_embedded_component_type_is_deployed_and_responds() {
    let _permit = acquire_permit().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("library.wasm");
    std::fs::write(&file, module_with_embedded_type(&component_bytes("hello-http"))).unwrap();
    let mesh = Mesh::with_both_routes(&file, &[], "", "").await;
    assert_eq!(mesh.nodes[0].wait_for_response(ROUTES[1], secs(20)).await, "Hello from the mesh: GET /\n");
}

/// A module that, like AssemblyScript's allocator, uses all memory above its data as heap, even after the
/// memory grows. It prints its three-letter second argument and its own data from buffers on that heap.
const USES_ALL_MEMORY_WAT: &str = r#"(module
  (import "wasi_snapshot_preview1" "args_sizes_get" (func $sizes (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "args_get" (func $args (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1 8)
  (data (i32.const 100) " whole\n")
  (func (export "_start")
    (drop (call $sizes (i32.const 0) (i32.const 4)))
    (if (i32.ne (memory.size) (memory.grow (i32.const 1))) (then unreachable))
    (if (i32.ne (memory.grow (i32.const 8)) (i32.const -1)) (then unreachable))
    (memory.fill (i32.const 1024) (i32.const 255) (i32.sub (i32.shl (memory.size) (i32.const 16)) (i32.const 1024)))
    (drop (call $args (i32.const 200) (i32.const 300)))
    (memory.copy (i32.const 70000) (i32.load (i32.const 204)) (i32.const 3))
    (memory.copy (i32.const 70003) (i32.const 100) (i32.const 7))
    (i32.store (i32.const 24) (i32.const 70000))
    (i32.store (i32.const 28) (i32.const 10))
    (drop (call $write (i32.const 1) (i32.const 16) (i32.const 2) (i32.const 8)))))"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preview_1_program_may_use_all_its_memory_as_heap() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let file = mesh.root.path().join("heap.wasm");
    std::fs::write(&file, wat::parse_str(USES_ALL_MEMORY_WAT).unwrap()).unwrap();
    let output = mesh.nodes[0].run(&["job", "run", file.to_str().unwrap(), "--", "ran"]).await;
    assert_eq!(output.ok(), "ran whole\n");
}

/// A module that makes zero-length reads and writes with each of the four functions. It exits with the number
/// of the first call whose `errno` is wrong. The expected `errno` is 0 for an open descriptor, and 8 (`badf`)
/// for an invalid or closed one.
const ZERO_LENGTH_IO_WAT: &str = r#"(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_pread" (func $pread (param i32 i32 i32 i64 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_pwrite" (func $pwrite (param i32 i32 i32 i64 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (func $expect (param $call i32) (param $errno i32) (param $is i32)
    (if (i32.ne (local.get $errno) (local.get $is)) (then (call $exit (local.get $call)))))
  (func (export "_start")
    (call $expect (i32.const 1) (i32.const 0) (call $write (i32.const 1) (i32.const 0) (i32.const 0) (i32.const 16)))
    (call $expect (i32.const 2) (i32.const 0) (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 16)))
    (call $expect (i32.const 3) (i32.const 8) (call $write (i32.const -7) (i32.const 0) (i32.const 0) (i32.const 16)))
    (call $expect (i32.const 4) (i32.const 8) (call $read (i32.const 9) (i32.const 0) (i32.const 1) (i32.const 16)))
    (drop (call $close (i32.const 1)))
    (call $expect (i32.const 5) (i32.const 8)
      (call $pwrite (i32.const 1) (i32.const 0) (i32.const 0) (i64.const 0) (i32.const 16)))
    (call $expect (i32.const 6) (i32.const 8)
      (call $pread (i32.const 1) (i32.const 0) (i32.const 0) (i64.const 0) (i32.const 16)))))"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preview_1_zero_length_io_reports_whether_a_descriptor_is_open() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let file = mesh.root.path().join("nothing.wasm");
    std::fs::write(&file, wat::parse_str(ZERO_LENGTH_IO_WAT).unwrap()).unwrap();
    assert_eq!(mesh.nodes[0].run(&["job", "run", file.to_str().unwrap()]).await.ok(), "");
}
