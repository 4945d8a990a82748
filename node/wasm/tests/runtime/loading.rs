//! Tests compiling and caching verified components, and the errors that can occur.

use crate::support::{ECHO, LIMITS, SECOND, bench, compiler, config, verified, wat_component};
use orbweave_wasm::{LoadError, Runtime, RuntimeConfig, StartError};
use rustix::process::{Pid, Signal, kill_process};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn a_component_compiles_once_and_then_comes_from_the_cache() {
    let bench = bench();
    let component = wat_component("echo", ECHO);
    assert!(!bench.runtime.load(&component).await.unwrap().from_cache());
    let again = bench.runtime.load(&component).await.unwrap();
    assert!(again.from_cache() && again.bytes() > 0);
    // A new process with the same MAC key also finds the cached code.
    let second = Runtime::new(config(bench.cache.path())).unwrap();
    assert!(second.load(&component).await.unwrap().from_cache());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_compilation_of_another_key_or_with_a_changed_byte_is_compiled_again() {
    let bench = bench();
    let component = wat_component("echo", ECHO);
    bench.runtime.load(&component).await.unwrap();
    let other_key_runtime = Runtime::new(RuntimeConfig { mac_key: [8; 32], ..config(bench.cache.path()) });
    assert!(!other_key_runtime.unwrap().load(&component).await.unwrap().from_cache());
    // That load replaced the cache file with one authenticated by the other key.
    assert!(!bench.runtime.load(&component).await.unwrap().from_cache());
    let file = fs::read_dir(bench.cache.path()).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert!(!bench.runtime.load(&component).await.unwrap().from_cache());
    assert!(bench.runtime.load(&component).await.unwrap().from_cache());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_component_is_rejected_with_a_reason() {
    let bench = bench();
    for (name, bytes) in [("noise", b"not wasm at all".to_vec()), ("module", b"\0asm\x01\0\0\0".to_vec())] {
        match bench.runtime.load(&verified(name, bytes)).await {
            Err(LoadError::Invalid { why, .. }) => assert!(!why.is_empty()),
            other => panic!("{name}: {:?}", other.map(|l| l.bytes())),
        }
    }
}

/// Returns a component whose functions are slow to compile.
fn compile_bomb(functions: usize, statements: usize) -> String {
    let mut wat = String::from("(component (core module");
    for f in 0..functions {
        write!(wat, "(func (export \"f{f}\") (param i64) (result i64) (local i64)").unwrap();
        for s in 0..statements {
            write!(
                wat,
                "(block (br_if 0 (i64.eqz (local.get 0))) (local.set 1 (i64.add (local.get 1) (i64.mul (local.get 0) (i64.const {s})))) (local.set 0 (i64.xor (local.get 1) (local.get 0))))"
            )
            .unwrap();
        }
        wat.push_str("(local.get 1))");
    }
    wat.push_str("))");
    wat
}

#[tokio::test(flavor = "multi_thread")]
async fn a_component_is_stopped_once_its_processor_time_is_used_up() {
    let bench = bench();
    let short_limit = RuntimeConfig { compile_time: SECOND, ..config(bench.cache.path()) };
    let error = Runtime::new(short_limit)
        .unwrap()
        .load(&wat_component("bomb", &compile_bomb(400, 1_000)))
        .await
        .err()
        .unwrap();
    assert!(matches!(error, LoadError::TooSlow { .. }), "{error}");
    assert!(error.to_string().ends_with("exceeded the limit of 1 s of CPU time and was stopped"), "{error}");
}

/// Waits for the compiler process that was started from this path, and returns its PID.
async fn find_compiler_process(compiler: &Path) -> Pid {
    loop {
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let cmdline = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if cmdline.split(|b| *b == 0).next() == Some(compiler.as_os_str().as_encoded_bytes()) {
                return Pid::from_raw(entry.file_name().to_str().unwrap().parse().unwrap()).unwrap();
            }
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compiler_suspended_for_longer_than_its_time_limit_still_finishes() {
    let bench = bench();
    // The unique path distinguishes this compiler process from those of other tests.
    let named = bench.cache.path().join("compiler");
    std::os::unix::fs::symlink(compiler(), &named).unwrap();
    let compile_time = 3 * SECOND;
    let config = RuntimeConfig { compiler: named.clone(), compile_time, ..config(bench.cache.path()) };
    let runtime = Runtime::new(config).unwrap();
    let component = wat_component("large", &compile_bomb(50, 200));
    let frozen = async {
        let child = tokio::time::timeout(60 * SECOND, find_compiler_process(&named)).await.unwrap();
        kill_process(child, Signal::STOP).unwrap();
        tokio::time::sleep(compile_time + SECOND).await;
        kill_process(child, Signal::CONT).unwrap();
    };
    let (loaded, ()) = tokio::join!(runtime.load(&component), frozen);
    assert!(!loaded.unwrap().from_cache());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_the_nodes_sharing_a_cache_compiles() {
    let temp = tempfile::tempdir().unwrap();
    let node = |name: &str, mac_key| {
        let config = RuntimeConfig { mac_key: [mac_key; 32], ..config(&temp.path().join(name)) };
        Runtime::with_shared_cache(config, Some(temp.path().join("shared"))).unwrap()
    };
    let (a, b) = (node("a", 1), node("b", 2));
    let component = wat_component("large", &compile_bomb(100, 200));
    // Load twice on each node, as when several replicas of one component start concurrently.
    let loads = [&a, &b, &a, &b].map(|node| node.load(&component));
    let loaded = futures::future::try_join_all(loads).await.unwrap();
    assert_eq!(loaded.iter().filter(|loaded| !loaded.from_cache()).count(), 1);
    assert!(node("c", 3).load(&component).await.unwrap().from_cache());
    assert!(!temp.path().join("a").exists(), "a node's own cache directory is only a fallback");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_component_that_needs_too_much_memory_to_compile_is_stopped() {
    let bench = bench();
    let small = RuntimeConfig { compile_memory_bytes: 200 << 20, ..config(bench.cache.path()) };
    let runtime = Runtime::new(small).unwrap();
    let error = runtime.load(&wat_component("bomb", &compile_bomb(2, 120_000))).await.err().unwrap();
    assert!(matches!(error, LoadError::TooMuchMemory { .. }), "{error}");
    // The limit is enough for a normal component.
    runtime.load(&wat_component("echo", ECHO)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_compiler_is_reported_as_a_node_error() {
    let bench = bench();
    let broken = RuntimeConfig { compiler: "/nowhere".into(), ..config(bench.cache.path()) };
    let error = Runtime::new(broken).unwrap().load(&wat_component("echo", ECHO)).await.err().unwrap();
    assert!(matches!(error, LoadError::Compiler { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_memory_above_the_limit_is_rejected_at_start() {
    let bench = bench();
    let wat = r#"(component (core module $m (memory 2000)) (core instance (instantiate $m)))"#;
    let loaded = bench.runtime.load(&wat_component("fat", wat)).await.unwrap();
    let error = bench.runtime.start(&loaded, LIMITS, Vec::new(), Arc::new(|_| {})).err().unwrap();
    assert!(matches!(error, StartError::Limits { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn runtime_is_dropped_with_its_last_service() {
    let bench = bench();
    let service = bench.serve(&wat_component("echo", ECHO), LIMITS).await;
    let watched = Arc::downgrade(&bench.runtime);
    drop(bench);
    assert_eq!(service.call("add", "1, 1", SECOND).await.unwrap(), "2");
    drop(service);
    assert!(watched.upgrade().is_none());
}
