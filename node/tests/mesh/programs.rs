//! Tests programs that run as services, and the files that jobs return.

use crate::support::{CommandOutput, Mesh, Node, acquire_permit, manifest, secs, wait_for};
use orbweave_core::job::pack::files::{ArchiveItem, ArchiveReader, encode_header};
use orbweave_core::job::pack::pieces::{Frame, Reader, head};
use orbweave_core::job::pack::{Outputs, TaskOutput};
use orbweave_golden::pinned;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// A program that operates on files as its arguments say.
const FILES_PROGRAM: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../components/toolchains/dist/c-files.wasm");

/// A program that calls a linked workload with "tick" every 200 ms.
const TICKER: &str = r#"(component
  (import "orbweave:examples/behaviour"
    (instance $linked (export "run" (func (param "argument" string) (result string)))))
  (import "wasi:io/poll@0.2.0" (instance $poll
    (export "pollable" (type $p (sub resource)))
    (export "[method]pollable.block" (func (param "self" (borrow $p))))))
  (alias export $poll "pollable" (type $pollable))
  (import "wasi:clocks/monotonic-clock@0.2.0" (instance $clock
    (export "pollable" (type $p (eq $pollable)))
    (export "subscribe-duration" (func (param "when" u64) (result (own $p))))))
  (core module $heap
    (memory (export "memory") 1)
    (data (i32.const 0) "tick")
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 64)))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (alias core export $heap "realloc" (core func $realloc))
  (core func $call (canon lower (func $linked "run") (memory $memory) (realloc $realloc)))
  (core func $timer (canon lower (func $clock "subscribe-duration")))
  (core func $block (canon lower (func $poll "[method]pollable.block")))
  (core module $main
    (import "" "call" (func $call (param i32 i32 i32)))
    (import "" "timer" (func $timer (param i64) (result i32)))
    (import "" "block" (func $block (param i32)))
    (func (export "run") (result i32)
      (loop $again
        (call $call (i32.const 0) (i32.const 4) (i32.const 16))
        (call $block (call $timer (i64.const 200000000)))
        (br $again))
      (i32.const 0)))
  (core instance $main (instantiate $main (with "" (instance
    (export "call" (func $call)) (export "timer" (func $timer)) (export "block" (func $block))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $cli (export "run" (func $run)))
  (export "wasi:cli/run@0.2.0" (instance $cli)))"#;

/// A program that creates and drops 1,000 sockets, and fails if one is denied.
const SOCKET_CYCLER: &str = r#"(component
  (import "wasi:sockets/tcp@0.2.0" (instance $tcp (export "tcp-socket" (type (sub resource)))))
  (alias export $tcp "tcp-socket" (type $socket))
  (import "wasi:sockets/tcp-create-socket@0.2.0" (instance $sockets
    (export "tcp-socket" (type $s (eq $socket)))
    (type $families (enum "ipv4" "ipv6"))
    (export "ip-address-family" (type $family (eq $families)))
    (type $codes (enum "unknown" "access-denied" "not-supported" "invalid-argument" "out-of-memory" "timeout"
      "concurrency-conflict" "not-in-progress" "would-block" "invalid-state" "new-socket-limit"
      "address-not-bindable" "address-in-use" "remote-unreachable" "connection-refused" "connection-reset"
      "connection-aborted" "datagram-too-large" "name-unresolvable" "temporary-resolver-failure"
      "permanent-resolver-failure"))
    (export "error-code" (type $code (eq $codes)))
    (export "create-tcp-socket"
      (func (param "address-family" $family) (result (result (own $s) (error $code)))))))
  (core module $heap (memory (export "memory") 1))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (core func $create (canon lower (func $sockets "create-tcp-socket") (memory $memory)))
  (core func $drop (canon resource.drop $socket))
  (core module $main
    (import "" "memory" (memory 1))
    (import "" "create" (func $create (param i32 i32)))
    (import "" "drop" (func $drop (param i32)))
    (func (export "run") (result i32) (local $count i32)
      (loop $again
        (call $create (i32.const 0) (i32.const 0))
        (if (i32.load8_u (i32.const 0)) (then (return (i32.const 1))))
        (call $drop (i32.load (i32.const 4)))
        (local.set $count (i32.add (local.get $count) (i32.const 1)))
        (br_if $again (i32.lt_u (local.get $count) (i32.const 1000))))
      (i32.const 0)))
  (core instance $main (instantiate $main (with "" (instance
    (export "memory" (memory $memory)) (export "create" (func $create)) (export "drop" (func $drop))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $cli (export "run" (func $run)))
  (export "wasi:cli/run@0.2.0" (instance $cli)))"#;

async fn try_deploy(node: &Node, text: &str) -> CommandOutput {
    let file = node.dir.path().join("attempt.yaml");
    fs::write(&file, text).unwrap();
    node.run(&["deploy", "-f", file.to_str().unwrap()]).await
}

/// Repeats a command until its output contains `expected` at least `count` times.
async fn wait_for_output(node: &Node, command: &[&str], expected: &str, count: usize) -> String {
    wait_for(&format!("{expected:?} in {command:?}"), secs(90), async || {
        Some(node.run(command).await.stdout).filter(|text| text.matches(expected).count() >= count)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn program_outlives_its_call_time_but_its_linked_calls_do_not() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, ticker) = (&mesh.nodes[0], mesh.root.path().join("ticker"));
    fs::write(ticker.with_extension("wasm"), wat::parse_str(TICKER).unwrap()).unwrap();
    let linked_to = |name: &str, target: &str, call_time: &str| {
        let link = format!("links: [{{ import: \"orbweave:examples/behaviour\", workload: {target} }}]");
        manifest(name, ticker.to_str().unwrap(), &format!("{link}\nlimits: {{ callTime: {call_time} }}"))
    };
    node.deploy(&manifest("lines", "print-lines", "")).await;
    node.deploy(&linked_to("ticker", "lines", "4s")).await;
    wait_for_output(node, &["logs", "lines"], "out: tick", 25).await;
    assert!(!node.run(&["logs", "ticker"]).await.ok().contains("the program ended"));

    node.deploy(&manifest("stuck", "spin-forever", "limits: { callTime: 1h }")).await;
    try_deploy(node, &linked_to("waiter", "stuck", "200ms")).await.ok();
    let logs = wait_for_output(node, &["logs", "waiter"], "the program ended: ", 1).await;
    assert!(logs.contains("no response within"), "{logs}");

    let routed = manifest("routed", "word-count", "route: { host: a.mesh }");
    let refused = try_deploy(node, &routed).await.failed();
    assert!(refused.contains("remove that field") && !refused.contains("job run"), "{refused}");
    let refused = try_deploy(node, &manifest("web", "hello-http", "args: [a]")).await.failed();
    assert!(refused.contains("is not a program"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn program_that_keeps_exiting_is_reported_until_its_arguments_are_fixed() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    try_deploy(node, &manifest("worker", "hash-input", "args: [fail]")).await.ok();
    let status = wait_for_output(node, &["status", "-o", "json"], "worker keeps exiting", 1).await;
    assert!(status.contains("exit status 1"), "{status}");
    for command in [&["ps"][..], &["describe", "worker"]] {
        wait_for_output(node, command, "the program ended: exit status 1", 1).await;
    }
    // The slot of any other service is released after three failures.
    wait_for_output(node, &["logs", "worker"], "asked to fail", 4).await;
    assert!(!node.run(&["events", "worker"]).await.ok().contains("is released"));

    node.deploy(&manifest("worker", "word-count", "args: [--sleep, 600000]")).await;
    assert!(!node.run(&["status", "-o", "json"]).await.ok().contains("keeps exiting"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn arguments_that_make_a_program_exit_are_rolled_back() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let sleeping = |ms: u32| manifest("worker", "word-count", &format!("args: [--sleep, {ms}]"));
    node.deploy(&sleeping(600_000)).await;
    try_deploy(node, &sleeping(0)).await.ok();
    wait_for_output(node, &["events", "worker"], "is rolled back", 1).await;
    let logs = node.run(&["logs", "worker"]).await.ok();
    assert!(logs.contains("another revision is starting") && logs.contains("exit status 0"), "{logs}");
    wait_for_output(node, &["ps", "worker"], "Running", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cpu_bound_programs_leave_time_for_others_and_stop_when_deleted() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("busy", "hash-input", "args: [spin]\nreplicas: 3")).await;
    let job = ["job", "run", FILES_PROGRAM, "--cpu=100m", "--", "get", "/missing"];
    node.run(&job).await.ok();
    node.run(&["delete", "busy"]).await.ok();
    let ticks = || orbweave_platform::process_cpu_ticks(node.pid());
    wait_for("an idle node", secs(60), async || {
        let before = ticks();
        tokio::time::sleep(secs(1) / 10).await;
        (ticks() == before).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_sockets_do_not_count_towards_a_programs_limit() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let program = mesh.root.path().join("cycler.wasm");
    fs::write(&program, wat::parse_str(SOCKET_CYCLER).unwrap()).unwrap();
    mesh.nodes[0].run(&["job", "run", program.to_str().unwrap()]).await.ok();
}

/// Runs a job whose output directory is `/out`.
async fn run_with_output(node: &Node, flags: &[&str], save_to: &Path, args: &str) -> CommandOutput {
    let fixed = ["job", "run", FILES_PROGRAM, "--output-dir=/out", "--save-to", save_to.to_str().unwrap()];
    node.run(&[&fixed, flags, &["--"], &args.split(' ').collect::<Vec<_>>()].concat()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_returned_from_another_node_and_never_replace_local_ones() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &["--label=side=b"])]).await;
    let (node, out) = (&mesh.nodes[0], mesh.root.path().join("out"));
    let flags = ["--name=render", "--tasks=2", "--requires=side=b"];
    let args = "make /out/sub put /out/sub/a one fill /out/large 1048576 fill /out/empty 0";
    assert!(run_with_output(node, &flags, &out, args).await.ok().starts_with("done\ndone\n"));
    for task in ["0", "1"] {
        assert_eq!(fs::read_to_string(out.join(task).join("sub/a")).unwrap(), "one");
        assert!(fs::read(out.join(task).join("large")).unwrap() == vec![b'x'; 1 << 20]);
        assert!(fs::read(out.join(task).join("empty")).unwrap().is_empty());
    }
    let listed: Value = mesh.nodes[1].run(&["job", "files", "render", "--task=1", "-o", "json"]).await.json();
    assert_eq!(
        (listed.as_array().unwrap().len(), &listed[2]),
        (3, &json!({"task": 1, "path": "sub/a", "bytes": 3}))
    );

    let save = ["job", "files", "render", "--save-to", out.to_str().unwrap()];
    node.run(&save).await.ok();
    fs::write(out.join("1/sub/a"), "mine").unwrap();
    assert!(node.run(&save).await.failed().contains("already exists and has other content"));
    assert_eq!(fs::read_to_string(out.join("1/sub/a")).unwrap(), "mine");
    let elsewhere = mesh.root.path().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    fs::remove_dir_all(out.join("0/sub")).unwrap();
    std::os::unix::fs::symlink(&elsewhere, out.join("0/sub")).unwrap();
    assert!(node.run(&save).await.failed().contains("symbolic link"));
    assert_eq!((fs::read_dir(&elsewhere).unwrap().count(), fs::read_dir(&out).unwrap().count()), (0, 2));

    let unused = mesh.root.path().join("unused");
    for (args, reason) in [
        ("put /out/a x link a /out/b", "it is a symbolic link"),
        ("put /out/a\\b x", "without control characters or backslashes"),
        ("fill /out/a 131072", "--max-output"),
    ] {
        let failed = run_with_output(node, &["--max-output=64Ki"], &unused, args).await.failed();
        assert!(failed.contains(reason) && !unused.exists(), "{failed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manifest_declares_an_output_directory_and_chains_read_only_standard_output() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (root, file) = (mesh.root.path(), mesh.root.path().join("jobs.yaml"));
    let run = async |dir: &str| {
        let counter = crate::support::component_path("word-count");
        let text = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {{ name: site }}\nspec:\n  jobs:\n    \
             pages: {{ component: {FILES_PROGRAM}, outputDir: {dir}, args: [put, /out/index.html, hello] }}\n    \
             count: {{ component: {}, from: pages }}\n",
            counter.display()
        );
        fs::write(&file, text).unwrap();
        mesh.nodes[0]
            .run(&["job", "run", "-f", file.to_str().unwrap(), "--save-to", root.to_str().unwrap()])
            .await
    };
    let refused = run("out").await.failed();
    assert!(refused.contains("spec.jobs.pages.outputDir") && refused.contains("absolute"), "{refused}");
    assert_eq!(run("/out").await.ok(), "1 1 5 site-count\n");
    assert_eq!(fs::read_to_string(root.join("site-pages/index.html")).unwrap(), "hello");
}

#[test]
fn output_with_files_is_read_however_it_is_cut_and_by_decoders_that_know_no_files() {
    let archive = [&encode_header("a/b", 2).unwrap()[..], b"hi", &encode_header("c", 0).unwrap()].concat();
    let task = TaskOutput { status: Some(0), stdout: b"out".to_vec(), runs: 1, ..TaskOutput::default() };
    let Frame { before, between, after } = Frame::with_files(&task, 3, 0, archive.len() as u64);
    let pack =
        pinned!("job-output-files", &[head(1), before, b"out".to_vec(), between, after, archive].concat());
    assert_eq!(Outputs::decode(&pack), Ok(Outputs { tasks: vec![task] }));
    for size in 1..=pack.len() {
        let (mut reader, mut archive, mut seen) =
            (Reader::default(), ArchiveReader::default(), String::new());
        for mut rest in pack.chunks(size) {
            while !rest.is_empty() {
                let mut files = None;
                rest = &rest[reader.feed_with_files(rest, &mut files).unwrap().0..];
                let mut files = files.unwrap_or_default();
                while let Some(item) = archive.next_item(&mut files).unwrap() {
                    seen += &match item {
                        ArchiveItem::File { path, size } => format!("[{path} {size}]"),
                        ArchiveItem::Content(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                    };
                }
            }
        }
        assert_eq!((seen.as_str(), reader.finish(), archive.finish()), ("[a/b 2]hi[c 0]", Ok(()), Ok(())));
    }
    for path in ["", "/a", "../a", "a/../b", "a//b", "a\\b", "a\n"] {
        let header = [&[0, path.len() as u8][..], &[0; 8], path.as_bytes()].concat();
        assert!(ArchiveReader::default().next_item(&mut &header[..]).is_err(), "{path:?}");
    }
}
