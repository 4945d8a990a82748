//! What the usual toolchains make of ordinary sources is deployed unchanged and answers, at the node
//! that runs it and at one that does not. The sources are in `components/toolchains`.

use crate::support::{Mesh, ROUTES, component_bytes, secs, turn, until, web, web_form, web_method, web_put};
use std::path::{Path, PathBuf};
use wasmparser::{Parser, Payload};
use wit_component::{DecodedWasm, StringEncoding};

/// Names the folder with what is too large to be committed.
const FOLDER: &str = "ORBWEAVE_TOOLCHAINS";
const BUILD: &str = "components/toolchains/build DIR";
/// Longer than what a stream takes at once, and not the same everywhere.
const BODY_BYTES: usize = 300_000;

/// The small ones, committed as built.
fn committed() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../components/toolchains/dist")
}

/// Where the large ones are; nowhere on a machine whose user did not build them.
pub fn built() -> Option<PathBuf> {
    let folder = std::env::var_os(FOLDER).map(PathBuf::from);
    if folder.is_none() {
        orbweave_golden::skip(&format!(
            "the large test components; run `{BUILD}`, and set {FOLDER} to the absolute path of DIR"
        ));
    }
    folder
}

/// Deploys the service of each language, and asks it through both nodes.
async fn services_answer(folder: &Path, languages: &[&str]) {
    let mesh = two_nodes().await;
    let body: Vec<u8> = (0..BODY_BYTES).map(|i| (i % 251) as u8).collect();
    for language in languages {
        let host = format!("{language}.mesh");
        let manifest = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: {language}\nspec:\n  \
             component: {}\n  version: 1.0.0\n  placement: {{ requires: [role=worker] }}\n  \
             route: {{ host: {host} }}\n",
            folder.join(format!("{language}-service.wasm")).display()
        );
        mesh.nodes[0].deploy(&manifest).await;
        for node in &mesh.nodes {
            node.answers(&host, secs(20)).await;
            let answer = web(node.ingress(), &host, "/some/path?a=b%20c", "").await.unwrap();
            let text = format!("{language}: GET /some/path?a=b%20c\n");
            assert_eq!((answer.status.as_u16(), answer.text()), (200, text), "through {}", node.name);
            assert_eq!(answer.header("content-type"), "text/plain");
            let echoed = web(node.ingress(), &host, "/", body.clone()).await.unwrap();
            assert_eq!(echoed.status, 200, "{language} through {}: {}", node.name, echoed.text());
            assert!(echoed.body == body, "{language} through {}: {} bytes", node.name, echoed.body.len());
        }
    }
}

/// A program, what it calls itself, and the status with which it ends where it has no input.
type Program = (&'static str, &'static str, i32);

/// Runs programs as jobs, on the node that was not asked.
async fn programs_run(folder: &Path, programs: &[Program]) {
    let mesh = two_nodes().await;
    let input = mesh.root.path().join("input");
    std::fs::write(&input, "one\ntwo\nthree\n").unwrap();
    for (program, language, status) in programs {
        let file = folder.join(format!("{program}-program.wasm"));
        let run = ["job", "run", file.to_str().unwrap(), "--requires", "role=worker", "--env", "GREETING=Hi"];
        let with_input = [&run[..], &["--input", input.to_str().unwrap(), "--", "a", "b c"]].concat();
        let said = mesh.nodes[0].run(&with_input).await;
        assert_eq!(said.ok(), format!("{language}: Hi a b c\n3 lines\n"), "{program}");
        let said = mesh.nodes[0].run(&run).await;
        assert_eq!(said.out, format!("{language}: Hi\n"), "{program}: {}", said.err);
        let why = said.failed();
        let expected = [format!("{language}: no input\n"), format!("ended with status {status}\n")];
        assert!(expected.iter().all(|line| why.contains(line)), "{program}: {why}");
    }
}

/// One that is asked, and one that may run what is tested.
async fn two_nodes() -> Mesh {
    Mesh::start(&[("n1", &[]), ("n2", &["--label=role=worker"])]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_of_rust_and_c_answer_as_built() {
    let _turn = turn().await;
    services_answer(&committed(), &["rust", "c"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_of_python_and_javascript_answer_as_built() {
    let Some(folder) = built() else { return };
    let _turn = turn().await;
    services_answer(&folder, &["python", "javascript"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_of_rust_and_c_run_as_built_and_so_does_a_module_for_preview_1() {
    let _turn = turn().await;
    // What is linked into a component of Rust or C tells success from failure, and no more.
    programs_run(&committed(), &[("rust", "rust", 1), ("c", "c", 1), ("preview1", "c", 3)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_of_python_and_javascript_run_as_built() {
    let Some(folder) = built() else { return };
    let _turn = turn().await;
    programs_run(&folder, &[("python", "python", 3), ("javascript", "javascript", 3)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_to_do_list_of_the_examples_shows_on_one_node_what_was_added_on_another() {
    let Some(folder) = built() else { return };
    let _turn = turn().await;
    let mesh = two_nodes().await;
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/todo/todo.yaml");
    let component = folder.join("python-todo.wasm");
    let text = std::fs::read_to_string(manifest).unwrap();
    mesh.nodes[0].deploy(&text.replace("target/todo.wasm", component.to_str().unwrap())).await;
    let added = web(mesh.nodes[0].ingress(), "localhost", "/todo", "add=%3Cb%3Emilk").await.unwrap();
    assert_eq!((added.status.as_u16(), added.header("location")), (303, "/todo"), "{}", added.text());
    until("the item on the other node, escaped", secs(20), async || {
        let page = web(mesh.nodes[1].ingress(), "localhost", "/todo", "").await.ok()?;
        page.text().contains("<span>&lt;b&gt;milk</span>").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_image_store_of_the_examples_shows_pictures_on_another_node_and_takes_nothing_else() {
    let Some(folder) = built() else { return };
    let _turn = turn().await;
    let mesh = two_nodes().await;
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/images/images.yaml");
    let component = folder.join("javascript-images.wasm");
    let text = std::fs::read_to_string(manifest).unwrap();
    mesh.nodes[0].deploy(&text.replace("target/images.wasm", component.to_str().unwrap())).await;
    let (here, there) = (mesh.nodes[0].ingress(), mesh.nodes[1].ingress());
    let picture = [&b"\x89PNG\r\n\x1a\n"[..], &vec![7; 3 << 20]].concat();
    // As curl sends it.
    let kept = web_put(here, "localhost", "/images/%3Cb%3Ecat.png", picture.clone()).await.unwrap();
    assert_eq!(kept.status, 201, "{}", kept.text());
    let shown = web(there, "localhost", "/images/%3Cb%3Ecat.png", "").await.unwrap();
    assert!(shown.status == 200 && shown.body == picture, "{} {}", shown.status, shown.body.len());
    assert_eq!(
        (shown.header("content-type"), shown.header("x-content-type-options")),
        ("image/png", "nosniff")
    );
    let page = web(there, "localhost", "/images", "").await.unwrap();
    assert!(
        page.text().contains("<b title=\"&#60;b&#62;cat.png\">&#60;b&#62;cat.png</b>"),
        "{}",
        page.text()
    );
    assert!(page.header("content-security-policy").contains("default-src 'none'"));
    // As a browser sends its form.
    let form = |name: &str, content: &[u8]| {
        let head =
            format!("--x\r\ncontent-disposition: form-data; name=\"picture\"; filename=\"{name}\"\r\n\r\n");
        [head.as_bytes(), content, b"\r\n--x--\r\n"].concat()
    };
    let sent = web_form(here, "localhost", "/images", "x", form("dog.gif", b"GIF89a...")).await.unwrap();
    assert_eq!((sent.status.as_u16(), sent.header("location")), (303, "/images"), "{}", sent.text());
    let script =
        web_form(here, "localhost", "/images", "x", form("dog.gif", b"<script>alert(1)</script>")).await;
    assert_eq!(script.unwrap().status, 415);
    assert!(web(there, "localhost", "/images/dog.gif", "").await.unwrap().text().starts_with("GIF89a"));
    let deleted = web_method(there, "localhost", "DELETE", "/images/dog.gif").await.unwrap();
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    assert_eq!(web(here, "localhost", "/images/dog.gif", "").await.unwrap().status, 404);
}

/// The core module of a guest, with its type as `wasm-tools component embed` adds it.
fn embedded(guest: &[u8]) -> Vec<u8> {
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
async fn a_core_module_that_carries_its_component_type_is_deployed_and_answers() {
    let _turn = turn().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("library.wasm");
    std::fs::write(&file, embedded(&component_bytes("hello-http"))).unwrap();
    let mesh = Mesh::with_both_routes(&file, &[], "", "").await;
    assert_eq!(mesh.nodes[0].answers(ROUTES[1], secs(20)).await, "Hello from the mesh: GET /\n");
}

/// As AssemblyScript's allocator does: all memory above its data is its heap, also after it grew. It prints its second
/// argument, three letters, and its own data, from buffers that it copied there.
const TAKES_ALL_MEMORY: &str = r#"(module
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
async fn a_program_for_preview_1_may_take_all_its_memory_for_its_heap() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let file = mesh.root.path().join("heap.wasm");
    std::fs::write(&file, wat::parse_str(TAKES_ALL_MEMORY).unwrap()).unwrap();
    let said = mesh.nodes[0].run(&["job", "run", file.to_str().unwrap(), "--", "ran"]).await;
    assert_eq!(said.ok(), "ran whole\n");
}

/// Reads and writes no bytes, by each of the four functions, and ends with the number of the first call whose `errno` is
/// wrong: 0 for what is open, 8 (`badf`) for what never was or is no more.
const TRANSFERS_NOTHING: &str = r#"(module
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
async fn a_program_for_preview_1_learns_by_a_transfer_of_no_bytes_whether_a_descriptor_is_open() {
    let _turn = turn().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let file = mesh.root.path().join("nothing.wasm");
    std::fs::write(&file, wat::parse_str(TRANSFERS_NOTHING).unwrap()).unwrap();
    assert_eq!(mesh.nodes[0].run(&["job", "run", file.to_str().unwrap()]).await.ok(), "");
}
